//! Names with several addresses, or none, which the resolver of a test machine does not offer.

use std::assert_matches;
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use etcd_client::{Client, PutOptions};
use futures_util::FutureExt as _;
use tokio::net::TcpSocket;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::connection::link::Link;
use super::discovery::last_good::{Earlier, Outcome};
use super::discovery::members::KnownMembers;
use super::discovery::names::{Lookup, Names};
use super::discovery::proof::ClusterIdentity;
use super::discovery::route::Route;
use super::{LeaseProof, Options, Transport};
use crate::client::connect::{Purpose, log_in};
use crate::client::patience::Patience;
use crate::client::requests::Connected;
use crate::clock::Moment;
use crate::session::tests::listen;
use crate::testing::Etcd;
use crate::{Endpoints as _, Error, Session, connect_options};

const LIMIT: Duration = Duration::from_secs(60);

/// A look-up that takes longer than the check for separate etcds.
const SLOW: Duration = Duration::from_millis(1_200);

fn addresses(etcd: &Etcd) -> Vec<SocketAddr> {
    etcd.endpoints().iter().map(|endpoint| endpoint.parse().expect("an address")).collect()
}

async fn connect(endpoints: &[&str], lookup: Lookup) -> (Transport, Client) {
    let endpoints = endpoints.iter().map(|endpoint| (*endpoint).to_owned()).collect();
    let transport = Transport::of(Route::new(endpoints, Options::Fixed(connect_options().into()), lookup).into());
    let client = transport.client(connect_options()).await.expect("without a user, nothing is sent");
    (transport, client)
}

/// Writes until etcd takes it.
async fn put(client: &Client) {
    let begun = Instant::now();
    loop {
        match timeout(Duration::from_secs(1), client.kv_client().put("key", "", None)).await {
            Ok(Ok(_)) => return,
            outcome => assert!(begun.elapsed() < LIMIT, "{outcome:?}"),
        }
        sleep(Duration::from_millis(10)).await;
    }
}

fn link(transport: &Transport) -> Link {
    transport.links.last_found().expect("a member has answered")
}

/// A headless service of Kubernetes is such a name.
#[tokio::test]
async fn all_addresses_of_a_name_are_tried() {
    let etcd = Etcd::cluster(3).await.unwrap();
    let found = addresses(&etcd);
    let lookup: Lookup = Arc::new({
        let found = found.clone();
        move |_, _| std::future::ready(Ok(found.clone())).boxed()
    });
    let (transport, client) = connect(&["etcd.example:2379"], lookup).await;
    let session = Session::builder(client.clone()).ttl(Duration::from_secs(10)).open().await.unwrap();
    let guard = session.mutex("name").lock().await.unwrap();
    let frozen = link(&transport).at;
    etcd.pause(found.iter().position(|at| *at == frozen).unwrap()).unwrap();
    let before = Moment::now();
    put(&client).await;
    assert_ne!(link(&transport).at, frozen);
    let begun = Instant::now();
    while session.core().lease().await.unwrap().sent() <= before {
        assert!(begun.elapsed() < LIMIT && guard.is_valid(), "the lease is not renewed elsewhere");
        sleep(Duration::from_millis(10)).await;
    }
    guard.unlock().await.unwrap();
    session.close().await.unwrap();
}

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

/// A name server whose answer, and the time that it takes, a test can change. Without an answer, it fails.
fn changing_name_server(answer: &watch::Sender<(Duration, Option<Vec<SocketAddr>>)>) -> Lookup {
    let answer = answer.subscribe();
    Arc::new(move |_, _| {
        let (delay, found) = answer.borrow().clone();
        sleep(delay).map(|()| found.ok_or_else(|| io::Error::other("no answer"))).boxed()
    })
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

/// The pod of one member is pending, and the name server is slow with that of another.
#[tokio::test]
async fn names_without_an_address_harm_nothing() {
    let etcd = Etcd::start().await.unwrap();
    let (found, hanging) = (addresses(&etcd), Arc::new(AtomicUsize::new(0)));
    let lookup: Lookup = Arc::new({
        let hanging = hanging.clone();
        move |host: String, _| match &*host {
            "good" => std::future::ready(Ok(found.clone())).boxed(),
            "hangs" => {
                hanging.fetch_add(1, SeqCst);
                pending().boxed()
            }
            _ => std::future::ready(Err(io::Error::other("no such name"))).boxed(),
        }
    });
    for _ in 0..20 {
        let (_, client) = connect(&["fails:1", "hangs:1", "good:1"], lookup.clone()).await;
        client.kv_client().put("key", "", None).await.unwrap();
    }
    // One look-up takes one thread, however often it is needed.
    let (transport, client) = connect(&["hangs:1", "good:1"], lookup).await;
    let before = hanging.load(SeqCst);
    for _ in 0..5 {
        client.kv_client().put("key", "", None).await.unwrap();
        link(&transport).health.end();
    }
    assert_eq!(hanging.load(SeqCst), before + 1);
}

/// Returns an address that drops new connections while the caller keeps the second value: its backlog is full.
#[cfg(target_os = "linux")]
async fn vanished_host() -> (SocketAddr, impl Sized) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let vanished = socket.local_addr().unwrap();
    let listener = socket.listen(0).unwrap();
    let fills_backlog = tokio::net::TcpStream::connect(vanished).await.unwrap();
    (vanished, (listener, fills_backlog))
}

#[cfg(target_os = "linux")]
async fn with_connect_timeout(
    limit: Duration,
    look_up: impl Fn() -> Vec<SocketAddr> + Send + Sync + 'static,
) -> Client {
    let lookup: Lookup = Arc::new(move |_, _| std::future::ready(Ok(look_up())).boxed());
    let options = connect_options().with_connect_timeout(limit);
    let route = Route::new(["etcd.example:2379".to_owned()].into(), Options::Fixed(options.clone().into()), lookup);
    Transport::of(route.into()).client(options).await.unwrap()
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_member_that_moves_is_found_during_a_long_dial() {
    let etcd = Etcd::start().await.unwrap();
    let (found, has_moved) = (addresses(&etcd), AtomicBool::new(false));
    let (vanished, _host) = vanished_host().await;
    let look_up = move || if has_moved.swap(true, SeqCst) { found.clone() } else { vec![vanished] };
    let client = with_connect_timeout(10 * LIMIT, look_up).await;
    put(&client).await;
}

/// It closes each connection. Pauses that only grow would allow 14 dials in that time.
#[cfg(target_os = "linux")]
#[tokio::test(start_paused = true)]
async fn a_member_that_is_down_is_dialled_often_during_a_long_dial() {
    let down = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = down.local_addr().unwrap();
    let (vanished, _host) = vanished_host().await;
    let mut client = with_connect_timeout(10 * LIMIT, move || vec![vanished, at]).await;
    let mut dials = 0;
    let count = async {
        while down.accept().await.is_ok() {
            dials += 1;
        }
    };
    tokio::select! {
        outcome = client.get("key", None) => panic!("the search has ended: {outcome:?}"),
        _ = timeout(5 * LIMIT, count) => {}
    }
    assert!(dials >= 50, "{dials}");
}

#[cfg(target_os = "linux")]
#[tokio::test(start_paused = true)]
async fn a_search_ends_although_each_look_up_gives_a_new_address() {
    let hosts = futures_util::future::join_all((0..20).map(|_| vanished_host())).await;
    let next = AtomicUsize::new(0);
    let limit = Duration::from_secs(12);
    let mut client = with_connect_timeout(limit, move || vec![hosts[next.fetch_add(1, SeqCst)].0]).await;
    timeout(2 * limit, client.get("key", None)).await.expect("the search ends").unwrap_err();
}

/// The name server fails together with a member.
#[tokio::test]
async fn earlier_addresses_are_used_with_proof_while_a_name_cannot_be_resolved() {
    let etcd = Etcd::start().await.unwrap();
    let (found, fails) = (addresses(&etcd), Arc::new(AtomicBool::new(false)));
    let lookup: Lookup = Arc::new({
        let fails = fails.clone();
        move |_, _| {
            let answer = if fails.load(SeqCst) { Err(io::Error::other("no answer")) } else { Ok(found.clone()) };
            std::future::ready(answer).boxed()
        }
    });
    let (transport, client) = connect(&["etcd.example:2379"], lookup).await;
    put(&client).await;
    knows_members(&transport).await;
    fails.store(true, SeqCst);
    link(&transport).health.end();
    assert!(client.kv_client().get("key", None).await.is_err(), "nothing proves that the store is the same");
    fails.store(false, SeqCst);
    put(&client).await;
    let id = client.lease_client().grant(120, None).await.unwrap().id();
    transport.remember_lease(LeaseProof { id, key: "none".into(), seen: 1 });
    fails.store(true, SeqCst);
    link(&transport).health.end();
    put(&client).await;
}

#[tokio::test]
async fn a_missing_port_is_named_if_nobody_answers() {
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let at = closed.local_addr().unwrap();
    let (_, client) = connect(&["etcd.example"], Arc::new(move |_, _| std::future::ready(Ok(vec![at])).boxed())).await;
    let said = Error::from(client.kv_client().get("key", None).await.unwrap_err()).to_string();
    assert!(said.ends_with("; the endpoint names no port: etcd usually listens on 2379"), "{said}");
}

/// Returns a name server that gives the address of `etcd` after the time in the cell, or fails if that is `None`.
fn name_server(etcd: &Etcd, delay: &watch::Sender<Option<Duration>>) -> Lookup {
    let (found, delay) = (addresses(etcd), delay.subscribe());
    Arc::new(move |_, _| {
        let (found, delay) = (found.clone(), *delay.borrow());
        let answer = async move {
            sleep(delay.ok_or_else(|| io::Error::other("no answer"))?).await;
            Ok(found)
        };
        answer.boxed()
    })
}

async fn open(transport: Transport, patience: Option<Duration>) -> crate::Result<Connected> {
    log_in(transport, "etcd.example".into(), "endpoints", Patience::begin(patience), Purpose::Session).await
}

fn transport(lookup: Lookup) -> Transport {
    let options = Options::Fixed(connect_options().into());
    Transport::of(Route::new(vec!["etcd.example:2379".to_owned()], options, lookup).into())
}

/// The system waits 5 s for a name server that is dead, and then asks the next one.
#[tokio::test]
async fn a_session_waits_for_its_first_look_up() {
    let etcd = Etcd::start().await.unwrap();
    let delay = watch::Sender::new(Some(Duration::from_millis(5_100)));
    let (connected, impatient) = tokio::join!(
        open(transport(name_server(&etcd, &delay)), None),
        open(transport(name_server(&etcd, &delay)), Some(Duration::from_secs(2))),
    );
    delay.send_replace(None);
    connected.unwrap().client.get("key", None).await.expect("no second look-up is needed");
    let said = impatient.err().expect("its patience is too short").to_string();
    assert!(said.ends_with("the DNS look-up of etcd.example takes longer than 2s"), "{said}");
}

/// Otherwise a client that opens a session only now and then would be refused for ever.
#[tokio::test(start_paused = true)]
async fn a_look_up_that_nobody_has_awaited_replaces_the_last_addresses() {
    let [old, new] = [1, 2].map(|host| vec![SocketAddr::from(([127, 0, 0, host], 2379))]);
    let answer = watch::Sender::new((Duration::ZERO, Some(old.clone())));
    let names = Names::new(changing_name_server(&answer), Arc::default());
    let endpoint = "http://etcd.example:2379".parse().unwrap();
    let resolve = async || names.resolve(&endpoint, Earlier::Usable).await.unwrap();
    assert_matches!(resolve().await, Outcome::New(found) if found == old);
    answer.send_replace((Duration::from_secs(5), Some(new.clone())));
    assert_matches!(resolve().await, Outcome::Earlier(found, _) if found == old);
    sleep(Duration::from_secs(60)).await;
    assert_matches!(resolve().await, Outcome::Earlier(found, _) if found == new);
}

#[tokio::test(start_paused = true)]
async fn a_look_up_that_ends_late_serves_the_next_search() {
    let found = vec![SocketAddr::from(([127, 0, 0, 1], 2379))];
    let answer = found.clone();
    let lookup: Lookup = Arc::new(move |_, _| {
        sleep(Duration::from_secs(2))
            .map({
                let answer = answer.clone();
                move |()| Ok(answer)
            })
            .boxed()
    });
    let names = Names::new(lookup, Arc::default());
    let endpoint = "http://etcd.example:2379".parse().unwrap();
    let resolve = async || match names.resolve(&endpoint, Earlier::Usable).await.unwrap() {
        Outcome::New(addresses) => ("new", addresses),
        Outcome::Earlier(addresses, _) => ("earlier", addresses),
    };
    assert_eq!(resolve().await, ("new", found.clone()));
    assert_eq!(resolve().await, ("earlier", found.clone()));
    sleep(Duration::from_secs(3)).await;
    assert_eq!(resolve().await, ("new", found.clone()));
    assert_eq!(resolve().await, ("earlier", found.clone()));
    sleep(Duration::from_secs(60)).await;
    assert_eq!(resolve().await, ("earlier", found), "an old answer says nothing about now");
}

#[tokio::test]
async fn the_key_of_a_lease_that_has_ended_is_a_proof_until_it_is_compacted() {
    let etcd = Etcd::start().await.unwrap();
    let delay = watch::Sender::new(Some(Duration::ZERO));
    let (transport, mut client) = connect(&["etcd.example:2379"], name_server(&etcd, &delay)).await;
    let id = client.lease_grant(120, None).await.unwrap().id();
    let put = client.put("key", "", Some(PutOptions::new().with_lease(id))).await.unwrap();
    let seen = put.header().unwrap().revision();
    transport.remember_lease(LeaseProof { id, key: "key".into(), seen });
    client.lease_revoke(id).await.unwrap();
    knows_members(&transport).await;
    delay.send_replace(None);
    link(&transport).health.end();
    client.compact(seen + 1, None).await.expect("the key proves the earlier address");
    link(&transport).health.end();
    assert!(client.get("key", None).await.is_err(), "nothing proves that the store is the same");
}

#[tokio::test]
async fn only_what_no_other_store_has_is_a_proof() {
    let etcd = Etcd::start().await.unwrap();
    let (transport, mut client) = connect(&[&etcd.endpoints()[0]], super::discovery::names::system()).await;
    let living = client.lease_grant(120, None).await.unwrap().id();
    let header = client.put("key", "", None).await.unwrap().take_header().unwrap();
    let (cluster, member, now) = (header.cluster_id(), header.member_id(), header.revision());
    let lease = |id, key: &str, seen| Some(LeaseProof { id, key: key.into(), seen });
    for (what, cluster, joined, lease, is_proof) in [
        ("a member that has joined", cluster, member, None, true),
        ("a living lease", cluster, 1, lease(living, "none", now), true),
        ("the key of an ended lease", cluster, 1, lease(1, "key", now), true),
        ("a snapshot in another cluster", 1, member, lease(living, "key", now), false),
        ("the id of the cluster", cluster, 1, None, false),
        ("a revision without the key", cluster, 1, lease(1, "none", now), false),
        ("a future revision", cluster, 1, lease(1, "key", now + 1), false),
        ("a question that etcd refuses", cluster, 1, lease(1, "", now), false),
    ] {
        let identity = ClusterIdentity { cluster, lease, joined: vec![joined] };
        assert_eq!(identity.prove(&link(&transport), &connect_options()).await.is_ok(), is_proof, "{what}");
    }
}

/// It had left before the first list, and is back because the cluster was founded anew.
#[tokio::test]
async fn a_founder_never_counts_as_joined() {
    let etcd = Etcd::start().await.unwrap();
    let (transport, mut client) = connect(&[&etcd.endpoints()[0]], super::discovery::names::system()).await;
    let founded = client.member_list().await.unwrap();
    let mut replaced = founded.clone();
    replaced.0.members[0].id = 1;
    let members = KnownMembers::default();
    for list in [replaced, founded] {
        members.learn(&list, &link(&transport), &transport.route.names).await;
    }
    assert!(members.identity().is_none());
}

async fn knows_members(transport: &Transport) {
    let begun = Instant::now();
    while transport.route.members.member_list().is_none() {
        assert!(begun.elapsed() < LIMIT, "the members are not known");
        sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_look_up_names_no_part_of_a_password() {
    for typed in ["http://user:a@s3cret/b@etcd.example:2379", "user:1,s3cret,b@etcd.example:2379"] {
        let silent: Lookup = Arc::new(|_, _| pending().boxed());
        let route = Route::new(typed.into_endpoints(), Options::Fixed(connect_options().into()), silent);
        let of_search = route.names.resolve(&"http://s3cret".parse().unwrap(), Earlier::Useless).await.unwrap_err();
        let of_opening = open(Transport::of(route.into()), None).await.err().expect("nobody answers");
        for said in [format!("{of_search} {of_search:?}"), format!("{of_opening} {of_opening:?}")] {
            assert!(said.contains("the DNS look-up of ***") && !said.contains("s3cret"), "{said}");
        }
    }
}

#[tokio::test]
async fn a_member_is_named_only_if_the_mask_shows_its_host() {
    let etcd = Etcd::start().await.unwrap();
    let lookup = name_server(&etcd, &watch::Sender::new(Some(Duration::ZERO)));
    for (typed, name) in [("http://user:a@s3cret/b@etcd:2379", "***"), ("http://etcd:s3cret@etcd:2379", "etcd:2379")] {
        let (transport, client) = connect(&[typed], lookup.clone()).await;
        put(&client).await;
        let said = Names::new(lookup.clone(), [typed.to_owned()].into()).of_link(&link(&transport));
        assert_eq!(said.split(' ').next(), Some(name));
    }
}
