//! What all members of a cluster have in common, and the time limits.

use std::ffi::OsString;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

/// How long a member may take to start or to stop, and a cluster to elect. Far beyond what a loaded machine needs.
pub(super) const MEMBER_TIMEOUT: Duration = Duration::from_secs(30);

/// How often a condition is checked.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Told where each member listens for its peers, says where they reach it.
pub(super) type Front<'a> = dyn FnMut(&[SocketAddr]) -> io::Result<Vec<SocketAddr>> + Send + 'a;

/// No proxy in front of a member.
pub(super) fn directly(peers: &[SocketAddr]) -> io::Result<Vec<SocketAddr>> {
    Ok(peers.into())
}

/// What the members of a cluster have in common.
pub(super) struct Plan<'a> {
    pub(super) binary: &'a Path,
    pub(super) dir: &'a Path,
    pub(super) cluster: &'a str,
    /// Of each member, the one for clients and the one for peers.
    pub(super) ports: &'a [(u16, u16)],
    /// Where the peers of each member reach it.
    pub(super) fronts: &'a [SocketAddr],
    pub(super) flags: &'a [&'a str],
}

impl Plan<'_> {
    pub(super) fn name(&self, index: usize) -> String {
        format!("{}-{index}", self.cluster)
    }

    pub(super) fn args(&self, index: usize) -> Vec<OsString> {
        let (client, peer) = self.ports[index];
        let url = |port| format!("http://127.0.0.1:{port}");
        let peers = self.fronts.iter().enumerate();
        let peers: Vec<_> = peers.map(|(index, front)| format!("{}=http://{front}", self.name(index))).collect();
        let flags = [
            ("--name", self.name(index)),
            ("--listen-client-urls", url(client)),
            ("--advertise-client-urls", url(client)),
            ("--listen-peer-urls", url(peer)),
            ("--initial-advertise-peer-urls", format!("http://{}", self.fronts[index])),
            ("--initial-cluster", peers.join(",")),
            ("--initial-cluster-state", "new".into()),
            ("--initial-cluster-token", self.cluster.into()),
            // The only logger since 3.5; before that, the only one that knows levels.
            ("--logger", "zap".into()),
            ("--log-level", "warn".into()),
        ];
        let mut args: Vec<OsString> = flags.into_iter().flat_map(|(flag, value)| [flag.into(), value.into()]).collect();
        args.extend(["--data-dir".into(), self.dir.join(format!("{index}.etcd")).into()]);
        // The data need not survive a crash of the machine, and a busy disk can take half a second for each write.
        args.push("--unsafe-no-fsync".into());
        // The passwords of tests are no secrets, and a login would take 60 ms of the processor's time.
        args.push("--bcrypt-cost=4".into());
        args.extend(self.flags.iter().map(Into::into));
        args
    }
}
