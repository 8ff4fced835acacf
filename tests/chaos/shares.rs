//! Work that all workers share, in partitions.

use std::sync::Arc;
use std::time::Instant;

use fastrand::Rng;
use tenure::Partition;
use tokio::time::sleep;

use crate::check::SHARED;
use crate::held::SAMPLE;
use crate::history::{How, Kind, Left, Share, What};
use crate::work::{Work, millis};
use crate::worker::Worker;

const COUNT: u32 = 16;

/// Takes part, with breaks. When all is to finish it stays for three TTLs more, and says whether shares are even by
/// then.
pub(crate) async fn shares(worker: Arc<Worker>, mut rng: Rng) {
    let mut lasts = false;
    while !lasts {
        let shutdown = tokio_util::sync::CancellationToken::new();
        let (ask, grace) = (worker.next_ask(), millis([0, 200, 4_000][rng.usize(..3)]));
        worker.log.say(What::Asked { ask, name: SHARED.to_owned(), kind: Kind::Partitions, how: How::Run });
        let after = millis(rng.u64(1_000..30_000));
        let partitions = worker.session.partitions(SHARED, COUNT);
        let run = partitions
            .clone()
            .grace(grace)
            .run(worker.session.identity(), shutdown.clone(), |partition| work(&worker, partition, rng.fork()));
        let stop = async {
            tokio::select! {
                () = sleep(after) => {}
                () = worker.finish.cancelled() => {
                    lasts = true;
                    sleep(3 * worker.config.ttl).await;
                    say_shares(&worker, &partitions).await;
                    // The others may look a little later.
                    sleep(millis(1_000)).await;
                }
            }
            shutdown.cancel();
        };
        let (outcome, ()) = tokio::join!(run, stop);
        let why = outcome.map_or_else(|error| Left::Failed(format!("{error:?}")), |()| Left::GaveUp);
        worker.log.say(What::Left { ask, why });
    }
}

async fn work(worker: &Worker, partition: Arc<Partition>, mut rng: Rng) {
    let (hold, key) = (Worker::hold(&partition), partition.key().to_owned());
    worker.log.say(What::Granted { ask: worker.next_ask(), hold, key, share: Share::ALONE });
    let work = Work::begin(worker, &partition);
    let until = Instant::now() + millis(rng.u64(50..30_000));
    let (ending, heeds) = (partition.ending(), rng.bool());
    while (Instant::now() < until || worker.finish.is_cancelled()) && !(heeds && ending.is_cancelled()) {
        work.sample(&partition);
        sleep(5 * SAMPLE).await;
    }
}

/// On a busy machine a renewal can be late, and then work begins anew: so it looks until all partitions are held.
async fn say_shares(worker: &Worker, partitions: &tenure::Partitions) {
    for look in 1..=20 {
        let found = (worker.session.group(SHARED).members().await, partitions.assignment().await);
        let (Ok(members), Ok(assignment)) = found else { return };
        let holders = || assignment.iter().filter_map(|partition| partition.holder());
        let share = |key: &str| holders().filter(|holder| holder.key() == key).count();
        let shares: Vec<_> = members.iter().map(|member| share(member.key())).collect();
        if look == 20 || shares.iter().sum::<usize>() == assignment.len() {
            return worker.log.say(What::Shares { shares, of: assignment.len() });
        }
        sleep(millis(100)).await;
    }
}
