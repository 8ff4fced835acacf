//! The programs that tests start: the command, and etcd's own in the version that is tested.
#![allow(dead_code, reason = "each of its users needs a part of it")]

use std::env;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use tokio::process::Command;

pub(crate) const TENURE: &str = env!("CARGO_BIN_EXE_tenure");

/// For servers that a test starts by itself, as `testing::Etcd` has them: neither a busy disk nor a login holds them
/// up.
pub(crate) const QUICK: [&str; 2] = ["--unsafe-no-fsync", "--bcrypt-cost=4"];

/// A program without the variables that whoever runs the tests has set for an etcd of their own.
pub(crate) fn command(program: impl AsRef<OsStr>) -> Command {
    let of_tenure = ["TENURE_LEASE_DIR", "TENURE_NAMESPACE", "TENURE_PASSWORD_FILE"];
    let is_setting = |name: &str| name.starts_with("ETCDCTL_") || of_tenure.contains(&name);
    let mut command = Command::new(program);
    for (name, _) in env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_setting)) {
        command.env_remove(name);
    }
    command.envs(super::secured::variables());
    command
}

/// The server: the one that `TENURE_ETCD` names, or the first on the search path.
pub(crate) fn etcd() -> String {
    let named = env::var("TENURE_ETCD").ok().filter(|named| !named.is_empty()).map(PathBuf::from);
    let path = env::var_os("PATH").unwrap_or_default();
    let found = || env::split_paths(&path).map(|dir| dir.join("etcd")).find(|etcd| etcd.is_file());
    named.or_else(found).map_or_else(|| "etcd".into(), |etcd| etcd.display().to_string())
}

pub(crate) fn etcdctl() -> String {
    beside_etcd("etcdctl").unwrap_or_else(|| "etcdctl".into())
}

/// What restores snapshots. `etcdctl` could until 3.5.
pub(crate) fn etcdutl() -> String {
    beside_etcd("etcdutl").unwrap_or_else(etcdctl)
}

fn beside_etcd(name: &str) -> Option<String> {
    let tool = Path::new(&etcd()).with_file_name(name);
    tool.is_file().then(|| tool.display().to_string())
}
