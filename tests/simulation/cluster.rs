//! The faults that are in force, and who leads etcd. There is no log: only the times of Raft are modelled.

use std::ops::Range;
use std::time::Duration;

use crate::world::{Millis, WORLD, now, sleep};

/// The size of a cluster, unless it has one member.
pub(crate) const MEMBERS: usize = 3;
const TICK: Millis = 100;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Kind {
    Read,
    Write,
    Watch,
    Renewal,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Direction {
    ToEtcd,
    FromEtcd,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Fault {
    /// SIGKILL: connections are reset and refused.
    Killed,
    /// SIGTERM: the member passes on its leadership, sends GOAWAY, refuses connections, and serves its streams.
    Draining,
    /// SIGSTOP: the kernel accepts connections.
    Frozen,
    /// It hears no other member.
    Isolated,
    /// Its disk hangs: it applies nothing, and passes renewals on.
    Stalled,
    /// Its writes do not reach etcd's leader, and nobody notices.
    LosesWrites,
    /// It leaves these kinds unanswered, or refuses them at once.
    Sick { kinds: Vec<Kind>, refuses: bool },
    /// Each request takes a time from this range. Renewals and watches do not wait for a disk.
    Slow { least: Millis, most: Millis },
    /// To revoke an expired lease takes so long, since etcd syncs its disk twice for each.
    SlowRevocations(Millis),
    /// A round trip from a client takes a time from this range.
    Latency { least: Millis, most: Millis },
    /// Packets in one direction take so much longer.
    Delayed(Direction, Millis),
    /// No packet arrives in one direction.
    Blocked(Direction),
    /// It renews nothing, and answers with the seconds that remain, as a `grpc-proxy` in trouble does.
    Unrenewed,
    /// Asked for a time to live, it says "for ever", as a leader does while it steps down.
    Demoted,
    /// So many packets in a hundred are lost between the clients and it. 100 is a black hole.
    Loss(u8),
    /// A black hole for this replica only.
    Cut(usize),
    /// All members together serve one request or new connection at a time, which takes so long. So more requests make
    /// it worse.
    Overloaded(Millis),
    /// All members share a small processor, on which a message of a stream takes so long. Requests and connections take
    /// longer. It also does the work whose caller has gone.
    Limited(Millis),
    /// Each connection carries so many kB a second in one direction.
    Narrow(Direction, u64),
    /// An election lasts until this fault ends.
    SplitVote,
    /// To check a password takes so long. A few replicas then cause the work of a large fleet.
    CostlyPasswords(Millis),
    /// All tokens are void when this ends, as with JWT after the change of a role.
    RoleChanged,
    /// It refuses the password until an operator changes it back. The tokens stay void.
    PasswordChanged,
    /// A login never gets an answer, as if a proxy had given it to a member that hangs.
    SwallowsLogins,
    /// It lists the members only for a client with a token, as newer versions of etcd do.
    Secretive,
    /// A proxy gives each request of a connection to any member.
    Spread,
    /// A new connection allows so many streams at a time.
    FewStreams(u32),
    /// Its replies have the id of another cluster.
    Foreign,
    /// Its replies have the same id, but the revision of an empty store.
    Refounded,
    /// Its replies have this term of Raft. The true one begins at 1.
    Term(u64),
    /// Its connections are reset.
    Reset,
    /// A NAT forgets its connections: they carry nothing, for ever. New ones work.
    Forgotten,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Member {
    pub(crate) faults: Vec<Fault>,
    /// Whom it takes for the leader.
    pub(crate) follows: Option<usize>,
    /// When it gives up a leader that it does not hear.
    gives_up: Option<Millis>,
    /// The last revision that it has applied, while it lags.
    pub(crate) lags_at: Option<i64>,
    /// It takes no token that is older.
    pub(crate) tokens_since: Millis,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Cluster {
    pub(crate) members: Vec<Member>,
    pub(crate) round_trip: Millis,
    pub(crate) leader: Option<usize>,
    pub(crate) term: u64,
    was_split: bool,
}

impl Cluster {
    /// Member 0 leads.
    pub(crate) fn new(members: usize, round_trip: Millis) -> Self {
        Self { members: vec![Member::default(); members], round_trip, leader: Some(0), term: 1, was_split: false }
    }

    pub(crate) fn all(&self) -> Range<usize> {
        0..self.members.len()
    }

    pub(crate) fn has(&self, member: usize, fault: &Fault) -> bool {
        self.members[member].faults.contains(fault)
    }

    pub(crate) fn find<T>(&self, member: usize, pick: impl FnMut(&Fault) -> Option<T>) -> Option<T> {
        self.members[member].faults.iter().find_map(pick)
    }

    pub(crate) fn is_heard(&self, member: usize) -> bool {
        ![Fault::Killed, Fault::Frozen, Fault::Isolated].iter().any(|fault| self.has(member, fault))
    }

    fn votes(&self, member: usize) -> bool {
        self.is_heard(member) && !self.has(member, &Fault::Stalled)
    }

    pub(crate) fn applies(&self, member: usize) -> bool {
        self.leader.is_some() && self.votes(member)
    }

    /// Whether some member serves everybody promptly, unless the replicas ask for too much.
    pub(crate) fn serves(&self) -> bool {
        let is_well = |member: &Member| member.faults.iter().all(|fault| matches!(fault, Fault::Limited(_)));
        self.all().any(|member| self.applies(member) && is_well(&self.members[member]))
    }

    /// Adds a fault. Call it in [`change`].
    pub(crate) fn begin(&mut self, members: &[usize], fault: &Fault) {
        for member in members {
            self.members[*member].faults.push(fault.clone());
        }
    }

    pub(crate) fn end(&mut self, members: &[usize], fault: &Fault) {
        for member in members {
            let member = &mut self.members[*member];
            member.faults.remove(member.faults.iter().position(|other| other == fault).unwrap());
            if matches!(fault, Fault::Killed | Fault::RoleChanged | Fault::PasswordChanged) {
                member.tokens_since = now();
            }
            if *fault == Fault::Killed {
                member.follows = None;
            }
        }
    }

    /// Lets the next member lead, as `etcdctl move-leader` does. Call it in [`change`].
    pub(crate) fn move_leader(&mut self) {
        self.leader = self.leader.map(|leader| (leader + 1) % self.members.len());
        self.term += 1;
        WORLD.etcd.extend_leases();
    }

    /// Draws the conclusions from the faults and the time.
    pub(crate) fn settle(&mut self) {
        let voters: Vec<_> = self.all().filter(|member| self.votes(*member)).collect();
        let has_quorum = voters.len() > self.members.len() / 2;
        self.leader = self.leader.filter(|leader| has_quorum && voters.contains(leader));
        let is_split = self.has(0, &Fault::SplitVote);
        let was_split = std::mem::replace(&mut self.was_split, is_split);
        let successor = match self.leader {
            None if is_split => None,
            None if was_split => voters.first(),
            None => voters.iter().find(|voter| self.members[**voter].gives_up.is_some_and(|at| at <= now())),
            Some(leader) if self.has(leader, &Fault::Draining) => {
                voters.iter().find(|voter| !self.has(**voter, &Fault::Draining))
            }
            Some(_) => None,
        };
        if self.leader.is_none() || successor.is_some() {
            WORLD.etcd.extend_leases();
        }
        if has_quorum && successor.is_some() {
            self.leader = successor.copied();
            self.term += 1;
        }
        for index in self.all() {
            let applies = self.applies(index);
            let ticks = !self.has(index, &Fault::Frozen) && !self.has(index, &Fault::Stalled);
            let member = &mut self.members[index];
            if applies {
                member.follows = self.leader;
                member.gives_up = None;
                member.lags_at = None;
                continue;
            }
            member.lags_at.get_or_insert_with(|| WORLD.etcd.revision());
            if ticks && member.gives_up.is_some_and(|at| at <= now()) {
                member.gives_up = None;
                member.follows = None;
            }
            member.gives_up.get_or_insert_with(|| now() + fastrand::u64(1_000..2_000));
        }
    }
}

pub(crate) fn change(change: impl FnOnce(&mut Cluster)) {
    WORLD.cluster.send_if_modified(|cluster| {
        let before = cluster.clone();
        change(cluster);
        cluster.settle();
        if before.leader != cluster.leader {
            tracing::info!("etcd's leader is {:?}", cluster.leader);
        }
        before != *cluster
    });
}

pub(crate) async fn tick() {
    loop {
        // Tenure takes tokio's clock for paused only while it differs from the system's.
        crate::system::set_clock(Duration::from_millis(now()) + Duration::from_nanos(1));
        crate::truth::check_sessions();
        change(|_| ());
        sleep(TICK).await;
    }
}
