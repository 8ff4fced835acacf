//! What happens in a run, and which bounds the run has to keep.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::cluster::{Fault, MEMBERS};
use crate::figure::Figure::{self, *};
use crate::revival::Revival;
use crate::steady::Steady;
use crate::world::Millis;

/// These figures are 0 whatever happens.
const NEVER: [Figure; 16] = [
    TwoHolders,
    TokenOrder,
    LateDeadline,
    DoubledWrites,
    UnfencedWrites,
    MisreportedWrites,
    MissedEvents,
    GaveUp,
    OverLimit,
    NotRecovered,
    StaleObserver,
    LeftKeys,
    LeftLeases,
    LeftWatches,
    LeftConnections,
    LeftTasks,
];

/// A session notices silent watches when its own tests itself, after a TTL. Then it has to find the member dead.
const LONGEST_WATCH_LAG: Millis = 15_000;

/// How the replicas know of etcd.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Route {
    AllMembers,
    OneMember,
    /// All know only the same follower.
    LastMember,
    Balancer,
    /// A client of the user's, which sends each request to any member.
    PlainClient,
    /// The same without any time limit, as etcd-client is by default.
    BareClient,
}

/// What the replicas do beside their election.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Load {
    Idle,
    /// They take a mutex in turns, try locks, read, and write fenced.
    Busy,
    /// They keep a watch and a lease of their own on the session's client.
    Streams,
    /// They keep the watch, and read a large value on that client.
    Download,
    /// The leader proclaims a value of 750 kB.
    Upload,
}

/// What all replicas have in common.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Service {
    pub(crate) route: Route,
    pub(crate) load: Load,
    pub(crate) steady: &'static [Steady],
    /// When the steady requests end, which keeps a run short.
    pub(crate) steady_until: Millis,
    /// How many sessions share the client of a replica. All but the first only keep their leases.
    pub(crate) sessions: usize,
    pub(crate) has_password: bool,
    pub(crate) ttl: Millis,
    /// That of the lease which a replica keeps beside its session.
    pub(crate) user_ttl: Millis,
    /// How long a session may take to open, if not as long as by default.
    pub(crate) patience: Option<Millis>,
}

#[derive(Debug)]
pub(crate) struct Event {
    pub(crate) at: Millis,
    pub(crate) lasts: Millis,
    pub(crate) members: Vec<usize>,
    pub(crate) fault: Fault,
}

/// How many seeds of a family may break a usual bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Unlucky {
    /// A quarter, and two more, because a few seeds prove little. If one seed in ten breaks the bound, five seeds fail
    /// once in 2,000 times, and 100 seeds next to never.
    Quarter,
    /// The same, but no majority of three seeds or more. If one seed in twelve breaks the bound, four seeds fail once in
    /// 460 times.
    NoMajority,
    /// One in each hundred, rounded up.
    Hundredth,
}

impl Unlucky {
    pub(crate) fn most_of(self, seeds: usize) -> usize {
        match self {
            Self::Quarter => seeds / 4 + 2,
            Self::NoMajority => (seeds / 2).clamp(2, Self::Quarter.most_of(seeds)),
            Self::Hundredth => seeds.div_ceil(100),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) service: Service,
    pub(crate) members: usize,
    /// The least time for a round trip between a replica and a member.
    pub(crate) round_trip: Millis,
    pub(crate) replicas: usize,
    /// So long after the beginning of some fault, the leader shuts down, and a new process starts in its place.
    pub(crate) deploys_after: Option<Millis>,
    pub(crate) events: Vec<Event>,
    /// Further faults, which begin at the time `at`, and follow what the replicas do.
    pub(crate) revival: Option<Revival>,
    /// When the faults begin that are added from now on.
    pub(crate) at: Millis,
    /// The largest value that each of these figures may have.
    pub(crate) bounds: BTreeMap<Figure, u64>,
    /// Tighter bounds, which a few seeds of a family may break.
    pub(crate) usual_bounds: BTreeMap<Figure, (u64, Unlucky)>,
}

impl Plan {
    /// Returns a plan without faults. Member 0 leads etcd at first.
    pub(crate) fn draw() -> Self {
        let service = Service {
            route: fastrand::choice([Route::AllMembers, Route::AllMembers, Route::OneMember, Route::Balancer]).unwrap(),
            load: fastrand::choice([Load::Idle, Load::Streams, Load::Busy, Load::Busy]).unwrap(),
            has_password: fastrand::u8(..4) == 0,
            steady: &[],
            steady_until: 20_000,
            sessions: 1,
            ttl: 10_000,
            user_ttl: 10_000,
            patience: None,
        };
        Self {
            service,
            members: MEMBERS,
            round_trip: fastrand::choice([2, 2, 10, 30]).unwrap(),
            replicas: 3,
            deploys_after: fastrand::bool().then(|| fastrand::u64(..10_000) >> fastrand::u8(..4)),
            events: Vec::new(),
            revival: None,
            at: fastrand::u64(4_000..12_000),
            bounds: NEVER.map(|figure| (figure, 0)).into(),
            usual_bounds: BTreeMap::new(),
        }
    }

    /// Gives a third of the runs a cluster of one member. Call it before the faults are added.
    pub(crate) fn any_size(&mut self) -> &mut Self {
        self.members = fastrand::choice([1, MEMBERS, MEMBERS]).unwrap();
        self
    }

    pub(crate) fn fault(&mut self, members: &[usize], lasts: Millis, fault: Fault) -> &mut Self {
        let members = members.iter().copied().filter(|member| *member < self.members).collect();
        self.events.push(Event { at: self.at, lasts, members, fault });
        self
    }

    pub(crate) fn later(&mut self, time: Millis) -> &mut Self {
        self.at += time;
        self
    }

    pub(crate) fn at_most(&mut self, figure: Figure, most: u64) -> &mut Self {
        self.bounds.insert(figure, most);
        self
    }

    /// Lets a few seeds exceed the present bound of `figure`, up to `most`. Most seeds still have to keep that bound.
    pub(crate) fn with_bad_luck(&mut self, figure: Figure, most: u64) -> &mut Self {
        self.with_bad_luck_in(Unlucky::Quarter, figure, most)
    }

    /// Does the same for another share of the seeds.
    pub(crate) fn with_bad_luck_in(&mut self, share: Unlucky, figure: Figure, most: u64) -> &mut Self {
        assert!(!NEVER.contains(&figure), "no luck excuses {figure:?}");
        self.usual_bounds.insert(figure, (self.bounds[&figure], share));
        self.at_most(figure, most)
    }

    pub(crate) fn costs_no_lease(&mut self) -> &mut Self {
        self.at_most(LeasesLost, 0).at_most(Dials, 150).at_most(Requests, 2_000)
    }

    pub(crate) fn ends_no_term(&mut self) -> &mut Self {
        self.costs_no_lease().at_most(Jeopardy, 0).at_most(TermsLost, 0)
    }

    /// The user's streams end if their member is dead, and stay if it is well.
    pub(crate) fn spares_the_user(&mut self) -> &mut Self {
        self.at_most(WellStreamsEnded, 0).at_most(UserLeasesLost, 0).at_most(WatchLag, LONGEST_WATCH_LAG)
    }
}
