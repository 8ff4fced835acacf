//! Several locks at once, of overlapping sets of names.

use std::sync::Arc;

use fastrand::Rng;
use tenure::MultiGuard;
use tokio::time::{sleep, timeout};

use crate::held::{Way, end, say_validity};
use crate::history::{How, Kind, Left, Share, What};
use crate::tries::IfFree as _;
use crate::work::{millis, put};
use crate::worker::Worker;

pub(crate) const SHELVES: [&str; 4] = ["shelf-0", "shelf-1", "shelf-2", "shelf-3"];

/// Locks two or three of them, in any order, and writes into the sets of all of them, fenced.
pub(crate) async fn together(worker: Arc<Worker>, mut rng: Rng) {
    while !worker.finish.is_cancelled() {
        let mut names = SHELVES;
        rng.shuffle(&mut names);
        let how = match rng.u32(..8) {
            0..5 => How::Lock,
            5 => How::Try,
            6 => How::TryFor { millis: rng.u64(..1_500) },
            _ => How::Dropped { millis: rng.u64(..200) },
        };
        if let Some(guards) = ask(&worker, &names[..rng.usize(2..4)], how).await {
            // Not at the end of the run: a few slow holders in a row would use up the time in which all must be
            // answered.
            let is_slow = rng.u32(..8) == 0 && !worker.finish.is_cancelled();
            let longest = if is_slow { 1_000 } else { 30 };
            let (times, nap) = (rng.u32(1..4), millis(rng.u64(..longest)));
            let writing = async {
                for _ in 0..times {
                    say_validity(&worker, &guards);
                    if put(&worker, &guards, nap, MultiGuard::txn).await.is_none() {
                        break;
                    }
                }
            };
            worker.tried("run under several locks", guards.run(writing).await.is_ok());
            end(&worker, guards, if rng.bool() { Way::Unlock } else { Way::Drop }).await;
        }
        sleep(millis(rng.u64(..150))).await;
    }
}

async fn ask(worker: &Worker, names: &[&str], how: How) -> Option<MultiGuard> {
    let (ask, session) = (worker.next_ask(), &worker.session);
    worker.log.say(What::Asked { ask, name: names.join(" and "), kind: Kind::Several, how });
    let outcome = match how {
        How::Try => session.try_lock_all(names).await.if_free(),
        How::TryFor { millis: limit } => session.try_lock_all_for(names, millis(limit)).await.if_free(),
        How::Dropped { millis: limit } => timeout(millis(limit), session.lock_all(names)).await.ok().transpose(),
        _ => session.lock_all(names).await.map(Some),
    };
    let why = match outcome {
        Ok(Some(guards)) => {
            for guard in guards.guards() {
                let (hold, key) = (Worker::hold(guard), guard.key().to_owned());
                worker.log.say(What::Granted { ask, hold, key, share: Share::ALONE });
            }
            say_validity(worker, &guards);
            return Some(guards);
        }
        Ok(None) if matches!(how, How::Dropped { .. }) => Left::GaveUp,
        Ok(None) => Left::NotFree,
        Err(error) => Left::Failed(format!("{error:?}")),
    };
    worker.log.say(What::Left { ask, why });
    None
}
