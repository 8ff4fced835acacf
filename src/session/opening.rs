//! The short ways to open a session, without further options.

use super::builder::SessionBuilder;
use super::handle::Session;
use crate::client::connect::{Connection, connect_options};
use crate::client::endpoints::Endpoints;
use crate::error::Result;
use etcd_client::{Client, ConnectOptions};

impl Session {
    /// Connects to etcd and opens a session, with the defaults of [`Session::builder`].
    ///
    /// The connection uses [`connect_options`].
    ///
    /// # Errors
    ///
    /// Those of [`SessionBuilder::open`], and [`InvalidOption`](crate::Error::InvalidOption) for an endpoint that is not a
    /// URI. If nobody listens there, this fails after 2 s.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, no session is opened. A lease that etcd has already granted is revoked in the
    /// background.
    pub async fn connect(endpoints: impl Endpoints) -> Result<Self> {
        Self::connect_with(endpoints, connect_options()).await
    }

    /// Connects to etcd with the given options, and opens a session with the defaults of [`Session::builder`].
    ///
    /// Start from [`connect_options`], and add TLS or a password.
    ///
    /// # Errors
    ///
    /// Those of [`Session::connect`].
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, no session is opened. A lease that etcd has already granted is revoked in the
    /// background.
    pub async fn connect_with(endpoints: impl Endpoints, options: ConnectOptions) -> Result<Self> {
        SessionBuilder::connect_with(endpoints, options).open().await
    }

    /// Opens a session on your own client, with the defaults of [`Session::builder`].
    ///
    /// # Errors
    ///
    /// Those of [`SessionBuilder::open`].
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, no session is opened. A lease that etcd has already granted is revoked in the
    /// background.
    pub async fn open(client: Client) -> Result<Self> {
        Self::builder(client).open().await
    }

    /// Returns options for a session on your own client. Connect the client with [`connect_options`] if you can.
    pub fn builder(client: Client) -> SessionBuilder {
        SessionBuilder::new(Connection::Client(client.into()))
    }
}
