//! Connects to etcd with the variables that `etcdctl` reads, too.

use std::{env, fs, io};

use anyhow::{Context, bail};
use tenure::etcd_client::{Certificate, ConnectOptions, Identity, TlsOptions};
use tenure::{SessionBuilder, connect_options};

/// All of them. Only the first is needed.
const VARIABLES: [&str; 6] =
    ["ETCDCTL_ENDPOINTS", "ETCDCTL_USER", "ETCDCTL_PASSWORD", "ETCDCTL_CACERT", "ETCDCTL_CERT", "ETCDCTL_KEY"];

/// Returns the names of all variables for `etcdctl` in the environment.
pub(crate) fn etcdctl_variables() -> impl Iterator<Item = String> {
    let names = env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    names.filter(|name| name.strip_prefix("ETCDCTL_").is_some_and(|rest| rest != "API") && variable(name).is_some())
}

pub(crate) fn session() -> anyhow::Result<SessionBuilder> {
    // It may ask for TLS, and the password must not be sent in clear text instead.
    if let Some(other) = etcdctl_variables().find(|name| !VARIABLES.contains(&name.as_str())) {
        bail!("{other} is not supported: this service reads only {}", VARIABLES.join(", "));
    }
    let endpoints = variable("ETCDCTL_ENDPOINTS").context("ETCDCTL_ENDPOINTS is not set")?;
    let builder = SessionBuilder::connect_with_fn(endpoints.split(',').collect::<Vec<_>>(), options);
    Ok(if let Some(dir) = variable("TENURE_LEASE_DIR") { builder.lease_dir(dir) } else { builder })
}

/// Called for every connection, so that renewed certificates are used.
fn options() -> io::Result<ConnectOptions> {
    let [_, user, password, authority, certificate, key] = VARIABLES.map(variable);
    let mut options = connect_options();
    if let Some(user) = user {
        let password = password.ok_or_else(|| io::Error::other("ETCDCTL_USER needs ETCDCTL_PASSWORD"))?;
        options = options.with_user(user, password);
    }
    if let Some(authority) = authority {
        let mut tls = TlsOptions::new().ca_certificate(Certificate::from_pem(read("ETCDCTL_CACERT", authority)?));
        if let (Some(certificate), Some(key)) = (certificate, key) {
            tls = tls.identity(Identity::from_pem(read("ETCDCTL_CERT", certificate)?, read("ETCDCTL_KEY", key)?));
        }
        options = options.with_tls(tls);
    } else if certificate.is_some() || key.is_some() {
        return Err(io::Error::other("ETCDCTL_CERT and ETCDCTL_KEY need ETCDCTL_CACERT"));
    }
    Ok(options)
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

/// The error names the variable and not its value, which may be the key itself by mistake.
fn read(variable: &str, file: String) -> io::Result<Vec<u8>> {
    fs::read(file).map_err(|error| io::Error::new(error.kind(), format!("{variable} must name a file: {error}")))
}
