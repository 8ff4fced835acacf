//! Certificates that are replaced while sessions and commands run, as cert-manager does it every few weeks or hours.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};
use std::{fs, io};

use super::secure::{Authority, Secure};
use crate::common::command::Running;
use crate::common::log::Log;
use crate::common::tools::{self, TENURE};
use crate::common::{TestResult, get, soon, until};
use tenure::etcd_client::{Certificate, ConnectOptions, Identity, TlsOptions};
use tenure::{Guard, SessionBuilder};

/// The server trusts clients of this authority, and then of the other one.
const TRUST: [&[&str]; 2] =
    [&["--client-cert-auth", "--trusted-ca-file=ca.pem"], &["--client-cert-auth", "--trusted-ca-file=next-ca.pem"]];

fn options(dir: &Path) -> io::Result<ConnectOptions> {
    let read = |file| fs::read(dir.join(file));
    let identity = Identity::from_pem(read("client.pem")?, read("client.key")?);
    let tls = TlsOptions::new().ca_certificate(Certificate::from_pem(read("ca.pem")?)).identity(identity);
    Ok(tenure::connect_options().with_tls(tls))
}

/// A command that prints lines, with the certificates of `etcd`.
fn command(etcd: &Secure, args: &[&str]) -> TestResult<Running> {
    let mut command = tools::command(TENURE);
    command.current_dir(etcd.dir.path()).args(["--endpoints", &format!("https://{}", etcd.address)]);
    command.args(["--cacert=ca.pem", "--cert=client.pem", "--key=client.key"]).args(args);
    command.stdin(Stdio::null()).kill_on_drop(true);
    Running::start(command)
}

/// Waits until the lease of `guard` is renewed after `since`, when it was to last for `remaining`.
async fn is_renewed(guard: &Guard, since: Instant, remaining: Duration) {
    until("renewed", async || {
        assert!(guard.is_valid(), "the hold is lost");
        since.elapsed() + guard.deadline().remaining() > remaining + Duration::from_millis(100)
    })
    .await;
}

#[tokio::test]
async fn a_replaced_certificate_is_used_for_the_next_connection() -> TestResult {
    let mut etcd = Secure::start("127.0.0.1", TRUST[0], |_| ()).await?;
    let (endpoint, dir) = (format!("https://{}", etcd.address), etcd.dir.path().to_owned());
    let connect = |dir: PathBuf| SessionBuilder::connect_with_fn(&endpoint, move || options(&dir));
    let session = connect(dir.clone()).open().await?;
    let isolated = connect(dir.clone()).isolated_thread().open().await?;
    let (guard, kept) = (session.mutex("a").lock().await?, isolated.mutex("b").lock().await?);
    let mut observer = command(&etcd, &["observe", "leader"])?;
    assert_eq!(observer.line().await?, "vacant leader");
    let mut server = command(&etcd, &["serve", "--listen", "127.0.0.1:0"])?;
    let page = server.line().await?;

    let mut since = (Instant::now(), Duration::ZERO, Duration::ZERO);
    etcd.restart(TRUST[1], || {
        since = (Instant::now(), guard.deadline().remaining(), kept.deadline().remaining());
        Authority::new(&dir, "next-ca")?.sign("client", "client", |_| ())
    })
    .await?;

    is_renewed(&guard, since.0, since.1).await;
    is_renewed(&kept, since.0, since.2).await;
    let term = soon("a term", session.election("leader").campaign("here")).await?;
    let line = observer.line().await?;
    assert!(line.ends_with(": here"), "{line}");
    let address = page.trim_start_matches("http://").trim_end_matches('/').to_owned();
    until("the page shows the leader", async || {
        get(&address, "/api/queues").await.is_ok_and(|page| page.contains("\"leader\""))
    })
    .await;
    term.resign().await?;
    guard.unlock().await?;
    kept.unlock().await?;
    session.close().await?;
    isolated.close().await?;
    Ok(())
}

/// Whoever replaces both files does it one after the other.
#[tokio::test]
async fn a_certificate_without_its_key_is_not_used() -> TestResult {
    let log = Log::default();
    let _logging = tracing::subscriber::set_default(tracing_subscriber::fmt().with_writer(log.clone()).finish());
    let mut etcd = Secure::start("127.0.0.1", TRUST[0], |_| ()).await?;
    let (endpoint, dir) = (format!("https://{}", etcd.address), etcd.dir.path().to_owned());
    let files = dir.clone();
    let session = SessionBuilder::connect_with_fn(&endpoint, move || options(&files)).open().await?;
    etcd.restart(TRUST[0], || {
        let key = fs::read(dir.join("client.key"))?;
        Authority::new(&dir, "next-ca")?.sign("client", "client", |_| ())?;
        Ok(fs::write(dir.join("client.key"), key)?)
    })
    .await?;
    soon("a lock", session.mutex("a").lock()).await?.unlock().await?;
    session.close().await?;
    let log = String::from_utf8(log.0.lock().unwrap().clone())?;
    assert!(log.lines().any(|line| line.contains("the last valid ones are used") && line.contains("key")), "{log}");
    Ok(())
}
