//! Every kind of hold, asked for in every way.

use std::ops::Deref;
use std::time::Duration;

use fastrand::Rng;
use tenure::{Guard, Leadership, MultiGuard, Result, Session};
use tokio::time::{Instant, timeout};

use super::a_while;
use super::ledger::{ALL, Ledger};
use crate::common::IfFree as _;

const CAPACITY: u32 = 4;

/// A shorter limit still leaves etcd this time to answer.
const LEAST_LIMIT: Duration = Duration::from_secs(1);

/// `try_lock_all_for` leaves a single lock 20 ms to say why it has failed, and tokio rounds timers up.
const MOST_LATE: Duration = Duration::from_millis(22);

#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Mutex,
    Read,
    Write,
    Several,
    Candidate,
    Permits(u32),
}

/// The kinds that can share a name.
pub(super) const EXCLUDING: [Kind; 5] = [Kind::Mutex, Kind::Read, Kind::Write, Kind::Several, Kind::Candidate];
pub(super) const PERMITS: [Kind; 4] = [Kind::Permits(1), Kind::Permits(2), Kind::Permits(3), Kind::Permits(CAPACITY)];

impl Kind {
    pub(super) fn share(self) -> u32 {
        match self {
            Self::Read => 1,
            Self::Permits(permits) => permits * ALL / CAPACITY,
            Self::Mutex | Self::Write | Self::Several | Self::Candidate => ALL,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Way {
    Wait,
    Try,
    Within(Duration),
    Ticket,
    DroppedAfter(Duration),
}

impl Way {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        let limit = a_while(rng) + Duration::from_millis(rng.u64(..1_000));
        let ways = [Self::Wait, Self::Try, Self::Within(limit), Self::Ticket, Self::DroppedAfter(a_while(rng) / 10)];
        rng.choice(ways).unwrap()
    }
}

pub(super) enum Held {
    One(Guard),
    /// The ledger sees the last of them.
    Several(MultiGuard),
    Term(Leadership),
}

impl Deref for Held {
    type Target = Guard;

    fn deref(&self) -> &Guard {
        match self {
            Self::One(guard) => guard,
            Self::Several(guards) => guards.guards().last().unwrap(),
            Self::Term(term) => term,
        }
    }
}

/// Checks that a call which waits does not fail, and that one with a limit keeps it.
pub(super) async fn ask(session: &Session, name: &str, kind: Kind, way: Way, ledger: &Ledger) -> Option<Held> {
    let caller = Caller { session, name, kind };
    match way {
        Way::Wait => Some(caller.wait().await.unwrap()),
        Way::Try => ledger.excuse(caller.try_once().await)?,
        Way::Within(limit) => {
            let begun = Instant::now();
            let answer = caller.try_for(limit).await;
            let took = begun.elapsed();
            assert!(took <= limit.max(LEAST_LIMIT) + MOST_LATE, "{kind:?} takes {took:?} of {limit:?}");
            assert!(took >= limit || !matches!(answer, Ok(None)), "{kind:?} gives up after {took:?} of {limit:?}");
            ledger.excuse(answer)?
        }
        Way::Ticket => Some(caller.with_ticket(ledger).await.unwrap()),
        Way::DroppedAfter(time) => timeout(time, caller.wait()).await.ok().map(Result::unwrap),
    }
}

#[derive(Clone, Copy)]
struct Caller<'a> {
    session: &'a Session,
    name: &'a str,
    kind: Kind,
}

impl Caller<'_> {
    async fn wait(self) -> Result<Held> {
        let Self { session, name, kind } = self;
        Ok(match kind {
            Kind::Mutex => Held::One(session.mutex(name).lock().await?),
            Kind::Read => Held::One(session.rwlock(name).read().await?),
            Kind::Write => Held::One(session.rwlock(name).write().await?),
            Kind::Permits(n) => Held::One(session.semaphore(name, CAPACITY).acquire_many(n).await?),
            Kind::Several => Held::Several(session.lock_all(["another", name]).await?),
            Kind::Candidate => Held::Term(session.election(name).campaign("1").await?),
        })
    }

    async fn try_once(self) -> Result<Option<Held>> {
        let Self { session, name, kind } = self;
        Ok(match kind {
            Kind::Mutex => session.mutex(name).try_lock().await.if_free()?.map(Held::One),
            Kind::Read => session.rwlock(name).try_read().await.if_free()?.map(Held::One),
            Kind::Write => session.rwlock(name).try_write().await.if_free()?.map(Held::One),
            Kind::Permits(n) => session.semaphore(name, CAPACITY).try_acquire_many(n).await.if_free()?.map(Held::One),
            Kind::Several => session.try_lock_all(["another", name]).await.if_free()?.map(Held::Several),
            Kind::Candidate => session.election(name).try_campaign("1").await.if_free()?.map(Held::Term),
        })
    }

    async fn try_for(self, limit: Duration) -> Result<Option<Held>> {
        let Self { session, name, kind } = self;
        Ok(match kind {
            Kind::Mutex => session.mutex(name).try_lock_for(limit).await.if_free()?.map(Held::One),
            Kind::Read => session.rwlock(name).try_read_for(limit).await.if_free()?.map(Held::One),
            Kind::Write => session.rwlock(name).try_write_for(limit).await.if_free()?.map(Held::One),
            Kind::Permits(n) => {
                session.semaphore(name, CAPACITY).try_acquire_many_for(n, limit).await.if_free()?.map(Held::One)
            }
            Kind::Several => session.try_lock_all_for(["another", name], limit).await.if_free()?.map(Held::Several),
            Kind::Candidate => session.election(name).try_campaign_for("1", limit).await.if_free()?.map(Held::Term),
        })
    }

    async fn with_ticket(self, ledger: &Ledger) -> Result<Held> {
        let Self { session, name, kind } = self;
        let mut ticket = match kind {
            Kind::Mutex => {
                let ticket = session.mutex(name).enqueue().await?;
                ledger.excuse(session.mutex(name).request_revocation("").await);
                ticket
            }
            Kind::Read => session.rwlock(name).enqueue_read().await?,
            Kind::Write => session.rwlock(name).enqueue_write().await?,
            Kind::Permits(n) => session.semaphore(name, CAPACITY).enqueue_many(n).await?,
            // There is no ticket for several names.
            Kind::Several => return self.wait().await,
            Kind::Candidate => return session.election(name).enqueue("1").await?.granted().await.map(Held::Term),
        };
        ticket.granted().await.map(Held::One)
    }
}
