//! The variables of `etcdctl` that have no flag here.
//!
//! People use one environment for both tools, and it says whom to talk to and how. So each variable is honoured, or
//! named in a message. That includes those that `etcdctl` gets in the future.

use std::env;
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{ArgMatches, Command};

use crate::failure::{Failure, UNREACHABLE, USAGE};
use crate::options::duration;

const INSECURE_TRANSPORT: &str = "ETCDCTL_INSECURE_TRANSPORT";
const SKIP_TLS_VERIFY: &str = "ETCDCTL_INSECURE_SKIP_TLS_VERIFY";
const INSECURE_DISCOVERY: &str = "ETCDCTL_INSECURE_DISCOVERY";
const DISCOVERY_SRV: &str = "ETCDCTL_DISCOVERY_SRV";
const KEEPALIVE_TIME: &str = "ETCDCTL_KEEPALIVE_TIME";
const KEEPALIVE_TIMEOUT: &str = "ETCDCTL_KEEPALIVE_TIMEOUT";

const HONOURED: [&str; 5] =
    [INSECURE_TRANSPORT, SKIP_TLS_VERIFY, INSECURE_DISCOVERY, KEEPALIVE_TIME, KEEPALIVE_TIMEOUT];

/// These concern only the commands and the output of `etcdctl` itself.
const HARMLESS: [&str; 6] = [
    "ETCDCTL_API",
    "ETCDCTL_DEBUG",
    "ETCDCTL_HEX",
    "ETCDCTL_WRITE_OUT",
    "ETCDCTL_WATCH_KEY",
    "ETCDCTL_WATCH_RANGE_END",
];

/// The time between two pings, as in [`tenure::connect_options`]. etcd closes a connection that is pinged more often.
const PING_INTERVAL: Duration = Duration::from_secs(5);

/// The time for the answer to a ping, as in [`tenure::connect_options`].
const PING_TIMEOUT: Duration = Duration::from_secs(6);

/// What the variables say.
#[derive(Clone, Debug, Default)]
pub(crate) struct Variables {
    /// An endpoint without a scheme gets TLS, even without any certificate.
    pub(crate) wants_tls: bool,
    /// The user has asked not to verify the server's certificate. It is verified all the same.
    skips_verification: bool,
    pub(crate) ping_period: Duration,
    pub(crate) ping_limit: Duration,
}

impl Variables {
    pub(crate) fn read(arguments: &ArgMatches) -> Result<Self, Failure> {
        let discovers = value(DISCOVERY_SRV).is_some();
        if discovers && arguments.value_source("endpoints") == Some(ValueSource::DefaultValue) {
            let way_out = "name the members in --endpoints or ETCDCTL_ENDPOINTS";
            return Err(Failure::new(USAGE, format_args!("{DISCOVERY_SRV} is not supported: {way_out}")));
        }
        let secure_transport = parsed(INSECURE_TRANSPORT, boolean)? == Some(false);
        let secure_discovery = discovers && parsed(INSECURE_DISCOVERY, boolean)? == Some(false);
        let skips_verification = parsed(SKIP_TLS_VERIFY, boolean)? == Some(true);
        Ok(Self {
            wants_tls: secure_transport || secure_discovery || skips_verification,
            skips_verification,
            ping_period: parsed(KEEPALIVE_TIME, ping_time)?.unwrap_or_default().max(PING_INTERVAL),
            ping_limit: parsed(KEEPALIVE_TIMEOUT, ping_time)?.filter(|limit| !limit.is_zero()).unwrap_or(PING_TIMEOUT),
        })
    }

    /// Names a variable that can be the reason why `etcdctl` connects, and this command does not.
    pub(crate) fn explain(&self, mut failure: Failure) -> Failure {
        if self.skips_verification && failure.code == UNREACHABLE {
            failure.message += &format!("; {SKIP_TLS_VERIFY} turns TLS on, but `tenure` always verifies the server");
        }
        failure
    }
}

/// Returns a message for each variable that is set and has no effect. It has no value in it, because that may be
/// secret.
pub(crate) fn ignored(command: &Command) -> Vec<String> {
    let has_flag = |name: &str| command.get_arguments().any(|flag| flag.get_env().is_some_and(|its| its == name));
    let is_known = |name: &str| has_flag(name) || HONOURED.contains(&name) || HARMLESS.contains(&name);
    let names = env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let ignored = names.filter(|name| name.starts_with("ETCDCTL_") && value(name).is_some() && !is_known(name));
    ignored.map(|name| format!("{name} is not supported, and is ignored{}", advice(&name))).collect()
}

fn advice(name: &str) -> &'static str {
    match name {
        DISCOVERY_SRV => ": only the given endpoints are used",
        "ETCDCTL_AUTH_JWT_TOKEN" => ": log in with ETCDCTL_USER, or with a client certificate",
        _ => "",
    }
}

/// An empty variable counts as unset.
fn value(name: &str) -> Option<String> {
    env::var_os(name).filter(|value| !value.is_empty()).map(|value| value.to_string_lossy().into_owned())
}

fn parsed<T>(name: &str, parse: fn(&str) -> Result<T, String>) -> Result<Option<T>, Failure> {
    let Some(text) = value(name) else { return Ok(None) };
    parse(&text).map(Some).map_err(|why| Failure::new(USAGE, format_args!("{name}={text}: {why}")))
}

/// The connection adds this to the present time, and panics if that overflows.
fn ping_time(text: &str) -> Result<Duration, String> {
    let time = duration(text)?;
    if time > Duration::from_secs(u32::MAX.into()) { Err("it must be below 136 years".to_owned()) } else { Ok(time) }
}

/// As Go reads it.
fn boolean(text: &str) -> Result<bool, String> {
    match &*text.to_lowercase() {
        "1" | "t" | "true" => Ok(true),
        "0" | "f" | "false" => Ok(false),
        _ => Err("write `true` or `false`".to_owned()),
    }
}
