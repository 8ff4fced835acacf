//! `tenure lock` and `tenure once`: wait for a hold, and keep it. `tenure elect` does so in the same way.

use std::io::{IsTerminal as _, stderr};
use std::time::Duration;

use tenure::{Error, Result, Session};
use tokio::time::{sleep, timeout};

use super::ahead::ahead;
use super::check::Check;
use super::limit::{LEAST_ANSWER_TIMEOUT, TimeLimit};
use super::session::{in_session, no_answer};
use super::slot::check_slot;
use super::{claim, schedule};
use crate::args::{Common, Lock, MIN_TTL_OF_COMMAND, Once};
use crate::cluster::jobs::Jobs;
use crate::cluster::namespaces::Spelling;
use crate::cluster::reader::Reader;
use crate::connect::SessionOptions;
use crate::failure::{Exit, Failure, LOST, NOT_FREE, USAGE};
use crate::options::{HoldOptions, OnRevocation, WaitOptions};
use crate::output::{HoldEvent, Output, describe};
use crate::process::cut_off::safe_or_warn;
use crate::process::held::{Hold, SlotRules};
use crate::process::run;
use crate::process::signals::{FORWARDED, Signals};

/// If the wait takes longer, a message says who holds the lock: soon at a terminal, later in a log.
const TERMINAL_WAIT_THRESHOLD: Duration = Duration::from_secs(1);
const LONG_WAIT_THRESHOLD: Duration = Duration::from_secs(5);

/// How long this may take to find words when the limit has passed.
const EXPLANATION_TIMEOUT: Duration = Duration::from_millis(200);

/// How long etcd remembers the last success of a job. A tenth of it, for the first success, is more than a month.
const LAST_SUCCESS_RETENTION: Duration = Duration::from_hours(400 * 24);

pub(crate) async fn lock(common: &Common, lock: Lock, output: Output) -> Result<Exit, Failure> {
    let Lock { name, shared, permits, count, number, direct, wait: WaitOptions { now, timeout }, options } = lock;
    let is_plain = !shared && permits.is_none() && number.is_none() && direct.is_none();
    let wanted = Wanted { numbers: number, ..Wanted::new(&name, timeout) };
    let limit = wanted.limit.end();
    let acquire = async |session: Session, timeout: Option<Duration>| -> Result<Waited> {
        if let Some(count) = number {
            let pool = session.numbers(&name, count);
            let number = match timeout {
                _ if now => pool.try_take().await?,
                Some(limit) => pool.try_take_for(limit).await?,
                None => pool.take().await?,
            };
            return Ok(Waited::Held(Hold::Number(number)));
        }

        let guard = if let Some(permits) = permits {
            let semaphore = session.semaphore(&name, permits);
            match timeout {
                _ if now => semaphore.try_acquire_many(count).await?,
                Some(limit) => semaphore.try_acquire_many_for(count, limit).await?,
                None => semaphore.acquire_many(count).await?,
            }
        } else if shared {
            let lock = session.rwlock(&name);
            match timeout {
                _ if now => lock.try_read().await?,
                Some(limit) => lock.try_read_for(limit).await?,
                None => lock.read().await?,
            }
        } else {
            let mutex = session.mutex(&name);
            match timeout {
                _ if now => mutex.try_lock().await?,
                Some(limit) => mutex.try_lock_for(limit).await?,
                None => mutex.lock().await?,
            }
        };
        Ok(Waited::Held(if is_plain { Hold::PlainLock(guard, limit) } else { Hold::Lock(guard) }))
    };

    keep(common, &options, direct, wanted, acquire, output).await
}

pub(crate) async fn once(common: &Common, once: Once, output: Output) -> Result<Exit, Failure> {
    let Once { name, slot, every, again, at_most_once, keep: memory, wait: WaitOptions { now, timeout }, options } =
        once;
    if options.command.is_empty() {
        return Err(Failure::new(USAGE, "once: there is no command: give it after `--`"));
    }

    let job = |session: &Session| {
        let job = session.once(&name).keep_success(LAST_SUCCESS_RETENTION);
        let job = if let Some(memory) = memory { job.keep(memory) } else { job };
        if at_most_once { job.at_most_once() } else { job }
    };

    let rules = SlotRules { period: every, at_most_once };

    // A schedule takes the lock anew for each slot, so it has a loop of its own.
    if let Some(period) = every {
        let follow = async |session: &Session, signals: &mut Signals| {
            let schedule = job(session).claim_every(period)?;
            tokio::select! {
                signal = signals.ending() => return Ok(Exit::by(signal)),
                checked = check_namespace(common, session, &name, None, output) => checked?,
            }
            schedule::follow(session, schedule, rules, &options, common.lease_dir.as_deref(), signals, output).await
        };
        return in_session(common, for_hold(&options, None)?, TimeLimit::from_now(None), &FORWARDED, follow).await;
    }

    let slot = slot.expect("the command line has a slot or a period");
    let retention = check_slot(&name, &slot, memory)?;
    let acquire = async |session: Session, timeout: Option<Duration>| -> Result<Waited> {
        let mut job = job(&session);
        if again {
            // With a time of its own, no slot is refused for its age.
            job = job.keep(retention);
            job.forget(&slot).await?;
        }
        let claiming = async {
            if let Err(failure) = check_namespace(common, &session, &name, (!again).then_some(&*slot), output).await {
                return Ok(Waited::Refused(failure));
            }
            let slot = job.claim(&slot).await?;
            Ok(slot.map_or(Waited::HasRun, |slot| Waited::Held(Hold::Slot(slot, rules))))
        };
        match if now { Some(Duration::ZERO) } else { timeout } {
            Some(limit) => {
                Ok(claim::unless_waiting(&session, &name, limit, claiming).await?.unwrap_or(Waited::NotFree))
            }
            None => claiming.await,
        }
    };
    keep(common, &options, None, Wanted::new(&name, timeout), acquire, output).await
}

/// Warns if `ls` lists a job of another namespace as `name`: a run here does not see that job's records. Fails if
/// `slot` is done there.
async fn check_namespace(
    common: &Common,
    session: &Session,
    name: &str,
    slot: Option<&str>,
    output: Output,
) -> Result<(), Failure> {
    if Spelling::all(name).count() == 1 {
        return Ok(());
    }
    let reader = Reader::new(session.client().clone(), common);
    // A job does not depend on its status: without an answer, the claim waits for etcd.
    let Ok(jobs) = reader.job(name).await else { return Ok(()) };
    let others = jobs.elsewhere(name);
    let Some(&first) = others.first() else { return Ok(()) };
    if slot.is_some_and(|slot| jobs.may_be_running(name, slot)) {
        // The namespaces share the lock. When it is free, the record shows how that run has ended.
        let _ = session.mutex(name).lock().await.map_err(|error| Failure::of(name, &error))?.unlock().await;
    }
    for &other in &others {
        if let Some(slot) = slot
            && matches!(reader.has_run(other, slot).await, Ok(true))
        {
            let reason = format!("{name}: this slot is done in another namespace: {}", Jobs::directions(other));
            return Err(Failure::new(USAGE, reason));
        }
    }
    output.note(format_args!("the job {name} has its records in another namespace: {}", Jobs::directions(first)));
    Ok(())
}

/// What to wait for, and for how long.
pub(super) struct Wanted<'a> {
    name: &'a str,
    /// How many numbers there are, if it is for one of them.
    numbers: Option<u32>,
    limit: TimeLimit,
    /// Learns of the end of the command.
    pub(super) check: Check,
}

impl<'a> Wanted<'a> {
    pub(super) fn new(name: &'a str, limit: Option<Duration>) -> Self {
        Self { name, numbers: None, limit: TimeLimit::from_now(limit), check: Check::default() }
    }

    /// Says what is in the way, after a colon.
    async fn obstacle(&self, session: &Session) -> String {
        match self.numbers {
            Some(count) => format!(": all {count} numbers are taken, or others wait for one"),
            None => ahead(session, self.name).await,
        }
    }
}

/// How a wait ended.
#[allow(clippy::large_enum_variant, reason = "there is one at a time")]
pub(super) enum Waited {
    Held(Hold),
    NotFree,
    /// The slot of the job has run before.
    HasRun,
    /// The command itself does not allow it.
    Refused(Failure),
}

/// Gets the hold, and keeps it while the command runs or until Ctrl-C.
pub(super) async fn keep(
    common: &Common,
    options: &HoldOptions,
    direct: Option<String>,
    wanted: Wanted<'_>,
    acquire: impl AsyncFnOnce(Session, Option<Duration>) -> Result<Waited>,
    output: Output,
) -> Result<Exit, Failure> {
    let work = async |session: &Session, signals: &mut Signals| {
        // The limit of the call itself comes first, and knows more.
        let limit = wanted.limit.with_overtime();
        let hold = tokio::select! {
            // What arrived before the command began is not for the command.
            biased;
            signal = signals.ending() => return Ok(Exit::by(signal)),
            waited = timeout(limit, wait(session, options, &wanted, acquire, output)) => {
                waited.unwrap_or_else(|_| Err(no_answer(common)))?
            }
        };
        match hold {
            None => Ok(Exit::SUCCESS),
            Some(hold) if options.command.is_empty() => until_interrupted(hold, options, signals, output).await,
            Some(hold) => {
                let lease_dir = common.lease_dir.as_deref();
                run::command(session, hold, options, lease_dir, || wanted.check.withdraw(), signals, output).await
            }
        }
    };
    in_session(common, for_hold(options, direct)?, wanted.limit, &FORWARDED, work).await
}

/// Returns the options of a session that holds.
pub(super) fn for_hold(options: &HoldOptions, direct: Option<String>) -> Result<SessionOptions<'_>, Failure> {
    if !options.command.is_empty() && options.ttl < MIN_TTL_OF_COMMAND {
        let reason = "--ttl must be 3s or more with a command, so that there is time between SIGTERM and SIGKILL";
        return Err(Failure::new(USAGE, reason));
    }
    Ok(SessionOptions { ttl: Some(options.ttl), identity: options.identity.as_deref(), direct })
}

/// Waits until work can begin under the hold. Returns `None` if the slot of a job has run before.
pub(super) async fn wait(
    session: &Session,
    options: &HoldOptions,
    wanted: &Wanted<'_>,
    acquire: impl AsyncFnOnce(Session, Option<Duration>) -> Result<Waited>,
    output: Output,
) -> Result<Option<Hold>, Failure> {
    let name = wanted.name;

    // Say who is ahead if the wait is long. Otherwise the command would seem to hang.
    let mut has_told = false;
    let telling = async {
        if !options.quiet {
            sleep(if stderr().is_terminal() { TERMINAL_WAIT_THRESHOLD } else { LONG_WAIT_THRESHOLD }).await;
            output.note(format_args!("{name}: waiting{}", wanted.obstacle(session).await));
            has_told = true;
        }
        std::future::pending::<!>().await
    };
    let waited = tokio::select! {
        waited = acquire(session.clone(), wanted.limit.remaining()) => match waited {
            // For other locks, `obstacle` names the key.
            Err(error @ Error::KeyTaken { .. }) if wanted.numbers.is_some() => {
                return Err(Failure::new(NOT_FREE, format_args!("{name}: not free: {error}")));
            }
            Err(Error::NotFree { .. } | Error::KeyTaken { .. }) => Waited::NotFree,
            waited => waited.map_err(|error| Failure::of(name, &error))?,
        },
        never = telling => never,
    };

    match waited {
        Waited::Held(hold) => {
            safe_or_warn(&hold, session, output).await.map_err(|loss| Failure::of(name, &loss.into()))?;
            // Otherwise "waiting" would stay the last line of a log. Without a command, `held` follows.
            if has_told && !options.command.is_empty() && matches!(output, Output::Text) {
                output.note(format_args!("{name}: the wait is over: holding with token {}", hold.token()));
            }
            Ok(Some(hold))
        }
        Waited::Refused(failure) => Err(failure),
        Waited::HasRun => {
            if !options.quiet {
                output.note(format_args!("{name}: skipped: this slot has run before; --again repeats it"));
            }
            Ok(None)
        }
        Waited::NotFree => {
            let limit = wanted.limit.length.map(|limit| format!(" within {}", humantime::format_duration(limit)));
            let ahead = timeout(
                if limit.is_some() { EXPLANATION_TIMEOUT } else { LEAST_ANSWER_TIMEOUT },
                wanted.obstacle(session),
            )
            .await
            .unwrap_or_default();
            Err(Failure::new(NOT_FREE, format_args!("{name}: not free{}{ahead}", limit.unwrap_or_default())))
        }
    }
}

/// Holds without a command, until Ctrl-C.
pub(super) async fn until_interrupted(
    hold: Hold,
    options: &HoldOptions,
    signals: &mut Signals,
    output: Output,
) -> Result<Exit, Failure> {
    output.hold(HoldEvent::Held, &hold).await;
    let told_to_let_go = async {
        output.revocation(&hold, &hold.revocation_requested().await);
        if options.on_revocation == OnRevocation::Ignore {
            std::future::pending().await
        }
    };
    let lost = tokio::select! {
        loss = hold.lost() => Some(loss),
        _ = signals.ending() => None,
        () = told_to_let_go => None,
        () = output.when_outranked(&hold) => None,
    };
    if let Some(loss) = lost {
        output.hold(HoldEvent::Lost(loss), &hold).await;
        return Ok(Exit::Code(LOST));
    }
    let name = hold.name().to_owned();
    let (text, object) = describe(HoldEvent::Released, &hold);
    tokio::select! {
        result = hold.release() => result.map_err(|error| Failure::of(&name, &error))?,
        // A second signal ends this at once.
        signal = signals.ending() => return Ok(Exit::by(signal)),
    }
    // Nobody may read it any more.
    let _ = output.event(text, &object).await;
    Ok(Exit::SUCCESS)
}
