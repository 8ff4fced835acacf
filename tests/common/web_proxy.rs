//! Real nginx and HAProxy, each on a port of its own, and the guide's configurations for them.
#![allow(dead_code, reason = "each of its users needs a part of it")]

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{env, fs, io};

use rustix::process::{Pid, Signal, geteuid, kill_process};
use tempfile::TempDir;
use tenure::testing::Port;
use tokio::net::TcpStream;
use tokio::time::sleep;

use super::{get, skip, until};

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
    program: Program,
    /// Each reload of HAProxy adds one.
    processes: Vec<Process>,
    dir: TempDir,
    ports: Vec<Port>,
}

/// A process that ends when this is dropped.
struct Process {
    child: Child,
    ends_by: Signal,
}

/// A configuration that the guide prints for a proxy before etcd.
pub(crate) struct GuideBlock {
    /// For the message of a test.
    pub(crate) name: String,
    program: Program,
    text: &'static str,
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
            skip(&format!("{} is not installed (scripts/setup --all installs it)", self.name()));
        }
        is_missing
    }

    /// Debian puts both into a directory that only root has on the search path.
    fn path(self) -> Option<PathBuf> {
        let path = env::var_os("PATH").unwrap_or_default();
        let dirs = env::split_paths(&path).chain(["/usr/sbin".into()]);
        dirs.map(|dir| dir.join(self.name())).find(|program| program.is_file())
    }

    /// Returns the guide's blocks for this program. Says so if this machine cannot run one, and leaves it out.
    pub(crate) fn guide_blocks(self) -> Vec<GuideBlock> {
        if self.is_missing() {
            return Vec::new();
        }
        let page = include_str!("../../docs/guide/connecting.md");
        let fence = format!("```{}\n", self.name());
        assert!(page.contains(&fence), "the guide has no block for {}", self.name());
        let mut blocks = Vec::new();
        for (number, rest) in page.split(&fence).enumerate().skip(1) {
            let (text, _) = rest.split_once("```").expect("the block has an end");
            if is_stream(text) && stream_module().is_none() {
                skip("nginx lacks the module stream (scripts/setup --all installs it)");
                continue;
            }
            blocks.push(GuideBlock { name: format!("block {number} for {}", self.name()), program: self, text });
        }
        blocks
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

    /// Starts the program as one process, and returns when it listens. For nginx, `configuration` is the inside of the
    /// block `http`.
    pub(crate) async fn start(self, configuration: &str) -> io::Result<WebProxy> {
        let whole = match self {
            Self::Nginx => format!("master_process off; error_log stderr crit; events {{}} {}", in_http(configuration)),
            Self::Haproxy => configuration.to_owned(),
        };
        self.launch(&whole, Signal::KILL).await
    }

    async fn launch(self, configuration: &str, ends_by: Signal) -> io::Result<WebProxy> {
        let dir = tempfile::tempdir()?;
        let port = Port::reserve()?;
        let endpoint = port.address.to_string();
        let mut configuration = configuration.to_owned();
        // The port of a member can begin with the same digits.
        for end in [' ', ';', '\n'] {
            configuration = configuration.replace(&format!("{LISTEN}{end}"), &format!("{endpoint}{end}"));
        }
        fs::write(dir.path().join("configuration"), configuration)?;
        let mut process = Process { child: self.command(dir.path())?.spawn()?, ends_by };
        while TcpStream::connect(&endpoint).await.is_err() {
            if let Some(status) = process.child.try_wait()? {
                return Err(io::Error::other(format!("{} has ended: {status}", self.name())));
            }
            sleep(Duration::from_millis(10)).await;
        }
        Ok(WebProxy { endpoint, program: self, processes: vec![process], dir, ports: vec![port] })
    }

    fn command(self, dir: &Path) -> io::Result<Command> {
        let mut command = Command::new(self.path().ok_or(io::ErrorKind::NotFound)?);
        match self {
            Self::Nginx => {
                command.args(["-e", "stderr", "-g", "daemon off; pid pid;", "-c", "configuration", "-p"]).arg(dir)
            }
            Self::Haproxy => command.args(["-q", "-db", "-n", "200", "-f", "configuration"]),
        };
        command.current_dir(dir).stdin(Stdio::null());
        Ok(command)
    }
}

impl GuideBlock {
    pub(crate) fn spreads_requests(&self) -> bool {
        self.text.contains("grpc_pass")
    }

    /// Starts the proxy before these three members, and returns when it listens.
    pub(crate) async fn start(&self, members: &[String]) -> io::Result<WebProxy> {
        let mut block = self.text.to_owned();
        for (number, member) in (1..).zip(members) {
            block = block.replace(&format!("10.0.0.{number}:2379"), member);
        }
        assert!(!block.contains("10.0.0.") && block.contains(LISTEN), "{block}");
        match self.program {
            Program::Nginx => nginx_with_a_master(&block).await,
            Program::Haproxy => self.program.start(&block).await,
        }
    }
}

impl WebProxy {
    /// Reloads the configuration, and returns when a new process serves. nginx must come from a [`GuideBlock`].
    pub(crate) async fn reload(&mut self) -> io::Result<()> {
        let serving = Pid::from_child(&self.processes.last().expect("a proxy has a process").child);
        match self.program {
            Program::Nginx => {
                let retired = self.logged("gracefully shutting down");
                kill_process(serving, Signal::HUP)?;
                until("the old worker retires", async || self.logged("gracefully shutting down") > retired).await;
            }
            Program::Haproxy => {
                // Only the new process answers at this port, and only after it has told the old one to finish.
                let port = Port::reserve()?;
                let address = port.address.to_string();
                self.ports.push(port);
                let monitor =
                    format!("frontend new\n mode http\n timeout client 1m\n bind {address}\n monitor-uri /\n");
                fs::write(self.dir.path().join("monitor"), monitor)?;
                let mut command = self.program.command(self.dir.path())?;
                command.args(["-f", "monitor", "-sf", &serving.as_raw_nonzero().to_string()]);
                self.processes.push(Process { child: command.spawn()?, ends_by: Signal::KILL });
                until("the new process serves", async || get(&address, "/").await.is_ok()).await;
            }
        }
        Ok(())
    }

    /// Returns how often the log of nginx has this text.
    fn logged(&self, text: &str) -> usize {
        fs::read_to_string(self.dir.path().join("log")).expect("nginx has a log").matches(text).count()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The id of a process that was waited for may belong to another one.
        if let Ok(None) = self.child.try_wait() {
            let _ = kill_process(Pid::from_child(&self.child), self.ends_by);
            let _ = self.child.wait();
        }
    }
}

/// A reload needs a master process. That ends its workers at SIGTERM, whereas they would outlive its SIGKILL.
async fn nginx_with_a_master(block: &str) -> io::Result<WebProxy> {
    // By default, the workers of root belong to a user who cannot enter the directory.
    let user = if geteuid().is_root() { "user root;" } else { "" };
    let process = format!("{user} error_log log notice; events {{}}");
    let whole = if is_stream(block) {
        format!("{} {process} {block}", stream_module().ok_or(io::ErrorKind::NotFound)?)
    } else {
        format!("{process} {}", in_http(block))
    };
    let nginx = Program::Nginx.launch(&whole, Signal::TERM).await?;
    until("the master handles signals", async || nginx.logged("start worker process") > 0).await;
    Ok(nginx)
}

fn in_http(inside: &str) -> String {
    let kinds = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let temporary = kinds.map(|kind| format!("{kind}_temp_path .;")).concat();
    format!("http {{ access_log off; {temporary} {inside} }}")
}

fn is_stream(block: &str) -> bool {
    block.starts_with("stream {")
}

/// Returns the directive that loads nginx's module `stream`, which is empty if the module is built in.
fn stream_module() -> Option<String> {
    let built = Command::new(Program::Nginx.path()?).arg("-V").output().ok()?;
    let built = String::from_utf8_lossy(&built.stderr);
    if built.split_whitespace().any(|flag| flag == "--with-stream") {
        return Some(String::new());
    }
    let dir = built.split_whitespace().find_map(|flag| flag.strip_prefix("--modules-path="))?;
    let module = Path::new(dir).join("ngx_stream_module.so");
    module.is_file().then(|| format!("load_module {};", module.display()))
}
