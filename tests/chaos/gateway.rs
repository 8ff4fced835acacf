//! etcd's own `gateway`, which forwards connections to a cluster.

use std::io;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal};
use tenure::testing::Port;
use tokio::net::TcpStream;
use tokio::time::sleep;

use crate::tools;

/// A gateway in front of an etcd. It ends when this is dropped.
pub(crate) struct Gateway {
    pub(crate) endpoint: String,
    process: Child,
    _port: Port,
}

impl Gateway {
    /// Starts a gateway, and returns when it listens.
    pub(crate) async fn start(members: &[String], dir: &Path) -> io::Result<Self> {
        let port = Port::reserve()?;
        let endpoint = port.address.to_string();
        let mut command = Command::new(tools::etcd());
        command.args(["gateway", "start", "--endpoints", &members.join(","), "--listen-addr", &endpoint]);
        // By default it does not try a member again for a minute.
        command.args(["--retry-delay", "500ms"]);
        command.current_dir(dir).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut gateway = Self { process: command.spawn()?, endpoint, _port: port };
        while TcpStream::connect(&gateway.endpoint).await.is_err() {
            if let Some(status) = gateway.process.try_wait()? {
                return Err(io::Error::other(format!("the gateway has ended: {status}")));
            }
            sleep(Duration::from_millis(10)).await;
        }
        Ok(gateway)
    }

    /// Freezes the gateway. It keeps its connections.
    pub(crate) fn pause(&self) -> io::Result<()> {
        self.signal(Signal::STOP)
    }

    pub(crate) fn resume(&self) -> io::Result<()> {
        self.signal(Signal::CONT)
    }

    fn signal(&self, signal: Signal) -> io::Result<()> {
        Ok(rustix::process::kill_process(Pid::from_child(&self.process), signal)?)
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
