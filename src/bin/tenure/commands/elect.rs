//! `tenure elect`: leads for one term, or again and again.

use std::time::Duration;

use tenure::{Result, Session};
use tokio::time::sleep;

use super::acquire::{Waited, Wanted, for_hold, keep, until_interrupted, wait};
use super::limit::TimeLimit;
use super::session::in_session;
use crate::args::{Common, Elect};
use crate::failure::{Exit, Failure, LOST, UNREACHABLE};
use crate::options::{HoldOptions, WaitOptions};
use crate::output::Output;
use crate::process::held::Hold;
use crate::process::signals::{FORWARDED, Signals};

/// How long `--stay` waits for an etcd that is away at the start.
const STAY_OPEN_TIMEOUT: Duration = Duration::from_hours(365 * 24);

/// How long `--stay` pauses after a campaign has failed: at most, and half of it at least.
const CAMPAIGN_RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn elect(common: &Common, elect: Elect, output: Output) -> Result<Exit, Failure> {
    let Elect { name, value, check: address, priority, min_term, stay, wait: WaitOptions { now, timeout }, options } =
        elect;
    let wanted = Wanted::new(&name, timeout);
    let check = wanted.check.clone();
    if let Some(address) = address {
        check.clone().listen(address, output).await?;
    }

    // One campaign. The candidate states its priority for as long as it waits.
    let acquire = async |session: Session, timeout: Option<Duration>| -> Result<Waited> {
        let mut election = session.election(&name).priority(priority.unwrap_or(0));
        if let Some(min_term) = min_term {
            election = election.min_term(min_term);
        }
        let value = value.as_str();
        let campaign = async {
            match timeout {
                _ if now => election.try_campaign(value).await,
                Some(limit) => election.try_campaign_for(value, limit).await,
                None => election.campaign(value).await,
            }
        };
        let term = tokio::select! {
            term = campaign => term?,
            never = election.stand() => never,
        };
        check.elected(&term);
        Ok(Waited::Held(if priority.is_some() { Hold::Ranked(term, election.into()) } else { Hold::Leadership(term) }))
    };
    if !stay {
        return keep(common, &options, None, wanted, acquire, output).await;
    }

    // With `--stay`, a loss or an outage only leads to the next campaign. A failure that repeats is printed once.
    let terms = async |session: &Session, signals: &mut Signals| {
        let mut said = None;
        loop {
            let ended = lead(session, &options, &wanted, &acquire, signals, output).await;
            match ended {
                _ if signals.told_to_end().is_some() => return ended,
                Ok(_) => said = None,
                Err(failure) if matches!(failure.code, LOST | UNREACHABLE) => {
                    if said.as_ref() != Some(&failure.message) {
                        output.note(&failure.message);
                    }
                    said = Some(failure.message);
                    tokio::select! {
                        signal = signals.ending() => return Ok(Exit::by(signal)),
                        () = sleep(CAMPAIGN_RETRY_INTERVAL.mul_f32(1.0 - fastrand::f32() / 2.0)) => {}
                    }
                }
                Err(failure) => return Err(failure),
            }
        }
    };
    in_session(common, for_hold(&options, None)?, TimeLimit::from_now(Some(STAY_OPEN_TIMEOUT)), &FORWARDED, terms).await
}

/// Campaigns, and leads for one term without a command.
async fn lead(
    session: &Session,
    options: &HoldOptions,
    wanted: &Wanted<'_>,
    acquire: impl AsyncFnOnce(Session, Option<Duration>) -> Result<Waited>,
    signals: &mut Signals,
    output: Output,
) -> Result<Exit, Failure> {
    let hold = tokio::select! {
        biased;
        signal = signals.ending() => return Ok(Exit::by(signal)),
        hold = wait(session, options, wanted, acquire, output) => hold?,
    };
    until_interrupted(hold.expect("only the slot of a job can have run before"), options, signals, output).await
}
