//! What a run is made of: who queues up, and what may go wrong. Every cast meets every weather.

use fastrand::Rng;

use crate::engine::messages::Limits;
use crate::engine::rule::Rule;

#[derive(Clone, Copy, Debug)]
pub(in crate::engine) struct Plan {
    /// They are dealt out to the sessions in turn.
    pub(in crate::engine) tasks: &'static [Rule],
    pub(in crate::engine) sessions: usize,
    /// How often each task and each Go client wants the lock.
    pub(in crate::engine) rounds: u8,
    pub(in crate::engine) go_clients: usize,
    /// Of four calls, so many are tries.
    pub(in crate::engine) tries: u8,
    /// The last so many tasks use other names: two of them a name below the usual one, the rest one beside it.
    pub(in crate::engine) elsewhere: usize,
    pub(in crate::engine) limits: Limits,
    pub(in crate::engine) is_direct: bool,
    /// As etcd 3.7 does in lists without values.
    pub(in crate::engine) hides_leases: bool,
    /// Watches may begin at a member that lags.
    pub(in crate::engine) lags: bool,
    /// Watches may lose any of their messages.
    pub(in crate::engine) loses_messages: bool,
    /// Each with how often it happens in a thousand steps.
    pub(in crate::engine) faults: &'static [(Fault, u32)],
}

#[derive(Clone, Copy, Debug)]
pub(in crate::engine) enum Fault {
    /// Requests and replies are lost, or arrive late or twice. The budget runs out.
    Wire,
    Break,
    Cancel,
    Deadline,
    /// The session key is rewritten, the database is full, a request or a watch is refused.
    Refusal,
    /// Keys further down, two keys of one revision, keys on the lease of a session, and compactions.
    Oddity,
    /// Keys of places and session keys are deleted, and leases revoked.
    Operator,
    Rewind,
}

use Fault::{Break, Cancel, Deadline, Oddity, Operator, Refusal, Rewind, Wire};

const WEATHERS: &[&[(Fault, u32)]] = &[
    &[],
    &[(Wire, 60), (Cancel, 40)],
    &[(Wire, 60), (Break, 8), (Cancel, 15), (Deadline, 4), (Refusal, 6), (Oddity, 10)],
    &[(Wire, 60), (Break, 8), (Cancel, 15), (Deadline, 4), (Refusal, 6), (Oddity, 10), (Operator, 15)],
    &[(Wire, 200), (Break, 8), (Cancel, 50), (Deadline, 4), (Refusal, 80), (Oddity, 10), (Operator, 40)],
    &[(Operator, 50)],
    &[(Operator, 50), (Oddity, 30), (Wire, 80)],
    &[(Break, 60), (Operator, 60)],
    &[(Oddity, 120), (Cancel, 20)],
    &[(Rewind, 30)],
    &[(Rewind, 20), (Wire, 30), (Break, 8), (Cancel, 15), (Deadline, 2)],
];

const MUTEX: Rule = Rule::MUTEX;
const LEADER: Rule = Rule::ELECTION;
const READ: Rule = Rule::READ;
const WRITE: Rule = Rule::WRITE;

const fn permits(weight: u32) -> Rule {
    Rule::semaphore(4, weight)
}

/// Two such weights can overflow 32 bits.
const fn huge(weight: u32) -> Rule {
    Rule::semaphore(u32::MAX, weight)
}

const CASTS: &[&[Rule]] = &[
    &[MUTEX; 3],
    &[MUTEX; 7],
    &[LEADER; 5],
    &[LEADER, MUTEX, MUTEX, LEADER, MUTEX, LEADER],
    &[READ, WRITE, MUTEX, READ, WRITE, READ, READ],
    &[READ, LEADER, MUTEX, READ, WRITE, LEADER, READ],
    &[permits(1), permits(3), permits(2), permits(4), permits(1), permits(2), permits(1)],
    &[permits(2), MUTEX, permits(1), Rule::semaphore(2, 1), LEADER, permits(1), READ],
    &[huge(u32::MAX), huge(1), huge(1 << 31), huge(u32::MAX - 1), huge(1 << 31), huge(u32::MAX / 2), huge(1)],
];

impl Plan {
    pub(in crate::engine) fn calm(tasks: &'static [Rule], sessions: usize) -> Self {
        Self {
            tasks,
            sessions,
            rounds: 2,
            go_clients: 0,
            tries: 0,
            elsewhere: 0,
            limits: Limits::USUAL,
            is_direct: false,
            hides_leases: false,
            lags: false,
            loses_messages: false,
            faults: &[],
        }
    }

    pub(super) fn of(seed: u64) -> Self {
        let mut rng = Rng::with_seed(!seed);
        let tasks = CASTS[rng.usize(..CASTS.len())];
        let mut plan = Self {
            tasks,
            sessions: [1, 2, 2, 3, 3, tasks.len()][rng.usize(..6)],
            rounds: rng.u8(1..=3),
            go_clients: rng.usize(..4).saturating_sub(1),
            tries: [0, 0, 1, 3][rng.usize(..4)],
            elsewhere: [0, 0, 0, 0, 2, 4][rng.usize(..6)],
            limits: if rng.bool() {
                Limits::USUAL
            } else {
                Limits { list: 2, chunk: 2, in_flight_permits: rng.usize(1..4), rewrite_pause: 2, ..Limits::USUAL }
            },
            is_direct: rng.u8(..3) == 0,
            hides_leases: rng.bool(),
            lags: rng.bool(),
            loses_messages: false,
            faults: WEATHERS[rng.usize(..WEATHERS.len())],
        };
        if plan.limits.list < Limits::USUAL.list && rng.bool() {
            plan.limits.long = [0, 2][rng.usize(..2)];
            plan.limits.chunk = rng.usize(2..6);
        }
        plan.loses_messages = rng.u8(..4) == 0;
        plan.limits.many = [2, Limits::USUAL.many][rng.usize(..2)];
        plan
    }
}
