//! Runs `etcdctl`.

use super::command::Running;
use super::{TestResult, World, tools};

/// A running `etcdctl`, which says on a line that it holds.
pub(crate) struct Etcdctl {
    pub(crate) running: Running,
}

impl Etcdctl {
    pub(crate) fn run(world: &World, args: &[&str]) -> TestResult<Self> {
        let mut command = tools::command(tools::etcdctl());
        command.arg("--endpoints").arg(world.etcd.endpoints().join(",")).args(args);
        command.env("ETCDCTL_API", "3").kill_on_drop(true);
        Ok(Self { running: Running::start(command)? })
    }

    /// What it prints next.
    pub(crate) async fn line(&mut self) -> TestResult<String> {
        self.running.line().await
    }

    /// Ends it as a user does, with Ctrl-C.
    pub(crate) async fn interrupt(mut self) -> TestResult {
        self.running.signal("-INT").await?;
        self.running.ends_with(0).await
    }
}
