//! Members of etcd that join and leave a cluster.

use std::process::{Child, Command, Stdio};

use tempfile::TempDir;
use tenure::etcd_client::{Client, ConnectOptions, MemberAddOptions};
use tenure::testing::Port;

use super::{TestResult, get, tools, until};

/// A server of its own, which becomes a member.
pub(crate) struct Member {
    etcd: Child,
    pub(crate) address: String,
    peer: String,
    _dir: TempDir,
    _ports: Ports,
}

/// Where a member will listen.
pub(crate) struct Ports {
    pub(crate) for_clients: Port,
    for_peers: Port,
}

impl Ports {
    pub(crate) fn reserve() -> TestResult<Self> {
        Ok(Self { for_clients: Port::reserve()?, for_peers: Port::reserve()? })
    }
}

/// The port.
fn name_of(peer: &str) -> &str {
    peer.rsplit(':').next().unwrap_or_default()
}

fn entry(peer: &str) -> String {
    format!("{}={peer}", name_of(peer))
}

/// Returns how often the server at `address` has told the members of its cluster.
pub(crate) async fn lists_told(address: &str) -> Option<u32> {
    let metrics = get(address, "/metrics").await.ok()?;
    let series = "grpc_server_handled_total{grpc_code=\"OK\",grpc_method=\"MemberList\"";
    metrics.lines().find(|line| line.starts_with(series))?.rsplit(' ').next()?.parse().ok()
}

impl Drop for Member {
    fn drop(&mut self) {
        let _ = self.etcd.kill();
        let _ = self.etcd.wait();
    }
}

impl Member {
    /// The only member of a new cluster.
    pub(crate) async fn first() -> TestResult<Self> {
        Self::spawn(Ports::reserve()?, &[], &[])?.listens().await
    }

    /// The same, with these flags in place of the usual ones.
    pub(crate) async fn first_with(flags: &[&str]) -> TestResult<Self> {
        Self::spawn(Ports::reserve()?, &[], flags)?.listens().await
    }

    /// Another member of the cluster to which `client` belongs.
    pub(crate) async fn join(client: &mut Client, others: &[&Self], options: MemberAddOptions) -> TestResult<Self> {
        Self::join_at(Ports::reserve()?, client, others, options).await
    }

    /// The same, at an address that clients can know beforehand.
    pub(crate) async fn join_at(
        ports: Ports,
        client: &mut Client,
        others: &[&Self],
        options: MemberAddOptions,
    ) -> TestResult<Self> {
        let peer = format!("http://{}", ports.for_peers.address);
        // A member of etcd 3.4 exits if it joins earlier.
        for other in others {
            let is_decided = |version: String| version.contains(r#""etcdcluster":"3."#);
            until("the cluster has a version", async || get(&other.address, "/version").await.is_ok_and(is_decided))
                .await;
        }
        // Before it has two members that know each other, etcd may call the cluster unhealthy.
        until("the member is added", async || {
            client.clone().member_add([peer.as_str()], Some(options.clone())).await.is_ok()
        })
        .await;
        Self::spawn(ports, others, &["--initial-cluster-state=existing"])?.listens().await
    }

    fn spawn(ports: Ports, others: &[&Self], flags: &[&str]) -> TestResult<Self> {
        let dir = tempfile::tempdir()?;
        let (address, peer) = (ports.for_clients.address.to_string(), &*format!("http://{}", ports.for_peers.address));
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
        command.args(["--initial-advertise-peer-urls", peer]).args(flags);
        let etcd = command.args(tools::QUICK).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        Ok(Self { etcd, address, peer: peer.to_owned(), _dir: dir, _ports: ports })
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

    pub(crate) async fn client(&self, options: ConnectOptions) -> TestResult<Client> {
        Ok(Client::connect([&self.address], Some(options)).await?)
    }

    /// Waits until this member has told the members of its cluster so often.
    pub(crate) async fn has_told(&self, times: u32) {
        until("the client knows the members", async || lists_told(&self.address).await >= Some(times)).await;
    }

    /// Removes this member from the cluster to which `client` belongs.
    pub(crate) async fn leave(self, client: &Client) -> TestResult {
        let members = client.clone().member_list().await?;
        let is_this = |member: &&etcd_client::Member| member.peer_urls() == [self.peer.clone()];
        let id = members.members().iter().find(is_this).ok_or("it is a member")?.id();
        until("the member is removed", async || client.clone().member_remove(id).await.is_ok()).await;
        Ok(())
    }
}
