//! A program that needs its child in order to drain, as Terraform needs its providers, keeps it below `tini -s`.
#![cfg(target_os = "linux")]

use tokio::process::Command;

use crate::common::command::tenure;
use crate::common::proxy::Mode;
use crate::common::{TestResult, World, on_etcd, skip, until};
use crate::fleet::forget_all;
use crate::processes::{PATIENT, Script, lives, signal};

/// After SIGTERM, it waits for its child, and can save its state only if the child finishes. A second SIGTERM ends
/// that wait.
const PROGRAM: &str = r#"
    trap 'trap : TERM; echo draining; if wait $!; then echo saved; else echo lost; fi; exit 0' TERM
    echo $$
    exec 3<&0
    sh -c "$CHILD" <&3 &
    read word"#;

/// It dies of SIGTERM, and finishes its work at SIGUSR1.
const CHILD: &str = "trap 'exit 0' USR1; echo $$; read word";

const PLAIN: &str = r#"exec sh -c "$PROGRAM""#;
const PLAIN_IN_A_SCRIPT: &str = r#"sh -c "$PROGRAM"; echo next step"#;
const TINI_BEFORE_THE_SCRIPT: &str = r#"exec tini -s -- sh -c 'sh -c "$PROGRAM"; echo next step'"#;
const TINI: &str = r#"exec tini -s -- sh -c "$PROGRAM""#;
const TINI_IN_A_SCRIPT: &str = r#"tini -s -- sh -c "$PROGRAM"; echo next step"#;

async fn skips() -> bool {
    let is_missing = Command::new("tini").arg("--version").output().await.is_err();
    if is_missing {
        skip("there is no tini");
    }
    is_missing
}

/// `tenure lock` with the program and its child, which both run.
struct Run {
    script: Script,
    program: String,
    child: String,
}

impl Run {
    async fn start(world: &World, arguments: &str, command: &str) -> TestResult<Self> {
        let mut lock = tenure(world, &["lock"]);
        lock.args(arguments.split(' ')).args(PATIENT.split(' ')).env("PROGRAM", PROGRAM).env("CHILD", CHILD);
        let mut script = Script::start(lock, command)?;
        let program = script.running.line().await?;
        let child = script.running.line().await?;
        Ok(Self { script, program, child })
    }

    async fn drains(&mut self) -> TestResult {
        assert_eq!(self.script.running.line().await?, "draining");
        Ok(())
    }

    fn is_dead(&self) -> bool {
        !lives(&self.program) && !lives(&self.child)
    }

    /// Checks that the program has had no time for another word.
    async fn was_killed(mut self) -> TestResult {
        self.script.running.ends_with(125).await?;
        assert_eq!(self.script.running.lines.next_line().await?, None);
        Ok(())
    }
}

#[tokio::test]
async fn without_tini_directly_before_it_a_program_loses_its_child_at_sigterm() -> TestResult {
    if skips().await {
        return Ok(());
    }
    on_etcd(async |world: &World| {
        for (command, code) in [(PLAIN, 0), (PLAIN_IN_A_SCRIPT, 143), (TINI_BEFORE_THE_SCRIPT, 143)] {
            let mut run = Run::start(world, "--ttl=120s name", command).await?;
            run.script.running.signal("-TERM").await?;
            run.drains().await?;
            assert_eq!(run.script.running.line().await?, "lost", "{command}");
            assert!(!lives(&run.child), "{command}");
            run.script.running.ends_with(code).await?;
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn with_tini_directly_before_it_a_program_drains_under_the_lock() -> TestResult {
    if skips().await {
        return Ok(());
    }
    on_etcd(async |world: &World| {
        for (command, code) in [(TINI, 0), (TINI_IN_A_SCRIPT, 143)] {
            let mut run = Run::start(world, "--ttl=120s name", command).await?;
            run.script.running.signal("-TERM").await?;
            run.drains().await?;
            if command == TINI_IN_A_SCRIPT {
                // The script has died, and `tenure` has looked at what is left.
                run.script.note("until its other processes have ended").await?;
            }
            assert_eq!(world.keys("name/").await.len(), 1, "{command}");
            assert!(lives(&run.child), "{command}");
            signal("-USR1", &run.child).await?;
            assert_eq!(run.script.running.line().await?, "saved", "{command}");
            run.script.running.ends_with(code).await?;
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn below_tini_a_program_and_its_child_are_killed_after_a_loss() -> TestResult {
    if skips().await {
        return Ok(());
    }
    on_etcd(async |world: &World| {
        for command in [TINI, TINI_IN_A_SCRIPT] {
            let run = Run::start(world, "--ttl=120s name", command).await?;
            let key = world.keys("name/").await.pop().ok_or("it holds")?;
            world.client().delete(key, None).await?;
            until("both have ended", async || run.is_dead()).await;
            run.was_killed().await?;
        }
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "long: waits for a lease to expire"]
async fn below_tini_a_program_that_still_drains_is_killed_before_its_lease_expires() -> TestResult {
    if skips().await {
        return Ok(());
    }
    on_etcd(async |world: &World| {
        let cut_off = async |name: &str, command: &str| {
            let detour = world.detour()?;
            let arguments = format!("--ttl=10s --endpoints={} {name}", detour.endpoint);
            let mut run = Run::start(world, &arguments, command).await?;
            detour.link.set(Mode::Freeze);
            run.drains().await?;
            until("the lease has expired", async || world.keys(name).await.is_empty()).await;
            assert!(run.is_dead(), "it works beside the next holder: {command}");
            detour.link.set(Mode::Pass);
            run.was_killed().await
        };
        tokio::try_join!(cut_off("alone", TINI), cut_off("script", TINI_IN_A_SCRIPT))?;
        forget_all(world).await
    })
    .await
}
