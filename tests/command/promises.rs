//! What the crate promises for work under a hold, the command promises for the program that it runs.

use std::assert_matches;
use std::fs::{self, File};
use std::io::Write as _;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use crate::cli::{code, output, refusal};
use crate::common::command::{Running, tenure};
use crate::common::proxy::Mode;
use crate::common::{self, TestResult, World, equals, get, on_etcd, soon, until};
use crate::fleet::{first_note, forget_all};

/// Every way to run a program under a hold of `name`.
const HOLDS: [&str; 6] = [
    "lock name",
    "lock --permits=1 name",
    "lock --number=1 name",
    "elect name value",
    "once --keep=7d name monday",
    "once --every=50years name",
];

/// Ends with 0 after a signal, as well-behaved programs do.
const TIDY: &str = "trap 'exit 0' TERM INT HUP; echo ready; while :; do sleep 0.02; done";

fn words(world: &World, line: &str) -> Command {
    tenure(world, &line.split(' ').collect::<Vec<_>>())
}

/// Starts a script under `tenure`, with pipes for its input and for standard error.
fn start(world: &World, line: &str, script: &str) -> TestResult<Running> {
    let mut command = words(world, line);
    command.args(["--", "sh", "-c", script]).stdin(Stdio::piped()).stderr(Stdio::piped());
    Running::start(command)
}

async fn is_recorded(world: &World) -> bool {
    !world.keys("~session/once/name/").await.is_empty()
}

async fn terminate(child: &mut Child) -> TestResult<Option<i32>> {
    let pid = child.id().ok_or("it has ended")?.to_string();
    assert!(Command::new("kill").args(["-TERM", &pid]).status().await?.success());
    Ok(common::exit_code(soon("it ends", child.wait()).await?))
}

/// A stream that takes no more bytes, like a pipe to a log driver that has stalled.
struct Stalled {
    writer: UnixStream,
    _reader: UnixStream,
}

impl Stalled {
    fn new() -> TestResult<Self> {
        let (mut writer, _reader) = UnixStream::pair()?;
        writer.set_nonblocking(true)?;
        while writer.write(&[0; 1024]).is_ok() {}
        writer.set_nonblocking(false)?;
        Ok(Self { writer, _reader })
    }

    fn end(&self) -> TestResult<OwnedFd> {
        Ok(self.writer.try_clone()?.into())
    }
}

#[tokio::test]
async fn a_run_that_a_signal_has_ended_is_not_recorded() -> TestResult {
    on_etcd(async |world: &World| {
        for (line, signal, expected) in [
            ("once --keep=7d name monday", "-TERM", 143),
            ("once --keep=7d name monday", "-INT", 130),
            ("once --keep=7d name monday", "-HUP", 129),
            ("once --every=50years name", "-TERM", 143),
        ] {
            let mut running = start(world, line, TIDY)?;
            running.says("ready").await?;
            running.signal(signal).await?;
            running.ends_with(expected).await?;
            assert!(!is_recorded(world).await, "{line} {signal}");
        }
        // A service manager signals both at once.
        start(world, "once --keep=7d name monday", "kill -TERM $PPID")?.ends_with(143).await?;
        assert!(!is_recorded(world).await);
        forget_all(world).await
    })
    .await
}

#[tokio::test]
async fn a_run_that_tenure_has_ended_is_not_recorded() -> TestResult {
    on_etcd(async |world: &World| {
        let mut asked = start(world, "once --on-revocation=term --keep=7d name monday", TIDY)?;
        asked.says("ready").await?;
        assert_eq!(code(world, &["revoke", "name"]).await?.0, Some(0));
        asked.ends_with(125).await?;
        assert!(!is_recorded(world).await);

        let script = "trap 'echo told; read word; exit 0' TERM; echo ready; while :; do sleep 0.02; done";
        let mut in_jeopardy = start(world, "once --ttl=8s --keep=7d name monday", script)?;
        in_jeopardy.says("ready").await?;
        world.etcd.pause(0)?;
        in_jeopardy.says("told").await?;
        world.etcd.resume(0)?;
        drop(in_jeopardy.child.stdin.take());
        in_jeopardy.ends_with(125).await?;
        assert!(!is_recorded(world).await);
        forget_all(world).await
    })
    .await
}

/// After the signal, the shell around a worker ends at once. The worker cleans up until its input ends.
#[tokio::test]
async fn after_a_signal_the_hold_lasts_until_all_processes_have_ended() -> TestResult {
    on_etcd(async |world: &World| {
        let dir = tempfile::tempdir()?;
        let worker = dir.path().join("worker");
        let clean_up = "trap 'echo cleaning; read word; exit 1' TERM";
        fs::write(&worker, format!("exec 2>&-; {clean_up}; echo $PPID; while :; do sleep 0.02; done"))?;
        let wrapper = format!("sh {}; echo done", worker.display());
        // A key such as Ctrl-C reaches the group, and not `tenure`.
        for (line, is_for_group) in HOLDS.map(|line| (line, false)).into_iter().chain([("lock name", true)]) {
            let mut running = start(world, line, &wrapper)?;
            let shell = running.line().await?;
            if is_for_group {
                assert!(Command::new("kill").args(["-TERM", "--", &format!("-{shell}")]).status().await?.success());
            } else {
                running.signal("-TERM").await?;
            }
            running.says("cleaning").await?;
            let note = first_note(&mut running).await?;
            assert!(note.contains("until its other processes have ended"), "{line}: {note}");
            assert_eq!(world.keys("name/").await.len(), 1, "{line}");
            drop(running.child.stdin.take());
            running.ends_with(143).await?;
            assert!(world.keys("name/").await.is_empty(), "{line}");
        }
        forget_all(world).await
    })
    .await
}

#[tokio::test]
async fn a_loss_or_ctrl_c_kills_the_processes_that_outlive_the_command() -> TestResult {
    on_etcd(async |world: &World| {
        for is_lost in [true, false] {
            let mut running = start(world, "lock name", "(trap '' TERM; echo ready; exec sleep 600) & wait")?;
            running.says("ready").await?;
            running.signal("-TERM").await?;
            first_note(&mut running).await?;
            if is_lost {
                world.client().delete(world.keys("name/").await.remove(0), None).await?;
            } else {
                running.signal("-INT").await?;
            }
            running.ends_with(if is_lost { 125 } else { 143 }).await?;
            assert_eq!(soon("nobody has its output any more", running.lines.next_line()).await?, None);
        }
        forget_all(world).await
    })
    .await
}

/// `tenure` learns only from the release that the key was deleted.
#[tokio::test]
async fn a_hold_that_had_ended_before_the_command_is_lost() -> TestResult {
    on_etcd(async |world: &World| {
        let detour = world.detour()?;
        let line = format!("lock --ttl=120s --endpoints={} name", detour.endpoint);
        let mut running = start(world, &line, "echo $$; read word")?;
        let process = running.line().await?;
        detour.link.set(Mode::Freeze);
        world.client().delete(world.keys("name/").await.remove(0), None).await?;
        running.child.stdin.take().ok_or("it is piped")?.write_all(b"end\n").await?;
        until("the command has ended", async || !common::exists(&process)).await;
        detour.link.set(Mode::Pass);
        running.ends_with(125).await?;
        forget_all(world).await
    })
    .await
}

#[tokio::test]
async fn a_stalled_standard_error_holds_up_no_lock() -> TestResult {
    on_etcd(async |world: &World| {
        let stalled = Stalled::new()?;
        let mut all = Vec::new();
        for (line, expected) in [
            ("--json lock a -- true", 0),
            ("--json once --keep=7d b monday -- true", 0),
            ("elect --check=127.0.0.1:0 c value -- true", 0),
            ("lock d -- no-such-command", 127),
            ("join e value -- no-such-command", 127),
        ] {
            all.push((words(world, line).stderr(stalled.end()?).spawn()?, expected));
        }
        let mut asked = words(world, "lock --on-revocation=term name -- sleep 600").stderr(stalled.end()?).spawn()?;
        equals("it holds", 1, async || world.keys("name/").await.len()).await;
        assert_eq!(code(world, &["revoke", "name"]).await?.0, Some(0));
        assert_eq!(soon("it ends", asked.wait()).await?.code(), Some(143));
        for (child, expected) in &mut all {
            assert_eq!(soon("it ends", child.wait()).await?.code(), Some(*expected));
        }
        forget_all(world).await
    })
    .await
}

/// Each of these prints as soon as etcd has answered.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_stalled_standard_output_holds_up_no_signal() -> TestResult {
    on_etcd(async |world: &World| {
        let stalled = Stalled::new()?;
        for (line, expected) in [
            ("lock name", 0),
            ("join name value", 0),
            ("observe name", 143),
            ("members --json --watch name", 143),
            ("top --json", 143),
            ("serve --listen=127.0.0.1:0", 0),
        ] {
            let mut child = words(world, line).stdout(stalled.end()?).spawn()?;
            let threads = format!("/proc/{}/task", child.id().ok_or("it has ended")?);
            until("it waits for its output", async || {
                let mut threads = fs::read_dir(&threads).into_iter().flatten().flatten();
                // The first argument of the system call in which the thread waits.
                let is_output = |call: String| call.split(' ').nth(1) == Some("0x1");
                threads.any(|thread| fs::read_to_string(thread.path().join("syscall")).is_ok_and(is_output))
            })
            .await;
            assert_eq!(terminate(&mut child).await?, Some(expected), "{line}");
        }
        Ok(())
    })
    .await
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_full_disk_and_a_lack_of_threads_have_their_exit_codes() -> TestResult {
    on_etcd(async |world: &World| {
        for (line, expected) in [("lock name -- no-such-command", 127), ("join name value -- /etc/passwd", 126)] {
            let mut command = words(world, line);
            command.stderr(File::create("/dev/full")?);
            assert_eq!(soon("it ends", command.status()).await?.code(), Some(expected), "{line}");
        }
        let mut command = words(world, "lock name -- true");
        // No system has room for such a stack.
        command.env("RUST_MIN_STACK", (1_u64 << 60).to_string());
        let ended = output(command).await?;
        let said = String::from_utf8(ended.stderr)?;
        assert!(ended.status.code() == Some(1) && said.starts_with("tenure: cannot start a thread"), "{said}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn idle_connections_do_not_silence_the_check() -> TestResult {
    on_etcd(async |world: &World| {
        let mut running = start(world, "elect --check=127.0.0.1:0 name value", TIDY)?;
        let note = first_note(&mut running).await?;
        let address = note.split('/').nth(2).ok_or("an address")?;
        running.says("ready").await?;
        let mut idle = Vec::new();
        for _ in 0..300 {
            idle.push(TcpStream::connect(address).await?);
        }
        assert!(soon("it answers", get(address, "/")).await?.starts_with("HTTP/1.1 200"));
        running.signal("-TERM").await?;
        running.ends_with(0).await
    })
    .await
}

#[tokio::test]
async fn durations_and_addresses_are_read_as_people_write_them() -> TestResult {
    on_etcd(async |world: &World| {
        for line in [
            "lock --ttl=1M name",
            "once --every=1M name",
            "once --keep=1H30M name monday",
            "once --keep=1h30M name monday",
        ] {
            let ended = output(words(world, &format!("{line} --endpoints=, -- true"))).await?;
            let said = String::from_utf8(ended.stderr)?;
            assert!(ended.status.code() == Some(2) && said.contains("`m`") && said.contains("`d`"), "{said}");
        }
        for line in ["lock --ttl=1H name", "lock --ttl=30S --timeout=59.5 name", "elect --check=localhost:0 name value"]
        {
            assert_eq!(output(words(world, &format!("{line} -- true"))).await?.status.code(), Some(0), "{line}");
        }
        let mut serving = Running::start(words(world, "serve --listen=localhost:0"))?;
        assert!(serving.line().await?.starts_with("http://127.0.0.1:"));
        Ok(())
    })
    .await
}

/// Otherwise cron piles up waiters behind a run that hangs, and later they all run.
#[tokio::test]
async fn a_job_need_not_wait_for_a_run_that_hangs() -> TestResult {
    on_etcd(async |world: &World| {
        let once = |patience, slot| {
            ["once", "--keep=7d", "--at-most-once", patience, "name", slot, "--", "sh", "-c", "exit 7"]
        };
        assert_eq!(code(world, &once("--try", "monday")).await?.0, Some(7));
        let hanging = world.session().await?.mutex("name").lock().await?;
        for patience in ["--try", "--timeout=300ms"] {
            let said = refusal(world, &once(patience, "tuesday")).await?;
            assert!(said.contains("name: not free") && said.contains("held by"), "{said}");
        }
        assert_eq!(code(world, &once("--try", "monday")).await?.0, Some(0), "it has run before");
        equals("nobody waits", 1, async || world.keys("name/").await.len()).await;
        let mut waiting = tenure(world, &once("--timeout=60s", "tuesday")).spawn()?;
        equals("it waits", 2, async || world.keys("name/").await.len()).await;
        hanging.unlock().await?;
        assert_eq!(soon("it ends", waiting.wait()).await?.code(), Some(7), "the slot was not used up");
        assert_eq!(code(world, &["once", "--try", "--every=1h", "name", "--", "true"]).await?.0, Some(2));
        forget_all(world).await
    })
    .await
}

#[tokio::test]
async fn with_a_limit_it_waits_for_an_etcd_that_is_away() -> TestResult {
    on_etcd(async |world: &World| {
        world.etcd.stop(0).await?;
        let mut all = Vec::new();
        for line in ["lock a -- true", "lock --number=1 b -- true", "elect c value -- true", "revoke d"] {
            all.push(words(world, &line.replacen(' ', " --timeout=60s ", 1)).spawn()?);
        }
        // Without a limit it gives up. The others began earlier.
        assert_eq!(code(world, &["lock", "--dial-timeout=3s", "name", "--", "true"]).await?.0, Some(69));
        world.etcd.restart(0).await?;
        for child in &mut all {
            assert_eq!(soon("it ends", child.wait()).await?.code(), Some(0));
        }
        Ok(())
    })
    .await
}

/// The lease of these has a TTL that is longer than the limit of the test.
#[tokio::test]
async fn a_limit_is_kept_if_etcd_goes_away_during_the_wait() -> TestResult {
    on_etcd(async |world: &World| {
        let guard = world.session().await?.mutex("name").lock().await?;
        let mut all = Vec::new();
        for line in ["lock name -- true", "once --keep=7d name monday -- true"] {
            all.push(words(world, &line.replacen(' ', " --ttl=120s --timeout=4s ", 1)).spawn()?);
        }
        let mut asking = Running::start(words(world, "revoke --timeout=4s name"))?;
        asking.line().await?;
        equals("they wait", 3, async || world.keys("name/").await.len()).await;
        world.etcd.pause(0)?;
        for child in &mut all {
            assert_matches!(soon("it ends", child.wait()).await?.code(), Some(69 | 124));
        }
        // It does not wait out its TTL of 10 s.
        tokio::time::timeout(Duration::from_secs(4), asking.ends_with(124)).await??;
        world.etcd.resume(0)?;
        drop(guard);
        forget_all(world).await
    })
    .await
}

/// While the claim waits for an answer, the command finds its own key in the queue. That key holds, and does not wait.
#[tokio::test]
async fn once_with_try_runs_a_free_slot_on_a_distant_etcd() -> TestResult {
    on_etcd(async |world: &World| {
        let detour = world.detour()?;
        detour.link.set(Mode::LateAnswers(Duration::from_millis(100)));
        let options = format!("--ttl=120s --dial-timeout=60s --command-timeout=60s --endpoints={}", detour.endpoint);
        let ran = output(words(world, &format!("once --keep=7d name monday --try {options} -- echo ran"))).await?;
        assert!(ran.status.success() && ran.stdout == b"ran\n", "{ran:?}");
        assert!(is_recorded(world).await);
        forget_all(world).await
    })
    .await
}
