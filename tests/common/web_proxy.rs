//! Real nginx and HAProxy, each as one process on a port of its own.
#![allow(dead_code, reason = "each of its users needs a part of it")]

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use std::{env, fs, io};

use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::time::sleep;

use super::port::Port;

/// The address in a configuration that stands for the proxy's own.
pub(crate) const LISTEN: &str = "127.0.0.1:2379";

#[derive(Clone, Copy, Debug)]
pub(crate) enum Program {
    Nginx,
    Haproxy,
}

/// A proxy that ends when this is dropped.
pub(crate) struct WebProxy {
    pub(crate) endpoint: String,
    _process: Child,
    _dir: TempDir,
    _port: Port,
}

impl Program {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Nginx => "nginx",
            Self::Haproxy => "haproxy",
        }
    }

    /// Says that the test is skipped if the program is not installed.
    pub(crate) fn is_missing(self) -> bool {
        let is_missing = self.path().is_none();
        if is_missing {
            crate::common::skip(&format!("{} is not installed (scripts/setup --all installs it)", self.name()));
        }
        is_missing
    }

    /// Debian puts both into a directory that only root has on the search path.
    fn path(self) -> Option<PathBuf> {
        let path = env::var_os("PATH").unwrap_or_default();
        let dirs = env::split_paths(&path).chain(["/usr/sbin".into()]);
        dirs.map(|dir| dir.join(self.name())).find(|program| program.is_file())
    }

    /// Starts a proxy that speaks HTTP/2 on both sides, in front of one member.
    pub(crate) async fn before(self, member: &str) -> io::Result<WebProxy> {
        let configuration = match self {
            Self::Nginx => format!("server {{ listen {LISTEN} http2; location / {{ grpc_pass grpc://{member}; }} }}"),
            Self::Haproxy => format!(
                "listen etcd\n mode http\n bind {LISTEN} proto h2\n retries 0\n timeout connect 1s\n \
                 timeout client 1m\n timeout server 1m\n server member {member} proto h2\n"
            ),
        };
        self.start(&configuration).await
    }

    /// Starts the program, and returns when it listens. For nginx, `configuration` is the inside of the block `http`.
    pub(crate) async fn start(self, configuration: &str) -> io::Result<WebProxy> {
        let dir = tempfile::tempdir()?;
        let port = Port::reserve()?;
        let endpoint = port.address.to_string();
        let configuration = configuration.replace(LISTEN, &endpoint);
        let mut command = Command::new(self.path().ok_or(io::ErrorKind::NotFound)?);
        match self {
            Self::Nginx => {
                let kinds = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
                let temporary = kinds.map(|kind| format!("{kind}_temp_path .;")).concat();
                let process = "daemon off; master_process off; pid pid; error_log stderr crit; events {}";
                let whole = format!("{process} http {{ access_log off; {temporary} {configuration} }}");
                fs::write(dir.path().join("configuration"), whole)?;
                command.args(["-e", "stderr", "-c", "configuration", "-p"]).arg(dir.path());
            }
            Self::Haproxy => {
                fs::write(dir.path().join("configuration"), configuration)?;
                command.args(["-q", "-db", "-n", "200", "-f", "configuration"]);
            }
        }
        let mut process = command.current_dir(dir.path()).stdin(Stdio::null()).kill_on_drop(true).spawn()?;
        while TcpStream::connect(&endpoint).await.is_err() {
            if let Some(status) = process.try_wait()? {
                return Err(io::Error::other(format!("{} has ended: {status}", self.name())));
            }
            sleep(Duration::from_millis(10)).await;
        }
        Ok(WebProxy { endpoint, _process: process, _dir: dir, _port: port })
    }
}
