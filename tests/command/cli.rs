//! The command `tenure`, run as a process: its exit codes, how it treats its child, and how it ends it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::{Duration, Instant, SystemTime};

use crate::common::command::{Running, program, tenure};
use crate::common::tools::TENURE;
use crate::common::{self, TestResult, World, equals, on_etcd, soon, until};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Command;

/// The shortest that a command may have.
const TTL: &str = "--ttl=3s";

/// Runs it to its end.
pub(crate) async fn output(mut command: Command) -> TestResult<Output> {
    Ok(soon("it ends", command.output()).await?)
}

pub(crate) async fn code(world: &World, args: &[&str]) -> TestResult<(Option<i32>, String)> {
    let output = output(tenure(world, args)).await?;
    Ok((output.status.code(), String::from_utf8(output.stderr)?))
}

/// Runs a command that does not get its lock, until it has had the time to learn why. It keeps its limit on a slow
/// machine, too, and then gives no reason.
pub(crate) async fn refusal(world: &World, args: &[&str]) -> TestResult<String> {
    let explained = async {
        loop {
            match code(world, args).await? {
                (Some(124), said) if said.rsplit(": ").next().is_some_and(|end| end.starts_with("not free")) => {}
                (Some(124), said) => return Ok(said),
                (code, said) => assert_eq!(code, Some(69), "{said}"),
            }
        }
    };
    soon("it says why the lock is not free", explained).await
}

pub(crate) async fn json_of(world: &World, args: &[&str]) -> TestResult<Value> {
    let output = output(tenure(world, args)).await?;
    assert!(output.status.success(), "{output:?}");
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// A file that commands write to, and that ends them when it goes.
struct Log {
    dir: TempDir,
}

impl Log {
    fn new() -> TestResult<Self> {
        let log = Self { dir: tempfile::tempdir()? };
        fs::write(log.path(), "")?;
        Ok(log)
    }

    fn path(&self) -> PathBuf {
        self.dir.path().join("log")
    }

    /// A script that writes `word` once.
    fn writes(&self, word: &str) -> String {
        format!("echo {word} >>{}", self.path().display())
    }

    /// A script that writes `word` again and again; SIGTERM does not end it.
    fn keeps_writing(&self, word: &str) -> String {
        let path = self.path().display().to_string();
        format!("trap '' TERM; while [ -e {path} ]; do echo {word} >>{path}; sleep 0.02; done")
    }

    fn lines(&self) -> Vec<String> {
        lines(&self.path())
    }

    async fn has(&self, word: &str) {
        until(&format!("{word} is at work"), async || self.lines().iter().any(|line| line == word)).await;
    }

    /// Nobody writes any more: the loop above would, 50 times a second.
    async fn is_quiet(&self) -> bool {
        let before = self.lines().len();
        tokio::time::sleep(Duration::from_millis(300)).await;
        self.lines().len() == before
    }
}

fn lines(path: &Path) -> Vec<String> {
    fs::read_to_string(path).unwrap_or_default().lines().map(str::to_owned).collect()
}

#[tokio::test]
async fn the_exit_code_is_the_commands_own() -> TestResult {
    on_etcd(async |world: &World| {
        for (script, expected) in [("exit 0", 0), ("exit 7", 7), ("kill -9 $$", 137), ("kill -TERM $$", 143)] {
            assert_eq!(code(world, &["lock", "name", "--", "sh", "-c", script]).await?.0, Some(expected), "{script}");
        }
        let (missing, text) = code(world, &["lock", "name", "--", "no-such-command"]).await?;
        assert_eq!(missing, Some(127));
        assert!(text.contains("no-such-command"), "{text}");
        assert_eq!(code(world, &["lock", "name", "--", "/etc/passwd"]).await?.0, Some(126));
        Ok(())
    })
    .await
}

#[tokio::test]
async fn what_it_cannot_do_it_says_with_a_code_of_its_own() -> TestResult {
    on_etcd(async |world: &World| {
        let guard = world.session().await?.mutex("name").lock().await?;
        for args in [
            &["lock", "--try", "name"][..],
            &["lock", "--timeout", "100ms", "name", "--", "true"],
            &["elect", "--try", "name", "x"],
        ] {
            let text = refusal(world, args).await?;
            assert!(text.contains("name: not free") && text.contains("held by"), "{text}");
        }
        guard.unlock().await?;

        let nobody = ["--endpoints=127.0.0.1:1", "lock", "name", "--", "true"];
        for args in [&nobody[..], &["ls", "--endpoints=127.0.0.1:1"], &["observe", "x", "--endpoints=127.0.0.1:1"]] {
            let (unreachable, text) = code(world, args).await?;
            assert_eq!(unreachable, Some(69), "{text}");
            assert!(text.contains("127.0.0.1:1"), "{text}");
        }

        assert_eq!(code(world, &["lock", "--count=2", "gpu"]).await?.0, Some(2));
        let short = ["lock", "--ttl=2s", "name", "--", "true"];
        for args in [
            &["lock"][..],
            &["lock", "~a"],
            &["lock", "--try", "--timeout=1s", "a"],
            &short,
            &["lock", "--ttl=3500ms", "a"],
            &["lock", "a", "--"],
            &["join", "a", "--"],
        ] {
            assert_eq!(code(world, args).await?.0, Some(2), "{args:?}");
        }

        let (wrong, text) = code(world, &["ls", "--namespace=prod"]).await?;
        assert!(wrong == Some(2) && text.contains("must end with a slash"), "{text}");

        let _permit = world.session().await?.semaphore("gpu", 4).acquire().await?;
        for (args, says) in
            [(&["lock", "gpu"][..], "semaphore instead of mutex"), (&["lock", "gpu", "--permits=5"], "4 instead of 5")]
        {
            let (mismatch, text) = code(world, args).await?;
            assert_eq!(mismatch, Some(1), "{text}");
            assert!(text.contains(says), "{text}");
        }
        Ok(())
    })
    .await
}

/// Whoever has three seconds for a lock has no more for an etcd that hangs.
#[tokio::test]
async fn a_timeout_is_kept_while_etcd_hangs() -> TestResult {
    on_etcd(async |world: &World| {
        world.etcd.pause(0)?;
        for (limit, most) in [("2s", 3_000), ("100ms", 2_000)] {
            let begun = Instant::now();
            let output = tenure(world, &["lock", "--timeout", limit, "jobs/a", "--", "true"]).output().await?;
            let text = String::from_utf8_lossy(&output.stderr);
            assert_eq!(output.status.code(), Some(69), "{text}");
            assert!(begun.elapsed() < Duration::from_millis(most), "{limit}: {:?}", begun.elapsed());
        }
        world.etcd.resume(0)?;
        Ok(())
    })
    .await
}

/// Its process group has no id there. Containers without an init process of their own start programs so.
#[tokio::test]
async fn the_first_process_of_a_namespace_can_lock() -> TestResult {
    let unshare = ["--pid", "--fork", "--mount-proc"];
    if !Command::new("unshare").args(unshare).arg("true").status().await.is_ok_and(|status| status.success()) {
        common::skip("this user may not make a PID namespace");
        return Ok(());
    }
    on_etcd(async |world: &World| {
        let mut command = program("unshare", world, &unshare);
        command.args([TENURE, "lock", "jobs/a", "--", "sh", "-c", "exit 7"]);
        assert_eq!(soon("it ends", command.status()).await?.code(), Some(7));
        Ok(())
    })
    .await
}

#[tokio::test]
async fn the_command_has_the_environment_and_the_standard_streams() -> TestResult {
    on_etcd(async |world: &World| {
        let script = r#"cat; echo "$TENURE_NAME $TENURE_KEY $TENURE_TOKEN $TENURE_LEASE $ETCD_LOCK_KEY $ETCD_LOCK_REV"; echo aside >&2"#;
        let mut command = tenure(world, &["--namespace=prod/", "lock", "jobs/a", "--", "sh", "-c", script]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        child.stdin.take().expect("it is piped").write_all(b"from outside\n").await?;
        let output = soon("it ends", child.wait_with_output()).await?;
        let out = String::from_utf8(output.stdout)?;
        let (read, told) = out.split_once('\n').ok_or("it says two lines")?;
        let told: Vec<_> = told.split_whitespace().collect();
        let [name, key, token, lease, etcdctl_key, etcdctl_revision] = told[..] else { panic!("{told:?}") };
        assert_eq!((read, &*output.stderr), ("from outside", &b"aside\n"[..]));
        assert_eq!((name, key), ("jobs/a", &*format!("prod/jobs/a/{lease}-0")));
        assert_eq!((key, token), (etcdctl_key, etcdctl_revision));
        assert!(token.parse::<i64>()? > 0 && i64::from_str_radix(lease, 16)? != 0);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn commands_run_one_after_the_other() -> TestResult {
    on_etcd(async |world: &World| {
        let log = Log::new()?;
        let path = log.path().display().to_string();
        let script = format!("echo begin >>{path}; sleep 0.05; echo end >>{path}");
        let start = || Running::start(tenure(world, &["lock", "name", "--", "sh", "-c", &script]));
        let mut commands = [start()?, start()?, start()?, start()?];
        for command in &mut commands {
            command.ends_with(0).await?;
        }
        assert_eq!(log.lines(), ["begin", "end"].repeat(4));
        Ok(())
    })
    .await
}

#[tokio::test]
async fn readers_and_permits_are_held_beside_each_other() -> TestResult {
    on_etcd(async |world: &World| {
        let shared = ["lock", "--shared", "config"];
        let permits = ["lock", "--permits=4", "--count=2", "gpu"];
        for args in [&shared[..], &permits] {
            let mut two = [Running::start(tenure(world, args))?, Running::start(tenure(world, args))?];
            for one in &mut two {
                assert!(one.line().await?.starts_with("held "));
            }
            let queue = json_of(world, &["show", args[args.len() - 1], "--json"]).await?;
            assert_eq!((&queue[0]["holds"], &queue[1]["holds"]), (&json!(true), &json!(true)), "{queue}");
            // Nor a writer, nor a fifth permit.
            let third = if args == shared {
                &["lock", "--try", "config"][..]
            } else {
                &["lock", "--try", "--permits=4", "gpu"]
            };
            assert_eq!(code(world, third).await?.0, Some(124));
            for one in &mut two {
                one.signal("-INT").await?;
                one.ends_with(0).await?;
            }
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn signals_are_forwarded() -> TestResult {
    on_etcd(async |world: &World| {
        let script = "trap 'echo usr' USR1; trap 'echo int; exit 3' INT; echo ready; while :; do sleep 0.02; done";
        let mut running = Running::start(tenure(world, &["lock", "name", "--", "sh", "-c", script]))?;
        assert_eq!(running.line().await?, "ready");
        running.signal("-USR1").await?;
        assert_eq!(running.line().await?, "usr");
        running.signal("-INT").await?;
        assert_eq!(running.line().await?, "int");
        running.ends_with(3).await?;

        let mut running =
            Running::start(tenure(world, &["lock", "name", "--", "sh", "-c", "echo ready; exec sleep 100"]))?;
        assert_eq!(running.line().await?, "ready");
        running.signal("-TERM").await?;
        running.ends_with(143).await
    })
    .await
}

/// While etcd is away, the lock cannot be released, and nothing can be recorded. An operator may end the wait for it.
#[tokio::test]
#[ignore = "long"]
async fn a_signal_after_the_end_of_the_command_does_not_change_its_exit_code() -> TestResult {
    on_etcd(async |world: &World| {
        let start = |args: &[&str]| {
            let mut command = tenure(world, &[args, &["--", "sh", "-c", "echo $$; read word"]].concat());
            command.stdin(Stdio::piped());
            Running::start(command)
        };
        let mut commands = [(start(&["lock", "name"])?, 0), (start(&["once", "--keep=3s", "report", "monday"])?, 125)];
        let mut pids = Vec::new();
        for (command, _) in &mut commands {
            pids.push(command.line().await?);
        }
        world.etcd.pause(0)?;
        for ((command, expected), pid) in commands.iter_mut().zip(pids) {
            command.child.stdin.take().expect("it is piped").write_all(b"end\n").await?;
            until("the command has ended", async || !common::exists(&pid)).await;
            until("it ends", async || {
                let _ = command.signal("-TERM").await;
                command.child.try_wait().is_ok_and(|status| status.is_some())
            })
            .await;
            command.ends_with(*expected).await?;
        }
        world.etcd.resume(0)?;
        equals("the leases expire", 0, async || world.leases().await.len()).await;
        Ok(())
    })
    .await
}

/// No key is left behind, so that nobody waits for one who has given up.
#[tokio::test]
async fn an_interrupt_while_waiting_gives_the_place_up() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let guard = session.mutex("name").lock().await?;
        for (signal, expected) in [("-INT", 130), ("-TERM", 143), ("-HUP", 129)] {
            let mut waiting = Running::start(tenure(world, &["lock", "name", "--", "true"]))?;
            equals("it queues", 2, async || world.keys("name/").await.len()).await;
            // Meant for the command, which does not run yet.
            waiting.signal("-USR1").await?;
            waiting.signal(signal).await?;
            waiting.ends_with(expected).await?;
            assert_eq!(world.keys("name/").await, [guard.key()]);
            assert_eq!(world.leases().await, [session.lease_id()]);
        }
        guard.unlock().await?;
        Ok(())
    })
    .await
}

#[tokio::test]
async fn without_a_command_it_holds_until_it_is_interrupted() -> TestResult {
    on_etcd(async |world: &World| {
        let mut holding = Running::start(tenure(world, &["lock", "--ttl=2", "jobs/a"]))?;
        let key = || async { world.keys("jobs/a/").await.pop() };
        let held = holding.line().await?;
        let lease = key().await.ok_or("it holds")?.replace("jobs/a/", "").replace("-0", "");
        assert!(held.starts_with("held jobs/a token ") && held.ends_with(&format!(" lease {lease}")), "{held}");
        holding.signal("-INT").await?;
        assert!(holding.line().await?.starts_with("released jobs/a "));
        holding.ends_with(0).await?;

        let mut holding = Running::start(tenure(world, &["lock", "--json", "jobs/a"]))?;
        let held: Value = serde_json::from_str(&holding.line().await?)?;
        let key = key().await.ok_or("it holds")?;
        assert_eq!((&held["event"], &held["name"], &held["key"]), (&json!("held"), &json!("jobs/a"), &json!(key)));
        world.client().delete(key, None).await?;
        let lost: Value = serde_json::from_str(&holding.line().await?)?;
        assert_eq!((&lost["event"], &lost["reason"]), (&json!("lost"), &json!("the key was deleted")));
        holding.ends_with(125).await
    })
    .await
}

/// A lost lock ends what runs under it at once, with all that it has started.
#[tokio::test]
async fn a_lost_lock_kills_the_whole_group() -> TestResult {
    on_etcd(async |world: &World| {
        let log = Log::new()?;
        // The loop is a grandchild.
        let script = format!("({}) & wait", log.keeps_writing("work"));
        let mut running = Running::start(tenure(world, &["lock", "name", "--", "sh", "-c", &script]))?;
        log.has("work").await;
        let key = world.keys("name/").await.pop().ok_or("it holds")?;
        world.client().delete(key, None).await?;
        running.ends_with(125).await?;
        assert!(log.is_quiet().await);
        Ok(())
    })
    .await
}

/// Nobody is there to give the lock back, and nobody goes on under it: the guardian sees to that, and on Linux the
/// kernel.
#[tokio::test]
async fn the_command_dies_if_tenure_is_killed() -> TestResult {
    on_etcd(async |world: &World| {
        let log = Log::new()?;
        let script = format!("({}) & wait", log.keeps_writing("work"));
        let mut running = Running::start(tenure(world, &["lock", TTL, "name", "--", "sh", "-c", &script]))?;
        log.has("work").await;
        running.signal("-KILL").await?;
        soon("it ends", running.child.wait()).await?;
        until("the group has ended", async || log.is_quiet().await).await;
        assert_eq!(world.keys("name/").await.len(), 1, "the lease has not expired: the next one does not hold yet");
        equals("the lease expires", 0, async || world.keys("").await.len()).await;
        Ok(())
    })
    .await
}

/// As by a stray Ctrl-Z, or a debugger: it cannot renew, and it cannot kill.
#[tokio::test]
async fn the_command_dies_in_time_if_tenure_is_stopped() -> TestResult {
    on_etcd(async |world: &World| {
        let log = Log::new()?;
        let script = log.keeps_writing("first");
        let mut first = Running::start(tenure(world, &["lock", TTL, "name", "--", "sh", "-c", &script]))?;
        log.has("first").await;
        let path = log.path().display().to_string();
        let second = format!("echo second >>{path}");
        let mut second = Running::start(tenure(world, &["lock", "name", "--", "sh", "-c", &second]))?;
        equals("it queues", 2, async || world.keys("name/").await.len()).await;
        first.signal("-STOP").await?;
        second.ends_with(0).await?;
        assert!(log.is_quiet().await);
        assert_eq!(log.lines().last().map(String::as_str), Some("second"));
        first.signal("-CONT").await?;
        first.ends_with(125).await
    })
    .await
}

/// etcd stands still for longer than the TTL. Under `tenure lock` the first command is dead when the second begins;
/// under `etcdctl lock` it goes on beside it.
#[tokio::test]
async fn commands_do_not_overlap_when_etcd_stands_still() -> TestResult {
    on_etcd(async |world: &World| {
        let (ours, theirs) = (Log::new()?, Log::new()?);
        let first = ours.keeps_writing("first");
        let mut first = Running::start(tenure(world, &["lock", TTL, "ours", "--", "sh", "-c", &first]))?;
        let etcdctl = theirs.keeps_writing("first");
        let etcdctl = ["lock", "--ttl=3", "theirs", "--", "sh", "-c", &etcdctl];
        let _etcdctl = Running::start(program(&common::tools::etcdctl(), world, &etcdctl))?;
        let mut seconds = Vec::new();
        for (name, log) in [("ours", &ours), ("theirs", &theirs)] {
            log.has("first").await;
            let script = format!("echo second >>{}", log.path().display());
            seconds.push(Running::start(tenure(world, &["lock", TTL, name, "--", "sh", "-c", &script]))?);
            equals("it queues", 2, async || world.keys(&format!("{name}/")).await.len()).await;
        }

        world.etcd.pause(0)?;
        let paused = (SystemTime::now(), Instant::now());
        first.ends_with(125).await?;
        let written = fs::metadata(ours.path())?.modified()?;
        assert!(written < paused.0 + Duration::from_secs(3), "it went on for {:?}", written.duration_since(paused.0));
        // So that the leases have expired when etcd wakes up.
        tokio::time::sleep_until((paused.1 + Duration::from_millis(3_500)).into()).await;
        world.etcd.resume(0)?;

        for second in &mut seconds {
            second.ends_with(0).await?;
        }
        assert!(ours.is_quiet().await);
        assert_eq!(ours.lines().iter().position(|line| line == "second"), Some(ours.lines().len() - 1));
        until("etcdctl's first command writes after the second", async || {
            theirs.lines().iter().skip_while(|line| *line != "second").any(|line| line == "first")
        })
        .await;
        drop(theirs);
        equals("etcdctl leaves nothing", 0, async || world.keys("").await.len()).await;
        Ok(())
    })
    .await
}

/// A quarter of the TTL before the deadline the command is asked to end, and may do so in good order.
#[tokio::test]
#[ignore = "long"]
async fn a_command_is_asked_before_it_is_killed() -> TestResult {
    on_etcd(async |world: &World| {
        let log = Log::new()?;
        let path = log.path().display().to_string();
        let start = |name: &str, flag: &str, code: i32| {
            let script = format!(
                "trap 'echo {name} >>{path}; exit {code}' TERM; echo {name} ready; while :; do sleep 0.02; done"
            );
            Running::start(tenure(world, &["lock", "--ttl=8s", name, flag, "--", "sh", "-c", &script]))
        };
        let mut tidy = start("tidy", "--on-jeopardy=term", 0)?;
        let mut failed = start("failed", "--on-jeopardy=term", 5)?;
        let mut unasked = start("unasked", "--on-jeopardy=ignore", 0)?;
        for command in [&mut tidy, &mut failed, &mut unasked] {
            assert!(command.line().await?.ends_with("ready"));
        }
        world.etcd.pause(0)?;
        tidy.ends_with(125).await?;
        failed.ends_with(125).await?;
        unasked.ends_with(125).await?;
        world.etcd.resume(0)?;
        let mut asked = log.lines();
        asked.sort();
        assert_eq!(asked, ["failed", "tidy"]);
        equals("the leases expire", 0, async || world.keys("").await.len()).await;
        Ok(())
    })
    .await
}

/// The lock is not lost then, and nobody else may wait for it for ever.
#[tokio::test]
async fn a_renewal_just_after_the_command_was_killed_ends_the_lock_too() -> TestResult {
    on_etcd(async |world: &World| {
        let mut running = Running::start(tenure(
            world,
            &["lock", "--ttl=4s", "--on-jeopardy=ignore", "name", "--", "sh", "-c", "echo $$; exec sleep 600"],
        ))?;
        let command = running.line().await?;
        world.etcd.pause(0)?;
        // Until the command has ended, its lock can still be renewed.
        while Command::new("kill").args(["-0", &command]).stderr(Stdio::null()).status().await?.success() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        world.etcd.resume(0)?;
        running.ends_with(125).await?;
        equals("the lease is gone", 0, async || world.keys("").await.len()).await;
        Ok(())
    })
    .await
}

/// Both may block everybody behind them, and nobody would notice.
#[tokio::test]
async fn show_marks_a_key_without_a_lease_and_a_lease_of_days() -> TestResult {
    on_etcd(async |world: &World| {
        world.client().put("name/stray", "", None).await?;
        let lasting = world.etcd.session(Duration::from_hours(3 * 24)).await?;
        let waiting = lasting.mutex("name").enqueue().await?;
        let usual = world.session().await?;
        let behind = usual.mutex("name").enqueue().await?;
        let shown = soon("it ends", tenure(world, &["show", "name"]).output()).await?;
        let shown = String::from_utf8(shown.stdout)?;
        let lines: Vec<_> = shown.lines().skip(1).collect();
        let marks = ["never expires", "72h: long lease", "s of 120s"];
        assert!(lines.len() == 3 && lines.iter().zip(marks).all(|(line, mark)| line.contains(mark)), "{shown}");
        drop((waiting, behind));
        world.client().delete("name/stray", None).await?;
        Ok(())
    })
    .await
}

/// The crate has an error of its own for that, but scripts know 124.
#[tokio::test]
async fn a_lock_behind_a_key_without_a_lease_is_not_free() -> TestResult {
    on_etcd(async |world: &World| {
        world.client().put("name/data", "", None).await?;
        for arguments in [
            &["lock", "--try", "name"][..],
            &["lock", "--try", "--number=2", "name"],
            &["elect", "--try", "name", "value"],
        ] {
            let output = soon("it ends", tenure(world, arguments).output()).await?;
            let said = String::from_utf8(output.stderr)?;
            assert_eq!(output.status.code(), Some(124), "{said}");
            assert!(said.contains("not free") && said.contains("name/data"), "{said}");
        }
        world.client().delete("name/data", None).await?;
        Ok(())
    })
    .await
}

#[tokio::test]
async fn ls_and_show_tell_who_holds_and_who_waits() -> TestResult {
    on_etcd(async |world: &World| {
        world.client().put("config/nobodys", "no lease, no queue", None).await?;
        let first = ["lock", "--identity=api-7", "jobs/a", "--", "sh", "-c", "echo ready; exec sleep 100"];
        let mut first = Running::start(tenure(world, &first))?;
        assert_eq!(first.line().await?, "ready");
        let mut second = Running::start(program(&common::tools::etcdctl(), world, &["lock", "--ttl=2", "jobs/a"]))?;
        equals("etcdctl queues", 2, async || world.keys("jobs/a/").await.len()).await;
        let mut third = Running::start(tenure(world, &["lock", "--shared", "--identity=api-8", "jobs/a"]))?;
        equals("it queues", 3, async || world.keys("jobs/a/").await.len()).await;
        let mut office = Running::start(tenure(world, &["elect", "--identity=api-9", "office", "10.0.0.7:80"]))?;
        assert!(office.line().await?.starts_with("held "));

        let all = json_of(world, &["ls", "--json"]).await?;
        let names: Vec<_> = all.as_array().ok_or("an array")?.iter().map(|queue| queue["name"].clone()).collect();
        assert_eq!(names, ["jobs/a", "office"]);
        assert_eq!(json_of(world, &["ls", "--json", "jobs/"]).await?.as_array().map(Vec::len), Some(1));
        assert_eq!(json_of(world, &["ls", "--json", "no/such"]).await?, json!([]));

        let queue = json_of(world, &["show", "jobs/a", "--json"]).await?;
        let tell = |field: &str| queue.as_array().unwrap().iter().map(|place| place[field].clone()).collect::<Vec<_>>();
        let keys = world.keys("jobs/a/").await;
        let theirs = keys.iter().find(|key| !key.contains('-')).ok_or("etcdctl's")?;
        let theirs = theirs.trim_start_matches("jobs/a/");
        assert_eq!(tell("identity"), ["api-7", theirs, "api-8"]);
        assert_eq!(tell("kind"), ["mutex", "mutex", "read"]);
        assert_eq!(tell("holds"), [true, false, false]);
        assert_eq!(tell("ttl"), [10, 2, 10]);
        assert!(tell("remaining").iter().all(|left| left.as_u64().is_some_and(|left| left <= 10)), "{queue}");
        let tokens: Vec<_> = tell("token").iter().filter_map(Value::as_i64).collect();
        assert!(tokens.len() == 3 && tokens.is_sorted(), "{queue}");
        assert!(tell("since")[0].is_u64() && tell("since")[1].is_null() && tell("since")[2].is_u64(), "{queue}");

        let queue = json_of(world, &["show", "office", "--json"]).await?;
        let leader = &queue[0];
        assert_eq!(
            (&leader["identity"], &leader["kind"], &leader["value"]),
            (&json!("api-9"), &json!("election"), &json!("10.0.0.7:80"))
        );

        // And for people.
        let text = String::from_utf8(output(tenure(world, &["show", "jobs/a"])).await?.stdout)?;
        let rows: Vec<_> = text.lines().collect();
        assert!(rows.len() == 4 && rows[1].starts_with("*  api-7 ") && rows[3].contains("api-8"), "{text}");
        let text = String::from_utf8(output(tenure(world, &["ls"])).await?.stdout)?;
        assert!(text.contains("jobs/a") && text.contains("api-9"), "{text}");

        // etcdctl's own lease is left to expire.
        first.signal("-TERM").await?;
        second.line().await?;
        second.signal("-INT").await?;
        assert!(third.line().await?.starts_with("held "));
        for other in [&third, &office] {
            other.signal("-INT").await?;
        }
        first.ends_with(143).await?;
        third.ends_with(0).await?;
        office.ends_with(0).await?;
        soon("etcdctl ends", second.child.wait()).await?;
        world.client().delete("config/nobodys", None).await?;
        equals("etcdctl's lease has expired", 0, async || world.leases().await.len()).await;
        Ok(())
    })
    .await
}

#[tokio::test]
async fn an_observer_sees_leaders_come_and_go() -> TestResult {
    on_etcd(async |world: &World| {
        let mut observer = Running::start(tenure(world, &["observe", "office", "--json"]))?;
        let mut in_words = Running::start(tenure(world, &["observe", "office"]))?;
        let mut next = async || -> TestResult<Value> { Ok(serde_json::from_str(&observer.line().await?)?) };
        assert_eq!(next().await?["event"], "vacant");
        assert_eq!(in_words.line().await?, "vacant office");
        let mut leader = Running::start(tenure(
            world,
            &["elect", "office", "10.0.0.7:80", "--", "sh", "-c", "echo $TENURE_TOKEN; exec sleep 100"],
        ))?;
        let token: i64 = leader.line().await?.parse()?;
        let seen = next().await?;
        assert_eq!(
            (&seen["event"], &seen["value"], &seen["token"]),
            (&json!("leader"), &json!("10.0.0.7:80"), &json!(token))
        );
        assert_eq!(in_words.line().await?, format!("leader office token {token}: 10.0.0.7:80"));
        leader.signal("-TERM").await?;
        leader.ends_with(143).await?;
        assert_eq!(next().await?["event"], "vacant");
        for observer in [&mut observer, &mut in_words] {
            observer.signal("-INT").await?;
            observer.ends_with(130).await?;
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_holder_is_asked_to_let_go_or_ended_by_force() -> TestResult {
    on_etcd(async |world: &World| {
        let script = "trap 'exit 4' TERM; echo ready; while :; do sleep 0.02; done";
        let on = |flag| ["lock", flag, "--identity=api-7", "name", "--", "sh", "-c", script];
        let mut willing = tenure(world, &on("--on-revocation=term"));
        willing.stderr(Stdio::piped());
        let mut willing = Running::start(willing)?;
        assert_eq!(willing.line().await?, "ready");
        let ask = ["revoke", "name", "--reason=the disk is full", "--identity=ops"];
        let asked = String::from_utf8(output(tenure(world, &ask)).await?.stdout)?;
        assert!(asked.starts_with("asked api-7 token ") && asked.ends_with("released name\n"), "{asked}");
        willing.ends_with(4).await?;
        let mut said = String::new();
        willing.child.stderr.take().expect("it is piped").read_to_string(&mut said).await?;
        // And what the shell says of its `sleep`.
        assert_eq!(said.lines().next(), Some("tenure: name: ops asks you to release it: the disk is full"));

        let mut unwilling = Running::start(tenure(world, &on("--on-revocation=ignore")))?;
        assert_eq!(unwilling.line().await?, "ready");
        assert_eq!(refusal(world, &["revoke", "name", "--timeout=300ms"]).await?, "tenure: name: still held\n");
        assert_eq!(code(world, &["revoke", "name", "--force=1"]).await?.0, Some(1));
        let token = json_of(world, &["show", "name", "--json"]).await?[0]["token"].to_string();
        assert_eq!(code(world, &["revoke", "name", "--force", &token]).await?.0, Some(0));
        unwilling.ends_with(125).await?;
        assert_eq!(code(world, &["revoke", "name"]).await?, (Some(0), "tenure: name: nobody holds it\n".to_owned()));

        // An office, and without a command.
        let mut leader = Running::start(tenure(world, &["elect", "name", "x", "--on-revocation=term"]))?;
        assert!(leader.line().await?.starts_with("held "));
        assert_eq!(code(world, &["revoke", "name"]).await?.0, Some(0));
        leader.ends_with(0).await
    })
    .await
}

/// What cron starts on several machines at once runs on one of them; and on the next one, if that fails.
#[tokio::test]
async fn a_job_runs_once_for_each_slot() -> TestResult {
    on_etcd(async |world: &World| {
        let (place, other) = (Log::new()?, Log::new()?);
        let once = |slot: &str, script: &str| {
            let mut command = tenure(world, &["once", "--keep=7d", "report", slot, "--", "sh", "-c", script]);
            command.stderr(Stdio::piped());
            command
        };
        let runs = [(); 3].map(|()| once("monday", &place.writes("ran")));
        let mut running = runs.map(|mut run| run.spawn().expect("it starts"));
        for machine in &mut running {
            assert_eq!(soon("it ends", machine.wait()).await?.code(), Some(0));
        }
        assert_eq!(place.lines(), ["ran"]);

        assert_eq!(output(once("tuesday", "exit 7")).await?.status.code(), Some(7));
        assert_eq!(output(once("tuesday", &other.writes("again"))).await?.status.code(), Some(0));
        let skipped = output(once("tuesday", &other.writes("again"))).await?;
        assert!(skipped.status.success() && skipped.stderr.starts_with(b"tenure: report: skipped"), "{skipped:?}");
        let silent =
            output(tenure(world, &["once", "--keep=7d", "--quiet", "report", "tuesday", "--", "false"])).await?;
        assert_eq!((silent.status.code(), silent.stderr.len()), (Some(0), 0), "cron sends a mail for every line");
        assert_eq!(other.lines(), ["again"]);
        let by_hand =
            ["once", "--keep=7d", "--again", "report", "tuesday", "--", "sh", "-c", &other.writes("$TENURE_SLOT")];
        assert_eq!(code(world, &by_hand).await?.0, Some(0));
        assert_eq!(other.lines(), ["again", "tuesday"]);

        let at_most_once = |script| {
            tenure(world, &["once", "--keep=7d", "--at-most-once", "report", "friday", "--", "sh", "-c", script])
        };
        assert_eq!(output(at_most_once("exit 7")).await?.status.code(), Some(7));
        assert_eq!(output(at_most_once("exit 8")).await?.status.code(), Some(0));
        assert_eq!(code(world, &["once", "--keep=7d", "report", "friday"]).await?.0, Some(2));

        crate::fleet::forget_all(world).await
    })
    .await
}

/// A script may start etcd just before.
#[tokio::test]
async fn with_a_longer_time_limit_it_waits_for_etcd() -> TestResult {
    on_etcd(async |world: &World| {
        world.etcd.stop(0).await?;
        let lock = |limit| tenure(world, &["lock", limit, "name", "--", "true"]).spawn();
        let (mut waiting, mut impatient) = (lock("--dial-timeout=60s")?, lock("--command-timeout=60s")?);
        // That one has the default for connecting.
        assert_eq!(soon("it ends", impatient.wait()).await?.code(), Some(69));
        world.etcd.restart(0).await?;
        assert_eq!(soon("it ends", waiting.wait()).await?.code(), Some(0));
        Ok(())
    })
    .await
}

/// The command repeats a request that fails. All tries together have the time limit of one.
#[tokio::test]
async fn a_read_ends_within_the_time_limit_of_a_request() -> TestResult {
    on_etcd(async |world: &World| {
        world.etcd.pause(0)?;
        let begun = Instant::now();
        let (ended, text) = code(world, &["ls", "--command-timeout=3s"]).await?;
        let took = begun.elapsed();
        world.etcd.resume(0)?;
        assert_eq!(ended, Some(69), "{text}");
        assert!((2..9).contains(&took.as_secs()), "it took {took:?}");
        Ok(())
    })
    .await
}

/// SIGPIPE ends other tools in this situation, and they print nothing.
#[tokio::test]
async fn it_ends_silently_when_nobody_reads_its_output() -> TestResult {
    on_etcd(async |world: &World| {
        let mut command = tenure(world, &["top", "--json"]);
        command.stderr(Stdio::piped());
        let mut running = Running::start(command)?;
        running.line().await?;
        let Running { child, lines } = running;
        drop(lines);
        let ended = soon("it ends", child.wait_with_output()).await?;
        assert_eq!((ended.status.code(), &*String::from_utf8(ended.stderr)?), (Some(141), ""));
        Ok(())
    })
    .await
}

/// As etcdctl has it.
#[tokio::test]
async fn a_flag_wins_over_the_environment() -> TestResult {
    on_etcd(async |world: &World| {
        let endpoints = format!("--endpoints={}", world.etcd.endpoints().join(","));
        let mut command = tenure(world, &["ls", &endpoints]);
        command.env("ETCDCTL_ENDPOINTS", "127.0.0.1:1").env("ETCDCTL_CACERT", "").env("ETCDCTL_DIAL_TIMEOUT", "1s");
        assert_eq!(output(command).await?.status.code(), Some(0));
        let mut command = tenure(world, &["ls"]);
        command.env("ETCDCTL_ENDPOINTS", "127.0.0.1:1");
        assert_eq!(output(command).await?.status.code(), Some(69));
        let mut command = tenure(world, &["ls"]);
        command.env("ETCDCTL_CACERT", "/no/such/file");
        assert_eq!(output(command).await?.status.code(), Some(2));
        Ok(())
    })
    .await
}

#[tokio::test]
async fn it_explains_itself() -> TestResult {
    on_etcd(async |world: &World| {
        let text = async |args: &[&str]| -> TestResult<String> {
            let output = output(tenure(world, args)).await?;
            assert!(output.status.success(), "{args:?}");
            Ok(String::from_utf8(output.stdout)?)
        };
        let help = text(&["--help"]).await?;
        for word in ["Exit codes", "124", "125", "126", "127", "69", "ETCDCTL_ENDPOINTS", "TENURE_TOKEN"] {
            assert!(help.contains(word), "{word}");
        }
        assert!(text(&["lock", "--help"]).await?.contains("tenure lock --try jobs/reindex -- ./reindex"));
        for shell in ["bash", "zsh", "fish"] {
            assert!(text(&["completions", shell]).await?.contains("observe"));
        }
        assert!(text(&["man"]).await?.contains(".TH tenure 1"));
        assert!(text(&["man", "lock"]).await?.contains("on\\-jeopardy"));
        Ok(())
    })
    .await
}

/// Whoever builds a package saves these pages, so they must show nothing of that environment.
#[tokio::test]
async fn each_manual_page_names_the_variables_without_their_values() -> TestResult {
    let variables = ["ETCDCTL_ENDPOINTS", "ETCDCTL_USER", "ETCDCTL_PASSWORD", "TENURE_NAMESPACE", "TENURE_LEASE_DIR"];
    for page in [&["man"][..], &["man", "lock"], &["man", "once"], &["man", "serve"]] {
        let mut command = common::tools::command(TENURE);
        command.args(page).envs(variables.map(|name| (name, "SECRET/")));
        let text = String::from_utf8(output(command).await?.stdout)?;
        for name in variables {
            assert!(text.contains(&format!("\\fB{name}\\fR environment variable")), "{page:?} lacks {name}");
        }
        assert!(!text.contains("SECRET"), "{text}");
    }
    Ok(())
}
