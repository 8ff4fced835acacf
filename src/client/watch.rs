//! Many watches on few streams.
//!
//! | file | what it answers |
//! |---|---|
//! | [`multiplex`] | Which watch of a stream does a response belong to? How many requests may be unanswered? |
//! | [`ids`] | What if a proxy gives the watches other ids? |
//! | [`unshared`] | What keeps a proxy from joining a watch to others? |
//! | [`token`] | Has etcd refused a watch for good, or has only the token expired? |
//! | [`shared`] | Which stream does the watch of an observer take? |
//! | [`runtimes`] | What if a viewer has observers in several runtimes? |
//! | [`relay`] | How do the responses of that stream reach the observers? |

mod ids;
pub(crate) mod multiplex;
pub(crate) mod relay;
pub(crate) mod runtimes;
pub(crate) mod shared;
pub(crate) mod token;
pub(crate) mod unshared;
