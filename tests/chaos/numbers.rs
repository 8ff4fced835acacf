//! A pool with fewer numbers than there are workers.

use std::sync::Arc;

use fastrand::Rng;
use tenure::{Guard, Lost, Number, Result};
use tokio::time::{sleep, timeout};

use crate::held::{Held, Way, end};
use crate::history::{How, Kind, Left, Share, What};
use crate::tries::IfFree as _;
use crate::work::{hold, millis};
use crate::worker::Worker;

const POOL: &str = "numbers";
const COUNT: u32 = 2;

/// Takes a number in every way there is, and holds it for a while.
pub(crate) async fn numbers(worker: Arc<Worker>, mut rng: Rng) {
    let pool = worker.session.numbers(POOL, COUNT);
    while !worker.finish.is_cancelled() {
        let (ask, limit) = (worker.next_ask(), rng.u64(..500));
        let how = [How::Lock, How::Try, How::TryFor { millis: limit }, How::Dropped { millis: limit }][rng.usize(..4)];
        worker.log.say(What::Asked { ask, name: POOL.to_owned(), kind: Kind::Number, how });
        let outcome = match how {
            How::Try => pool.try_take().await.if_free(),
            How::TryFor { .. } => pool.try_take_for(millis(limit)).await.if_free(),
            How::Dropped { .. } => timeout(millis(limit), pool.take()).await.ok().transpose(),
            _ => pool.take().await.map(Some),
        };
        match outcome {
            Ok(Some(number)) => {
                // The checker tells holds apart by their names.
                assert!(number.get() < COUNT && number.name() == format!("{POOL}/{}", number.get()), "{number:?}");
                let key = number.key().to_owned();
                worker.log.say(What::Granted { ask, hold: Worker::hold(&number), key, share: Share::ALONE });
                hold(&worker, &number, millis(rng.u64(..400))).await;
                end(&worker, number, if rng.bool() { Way::Unlock } else { Way::Drop }).await;
            }
            Ok(None) if how.is_patient() => worker.log.say(What::Left { ask, why: Left::GaveUp }),
            Ok(None) => worker.log.say(What::Left { ask, why: Left::NotFree }),
            Err(error) => worker.log.say(What::Left { ask, why: Left::Failed(format!("{error:?}")) }),
        }
        sleep(millis(rng.u64(..300))).await;
    }
}

impl Held for Number {
    fn guards(&self) -> &[Guard] {
        std::slice::from_ref(self)
    }

    fn lost(&self) -> Lost {
        (**self).lost()
    }

    fn release(self) -> impl Future<Output = Result<()>> + Send {
        self.unlock()
    }
}
