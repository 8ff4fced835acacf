//! `tenure revoke`: asks holders to release, or ends a hold by force.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use serde_json::json;
use tenure::{FencingToken, Session, Waiter};
use tokio::time::{sleep, timeout};

use super::limit::TimeLimit;
use super::session::{in_session, interruptible, no_answer};
use crate::args::{Common, Revoke};
use crate::cluster::namespaces::Spelling;
use crate::cluster::reader::{AT_ONCE, Reader};
use crate::connect::SessionOptions;
use crate::failure::{Exit, Failure, NOT_FREE, OTHER, UNREACHABLE, USAGE};
use crate::output::Output;
use crate::process::signals::{ENDING, Signals};

/// How often it checks whether they have released.
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) async fn revoke(common: &Common, revoke: Revoke, output: Output) -> Result<Exit, Failure> {
    let limit = TimeLimit::from_now(revoke.timeout);
    let options = SessionOptions { identity: revoke.identity.as_deref(), ..SessionOptions::default() };
    let work = async |session: &Session, signals: &mut Signals| match revoke.force {
        Some(token) => interruptible(signals, force(common, session, &revoke.name, token, output)).await,
        None => interruptible(signals, ask(common, session, &revoke, limit, output)).await,
    };
    // Closing the session withdraws the request.
    in_session(common, options, limit, &ENDING, work).await
}

/// Returns the names of the locks that `name` stands for: for a pool its numbers, whose holders `show` lists.
async fn locks(common: &Common, session: &Session, name: &str) -> Result<Vec<String>, Failure> {
    let pool = Reader::new(session.client().clone(), common).pool(name).await?;
    Ok(pool.unwrap_or_else(|| vec![name.to_owned()]))
}

async fn force(
    common: &Common,
    session: &Session,
    name: &str,
    token: FencingToken,
    output: Output,
) -> Result<Exit, Failure> {
    for lock in locks(common, session, name).await? {
        let released = session.mutex(&lock).force_release(token).await.map_err(|error| Failure::of(name, &error))?;
        if released {
            return report_ended(&lock, token, output).await;
        }
    }
    Err(Failure::new(OTHER, format_args!("{name}: nobody holds it with token {token}")))
}

async fn report_ended(name: &str, token: FencingToken, output: Output) -> Result<Exit, Failure> {
    let object = json!({ "event": "ended", "name": name, "token": i64::from(token) });
    output.line(format_args!("ended {name} token {token}"), &object).await?;
    Ok(Exit::SUCCESS)
}

/// A request reaches only the sessions of its own namespace. If `holder` has another one, returns what to do instead.
async fn out_of_reach(reader: &Reader, lock: &str, holder: &Waiter) -> Result<Option<String>, Failure> {
    let path = format!("{}{lock}", reader.namespace);
    let is_foreign = holder.kind().is_none();
    if is_foreign || Spelling::all(&path).count() == 1 || reader.has_session(&reader.namespace, holder.lease()).await? {
        return Ok(None);
    }
    let token = holder.token();
    let why = format!("{lock}: the holder with token {token} has another namespace, and cannot hear this request");
    for spelling in Spelling::all(&path) {
        if reader.has_session(spelling.namespace, holder.lease()).await? {
            return Ok(Some(format!("{why}: use {spelling}")));
        }
    }
    // Either its session has just ended, or this user may not read its namespace.
    let holds = reader.queue(lock.to_owned()).await?.iter().any(|place| place.waiter.token() == token);
    Ok(holds.then(|| format!("{why}: use the same --namespace and name as the holder")))
}

/// Returns that advice for each holder that needs it, by the holder's key.
async fn unreached(reader: &Reader, holders: &[(String, Waiter)]) -> BTreeMap<String, String> {
    let advice = async |(lock, holder): &(String, Waiter)| {
        let advice = out_of_reach(reader, lock, holder).await.ok()??;
        Some((holder.key().to_owned(), advice))
    };
    stream::iter(holders).map(advice).buffer_unordered(AT_ONCE).flat_map(stream::iter).collect().await
}

/// Removes holders from the list as they release, until it is empty. The lock itself may never be free, since waiters
/// follow them.
async fn until_released(
    session: &Session,
    name: &str,
    holders: &mut Vec<(String, Waiter)>,
    limit: TimeLimit,
) -> Result<(), Failure> {
    while let Some((lock, _)) = holders.last().cloned() {
        match session.mutex(&lock).queue().await.map_err(|error| Failure::of(name, &error)) {
            Ok(queue) => {
                let tokens: BTreeSet<_> = queue.iter().map(Waiter::token).collect();
                holders.retain(|(held, holder)| *held != lock || tokens.contains(&holder.token()));
            }
            // etcd may be back within the limit.
            Err(failure) if failure.code == UNREACHABLE && limit.length.is_some() => {}
            Err(failure) => return Err(failure),
        }
        if holders.last().is_some_and(|(held, _)| *held == lock) {
            sleep(RELEASE_POLL_INTERVAL).await;
        }
    }
    Ok(())
}

async fn ask(
    common: &Common,
    session: &Session,
    Revoke { name, reason, .. }: &Revoke,
    limit: TimeLimit,
    output: Output,
) -> Result<Exit, Failure> {
    let asking = async {
        let mut holders = Vec::new();
        for lock in locks(common, session, name).await? {
            // The handle of an election also finds the holders of locks, and it knows the identities of candidates.
            let found = session.election(&lock).request_revocation(reason).await;
            let found = found.map_err(|error| Failure::of(name, &error))?;
            holders.extend(found.into_iter().map(|holder| (lock.clone(), holder)));
        }
        Ok(holders)
    };
    let mut asked = timeout(limit.for_answer(), asking).await.unwrap_or_else(|_| Err(no_answer(common)))?;
    if asked.is_empty() {
        output.note(format_args!("{name}: nobody holds it"));
        return Ok(Exit::SUCCESS);
    }

    // The search for other namespaces delays nothing. Without its answer, all holders count as asked.
    let reader = Reader::new(session.client().clone(), common);
    let mut holding = asked.clone();
    let unreached = tokio::select! {
        Ok(()) = until_released(session, name, &mut holding, limit) => BTreeMap::new(),
        unreached = timeout(limit.for_answer(), unreached(&reader, &asked)) => unreached.unwrap_or_default(),
    };
    asked.retain(|(_, holder)| !unreached.contains_key(holder.key()));
    holding.retain(|(_, holder)| !unreached.contains_key(holder.key()));

    for (lock, holder) in &asked {
        let who = holder.identity();
        let token = holder.token();
        let object = json!({ "event": "asked", "name": lock, "identity": who, "token": i64::from(token) });
        output.line(format_args!("asked {who} token {token}"), &object).await?;
    }

    for advice in unreached.values() {
        output.note(advice);
    }

    let gone = until_released(session, name, &mut holding, limit);
    match timeout(limit.remaining().unwrap_or(Duration::MAX), gone).await {
        Ok(gone) => gone?,
        Err(_) => return Err(Failure::new(NOT_FREE, format_args!("{name}: still held"))),
    }

    if !unreached.is_empty() {
        return Err(Failure::new(USAGE, format_args!("{name}: holders with another --namespace were not asked")));
    }
    output.line(format_args!("released {name}"), &json!({ "event": "released", "name": name })).await?;
    Ok(Exit::SUCCESS)
}
