//! Names with several addresses, or none, which the resolver of a test machine does not offer.

#[cfg(target_os = "linux")]
mod dials;
mod proofs;
mod separate;

use std::assert_matches;
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use etcd_client::Client;
use futures_util::FutureExt as _;
use tokio::net::TcpSocket;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::connection::link::Link;
use super::discovery::last_good::{Earlier, Outcome};
use super::discovery::names::{Lookup, Names};
use super::discovery::route::Route;
use super::{Options, Transport};
use crate::client::connect::{Purpose, log_in};
use crate::client::patience::Patience;
use crate::client::requests::Connected;
use crate::clock::Moment;
use crate::testing::Etcd;
use crate::{Endpoints as _, Error, Session, connect_options};

const LIMIT: Duration = Duration::from_secs(60);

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

/// A name server whose answer, and the time that it takes, a test can change. Without an answer, it fails.
fn changing_name_server(answer: &watch::Sender<(Duration, Option<Vec<SocketAddr>>)>) -> Lookup {
    let answer = answer.subscribe();
    Arc::new(move |_, _| {
        let (delay, found) = answer.borrow().clone();
        sleep(delay).map(|()| found.ok_or_else(|| io::Error::other("no answer"))).boxed()
    })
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

#[tokio::test]
async fn a_missing_port_is_named_if_nobody_answers() {
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let at = closed.local_addr().unwrap();
    let (_, client) = connect(&["etcd.example"], Arc::new(move |_, _| std::future::ready(Ok(vec![at])).boxed())).await;
    let said = Error::from(client.kv_client().get("key", None).await.unwrap_err()).to_string();
    assert!(said.ends_with("; the endpoint names no port: etcd usually listens on 2379"), "{said}");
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
