//! The options that several commands share.

use std::ffi::OsString;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::time::Duration;

use clap::{Args, ValueEnum};

/// Which names to list.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct Scope {
    /// Only names that begin with this.
    #[arg(default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,
    /// List every key that would block a lock, also if nobody waits. Use it if no other data is stored below the
    /// prefix.
    #[arg(long)]
    pub(crate) all: bool,
}

impl Scope {
    /// Returns whether all keys of `name` begin with the prefix.
    pub(crate) fn has(&self, name: &str) -> bool {
        name.starts_with(&self.prefix) || self.prefix.strip_suffix('/') == Some(name)
    }
}

/// How long to wait for the lock.
#[derive(Debug, Args)]
pub(crate) struct WaitOptions {
    /// Do not wait: if the lock is not free, return 124.
    #[arg(long = "try", conflicts_with = "timeout")]
    pub(crate) now: bool,
    /// Wait at most this long, then return 124: 3s, 500ms, 1m30s, or a number of seconds.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) timeout: Option<Duration>,
}

/// How to hold, and what to run meanwhile.
#[derive(Debug, Args)]
pub(crate) struct HoldOptions {
    /// The TTL of the lease: after a crash others wait this long. Whole seconds; with a command, 3s or more.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration)]
    pub(crate) ttl: Duration,
    /// The identity that others see in the queue [default: HOST:PID].
    #[arg(long)]
    pub(crate) identity: Option<String>,
    /// If the lease cannot be renewed: what to do a quarter of the TTL before the deadline. SIGKILL follows in any
    /// case.
    #[arg(long, value_enum, default_value_t = OnJeopardy::Term)]
    pub(crate) on_jeopardy: OnJeopardy,
    /// What to do if somebody asks to release the lock with `tenure revoke`.
    #[arg(long, value_enum, default_value_t = OnRevocation::Ignore)]
    pub(crate) on_revocation: OnRevocation,
    /// Kill CMD and its processes this long after they were told to end; 0 for never. Without it, only processes that
    /// outlive CMD are killed, after 30s, or up to 40s if CMD has failed, and none after a signal to `tenure`.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) kill_after: Option<Duration>,
    /// Print nothing about a long wait, a skipped slot, an ignored variable, or what a failed CMD has left, unless
    /// `tenure` has to end it. For cron, which mails all output.
    #[arg(long)]
    pub(crate) quiet: bool,
    /// The command to run while the lock is held.
    #[arg(last = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnJeopardy {
    /// Send SIGTERM, so that the command can end cleanly.
    Term,
    /// Do nothing: etcd may come back in time.
    Ignore,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnRevocation {
    /// Send SIGTERM to the command; without a command, release the lock.
    Term,
    /// Only print who asks, and why.
    Ignore,
}

/// Reads a number of seconds, or numbers with units in either case.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    if let Ok(seconds) = text.parse() {
        return Ok(Duration::from_secs(seconds));
    }
    if let Ok(seconds) = text.parse() {
        return Duration::try_from_secs_f64(seconds).map_err(|error| error.to_string());
    }
    if text.split(|letter: char| !letter.is_alphabetic()).any(|unit| unit == "M") {
        return Err("`M` can mean minutes or months: write `m` for minutes, or `d` for days".to_owned());
    }
    humantime::parse_duration(&text.to_lowercase()).map_err(|error| error.to_string())
}

/// Reads how long something is kept. There `M` means months, if it is the only unit.
pub(crate) fn long_duration(text: &str) -> Result<Duration, String> {
    let is_months = text.strip_suffix('M').is_some_and(|number| !number.contains(char::is_alphabetic));
    if is_months { humantime::parse_duration(text).map_err(|error| error.to_string()) } else { duration(text) }
}

/// Reads an address to listen on. Of the addresses of a name, it prefers IPv4, which every client of `localhost` tries.
pub(crate) fn listen_address(text: &str) -> Result<SocketAddr, String> {
    let addresses = text.to_socket_addrs().map_err(|error| format!("{error}: write HOST:PORT"))?;
    addresses.min_by_key(SocketAddr::is_ipv6).ok_or_else(|| "the name has no address".to_owned())
}

/// Checks a namespace by the rules of the crate.
pub(crate) fn namespace(text: &str) -> Result<String, &'static str> {
    let is_valid = text.is_empty() || (text.ends_with('/') && !text.starts_with('~'));
    is_valid.then(|| text.to_owned()).ok_or("it must end with a slash, and a leading `~` is reserved")
}
