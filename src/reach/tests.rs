//! Names with several addresses, or none, which the resolver of a test machine does not offer.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use etcd_client::Client;
use futures_util::FutureExt as _;
use tokio::time::{sleep, timeout};

use super::link::Link;
use super::names::Lookup;
use super::search::Route;
use super::{Options, Reach};
use crate::clock::Moment;
use crate::testing::Etcd;
use crate::{Session, connect_options};

const LIMIT: Duration = Duration::from_secs(60);

fn addresses(etcd: &Etcd) -> Vec<SocketAddr> {
    etcd.endpoints().iter().map(|endpoint| endpoint.parse().expect("an address")).collect()
}

async fn connect(endpoints: &[&str], lookup: Lookup) -> (Reach, Client) {
    let endpoints = endpoints.iter().map(|endpoint| (*endpoint).to_owned()).collect();
    let reach = Reach::of(Route::new(endpoints, Options::Fixed(connect_options().into()), lookup));
    let client = reach.client(connect_options()).await.expect("without a user, nothing is sent");
    (reach, client)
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

fn link(reach: &Reach) -> Link {
    let current = reach.current.lock().unwrap().as_ref().expect("a request was sent").outcome.clone();
    let Some(Ok(current)) = current.now_or_never() else { panic!("no member answered") };
    current.link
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
    let (reach, client) = connect(&["etcd.example:2379"], lookup).await;
    let session = Session::builder(client.clone()).ttl(Duration::from_secs(10)).open().await.unwrap();
    let guard = session.mutex("name").lock().await.unwrap();
    let frozen = link(&reach).at;
    etcd.pause(found.iter().position(|at| *at == frozen).unwrap()).unwrap();
    let before = Moment::now();
    put(&client).await;
    assert_ne!(link(&reach).at, frozen);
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
    let (reach, client) = connect(&["hangs:1", "good:1"], lookup).await;
    let before = hanging.load(SeqCst);
    for _ in 0..5 {
        client.kv_client().put("key", "", None).await.unwrap();
        link(&reach).health.end();
    }
    assert_eq!(hanging.load(SeqCst), before + 1);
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
    let (reach, client) = connect(&["etcd.example:2379"], lookup).await;
    put(&client).await;
    let begun = Instant::now();
    while reach.route.members.told().is_none() {
        assert!(begun.elapsed() < LIMIT, "the members are not known");
        sleep(Duration::from_millis(10)).await;
    }
    fails.store(true, SeqCst);
    link(&reach).health.end();
    assert!(client.kv_client().get("key", None).await.is_err(), "nothing proves that the store is the same");
    fails.store(false, SeqCst);
    put(&client).await;
    reach.remember_lease(client.lease_client().grant(120, None).await.unwrap().id());
    fails.store(true, SeqCst);
    link(&reach).health.end();
    put(&client).await;
}

#[tokio::test]
async fn a_missing_port_is_named_if_nobody_answers() {
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let at = closed.local_addr().unwrap();
    let (_, client) = connect(&["etcd.example"], Arc::new(move |_, _| std::future::ready(Ok(vec![at])).boxed())).await;
    let said = crate::Error::from(client.kv_client().get("key", None).await.unwrap_err()).to_string();
    assert!(said.ends_with("; the endpoint names no port: etcd usually listens on 2379"), "{said}");
}
