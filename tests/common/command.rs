//! Runs the command `tenure`, and programs that call it.

use std::process::Stdio;

use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

use super::tools::{self, TENURE};
use super::{TestResult, World, exit_code, soon};

/// A program whose variables lead to the etcd of `world`.
pub(crate) fn program(program: &str, world: &World, args: &[&str]) -> Command {
    let mut command = as_from_a_terminal(program);
    command.env("ETCDCTL_API", "3").env("ETCDCTL_ENDPOINTS", world.etcd.endpoints().join(","));
    command.args(args).stdin(Stdio::null()).kill_on_drop(true);
    command
}

pub(crate) fn tenure(world: &World, args: &[&str]) -> Command {
    program(TENURE, world, args)
}

/// A program that ends by Ctrl-C, though whoever runs the tests has that ignored, as shells have it in the background.
fn as_from_a_terminal(program: &str) -> Command {
    if !cfg!(target_os = "linux") {
        return tools::command(program);
    }
    let mut command = tools::command("env");
    command.args(["--default-signal=INT,QUIT,TERM,HUP", program]);
    command
}

/// A process that goes on, and what it prints.
pub(crate) struct Running {
    pub(crate) child: Child,
    pub(crate) lines: Lines<BufReader<ChildStdout>>,
}

impl Running {
    pub(crate) fn start(mut command: Command) -> TestResult<Self> {
        let mut child = command.stdout(Stdio::piped()).spawn()?;
        let lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();
        Ok(Self { child, lines })
    }

    /// Reads on until a line ends with `text`.
    pub(crate) async fn says(&mut self, text: &str) -> TestResult {
        while !self.line().await?.ends_with(text) {}
        Ok(())
    }

    pub(crate) async fn line(&mut self) -> TestResult<String> {
        let line = soon("it says something", self.lines.next_line()).await?;
        Ok(line.ok_or("it ended")?)
    }

    pub(crate) async fn signal(&self, signal: &str) -> TestResult {
        let pid = self.child.id().ok_or("it ended")?.to_string();
        assert!(Command::new("kill").args([signal, &pid]).status().await?.success());
        Ok(())
    }

    pub(crate) async fn ends_with(&mut self, code: i32) -> TestResult {
        assert_eq!(exit_code(soon("it ends", self.child.wait()).await?), Some(code));
        Ok(())
    }
}
