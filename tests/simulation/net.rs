//! TCP, as far as a client can tell: bytes arrive in order, and lost ones are sent again after pauses that double.

use std::future::pending;
use std::hash::Hash;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt, OptionFuture};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf, duplex, split};
use tokio::sync::mpsc::unbounded_channel;

use crate::cluster::{Cluster, Direction, Fault};
use crate::figure::Figure;
use crate::member::Line;
use crate::world::{Millis, WORLD, count, figures, look, now, peak, sleep, sleep_until, until, within};

/// In the place of a member: an address that leads each connection to any member that listens.
pub(crate) const BALANCER: usize = 99;

pub(crate) static LAST_RETRANSMISSION: AtomicU64 = AtomicU64::new(0);

/// The port tells who dials. The runtime has no driver for sockets, so nothing can leave the process.
pub(crate) fn address(replica: usize, member: usize) -> SocketAddr {
    ([127, 0, 1, member as u8], 2_000 + replica as u16).into()
}

pub(crate) fn dial(at: SocketAddr, user_timeout: Option<Duration>) -> BoxFuture<'static, io::Result<DuplexStream>> {
    let replica = usize::from(at.port() - 2_000);
    crate::moves::note_dial(replica);
    let listening: Vec<_> = look(Cluster::all).filter(|member| listens(*member)).collect();
    let named = look(Cluster::all).find(|member| address(replica, *member) == at);
    let member = named.or_else(|| fastrand::choice(listening)).unwrap_or(0);
    connect(Line { replica, member, id: count(Figure::Syns) }, user_timeout).boxed()
}

fn listens(member: usize) -> bool {
    look(|cluster| !cluster.has(member, &Fault::Killed) && !cluster.has(member, &Fault::Draining))
}

async fn connect(line: Line, user_timeout: Option<Duration>) -> io::Result<DuplexStream> {
    let member = line.member;
    let user_timeout = user_timeout.map(|limit| limit.as_millis() as Millis);
    tracing::debug!("{line} dials");
    get_through(line, &[Direction::ToEtcd, Direction::FromEtcd], 1_000).await;
    sleep(one_way(member, Direction::ToEtcd) + one_way(member, Direction::FromEtcd)).await;
    if !listens(member) {
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    count(Figure::Dials);
    let (client, near) = duplex(1 << 20);
    let (server, far) = duplex(1 << 20);
    tokio::spawn(async move {
        peak(Figure::Connections, count(Figure::LeftConnections));
        let (mut from_client, to_client) = split(near);
        let (mut from_server, to_server) = split(far);
        let serving = async {
            line.serve(server).await;
            pending().await
        };
        let is_forgotten = tokio::select! {
            biased;
            () = until(|cluster| cluster.has(member, &Fault::Killed) || cluster.has(member, &Fault::Reset)) => false,
            () = until(|cluster| cluster.has(member, &Fault::Forgotten)) => true,
            Some(()) = OptionFuture::from(user_timeout.map(|limit| until_unacknowledged(line, limit))) => false,
            () = carry(line, Direction::ToEtcd, &mut from_client, to_server) => false,
            () = serving => false,
            () = carry(line, Direction::FromEtcd, &mut from_server, to_client) => false,
        };
        if is_forgotten {
            let mut lost = Vec::new();
            tokio::select! {
                biased;
                _ = from_client.read_to_end(&mut lost) => {}
                Some(()) = OptionFuture::from(user_timeout.map(sleep)) => {}
            }
        }
        tracing::debug!("{line} is closed");
        figures().entry(Figure::LeftConnections).and_modify(|open| *open -= 1);
    });
    Ok(client)
}

/// Completes when the client's kernel gives up. That of a frozen member still acknowledges packets.
async fn until_unacknowledged(line: Line, limit: Millis) {
    let black_holes = [
        Fault::Loss(100),
        Fault::Cut(line.replica),
        Fault::Blocked(Direction::ToEtcd),
        Fault::Blocked(Direction::FromEtcd),
    ];
    let is_dead = |cluster: &Cluster| black_holes.iter().any(|fault| cluster.has(line.member, fault));
    loop {
        until(is_dead).await;
        if within(limit, until(|cluster| !is_dead(cluster))).await.is_none() {
            return;
        }
    }
}

async fn carry(line: Line, direction: Direction, from: &mut ReadHalf<DuplexStream>, mut to: WriteHalf<DuplexStream>) {
    let (sender, mut under_way) = unbounded_channel();
    let send = async move {
        let mut buffer = vec![0; 4_096];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            (now(), line.id, &buffer[..length]).hash(&mut *WORLD.hash.lock().unwrap());
            // A member that checks passwords also answers pings late.
            let leaves = WORLD.passwords[line.member].free_at();
            let _ = sender.send((leaves + one_way(line.member, direction), buffer[..length].to_vec()));
        }
    };
    let deliver = async {
        while let Some((arrives, bytes)) = under_way.recv().await {
            sleep_until(arrives).await;
            get_through(line, &[direction], 200).await;
            let rate = |fault: &Fault| match *fault {
                Fault::Narrow(narrow, rate) if narrow == direction => Some(rate),
                _ => None,
            };
            sleep(look(|cluster| cluster.find(line.member, rate)).map_or(0, |rate| bytes.len() as u64 / rate)).await;
            until(|cluster| !cluster.has(line.member, &Fault::Frozen)).await;
            let _ = to.write_all(&bytes).await;
        }
        // The other side reads the last bytes before it finds the end.
        sleep(1).await;
    };
    tokio::join!(send, deliver);
}

async fn get_through(line: Line, directions: &[Direction], mut pause: Millis) {
    let loses = |fault: &Fault| match fault {
        Fault::Cut(replica) => *replica == line.replica,
        Fault::Blocked(direction) => directions.contains(direction),
        Fault::Loss(share) => fastrand::u8(..100) < *share,
        _ => false,
    };
    while look(|cluster| cluster.members[line.member].faults.iter().any(loses)) {
        LAST_RETRANSMISSION.fetch_max(now() + pause, Relaxed);
        sleep(pause).await;
        pause = (2 * pause).min(30_000);
    }
}

fn one_way(member: usize, direction: Direction) -> Millis {
    let latency = |fault: &Fault| if let Fault::Latency { least, most } = *fault { Some(least..=most) } else { None };
    let delay = |fault: &Fault| match *fault {
        Fault::Delayed(delayed, by) if delayed == direction => Some(by),
        _ => None,
    };
    look(|cluster| {
        let round_trip = cluster.find(member, latency).unwrap_or(cluster.round_trip..=cluster.round_trip + 2);
        fastrand::u64(round_trip) / 2 + cluster.find(member, delay).unwrap_or(0)
    })
}
