//! An operator restores snapshots and deletes data again and again, while everybody locks, campaigns and observes.
//! Fencing tokens go back with the history, and never within one. Four times, or once in a short run.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use crate::common::rewind::{Cluster, Snapshot, wipe};
use crate::common::{TestResult, World, equals, on, seeded, short, soon, until};
use tenure::etcd_client::{DeleteOptions, GetOptions, SortOrder, SortTarget, Txn, TxnOp};
use tenure::testing::Etcd;
use tenure::{FencingToken, Guard, Observation, Session};
use tokio_stream::StreamExt as _;

/// What a snapshot brings back of sessions that are no more expires.
const TTL: Duration = Duration::from_secs(3);

/// How the workers of a session lock: those that exclude each other come first.
const KINDS: [&str; 6] = ["mutex", "mutex", "write", "read", "semaphore", "election"];

/// What all workers know.
#[derive(Default)]
struct Ledger {
    stop: AtomicBool,
    /// Odd while the operator is at work.
    history: AtomicU64,
    /// Who held each name last.
    last: Mutex<HashMap<&'static str, Held>>,
    elements: AtomicU64,
}

/// A hold, and the history in which it was granted.
struct Held {
    history: u64,
    token: FencingToken,
    guard: Weak<Guard>,
}

impl Ledger {
    fn history(&self) -> u64 {
        self.history.load(Ordering::SeqCst)
    }

    /// Checks a hold that was asked for in the history `asked`, and has been verified since.
    fn note(&self, name: &'static str, asked: u64, guard: &Arc<Guard>) {
        let (mut last, history) = (self.last.lock().unwrap(), self.history());
        if asked != history || !history.is_multiple_of(2) {
            return;
        }
        let now = Held { history, token: guard.token(), guard: Arc::downgrade(guard) };
        if let Some(Held { history, token, guard: other }) = last.insert(name, now)
            && history == asked
        {
            assert!(token < guard.token(), "{name}: {} after {token}", guard.token());
            assert!(!other.upgrade().is_some_and(|other| other.is_valid()), "{name}: {token} is still valid");
        }
    }

    /// Writes something that is in order of tokens, whatever happens to the history.
    async fn write(&self, guard: &Guard) {
        let key = format!("set/{}", self.elements.fetch_add(1, Ordering::SeqCst));
        // Lost, or its outcome is unknown.
        let _ = guard.txn(Txn::new().and_then([TxnOp::put(key, guard.token().to_string(), None)])).await;
    }
}

/// Locks and unlocks until it is told to stop, and counts the holds that stood in etcd.
async fn work(kind: &'static str, session: Session, ledger: Arc<Ledger>, grants: Arc<AtomicU64>) -> tenure::Result<()> {
    while !ledger.stop.load(Ordering::SeqCst) {
        let asked = ledger.history();
        let guard = match kind {
            "mutex" => session.mutex(kind).lock().await?,
            "write" => session.rwlock("rwlock").write().await?,
            "read" => session.rwlock("rwlock").read().await?,
            "semaphore" => session.semaphore(kind, 2).acquire().await?,
            _ => {
                let term = session.election(kind).campaign("").await?;
                if term.verify().await.is_ok() {
                    grants.fetch_add(1, Ordering::SeqCst);
                }
                let _ = term.resign().await;
                continue;
            }
        };
        let guard = Arc::new(guard);
        if guard.verify().await.is_ok() {
            if kind == "mutex" {
                ledger.note(kind, asked, &guard);
                ledger.write(&guard).await;
            }
            grants.fetch_add(1, Ordering::SeqCst);
        }
        // Lost, if the history was rewound meanwhile.
        if let Some(guard) = Arc::into_inner(guard) {
            let _ = guard.unlock().await;
        }
    }
    Ok(())
}

/// Counts the leaders that it sees.
async fn observe(session: Session, ledger: Arc<Ledger>, seen: Arc<AtomicU64>) -> tenure::Result<()> {
    let mut observations = session.election("election").observe().await?;
    while !ledger.stop.load(Ordering::SeqCst) {
        match observations.next().await.expect("the session is open")? {
            Observation::Leader(_) => seen.fetch_add(1, Ordering::SeqCst),
            Observation::Vacant => 0,
        };
    }
    Ok(())
}

/// What was written is in order of tokens, in the history that there is.
async fn writes_are_in_order(world: &World) -> TestResult {
    let options = GetOptions::new().with_prefix().with_sort(SortTarget::Create, SortOrder::Ascend);
    // The connections of the world's client broke with the last rewind.
    let found = world.etcd.client().await?.get("set/", Some(options)).await?;
    let tokens: Vec<FencingToken> =
        found.kvs().iter().map(|kv| Ok(kv.value_str()?.parse()?)).collect::<TestResult<_>>()?;
    assert!(tokens.is_sorted(), "{tokens:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn everybody_gets_on_after_every_rewind() -> TestResult {
    let rewinds = if short() { 1 } else { 4 };
    on(Etcd::cluster(3), async |world: &World| {
        let ledger = Arc::new(Ledger::default());
        let (mut sessions, mut members, mut workers) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..3 {
            let session = world.etcd.session(TTL).await?;
            members.push(session.group("group").join("").await?);
            for kind in KINDS {
                let count = Arc::new(AtomicU64::new(0));
                let working = tokio::spawn(work(kind, session.clone(), ledger.clone(), count.clone()));
                workers.push((kind, count, working));
            }
            let count = Arc::new(AtomicU64::new(0));
            let observing = tokio::spawn(observe(session.clone(), ledger.clone(), count.clone()));
            workers.push(("observer", count, observing));
            sessions.push(session);
        }
        let all_get_on = async || {
            for (kind, count, _) in &workers {
                let before = count.load(Ordering::SeqCst);
                until(kind, async || count.load(Ordering::SeqCst) > before).await;
            }
            let group = sessions[0].group("group");
            equals("members", Some(3), async || group.members().await.ok().map(|members| members.len())).await;
        };
        let mut random = seeded();
        for _ in 0..rewinds {
            all_get_on().await;
            let snapshot = Snapshot::save(&world.etcd).await?;
            all_get_on().await;
            writes_are_in_order(world).await?;
            ledger.history.fetch_add(1, Ordering::SeqCst);
            match random.u8(..3) {
                0 => wipe(&world.etcd).await?,
                1 => snapshot.restore(&world.etcd, Cluster::Same).await?,
                _ => snapshot.restore(&world.etcd, Cluster::Other).await?,
            }
            ledger.history.fetch_add(1, Ordering::SeqCst);
        }
        all_get_on().await;
        writes_are_in_order(world).await?;
        ledger.stop.store(true, Ordering::SeqCst);
        // The observers wait for one more leader.
        let (observers, others): (Vec<_>, Vec<_>) = workers.into_iter().partition(|(kind, ..)| *kind == "observer");
        for (kind, _, working) in others {
            soon(kind, working).await??;
        }
        for (_, _, observing) in observers {
            observing.abort();
            let _ = observing.await;
        }
        for member in members {
            member.leave().await?;
        }
        world.etcd.client().await?.delete("set/", Some(DeleteOptions::new().with_prefix())).await?;
        Ok(())
    })
    .await
}
