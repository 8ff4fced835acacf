//! A service that takes a free name for each request, while etcd stands still once.

use std::time::Duration;

use tenure::Session;
use tenure::etcd_client::{Txn, TxnOp};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

const BEFORE: Duration = Duration::from_secs(1);
const STALL: Duration = Duration::from_secs(3);
const RECOVERY: Duration = Duration::from_secs(3);
/// Longer than the pause between two rewrites of the session key.
const AFTER: Duration = Duration::from_secs(3);

const CALL_LIMIT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
pub(crate) enum Call {
    Lock,
    TryLock,
    TryLockFor,
    FencedWrite,
    Register,
}

pub(crate) const CALLS: [Call; 5] = [Call::Lock, Call::TryLock, Call::TryLockFor, Call::FencedWrite, Call::Register];

impl Call {
    async fn succeeds(self, session: &Session, name: String) -> bool {
        let mutex = session.mutex(&name);
        match self {
            Self::Lock => matches!(timeout(CALL_LIMIT, mutex.lock()).await, Ok(Ok(_))),
            Self::TryLock => matches!(timeout(CALL_LIMIT, mutex.try_lock()).await, Ok(Ok(_))),
            Self::TryLockFor => mutex.try_lock_for(CALL_LIMIT).await.is_ok(),
            Self::FencedWrite => {
                let write = Txn::new().and_then([TxnOp::put("balance", "", None)]);
                matches!(mutex.try_with_for(CALL_LIMIT, async |guard| guard.txn(write).await).await, Ok(Ok(_)))
            }
            Self::Register => matches!(timeout(CALL_LIMIT / 2, session.register(name, "")).await, Ok(Ok(_))),
        }
    }

    /// Makes so many calls a second, beside [`stall`]. Returns how many fail of those that begin after the recovery.
    pub(crate) async fn late_failures(self, session: &Session, rate: u32) -> usize {
        let mut random = crate::common::seeded();
        let mut next = Instant::now();
        let recovered = next + BEFORE + STALL + RECOVERY;
        let mut calls = JoinSet::new();
        while next < recovered + AFTER {
            sleep_until(next).await;
            let session = session.clone();
            let name = format!("{:x}-{}", session.lease_id(), calls.len());
            calls.spawn(async move { !self.succeeds(&session, name).await && next >= recovered });
            next += Duration::from_secs_f64(2.0 * random.f64()) / rate;
        }
        calls.join_all().await.into_iter().filter(|has_failed| *has_failed).count()
    }
}

pub(crate) async fn stall(freeze: impl FnOnce(), resume: impl FnOnce()) {
    sleep(BEFORE).await;
    freeze();
    sleep(STALL).await;
    resume();
}
