//! What an error tells a service that starts: whether to wait, and why.

use std::io;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use crate::common::proxy::listen;
use crate::common::{LONG, TestResult, World, on_etcd, soon};
use tenure::etcd_client::{self, Txn, TxnOp};
use tenure::testing::FakeEtcd;
use tenure::{Error, Loss, SessionBuilder};
use tonic::{Code, Status};

fn answered(code: Code, text: &str) -> Error {
    etcd_client::Error::GRpcStatus(Status::new(code, text)).into()
}

#[test]
fn each_error_says_whether_it_is_transient() {
    let transient = [
        Error::Unknown,
        Loss::Expired.into(),
        Loss::Revoked.into(),
        Loss::Deleted.into(),
        Loss::Rewound.into(),
        answered(Code::Unavailable, "etcdserver: no leader"),
        answered(Code::Unavailable, "etcdserver: request timed out"),
        answered(Code::ResourceExhausted, "etcdserver: too many requests"),
        answered(Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded"),
        answered(Code::InvalidArgument, "etcdserver: revision of auth store is old"),
        // Through `grpc-proxy`.
        answered(Code::Unknown, "etcdserver: no leader"),
        answered(Code::Unavailable, "grpc-status header missing, mapped from HTTP status code 502"),
        // A proxy tells of its own trouble with a member.
        answered(Code::Unavailable, "upstream connect error: certificate verify failed"),
    ];
    let lasting = [
        Error::Closed,
        Loss::Closed.into(),
        Loss::Released.into(),
        Loss::Refused.into(),
        answered(Code::PermissionDenied, "etcdserver: permission denied"),
        answered(Code::InvalidArgument, "etcdserver: authentication failed, invalid user ID or password"),
        answered(Code::ResourceExhausted, "grpc: received message larger than max (3000008 vs. 2097152)"),
        answered(Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted"),
        answered(Code::NotFound, "etcdserver: requested lease not found"),
        answered(Code::Unauthenticated, "Jwt is expired"),
        answered(Code::Internal, "grpc-status header missing, mapped from HTTP status code 400"),
        answered(Code::Unknown, "etcdserver: permission denied"),
    ];
    for error in transient {
        assert!(error.is_transient(), "{error:?}");
    }
    for error in lasting {
        assert!(!error.is_transient(), "{error:?}");
    }
}

/// etcd has answered here, and has perhaps applied the write.
#[tokio::test(start_paused = true)]
async fn an_unknown_outcome_does_not_claim_that_etcd_was_silent() -> TestResult {
    let etcd = FakeEtcd::new();
    let guard = etcd.session(LONG).await?.mutex("name").lock().await?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    etcd.fail_next(8, "etcdserver: mvcc: database space exceeded");
    let error = guard.txn(Txn::new().and_then([TxnOp::put("data", "", None)])).await.unwrap_err();
    let text = error.to_string();
    assert!(matches!(error, Error::Unknown) && !text.contains("did not answer"), "{text}");
    assert!(text.contains("full database") && text.contains("proxy"), "{text}");
    Ok(())
}

const EMFILE: i32 = 24;

#[test]
fn an_error_of_the_system_has_its_words() {
    let status = Status::from_error(tonic::ConnectError(io::Error::from_raw_os_error(EMFILE).into()).into());
    let error = Error::from(etcd_client::Error::GRpcStatus(status));
    assert!(error.is_transient());
    assert_eq!(error.to_string(), "etcd: too many open files");
}

#[tokio::test]
async fn a_patient_session_outlasts_a_lack_of_descriptors() -> TestResult {
    on_etcd(async |world: &World| {
        let builder = || {
            let calls = AtomicU32::new(0);
            SessionBuilder::connect_with_fn(world.etcd.endpoints(), move || {
                match calls.fetch_add(1, Ordering::SeqCst) {
                    0..2 => Err(io::Error::from_raw_os_error(EMFILE)),
                    _ => Ok(tenure::connect_options()),
                }
            })
        };
        let error = builder().open().await.unwrap_err();
        assert!(error.is_transient() && error.to_string().ends_with("options: too many open files"), "{error}");
        Ok(soon("a session", builder().patience(LONG).open()).await?.close().await?)
    })
    .await
}

#[test]
fn a_patient_session_outlasts_a_busy_blocking_pool() -> TestResult {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(1).build()?;
    runtime.block_on(on_etcd(async |world: &World| {
        let (free, blocked) = mpsc::channel::<()>();
        let busy = tokio::task::spawn_blocking(move || blocked.recv());
        let builder = || SessionBuilder::connect(world.etcd.endpoints());
        let patient = tokio::spawn(builder().patience(LONG).open());
        // The clock does not advance by itself while the pool has work.
        let impatient = tokio::spawn(builder().open());
        tokio::time::pause();
        while !impatient.is_finished() {
            tokio::time::advance(Duration::from_millis(100)).await;
        }
        tokio::time::resume();
        let error = impatient.await?.unwrap_err();
        assert!(error.is_transient() && error.to_string().contains("blocking pool is busy"), "{error}");
        drop(free);
        busy.await?.expect_err("nothing is sent");
        Ok(soon("a session", patient).await??.close().await?)
    }))
}

/// Returns a builder whose connect options take `time`, as if they came from a vault.
fn with_slow_options(endpoints: Vec<String>, time: Duration) -> SessionBuilder {
    let calls = AtomicU32::new(0);
    SessionBuilder::connect_with_fn(endpoints, move || {
        if calls.fetch_add(1, Ordering::SeqCst) == 0 {
            std::thread::sleep(time);
        }
        Ok(tenure::connect_options())
    })
}

#[tokio::test]
async fn a_short_patience_outlasts_slow_options() -> TestResult {
    on_etcd(async |world: &World| {
        let builder = with_slow_options(world.etcd.endpoints(), Duration::from_millis(3_200));
        Ok(builder.patience(Duration::from_secs(3)).open().await?.close().await?)
    })
    .await
}

#[tokio::test]
#[ignore = "long"]
async fn patience_is_for_all_steps_of_opening_together() -> TestResult {
    const PATIENCE: Duration = Duration::from_secs(8);
    const SLOW: Duration = Duration::from_secs(3);
    let (_never_answers, address) = listen()?;
    let begun = Instant::now();
    let error = with_slow_options(vec![address.to_string()], SLOW).patience(PATIENCE).open().await.unwrap_err();
    assert!(error.to_string().ends_with("no answer within 8s"), "{error}");
    assert!(begun.elapsed() < SLOW + PATIENCE, "{:?}", begun.elapsed());
    Ok(())
}

#[tokio::test]
async fn a_time_out_in_the_users_function_keeps_its_words() {
    let options = || Err(io::Error::new(io::ErrorKind::TimedOut, "the vault is silent"));
    let error = SessionBuilder::connect_with_fn("127.0.0.1:1", options).open().await.unwrap_err();
    assert!(error.is_transient() && error.to_string().ends_with("options: the vault is silent"), "{error}");
}

/// Windows says "forcibly closed by the remote host".
#[test]
fn a_hint_does_not_depend_on_the_words_of_the_system() {
    let reset = io::Error::new(io::ErrorKind::ConnectionReset, "other words");
    let status = Status::from_error(tonic::ConnectError(reset.into()).into());
    let text = Error::from(etcd_client::Error::GRpcStatus(status)).to_string();
    assert!(text.contains("try `https://`") && text.contains("other words"), "{text}");
}
