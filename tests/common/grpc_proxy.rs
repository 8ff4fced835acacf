//! etcd's own `grpc-proxy`.
#![allow(dead_code, reason = "each of its users needs a part of it")]

use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tenure::testing::Port;
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::time::sleep;

use super::tools;

/// Why secured runs go without it.
pub(crate) const NO_PASSWORDS: &str = "with authentication, etcd's grpc-proxy renews no lease";

/// A proxy in front of an etcd. It ends when this is dropped.
pub(crate) struct GrpcProxy {
    pub(crate) endpoint: String,
    process: Child,
    _port: Port,
}

impl GrpcProxy {
    /// Starts a proxy in `dir`, and returns when it listens.
    pub(crate) async fn start(members: &[String], dir: &Path) -> io::Result<Self> {
        let port = Port::reserve()?;
        let endpoint = port.address.to_string();
        let process = Self::spawn(members, dir, &endpoint)?;
        let mut proxy = Self { endpoint, process, _port: port };
        proxy.listens().await?;
        Ok(proxy)
    }

    fn spawn(members: &[String], dir: &Path, endpoint: &str) -> io::Result<Child> {
        let mut command = Command::new(tools::etcd());
        command.args(["grpc-proxy", "start", "--endpoints", &members.join(","), "--listen-addr", endpoint]);
        // Since 3.5.30 it ends without it.
        command.args(["--advertise-client-url", endpoint]);
        command.current_dir(dir).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command.kill_on_drop(true).spawn()
    }

    /// Kills the proxy, and starts it again at the same address after `pause`.
    pub(crate) async fn restart(&mut self, members: &[String], dir: &Path, pause: Duration) -> io::Result<()> {
        self.process.kill().await?;
        sleep(pause).await;
        self.process = Self::spawn(members, dir, &self.endpoint)?;
        self.listens().await
    }

    async fn listens(&mut self) -> io::Result<()> {
        while TcpStream::connect(&self.endpoint).await.is_err() {
            if let Some(status) = self.process.try_wait()? {
                return Err(io::Error::other(format!("the proxy has ended: {status}")));
            }
            sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }
}
