//! Clusters whose members change: they move to new addresses one by one, and new ones begin as learners.

use std::process::{Child, Command, Stdio};

use crate::common::port::Port;
use crate::common::{TestResult, get, soon, tools, until};
use tempfile::TempDir;
use tenure::etcd_client::{Client, ConnectOptions, MemberAddOptions};
use tenure::{Session, SessionBuilder};

/// A server of its own, which becomes a member.
struct Member {
    etcd: Child,
    address: String,
    peer: String,
    _dir: TempDir,
    _ports: [Port; 2],
}

/// The port.
fn name_of(peer: &str) -> &str {
    peer.rsplit(':').next().unwrap_or_default()
}

fn entry(peer: &str) -> String {
    format!("{}={peer}", name_of(peer))
}

impl Drop for Member {
    fn drop(&mut self) {
        let _ = self.etcd.kill();
        let _ = self.etcd.wait();
    }
}

impl Member {
    /// The only member of a new cluster.
    async fn first() -> TestResult<Self> {
        Self::spawn(Port::reserve()?, &[], "new")?.listens().await
    }

    /// Another member of the cluster to which `client` belongs.
    async fn join(client: &mut Client, others: &[&Self], options: MemberAddOptions) -> TestResult<Self> {
        let port = Port::reserve()?;
        let peer = format!("http://{}", port.address);
        // Before it has two members that know each other, etcd may call the cluster unhealthy.
        until("the member is added", async || {
            client.clone().member_add([peer.as_str()], Some(options.clone())).await.is_ok()
        })
        .await;
        Self::spawn(port, others, "existing")?.listens().await
    }

    fn spawn(for_peers: Port, others: &[&Self], state: &str) -> TestResult<Self> {
        let (dir, for_clients) = (tempfile::tempdir()?, Port::reserve()?);
        let (address, peer) = (for_clients.address.to_string(), &*format!("http://{}", for_peers.address));
        let cluster: Vec<_> = others.iter().map(|other| &*other.peer).chain([peer]).map(entry).collect();
        let url = format!("http://{address}");
        let mut command = Command::new(tools::etcd());
        command.current_dir(dir.path()).args([
            "--name",
            name_of(peer),
            "--data-dir=data",
            "--initial-cluster",
            &cluster.join(","),
        ]);
        command.args(["--listen-client-urls", &url, "--advertise-client-urls", &url, "--listen-peer-urls", peer]);
        command.args(["--initial-advertise-peer-urls", peer, "--initial-cluster-state", state]);
        let etcd = command.args(tools::QUICK).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        Ok(Self { etcd, address, peer: peer.to_owned(), _dir: dir, _ports: [for_clients, for_peers] })
    }

    /// Returns the member when it listens.
    async fn listens(mut self) -> TestResult<Self> {
        while self.etcd.try_wait()?.is_none() {
            if tokio::net::TcpStream::connect(&self.address).await.is_ok() {
                return Ok(self);
            }
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        Err("etcd does not start".into())
    }

    async fn client(&self, options: ConnectOptions) -> TestResult<Client> {
        Ok(Client::connect([&self.address], Some(options)).await?)
    }

    /// Whether somebody has asked this member for the members of the cluster.
    async fn has_told(&self) -> bool {
        let metrics = get(&self.address, "/metrics").await.unwrap_or_default();
        metrics.lines().any(|line| {
            let told = line.starts_with("grpc_server_handled_total{grpc_code=\"OK\",grpc_method=\"MemberList\"");
            told && !line.ends_with(" 0")
        })
    }
}

/// The session knows the first address only, at which nobody is any more in the end.
async fn moves(authentication: Authentication) -> TestResult {
    let (first, options) = (Member::first().await?, tenure::connect_options());
    let mut client = first.client(options.clone()).await?;
    let second = Member::join(&mut client, &[&first], MemberAddOptions::new()).await?;
    until("both members are there", async || client.clone().put("ready", "", None).await.is_ok()).await;
    let options = match authentication {
        Authentication::Off => options,
        Authentication::On => {
            client.user_add("root", "root", None).await?;
            client.role_add("root").await?;
            client.user_grant_role("root", "root").await?;
            client.auth_enable().await?;
            options.with_user("root", "root")
        }
    };
    let session = SessionBuilder::connect_with(&first.address, options.clone()).open().await?;
    let guard = session.mutex("name").lock().await?;
    until("the session knows the members", async || first.has_told().await).await;

    let mut client = second.client(options).await?;
    let members = client.member_list().await?;
    let is_first = |member: &&etcd_client::Member| member.peer_urls() == [first.peer.clone()];
    let id = members.members().iter().find(is_first).ok_or("it is a member")?.id();
    until("the member is removed", async || client.clone().member_remove(id).await.is_ok()).await;
    drop(first);

    soon("another lock", session.mutex("other").lock()).await?.unlock().await?;
    assert!(guard.is_valid());
    guard.unlock().await?;
    session.close().await?;
    Ok(())
}

enum Authentication {
    Off,
    On,
}

#[tokio::test]
async fn a_cluster_that_has_moved_is_found_again() -> TestResult {
    moves(Authentication::Off).await
}

#[tokio::test]
async fn a_cluster_that_has_moved_is_found_again_with_a_password() -> TestResult {
    moves(Authentication::On).await
}

/// A learner refuses faster than a voter answers.
#[tokio::test]
async fn a_learner_among_the_endpoints_fails_nothing() -> TestResult {
    let voter = Member::first().await?;
    let mut client = voter.client(tenure::connect_options()).await?;
    let learner = Member::join(&mut client, &[&voter], MemberAddOptions::new().with_is_learner()).await?;
    for _ in 0..20 {
        let session = Session::connect([&voter.address, &learner.address]).await?;
        for _ in 0..5 {
            session.client().put("key", "", None).await?;
        }
        session.close().await?;
    }
    Ok(())
}
