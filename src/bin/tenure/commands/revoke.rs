//! `tenure revoke`: asks holders to release, or ends a hold by force.

use std::time::Duration;

use serde_json::json;
use tenure::{FencingToken, Session};
use tokio::time::{sleep, timeout};

use crate::args::{Common, Revoke};
use crate::connect;
use crate::failure::{Exit, Failure, NOT_FREE, OTHER};
use crate::output::Output;
use crate::process::signals::{ENDING, Signals};

/// How often it checks whether they have released.
const POLL: Duration = Duration::from_millis(200);

pub(crate) async fn revoke(common: &Common, revoke: Revoke, output: Output) -> Result<Exit, Failure> {
    let mut signals = Signals::listen(&ENDING)?;
    let session = tokio::select! {
        session = connect::onlooker(common, revoke.identity.as_deref()) => session?,
        signal = signals.next() => return Ok(Exit::by(signal)),
    };
    let done = tokio::select! {
        done = ask_or_force(&session, &revoke, output) => done,
        signal = signals.next() => Ok(Exit::by(signal)),
    };
    tokio::select! {
        // Closing the session withdraws the request.
        _ = session.close() => {}
        _ = signals.next() => {}
    }
    done
}

async fn ask_or_force(session: &Session, revoke: &Revoke, output: Output) -> Result<Exit, Failure> {
    match revoke.force {
        Some(token) => force(session, &revoke.name, token, output).await,
        None => ask(session, revoke, output).await,
    }
}

async fn force(session: &Session, name: &str, token: FencingToken, output: Output) -> Result<Exit, Failure> {
    let released = session.mutex(name).force_release(token).await.map_err(|error| Failure::of(name, &error))?;
    if !released {
        return Err(Failure::new(OTHER, format_args!("{name}: nobody holds it with token {token}")));
    }
    let object = json!({ "event": "ended", "name": name, "token": i64::from(token) });
    output.line(format_args!("ended {name} token {token}"), &object).await?;
    Ok(Exit::SUCCESS)
}

async fn ask(session: &Session, revoke: &Revoke, output: Output) -> Result<Exit, Failure> {
    let (name, failed) = (&revoke.name, |error| Failure::of(&revoke.name, &error));
    // The handle of an election also finds the holders of locks, and it knows the identities of candidates.
    let asked = session.election(name).request_revocation(&revoke.reason).await.map_err(failed)?;
    if asked.is_empty() {
        output.note(format_args!("{name}: nobody holds it"));
        return Ok(Exit::SUCCESS);
    }
    for holder in &asked {
        let (who, token) = (holder.identity(), holder.token());
        let object = json!({ "event": "asked", "name": name, "identity": who, "token": i64::from(token) });
        output.line(format_args!("asked {who} token {token}"), &object).await?;
    }
    let gone = async {
        loop {
            let queue = session.mutex(name).queue().await.map_err(failed)?;
            if !queue.iter().any(|waiter| asked.iter().any(|holder| holder.token() == waiter.token())) {
                return Ok::<_, Failure>(());
            }
            sleep(POLL).await;
        }
    };
    match timeout(revoke.timeout.unwrap_or(Duration::MAX), gone).await {
        Ok(gone) => gone?,
        Err(_) => return Err(Failure::new(NOT_FREE, format_args!("{name}: still held"))),
    }
    output.line(format_args!("released {name}"), &json!({ "event": "released", "name": name })).await?;
    Ok(Exit::SUCCESS)
}
