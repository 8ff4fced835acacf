//! The programs that are measured. All have the same interface.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

/// The bare requests, by Tenure's client.
pub const FLOOR: &str = "floor";
/// A queue of the bare requests.
pub const RING: &str = "ring";
pub const TENURE: &str = "tenure";
/// Another build of Tenure.
pub const BASELINE: &str = "baseline";
/// Tenure with direct hand-over.
pub const DIRECT: &str = "direct";
/// Go's `client/v3/concurrency`.
pub const GO: &str = "go-concurrency";
/// Redis' Redlock.
const REDIS: &str = "rslock";

pub struct Contenders {
    ours: PathBuf,
    peers: Vec<(String, PathBuf)>,
    /// Who cannot be had here, and why.
    pub missing: Vec<(String, String)>,
}

impl Contenders {
    pub fn find(list: Option<&Path>, baseline: Option<PathBuf>) -> Result<Self> {
        let ours = env::current_exe()?.with_file_name("contender");
        let mut peers = Vec::new();
        let mut missing = Vec::new();
        if let Some(program) = baseline {
            ensure!(program.is_file(), "the baseline {} is no file", program.display());
            peers.push((BASELINE.to_owned(), program));
        }
        let list = list.map(|list| fs::read_to_string(list).with_context(|| format!("cannot read {}", list.display())));
        for line in list.transpose()?.unwrap_or_default().lines() {
            let (name, program) = line.split_once(' ').with_context(|| format!("`{line}` names no program"))?;
            match program.strip_prefix("- ") {
                Some(reason) => missing.push((name.to_owned(), reason.to_owned())),
                None => peers.push((name.to_owned(), PathBuf::from(program))),
            }
        }
        Ok(Self { ours, peers, missing })
    }

    /// Names, in the order in which they run and are shown.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        [FLOOR, RING, TENURE, DIRECT].into_iter().chain(self.peers.iter().map(|(name, _)| name.as_str()))
    }

    /// The other libraries that use etcd.
    pub fn on_etcd(&self) -> impl Iterator<Item = &str> {
        self.peers.iter().map(|(name, _)| name.as_str()).filter(|name| ![BASELINE, REDIS].contains(name))
    }

    /// No target compares with Redis.
    pub fn leave_out_redis(&mut self) {
        self.peers.retain(|(name, _)| name != REDIS);
    }

    pub fn program(&self, name: &str) -> &Path {
        let peer = self.peers.iter().find(|(peer, _)| peer == name);
        peer.map_or(&self.ours, |(_, program)| program)
    }

    pub fn has(&self, name: &str) -> bool {
        self.names().any(|known| known == name)
    }
}
