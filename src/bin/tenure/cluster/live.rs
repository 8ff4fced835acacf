//! A model of the queues in memory. A task that follows etcd keeps it up to date.

mod follow;
pub(crate) mod model;

use std::time::{Instant, SystemTime};

use futures_util::future::join_all;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::task::spawn_local;

use self::follow::News;
use self::model::Model;
use super::reader::Reader;
use crate::args::Common;
use crate::failure::Failure;
use crate::options::Scope;

/// How many changes may wait until the model takes them in.
const NEWS_CAPACITY: usize = 256;

/// How many leases are asked for at once.
const CONCURRENT_LEASE_READS: usize = 16;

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
}

impl Live {
    pub(crate) async fn start(common: &Common, scope: &Scope) -> Result<Self, Failure> {
        let reader = Reader::connect(common).await?;
        let snapshot = reader.all(scope).await?;
        let (sender, news) = channel(NEWS_CAPACITY);
        spawn_local(follow::follow(reader.clone(), scope.clone(), snapshot.revision, sender.clone()));
        let mut model = Model::new(&reader.namespace, Instant::now());
        model.is_all_queues = scope.all;
        model.read(snapshot);
        Ok(Self { model, reader, news, sender, away: None, asking: false })
    }

    /// Tells the model the time.
    pub(crate) fn tick(&mut self) {
        self.model.tick(Instant::now());
        self.model.jobs.tick(SystemTime::now());
    }

    /// Waits for changes and applies them. Cancel safe.
    pub(crate) async fn hear(&mut self) {
        let news = self.news.recv().await.expect("it owns a sender");
        self.tick();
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
            News::Leases(answers) => {
                self.asking = false;
                for (lease, answer) in answers {
                    self.model.learn(lease, answer);
                }
            }
        }
    }

    /// Asks for some of these leases, if it is time and no others are being asked for.
    pub(crate) fn ask(&mut self, wanted: impl IntoIterator<Item = i64>) {
        if self.asking {
            return;
        }
        let due = self.model.due(wanted, CONCURRENT_LEASE_READS);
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
