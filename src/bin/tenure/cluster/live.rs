//! A model of the queues in memory. A task that follows etcd keeps it up to date.

mod follow;
pub(crate) mod listed;
pub(crate) mod model;
#[cfg(test)]
mod tests;

use std::time::{Duration, Instant, SystemTime};

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::task::spawn_local;
use tokio::time;

use self::follow::News;
use self::model::Model;
use super::reader::{AT_ONCE, Reader};
use crate::args::Common;
use crate::failure::Failure;
use crate::options::Scope;

/// How many changes may wait until the model takes them in.
const NEWS_CAPACITY: usize = 256;

/// How many leases are asked for at once.
const CONCURRENT_LEASE_READS: usize = 16;

/// The pause between two reads of values. A directory can become a queue as often as somebody tries its lock.
const VALUE_READ_PAUSE: Duration = Duration::from_millis(200);

/// The model, and what keeps it up to date.
pub(crate) struct Live {
    pub(crate) model: Model,
    pub(crate) reader: Reader,
    news: Receiver<News>,
    sender: Sender<News>,
    /// If etcd cannot be reached: why, and since when.
    pub(crate) away: Option<(String, Instant)>,
    /// Leases are asked for.
    asking: bool,
    /// The leases of all holders, until a hold begins or the time is told.
    holders: Option<Vec<i64>>,
    /// When values may be read again. `None` while some are being read.
    next_value_read: Option<time::Instant>,
}

impl Live {
    pub(crate) async fn start(common: &Common, scope: &Scope) -> Result<Self, Failure> {
        Self::follow(Reader::connect(common).await?, scope).await
    }

    async fn follow(reader: Reader, scope: &Scope) -> Result<Self, Failure> {
        let snapshot = reader.all(scope).await?;
        let (sender, news) = channel(NEWS_CAPACITY);
        spawn_local(follow::follow(reader.clone(), scope.clone(), snapshot.revision, sender.clone()));
        let mut model = Model::new(&reader.namespace, Instant::now());
        model.scope = scope.clone();
        model.read(snapshot);
        let next_value_read = Some(time::Instant::now());
        Ok(Self { model, reader, news, sender, away: None, asking: false, holders: None, next_value_read })
    }

    /// Tells the model the time. That walks through all names.
    pub(crate) fn tick(&mut self) {
        self.model.tick(Instant::now());
        self.model.jobs.tick(SystemTime::now());
        self.holders = None;
    }

    /// Waits for changes and applies them. Cancel safe.
    pub(crate) async fn hear(&mut self) {
        let news = self.news.recv().await.expect("it owns a sender");
        self.model.now = Instant::now();
        let handoffs = self.model.handoffs;
        match news {
            News::Read(snapshot) => {
                self.model.read(snapshot);
                self.away = None;
            }
            News::Changed(events) => self.model.apply(&events),
            News::Away(why) => {
                let since = self.away.take().map_or_else(Instant::now, |(_, since)| since);
                self.away = Some((why, since));
            }
            News::Values { revision, queues } => {
                self.next_value_read = Some(time::Instant::now() + VALUE_READ_PAUSE);
                for (name, queue) in queues {
                    self.model.fill(name, queue, revision);
                }
            }
            News::Leases(answers) => {
                self.asking = false;
                for (lease, answer) in answers {
                    self.model.learn(lease, answer);
                }
            }
        }
        if self.model.handoffs != handoffs {
            self.holders = None;
        }
    }

    /// Does what [`ask`](Self::ask) does, for the leases of all holders.
    pub(crate) fn ask_for_holders(&mut self) {
        let leases = self.holders.take().unwrap_or_else(|| {
            let holders = self.model.names().flat_map(|name| name.queue.holders());
            holders.map(|holder| holder.waiter.lease()).filter(|lease| *lease != 0).collect()
        });
        self.ask(&leases);
        self.holders = Some(leases);
    }

    /// Asks etcd for what no watch tells: the values that the model lacks, and the time left on some of these leases.
    pub(crate) fn ask(&mut self, leases: &[i64]) {
        self.read_values();
        self.read_leases(leases);
    }

    fn read_values(&mut self) {
        if self.next_value_read.is_none_or(|next| time::Instant::now() < next) {
            return;
        }
        let names = self.model.take_unread();
        if names.is_empty() {
            return;
        }
        self.next_value_read = None;
        let revision = self.model.revision;
        let reader = self.reader.clone();
        let news = self.sender.clone();
        spawn_local(async move {
            let read = async |name: String| (name.clone(), reader.queue(name).await.ok());
            let queues = stream::iter(names).map(read).buffered(AT_ONCE).collect().await;
            let _ = news.send(News::Values { revision, queues }).await;
        });
    }

    fn read_leases(&mut self, wanted: &[i64]) {
        if self.asking {
            return;
        }
        let due = self.model.due(wanted.iter().copied(), CONCURRENT_LEASE_READS);
        if due.is_empty() {
            return;
        }
        self.asking = true;
        let reader = self.reader.clone();
        let news = self.sender.clone();
        spawn_local(async move {
            let ask = async |lease| (lease, reader.lease(lease).await.unwrap_or_default());
            let answers = join_all(due.into_iter().map(ask)).await;
            let _ = news.send(News::Leases(answers)).await;
        });
    }
}
