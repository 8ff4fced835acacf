//! An operator who rewinds etcd's history: puts an older snapshot back, or deletes the data.

use std::assert_matches;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use tenure::Loss;
use tenure::etcd_client::Client;
use tenure::testing::Etcd;

use super::{TestResult, secured, tools};

/// Which cluster etcd says it is once its history was rewound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cluster {
    /// The same, as with the flags that it was first started with.
    Same,
    /// Another, as with a new `--initial-cluster-token`, which etcd's manual asks for.
    Other,
}

/// What etcd stored at one time.
#[derive(Debug)]
pub(crate) struct Snapshot {
    file: PathBuf,
    /// Of each member, its name and where its peers reach it.
    members: Vec<(String, String)>,
}

impl Snapshot {
    pub(crate) async fn save(etcd: &Etcd) -> TestResult<Self> {
        Self::save_by(secured::admin(&secured::endpoints(etcd)[..1]).await?, etcd).await
    }

    pub(crate) async fn save_by(mut root: Client, etcd: &Etcd) -> TestResult<Self> {
        let found = root.member_list().await?;
        let mut members: Vec<_> =
            found.members().iter().map(|member| (member.name().to_owned(), member.peer_urls()[0].clone())).collect();
        // The names end with the members' numbers.
        members.sort_unstable();
        let file = etcd.dir().join(format!("{}.snapshot", fastrand::u64(..)));
        let mut parts = root.snapshot().await?;
        let mut saved = fs::File::create(&file)?;
        while let Some(part) = parts.message().await? {
            saved.write_all(part.blob())?;
        }
        Ok(Self { file, members })
    }

    /// Returns the same data, for the members of another cluster.
    pub(crate) async fn moved_to(self, etcd: &Etcd) -> TestResult<Self> {
        Ok(Self { file: self.file, ..Self::save(etcd).await? })
    }

    /// Kills all members and starts them with what was stored then.
    pub(crate) async fn restore(&self, etcd: &Etcd, cluster: Cluster) -> TestResult {
        self.restore_with(etcd, cluster, &[]).await
    }

    /// The same with further flags for `snapshot restore`.
    pub(crate) async fn restore_with(&self, etcd: &Etcd, cluster: Cluster, flags: &[&str]) -> TestResult {
        let token = etcd.dir().file_name().expect("it has a name").to_string_lossy().into_owned();
        let token = if cluster == Cluster::Same { token } else { format!("{token}-{}", fastrand::u64(..)) };
        let all: Vec<_> = self.members.iter().map(|(name, peer)| format!("{name}={peer}")).collect();
        delete_data(etcd)?;
        for (index, (name, peer)) in self.members.iter().enumerate() {
            let restore = ["snapshot", "restore", text(&self.file), "--data-dir", text(&data(etcd, index))]
                .map(str::to_owned)
                .into_iter()
                .chain(["--name", name, "--initial-advertise-peer-urls", peer].map(str::to_owned))
                .chain(["--initial-cluster", &all.join(","), "--initial-cluster-token", &token].map(str::to_owned));
            let restore: Vec<_> = restore.collect();
            run(
                &tools::etcdutl(),
                &restore.iter().map(String::as_str).chain(flags.iter().copied()).collect::<Vec<_>>(),
            )
            .await?;
        }
        start(etcd).await
    }
}

/// Kills all members and starts them with nothing, as `docker compose down -v` and `up` do.
pub(crate) async fn wipe(etcd: &Etcd) -> TestResult {
    delete_data(etcd)?;
    start(etcd).await
}

/// Fails unless `loss` is what a session may report after [`wipe`]. The lease is gone, too, and a busy etcd can take
/// more than half a second to show why. `tests/timing/rewind.rs` demands the exact reason.
#[track_caller]
pub(crate) fn assert_wiped(loss: Loss) {
    assert_matches!(loss, Loss::Rewound | Loss::Revoked);
}

fn delete_data(etcd: &Etcd) -> TestResult {
    for member in 0..etcd.endpoints().len() {
        // It may be down already.
        let _ = etcd.kill(member);
        fs::remove_dir_all(data(etcd, member))?;
    }
    Ok(())
}

async fn start(etcd: &Etcd) -> TestResult {
    for member in 0..etcd.endpoints().len() {
        etcd.restart(member).await?;
    }
    Ok(())
}

fn data(etcd: &Etcd, member: usize) -> PathBuf {
    etcd.dir().join(format!("{member}.etcd"))
}

fn text(path: &Path) -> &str {
    path.to_str().expect("the directory of a test is text")
}

async fn run(tool: &str, args: &[&str]) -> TestResult {
    let mut command = tools::command(tool);
    let output = command.args(args).env("ETCDCTL_API", "3").stdin(Stdio::null()).kill_on_drop(true).output().await?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("{tool} {args:?}: {}", String::from_utf8_lossy(&output.stderr)).into())
}
