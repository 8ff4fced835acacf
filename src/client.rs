//! The client for etcd that sessions and viewers share. It knows nothing of leases and locks.
//!
//! | file | what it answers |
//! |---|---|
//! | [`endpoints`] | How may a caller name etcd's addresses? |
//! | [`connect`] | How is a client connected and logged in? |
//! | [`patience`] | How long may all steps of opening a session take together? |
//! | [`overtime`] | How long may the last try take after that limit? |
//! | [`first_options`] | What if the connect options of a new client cannot be read? |
//! | [`transport`](crate::transport), a layer below | Which member gets a request? What happens if it fails or moves? |
//! | [`requests`] | How long may a call take, and when is it retried? |
//! | [`budget`] | How many hedged requests and retries may be sent while etcd is slow? |
//! | [`outage`] | When does a back-off end early? |
//! | [`watch`] | How do many watches share a stream? |
//! | [`chunks`] | How are many keys read at once? |
//! | [`kv`] | How are keys read and written? Every reply is checked for a rewind here. |
//! | [`denial`] | Which keys has a request asked for that etcd has denied? |
//! | [`data_below`] | Does the list of a queue carry much data that is none of its keys? |
//! | [`linger`] | What becomes of a read whose caller gives up? |
//! | [`history`] | What proves that etcd's history was rewound? |

pub(crate) mod budget;
mod chunks;
pub(crate) mod connect;
pub(crate) mod data_below;
mod denial;
pub(crate) mod endpoints;
pub(crate) mod first_options;
pub(crate) mod history;
pub(crate) mod kv;
mod linger;
mod outage;
pub(crate) mod overtime;
pub(crate) mod patience;
pub(crate) mod requests;
pub(crate) mod watch;

pub use self::connect::{connect_client, connect_options};
pub use self::endpoints::Endpoints;
