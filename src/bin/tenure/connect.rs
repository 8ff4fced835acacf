//! Connects, with the flags and variables that the user has set.

use std::io;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tenure::etcd_client::{Client, ConnectOptions, Error, TlsOptions};
use tenure::{Direct, Session, SessionBuilder};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use crate::args::Common;
use crate::failure::{Failure, UNREACHABLE, USAGE};
use crate::files;
use crate::process::terminal;

/// How often a request may fail. A connection can break under it, and an election takes a moment.
const MAX_REQUEST_TRIES: u32 = 5;

/// A client, which connects with its first call. With a password, it logs in at once.
pub(crate) async fn client(common: &Common) -> Result<Client, Failure> {
    tenure::connect_client(&common.endpoints, options(common).await?).await.map_err(|error| failure(common, error))
}

/// Sends a request that changes nothing, and repeats it if that may help. If an answer takes long, the request is sent
/// again meanwhile, because a member may hang. `limit` is for all tries together.
pub(crate) async fn answer<T>(
    endpoints: &[String],
    limit: Duration,
    send: impl AsyncFn() -> Result<T, Error>,
) -> Result<T, Failure> {
    let begun = Instant::now();
    let mut asked = FuturesUnordered::new();
    let mut tries = 0;
    loop {
        asked.push(send());
        tries += 1;
        // Longer each time, in case the whole cluster is slow.
        let Ok(Some(answer)) = timeout(limit / 20 * tries, asked.next()).await else { continue };
        match answer.map_err(|error| Failure::of_client(endpoints, error)) {
            Err(failure) if failure.code == UNREACHABLE && tries < MAX_REQUEST_TRIES && begun.elapsed() < limit => {
                sleep(Duration::from_millis(50) * tries).await;
            }
            answer => return answer,
        }
    }
}

/// What a subcommand sets on its session. For the rest, the crate has defaults.
#[derive(Default)]
pub(crate) struct SessionOptions<'a> {
    pub(crate) ttl: Option<Duration>,
    pub(crate) identity: Option<&'a str>,
    /// The address from which locks are handed over directly.
    pub(crate) direct: Option<String>,
}

/// Opens a session. If etcd is away, this waits for `limit`, or without one for `--dial-timeout`.
pub(crate) async fn session(
    common: &Common,
    SessionOptions { ttl, identity, direct }: SessionOptions<'_>,
    limit: Option<Duration>,
) -> Result<Session, Failure> {
    let mut builder = SessionBuilder::connect_with_fn(&common.endpoints, options(common).await?);
    if let Some(ttl) = ttl {
        builder = builder.ttl(ttl);
    }
    if let Some(identity) = identity {
        builder = builder.identity(identity);
    }
    if let Some(direct) = direct {
        builder = builder.direct(Direct::bind(direct));
    }
    if let Some(dir) = &common.lease_dir {
        builder = builder.lease_dir(dir);
    }
    // Otherwise a session gives up after 2 s if nobody listens, and after 5 s if nobody answers.
    let dial_timeout = Some(common.dial_timeout).filter(|timeout| *timeout > Duration::from_secs(2));
    if let Some(patience) = limit.or(dial_timeout) {
        builder = builder.patience(patience);
    }
    builder.namespace(&common.namespace).open().await.map_err(|error| failure(common, error))
}

/// Names the file that a refused password is from.
fn failure(common: &Common, error: tenure::Error) -> Failure {
    let mut failure = Failure::from(error);
    if let Some(file) = common.password_file.as_ref().filter(|_| failure.message.contains("authentication failed")) {
        failure.message += &format!("; the password is the first line of {}, with any spaces", file.display());
    }
    failure
}

/// Finds the user's password: in a flag or variable, in a file, in `NAME:PASSWORD`, or by asking at the terminal.
pub(crate) fn find_password(common: &mut Common) -> Result<(), Failure> {
    let Some(user) = common.user.take().filter(|user| !user.is_empty()) else { return Ok(()) };
    if common.password.is_none() {
        let (name, password) = match (&common.password_file, user.split_once(':')) {
            (Some(file), _) => (&*user, files::password(file)?),
            (None, Some((name, password))) => (name, password.to_owned()),
            (None, None) => {
                let asked = terminal::ask_secret(&format!("Password of {user}: "));
                let no_password =
                    |_| Failure::new(USAGE, format_args!("user {user}: no password; set ETCDCTL_PASSWORD"));
                (&*user, asked.map_err(no_password)?)
            }
        };
        common.password = Some(password);
        common.user = Some(name.to_owned());
    } else {
        common.user = Some(user);
        common.password_file = None;
    }
    Ok(())
}

/// Returns a function that reads the certificates again for every connection.
async fn options(common: &Common) -> Result<impl Fn() -> io::Result<ConnectOptions> + use<>, Failure> {
    // A pipe may never get a writer, and signals have to be heard meanwhile.
    let first = common.clone();
    spawn_blocking(move || read_options(&first)).await.map_err(io::Error::from)??;
    let common = common.clone();
    Ok(move || read_options(&common).map_err(|failure| io::Error::other(failure.message)))
}

fn read_options(common: &Common) -> Result<ConnectOptions, Failure> {
    let mut options = tenure::connect_options()
        .with_connect_timeout(common.dial_timeout)
        .with_timeout(common.command_timeout)
        .with_keep_alive(common.etcdctl.ping_period, common.etcdctl.ping_limit);
    if let Some((user, password)) = credentials(common) {
        options = options.with_user(user, password);
    }
    if let Some(tls) = tls(common)? {
        options = options.with_tls(tls);
    }
    Ok(options)
}

fn credentials(common: &Common) -> Option<(&str, &str)> {
    common.user.as_deref().zip(common.password.as_deref())
}

/// Returns `None` if all endpoints begin with `http://`, even if the environment asks for TLS. `etcdctl` does the same.
fn tls(common: &Common) -> Result<Option<TlsOptions>, Failure> {
    let Common { cacert, cert, key, endpoints, etcdctl, .. } = common;
    let asked = etcdctl.wants_tls || cacert.is_some() || cert.is_some() || key.is_some();
    let plain = endpoints.iter().all(|endpoint| endpoint.starts_with("http://"));
    let https = endpoints.iter().any(|endpoint| endpoint.starts_with("https://"));
    if plain || !(asked || https) {
        return Ok(None);
    }
    let mut tls = TlsOptions::new();
    tls = match cacert {
        Some(file) => tls.ca_certificate(files::authorities(file)?),
        None => tls.with_native_roots(),
    };
    match (cert, key) {
        (Some(cert), Some(key)) => tls = tls.identity(files::identity(cert, key)?),
        (None, None) => {}
        _ => return Err(Failure::new(USAGE, "--cert and --key belong together")),
    }
    Ok(Some(tls))
}
