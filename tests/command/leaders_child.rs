//! A script that a leader starts as the guide says never runs beside the next leader's. The leader has to be a process,
//! so the test starts this program again as a service.
#![cfg(target_os = "linux")]

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use std::{env, thread};

use block_macro::block;
use futures_util::future::try_join_all;
use tempfile::{NamedTempFile, TempDir};
use tenure::SessionBuilder;
use tokio_util::sync::CancellationToken;

use crate::common::command::Running;
use crate::common::proxy::Mode;
use crate::common::tools::{self, TENURE};
use crate::common::{TestResult, World, equals, on_etcd};
use crate::fleet::forget_all;

/// Only the service has these variables.
const ENDPOINTS: &str = "SERVICE_ENDPOINTS";
const NAMESPACE: &str = "SERVICE_NAMESPACE";

#[derive(Clone, Copy, Debug)]
enum End {
    Sigterm,
    Sigkill,
    Panic,
    Cut,
}

/// Runs the script in each term. SIGTERM shuts the service down, and SIGUSR1 makes its work panic.
async fn serve(endpoints: &str, namespace: &str) -> TestResult {
    let shutdown = CancellationToken::new();
    block!(elections, 2);
    let work = async |_term| {
        let mut fault = signal(SignalKind::user_defined1()).unwrap();
        let script = async {
            block!(elections, 6);
            status
        };
        tokio::select! {
            status = script => println!("script: {status:?}"),
            _ = fault.recv() => panic!("as the test has asked"),
        }
    };
    let builder = SessionBuilder::connect(endpoints).namespace(namespace);
    let session = builder.patience(Duration::from_secs(60)).open().await?;
    let ran = session.election("scheduler").run("", shutdown, work).await;
    session.close().await?;
    Ok(ran?)
}

struct Service {
    running: Running,
    /// The script ends when this is removed.
    dir: TempDir,
}

impl Service {
    fn start(endpoints: &str, namespace: &str, witness: &Path) -> TestResult<Self> {
        let dir = tempfile::tempdir()?;
        symlink(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/command/leaders_child.sh"), dir.path().join("script"))?;
        symlink(witness, dir.path().join("witness"))?;
        symlink(TENURE, dir.path().join("tenure"))?;

        let mut service = tools::command(env::current_exe()?);
        service.args(["--ignored", "--nocapture", "--exact", thread::current().name().ok_or("the test has no name")?]);
        service.env(ENDPOINTS, endpoints).env(NAMESPACE, namespace);
        service.env("PATH", format!("{}:{}", dir.path().display(), env::var("PATH")?));
        // Many processes start at once.
        service.env("ETCDCTL_DIAL_TIMEOUT", "60s");
        service.current_dir(&dir).stderr(Stdio::null()).kill_on_drop(true);
        Ok(Self { running: Running::start(service)?, dir })
    }

    /// Returns what the script has found at its start. Skips the lines of the test harness.
    async fn verdict(&mut self) -> TestResult<String> {
        loop {
            if let Some((_, verdict)) = self.running.line().await?.split_once("script: ") {
                return Ok(verdict.to_owned());
            }
        }
    }
}

/// Ends the first leader's term. Returns the verdict of the second leader's script.
async fn fail_over(world: &World, end: End) -> TestResult<String> {
    let namespace = format!("{end:?}/");
    let two_queue_for = async |name| {
        equals(name, 2, async || world.keys(&format!("{namespace}{name}/")).await.len()).await;
    };
    let witness = NamedTempFile::new()?;
    let detour = world.detour()?;
    let mut first = Service::start(&detour.endpoint, &namespace, witness.path())?;
    assert_eq!(first.verdict().await?, "alone");
    let mut second = Service::start(&world.etcd.endpoints()[0], &namespace, witness.path())?;
    two_queue_for("scheduler").await;

    match end {
        End::Sigterm => first.running.signal("-TERM").await?,
        End::Panic => first.running.signal("-USR1").await?,
        End::Cut => detour.link.set(Mode::Cut),
        End::Sigkill => {
            first.running.signal("-KILL").await?;
            // The old script goes on under its lock, so the new one has to wait for it.
            tokio::select! {
                verdict = second.verdict() => return Ok(format!("{} without a wait", verdict?)),
                () = two_queue_for("scheduler-script") => first.dir.close()?,
            }
        }
    }
    let verdict = second.verdict().await?;
    second.running.signal("-TERM").await?;
    second.running.ends_with(0).await?;
    Ok(verdict)
}

#[tokio::test]
#[ignore = "long"]
async fn the_scripts_of_two_leaders_never_overlap() -> TestResult {
    if let Ok(endpoints) = env::var(ENDPOINTS) {
        return serve(&endpoints, &env::var(NAMESPACE)?).await;
    }
    on_etcd(async |world| {
        let ends = [End::Sigterm, End::Sigkill, End::Panic, End::Cut];
        let verdicts = try_join_all(ends.map(|end| fail_over(world, end))).await?;
        assert_eq!(verdicts, ["alone"; 4], "after {ends:?}");
        forget_all(world).await
    })
    .await
}
