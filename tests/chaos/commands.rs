//! Commands that run under a lock: `etcdctl lock` and `tenure lock`.

use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use tokio::process::Command;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::check::{NAMESPACE, long};
use crate::history::{COMMANDS, Event, Hold, How, Kind, Nanos, SECOND, Share, What, now};
use crate::secured;
use crate::stage::Stage;
use crate::tools::{self, TENURE, etcdctl};

/// A mutex of the workers.
const SHARED: &str = "jobs";

/// A mutex that nobody else wants: so each turn must have it soon.
const OWN: &str = "own/commands";

/// How many `etcdctl` wait in the long queue.
const GO_WAITERS: usize = 16;

/// Since the machine was started, in seconds to two decimals: the workers' clock.
const CLOCK: &str = "/proc/uptime";

/// Where the clock may be by when it has been read.
const TICK: Nanos = SECOND / 100;

/// Runs commands under locks, again and again, until `over`.
pub(crate) async fn turns(stage: &Stage, over: CancellationToken) {
    if !Path::new(CLOCK).exists() {
        println!("skipped: commands take no part in the chaos, since their clock {CLOCK} is missing");
        return;
    }
    let turns = async |name, pause| {
        for ask in 0..u64::MAX {
            let program = if ask % 2 == 0 { Program::Etcdctl } else { Program::Tenure };
            // A waiter of `etcdctl` may hang on a member that is cut off.
            let turn = timeout(3 * stage.ttl, turn(stage, program, name, ask)).await;
            let (what, succeeded) = (format!("{program:?} lock"), matches!(turn, Ok(Some(()))));
            if succeeded || name == OWN {
                stage.add(Event { at: now(), by: COMMANDS, what: What::Tried { what, succeeded } });
            }
            sleep(pause).await;
        }
    };
    let all = async { tokio::join!(turns(SHARED, Duration::from_millis(200)), turns(OWN, Duration::from_secs(1))) };
    over.run_until_cancelled(all).await;
}

/// Waits in the long queue, again and again, until `over`. `etcdctl lock` uses the mutex of Go's `concurrency`.
pub(crate) async fn long_turns(stage: &Arc<Stage>, over: CancellationToken) {
    let mut waiters = JoinSet::new();
    for _ in 0..GO_WAITERS {
        let stage = stage.clone();
        waiters.spawn(async move {
            for ask in 0..u64::MAX {
                // At different times, so that their keys spread over the queue.
                sleep(Duration::from_millis(fastrand::u64(..3_000))).await;
                turn(&stage, Program::Etcdctl, long::NAME, ask).await;
            }
        });
    }
    over.cancelled().await;
    waiters.shutdown().await;
}

/// With no fault left it is let through like everybody.
pub(crate) async fn last_turn(stage: &Stage, limit: Duration) {
    if !Path::new(CLOCK).exists() {
        return;
    }
    let ask = u64::MAX;
    let asked = What::Asked { ask, name: SHARED.to_owned(), kind: Kind::Mutex, how: How::Lock };
    stage.add(Event { at: now(), by: COMMANDS, what: asked });
    let turns = async {
        // `etcdctl` itself gives up at the first error of a member.
        while turn(stage, Program::Etcdctl, SHARED, ask).await.is_none() {
            sleep(Duration::from_millis(200)).await;
        }
    };
    let _ = timeout(limit, turns).await;
    stage.add(Event { at: now(), by: COMMANDS, what: What::Finished });
}

#[derive(Clone, Copy, Debug)]
enum Program {
    Etcdctl,
    Tenure,
}

impl Program {
    /// Waits for the lock, and runs a script while it holds.
    fn lock(self, name: &str, endpoints: &str, ttl: u64, script: &str) -> Command {
        let mut command = match self {
            Self::Etcdctl => {
                let mut command = tools::command(etcdctl());
                command.env("ETCDCTL_API", "3").args(["lock", "--ttl", &ttl.to_string()]);
                command
            }
            Self::Tenure => {
                let mut command = tools::command(TENURE);
                command.args(["lock", "--ttl", &format!("{ttl}s")]);
                command
            }
        };
        command.args(["--endpoints", endpoints, &format!("{NAMESPACE}{name}"), "--", "sh", "-c", script]);
        command
    }
}

/// Under `etcdctl` the script goes on after the loss of the lock. So it counts as a hold only if its key still stands
/// when the command has ended, and only from the beginning to the end of that.
async fn turn(stage: &Stage, program: Program, name: &str, ask: u64) -> Option<()> {
    let endpoints = secured::endpoints(&stage.etcd).join(",");
    let clock = format!("cut -d ' ' -f 1 {CLOCK}");
    let asks = format!("{} --endpoints={endpoints} get \"$ETCD_LOCK_KEY\" --write-out=json", etcdctl());
    let script = format!("echo \"$ETCD_LOCK_KEY\"; {clock}; sleep 0.0{}; {clock}; {asks}", ask % 9);
    let ttl = if name == long::NAME { crate::long::TTL } else { stage.ttl };
    let mut command = program.lock(name, &endpoints, ttl.as_secs(), &script);
    let output = command.stdin(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true).output().await.ok()?;
    let said = String::from_utf8(output.stdout).ok()?;
    let [key, begun, ended, found] = said.lines().collect::<Vec<_>>().try_into().ok()?;
    let found: serde_json::Value = serde_json::from_str(found).ok()?;
    let token = found["kvs"][0]["create_revision"].as_i64()?;
    let (begun, ended) = (seconds(begun)? + TICK, seconds(ended)?);
    let (hold, key, share) = (Hold { name: name.to_owned(), token }, key.to_owned(), Share::ALONE);
    let say = |at, what| stage.add(Event { at, by: COMMANDS, what });
    say(begun, What::Granted { ask, hold: hold.clone(), key, share });
    if begun < ended {
        for at in [begun, ended] {
            say(at, What::Valid { hold: hold.clone(), deadline: ended });
        }
    }
    say(ended.max(begun), What::Ended { hold, why: "Released".to_owned() });
    Some(())
}

fn seconds(text: &str) -> Option<Nanos> {
    let (seconds, hundredths) = text.split_once('.')?;
    Some(seconds.parse::<Nanos>().ok()? * SECOND + hundredths.parse::<Nanos>().ok()? * TICK)
}
