//! Short calls that workers make again and again, and drop at any moment.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use tenure::etcd_client::{Compare, CompareOp, Txn, TxnOp};
use tenure::testing::FakeEtcd;
use tenure::{Error, Guard, Leadership, Session};
use tokio::time::{sleep, timeout};

use super::a_while;
use super::asking::{EXCLUDING, Held, Kind, PERMITS, Way, ask};
use super::ledger::{ALL, Ledger, Weather};

#[derive(Clone, Copy, Debug)]
pub(super) enum Job {
    /// Asks for one of the [`EXCLUDING`] kinds.
    Lock,
    Permits,
    Campaign,
    Number,
    Register,
    Join,
    Once,
}

/// Returns the jobs of a storm: few, so that the workers meet. Half of them or more are for one queue.
pub(super) fn draw(rng: &mut Rng) -> Vec<Job> {
    use Job::*;
    let queue = rng.choice([Lock, Permits]).unwrap();
    [vec![queue; 2], rng.choose_multiple([Lock, Permits, Campaign, Number, Register, Join, Once], 2)].concat()
}

/// The key of all fenced writes. Each also has a key of its own below it.
pub(super) const WRITTEN: &str = "written";

/// Does random jobs until the storm is over.
pub(super) async fn work(jobs: Vec<Job>, etcd: FakeEtcd, session: Session, ledger: Arc<Ledger>, rng: Rng) {
    let mut worker = Worker { etcd, session, ledger, rng };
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
    etcd: FakeEtcd,
    session: Session,
    ledger: Arc<Ledger>,
    rng: Rng,
}

impl Worker {
    async fn run(&mut self, job: Job) -> Option<()> {
        let session = self.session.clone();
        let ledger = self.ledger.clone();
        match job {
            Job::Lock => self.lock("lock", &EXCLUDING).await,
            Job::Permits => self.lock("permits", &PERMITS).await,
            Job::Campaign => self.lock("election", &[Kind::Candidate]).await,
            Job::Number => {
                let number = session.numbers("numbers", 2).take().await.unwrap();
                ledger.excuse(self.hold(number, ALL).await?.unlock().await)
            }
            Job::Once => {
                let once = session.once("once").keep(Duration::from_secs(5));
                let slot = ledger.excuse(once.claim(self.rng.bool().to_string()).await)??;
                ledger.excuse(self.hold(slot, ALL).await?.done().await)
            }
            Job::Register => {
                let key = format!("short/{}", self.rng.u64(..));
                let registration = ledger.excuse(session.register(key, "1").await)?;
                self.pause().await;
                ledger.excuse(registration.update("2").await);
                ledger.excuse(registration.withdraw().await)
            }
            Job::Join => {
                let member = ledger.excuse(session.group("guests").join("1").await)?;
                self.pause().await;
                ledger.excuse(member.update("2").await);
                ledger.excuse(member.leave().await)
            }
        }
    }

    /// Draws a kind and a way to ask. After a call without a hold, the next one follows at once, and so meets the place
    /// that was just given up.
    async fn lock(&mut self, name: &str, kinds: &[Kind]) -> Option<()> {
        for _ in 0..4 {
            let kind = *self.rng.choice(kinds).unwrap();
            let way = Way::draw(&mut self.rng);
            let Some(held) = ask(&self.session, name, kind, way, &self.ledger).await else { continue };
            let held = self.hold(held, kind.share()).await?;
            if let Kind::Permits(permits) = kind {
                self.check_permits(&held, permits).await;
            }
            return match held {
                Held::One(guard) => self.ledger.excuse(guard.unlock().await),
                Held::Several(guards) => self.ledger.excuse(guards.unlock().await),
                Held::Term(term) => self.transfer(term).await,
            };
        }
        None
    }

    /// Checks that the others leave room for as many permits as were asked for, also if nobody needs that room now.
    async fn check_permits(&self, guard: &Guard, permits: u32) {
        let queue = self.session.mutex(guard.name()).queue().await.unwrap_or_default();
        if let Some(own) = queue.iter().find(|entry| entry.token() == guard.token())
            && self.ledger.weather != Weather::Rewinds
        {
            assert_eq!(own.permits(), Some(permits), "{} has other permits", own.key());
        }
    }

    async fn transfer(&mut self, term: Leadership) -> Option<()> {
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
        self.ledger.note_grant(&hold, share, self.etcd.revision());
        let key = format!("{WRITTEN}/{}", self.rng.u64(..));
        self.ledger.note_write(&key, &hold, share);
        self.ledger.excuse(match self.rng.u8(..5) {
            0 => hold.verify().await,
            1 => write_once(&hold, &key).await,
            // The hold ends while the write is on its way.
            4 => timeout(Duration::ZERO, write_once(&hold, &key)).await.ok()?,
            2 => hold.run(timeout(time, hold.revocation_requested())).await.map(drop).map_err(Error::from),
            _ => hold.run(sleep(time)).await.map_err(Error::from),
        })?;
        // Otherwise, shared holds would rarely meet.
        if share < ALL {
            sleep(Duration::from_millis(self.rng.u64(..600))).await;
        }
        Arc::into_inner(hold)
    }

    async fn pause(&mut self) {
        sleep(a_while(&mut self.rng)).await;
    }
}

/// Writes a value that no other write has. A transaction that finds its own value is being applied for the second time.
async fn write_once(guard: &Guard, unique: &str) -> tenure::Result<()> {
    let is_there = Compare::value(WRITTEN, CompareOp::Equal, unique);
    let write = Txn::new().when([is_there]).or_else([TxnOp::put(WRITTEN, unique, None), TxnOp::put(unique, "", None)]);
    assert!(!guard.txn(write).await?.succeeded(), "a fenced write was applied twice");
    Ok(())
}
