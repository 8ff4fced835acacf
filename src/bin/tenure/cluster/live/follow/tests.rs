//! When a watch that is behind catches up, and when a new read replaces it.

use clap::Parser as _;
use futures_util::future::join_all;
use tenure::etcd_client::Client;
use tenure::testing::Etcd;
use tokio::sync::mpsc::{Receiver, channel};
use tokio::task::{LocalSet, spawn_local};

use super::*;
use crate::args::Arguments;

#[derive(Debug, PartialEq)]
enum Reached {
    ByWatch,
    ByRead,
}

/// Follows all keys, as after a read of the empty etcd.
fn from_the_start(client: &Client) -> Receiver<News> {
    let reader = Reader::new(client.clone(), &Arguments::parse_from(["tenure", "ls"]).common);
    let (sender, news) = channel(1);
    spawn_local(follow(reader, Scope { prefix: String::new(), all: false }, 1, sender));
    news
}

/// Returns the last revision. About 2,000 of these writes fill all buffers of a watch that nobody reads.
async fn write(client: &Client, count: usize) -> i64 {
    let put = async |_| client.kv_client().put("key", [0; 2_000], None).await.unwrap().header().unwrap().revision();
    let mut revision = 0;
    for _ in 0..count / 100 {
        revision = join_all((0..100).map(put)).await.into_iter().max().unwrap();
    }
    revision
}

async fn reach(news: &mut Receiver<News>, revision: i64) -> Reached {
    let is_last = |event: &Event| event.kv().unwrap().mod_revision() == revision;
    loop {
        match timeout(Duration::from_secs(60), news.recv()).await.unwrap().unwrap() {
            News::Changed(events) if events.iter().any(is_last) => return Reached::ByWatch,
            News::Read(snapshot) if snapshot.revision == revision => return Reached::ByRead,
            _ => {}
        }
    }
}

#[tokio::test]
async fn only_a_long_pause_leads_to_a_new_read() {
    let etcd = Etcd::start().await.unwrap();
    let (writer, viewer) = (etcd.client().await.unwrap(), etcd.client().await.unwrap());
    let pauses = async {
        let mut news = from_the_start(&viewer);
        let mut revision = 0;
        for (writes, expected) in [(100, Reached::ByWatch), (4_000, Reached::ByWatch), (15_000, Reached::ByRead)] {
            revision = write(&writer, writes).await;
            assert_eq!(reach(&mut news, revision).await, expected, "after a pause of {writes} writes");
        }
        // All these writes came during its read. The next read could be just as slow.
        assert_eq!(reach(&mut from_the_start(&viewer), revision).await, Reached::ByWatch, "after a slow read");
    };
    LocalSet::new().run_until(pauses).await;
}
