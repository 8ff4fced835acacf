//! Searches in which a dial hangs, because its host has vanished.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use etcd_client::Client;
use futures_util::FutureExt as _;
use tokio::net::TcpSocket;
use tokio::time::timeout;

use super::{LIMIT, addresses, put};
use crate::connect_options;
use crate::testing::Etcd;
use crate::transport::discovery::names::Lookup;
use crate::transport::discovery::route::Route;
use crate::transport::{Options, Transport};

/// Returns an address that drops new connections while the caller keeps the second value: its backlog is full.
async fn vanished_host() -> (SocketAddr, impl Sized) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let vanished = socket.local_addr().unwrap();
    let listener = socket.listen(0).unwrap();
    let fills_backlog = tokio::net::TcpStream::connect(vanished).await.unwrap();
    (vanished, (listener, fills_backlog))
}

async fn with_connect_timeout(
    limit: Duration,
    look_up: impl Fn() -> Vec<SocketAddr> + Send + Sync + 'static,
) -> Client {
    let lookup: Lookup = Arc::new(move |_, _| std::future::ready(Ok(look_up())).boxed());
    let options = connect_options().with_connect_timeout(limit);
    let route = Route::new(["etcd.example:2379".to_owned()].into(), Options::Fixed(options.clone().into()), lookup);
    Transport::of(route.into()).client(options).await.unwrap()
}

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

#[tokio::test(start_paused = true)]
async fn a_search_ends_although_each_look_up_gives_a_new_address() {
    let hosts = futures_util::future::join_all((0..20).map(|_| vanished_host())).await;
    let next = AtomicUsize::new(0);
    let limit = Duration::from_secs(12);
    let mut client = with_connect_timeout(limit, move || vec![hosts[next.fetch_add(1, SeqCst)].0]).await;
    timeout(2 * limit, client.get("key", None)).await.expect("the search ends").unwrap_err();
}
