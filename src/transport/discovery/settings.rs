//! How to connect: the endpoints of the caller, with the connect options of now.

use std::io;
use std::sync::Arc;

use etcd_client::{BalancedChannelBuilder, Channel, Client, ConnectOptions, Error};
use futures_util::FutureExt;
use http::{Response, Uri};
use tokio::sync::mpsc;
use tokio::task::JoinError;
use tonic::body::Body;
use tonic::transport::{Endpoint, channel::Change};
use tower::{BoxError, service_fn, util::BoxCloneSyncService};

use super::address::without_user;
use super::last_good::{Earlier, LastGood, Outcome};
use crate::error::{self, explain, explain_tls_options};
use crate::printable::{masked, printable};
#[cfg(feature = "_simulation")]
use crate::transport::connection::pipes::run_blocking;
use crate::transport::warnings::LoggedCauses;
#[cfg(not(feature = "_simulation"))]
use crate::workers::spare::run_blocking;

/// Where the connect options come from.
#[derive(Clone)]
pub(crate) enum Options {
    /// The same for every connection.
    Fixed(Box<ConnectOptions>),
    /// Called before every connection.
    Function(Arc<dyn Fn() -> io::Result<ConnectOptions> + Send + Sync>),
}

/// The options, and what etcd-client made of them and the endpoints.
pub(crate) struct Valid {
    pub(crate) options: ConnectOptions,
    endpoints: Vec<Endpoint>,
}

pub(crate) struct Settings {
    /// Those that were given at first.
    endpoints: Arc<[String]>,
    options: Options,
    valid: LastGood<Arc<Valid>, Error>,
    failures: LoggedCauses,
}

impl Settings {
    pub(crate) fn new(endpoints: Arc<[String]>, options: Options) -> Self {
        Self { endpoints, options, valid: LastGood::default(), failures: LoggedCauses::default() }
    }

    /// Returns how to connect to each of the `given` endpoints.
    pub(crate) fn endpoints(&self, given: &Arc<[String]>, valid: &Valid) -> Vec<Endpoint> {
        if Arc::ptr_eq(given, &self.endpoints) {
            return valid.endpoints.clone();
        }
        build_each(given, &valid.options)
    }

    /// Returns the last settings that were valid.
    pub(crate) fn last(&self) -> Option<Arc<Valid>> {
        self.valid.last()
    }

    /// Returns the settings of now. If these are not valid, for example because a certificate was replaced and its key
    /// was not yet, returns the last ones that were.
    pub(crate) async fn read(&self) -> Result<Arc<Valid>, Arc<Error>> {
        if let (Options::Fixed(_), Some(valid)) = (&self.options, self.valid.last()) {
            return Ok(valid);
        }
        let endpoints = self.endpoints.clone();
        let options = self.options.clone();
        let read = move || {
            let options = match options {
                Options::Fixed(options) => *options,
                Options::Function(function) => function()?,
            };
            Ok(Arc::new(Valid { endpoints: build(&endpoints, &options)?, options }))
        };
        // Files are read, by the function or for the system's certificates.
        let read = async || run_blocking(read).await?;
        match self.valid.get("reading the connect options", Earlier::Usable, read).await? {
            Outcome::New(valid) => {
                self.failures.clear();
                Ok(valid)
            }
            Outcome::Earlier(valid, error) if is_shutdown(&error) => Ok(valid),
            Outcome::Earlier(valid, error) => {
                self.failures.once(&error, || {
                    tracing::warn!(
                        error = %invalid("endpoints", &masked(&self.endpoints), &error),
                        "the connect options cannot be read or are not valid: the last valid ones are used"
                    );
                });
                Ok(valid)
            }
        }
    }
}

/// Returns whether the options were not read because the runtime shuts down.
fn is_shutdown(error: &Error) -> bool {
    let Error::IoError(error) = error else { return false };
    error.get_ref().and_then(|cause| cause.downcast_ref()).is_some_and(JoinError::is_cancelled)
}

/// Gives etcd-client a channel of ours, and takes its changes of the endpoints.
pub(crate) struct OwnChannel {
    pub(crate) channel: Channel,
    pub(crate) sender: mpsc::Sender<Change<Uri, Endpoint>>,
}

impl BalancedChannelBuilder for OwnChannel {
    type Error = Error;

    fn balanced_channel(self, _: usize) -> Result<(Channel, mpsc::Sender<Change<Uri, Endpoint>>), Error> {
        Ok((self.channel, self.sender))
    }
}

/// Builds endpoints one by one, and leaves out those that do not fit the options.
pub(crate) fn build_each(endpoints: &[String], options: &ConnectOptions) -> Vec<Endpoint> {
    endpoints.chunks(1).flat_map(|endpoint| build(endpoint, options).unwrap_or_default()).collect()
}

/// Returns the endpoints with the options applied.
fn build(endpoints: &[String], options: &ConnectOptions) -> Result<Vec<Endpoint>, Error> {
    let endpoints: Vec<_> = endpoints.iter().map(|endpoint| without_user(endpoint)).collect();
    let built = ask_client(&endpoints, options)?;
    // etcd-client refuses `http://` if the options have TLS. It has no other way to tell.
    #[cfg(any(feature = "tls", feature = "tls-aws-lc"))]
    if ask_client(&["http://localhost".to_owned()], options).is_ok() {
        return Ok(built.into_iter().map(with_roots).collect());
    }
    Ok(built)
}

/// Lets an `https://` endpoint trust the root certificates that the features name. etcd-client trusts none.
#[cfg(any(feature = "tls", feature = "tls-aws-lc"))]
fn with_roots(endpoint: Endpoint) -> Endpoint {
    if endpoint.uri().scheme_str() != Some("https") {
        return endpoint;
    }
    let tls = etcd_client::TlsOptions::new();
    #[cfg(feature = "tls-webpki-roots")]
    let tls = tls.with_webpki_roots();
    // This fails if the system has no certificates.
    #[cfg(feature = "tls-native-roots")]
    if let Ok(trusting) = endpoint.clone().tls_config(tls.clone().with_native_roots()) {
        return trusting;
    }
    endpoint.clone().tls_config(tls).unwrap_or(endpoint)
}

/// Returns what etcd-client makes of the options. It alone can read them, and hands its endpoints to a builder of
/// channels.
fn ask_client(endpoints: &[String], options: &ConnectOptions) -> Result<Vec<Endpoint>, Error> {
    let nowhere = service_fn(|_| async { Err::<Response<Body>, BoxError>("nowhere".into()) });
    let channel = Channel::Custom(BoxCloneSyncService::new(nowhere));
    let (sender, mut made) = mpsc::channel(endpoints.len().max(1));
    // With a user, this ends in an error, because nobody answers the login.
    let connected =
        Client::connect_with_balanced_channel(endpoints, Some(options.clone()), OwnChannel { channel, sender });
    let connected = connected.now_or_never();
    let mut found = Vec::new();
    while let Ok(Change::Insert(_, endpoint)) = made.try_recv() {
        // etcd closes a connection that is pinged while no request is under way.
        found.push(endpoint.keep_alive_while_idle(false));
    }
    match connected {
        Some(Err(error)) if found.is_empty() => Err(error),
        _ => Ok(found),
    }
}

/// Says which setting etcd-client has refused. `option` is the name of the endpoints.
pub(crate) fn invalid(option: &'static str, endpoints: &str, error: &Error) -> error::Error {
    let (option, reason) = match error {
        Error::IoError(error) => ("options", printable(&error.to_string()).into_owned()),
        Error::TransportError(_) => ("options", explain_tls_options(error)),
        _ => (option, format!("{endpoints:?}: {}", explain(error))),
    };
    error::Error::InvalidOption { option, reason }
}
