//! A leader that hands over.

use std::sync::Arc;

use fastrand::Rng;
use tenure::{Election, Error, Leadership};
use tokio::time::{sleep, timeout};

use crate::check::successes::NOBODY;
use crate::held::{SAMPLE, Way, end, samples};
use crate::history::{How, Kind, Left, Outcome, Process, SECOND, Share, What, now};
use crate::work::{Work, millis};
use crate::worker::{ASK, Worker};

pub(crate) const OFFICE: &str = "office";

/// The election whose candidates have priorities.
pub(crate) const RANKED: &str = "ranked";

/// Stands again and again, with a priority that grows with the time. So the newest candidate is the preferred one, and
/// has to pass all others.
pub(crate) async fn preferred(worker: Arc<Worker>, mut rng: Rng) {
    while !worker.finish.is_cancelled() {
        let (ask, shutdown) = (worker.next_ask(), worker.finish.child_token());
        let patience = rng.u64(1_000..3_000);
        let how = How::Dropped { millis: patience };
        worker.log.say(What::Asked { ask, name: RANKED.to_owned(), kind: Kind::Election, how });
        let priority = u32::try_from(now() / SECOND).expect("the machine has not run for a century");
        let election = worker.session.election(RANKED).grace(millis(100));
        let election = election.priority(priority).min_term(millis(200));
        let run = election.clone().run(worker.session.identity(), shutdown.clone(), async |term| {
            let (hold, key) = (Worker::hold(&term), term.key().to_owned());
            worker.log.say(What::Granted { ask: worker.next_ask(), hold, key, share: Share::ALONE });
            let (work, ending) = (Work::begin(&worker, &term), term.ending());
            while !ending.is_cancelled() {
                work.sample(&term);
                sleep(SAMPLE).await;
            }
            if worker.session.health().get().is_safe() && !worker.finish.is_cancelled() {
                worker.tried("lead until a higher priority comes", !shutdown.is_cancelled());
            }
        });
        let stop = async {
            shutdown.run_until_cancelled(sleep(millis(patience))).await;
            // A leader stays until the others have had the time to outrank it.
            if let Some(term) = election.term() {
                let _ = timeout(millis(8_000), term.ending().cancelled()).await;
                let _ = timeout(millis(100), term.lost()).await;
            }
            shutdown.cancel();
        };
        let (outcome, ()) = tokio::join!(run, stop);
        let why = outcome.map_or_else(|error| Left::Failed(format!("{error:?}")), |()| Left::GaveUp);
        worker.log.say(What::Left { ask, why });
    }
}

/// The election of a worker with itself: two of its candidates take turns.
///
/// So the one that waits knows of nobody but the one that leads, and their lease is the same.
pub(crate) fn deputies(process: Process) -> String {
    format!("deputies/{process}")
}

pub(crate) async fn deputy(worker: Arc<Worker>, mut rng: Rng) {
    let name = deputies(worker.config.process);
    let election = worker.session.election(&name);
    while !worker.finish.is_cancelled() {
        if let Some(term) = campaign(&worker, &election).await {
            tokio::select! {
                _ = term.lost() => {}
                () = sleep(millis(rng.u64(200..2_000))) => {}
                () = worker.finish.cancelled() => {}
                () = samples(&worker, &term) => {}
            }
            end(&worker, term, Way::Unlock).await;
        }
    }
}

/// Stands again and again; the proposal is who stands.
pub(crate) async fn hand_over(worker: Arc<Worker>, mut rng: Rng) {
    let election = worker.session.election(OFFICE);
    while !worker.finish.is_cancelled() {
        if let Some(term) = campaign(&worker, &election).await {
            lead(&worker, &election, term, &mut rng).await;
        }
        sleep(millis(rng.u64(..100))).await;
    }
}

async fn campaign(worker: &Worker, election: &Election) -> Option<Leadership> {
    let ask = worker.next_ask();
    worker.log.say(What::Asked { ask, name: election.name().to_owned(), kind: Kind::Election, how: How::Lock });
    match election.campaign(worker.session.identity()).await {
        Ok(term) => {
            let (hold, key) = (Worker::hold(&term), term.key().to_owned());
            worker.log.say(What::Granted { ask, hold, key, share: Share::ALONE });
            Some(term)
        }
        Err(error) => {
            worker.log.say(What::Left { ask, why: Left::Failed(format!("{error:?}")) });
            None
        }
    }
}

async fn lead(worker: &Worker, election: &Election, term: Leadership, rng: &mut Rng) {
    let longest = if rng.u32(..8) == 0 { 4_000 } else { 300 };
    let length = millis(rng.u64(..longest));
    tokio::select! {
        _ = term.lost() => {}
        _ = term.revocation_requested() => worker.log.say(What::Heard { hold: Worker::hold(&term) }),
        () = sleep(length) => {}
        () = worker.finish.cancelled() => {}
        () = samples(worker, &term) => {}
    }
    let to = tokio::select! {
        _ = term.lost() => None,
        to = successor(worker, election, rng) => to,
        () = samples(worker, &term) => None,
    };
    if let Some(to) = to {
        // Mostly longer than it may take.
        let limit = if rng.u32(..4) == 0 { rng.u64(..200) } else { 20_000 };
        let outcome = tokio::select! {
            outcome = term.transfer_to(&to) => match outcome {
                Ok(()) => Outcome::Done,
                Err(Error::Lost(_) | Error::Unknown) => Outcome::Lost,
                Err(error) => Outcome::Refused(format!("{error:?}")),
            },
            () = sleep(millis(limit)) => Outcome::Unanswered { millis: limit },
            () = samples(worker, &term) => unreachable!("they go on"),
        };
        let (hold, done) = (Worker::hold(&term), outcome == Outcome::Done);
        worker.log.say(What::HandedOver { hold: hold.clone(), to, outcome });
        if done {
            return worker.log.say(What::Ended { hold, why: "HandedOver".to_owned() });
        }
    }
    end(worker, term, if rng.bool() { Way::Unlock } else { Way::Drop }).await;
}

/// Mostly any candidate, once in a while one that does not stand; or the leadership is to be given up.
async fn successor(worker: &Worker, election: &Election, rng: &mut Rng) -> Option<String> {
    if rng.u32(..4) == 0 {
        return None;
    }
    let candidates = timeout(ASK, election.candidates()).await.ok().and_then(Result::ok);
    worker.tried("list the candidates", candidates.is_some());
    let candidates = candidates?;
    match rng.u32(..10) {
        0 => Some(NOBODY.to_owned()),
        _ => rng.choice(candidates.get(1..)?).map(|candidate| candidate.identity().to_owned()),
    }
}
