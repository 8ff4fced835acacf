//! What happens in a run, and which bounds the run has to keep.

use std::collections::BTreeMap;

use crate::cluster::Fault;
use crate::world::Millis;

/// These figures are 0 whatever happens.
const NEVER: [&str; 11] = [
    "two_holders",
    "token_order",
    "gave_up",
    "over_limit",
    "not_recovered",
    "stale_observer",
    "left_keys",
    "left_leases",
    "left_watches",
    "left_connections",
    "left_tasks",
];

/// How the replicas know of etcd.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Route {
    AllMembers,
    OneMember,
    Balancer,
    /// A client of the user's, which sends each request to any member.
    PlainClient,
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
}

/// What all replicas have in common.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Service {
    pub(crate) route: Route,
    pub(crate) load: Load,
    pub(crate) has_password: bool,
    pub(crate) ttl: Millis,
}

#[derive(Debug)]
pub(crate) struct Event {
    pub(crate) at: Millis,
    pub(crate) lasts: Millis,
    pub(crate) members: Vec<usize>,
    pub(crate) fault: Fault,
}

#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) service: Service,
    pub(crate) replicas: usize,
    /// So long after the beginning of some fault, the leader shuts down, and a new process starts in its place.
    pub(crate) deploys_after: Option<Millis>,
    pub(crate) events: Vec<Event>,
    /// When the faults begin that are added from now on.
    pub(crate) at: Millis,
    /// The largest value that each of these figures may have.
    pub(crate) bounds: BTreeMap<&'static str, u64>,
}

impl Plan {
    /// Returns a plan without faults. Member 0 leads etcd at first.
    pub(crate) fn draw() -> Self {
        let service = Service {
            route: fastrand::choice([Route::AllMembers, Route::AllMembers, Route::OneMember, Route::Balancer]).unwrap(),
            load: fastrand::choice([Load::Idle, Load::Streams, Load::Busy, Load::Busy]).unwrap(),
            has_password: fastrand::u8(..4) == 0,
            ttl: 10_000,
        };
        Self {
            service,
            replicas: 3,
            deploys_after: fastrand::bool().then(|| fastrand::u64(..10_000) >> fastrand::u8(..4)),
            events: Vec::new(),
            at: fastrand::u64(4_000..12_000),
            bounds: NEVER.map(|figure| (figure, 0)).into(),
        }
    }

    pub(crate) fn fault(&mut self, members: &[usize], lasts: Millis, fault: Fault) -> &mut Self {
        self.events.push(Event { at: self.at, lasts, members: members.to_vec(), fault });
        self
    }

    pub(crate) fn later(&mut self, time: Millis) -> &mut Self {
        self.at += time;
        self
    }

    pub(crate) fn at_most(&mut self, figure: &'static str, most: u64) -> &mut Self {
        self.bounds.insert(figure, most);
        self
    }

    pub(crate) fn costs_no_lease(&mut self) -> &mut Self {
        self.at_most("leases_lost", 0).at_most("dials", 150).at_most("requests", 2_000)
    }

    pub(crate) fn ends_no_term(&mut self) -> &mut Self {
        self.costs_no_lease().at_most("jeopardy", 0).at_most("terms_lost", 0)
    }

    /// The user's streams end if their member is dead, and stay if it is well.
    pub(crate) fn spares_the_user(&mut self) -> &mut Self {
        self.at_most("well_streams_ended", 0).at_most("user_leases_lost", 0)
    }
}
