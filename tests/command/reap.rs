//! A lease directory and `tenure reap`: the lease of a dead process ends at once, and that of a living one never does.
//!
//! The leases last longer than any test waits. So if one ends, somebody has revoked it.

use std::assert_matches;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};
use std::{env, fs, io, process, thread};

use futures_util::FutureExt as _;
use futures_util::future::try_join_all;
use rustix::process::{Pid, getsid};
use serde_json::{Value, json};
use tempfile::tempdir;
use tenure::etcd_client::Permission;
use tenure::{Error, Loss, Session, SessionBuilder, connect_options};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::Command;
use tokio::runtime::Builder;

use crate::cli::{code, output};
use crate::common::command::{Running, program, tenure};
use crate::common::log::Log;
use crate::common::tools::TENURE;
use crate::common::{LONG, TestResult, World, equals, holds, on_both, on_etcd, opened, soon, until};
use crate::permissions::with_role;

/// The test that plays a holder if it is started again with [`DIR`].
const PLAYER: [&str; 3] = ["--exact", "reap::a_crash_ends_the_lease_at_once", "--nocapture"];
const DIR: &str = "HOLDER_DIR";

/// For so long a reaper looks again at a file that is locked. On a busy machine, killing a holder can take longer.
const RECHECK_PERIOD: Duration = Duration::from_millis(1_300);

/// Holds a lock, prints each lease under which it does, and does what the next line of its input says.
fn play(dir: &str) -> TestResult {
    let name = env::var("HOLDER_NAME")?;
    let mut options = connect_options();
    if let Ok(password) = env::var("HOLDER_PASSWORD") {
        options = options.with_user("user", password);
    }
    let builder = SessionBuilder::connect_with(env::var("ETCDCTL_ENDPOINTS")?, options).patience(LONG);
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let session = runtime.block_on(builder.ttl(LONG).identity(&name).lease_dir(dir).open())?;
    let mut guard = runtime.block_on(session.mutex(&name).lock())?;
    println!("holds {:x}", guard.lease());
    let mut runtime = Some(runtime);
    for order in io::stdin().lines() {
        match &*order? {
            "abort" => process::abort(),
            "exit" => process::exit(3),
            "panic" => panic!("as it was told"),
            "block" => drop(runtime.as_ref().expect("it runs").spawn(async { thread::sleep(LONG) })),
            "shut down" => drop(runtime.take()),
            order @ ("drop all" | "return") => {
                let runtime = runtime.take().expect("it runs");
                if order == "return" {
                    runtime.spawn(std::future::pending().map(|()| drop((guard, session))));
                    drop(runtime);
                } else {
                    drop((runtime, guard, session));
                }
                println!("done");
                thread::sleep(LONG);
                break;
            }
            "spawn" => drop(process::Command::new("cat").stdout(Stdio::null()).spawn()?),
            "lock again" => {
                let runtime = runtime.as_ref().expect("it runs");
                runtime.block_on(guard.lost());
                guard = runtime.block_on(session.mutex(&name).lock())?;
                println!("holds {:x}", guard.lease());
            }
            order => panic!("{order}?"),
        }
        println!("done");
    }
    Ok(())
}

/// A process that holds a lock, and has a directory.
struct Holder {
    process: Running,
    input: tokio::process::ChildStdin,
    lease: i64,
}

impl Holder {
    fn command(mut command: Command, dir: &Path, name: &str) -> Command {
        command.args(PLAYER).env(DIR, dir).env("HOLDER_NAME", name);
        // A core dump lands in the working directory.
        command.current_dir(dir).stdin(Stdio::piped()).stderr(Stdio::null());
        command
    }

    async fn start(world: &World, dir: &Path, name: &str) -> TestResult<Self> {
        Self::of(Self::command(this_program(world)?, dir, name)).await
    }

    async fn of(command: Command) -> TestResult<Self> {
        let mut process = Running::start(command)?;
        let input = process.child.stdin.take().expect("it is piped");
        let mut holder = Self { process, input, lease: 0 };
        holder.holds().await?;
        Ok(holder)
    }

    async fn holds(&mut self) -> TestResult {
        loop {
            if let Some((_, lease)) = self.process.line().await?.split_once("holds ") {
                self.lease = i64::from_str_radix(lease, 16)?;
                return Ok(());
            }
        }
    }

    async fn tell(&mut self, order: &str) -> TestResult {
        Ok(self.input.write_all(format!("{order}\n").as_bytes()).await?)
    }

    async fn kill(&mut self) -> TestResult {
        Ok(self.process.child.kill().await?)
    }

    async fn has_lease(&self, world: &World) -> bool {
        world.leases().await.contains(&self.lease)
    }

    /// What `tenure reap` says of it.
    fn reaped(&self, name: &str) -> String {
        format!("reaped {name} lease {:x}", self.lease)
    }
}

fn this_program(world: &World) -> TestResult<Command> {
    Ok(program(text(&env::current_exe()?), world, &[]))
}

fn text(path: &Path) -> &str {
    path.to_str().expect("tests use text")
}

fn file_of(dir: &Path, lease: i64) -> PathBuf {
    dir.join(format!("tenure-{lease:x}.lease"))
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    let mut entries: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    entries.sort();
    entries
}

/// The lease files of a directory, without core dumps.
fn files(dir: &Path) -> Vec<PathBuf> {
    entries(dir).into_iter().filter(|path| path.extension().is_some_and(|end| end == "lease")).collect()
}

/// Runs `tenure reap`, and returns what it has printed.
async fn reap(world: &World, dir: &Path, flags: &[&str]) -> TestResult<String> {
    let output = output(tenure(world, &[&["reap", text(dir), "--command-timeout=60s"], flags].concat())).await?;
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    Ok(String::from_utf8(output.stdout)?.trim_end().to_owned())
}

fn follow(world: &World, dir: &Path) -> TestResult<Running> {
    let mut command = tenure(world, &["reap", text(dir), "--follow", "--command-timeout=60s"]);
    command.stderr(Stdio::piped());
    Running::start(command)
}

async fn open(world: &World, dir: &Path, ttl: Duration) -> TestResult<Session> {
    Ok(opened(|| world.builder().ttl(ttl).lease_dir(dir)).await?)
}

#[test]
fn a_crash_ends_the_lease_at_once() -> TestResult {
    if let Ok(dir) = env::var(DIR) {
        return play(&dir);
    }
    Builder::new_current_thread().enable_all().build()?.block_on(on_etcd(async |world| {
        let standby = world.session().await?;
        for ending in ["kill", "abort", "exit", "panic"] {
            try_join_all(["restart", "once", "follow"].map(|reaper| crash(world, &standby, ending, reaper))).await?;
        }
        Ok(())
    }))
}

async fn crash(world: &World, standby: &Session, ending: &str, reaper: &str) -> TestResult {
    let dir = tempdir()?;
    let name = format!("{ending}-{reaper}");
    let follower = (reaper == "follow").then(|| follow(world, dir.path())).transpose()?;
    let mut holder = Holder::start(world, dir.path(), &name).await?;
    let mut ticket = standby.mutex(&name).enqueue().await?;
    if ending == "kill" {
        holder.kill().await?
    } else {
        holder.tell(ending).await?
    }
    assert!(!soon("it ends", holder.process.child.wait()).await?.success());
    if let Some(mut follower) = follower {
        let said = async { assert_eq!(follower.line().await.unwrap(), holder.reaped(&name)) };
        // While it unwinds, a holder may revoke its lease by itself.
        if ending == "panic" { until(&name, async || files(dir.path()).is_empty()).await } else { said.await }
    } else if reaper == "once" {
        let said = reap(world, dir.path(), &[]).await?;
        assert!(said == holder.reaped(&name) || ending == "panic", "{said}");
    } else {
        let session = open(world, dir.path(), LONG).await?;
        equals(&name, vec![file_of(dir.path(), session.lease_id())], async || files(dir.path())).await;
        session.close().await?;
    }
    holds(&mut ticket).await?.unlock().await?;
    assert_eq!(files(dir.path()), [""; 0].map(PathBuf::from), "{name}");
    Ok(())
}

/// Other threads of such a process may still work under its locks.
#[tokio::test]
async fn a_process_that_lives_keeps_its_lease() -> TestResult {
    on_etcd(async |world| {
        let cases = ["stop", "block", "shut down", "drop all", "return"].map(async |state| -> TestResult {
            let dir = tempdir()?;
            let mut follower = follow(world, dir.path())?;
            let mut holder = Holder::start(world, dir.path(), state).await?;
            if state == "stop" {
                holder.process.signal("-STOP").await?;
            } else {
                holder.tell(state).await?;
                holder.process.says("done").await?;
            }
            // The follower has examined its file by the time that it has reaped a later one.
            let mut other = Holder::start(world, dir.path(), &format!("beside {state}")).await?;
            assert_eq!(reap(world, dir.path(), &[]).await?, "", "{state}");
            other.kill().await?;
            until("the other is reaped", async || !other.has_lease(world).await).await;
            assert!(holder.has_lease(world).await, "{state}");
            holder.kill().await?;
            follower.says(&holder.reaped(state)).await
        });
        try_join_all(cases).await.map(|_| ())
    })
    .await
}

/// A child shares the open file until it calls `exec`. `fork` takes unsafe code, so this hands the descriptor over.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_forked_child_keeps_the_lease_and_another_program_does_not() -> TestResult {
    use rustix::process::{PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};

    on_etcd(async |world| {
        let dir = tempdir()?;
        let mut holder = Holder::start(world, dir.path(), "parent").await?;
        holder.tell("spawn").await?;
        holder.process.says("done").await?;
        let pid = holder.process.child.id().expect("it runs");
        let file = file_of(&dir.path().canonicalize()?, holder.lease);
        let descriptors = entries(Path::new(&format!("/proc/{pid}/fd")));
        let descriptor = descriptors.iter().find(|link| link.read_link().is_ok_and(|target| target == file));
        let number = text(descriptor.expect("it is open")).rsplit('/').next().unwrap().parse()?;
        let process = pidfd_open(Pid::from_raw(pid.cast_signed()).unwrap(), PidfdFlags::empty());
        let shared = process.and_then(|process| pidfd_getfd(process, number, PidfdGetfdFlags::empty()));
        holder.kill().await?;
        match shared {
            Ok(shared) => {
                let mut child = Command::new("sleep").arg("120").stdin(shared).kill_on_drop(true).spawn()?;
                assert_eq!(reap(world, dir.path(), &[]).await?, "");
                child.kill().await?;
            }
            Err(error) => crate::common::skip(&format!("cannot share the descriptor of another process: {error}")),
        }
        // `cat` lives until the holder's input is closed.
        follow(world, dir.path())?.says(&holder.reaped("parent")).await
    })
    .await
}

/// Returns the kill helper of a `tenure`.
pub(crate) fn helper_of(parent: u32) -> Option<Pid> {
    let processes = entries(Path::new("/proc")).into_iter();
    let read = |process: &Path, file| fs::read_to_string(process.join(file)).unwrap_or_default();
    let mut children = processes.filter(|process| read(process, "status").contains(&format!("PPid:\t{parent}\n")));
    let helper = children.find(|child| read(child, "cmdline").contains("__guard-group"))?;
    // It is ready when it has a session of its own.
    Pid::from_raw(helper.file_name()?.to_str()?.parse().ok()?).filter(|&helper| getsid(Some(helper)) == Ok(helper))
}

/// The kernel kills the command with `tenure`, but not what the command has started.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn the_lease_of_a_killed_tenure_lasts_until_the_processes_of_its_command_have_ended() -> TestResult {
    use rustix::process::{Signal, kill_process};

    const CLOSE: &str = r#"for n in $(seq 3 99); do eval "exec $n>&-"; done;"#;
    let pid = |text: &str| text.parse().ok().and_then(Pid::from_raw);
    on_etcd(async |world| {
        // What the script does first, and what happens to the process that would kill it.
        let cases: [(&[&str], &str, Signal); 4] = [
            (&["lock", "late"], CLOSE, Signal::STOP),
            (&["once", "late-job", "--every=1h", "--keep=1s"], CLOSE, Signal::STOP),
            (&["elect", "alone", "value"], "", Signal::KILL),
            (&["lock", "number", "--number=2"], "", Signal::KILL),
        ];
        try_join_all(cases.map(async |(args, first, signal)| -> TestResult {
            let dir = tempdir()?;
            let mut command = tenure(world, args);
            let script = format!("{first} sleep 120 & echo $!; wait");
            command.args(["--ttl=120", "--identity=it", "--", "bash", "-c", &script]);
            command.env("TENURE_LEASE_DIR", dir.path());
            let mut running = Running::start(command)?;
            let worker = pid(&running.line().await?).ok_or("no process")?;
            let parent = running.child.id().expect("it runs");
            until("the helper is ready", async || helper_of(parent).is_some()).await;
            let helper = helper_of(parent).expect("it lives");
            kill_process(helper, signal)?;
            let last = if signal == Signal::STOP { (helper, Signal::CONT) } else { (worker, Signal::KILL) };
            running.child.kill().await?;
            let said = reap(world, dir.path(), &[]).await;
            let mut follower = follow(world, dir.path())?;
            kill_process(last.0, last.1)?;
            assert_eq!(said?, "", "{args:?}");
            assert!(follower.line().await?.starts_with("reaped it lease "), "{args:?}");
            Ok(())
        }))
        .await?;
        // The records of the job have leases of their own.
        for lease in world.leases().await {
            let _ = world.client().lease_revoke(lease).await;
        }
        Ok(())
    })
    .await
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn the_command_inherits_the_file_although_its_directory_was_moved() -> TestResult {
    on_etcd(async |world| {
        let base = tempdir()?;
        let [dir, moved] = ["dir", "moved"].map(|name| base.path().join(name));
        fs::create_dir(&dir)?;
        let guard = world.session().await?.mutex("name").lock().await?;
        let args = ["lock", "name", "--lease-dir", text(&dir), "--", "ls", "-l", "/proc/self/fd"];
        let moving = async {
            equals("keys", 2, async || world.keys("name/").await.len()).await;
            fs::rename(&dir, &moved)?;
            TestResult::Ok(guard.unlock().await?)
        };
        let (listed, ()) = tokio::try_join!(output(tenure(world, &args)), moving)?;
        assert!(String::from_utf8_lossy(&listed.stdout).contains("/moved/tenure-"), "{listed:?}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn the_command_reaps_when_it_starts_and_leaves_no_file() -> TestResult {
    on_etcd(async |world| {
        let dir = tempdir()?;
        Holder::start(world, dir.path(), "name").await?.kill().await?;
        let args = ["lock", "name", "--quiet", "--lease-dir", text(dir.path()), "--", "true"];
        assert_eq!(code(world, &args).await?, (Some(0), String::new()));
        // It may end before it has removed the file of the dead process.
        assert_eq!(reap(world, dir.path(), &[]).await?, "");
        assert_eq!(code(world, &args).await?, (Some(0), String::new()));
        assert!(entries(dir.path()).is_empty());
        Ok(())
    })
    .await
}

#[tokio::test]
async fn only_the_very_file_ends_a_lease() -> TestResult {
    on_etcd(async |world| {
        let [own, dead] = [tempdir()?, tempdir()?];
        let session = open(world, own.path(), LONG).await?;
        let guard = session.mutex("m").lock().await?;
        let file = file_of(own.path(), guard.lease());
        let mut other = Holder::start(world, dead.path(), "other").await?;
        other.kill().await?;
        let evidence = file_of(dead.path(), other.lease);

        // Each makes something under the name of the living lease. Links and what is no file are left alone.
        type Plant<'a> = &'a dyn Fn(&Path) -> io::Result<()>;
        let plants: [(&str, bool, Plant); 9] = [
            ("a copy", false, &|to| fs::copy(&file, to).map(drop)),
            ("an empty file", false, &|to| fs::write(to, "")),
            ("a large file", false, &|to| fs::File::create(to)?.set_len(1 << 36)),
            ("the file of a dead process", false, &|to| fs::hard_link(&evidence, to)),
            ("a hard link", true, &|to| fs::hard_link(&file, to)),
            ("a link", true, &|to| symlink(&evidence, to)),
            ("a link to nothing", true, &|to| symlink("nothing", to)),
            ("a directory", true, &|to| fs::create_dir(to)),
            ("a pipe", true, &|to| process::Command::new("mkfifo").arg(to).status().map(drop)),
        ];
        for (what, stays, plant) in plants {
            let dir = tempdir()?;
            let planted = file_of(dir.path(), guard.lease());
            let others = ["notes", "tenure-.lease", "tenure-01.lease"].map(|name| dir.path().join(name));
            others.iter().try_for_each(|other| fs::write(other, "mine"))?;
            plant(&planted)?;
            let done = output(tenure(world, &["reap", text(dir.path())])).await?;
            assert!(done.status.success() && done.stdout.is_empty(), "{what}: {done:?}");
            let warnings = String::from_utf8(done.stderr)?.matches("another boot id or device number").count();
            assert_eq!(warnings, usize::from(!stays && what != "an empty file"), "{what}");
            let expected: Vec<_> = others.into_iter().chain(stays.then_some(planted)).collect();
            assert_eq!(entries(dir.path()), expected, "{what}");
        }

        // A backup is restored over the file.
        let backup = own.path().join("backup");
        fs::copy(&file, &backup)?;
        fs::rename(backup, &file)?;
        let next = open(world, own.path(), LONG).await?;
        until("the copy is removed", async || !file.exists()).await;
        next.close().await?;
        guard.verify().await?;
        assert_eq!(reap(world, dead.path(), &[]).await?, other.reaped("other"));
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_single_reap_looks_again_at_a_process_that_is_still_ending() -> TestResult {
    on_etcd(async |world| {
        let dir = tempdir()?;
        let mut holder = Holder::start(world, dir.path(), "name").await?;
        // It comes last, so it is gone when the reaper has seen that the holder's file is locked.
        let stale = file_of(dir.path(), 0xfff_ffff_ffff_ffff);
        fs::write(&stale, "")?;
        let begun = Instant::now();
        let killing = async {
            until("the reaper has looked", async || !stale.exists()).await;
            holder.kill().await.map(|()| begun.elapsed())
        };
        let (mut said, killed) = tokio::try_join!(reap(world, dir.path(), &[]), killing)?;
        if killed > RECHECK_PERIOD {
            said += &reap(world, dir.path(), &[]).await?;
        }
        assert_eq!(said, holder.reaped("name"));
        Ok(())
    })
    .await
}

#[tokio::test]
async fn of_several_reapers_one_ends_the_lease_that_the_process_had_last() -> TestResult {
    on_etcd(async |world| {
        let dir = tempdir()?;
        let mut holder = Holder::start(world, dir.path(), "name\x1b").await?;
        world.client().lease_revoke(holder.lease).await?;
        holder.tell("lock again").await?;
        holder.holds().await?;
        assert_eq!(entries(dir.path()), [file_of(dir.path(), holder.lease)]);
        holder.kill().await?;
        let said = try_join_all([(); 4].map(|()| reap(world, dir.path(), &["--json"]))).await?.concat();
        let expected = json!({ "event": "reaped", "identity": "name\x1b", "lease": format!("{:x}", holder.lease) });
        assert_eq!(serde_json::from_str::<Value>(&said)?, expected);
        assert!(entries(dir.path()).is_empty());
        Ok(())
    })
    .await
}

/// The session revokes a lost lease only when its guards are gone, and so must everybody else.
#[tokio::test]
async fn the_file_of_a_lost_lease_stays_locked_while_a_guard_exists() -> TestResult {
    on_both(async |world| {
        let dir = tempdir()?;
        let client = world.etcd.client().await?;
        let builder = Session::builder(client).ttl(Duration::from_secs(2)).lease_dir(dir.path());
        let session = builder.open().await?;
        let guard = session.mutex("m").lock().await?;
        world.etcd.pause(0)?;
        assert_eq!(soon("it is lost", guard.lost()).await, Loss::Expired);
        world.etcd.resume(0)?;
        let old = file_of(dir.path(), guard.lease());
        let locked = rustix::fs::flock(fs::File::open(&old)?, rustix::fs::FlockOperation::NonBlockingLockExclusive);
        assert_eq!(locked, Err(rustix::io::Errno::WOULDBLOCK));
        drop(guard);
        let is_replaced = async || entries(dir.path()) == [file_of(dir.path(), session.lease_id())] && !old.exists();
        until("only the new lease has a file", is_replaced).await;
        let _guard = soon("it locks again", session.mutex("m").lock()).await?;
        session.close().await?;
        until("no file is left", async || entries(dir.path()).is_empty()).await;
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_container_has_its_own_process_ids_and_paths() -> TestResult {
    on_etcd(async |world| {
        let [outside, inside] = [tempdir()?, tempdir()?];
        let script = format!("mount --bind {} {} && exec \"$@\"", text(outside.path()), text(inside.path()));
        let container = |command: &str| {
            let flags = ["--map-root-user", "--pid", "--kill-child", "--mount-proc"];
            program("unshare", world, &[&flags[..], &["sh", "-c", &script, "sh", command]].concat())
        };
        if !output(container("true")).await?.status.success() {
            crate::common::skip("cannot make namespaces");
            return Ok(());
        }
        let command = Holder::command(container(text(&env::current_exe()?)), inside.path(), "pod");
        let mut holder = Holder::of(command).await?;
        let mut sidecar = container(TENURE);
        sidecar.args(["reap", "--follow", "--command-timeout=60s", text(inside.path())]);
        let mut sidecar = Running::start(sidecar)?;
        assert_eq!(reap(world, outside.path(), &[]).await?, "");
        assert!(holder.has_lease(world).await);
        holder.kill().await?;
        sidecar.says(&holder.reaped("pod")).await
    })
    .await
}

#[tokio::test]
async fn a_reaper_needs_the_permissions_of_the_holder() -> TestResult {
    with_role(async |world, mut root| {
        root.user_add("stranger", "secret", None).await?;
        let dir = tempdir()?;
        let mut command = Holder::command(this_program(world)?, dir.path(), "name");
        command.env("HOLDER_PASSWORD", "secret");
        let mut holder = Holder::of(command).await?;
        holder.kill().await?;
        let (code, said) = code(world, &["reap", text(dir.path()), "--user=stranger:secret"]).await?;
        assert!(code == Some(1) && said.contains("of name") && said.contains("permission denied"), "{said}");

        // A session with a namespace and a role of its own.
        root.role_add("other").await?;
        root.role_grant_permission("other", Permission::read_write("x/").with_prefix()).await?;
        root.user_grant_role("stranger", "other").await?;
        let (log, _listening) = listen();
        let options = connect_options().with_user("stranger", "secret");
        let builder = SessionBuilder::connect_with(world.etcd.endpoints(), options).namespace("x/");
        let session = builder.ttl(LONG).lease_dir(dir.path()).open().await?;
        equals("warnings", 1, async || count(&log, "cannot reap")).await;
        session.close().await?;

        assert_eq!(reap(world, dir.path(), &["--user=user:secret"]).await?, holder.reaped("name"));
        Ok(())
    })
    .await
}

#[tokio::test]
async fn an_outage_costs_one_message_and_a_crash_loop_leaves_nothing() -> TestResult {
    on_etcd(async |world| {
        let [dir, looping] = [tempdir()?, tempdir()?];
        let mut holder = Holder::start(world, dir.path(), "name").await?;
        let mut first = Holder::start(world, looping.path(), "first").await?;
        world.etcd.kill(0)?;
        holder.kill().await?;
        first.kill().await?;
        let mut follower = follow(world, dir.path())?;
        let mut notes = BufReader::new(follower.child.stderr.take().expect("it is piped")).lines();
        while !soon("a note", notes.next_line()).await?.ok_or("it ended")?.ends_with("trying again") {}
        assert_eq!(code(world, &["reap", text(dir.path())]).await?.0, Some(69));

        for _ in 0..3 {
            // In whichever order the directory lists them, some come after the file that has to wait for etcd.
            for stale in 1..16 {
                fs::write(file_of(looping.path(), stale), "")?;
            }
            let before = entries(looping.path());
            let mut process = Running::start(Holder::command(this_program(world)?, looping.path(), "loop"))?;
            // Its own file exists only while it asks for a lease.
            let earlier = async || entries(looping.path()).into_iter().filter(|file| before.contains(file)).collect();
            equals("earlier files", vec![file_of(looping.path(), first.lease)], earlier).await;
            process.child.kill().await?;
        }

        world.etcd.restart(0).await?;
        follower.says(&holder.reaped("name")).await?;
        assert_eq!(reap(world, looping.path(), &[]).await?, first.reaped("first"));
        follower.signal("-TERM").await?;
        follower.ends_with(143).await?;
        while let Some(note) = notes.next_line().await? {
            assert!(!note.ends_with("trying again"), "{note}");
        }
        Ok(())
    })
    .await
}

fn listen() -> (Log, tracing::subscriber::DefaultGuard) {
    let log = Log::default();
    let subscriber = tracing_subscriber::fmt().with_writer(log.clone()).finish();
    (log, tracing::subscriber::set_default(subscriber))
}

fn count(log: &Log, words: &str) -> usize {
    String::from_utf8_lossy(&log.0.lock().unwrap()).matches(words).count()
}

#[tokio::test(start_paused = true)]
async fn a_directory_that_fails_later_costs_one_warning() -> TestResult {
    let (log, _listening) = listen();
    let etcd = tenure::testing::FakeEtcd::new();
    let mut client = etcd.client().await?;
    let dir = tempdir()?;
    let session = Session::builder(client.clone()).lease_dir(dir.path()).open().await?;
    fs::remove_dir_all(dir.path())?;
    equals("warnings", 1, async || count(&log, "the file was deleted")).await;
    for is_back in [false, false, true] {
        let guard = session.mutex("m").lock().await?;
        if is_back {
            fs::create_dir(dir.path())?;
        }
        client.lease_revoke(guard.lease()).await?;
        guard.lost().await;
    }
    let guard = session.mutex("m").lock().await?;
    assert_eq!(entries(dir.path()), [file_of(dir.path(), guard.lease())]);
    assert_eq!(count(&log, "the lease has no file"), 1);
    session.close().await?;
    assert!(entries(dir.path()).is_empty());
    Ok(())
}

#[test]
fn a_busy_blocking_pool_costs_only_the_file() -> TestResult {
    let runtime = Builder::new_current_thread().enable_all().start_paused(true).max_blocking_threads(1).build()?;
    let (log, _listening) = listen();
    let dir = tempdir()?;
    let (_busy, freed) = std::sync::mpsc::channel::<()>();
    runtime.spawn_blocking(move || freed.recv());
    runtime.block_on(async {
        let etcd = tenure::testing::FakeEtcd::new();
        // While a blocking task runs, a paused clock does not advance by itself.
        let clock = async {
            loop {
                tokio::time::advance(Duration::from_millis(1)).await;
            }
        };
        let opening =
            async { TestResult::Ok(Session::builder(etcd.client().await?).lease_dir(dir.path()).open().await?) };
        let _session = tokio::select! { session = opening => session?, never = clock => never };
        assert_eq!(count(&log, "the lease has no file"), 1);
        Ok(())
    })
}

#[tokio::test]
async fn a_directory_that_cannot_be_used_is_named() -> TestResult {
    on_etcd(async |world| {
        let dir = tempdir()?;
        fs::write(dir.path().join("file"), "")?;
        for path in [dir.path().join("missing"), dir.path().join("file")] {
            let error = world.builder().lease_dir(&path).open().await.expect_err("it is no use");
            assert_matches!(error, Error::InvalidOption { option: "lease_dir", .. });
            assert!(error.to_string().contains(text(&path)), "{error}");
            for args in [&["reap", text(&path), "--follow"][..], &["lock", "name", "--lease-dir", text(&path)]] {
                let (code, said) = code(world, args).await?;
                assert!(code == Some(2) && said.contains(text(&path)), "{said}");
            }
        }
        Ok(())
    })
    .await
}

fn descriptors_in(dir: &Path) -> usize {
    let targets = fs::read_dir("/proc/self/fd").into_iter().flatten().flat_map(|entry| entry?.path().read_link());
    targets.filter(|target| target.starts_with(dir)).count()
}

#[tokio::test]
async fn a_process_keeps_no_file_of_a_lease_that_has_ended() -> TestResult {
    on_etcd(async |world| {
        let dir = tempdir()?;
        let builder = world.builder().ttl(LONG).lease_dir(dir.path());
        let without_close =
            move || Builder::new_current_thread().enable_all().build().unwrap().block_on(builder.open());
        let left = thread::spawn(without_close).join().expect("it opens")?.lease_id();
        assert_eq!(reap(world, dir.path(), &[]).await?, "");
        world.client().lease_revoke(left).await?;
        let closed = open(world, dir.path(), LONG).await?;
        until("the next session removes it", async || !file_of(dir.path(), left).exists()).await;
        closed.close().await?;
        drop(open(world, dir.path(), LONG).await?);
        equals("files and descriptors", (0, 0), async || (files(dir.path()).len(), descriptors_in(dir.path()))).await;
        Ok(())
    })
    .await
}

/// The work of a session may outlive its runtime.
#[tokio::test]
async fn a_process_keeps_the_file_of_a_lease_that_lives() -> TestResult {
    on_etcd(async |world| {
        let dir = tempdir()?;
        let leave = || {
            let builder = world.builder().ttl(LONG).lease_dir(dir.path());
            let open = move || Builder::new_current_thread().enable_all().build().unwrap().block_on(builder.open());
            thread::spawn(open).join().expect("it opens").map(|session| session.lease_id())
        };
        // The next session looks at them in this order.
        let [living, ended] = [leave()?, leave()?];
        world.client().lease_revoke(ended).await?;
        let _next = open(world, dir.path(), LONG).await?;
        until("it has looked at both", async || !file_of(dir.path(), ended).exists()).await;
        assert!(file_of(dir.path(), living).exists());
        world.client().lease_revoke(living).await?;
        Ok(())
    })
    .await
}

/// A snapshot of a volume has the same inodes on another device, and a clone of a machine has the same devices, too.
/// A test can make neither. So this pins the hash, on which all releases have to agree anyway.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_lease_is_bound_to_the_device_the_inode_and_the_boot_id() -> TestResult {
    use std::os::unix::fs::MetadataExt as _;

    on_etcd(async |world| {
        let dir = tempdir()?;
        let session = open(world, dir.path(), LONG).await?;
        let file = file_of(dir.path(), session.lease_id());
        let mut hash = hmac_sha256::Hash::new();
        hash.update(fs::read_to_string(&file)?.split_inclusive('\n').next().ok_or("no secret")?);
        hash.update(file.metadata()?.dev().to_be_bytes());
        hash.update(file.metadata()?.ino().to_be_bytes());
        hash.update(fs::read("/proc/sys/kernel/random/boot_id")?);
        assert_eq!(session.lease_id().cast_unsigned(), u64::from_be_bytes(hash.finalize()[..8].try_into()?) >> 1);
        Ok(())
    })
    .await
}

/// The kubelet signals the sidecar and kills the service at the same moment.
#[tokio::test]
async fn a_follower_looks_once_more_after_sigterm() -> TestResult {
    on_etcd(async |world| {
        let dir = tempdir()?;
        let mut follower = follow(world, dir.path())?;
        // A session that has just opened reaps its directory, too. Here that is left to the follower.
        let start = async |name| {
            let own = tempdir()?;
            let holder = Holder::start(world, own.path(), name).await?;
            fs::rename(file_of(own.path(), holder.lease), file_of(dir.path(), holder.lease))?;
            TestResult::Ok(holder)
        };
        let (mut first, mut last, mut living) = tokio::try_join!(start("first"), start("last"), start("living"))?;
        first.kill().await?;
        follower.says(&first.reaped("first")).await?;
        let begun = Instant::now();
        follower.signal("-TERM").await?;
        last.kill().await?;
        if begun.elapsed() > RECHECK_PERIOD {
            reap(world, dir.path(), &[]).await?;
        }
        follower.ends_with(143).await?;
        until("the last is reaped", async || !last.has_lease(world).await).await;
        living.kill().await?;
        assert_eq!(reap(world, dir.path(), &[]).await?, living.reaped("living"));
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_restart_on_a_full_disk_reaps_and_warns() -> TestResult {
    on_etcd(async |world| {
        let dir = tempdir()?;
        let on_small_disk = |script: &str| {
            let script = format!("mount -t tmpfs -o size=64k none $1 && cd $1 || exit; {script}");
            output(program(
                "unshare",
                world,
                &["--map-root-user", "--mount", "sh", "-c", &script, TENURE, text(dir.path())],
            ))
        };
        if !on_small_disk("true").await?.status.success() {
            crate::common::skip("cannot make namespaces");
            return Ok(());
        }
        // With the link, reaping frees no space.
        let lock = "$0 lock name --ttl=120s --lease-dir=. --";
        let script =
            format!("{lock} sh -c 'ln *.lease link; cat /dev/zero >log; kill -9 $PPID'; flock link true; {lock} true");
        let done = on_small_disk(&script).await?;
        assert!(done.status.success() && String::from_utf8_lossy(&done.stderr).contains("has no file"), "{done:?}");
        Ok(())
    })
    .await
}
