//! `tenure join`, `tenure members` and `tenure partitions`: who is here, and who has which share.

use std::ffi::OsString;

use serde_json::json;
use tenure::{Kind, MemberInfo, Session};
use tokio_stream::StreamExt as _;

use super::limit::TimeLimit;
use super::session::{in_session, interruptible};
use crate::args::{Common, Join};
use crate::cluster::partitions::{MAX_LISTED_PARTITIONS, Member, Share};
use crate::connect::SessionOptions;
use crate::failure::{Exit, Failure, OTHER};
use crate::output::{Output, Table};
use crate::process::descendants::Descendants;
use crate::process::job::Job;
use crate::process::launcher;
use crate::process::signals::{ENDING, FORWARDED, Signals};

pub(crate) async fn join(common: &Common, join: Join, output: Output) -> Result<Exit, Failure> {
    let Join { name, value, ttl, identity, command } = join;
    let options = SessionOptions { ttl: Some(ttl), identity: identity.as_deref(), direct: None };
    in_session(common, options, TimeLimit::from_now(None), &FORWARDED, async |session, signals| {
        let group = session.group(&name);
        let _member = tokio::select! {
            biased;
            signal = signals.ending() => return Ok(Exit::by(signal)),
            joined = group.join(value) => joined.map_err(|error| Failure::of(&name, &error))?,
        };
        if !command.is_empty() {
            return run(&command, signals).await;
        }
        let object = json!({ "event": "joined", "name": name, "lease": format!("{:x}", session.lease_id()) });
        output.event(format_args!("joined {name}"), &object).await?;
        signals.ending().await;
        Ok(Exit::SUCCESS)
    })
    .await
}

async fn run(command: &[OsString], signals: &mut Signals) -> Result<Exit, Failure> {
    let group = Descendants::unmarked();
    let mut job = Job::start(&mut launcher::command(command, &group, None)?, group, None)?;
    job.command_ended(signals).await?;
    Ok(Exit::of(job.finish(signals)?))
}

pub(crate) async fn members(common: &Common, name: &str, watch: bool, output: Output) -> Result<Exit, Failure> {
    let failed = |error| Failure::of(name, &error);
    observing(common, async |session| {
        let group = session.group(name);
        if !watch {
            return output.table(&table(&group.members().await.map_err(failed)?)).await;
        }
        let mut seen = group.observe().await.map_err(failed)?;
        while let Some(members) = seen.next().await {
            let members = members.map_err(failed)?;
            output.table(&table(&members)).await?;
            output.note(format_args!("{name}: {} members", members.len()));
        }
        Err(Failure::new(OTHER, format_args!("{name}: the observation has ended")))
    })
    .await
}

fn table(members: &[MemberInfo]) -> Table<4> {
    let mut table = Table::new(["IDENTITY", "JOINED", "LEASE", "VALUE"]);
    for member in members.iter().map(Member::from) {
        let Member { identity, joined, lease, value, .. } = &member;
        let row = [(*identity).to_owned(), joined.to_string(), lease.clone(), value.to_string()];
        table.row(row, json!(member));
    }
    table
}

pub(crate) async fn partitions(common: &Common, name: &str, output: Output) -> Result<Exit, Failure> {
    let failed = |error| Failure::of(name, &error);
    observing(common, async |session| {
        // The members know how many partitions there are.
        let members = session.mutex(name).queue().await.map_err(failed)?;
        let mut members = members.iter().filter(|member| member.kind() == Some(Kind::Member));
        let Some(count) = members.find_map(|member| member.capacity()) else {
            output.note(format_args!("{name}: nobody works on its partitions"));
            return output.table(&Table::<0>::new([])).await;
        };
        if count > MAX_LISTED_PARTITIONS {
            let why = format!(
                "a member says that there are {count} partitions, but at most {MAX_LISTED_PARTITIONS} can be listed"
            );
            return Err(Failure::new(OTHER, format_args!("{name}: {why}")));
        }
        let mut table = Table::new(["PARTITION", "HELD BY", "TOKEN", "MOVING TO", "VALUE"]);
        for share in session.partitions(name, count).assignment().await.map_err(failed)?.iter().map(Share::from) {
            let Share { partition, holder, token, next, value, .. } = &share;
            let dash = |text: Option<&str>| text.unwrap_or("-").to_owned();
            let token = token.map(|token| token.to_string());
            let value = value.as_deref().unwrap_or_default().to_owned();
            let holder = holder.or(token.is_some().then_some("(no member)"));
            let row = [partition.to_string(), dash(holder), dash(token.as_deref()), dash(*next), value];
            table.row(row, json!(share));
        }
        output.table(&table).await
    })
    .await
}

/// Opens a session for reading, and closes it again, also after Ctrl-C.
async fn observing(common: &Common, ask: impl AsyncFnOnce(&Session) -> Result<Exit, Failure>) -> Result<Exit, Failure> {
    let work = async |session: &Session, signals: &mut Signals| interruptible(signals, ask(session)).await;
    in_session(common, SessionOptions::default(), TimeLimit::from_now(None), &ENDING, work).await
}
