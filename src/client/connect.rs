//! The client of a session: given by the caller, or connected by the session, which then knows the way to etcd.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::{sleep, timeout};
use tonic::Code;

use super::endpoints::Endpoints;
use super::first_options;
use super::patience::{Patience, StepLimit};
use super::requests::{Connected, SLOW_LOGIN_THRESHOLD};
use crate::backoff;
use crate::error::{Error, Result, Verdict, verdict};
use crate::printable::masked;
use crate::transport::discovery::address;
use crate::transport::warnings::Opening;
use crate::transport::{CALL_TIMEOUT, CONNECT_TIMEOUT, Options, Transport, has_openssl, invalid};
use etcd_client::{self, Client, ConnectOptions};

/// The time limit for the first look-up of the endpoints' names. The system waits 5 s for each name server that is
/// dead.
const LOOK_UP_TIMEOUT: Duration = Duration::from_secs(15);

/// Returns the connect options that a session needs. Add TLS, credentials and more to them.
///
/// - Connecting may take 2 s, and a request 5 s.
/// - While a request is under way, HTTP/2 keep-alive pings every 5 s, and expects an answer within 6 s, so that a slow
///   link ends no connection. etcd closes the connection if pings come more often, or while no request is under way.
/// - A member that has lost contact with its cluster returns an error instead of staying silent.
/// - An expired authentication token is renewed.
///
/// These options also apply to [your own calls](crate::guide::connecting#your-own-client) on the client. So
/// etcd-client's `lock()` and `campaign()` fail if they wait for 5 s, and your watches end when etcd loses its quorum.
///
/// Unless you add TLS options, a session trusts at `https://` endpoints the root certificates of the features
/// `tls-native-roots` and `tls-webpki-roots`.
#[must_use = "options do nothing until a client is connected with them"]
pub fn connect_options() -> ConnectOptions {
    ConnectOptions::new()
        .with_connect_timeout(CONNECT_TIMEOUT)
        .with_timeout(CALL_TIMEOUT)
        .with_keep_alive(Duration::from_secs(5), Duration::from_secs(6))
        .with_keep_alive_while_idle(false)
        .with_require_leader(true)
        .with_auto_token_refresh(true)
}

/// Connects a client that finds its way to etcd anew whenever a connection ends, as the client of a session does.
///
/// Use it for a [`Viewer`](crate::Viewer), or for short requests of your own. If you have a session,
/// [`Session::client`](crate::Session::client) is simpler. **With [`connect_options`], your own calls end after 5 s**,
/// so [keep a client from `Client::connect`](crate::guide::connecting#your-own-client) for `lock()` and
/// `campaign()`.
///
/// `options` is called before every connection, for example to read certificates again: see
/// [`SessionBuilder::connect_with_fn`](crate::SessionBuilder::connect_with_fn).
///
/// With a password, begin with [`connect_options`]. The client needs its token refresh, because a token can expire
/// after any move to another member. A watch [refreshes no token](crate::guide::connecting#passwords).
///
/// # Examples
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let etcd = tenure::testing::Etcd::start().await?;
/// # let endpoints = etcd.endpoints();
/// use tenure::{Viewer, connect_client, connect_options};
///
/// let viewer = Viewer::new(connect_client(endpoints, || Ok(connect_options())).await?);
/// assert!(viewer.leader("scheduler").await?.is_none());
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// [`Error::InvalidOption`] if an endpoint is not a URI, or if `options` fails. [`Error::Etcd`] instead if that may
/// pass: `options` times out, or the process is short of descriptors or memory. If the options have a user, the client
/// logs in: [`Error::Etcd`] if etcd refuses, or cannot be reached within 2 s. Without a user, the first request
/// connects.
///
/// # Cancel safety
///
/// Cancel safe.
pub async fn connect_client(
    endpoints: impl Endpoints,
    options: impl Fn() -> io::Result<ConnectOptions> + Send + Sync + 'static,
) -> Result<Client> {
    let target = Target { endpoints: endpoints.into_endpoints(), options: Options::Function(Arc::new(options)) };
    Ok(target.connect("endpoints", Patience::begin(None), Purpose::Client).await?.client)
}

/// Whom to connect to, and how.
pub(crate) struct Target {
    pub(crate) endpoints: Vec<String>,
    pub(crate) options: Options,
}

/// What a client is connected for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The caller gets it. Its first request looks up the names.
    Client,
    Session,
    /// It only renews the lease of an isolated session.
    Renewals,
}

impl Purpose {
    fn adapt(self, options: ConnectOptions) -> ConnectOptions {
        match self {
            Self::Client | Self::Session => options,
            // A renewal has little time for each attempt. The renewer logs in by itself, and lets a slow login go on.
            Self::Renewals => options.with_auto_token_refresh(false),
        }
    }
}

pub(crate) enum Connection {
    Client(Box<Client>),
    Target(Box<Target>),
}

impl Connection {
    pub(crate) async fn open(self, patience: Patience) -> Result<Connected> {
        match self {
            Self::Client(client) => Ok((*client).into()),
            Self::Target(target) => target.connect("endpoints", patience, Purpose::Session).await,
        }
    }
}

impl Target {
    /// Connects. `option` is the name of the endpoints in errors.
    pub(crate) async fn connect(self, option: &'static str, patience: Patience, purpose: Purpose) -> Result<Connected> {
        address::check(&self.endpoints).map_err(|reason| Error::InvalidOption { option, reason })?;
        let names = masked(&self.endpoints).into();
        let transport = Transport::new(self.endpoints.clone(), self.options);
        if !has_openssl() {
            return log_in(transport, names, option, patience, purpose).await;
        }
        let options = purpose.adapt(first_options::read(&transport, option, &names, patience).await?);
        let endpoints: Vec<_> = self.endpoints.iter().map(|endpoint| address::without_user(endpoint)).collect();
        let client = Client::connect(endpoints, Some(options)).await;
        let client = client.map_err(|error| Error::from(error).at(&names))?;
        Ok(Connected { client, endpoints: names, transport: None })
    }
}

/// Connects over `transport`. If the options have a user, waits until etcd has accepted the password.
pub(crate) async fn log_in(
    transport: Transport,
    names: Box<str>,
    option: &'static str,
    patience: Patience,
    purpose: Purpose,
) -> Result<Connected> {
    let options = purpose.adapt(first_options::read(&transport, option, &names, patience).await?);
    if purpose != Purpose::Client {
        look_up(&transport, &names, patience).await?;
    }
    let begun = patience.next_step();
    let mut delays = backoff::delays();
    let mut clients = FuturesUnordered::new();
    let answer = patience.limit.unwrap_or(CALL_TIMEOUT);
    let opening = Opening::begin(&names, patience.limit);
    let step = StepLimit { begun, length: answer };
    // Why the try before this one has failed.
    let mut earlier = None;
    loop {
        // However short the limit is, the first login gets its second.
        let is_first = clients.is_empty() && earlier.is_none();
        let wait = if is_first { SLOW_LOGIN_THRESHOLD } else { step.for_try(SLOW_LOGIN_THRESHOLD) };
        clients.push(transport.client(options.clone()));
        let Ok(Some(connected)) = timeout(wait, clients.next()).await else {
            if !step.left().is_zero() {
                earlier = None;
                continue;
            }
            // The last try may have too little time to learn the reason again.
            return Err(earlier.unwrap_or_else(|| no_answer(answer).at(&names)));
        };
        let error = match connected {
            Ok(client) => {
                drop(clients);
                return Ok(Connected { client, endpoints: names, transport: Some(transport) });
            }
            Err(error @ etcd_client::Error::GRpcStatus(_)) => error,
            Err(error) => return Err(invalid(option, &names, &error)),
        };
        let limit = patience.limit.unwrap_or(if clients.is_empty() { CONNECT_TIMEOUT } else { CALL_TIMEOUT });
        let pause = StepLimit { begun, length: limit }.pause(delays.next());
        let verdict = verdict(&error);
        let error = Error::from(error).at(&names);
        let Some(pause) = pause.filter(|_| verdict != Verdict::Never) else { return Err(error) };
        opening.failed(&error);
        earlier = Some(error);
        sleep(pause).await;
    }
}

/// Waits for the addresses of the endpoints. The search for a member reports a name that has none.
async fn look_up(transport: &Transport, names: &str, patience: Patience) -> Result<()> {
    let failed = |reason: &str| Error::from_message(Code::Unavailable, reason).at(names);
    let opening = Opening::begin(names, patience.limit);
    opening.failed(&failed("the DNS look-up takes long"));
    // In whole seconds, since the error names the limit.
    let spent = Duration::from_secs(patience.next_step().elapsed().as_secs());
    let limit = patience.limit.map_or(LOOK_UP_TIMEOUT, |limit| limit.saturating_sub(spent).max(Duration::from_secs(1)));
    transport.look_up(limit).await.map_err(|reason| failed(&reason))
}

pub(crate) fn no_answer(limit: Duration) -> Error {
    Error::from_message(Code::Unavailable, &format!("no answer within {limit:?}"))
}
