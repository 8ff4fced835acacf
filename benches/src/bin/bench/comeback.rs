//! Takes a slow etcd away from a fleet, and measures how long the fleet needs to come back.
//!
//! The program of a library only runs the fleet and reports its state. So the same code times all libraries.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde_json::json;
use tenure::testing::Etcd;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{ChildStdout, Command};
use tokio::time::{Instant, sleep, timeout};

use crate::cores::BusyCore;
use crate::place::Place;
use crate::records::Outcome;
use crate::run;

/// How long etcd is away. All leases are lost in this time.
pub const ABSENCE: Duration = Duration::from_secs(12);
/// A fleet that is still incomplete after this time has not come back.
const RETURN_LIMIT: Duration = Duration::from_secs(60);
/// How long a fleet must stay complete.
const STEADY_TIME: Duration = Duration::from_secs(8);
/// For a whole measurement: the opening of the fleet, the absence and the return, with a margin.
pub const TOTAL_LIMIT: Duration = Duration::from_secs(180);

/// How all members of etcd go away.
#[derive(Clone, Copy)]
pub enum Absence {
    /// They are frozen, and keep their connections.
    Stall,
    /// They are killed, and start again with their data.
    Restart,
}

#[derive(Clone, Copy)]
pub struct Comeback {
    pub sessions: u32,
    pub absence: Absence,
}

/// One line of a fleet's output.
#[derive(Deserialize)]
struct State {
    without_lease: u32,
    without_leader: u32,
}

enum Wait {
    /// The fleet became complete after this time, and stayed so.
    Complete(Duration),
    /// The limit has passed, and this is the fleet's state.
    GaveUp(State),
}

type Reports = Lines<BufReader<ChildStdout>>;

impl Comeback {
    /// Starts an etcd and the fleet of `program`. Both end when this future ends or is dropped.
    pub async fn measure(self, place: Place, program: &Path, arguments: &str) -> Result<Outcome> {
        let core = BusyCore::enter()?;
        let running = place.start().await?;
        let mut command = Command::from(core.on_other_core());
        command.arg(program).args(arguments.split(' ')).args(running.flags());
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut fleet = command.spawn()?;
        let mut reports = BufReader::new(fleet.stdout.take().expect("the output is piped")).lines();

        let observed = self.observe(&running.etcd, &mut reports).await;
        fleet.start_kill()?;
        let output = fleet.wait_with_output().await?;
        // A fleet has an exit code only if it ended by itself.
        if output.status.code().is_some() {
            return Ok(run::unmeasured(&output));
        }
        let (wait, earlier_requests) = match observed {
            Ok(observed) => observed,
            Err(error) => return Ok(Outcome::Failed(format!("{error:#}"))),
        };

        // An overloaded etcd does not serve its metrics in time.
        drop(core);
        let requests = requests(&running.etcd).await.ok().map(|requests| requests - earlier_requests);
        let (back, time_outs, state) = match wait {
            Wait::Complete(after) => (after, 0, State { without_lease: 0, without_leader: 0 }),
            Wait::GaveUp(state) => (RETURN_LIMIT, 1, state),
        };
        Ok(Outcome::Measured(json!({
            "sessions": self.sessions,
            "back_ms": back.as_millis(),
            "time_outs": time_outs,
            "without_lease": state.without_lease,
            "without_leader": state.without_leader,
            "requests_each": requests.map(|requests| requests / f64::from(self.sessions)),
        })))
    }

    /// Returns how the wait for the fleet ended, and how many of the requests in etcd's metrics precede the absence.
    async fn observe(self, etcd: &Etcd, reports: &mut Reports) -> Result<(Wait, f64)> {
        let opening = until_complete(reports).await?;
        ensure!(matches!(opening, Wait::Complete(_)), "etcd does not carry the idle fleet: choose a smaller --fleet");
        let earlier_requests = match self.absence {
            Absence::Stall => requests(etcd).await?,
            // A new process counts from zero.
            Absence::Restart => 0.0,
        };
        self.absence.pass(etcd).await?;
        Ok((until_complete(reports).await?, earlier_requests))
    }
}

impl Absence {
    /// Takes etcd away, and returns as soon as its processes run again.
    async fn pass(self, etcd: &Etcd) -> Result<()> {
        for member in members(etcd) {
            match self {
                Self::Stall => etcd.pause(member)?,
                Self::Restart => etcd.kill(member)?,
            }
        }
        sleep(ABSENCE).await;
        for member in members(etcd) {
            match self {
                Self::Stall => etcd.resume(member)?,
                // The fleet delays the member's first answer, so the wait for that answer belongs to the measurement.
                Self::Restart => timeout(Duration::ZERO, etcd.restart(member)).await.unwrap_or(Ok(()))?,
            }
        }
        Ok(())
    }
}

/// Waits until all sessions have had a lease, and all elections a leader, for [`STEADY_TIME`].
///
/// Reports from the time of an absence are read at once, so they add nothing to that time.
async fn until_complete(reports: &mut Reports) -> Result<Wait> {
    let begun = Instant::now();
    let mut complete_since = None;
    loop {
        let line = reports.next_line().await?.context("the fleet has ended")?;
        let state: State = serde_json::from_str(&line).with_context(|| format!("the fleet said `{line}`"))?;
        let now = begun.elapsed();
        if state.without_lease == 0 && state.without_leader == 0 {
            let since = *complete_since.get_or_insert(now);
            if now - since >= STEADY_TIME {
                return Ok(Wait::Complete(since));
            }
        } else if now >= RETURN_LIMIT {
            return Ok(Wait::GaveUp(state));
        } else {
            complete_since = None;
        }
    }
}

/// Counts the calls and streams that all members have begun to serve.
async fn requests(etcd: &Etcd) -> Result<f64> {
    let mut sum = 0.0;
    for member in members(etcd) {
        sum += etcd.metric(member, "grpc_server_started_total", "").await?;
    }
    Ok(sum)
}

fn members(etcd: &Etcd) -> impl Iterator<Item = usize> {
    0..etcd.endpoints().len()
}
