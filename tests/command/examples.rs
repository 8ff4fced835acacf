//! Every example runs as it is, and `docs/examples.md` lists it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::OnceLock;
use std::{env, fs};

use crate::common::command::Running;
use crate::common::tools::{self, TENURE};
use crate::common::{LIMIT, TestResult, soon, until};
use futures_util::{TryStreamExt as _, stream};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tenure::testing::{Etcd, Port};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::Command;
use tokio::time::timeout;

/// They go on until they are stopped, or need an etcd: each has a test of its own. `failover` measures time, so
/// CI runs it alone, by `scripts/demo`.
const APART: [&str; 6] = ["failover", "leader", "nightly", "ready", "service", "within"];

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// What `cargo test` has built already, unless this file is run alone.
fn built() -> PathBuf {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    let build = || {
        let mut cargo = std::process::Command::new(env!("CARGO"));
        // `cargo test` sets these for this program. Build scripts of dependencies watch them, and would run again.
        let is_of_package = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
        for (name, _) in env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_of_package)) {
            cargo.env_remove(name);
        }
        let built = cargo.args(["build", "--quiet", "--examples", "--profile=test"]).current_dir(ROOT).status();
        assert!(built.expect("cargo is there").success());
        Path::new(TENURE).with_file_name("examples")
    };
    BUILT.get_or_init(build).clone()
}

/// The names of all examples.
fn all() -> BTreeSet<String> {
    let files = fs::read_dir(Path::new(ROOT).join("examples")).expect("the examples are there");
    let names = files.map(|file| file.expect("it can be read").path().file_stem().expect("a name").to_owned());
    names.map(|name| name.into_string().expect("text")).filter(|name| name != "common" && name != "demo").collect()
}

fn command(example: &str) -> Command {
    let mut command = tools::command(built().join(example));
    command.current_dir(ROOT).env_remove("ETCD_ENDPOINTS").stdin(Stdio::null()).stdout(Stdio::piped());
    command.env_remove("RUST_LOG").kill_on_drop(true);
    command
}

#[tokio::test]
#[ignore = "needs the examples built"]
async fn every_example_that_ends_by_itself_succeeds() -> TestResult {
    let port = Port::reserve()?;
    let run = async |example: String| {
        let mut command = command(&example);
        if example == "metrics" {
            // Something else may use its own port.
            command.arg(port.address.to_string());
        }
        let output = timeout(LIMIT, command.output()).await??;
        assert!(output.status.success(), "{example}: {}", String::from_utf8_lossy(&output.stderr));
        assert!(!output.stdout.is_empty(), "{example} shows nothing");
        Ok(())
    };
    let examples = all().into_iter().filter(|name| !APART.contains(&name.as_str()));
    stream::iter(examples.map(Ok)).try_for_each_concurrent(3, &run).await
}

#[test]
fn the_page_of_examples_lists_every_example() -> TestResult {
    let page = fs::read_to_string(Path::new(ROOT).join("docs/examples.md"))?;
    for example in all() {
        assert!(page.contains(&format!("| `{example}` |")), "{example} is not on the page of examples");
    }
    Ok(())
}

/// Asks it to end, as a supervisor does, and returns what it says to that.
async fn stop(mut example: Running) -> TestResult<Vec<String>> {
    signal(example.child.id().ok_or("it has ended")?, Signal::TERM)?;
    let mut lines = Vec::new();
    while let Some(line) = timeout(LIMIT, example.lines.next_line()).await?? {
        lines.push(line);
    }
    let status = timeout(LIMIT, example.child.wait()).await??;
    assert!(status.success(), "{status}: {lines:?}");
    Ok(lines)
}

fn signal(process: u32, signal: Signal) -> TestResult {
    let pid = Pid::from_raw(i32::try_from(process)?).ok_or("no process")?;
    Ok(kill_process(pid, signal)?)
}

#[tokio::test]
#[ignore = "needs the examples built"]
async fn the_leader_leads_and_resigns_when_it_is_stopped() -> TestResult {
    let mut leader = Running::start(command("leader"))?;
    while !leader.line().await?.contains("leading with token") {}
    let last = stop(leader).await?;
    assert!(last.iter().any(|line| line.ends_with("no longer leading")), "{last:?}");
    Ok(())
}

/// A loss drops the work, so its last line does not run.
#[tokio::test]
#[ignore = "needs the examples built"]
async fn the_leader_and_the_service_clean_up_after_a_loss() -> TestResult {
    let etcd = Etcd::start().await?;
    let session = etcd.session(LIMIT).await?;
    let mut service = command("service");
    service.args(["--listen", "127.0.0.1:0"]).env("ETCDCTL_ENDPOINTS", etcd.endpoints().join(","));
    for (command, name) in [(command_on(&etcd, "leader"), "examples/leader"), (service, "examples/service")] {
        let mut replica = Running::start(command)?;
        while !replica.line().await?.contains("leading with token") {}
        let election = session.election(name);
        election.force_release(election.leader().await?.ok_or("nobody leads")?.token()).await?;
        loop {
            let line = replica.line().await?;
            assert!(!line.contains("leading with token"), "{name} leads again, and has not cleaned up");
            if line.ends_with("no longer leading") {
                break;
            }
        }
    }
    Ok(())
}

fn command_on(etcd: &Etcd, example: &str) -> Command {
    let mut command = command(example);
    command.env("ETCD_ENDPOINTS", &etcd.endpoints()[0]);
    command
}

#[tokio::test]
#[ignore = "needs the examples built"]
async fn the_nightly_job_makes_up_for_the_last_night_and_ends_when_it_is_stopped() -> TestResult {
    let etcd = Etcd::start().await?;
    let mut nightly = Running::start(command_on(&etcd, "nightly"))?;
    while !nightly.line().await?.contains("sending the report") {}
    stop(nightly).await.map(drop)
}

/// A clock that was once ahead leaves such a cursor. Each night until then would do nothing, and succeed.
#[tokio::test]
#[ignore = "needs the examples built"]
async fn the_nightly_job_fails_if_its_cursor_is_in_the_future() -> TestResult {
    let etcd = Etcd::start().await?;
    let today = std::time::UNIX_EPOCH.elapsed()?.as_secs() / (24 * 3_600);
    etcd.client().await?.put("report-cursor", (today + 30).to_string(), None).await?;
    let mut nightly = Running::start(command_on(&etcd, "nightly"))?;
    while !nightly.line().await?.contains("set the key report-cursor to the last day that was really reported") {}
    stop(nightly).await.map(drop)
}

#[tokio::test]
#[ignore = "needs the examples built"]
async fn the_nightly_job_does_each_day_since_its_cursor_oldest_first() -> TestResult {
    let etcd = Etcd::start().await?;
    let today = std::time::UNIX_EPOCH.elapsed()?.as_secs() / (24 * 3_600);
    let client = etcd.client().await?;
    client.clone().put("report-cursor", (today - 3).to_string(), None).await?;
    let mut nightly = Running::start(command_on(&etcd, "nightly"))?;
    for day in today - 2..=today {
        let mut line = String::new();
        while !line.contains("sending the report") {
            line = nightly.line().await?;
        }
        assert!(line.contains(&format!("day {day},")), "{line}");
    }
    let cursor =
        async || client.clone().get("report-cursor", None).await.unwrap().kvs()[0].value_str().unwrap().parse();
    until("the cursor has moved", async || cursor().await.is_ok_and(|day: u64| day >= today)).await;
    stop(nightly).await.map(drop)
}

#[tokio::test]
#[ignore = "needs the examples built"]
async fn the_lock_within_three_seconds_works_or_fails_with_the_reason() -> TestResult {
    let (etcd, frozen) = tokio::try_join!(Etcd::start(), Etcd::start())?;
    let within = async |etcd| TestResult::Ok(timeout(LIMIT, command_on(etcd, "within").output()).await??);
    let free = within(&etcd).await?;
    assert!(free.status.success() && free.stdout.ends_with(b"reindexing\n"), "{free:?}");

    let _guard = etcd.session(LIMIT).await?.mutex("jobs/reindex").lock().await?;
    frozen.pause(0)?;
    let (held, silent) = tokio::try_join!(within(&etcd), within(&frozen))?;
    for (output, reason) in [(held, "not free"), (silent, "etcd does not answer")] {
        assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains(reason), "{output:?}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs the examples built"]
async fn leader_and_follower_are_ready_and_the_follower_takes_over() -> TestResult {
    let etcd = Etcd::start().await?;
    let election = etcd.session(LIMIT).await?.election("scheduler");
    let mut replicas = Vec::new();
    for index in 0..2 {
        let mut ready = command_on(&etcd, "ready");
        ready.arg("127.0.0.1:0");
        replicas.push(Running::start(ready)?);
        until("it is a candidate", async || election.candidates().await.is_ok_and(|all| all.len() > index)).await;
        let answer = crate::common::get(str::from_utf8(election.candidates().await?[index].value())?, "/ready").await?;
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    }
    for mut replica in replicas {
        while !replica.line().await?.contains("leading with token") {}
        stop(replica).await?;
    }
    Ok(())
}

/// Every write to stdout and stderr fails, so `println!` panics.
#[cfg(target_os = "linux")]
fn on_a_full_disk(etcd: &Etcd, example: &str) -> TestResult<Command> {
    let mut command = command_on(etcd, example);
    command.stdout(fs::File::create("/dev/full")?).stderr(fs::File::create("/dev/full")?);
    Ok(command)
}

#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "needs the examples built"]
async fn leaders_go_on_with_their_log_on_a_full_disk() -> TestResult {
    let etcd = Etcd::start().await?;
    let session = etcd.session(LIMIT).await?;
    for (example, name, args) in [
        ("ready", "scheduler", &["127.0.0.1:0"][..]),
        ("leader", "examples/leader", &[]),
        ("service", "examples/service", &["--listen", "127.0.0.1:0"]),
    ] {
        let mut command = on_a_full_disk(&etcd, example)?;
        let mut replica = command.args(args).env("ETCDCTL_ENDPOINTS", etcd.endpoints().join(",")).spawn()?;
        let election = session.election(name);
        let leads = async || election.leader().await.is_ok_and(|leader| leader.is_some());
        let two_terms = async {
            until("it leads", leads).await;
            election.force_release(election.leader().await?.ok_or("it has resigned")?.token()).await?;
            until("it leads again", leads).await;
            TestResult::Ok(())
        };
        tokio::select! {
            status = replica.wait() => panic!("{example} has ended: {status:?}"),
            led = two_terms => led?,
        }
        signal(replica.id().ok_or("it has ended")?, Signal::TERM)?;
        assert!(soon("it ends", replica.wait()).await?.success(), "{example}");
    }
    Ok(())
}

#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "needs the examples built"]
async fn jobs_succeed_with_their_log_on_a_full_disk() -> TestResult {
    let etcd = Etcd::start().await?;
    for example in ["within", "cron"] {
        assert!(soon(example, on_a_full_disk(&etcd, example)?.status()).await?.success(), "{example}");
    }

    let viewer = tenure::Viewer::new(etcd.client().await?);
    let _nightly = on_a_full_disk(&etcd, "nightly")?.spawn()?;
    let has_succeeded = async || matches!(viewer.job("report").await, Ok(Some(job)) if job.succeeded().is_some());
    until("the report is sent", has_succeeded).await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs the examples built"]
async fn the_log_follows_its_variable_and_names_it_if_it_is_invalid() -> TestResult {
    let etcd = Etcd::start().await?;
    for (filter, is_invalid) in [("warn", false), ("tenure=loud", true)] {
        let output = soon("it ends", command_on(&etcd, "within").env("RUST_LOG", filter).output()).await?;
        assert!(output.status.success(), "{output:?}");
        let log = String::from_utf8(output.stdout)?;
        assert_eq!(log.contains("RUST_LOG is invalid"), is_invalid, "{filter}: {log}");
        assert_eq!(log.contains("reindexing"), is_invalid, "{filter}: {log}");
    }
    Ok(())
}

#[test]
fn the_examples_set_up_their_log_as_the_guide_does() -> TestResult {
    let page = fs::read_to_string(Path::new(ROOT).join("docs/guide/observability.md"))?;
    let block = page.split("```").find_map(|block| block.strip_prefix("rust")).ok_or("no block")?;
    for file in ["common/log.rs", "nightly.rs", "ready.rs", "within.rs"] {
        let source = fs::read_to_string(Path::new(ROOT).join("examples").join(file))?;
        for line in block.lines() {
            assert!(source.contains(line), "{file} lacks {line}");
        }
    }
    Ok(())
}

/// The status and the body of an HTTP resource.
async fn get(url: &str) -> TestResult<(u16, Value)> {
    let rest = url.strip_prefix("http://").ok_or("another scheme")?;
    let (address, path) = rest.split_once('/').ok_or("no path")?;
    let mut stream = TcpStream::connect(address).await?;
    stream
        .write_all(format!("GET /{path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n").as_bytes())
        .await?;
    let mut reply = String::new();
    stream.read_to_string(&mut reply).await?;
    let status = reply.split(' ').nth(1).ok_or("no status")?.parse()?;
    let (_, body) = reply.split_once("\r\n\r\n").ok_or("no body")?;
    Ok((status, serde_json::from_str(body)?))
}

/// In a pod, a service listens on all addresses. Others reach it at the address of the pod.
#[tokio::test]
#[ignore = "needs the examples built"]
async fn the_service_announces_the_address_at_which_others_reach_it() -> TestResult {
    let etcd = Etcd::start().await?;
    let mut service = command("service");
    service.args(["--listen", "127.0.0.1:0", "--advertise", "10.0.0.7:8080"]);
    service.env("ETCDCTL_ENDPOINTS", etcd.endpoints().join(","));
    let mut service = Running::start(service)?;
    let url = loop {
        if let Some((_, url)) = service.line().await?.split_once("listening on ") {
            break format!("{url}/leader");
        }
    };
    let announced = async || get(&url).await.is_ok_and(|(_, body)| body["leader"] == "10.0.0.7:8080");
    until("it leads", announced).await;
    stop(service).await?;
    Ok(())
}

/// With each of these, `etcdctl` uses TLS. The service must not send its password in clear text instead.
#[tokio::test]
#[ignore = "needs the examples built"]
async fn the_service_refuses_a_variable_that_it_would_ignore() -> TestResult {
    let etcd = Etcd::start().await?;
    for (name, value) in [("ETCDCTL_INSECURE_TRANSPORT", "false"), ("ETCDCTL_CERT", "client.pem")] {
        let mut service = command("service");
        service.args(["--listen", "127.0.0.1:0"]).env("ETCDCTL_ENDPOINTS", etcd.endpoints().join(",")).env(name, value);
        let ended = soon("it ends", service.output()).await?;
        let said = String::from_utf8(ended.stderr)?;
        assert!(!ended.status.success() && said.contains(name), "{said}");
    }
    Ok(())
}

/// What an operator sees with curl: one leader, known to all, and another one after it was killed.
#[tokio::test]
#[ignore = "needs the examples built"]
async fn three_replicas_of_the_service_have_one_leader_though_it_is_killed() -> TestResult {
    let mut service = command("service");
    service.args(["--replicas", "3", "--port", "0"]);
    let mut service = Running::start(service)?;
    // A replica to a line: `replica N (process PID): curl URL/ready URL/leader`
    let mut replicas = Vec::new();
    for _ in 0..3 {
        let line = service.line().await?;
        let process: u32 =
            line.split(['(', ')']).nth(1).and_then(|s| s.strip_prefix("process ")).ok_or("no pid")?.parse()?;
        let url = line.split(' ').find_map(|word| word.strip_suffix("/ready")).ok_or("no address")?.to_owned();
        replicas.push((process, url));
    }

    let leaders = async |replicas: &[(u32, String)]| {
        let mut leaders = Vec::new();
        for (_, url) in replicas {
            leaders.push(get(&format!("{url}/leader")).await.ok());
        }
        leaders
    };
    let agreed = async |replicas: &[(u32, String)]| {
        let leaders: Option<Vec<_>> = leaders(replicas).await.into_iter().collect();
        let leaders: Vec<_> = leaders?.into_iter().map(|(status, body)| (status == 200).then_some(body)).collect();
        let leaders: Vec<Value> = leaders.into_iter().collect::<Option<_>>()?;
        let same = leaders.iter().all(|body| body["leader"] == leaders[0]["leader"]);
        let certain = leaders.iter().filter(|body| body["certain_for_seconds"].as_f64() > Some(0.0)).count();
        (same && certain == 1).then(|| leaders[0]["leader"].as_str().map(str::to_owned)).flatten()
    };
    until("one leads, it is certain of it, and all know it", async || agreed(&replicas).await.is_some()).await;
    for (_, url) in &replicas {
        assert_eq!(get(&format!("{url}/ready")).await?.0, 200);
    }

    let first = agreed(&replicas).await.ok_or("nobody leads")?;
    let killed = replicas.iter().position(|(_, url)| url.ends_with(&first)).ok_or("a stranger leads")?;
    let (process, _) = replicas.remove(killed);
    signal(process, Signal::KILL)?;
    until("another one leads", async || agreed(&replicas).await.is_some_and(|leader| leader != first)).await;

    let last = stop(service).await?;
    assert_eq!(last.iter().filter(|line| line.ends_with("has left")).count(), 2, "{last:?}");
    Ok(())
}
