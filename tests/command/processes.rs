//! What becomes of the processes of a command, in each way in which a hold can end.
#![cfg(target_os = "linux")]

use std::fs;
use std::panic::AssertUnwindSafe;
use std::process::Stdio;
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _, stream};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader, Lines};
use tokio::process::{ChildStderr, ChildStdin, Command};
use tokio::time::sleep;

use crate::cli::{code, output};
use crate::common::command::{Running, program, tenure};
use crate::common::mesh::{Mesh, Requests, Sickness, Symptom};
use crate::common::proxy::Mode;
use crate::common::tools::TENURE;
use crate::common::{TestResult, World, get, on_etcd, soon, until};
use crate::fleet::forget_all;
use crate::reap::helper_of;

/// Many processes start at once.
pub(crate) const PATIENT: &str = "--dial-timeout=60s --command-timeout=60s";

#[derive(Clone, Copy, Debug, PartialEq)]
enum End {
    ByItself,
    Failure,
    CommandKilled,
    Sigterm,
    Revocation,
    Outage,
    KeyDeleted,
    TenureKilled,
    TenureStopped,
}

/// What the command has started.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Left {
    Nothing,
    CleansUp,
    IgnoresSigterm,
    OwnGroup,
    Daemon,
}

impl Left {
    /// Prints its id, and lives until the input of `tenure` ends. It has neither its parent nor its variables any more.
    fn script(self) -> String {
        let (wrapper, trap) = match self {
            Self::Nothing => return "echo 0".to_owned(),
            Self::CleansUp => ("", r#"trap "echo cleaning; read word; exit" TERM;"#),
            Self::IgnoresSigterm => ("", r#"trap "" TERM;"#),
            Self::OwnGroup => ("timeout 600", ""),
            Self::Daemon => ("setsid", ""),
        };
        format!("exec 3<&0; (env -i {wrapper} sh -c '{trap} echo $$; read word' <&3 &)")
    }
}

/// `tenure` with a script that runs. Dropping this ends all processes of the script.
pub(crate) struct Script {
    pub(crate) running: Running,
    input: Option<ChildStdin>,
    notes: Lines<BufReader<ChildStderr>>,
}

impl Script {
    pub(crate) fn start(mut command: Command, script: &str) -> TestResult<Self> {
        command.args(["--", "sh", "-c", script]).stdin(Stdio::piped()).stderr(Stdio::piped());
        let mut running = Running::start(command)?;
        let notes = BufReader::new(running.child.stderr.take().ok_or("it is piped")?).lines();
        Ok(Self { input: running.child.stdin.take(), running, notes })
    }

    pub(crate) async fn note(&mut self, part: &str) -> TestResult<String> {
        loop {
            let note = soon("a note", self.notes.next_line()).await?.ok_or("it has ended")?;
            if note.contains(part) {
                return Ok(note);
            }
        }
    }

    /// Returns the address of `--check`.
    pub(crate) async fn check_address(&mut self) -> TestResult<String> {
        Ok(self.note("answering checks").await?.split('/').nth(2).ok_or("an address")?.to_owned())
    }

    /// Returns the notes that nobody has read, once all processes have ended.
    pub(crate) async fn last_notes(&mut self) -> TestResult<String> {
        let mut notes = String::new();
        soon("all processes have ended", self.notes.get_mut().read_to_string(&mut notes)).await?;
        Ok(notes)
    }
}

fn words(world: &World, line: &str) -> Command {
    tenure(world, &line.split_whitespace().collect::<Vec<_>>())
}

pub(crate) fn lives(process: &str) -> bool {
    fs::read_to_string(format!("/proc/{process}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}

pub(crate) async fn signal(signal: &str, process: &str) -> TestResult {
    assert!(Command::new("kill").args([signal, process]).status().await?.success());
    Ok(())
}

async fn cell(world: &World, end: End, left: Left) -> TestResult {
    let name = format!("{end:?}-{left:?}");
    // Each row and each column has every kind of hold.
    let hold = ["lock NAME", "elect NAME value", "once --keep=7d NAME slot", "lock --number=1 NAME"];
    let hold = hold[(end as usize + left as usize) % hold.len()].replace("NAME", &name);
    let ttl = if matches!(end, End::Outage | End::TenureStopped) { "10s" } else { "120s" };
    let is_told = matches!(end, End::Failure | End::CommandKilled | End::Sigterm | End::Revocation);
    let bound = if is_told && left == Left::IgnoresSigterm { "--kill-after=3s" } else { "" };
    let detour = world.detour()?;
    let line = format!("{hold} --ttl={ttl} --on-revocation=term {bound} {PATIENT} --endpoints={}", detour.endpoint);
    let script = format!("trap 'exit 0' TERM USR1; trap 'exit 7' USR2; echo $$; {}; read word", left.script());
    let mut script = Script::start(words(world, &line), &script)?;
    let command = script.running.line().await?;
    let other = script.running.line().await?;
    let key = world.keys(&format!("{name}/")).await.pop().ok_or("it holds")?;
    let holds = async || !world.keys(&key).await.is_empty();

    match end {
        End::ByItself => signal("-USR1", &command).await?,
        End::Failure => signal("-USR2", &command).await?,
        End::CommandKilled => signal("-KILL", &command).await?,
        End::Sigterm => script.running.signal("-TERM").await?,
        End::Revocation => {
            let session = world.session().await?;
            session.election(key.rsplit_once('/').ok_or("a key")?.0).request_revocation("test").await?;
            script.note("asks you to release it").await?;
        }
        End::Outage => detour.link.set(Mode::Freeze),
        End::KeyDeleted => drop(world.client().delete(&*key, None).await?),
        End::TenureKilled => script.running.signal("-KILL").await?,
        End::TenureStopped => script.running.signal("-STOP").await?,
    }

    if left == Left::CleansUp && (is_told || end == End::Outage) {
        script.running.says("cleaning").await?;
    }
    if left == Left::CleansUp && is_told {
        script.note("until its other processes have ended").await?;
        assert!(lives(&other) && holds().await, "the hold lasts while it cleans up");
        script.input = None;
    }
    let stays = left == Left::Daemon || (end == End::ByItself && left != Left::Nothing);
    if matches!(end, End::KeyDeleted | End::TenureKilled) {
        until("they have ended", async || !lives(&command) && (stays || !lives(&other))).await;
    } else {
        until("the hold has ended", async || !holds().await).await;
    }
    assert_eq!((lives(&command), lives(&other)), (false, stays), "who lives when the next holder can begin");

    detour.link.set(Mode::Pass);
    if end == End::TenureStopped {
        script.running.signal("-CONT").await?;
    }
    let expected = match end {
        End::ByItself => 0,
        End::Failure => 7,
        End::CommandKilled | End::TenureKilled => 137,
        End::Sigterm if left == Left::IgnoresSigterm => 125,
        End::Sigterm if hold.starts_with("once") => 143,
        End::Sigterm => 0,
        End::Revocation | End::Outage | End::KeyDeleted | End::TenureStopped => 125,
    };
    script.running.ends_with(expected).await?;
    assert_eq!(lives(&other), stays);
    Ok(())
}

#[tokio::test]
async fn the_processes_of_a_command_end_before_its_hold() -> TestResult {
    use {End::*, Left::*};
    on_etcd(async |world: &World| {
        let ends =
            [Outage, TenureStopped, ByItself, Failure, CommandKilled, Sigterm, Revocation, KeyDeleted, TenureKilled];
        let lefts = [Nothing, CleansUp, IgnoresSigterm, OwnGroup, Daemon];
        let cells = ends.into_iter().flat_map(|end| lefts.map(|left| (end, left)));
        let tried =
            cells.map(async |(end, left)| match AssertUnwindSafe(cell(world, end, left)).catch_unwind().await {
                Ok(Ok(())) => None,
                Ok(Err(error)) => Some(format!("{end:?}, {left:?}: {error}")),
                Err(_) => Some(format!("{end:?}, {left:?}")),
            });
        let failures: Vec<_> = stream::iter(tried).buffer_unordered(10).collect().await;
        assert_eq!(failures.into_iter().flatten().collect::<Vec<_>>(), [""; 0]);
        forget_all(world).await
    })
    .await
}

#[tokio::test]
async fn the_check_fails_as_soon_as_the_command_has_ended() -> TestResult {
    on_etcd(async |world: &World| {
        let elect = words(world, "elect --check=127.0.0.1:0 name value");
        let mut script = Script::start(elect, &format!("echo $$; {}; read word", Left::IgnoresSigterm.script()))?;
        let address = script.check_address().await?;
        let server = script.running.line().await?;
        script.running.line().await?;
        signal("-TERM", &server).await?;
        script.note("until its other processes have ended").await?;
        assert!(get(&address, "/").await?.starts_with("HTTP/1.1 503"));
        assert_eq!(world.keys("name/").await.len(), 1);
        script.input = None;
        script.running.ends_with(143).await
    })
    .await
}

/// As when somebody kills all processes with the name `tenure`.
#[tokio::test]
async fn the_command_dies_if_tenure_and_its_kill_helper_are_killed() -> TestResult {
    on_etcd(async |world: &World| {
        let mut script = Script::start(words(world, "lock --ttl=120s name"), "echo $$; read word")?;
        let command = script.running.line().await?;
        let parent = script.running.child.id().ok_or("it has ended")?;
        until("the kill helper is ready", async || helper_of(parent).is_some()).await;
        signal("-KILL", &helper_of(parent).ok_or("it has ended")?.as_raw_nonzero().to_string()).await?;
        script.running.child.kill().await?;
        until("the command has ended", async || !lives(&command)).await;
        forget_all(world).await
    })
    .await
}

/// A supervisor sends SIGTERM to all processes of a service, and later kills only `tenure`.
#[tokio::test]
async fn a_step_dies_if_tenure_is_killed_after_sigterm_to_all() -> TestResult {
    on_etcd(async |world: &World| {
        let script = format!("trap '' TERM; echo $$; {}; read word", Left::IgnoresSigterm.script());
        let mut script = Script::start(words(world, &format!("lock --ttl=120s {PATIENT} name")), &script)?;
        let command = script.running.line().await?;
        let step = script.running.line().await?;
        let parent = script.running.child.id().ok_or("it has ended")?;
        until("the kill helper is ready", async || helper_of(parent).is_some()).await;
        let helper = helper_of(parent).ok_or("it has ended")?.as_raw_nonzero().to_string();
        for process in [&helper, &step, &command, &parent.to_string()] {
            signal("-TERM", process).await?;
        }
        assert!(lives(&step));

        script.running.child.kill().await?;
        until("the step has ended", async || !lives(&step)).await;
        forget_all(world).await
    })
    .await
}

#[tokio::test]
async fn no_command_begins_while_renewals_fail() -> TestResult {
    on_etcd(async |world: &World| {
        let guard = world.session().await?.mutex("name").lock().await?;
        let way = Mesh::start(&world.etcd.endpoints()[0]).await?;
        let line = format!("lock --ttl=7s --on-jeopardy=ignore --endpoints={} name", way.endpoint);
        let mut script = Script::start(words(world, &line), "echo $TENURE_KEY")?;
        until("it waits", async || world.keys("name/").await.len() == 2).await;
        let keys = world.keys("name/").await;
        way.suffer(Sickness { kinds: vec![Requests::Renewals], symptom: Symptom::Silence });
        script.note("renewals are failing").await?;
        guard.unlock().await?;

        // If the lease has ended before the grant, the command may run under the next one.
        let ran_under = soon("it ends", script.running.lines.next_line()).await?;
        assert!(ran_under.is_none_or(|key| !keys.contains(&key)), "it has begun in jeopardy");
        soon("it ends", script.running.child.wait()).await?;
        forget_all(world).await
    })
    .await
}

/// Servers reload their files after SIGHUP, and jobs reopen their logs.
#[tokio::test]
async fn a_hang_up_that_the_command_survives_is_no_request_to_end() -> TestResult {
    on_etcd(async |world: &World| {
        let reloads = async |line: &str, code: i32| -> TestResult<Script> {
            let helper = "exec 3<&0; (trap '' HUP; echo ready; read word <&3) &";
            let script = format!("trap 'sleep 2; echo reloaded; exit {code}' HUP; {helper} wait");
            let mut script = Script::start(words(world, line), &script)?;
            script.running.says("ready").await?;
            script.running.signal("-HUP").await?;
            script.running.says("reloaded").await?;
            Ok(script)
        };
        let (mut server, mut job, mut schedule) = tokio::try_join!(
            reloads("elect server value", 1),
            reloads("once --keep=7d job monday", 0),
            reloads("once --every=1s schedule", 0)
        )?;
        server.running.ends_with(1).await?;
        job.running.ends_with(0).await?;
        assert_eq!(code(world, &["once", "--keep=7d", "job", "monday", "--", "false"]).await?.0, Some(0), "it has run");
        schedule.running.says("ready").await?;
        schedule.running.signal("-TERM").await?;
        schedule.running.ends_with(143).await?;
        forget_all(world).await
    })
    .await
}

#[tokio::test]
async fn a_hang_up_that_ends_the_command_counts_also_after_a_reload() -> TestResult {
    on_etcd(async |world: &World| {
        let reload = r#"trap 'sleep 1.1; trap "exit 0" HUP; echo reloaded' HUP"#;
        let script = format!("{reload}; exec 3<&0; sh -c 'trap \"\" HUP; echo $$; read word' <&3 & wait; wait");
        let mut script = Script::start(words(world, &format!("once --keep=7d job monday {PATIENT}")), &script)?;
        let child = script.running.line().await?;
        script.running.signal("-HUP").await?;
        script.running.says("reloaded").await?;
        script.running.signal("-HUP").await?;
        script.running.ends_with(129).await?;
        assert!(!lives(&child), "it has outlived the lock");
        forget_all(world).await
    })
    .await
}

/// The command's failure comes from the SIGTERM of `tenure`, so the exit code has to say that.
#[tokio::test]
async fn a_command_that_cleans_up_while_renewals_recover_is_told_once_and_gives_125() -> TestResult {
    on_etcd(async |world: &World| {
        let detour = world.detour()?;
        let lock = words(world, &format!("lock name --ttl=10s {PATIENT} --endpoints={}", detour.endpoint));
        let clean = r#"trap "echo again" TERM; echo cleaning; read word; exit 3"#;
        let mut script = Script::start(lock, &format!("trap '{clean}' TERM; echo $$; read word"))?;
        let command = script.running.line().await?;
        detour.link.set(Mode::Freeze);
        script.running.says("cleaning").await?;
        // The watchdog looks four times a second, and must not send SIGTERM again.
        sleep(Duration::from_millis(400)).await;

        detour.link.set(Mode::Pass);
        let lease = world.leases().await[0];
        let seconds_left = async || world.client().lease_time_to_live(lease, None).await.unwrap().ttl();
        // On a busy machine, the renewal can come too late. The exit code is then the same.
        until("the lease is renewed", async || seconds_left().await > 8 || !lives(&command)).await;
        until("the watchdog has had a second", async || seconds_left().await <= 8).await;
        script.input = None;
        script.running.ends_with(125).await?;
        assert_eq!(script.running.lines.next_line().await?, None);
        forget_all(world).await
    })
    .await
}

/// What a script starts in the background ignores SIGINT, and what it starts with `nohup` ignores SIGHUP.
#[tokio::test]
async fn a_process_that_ignores_the_signal_gets_sigterm_after_the_command() -> TestResult {
    on_etcd(async |world: &World| {
        for (signal, expected) in [("INT", 130), ("HUP", 129)] {
            let script = format!("exec 3<&0; (trap '' {signal}; echo ready; read word <&3) & read word");
            let mut script = Script::start(words(world, "lock name"), &script)?;
            script.running.says("ready").await?;
            script.running.signal(&format!("-{signal}")).await?;
            script.running.ends_with(expected).await?;
        }
        Ok(())
    })
    .await
}

/// The shell dies of SIGHUP, and the server below it only reloads.
#[tokio::test]
async fn what_survives_a_hang_up_that_ends_the_command_gets_sigterm() -> TestResult {
    on_etcd(async |world: &World| {
        let server = "exec 3<&0; (trap : HUP; echo ready; read word; read word) <&3 & wait";
        let mut script = Script::start(words(world, "elect name value"), server)?;
        script.running.says("ready").await?;
        script.running.signal("-HUP").await?;
        script.running.ends_with(129).await
    })
    .await
}

/// A second signal would print a line, or end the clean-up.
#[tokio::test]
async fn a_process_that_cleans_up_gets_no_second_signal() -> TestResult {
    on_etcd(async |world: &World| {
        let cleans_up = async |name: &str, signal: &str, before: &str, code: i32| -> TestResult {
            let clean =
                format!(r#"trap \"\" INT; trap \"echo again\" TERM; echo cleaning; read word; echo {name}; exit"#);
            let program = format!(r#"sh -c 'trap "{clean}" {signal}; echo ready; read word'"#);
            let lock = words(world, &format!("lock {name} {before}"));
            // SIGUSR1 ends the command when the program is cleaning up.
            let script = format!(
                "trap 'exit {code}' USR1; echo $$; exec 3<&0; trap : {signal}; \
                                  env --default-signal {program} <&3 & wait; wait; wait"
            );
            let mut script = Script::start(lock, &script)?;
            let command = script.running.line().await?;
            script.running.says("ready").await?;
            script.running.signal(&format!("-{signal}")).await?;
            script.running.says("cleaning").await?;
            if signal == "INT" {
                // By now the program ignores it, but it has heard the first one.
                script.running.signal("-INT").await?;
            }
            self::signal("-USR1", &command).await?;
            script.note("until its other processes have ended").await?;
            script.input = None;
            assert_eq!(script.running.line().await?, name);
            script.running.ends_with(code).await
        };
        let join = format!("-- {TENURE} join group value");
        tokio::try_join!(cleans_up("interrupted", "INT", "", 3), cleans_up("nested", "TERM", &join, 4))?;
        Ok(())
    })
    .await
}

/// The inner `tenure` passes the signal on, and ends while the outer one is slow to look at its processes.
#[cfg(target_env = "gnu")]
#[tokio::test]
async fn a_process_below_a_tenure_that_ends_at_once_gets_no_second_signal() -> TestResult {
    const SLOW_LINKS: &str = r#"
        #include <fcntl.h>
        #include <string.h>
        #include <unistd.h>
        ssize_t readlink(const char *path, char *target, size_t length) {
            if (strstr(path, "/exe")) usleep(100000);
            return readlinkat(AT_FDCWD, path, target, length);
        }
    "#;
    on_etcd(async |world: &World| {
        let inner = format!("env --unset=LD_PRELOAD {TENURE} join {PATIENT} group value");
        let mut lock = words(world, &format!("lock name {PATIENT} -- {inner}"));
        lock.env("LD_PRELOAD", crate::late_helper::library(world, SLOW_LINKS).await?);
        let clean = r#"trap \"echo again\" TERM; echo cleaning; read word; echo done; exit"#;
        let program = format!(r#"sh -c 'trap "{clean}" TERM; echo ready; read word'"#);
        let mut script = Script::start(lock, &format!("exec 3<&0; {program} <&3 & wait"))?;
        script.running.says("ready").await?;
        script.running.signal("-TERM").await?;
        script.running.says("cleaning").await?;
        script.note("until its other processes have ended").await?;
        script.input = None;
        assert_eq!(script.running.line().await?, "done");
        script.running.ends_with(143).await
    })
    .await
}

#[tokio::test]
async fn a_group_that_a_supervisor_has_made_is_told_after_the_supervisor() -> TestResult {
    on_etcd(async |world: &World| {
        let supervisor =
            r#"set -m; sleep 600 & set +m; trap "echo draining; read word; exit" TERM; echo $!; read word"#;
        let mut script = Script::start(words(world, "lock name"), &format!("bash -c '{supervisor}'; echo over"))?;
        let backend = script.running.line().await?;
        script.running.signal("-TERM").await?;
        script.note("until its other processes have ended").await?;
        assert!(lives(&backend));
        script.input = None;
        script.running.ends_with(143).await?;
        assert!(!lives(&backend));
        Ok(())
    })
    .await
}

/// A shell runs its trap only after the step.
#[tokio::test]
async fn a_step_under_timeout_is_told_while_its_shell_waits() -> TestResult {
    on_etcd(async |world: &World| {
        let step = "trap 'exit 7' TERM; timeout 600 sh -c 'echo ready; read word'";
        let mut script = Script::start(words(world, "lock name"), step)?;
        script.running.says("ready").await?;
        script.running.signal("-TERM").await?;
        script.running.ends_with(7).await
    })
    .await
}

#[tokio::test]
async fn processes_that_ctrl_c_has_killed_have_not_succeeded() -> TestResult {
    on_etcd(async |world: &World| {
        let script = format!("trap 'exit 0' TERM; {}; read word", Left::IgnoresSigterm.script());
        let mut script = Script::start(words(world, "lock name"), &script)?;
        script.running.line().await?;
        script.running.signal("-TERM").await?;
        script.note("Ctrl-C kills them").await?;
        script.running.signal("-INT").await?;
        script.running.ends_with(125).await
    })
    .await
}

#[tokio::test]
async fn kill_after_bounds_the_command_itself() -> TestResult {
    on_etcd(async |world: &World| {
        let lock = words(world, "lock --kill-after=100ms name");
        let mut script = Script::start(lock, "trap '' TERM; echo ready; read word")?;
        script.running.says("ready").await?;
        script.running.signal("-TERM").await?;
        script.note("--kill-after").await?;
        script.running.ends_with(137).await
    })
    .await
}

/// Two locks are two calls of `tenure`. Neither the end of one command nor that of the outer `tenure` hits the wrong
/// one.
#[tokio::test]
async fn each_tenure_ends_the_processes_of_its_own_command() -> TestResult {
    on_etcd(async |world: &World| {
        let script = format!("{}; read word", Left::OwnGroup.script());
        let mut beside = Script::start(words(world, "lock beside"), &script)?;
        let mut nested = Script::start(tenure(world, &["lock", "outer", "--", TENURE, "lock", "inner"]), &script)?;
        let (bystander, inner) = (beside.running.line().await?, nested.running.line().await?);
        nested.running.signal("-KILL").await?;
        until("it has ended", async || !lives(&inner)).await;
        assert!(lives(&bystander));
        beside.running.signal("-TERM").await?;
        beside.running.ends_with(143).await?;
        forget_all(world).await
    })
    .await
}

/// With these arguments, `unshare` starts a program as the first process of a container. That process adopts all
/// orphans.
const CONTAINER: [&str; 5] = ["--pid", "--fork", "--kill-child", "--mount-proc", "setsid"];

async fn skips_containers() -> bool {
    let works = Command::new("unshare").args(CONTAINER).arg("true").status().await.is_ok_and(|status| status.success());
    if !works {
        crate::common::skip("this user may not make a PID namespace");
    }
    !works
}

fn in_container(world: &World, line: &str) -> Command {
    let mut command = program("unshare", world, &CONTAINER);
    command.arg(TENURE).args(line.split_whitespace());
    command
}

/// Its parent is a `tenure`, but one that passes no signal on to it.
#[tokio::test]
async fn an_orphan_that_tenure_has_adopted_in_a_container_gets_sigterm() -> TestResult {
    if skips_containers().await {
        return Ok(());
    }
    on_etcd(async |world: &World| {
        let step = r#"timeout 600 sh -c 'trap "echo cleaning >&2; exit" TERM; echo ready; read word'"#;
        let inner = format!("-- {TENURE} lock {PATIENT} inner");
        for (before, end, code) in [("", "kill -KILL $$", 137), ("", "kill 1", 143), (&inner, "kill -KILL $$", 137)] {
            let lock = in_container(world, &format!("lock {PATIENT} name {before}"));
            let mut script = Script::start(lock, &format!("exec 3<&0; ({step} <&3 &) | read word; {end}; read word"))?;
            script.note("cleaning").await?;
            script.running.ends_with(code).await?;
        }
        Ok(())
    })
    .await
}

/// Below `join`, the program becomes an orphan while it cleans up. A second signal would print a line.
#[tokio::test]
async fn the_command_of_an_inner_tenure_gets_one_sigterm_in_a_container() -> TestResult {
    if skips_containers().await {
        return Ok(());
    }
    on_etcd(async |world: &World| {
        let cleans_up = async |name: &str, inner: &str| -> TestResult {
            let lock = in_container(world, &format!("lock {PATIENT} {name} -- {TENURE} {inner} {PATIENT}"));
            let clean = r#"trap \"echo again\" TERM; echo cleaning; read word; echo done; exit"#;
            let program = format!(r#"sh -c 'trap "{clean}" TERM; kill 1; read word'"#);
            let mut script = Script::start(lock, &format!("exec 3<&0; {program} <&3 & wait"))?;
            script.running.says("cleaning").await?;
            script.note("until its other processes have ended").await?;
            script.input = None;
            assert_eq!(script.running.line().await?, "done", "{inner}");
            script.running.ends_with(143).await
        };
        tokio::try_join!(cleans_up("first", "join group value"), cleans_up("second", "lock inner"))?;
        Ok(())
    })
    .await
}

/// "No such file or directory" alone reads as if the command were missing.
#[tokio::test]
async fn a_missing_proc_is_named() -> TestResult {
    let unshare = ["--mount", "sh", "-c", "mount -t tmpfs none /proc && exec \"$@\"", "sh"];
    if !Command::new("unshare").args(unshare).arg("true").status().await.is_ok_and(|status| status.success()) {
        crate::common::skip("this user may not make a mount namespace");
        return Ok(());
    }
    on_etcd(async |world: &World| {
        for line in ["lock name", "elect name value", "once --keep=7d name monday", "join name value"] {
            let mut command = program("unshare", world, &unshare);
            command.arg(TENURE).args(line.split(' ')).args(["--", "true"]);
            let ended = output(command).await?;
            let said = String::from_utf8(ended.stderr)?;
            assert!(ended.status.code() == Some(1) && said.contains("mount /proc"), "{line}: {said}");
            assert_eq!(world.keys("name/").await, [""; 0]);
        }
        forget_all(world).await
    })
    .await
}

/// macOS and the BSDs have no `/proc`.
#[tokio::test]
async fn nohup_protects_a_command_without_proc() -> TestResult {
    let hide = format!("mount -t tmpfs none /proc && mkdir /proc/self && ln -s {TENURE} /proc/self/exe && exec \"$@\"");
    let unshare = ["--mount", "sh", "-c", &hide, "sh"];
    if !Command::new("unshare").args(unshare).arg("true").status().await.is_ok_and(|status| status.success()) {
        crate::common::skip("this user may not make a mount namespace");
        return Ok(());
    }
    on_etcd(async |world: &World| {
        let mut lock = program("unshare", world, &unshare);
        lock.args(["nohup", TENURE, "lock", "name"]);
        let mut script = Script::start(lock, "trap 'exit 7' TERM; echo ready; read word")?;
        script.running.says("ready").await?;
        script.running.signal("-HUP").await?;
        script.running.signal("-TERM").await?;
        script.running.ends_with(7).await
    })
    .await
}

/// `su -c` makes a session for its step. `runuser` resets the mark, and `timeout` then leaves the group.
#[tokio::test]
async fn a_step_that_its_parent_waits_for_ends_with_the_command() -> TestResult {
    on_etcd(async |world| {
        let wrappers = ["setsid --fork --wait", "prlimit --locks=unlimited timeout 600"];
        let cases = wrappers.into_iter().flat_map(|wrapper| ["-TERM", "-KILL", "lost"].map(|end| (wrapper, end)));
        let case = async |(name, (wrapper, end))| -> TestResult {
            // It has run for longer than the longest time between two looks for steps.
            let script = format!("{wrapper} sh -c 'sleep 1.5; echo $$; read word'; echo next step");
            let mut script = Script::start(words(world, &format!("lock {name} --ttl=120s {PATIENT}")), &script)?;
            let step = script.running.line().await?;
            match end {
                "lost" => drop(world.client().delete(world.keys(&format!("{name}/")).await.remove(0), None).await?),
                signal => script.running.signal(signal).await?,
            }
            soon("it ends", script.running.child.wait()).await?;
            until(&format!("{wrapper} ends after {end}"), async || !lives(&step)).await;
            Ok(())
        };
        futures_util::future::try_join_all(cases.enumerate().map(case)).await?;
        forget_all(world).await
    })
    .await
}

#[tokio::test]
async fn a_daemon_whose_parent_lives_is_spared_and_named() -> TestResult {
    on_etcd(async |world| {
        for then in ["wait", "sleep 600", "read word"] {
            let script = format!(
                r#"exec 3<&0 bash -c 'setsid env --default-signal sh -c "echo \$\$; read word" <&3 & {then}; :'"#
            );
            let mut script = Script::start(words(world, &format!("lock name {PATIENT}")), &script)?;
            let daemon = script.running.line().await?;
            script.running.signal("-TERM").await?;
            script.note(&format!("process {daemon} has a session of its own")).await?;
            soon("it ends", script.running.child.wait()).await?;
            assert!(lives(&daemon), "{then}");
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn what_a_finished_step_has_left_in_its_session_is_spared() -> TestResult {
    on_etcd(async |world| {
        // Each sleep is longer than the longest time between two looks for steps.
        let step = "setsid --fork --wait sh -c 'timeout 600 cat <&3 & echo $!; sleep 1.5'";
        let script = format!("exec 3<&0; {step}; sleep 1.5; echo next step; sleep 600");
        let mut script = Script::start(words(world, &format!("lock name {PATIENT}")), &script)?;
        let daemon = script.running.line().await?;
        script.running.says("next step").await?;
        script.running.signal("-TERM").await?;
        soon("it ends", script.running.child.wait()).await?;
        assert!(lives(&daemon));
        Ok(())
    })
    .await
}

/// Without SIGCHLD, `join` would outlive its command, and stay in the group.
#[tokio::test]
async fn the_end_of_the_command_is_seen_although_the_parent_has_blocked_signals() -> TestResult {
    on_etcd(async |world| {
        for call in ["join name value", "lock name", "elect name value", "once --keep=7d name slot"] {
            let mut command = program("env", world, &["--block-signal=CHLD,CONT,USR1", TENURE]);
            command.args(call.split(' ')).args(PATIENT.split(' ')).stdin(Stdio::piped());
            // A shell would change its mask.
            command.args(["--", "cat", "/proc/self/status", "-"]);
            let mut running = Running::start(command)?;
            let mask = loop {
                if let Some(mask) = running.line().await?.strip_prefix("SigBlk:") {
                    break u64::from_str_radix(mask.trim(), 16)?;
                }
            };
            let blocked = [libc::SIGCHLD, libc::SIGCONT, libc::SIGUSR1].map(|signal| 1 << (signal - 1));
            assert_eq!(mask, blocked.iter().sum::<u64>(), "{call}");

            drop(running.child.stdin.take());
            running.ends_with(0).await?;
            assert!(world.session().await?.mutex("name").queue().await?.is_empty(), "{call}");
        }
        forget_all(world).await
    })
    .await
}

#[tokio::test]
async fn a_stopped_command_continues_although_the_parent_has_blocked_sigcont() -> TestResult {
    on_etcd(async |world| {
        let mut command = program("env", world, &["--block-signal=CONT", TENURE, "lock", "name"]);
        command.args(PATIENT.split(' '));
        let mut script = Script::start(command, "echo $$; kill -STOP $$")?;
        let stat = format!("/proc/{}/stat", script.running.line().await?);
        until("it has stopped", async || fs::read_to_string(&stat).is_ok_and(|stat| stat.contains(") T "))).await;
        script.running.signal("-CONT").await?;
        script.running.ends_with(0).await
    })
    .await
}
