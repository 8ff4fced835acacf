//! The row for a name that is too long for etcd. A name can come from a request, so its refusal must cost nothing else.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use tenure::testing::Etcd;
use tokio::time::sleep;

use crate::calls::{CALLS, Call};
use crate::common::backend::Backend;
use crate::common::mesh::{Mesh, TXN};
use crate::common::{LONG, TestResult, opened, secured, soon};
use crate::stage::{Options, Stage, USUAL};

/// etcd's gRPC server reads 512 KiB more than `--max-request-bytes`. So it refuses each request with this name.
const TOO_LONG: Options = Options { padding: 600_000, ..USUAL };

/// A deletion would be sent at once, and again after some 10, 20 and 40 ms.
const QUIET: Duration = Duration::from_millis(300);

/// Returns whether a call has no refusal to return.
fn cannot_fail(call: &Call) -> bool {
    matches!(call.name, "Election::role" | "Election::step_down" | "Session::health" | "Session::close")
}

/// The deletion of a key that cannot exist is refused, too. After one TTL, that would cost the session its lease.
#[tokio::test]
async fn after_the_refusal_of_a_name_no_write_is_sent() -> TestResult {
    let etcd = Arc::new(Backend::Real(Etcd::start_with(&["--max-request-bytes=10000"]).await?));
    let mut refused = Vec::new();
    for call in CALLS.iter().filter(|call| !cannot_fail(call)) {
        let mesh = Mesh::start(&etcd.endpoints()[0]).await?;
        let session = opened(|| secured::builder(&mesh.endpoint).ttl(LONG)).await?;
        let stage = Stage::with(session, etcd.clone(), call, TOO_LONG).await;
        let returned = soon(call.name, stage.start()).await?;
        // A stream yields the error, and then ends.
        assert!(returned.is_err() || call.name.ends_with("observe"), "{}", call.name);
        let writes = Arc::new(AtomicUsize::new(0));
        let counted = writes.clone();
        mesh.follow_unless_health_check(move |path| {
            counted.fetch_add(usize::from(path == TXN || path.ends_with("/DeleteRange")), Ordering::SeqCst);
            None
        });
        refused.push((stage, mesh, writes));
    }
    sleep(QUIET).await;
    let writing = refused.iter().filter(|(.., writes)| writes.load(Ordering::SeqCst) > 0);
    assert_eq!(Vec::from_iter(writing.map(|(stage, ..)| stage.call.name)), [""; 0]);
    join_all(refused.iter().map(|(stage, ..)| stage.caller.session.close())).await;
    Ok(())
}
