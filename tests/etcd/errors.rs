//! What an error tells a service that starts: whether to wait, and why.

use std::io;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc;
use std::time::Duration;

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
    let text = String::new;
    let transient = [
        Error::Unknown,
        Loss::Expired.into(),
        Loss::Revoked.into(),
        Loss::Deleted.into(),
        Loss::Rewound.into(),
        Error::KeyTaken { key: text(), lease: 1, identity: None },
        Error::NotACandidate { identity: text() },
        Error::CannotBeAsked { identity: text() },
        Error::Etcd { code: 14, message: text(), source: "made by a user's test".into() },
        answered(Code::Unavailable, "etcdserver: no leader"),
        answered(Code::Unavailable, "etcdserver: request timed out"),
        answered(Code::ResourceExhausted, "etcdserver: too many requests"),
        answered(Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded"),
        answered(Code::InvalidArgument, "etcdserver: revision of auth store is old"),
        // Through `grpc-proxy`.
        answered(Code::Unknown, "etcdserver: no leader"),
        // A proxy tells of its own trouble with a member.
        answered(Code::Unavailable, "upstream connect error: certificate verify failed"),
    ];
    let lasting = [
        Error::Closed,
        Loss::Closed.into(),
        Loss::Released.into(),
        Loss::Refused.into(),
        Error::InvalidName { name: text(), reason: "" },
        Error::InvalidOption { option: "ttl", reason: text() },
        Error::KindMismatch { stored: "mutex", asked: "semaphore" },
        Error::CapacityMismatch { stored: 1, asked: 2 },
        Error::KeyTaken { key: text(), lease: 0, identity: None },
        Error::Panicked { message: text() },
        Error::Etcd { code: 7, message: text(), source: "made by a user's test".into() },
        answered(Code::PermissionDenied, "etcdserver: permission denied"),
        answered(Code::InvalidArgument, "etcdserver: authentication failed, invalid user ID or password"),
        answered(Code::ResourceExhausted, "grpc: received message larger than max (3000008 vs. 2097152)"),
        answered(Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted"),
        answered(Code::NotFound, "etcdserver: requested lease not found"),
        answered(Code::Unauthenticated, "Jwt is expired"),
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
