//! Short calls that workers make again and again, and drop at any moment.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use tenure::etcd_client::{Compare, CompareOp, Txn, TxnOp};
use tenure::{Error, Guard, MultiGuard, Session};
use tokio::time::{sleep, timeout};

use super::a_while;
use super::ledger::{ALL, Ledger};

#[derive(Clone, Copy, Debug)]
pub(super) enum Job {
    Lock,
    Try,
    Share,
    Permits,
    Several,
    Number,
    Campaign,
    Register,
    Join,
    Once,
}

pub(super) const JOBS: [Job; 10] = {
    use Job::*;
    [Lock, Try, Share, Permits, Several, Number, Campaign, Register, Join, Once]
};

/// The key of all fenced writes.
pub(super) const WRITTEN: &str = "written";

/// Does random jobs until the storm is over.
pub(super) async fn work(jobs: Vec<Job>, session: Session, ledger: Arc<Ledger>, rng: Rng) {
    let mut worker = Worker { session, ledger, rng };
    while !worker.ledger.calm.is_cancelled() {
        let job = *worker.rng.choice(&jobs).unwrap();
        let limit = a_while(&mut worker.rng);
        if worker.rng.bool() {
            worker.run(job).await;
        } else {
            let _ = timeout(limit, worker.run(job)).await;
        }
        worker.pause().await;
    }
}

struct Worker {
    session: Session,
    ledger: Arc<Ledger>,
    rng: Rng,
}

impl Worker {
    async fn run(&mut self, job: Job) -> Option<()> {
        let session = self.session.clone();
        let ledger = self.ledger.clone();
        let heads = self.rng.bool();
        let (guard, share) = match job {
            Job::Lock if heads => (session.mutex("lock").lock().await.unwrap(), ALL),
            Job::Lock => {
                let mut ticket = session.mutex("lock").enqueue().await.unwrap();
                ledger.excuse(session.mutex("lock").request_revocation("").await);
                (ticket.granted().await.unwrap(), ALL)
            }
            Job::Try if heads => (ledger.excuse(session.mutex("lock").try_lock().await)??, ALL),
            Job::Try => (ledger.excuse(session.mutex("lock").try_lock_for(a_while(&mut self.rng)).await)??, ALL),
            Job::Share if heads => (session.rwlock("lock").read().await.unwrap(), 1),
            Job::Share => (session.rwlock("lock").write().await.unwrap(), ALL),
            Job::Permits => {
                let permits = self.rng.u32(1..4);
                (session.semaphore("permits", 4).acquire_many(permits).await.unwrap(), permits * ALL / 4)
            }
            Job::Several => {
                let guards = session.lock_all(["another", "lock"]).await.unwrap();
                return ledger.excuse(self.hold(Last(guards), ALL).await?.0.unlock().await);
            }
            Job::Number => {
                let number = session.numbers("numbers", 2).take().await.unwrap();
                return ledger.excuse(self.hold(number, ALL).await?.unlock().await);
            }
            Job::Once => {
                let once = session.once("once").keep(Duration::from_secs(5));
                let slot = ledger.excuse(once.claim(heads.to_string()).await)??;
                return ledger.excuse(self.hold(slot, ALL).await?.done().await);
            }
            Job::Campaign => return self.campaign().await,
            Job::Register => {
                let key = format!("short/{}", self.rng.u64(..));
                let registration = ledger.excuse(session.register(key, "1").await)?;
                self.pause().await;
                ledger.excuse(registration.update("2").await);
                return ledger.excuse(registration.withdraw().await);
            }
            Job::Join => {
                let member = ledger.excuse(session.group("guests").join("1").await)?;
                self.pause().await;
                ledger.excuse(member.update("2").await);
                return ledger.excuse(member.leave().await);
            }
        };
        ledger.excuse(self.hold(Box::new(guard), share).await?.unlock().await)
    }

    async fn campaign(&mut self) -> Option<()> {
        let term = self.session.election("election").campaign("1").await.unwrap();
        let term = self.hold(term, ALL).await?;
        self.ledger.excuse(term.proclaim("2").await)?;
        match term.transfer_to(self.rng.u8(..3).to_string()).await {
            Err(Error::NotACandidate { .. } | Error::CannotBeAsked { .. }) => None,
            result => self.ledger.excuse(result),
        }
    }

    /// Uses a hold for a while. Returns it unless it is lost.
    async fn hold<G: Deref<Target = Guard> + Send + Sync + 'static>(&mut self, hold: G, share: u32) -> Option<G> {
        let hold = Arc::new(hold);
        let time = a_while(&mut self.rng) / 2;
        self.ledger.enter(hold.clone(), share);
        self.ledger.excuse(match self.rng.u8(..4) {
            0 => hold.verify().await,
            1 => write_once(&hold, self.rng.u64(..)).await,
            2 => hold.run(timeout(time, hold.revocation_requested())).await.map(drop).map_err(Error::from),
            _ => hold.run(sleep(time)).await.map_err(Error::from),
        })?;
        Arc::into_inner(hold)
    }

    async fn pause(&mut self) {
        sleep(a_while(&mut self.rng)).await;
    }
}

/// Writes a value that no other write has. A transaction that finds its own value is being applied for the second time.
async fn write_once(guard: &Guard, unique: u64) -> tenure::Result<()> {
    let is_there = Compare::value(WRITTEN, CompareOp::Equal, unique.to_string());
    let write = Txn::new().when([is_there]).or_else([TxnOp::put(WRITTEN, unique.to_string(), None)]);
    assert!(!guard.txn(write).await?.succeeded(), "a fenced write was applied twice");
    Ok(())
}

/// Several locks, of which the ledger sees the last.
struct Last(MultiGuard);

impl Deref for Last {
    type Target = Guard;

    fn deref(&self) -> &Guard {
        self.0.guards().last().unwrap()
    }
}
