//! kine, the store of k3s, speaks only the part of etcd's protocol that Kubernetes uses.

use bytes::Bytes;
use h2::server::SendResponse;
use http::{HeaderMap, HeaderValue, Response};
use tokio::net::TcpListener;

use crate::cli::output;
use crate::common::TestResult;
use crate::common::tools::{self, TENURE};

/// A gRPC message with a header, and with 120 as both the id and the TTL of the lease: kine ignores the id that is
/// asked for.
const GRANTED: &[u8] = &[0, 0, 0, 0, 6, 0x0a, 0, 0x10, 120, 0x18, 120];

/// A gRPC message with a header of revision 2.
const PUT: &[u8] = &[0, 0, 0, 0, 4, 0x0a, 2, 0x18, 2];

/// Answers as kine 0.17 does. It refuses the read of an observer, which asks for an order.
fn answer(method: &str, mut respond: SendResponse<Bytes>) -> Result<(), h2::Error> {
    let (body, code, message) = match method {
        "/etcdserverpb.Lease/LeaseGrant" => (GRANTED, "0", ""),
        "/etcdserverpb.KV/Put" => (PUT, "0", ""),
        "/etcdserverpb.KV/Txn" => (&[][..], "3", "etcdserver: unsupported operations in txn request"),
        "/etcdserverpb.KV/Range" => (&[][..], "12", "sortOrder is not implemented by kine"),
        _ => (&[][..], "2", "this is not supported"),
    };
    let mut head = Response::new(());
    head.headers_mut().insert("content-type", HeaderValue::from_static("application/grpc"));
    let mut stream = respond.send_response(head, false)?;
    stream.send_data(Bytes::from_static(body), false)?;
    let mut status = HeaderMap::new();
    status.insert("grpc-status", HeaderValue::from_static(code));
    status.insert("grpc-message", HeaderValue::from_static(message));
    stream.send_trailers(status)
}

async fn serve(listener: TcpListener) {
    while let Ok((socket, _)) = listener.accept().await {
        tokio::spawn(async move {
            let mut connection = h2::server::handshake(socket).await?;
            // Dropping a request that is not read to its end would reset its stream.
            let mut requests = Vec::new();
            while let Some(accepted) = connection.accept().await {
                let (request, respond) = accepted?;
                answer(request.uri().path(), respond)?;
                requests.push(request);
            }
            Ok::<_, h2::Error>(())
        });
    }
}

/// kine cannot revoke a lease. A command that tried until the TTL has passed would outlast the limit of this test.
#[tokio::test]
async fn on_kine_it_ends_at_once_and_says_why() -> TestResult {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let endpoint = listener.local_addr()?.to_string();
    tokio::spawn(serve(listener));
    for args in ["lock a", "elect a b", "once --keep=7d a b -- true", "join a b", "members a", "revoke a", "observe a"]
    {
        let mut command = tools::command(TENURE);
        command.env_clear().env("ETCDCTL_ENDPOINTS", &endpoint).args(args.split(' ')).kill_on_drop(true);
        let ended = output(command).await?;
        let said = String::from_utf8(ended.stderr)?;
        assert!(ended.status.code() == Some(69) && said.contains("no full etcd"), "{args}: {said}");
    }
    Ok(())
}
