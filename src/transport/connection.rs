//! One connection to one member, and the requests on it.

pub(super) mod caller;
pub(super) mod exchange;
pub(super) mod first_reply;
pub(super) mod limits;
pub(super) mod link;
pub(super) mod pings;
#[cfg(feature = "_simulation")]
pub(crate) mod pipes;
pub(super) mod recovery;
mod refusal;
pub(super) mod request_kind;
pub(super) mod route_facts;
pub(super) mod socket;
pub(super) mod status_class;
mod tcp_limits;
pub(super) mod transfers;
