//! The check for separate etcds, behind names whose addresses change.

use std::assert_matches;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use tokio::net::TcpSocket;
use tokio::sync::watch;

use super::{LIMIT, addresses, changing_name_server, connect, link, open, put, transport};
use crate::session::tests::listen;
use crate::testing::Etcd;
use crate::transport::discovery::last_good::Earlier;
use crate::transport::discovery::names::Lookup;
use crate::{Error, Session};

/// A look-up that takes longer than the check for separate etcds.
const SLOW: Duration = Duration::from_millis(1_200);

/// Opens a session on `endpoints`, of which each name has all these addresses. Also returns the log.
async fn open_at(endpoints: &[&str], found: Vec<SocketAddr>) -> (crate::Result<Session>, String) {
    let (file, path) = tempfile::NamedTempFile::new().unwrap().into_parts();
    let _logging = listen(tracing_subscriber::fmt().with_writer(file).finish());
    let lookup: Lookup = Arc::new(move |host: String, port| {
        let literal = host.parse().map(|ip| vec![SocketAddr::new(ip, port)]);
        std::future::ready(Ok(literal.unwrap_or(found.clone()))).boxed()
    });
    let (_, client) = connect(endpoints, lookup).await;
    let session = Session::builder(client).ttl(LIMIT).patience(LIMIT).open().await;
    (session, std::fs::read_to_string(path).unwrap())
}

/// Returns an address at which nobody listens while the caller keeps the socket, or `None` if the machine lacks `ip`.
fn closed_port(ip: &str) -> Option<(SocketAddr, TcpSocket)> {
    let at = SocketAddr::new(ip.parse().unwrap(), 0);
    let socket = if at.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }.ok()?;
    socket.bind(at).ok()?;
    Some((socket.local_addr().unwrap(), socket))
}

#[tokio::test]
async fn a_name_of_separate_etcds_is_refused() {
    let (one, other) = tokio::try_join!(Etcd::start(), Etcd::start()).unwrap();
    let (closed, _socket) = closed_port("127.0.0.1").unwrap();
    let found = [addresses(&one), addresses(&other)].concat();
    for endpoints in [&["etcd.example:2379"][..], &[&one.endpoints()[0], "etcd.example:2379"]] {
        let (session, _) = open_at(endpoints, [&found[..], &[closed]].concat()).await;
        let Err(Error::InvalidOption { reason, .. }) = session else { panic!("{session:?}") };
        assert!(found.iter().all(|at| reason.contains(&at.to_string())), "{reason}");
    }
}

#[tokio::test]
async fn a_name_of_separate_etcds_is_refused_until_it_is_corrected_also_if_its_look_up_is_slow_or_fails() {
    let (one, other) = tokio::try_join!(Etcd::start(), Etcd::start()).unwrap();
    let both = [addresses(&one), addresses(&other)].concat();
    let answer = watch::Sender::new((Duration::ZERO, Some(both.clone())));
    let (transport, client) = connect(&["etcd.example:2379"], changing_name_server(&answer)).await;
    put(&client).await;
    let open = async || Session::builder(client.clone()).ttl(LIMIT).patience(LIMIT).open().await;
    for next in [(Duration::ZERO, None), (SLOW, Some(both))] {
        answer.send_replace(next);
        assert_matches!(open().await, Err(Error::InvalidOption { reason, .. }) if reason.contains("separate etcds"));
    }

    // Each try gets the answer to an earlier look-up.
    answer.send_replace((SLOW, Some(vec![link(&transport).at])));
    let begun = Instant::now();
    let session = loop {
        match open().await {
            Ok(session) => break session,
            Err(error) => assert!(begun.elapsed() < LIMIT, "{error}"),
        }
    };
    session.close().await.unwrap();
}

#[tokio::test]
async fn a_look_up_that_ends_within_the_check_overrules_the_last_addresses() {
    let (one, other) = tokio::try_join!(Etcd::start(), Etcd::start()).unwrap();
    let answer = watch::Sender::new((Duration::ZERO, None));
    let (own, name) = (addresses(&one), changing_name_server(&answer));
    let lookup: Lookup =
        Arc::new(
            move |host, port| {
                if host == "own.example" { std::future::ready(Ok(own.clone())).boxed() } else { name(host, port) }
            },
        );
    let (_, client) = connect(&["own.example:2379", "other.example:2379"], lookup).await;
    put(&client).await;
    let open = async || Session::builder(client.clone()).ttl(LIMIT).patience(LIMIT).open().await;
    for corrected in [Some(addresses(&one)), None] {
        answer.send_replace((Duration::ZERO, Some(addresses(&other))));
        assert_matches!(open().await, Err(Error::InvalidOption { .. }));
        answer.send_replace((Duration::from_millis(400), corrected));
        open().await.unwrap().close().await.unwrap();
    }
}

/// Lets what the name server has said so far become too old for the check.
async fn age_look_ups() {
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(10)).await;
    tokio::time::resume();
}

/// Another etcd has got the address. If it refused the question for the lease, it would get the password.
#[tokio::test]
async fn an_address_that_a_name_had_long_ago_is_asked_nothing() {
    let (one, other) = tokio::try_join!(Etcd::start(), Etcd::start()).unwrap();
    let (own, both) = (addresses(&one), [addresses(&one), addresses(&other)].concat());
    for next in [(Duration::from_millis(400), Some(own.clone())), (SLOW, Some(own.clone())), (Duration::ZERO, None)] {
        let answer = watch::Sender::new((Duration::ZERO, Some(own.clone())));
        let (transport, client) = connect(&["etcd.example:2379"], changing_name_server(&answer)).await;
        put(&client).await;
        answer.send_replace((Duration::ZERO, Some(both.clone())));
        transport.route.names.resolve(&link(&transport).endpoint, Earlier::Useless).await.unwrap();
        answer.send_replace(next.clone());
        age_look_ups().await;
        let session = Session::builder(client).ttl(LIMIT).patience(LIMIT).open().await.unwrap();
        assert_eq!(other.metric(0, "grpc_server_started_total", "LeaseTimeToLive").await.unwrap(), 0.0, "{next:?}");
        session.close().await.unwrap();
    }
}

#[tokio::test]
async fn separate_etcds_are_refused_at_the_start_behind_a_slow_name_and_later_behind_a_quick_one() {
    let (one, other) = tokio::try_join!(Etcd::start(), Etcd::start()).unwrap();
    let both = [addresses(&one), addresses(&other)].concat();
    let answer = watch::Sender::new((SLOW, Some(both.clone())));
    let transport = transport(changing_name_server(&answer));
    let client = open(transport.clone(), Some(LIMIT)).await.unwrap().client;
    let open = async || Session::builder(client.clone()).ttl(LIMIT).patience(LIMIT).open().await;
    assert_matches!(open().await, Err(Error::InvalidOption { reason, .. }) if reason.contains("separate etcds"));

    // The first check has begun a slow look-up. It has to end before it can age.
    answer.send_replace((Duration::ZERO, Some(both)));
    transport.route.names.resolve(&link(&transport).endpoint, Earlier::Useless).await.unwrap();
    age_look_ups().await;
    assert_matches!(open().await, Err(Error::InvalidOption { reason, .. }) if reason.contains("separate etcds"));
}

/// `localhost` has an address in each family, and etcd usually listens at one.
#[tokio::test]
async fn another_address_without_an_answer_gets_a_warning_only_in_the_same_family() {
    let etcd = Etcd::start().await.unwrap();
    for (closed, _socket) in ["127.0.0.1", "::1"].into_iter().filter_map(closed_port) {
        let (session, log) = open_at(&["etcd.example:2379"], [addresses(&etcd), vec![closed]].concat()).await;
        assert_eq!(log.contains("etcd has only one member"), closed.is_ipv4(), "{closed}: {log}");
        session.unwrap().close().await.unwrap();
    }
}

#[tokio::test]
async fn a_name_of_a_cluster_is_asked_nothing() {
    let etcd = Etcd::cluster(3).await.unwrap();
    let (session, log) = open_at(&["etcd.example:2379"], addresses(&etcd)).await;
    assert!(!log.contains("etcd has only one member"), "{log}");
    for member in 0..3 {
        assert_eq!(etcd.metric(member, "grpc_server_started_total", "LeaseTimeToLive").await.unwrap(), 0.0);
    }
    session.unwrap().close().await.unwrap();
}
