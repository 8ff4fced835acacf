//! The steps of the demo, and the checks after each.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rustix::process::Signal;
use tenure::{Election, Guard, Mutex, Session};
use tokio::time::sleep;

use super::role::{ELECTION, MUTEX, TTL};
use super::stage::{Actor, EVENT_TIMEOUT, Stage, until};
use super::timeline::Timeline;
use super::worker::LOCK_TIMEOUT;

/// The promise after a crash that nobody reaps.
const TAKEOVER_LIMIT: Duration = TTL.saturating_add(Duration::from_secs(1));

/// The promise after a restart: milliseconds. A busy machine needs longer, but no lease expires so soon.
const RESTART_LIMIT: Duration = Duration::from_millis(1_500);

/// The promise after a SIGTERM: milliseconds, with room for a busy machine.
const HANDOVER_LIMIT: Duration = Duration::from_millis(250);

/// How long the audience looks at a state.
const READING_PAUSE: Duration = Duration::from_secs(1);

pub(crate) async fn tell(mut stage: Stage, session: &Session) -> anyhow::Result<Timeline> {
    let election = session.election(ELECTION);
    let mutex = session.mutex(MUTEX);

    stage.timeline.title("Three replicas elect a leader");
    stage.note("demo", &format!("etcd at {}, leases of {TTL:?}", stage.endpoints.join(", ")), None);
    let [first, second, third] = stand(&mut stage, &election).await?;

    stage.timeline.title("The leader crashes, and nothing runs on its machine again");
    crash(&mut stage, first, &second).await?;

    stage.timeline.title("The leader crashes, and its supervisor starts it again");
    let last = restart(&mut stage, &election, second, &third).await?;

    stage.timeline.title("The leader is stopped");
    hand_over(&mut stage, third, &last).await?;

    stage.timeline.title("Six workers take the lock in turn, first come, first served");
    let guard = mutex.lock().await?;
    pass_around(&mut stage, &mutex, guard).await?;

    stage.timeline.title("A worker waits for at most three seconds");
    let guard = mutex.lock().await?;
    go_without(&mut stage, &mutex, guard).await?;

    stage.timeline.title("The end");
    let leader = election.leader().await?.context("nobody leads")?;
    ensure!(leader.value() == last.name.as_bytes(), "{} should lead to the end", last.name);
    leave(&mut stage, last).await?;
    ensure!(election.leader().await?.is_none(), "somebody leads who should have left");
    stage.expect_silence()?;
    Ok(stage.timeline)
}

async fn stand(stage: &mut Stage, election: &Election) -> anyhow::Result<[Actor; 3]> {
    let first = stage.start("replica", "api-1")?;
    stage.expect(&first.name, "leads", EVENT_TIMEOUT).await?;
    let second = stand_behind(stage, election, "api-2", 1).await?;
    let third = stand_behind(stage, election, "api-3", 2).await?;
    sleep(READING_PAUSE).await;
    stage.expect_silence()?;
    stage.timeline.checked("one of three candidates leads");
    Ok([first, second, third])
}

async fn stand_behind(stage: &Stage, election: &Election, name: &str, ahead: usize) -> anyhow::Result<Actor> {
    let actor = stage.start("replica", name)?;
    queues(stage, election, name, ahead).await?;
    Ok(actor)
}

async fn queues(stage: &Stage, election: &Election, name: &str, ahead: usize) -> anyhow::Result<()> {
    until(&format!("{name} has queued"), async || Ok(election.candidates().await?.len() > ahead)).await?;
    let candidate = election.candidates().await?.pop().context("there is no candidate")?;
    ensure!(candidate.identity() == name, "the newest candidate is {}, not {name}", candidate.identity());
    stage.note(name, &format!("waits, {ahead} ahead"), Some(candidate.token().into()));
    Ok(())
}

async fn crash(stage: &mut Stage, leader: Actor, next: &Actor) -> anyhow::Result<()> {
    let killed = stage.note(&leader.name, "SIGKILL", None);
    leader.kill().await?;
    let leads = stage.expect(&next.name, "leads", TAKEOVER_LIMIT).await?;
    let after = leads.at - killed;
    ensure!(after <= TAKEOVER_LIMIT, "{} led {after:.3?} after the crash, later than TTL + 1 s", next.name);
    stage.timeline.checked(&format!("led {after:.3?} after the crash; promised within TTL + 1s = {TAKEOVER_LIMIT:?}"));
    sleep(READING_PAUSE).await;
    Ok(())
}

async fn restart(stage: &mut Stage, election: &Election, leader: Actor, next: &Actor) -> anyhow::Result<Actor> {
    let name = leader.name.clone();
    let killed = stage.note(&name, "SIGKILL", None);
    leader.kill().await?;
    stage.note(&name, "starts again, with the same lease directory", None);
    let restarted = stage.start("replica", &name)?;
    let after = stage.expect(&next.name, "leads", EVENT_TIMEOUT).await?.at - killed;
    ensure!(after <= RESTART_LIMIT, "{} led {after:.3?} after the crash, later than {RESTART_LIMIT:?}", next.name);
    queues(stage, election, &name, 1).await?;
    stage.timeline.checked(&format!("led {after:.1?} after the crash: the new process has revoked the old lease"));
    Ok(restarted)
}

async fn hand_over(stage: &mut Stage, leader: Actor, next: &Actor) -> anyhow::Result<()> {
    let stopped = stage.note(&leader.name, "SIGTERM", None);
    leader.signal(Signal::TERM)?;
    let work_ended = stage.expect(&leader.name, "stops its work and resigns", EVENT_TIMEOUT).await?;
    let leads = stage.expect(&next.name, "leads", EVENT_TIMEOUT).await?;
    ensure!(work_ended.token < leads.token, "the token of {} is not larger", next.name);
    let after = leads.at - stopped;
    ensure!(after <= HANDOVER_LIMIT, "{} led {after:.3?} after the signal, later than {HANDOVER_LIMIT:?}", next.name);
    leader.leave().await?;
    stage.timeline.checked(&format!("led {after:.1?} after the signal, after the work of the old leader had ended"));
    Ok(())
}

async fn pass_around(stage: &mut Stage, mutex: &Mutex, guard: Guard) -> anyhow::Result<()> {
    stage.note("demo", "holds the lock until six workers have queued", Some(guard.token().into()));
    let workers: Vec<_> = (1..=6).map(|n| stage.start("worker", &format!("worker-{n}"))).collect::<Result<_, _>>()?;
    until("six workers have queued", async || Ok(mutex.queue().await?.len() == 7)).await?;
    let queue = mutex.queue().await?.split_off(1);
    stage.note("demo", "releases the lock", Some(guard.token().into()));
    guard.unlock().await?;

    let mut holders = Vec::new();
    for waiter in &queue {
        let holds = stage.expect(waiter.identity(), "holds", EVENT_TIMEOUT).await?;
        stage.expect(waiter.identity(), "releases the lock", EVENT_TIMEOUT).await?;
        holders.push(holds);
    }
    for worker in workers {
        worker.leave().await?;
    }
    println!("\n{:>10}{:<12} {:>15}      {:<12} {:>6}", "", "queued", "create revision", "held", "token");
    for (waiter, holder) in queue.iter().zip(&holders) {
        let created = i64::from(waiter.token());
        let token = holder.token.context("a holder has a token")?;
        println!("{:>10}{:<12} {created:>15}      {:<12} {token:>6}", "", waiter.identity(), holder.who);
        ensure!(created == token, "{} holds with another token than it queued with", holder.who);
    }
    ensure!(queue.is_sorted_by_key(|waiter| waiter.token()), "the queue is not in the order of create revisions");
    stage.timeline.checked("one after the other, in the order in which they queued");
    Ok(())
}

async fn go_without(stage: &mut Stage, mutex: &Mutex, guard: Guard) -> anyhow::Result<()> {
    stage.note("demo", "keeps the lock", Some(guard.token().into()));
    // A report can arrive late, so this is the time from which it cannot have waited less.
    let begun = Instant::now();
    let worker = stage.start("hurried-worker", "worker-7")?;
    let waits = stage.expect(&worker.name, "waits for at most three seconds", EVENT_TIMEOUT).await?;
    let goes = stage.expect(&worker.name, "gives up", LOCK_TIMEOUT + EVENT_TIMEOUT).await?;
    let waited = goes.at - waits.at;
    let late = LOCK_TIMEOUT + Duration::from_millis(500);
    ensure!(goes.at - begun >= LOCK_TIMEOUT && waited < late, "{} waited {waited:.3?}, not three seconds", worker.name);
    worker.leave().await?;
    let queue = mutex.queue().await?;
    ensure!(queue.len() == 1 && guard.is_valid(), "only the holder should be left in the queue");
    guard.unlock().await?;
    stage.timeline.checked(&format!("waited {waited:.3?}, and left no place in the queue"));
    Ok(())
}

async fn leave(stage: &mut Stage, leader: Actor) -> anyhow::Result<()> {
    stage.note(&leader.name, "SIGTERM", None);
    leader.signal(Signal::TERM)?;
    stage.expect(&leader.name, "stops its work and resigns", EVENT_TIMEOUT).await?;
    leader.leave().await
}
