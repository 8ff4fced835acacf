//! Direct hand-over: faster than a commit, and never two holders.

use std::assert_matches;
use std::net::UdpSocket;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::common::tools::{self, TENURE};
use tenure::testing::Etcd;
use tenure::{Direct, Error, Guard, Session, SessionBuilder};
use tokio::task::JoinSet;
use tokio::time::timeout;

const SOON: Duration = Duration::from_secs(20);

/// A session of its own connection, as in another process.
async fn session(etcd: &Etcd) -> Session {
    let client = etcd.client().await.unwrap();
    Session::builder(client).direct(Direct::bind("127.0.0.1:0")).open().await.unwrap()
}

/// Fails unless each holder is alone.
async fn work(guard: &Guard, busy: &AtomicBool) {
    assert!(!busy.swap(true, Ordering::SeqCst), "two holders: {guard:?}");
    tokio::task::yield_now().await;
    busy.store(false, Ordering::SeqCst);
}

/// With etcd paused, no event and no reply can say that the lock is free.
#[tokio::test(flavor = "multi_thread")]
async fn a_lock_is_handed_over_while_etcd_is_silent() {
    let etcd = Etcd::start().await.unwrap();
    let (first, second) = (session(&etcd).await, session(&etcd).await);
    // etcd may be paused before it has told the waiter that its watches stand. Then the waiter has to ask etcd.
    for _ in 0..20 {
        let guard = first.mutex("jobs/reindex").lock().await.unwrap();
        let token = guard.token();
        let mut ticket = second.mutex("jobs/reindex").enqueue().await.unwrap();
        let mut waiting = tokio::spawn(async move { ticket.granted().await });
        second.mutex("other").lock().await.unwrap().unlock().await.unwrap();

        etcd.pause(0).unwrap();
        let unlocking = tokio::spawn(guard.unlock());
        let next = timeout(Duration::from_secs(1), &mut waiting).await.ok();
        let was_released = unlocking.is_finished();
        etcd.resume(0).unwrap();
        unlocking.await.unwrap().unwrap();
        let is_direct = next.is_some();
        let next = match next {
            Some(next) => next,
            None => timeout(SOON, waiting).await.expect("handed over through etcd"),
        };
        let next = next.unwrap().unwrap();
        assert!(next.token() > token && !was_released);
        next.verify().await.unwrap();
        next.unlock().await.unwrap();
        if is_direct {
            return;
        }
    }
    panic!("etcd was needed every time");
}

/// The command tells CMD its key, and hands over directly all the same.
#[tokio::test(flavor = "multi_thread")]
async fn the_command_hands_over_while_etcd_is_silent() {
    use std::process::Stdio;
    use tokio::io::AsyncReadExt as _;

    let etcd = Etcd::start().await.unwrap();
    let second = session(&etcd).await;
    for _ in 0..20 {
        let mut command = tools::command(TENURE);
        command.args(["lock", "--direct=127.0.0.1:0", "--endpoints", &etcd.endpoints()[0], "jobs/reindex"]);
        command.args(["--", "sh", "-c", "echo $TENURE_KEY; cat"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut first = command.stderr(Stdio::null()).kill_on_drop(true).spawn().unwrap();
        assert_eq!(first.stdout.as_mut().unwrap().read_u8().await.unwrap(), b'j');
        let mut ticket = second.mutex("jobs/reindex").enqueue().await.unwrap();
        crate::common::waits(&mut ticket).await;

        etcd.pause(0).unwrap();
        drop(first.stdin.take());
        let next = timeout(Duration::from_secs(1), ticket.granted()).await;
        etcd.resume(0).unwrap();
        assert!(first.wait().await.unwrap().success());
        if let Ok(next) = next {
            return next.unwrap().unlock().await.unwrap();
        }
    }
    panic!("etcd was needed every time");
}

/// Some use direct hand-over, some do not, and some are two in a session.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn nobody_holds_beside_another() {
    let etcd = Etcd::start().await.unwrap();
    let busy = Arc::new(AtomicBool::new(false));
    let mut workers = JoinSet::new();
    for number in 0..12 {
        let session = if number % 3 == 2 {
            Session::open(etcd.client().await.unwrap()).await.unwrap()
        } else {
            session(&etcd).await
        };
        for task in 0..=number % 2 {
            let (session, busy) = (session.clone(), busy.clone());
            workers.spawn(async move {
                for round in 0..40 {
                    let guard = match (number + round + task) % 4 {
                        0 => session.rwlock("accounts").write().await.unwrap(),
                        _ => session.mutex("accounts").lock().await.unwrap(),
                    };
                    work(&guard, &busy).await;
                    if round % 5 == 0 {
                        guard.unlock().await.unwrap();
                    }
                }
            });
        }
    }
    timeout(Duration::from_secs(60), workers.join_all()).await.expect("nobody is stuck");
}

/// Its receipt has let the next one in. Whoever comes then does not wait until its lease expires.
#[tokio::test(flavor = "multi_thread")]
async fn a_holder_that_stops_right_after_its_release_blocks_nobody() {
    let etcd = Etcd::start().await.unwrap();
    let second = session(&etcd).await;
    let plain = Session::open(etcd.client().await.unwrap()).await.unwrap();
    let (held, holds) = tokio::sync::oneshot::channel();
    let (release, released) = std::sync::mpsc::channel::<()>();
    let endpoints = etcd.endpoints();
    let thread = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let session = SessionBuilder::connect(endpoints)
                .ttl(Duration::from_secs(60))
                .direct(Direct::bind("127.0.0.1:0"))
                .open()
                .await
                .unwrap();
            let guard = session.mutex("jobs/reindex").lock().await.unwrap();
            held.send(()).unwrap();
            // Its runtime receives what has come until the lock is wanted, and nothing after the release.
            loop {
                let is_wanted = released.try_recv().is_ok();
                tokio::time::sleep(Duration::from_millis(10)).await;
                if is_wanted {
                    break;
                }
            }
            drop(guard);
            std::mem::forget(session);
            let _ = released.recv();
        });
        std::mem::forget(runtime);
    });
    holds.await.unwrap();
    let mutex = second.mutex("jobs/reindex");
    let waiting = tokio::spawn(async move { mutex.lock().await });
    // One for each session, one for the holder's key, and two for whoever waits: it has asked by then.
    while etcd.metric(0, "etcd_debugging_mvcc_watcher_total", "").await.unwrap() < 6.0 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    release.send(()).unwrap();
    timeout(SOON, waiting).await.expect("handed over").unwrap().unwrap().unlock().await.unwrap();
    let guard = timeout(SOON, plain.mutex("jobs/reindex").lock()).await.expect("the key was deleted").unwrap();
    guard.unlock().await.unwrap();
    drop(release);
    thread.join().unwrap();
    second.close().await.unwrap();
}

#[tokio::test]
async fn a_socket_that_cannot_be_opened_is_an_error() {
    let etcd = Etcd::start().await.unwrap();
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let taken = socket.local_addr().unwrap().to_string();
    for (direct, reason) in [
        (Direct::bind(&taken), taken.as_str()),
        (Direct::bind("nonsense"), "nonsense"),
        (Direct::bind("127.0.0.1:0").advertise("224.0.0.1"), "224.0.0.1"),
    ] {
        let builder = Session::builder(etcd.client().await.unwrap()).direct(direct);
        let error = builder.open().await.unwrap_err();
        assert_matches!(error, Error::InvalidOption { option: "direct", .. });
        assert!(error.to_string().contains(reason), "{error}");
    }
}

/// On all addresses, others reach the session where it reaches etcd from.
#[tokio::test]
async fn the_address_for_others_is_found_out() {
    let etcd = Etcd::start().await.unwrap();
    for builder in [SessionBuilder::connect(etcd.endpoints()), Session::builder(etcd.client().await.unwrap())] {
        let session = builder.direct(Direct::bind("0.0.0.0:0")).open().await.unwrap();
        let guard = session.mutex("jobs/reindex").lock().await.unwrap();
        let found = session.client().kv_client().get(guard.key(), None).await.unwrap();
        let value = found.kvs()[0].value_str().unwrap().to_owned();
        assert!(value.contains("\"direct\":\"127.0.0.1:"), "{value}");
        guard.unlock().await.unwrap();
    }
}
