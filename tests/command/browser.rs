//! `tenure serve`, and a real browser for its page.

use std::io;
use std::net::SocketAddr;
use std::process::Stdio;

use crate::common::tools::{self, TENURE};
use crate::common::{LONG, TestResult, World, equals, soon};
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value, json};
use tempfile::TempDir;
use tenure::Session;
use tenure::testing::Port;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

/// `tenure serve` on a free port.
pub(crate) struct Server {
    pub(crate) child: Child,
    pub(crate) address: SocketAddr,
}

impl Server {
    pub(crate) async fn start(world: &World) -> TestResult<Self> {
        Self::below(world, "").await
    }

    pub(crate) async fn below(world: &World, prefix: &str) -> TestResult<Self> {
        let mut command = tools::command(TENURE);
        command.args(["--endpoints", &world.etcd.endpoints().join(","), "serve", "--listen", "127.0.0.1:0", prefix]);
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        let mut lines = BufReader::new(child.stdout.take().ok_or("it is piped")?).lines();
        let line = soon("the address", lines.next_line()).await?.ok_or("it has ended")?;
        let address = line.trim_start_matches("http://").trim_end_matches('/').parse()?;
        Ok(Self { child, address })
    }

    pub(crate) async fn get(&self, path: &str) -> TestResult<Reply> {
        Ok(request(self.address, "GET", path, "127.0.0.1", None).await?)
    }
}

pub(crate) struct Reply {
    pub(crate) head: String,
    pub(crate) body: String,
}

pub(crate) async fn request(
    address: SocketAddr,
    method: &str,
    path: &str,
    host: &str,
    body: Option<&Value>,
) -> io::Result<Reply> {
    let body = body.map(Value::to_string).unwrap_or_default();
    let mut stream = TcpStream::connect(address).await?;
    let head = format!(
        "{method} {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\nContent-Type: application/json\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(head.as_bytes()).await?;
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    let head = head.to_lowercase();
    // ChromeDriver keeps the connection open all the same.
    let length = head.lines().find_map(|line| line.strip_prefix("content-length:")?.trim().parse().ok());
    let mut body = vec![0; length.ok_or(io::ErrorKind::InvalidData)?];
    stream.read_exact(&mut body).await?;
    Ok(Reply { head, body: String::from_utf8_lossy(&body).into_owned() })
}

/// A headless browser, driven through ChromeDriver.
pub(crate) struct Browser {
    /// It leads a process group, which the browser is in.
    driver: Child,
    address: SocketAddr,
    session: String,
    /// For its temporary files, of which it leaves some.
    _dir: TempDir,
}

impl Browser {
    /// `None` where none is installed.
    pub(crate) async fn start() -> TestResult<Option<Self>> {
        let dir = tempfile::tempdir()?;
        let mut driver = Command::new("chromedriver");
        let port = Port::reserve()?;
        driver.env("TMPDIR", dir.path()).arg(format!("--port={}", port.address.port()));
        driver.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).process_group(0).kill_on_drop(true);
        let mut driver = match driver.spawn() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                crate::common::skip("chromedriver is not installed");
                return Ok(None);
            }
            driver => driver?,
        };
        let mut lines = BufReader::new(driver.stdout.take().ok_or("it is piped")?).lines();
        let mut line = async || soon("ChromeDriver", lines.next_line()).await;
        while !line().await?.ok_or("ChromeDriver has ended")?.contains("started successfully") {}
        tokio::spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
        let mut browser = Self { driver, address: port.address, session: String::new(), _dir: dir };
        let mut arguments = vec!["--headless", "--disable-gpu", "--disable-quic", "--no-first-run"];
        arguments.extend(["--disable-background-networking", "--disable-component-update", "--disable-sync"]);
        arguments.extend(["--window-size=1000,700", "--hide-scrollbars", "--no-proxy-server"]);
        // This address leads to the same server, but the browser does not trust it as it trusts localhost.
        arguments.push("--host-resolver-rules=MAP 0.0.0.0 127.0.0.1");
        if rustix::process::geteuid().is_root() {
            // As root Chromium does not start with its sandbox.
            arguments.push("--no-sandbox");
        }
        let options = json!({ "browserName": "chrome", "goog:chromeOptions": { "args": arguments } });
        let opened = browser.call("POST", "", &json!({ "capabilities": { "alwaysMatch": options } })).await?;
        browser.session = format!("/{}", opened["sessionId"].as_str().ok_or("it has an id")?);
        Ok(Some(browser))
    }

    pub(crate) async fn call(&self, method: &str, path: &str, body: &Value) -> TestResult<Value> {
        let path = format!("/session{}{path}", self.session);
        let reply = soon("the browser", request(self.address, method, &path, "127.0.0.1", Some(body))).await?;
        let mut reply: Value = serde_json::from_str(&reply.body)?;
        if reply["value"]["error"].is_string() {
            return Err(reply["value"].to_string().into());
        }
        Ok(reply["value"].take())
    }

    pub(crate) async fn open(&self, url: &str) -> TestResult {
        self.call("POST", "/url", &json!({ "url": url })).await?;
        Ok(())
    }

    /// What the script returns in the open page.
    pub(crate) async fn run(&self, script: &str) -> Value {
        let body = json!({ "script": script, "args": [] });
        self.call("POST", "/execute/sync", &body).await.unwrap_or_else(|error| panic!("{script}: {error}"))
    }

    /// Waits until the script returns `expected`.
    pub(crate) async fn sees(&self, script: &str, expected: Value) {
        equals(script, expected, async || self.run(script).await).await;
    }

    pub(crate) async fn close(self) -> TestResult {
        self.call("DELETE", "", &json!({})).await?;
        Ok(())
    }
}

/// The browser would outlive its driver if a test fails.
impl Drop for Browser {
    fn drop(&mut self) {
        if let Some(group) = self.driver.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

pub(crate) async fn session(world: &World, identity: &str) -> TestResult<Session> {
    Ok(world.builder().ttl(LONG).identity(identity).open().await?)
}

/// The cells of the table's row for a name, from the column "Held by" on.
pub(crate) fn holder_of(name: &str) -> String {
    format!(
        "const row = [...document.querySelectorAll('#overview tbody tr')].find(row => row.cells[0].textContent === {});
         return row ? [row.cells[1].textContent, row.cells[2].textContent, row.cells[5].textContent] : null;",
        json!(name)
    )
}

/// The first few cells of every row of a table.
pub(crate) fn cells_of(table: &str, count: usize) -> String {
    format!(
        "return [...document.querySelectorAll('{table} tbody tr')]
             .map(row => [...row.cells].slice(0, {count}).map(cell => cell.textContent));"
    )
}
