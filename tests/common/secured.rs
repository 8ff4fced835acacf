//! How tests reach etcd: in plain text, or under `scripts/secured` as in production.
//!
//! 1. There, each member also listens at 127.0.0.2, with mutual TLS. Readiness and metrics stay at the plain address.
//! 2. Sessions and commands log in with a password. Their certificate names no user.
//! 3. The test's own client is root by its certificate. So it adds no logins, and has no token to lose.
#![allow(dead_code, reason = "each of its users needs a part of it")]

use std::path::PathBuf;
use std::{env, fs};

use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use tenure::SessionBuilder;
use tenure::etcd_client::{Certificate, Client, ConnectOptions, Error, Identity, Permission, TlsOptions};
use tenure::testing::Etcd;

/// The folder of the certificates.
const VARIABLE: &str = "TENURE_SECURED";

/// Also the name of its role, of its certificate, and its password.
const USER: &str = "service";

pub(crate) fn is_on() -> bool {
    env::var_os(VARIABLE).is_some()
}

/// Lets a new cluster demand passwords.
pub(crate) async fn prepare(etcd: &Etcd) -> Result<(), Error> {
    if !is_on() {
        return Ok(());
    }
    let mut root = admin(&endpoints(etcd)).await?;
    age(&root).await?;
    for name in ["root", USER] {
        root.user_add(name, name, None).await?;
        root.role_add(name).await?;
        root.user_grant_role(name, name).await?;
    }
    root.role_grant_permission(USER, Permission::read_write("").with_all_keys()).await?;
    root.auth_enable().await?;
    // A member that has not applied that yet would refuse a login.
    for member in endpoints(etcd) {
        admin(&[member]).await?.get("nothing", None).await?;
    }
    Ok(())
}

/// Adds a thousand writes to the log of Raft, and no revision. A restored etcd is then far behind the index in a token.
pub(crate) async fn age(client: &Client) -> Result<(), Error> {
    let write = async |_| client.kv_client().delete("nothing", None).await.map(drop);
    stream::iter(0..1_000).map(write).buffer_unordered(50).try_collect().await
}

pub(crate) fn endpoints(etcd: &Etcd) -> Vec<String> {
    let host = if is_on() { "127.0.0.2" } else { "127.0.0.1" };
    etcd.endpoints().iter().map(|endpoint| endpoint.replace("127.0.0.1", host)).collect()
}

/// Returns a client for the test itself. It connects with its first call.
pub(crate) async fn admin(endpoints: &[String]) -> Result<Client, Error> {
    let options = tenure::connect_options();
    Client::connect(endpoints, Some(if is_on() { options.with_tls(tls("root")) } else { options })).await
}

/// Adds TLS and the password.
pub(crate) fn secure(options: ConnectOptions) -> ConnectOptions {
    if is_on() { options.with_tls(service_tls()).with_user(USER, USER) } else { options }
}

pub(crate) fn options() -> ConnectOptions {
    secure(tenure::connect_options())
}

/// Connects as the README does, or as the guide does with certificates.
pub(crate) fn builder(endpoints: impl tenure::Endpoints) -> SessionBuilder {
    if is_on() {
        SessionBuilder::connect_with_fn(endpoints, || Ok(options()))
    } else {
        SessionBuilder::connect(endpoints)
    }
}

/// The same for the command and `etcdctl`.
pub(crate) fn variables() -> Vec<(&'static str, PathBuf)> {
    if !is_on() {
        return Vec::new();
    }
    vec![
        ("ETCDCTL_CACERT", path("ca", "pem")),
        ("ETCDCTL_CERT", path(USER, "pem")),
        ("ETCDCTL_KEY", path(USER, "key")),
        ("ETCDCTL_USER", USER.into()),
        ("ETCDCTL_PASSWORD", USER.into()),
    ]
}

pub(crate) fn service_tls() -> TlsOptions {
    tls(USER)
}

pub(crate) fn identity(name: &str) -> Identity {
    Identity::from_pem(read(name, "pem"), read(name, "key"))
}

fn tls(name: &str) -> TlsOptions {
    TlsOptions::new().ca_certificate(Certificate::from_pem(read("ca", "pem"))).identity(identity(name))
}

fn read(name: &str, extension: &str) -> Vec<u8> {
    fs::read(path(name, extension)).expect("the script has made it")
}

fn path(name: &str, extension: &str) -> PathBuf {
    PathBuf::from(env::var_os(VARIABLE).expect("the run is secured")).join(name).with_extension(extension)
}
