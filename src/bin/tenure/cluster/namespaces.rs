//! The namespaces that a name can belong to. No I/O.
//!
//! The name `prod/report`, and the name `report` in the namespace `prod/`, have the same queue. But each namespace has
//! its own keys of sessions, with the messages to holders and the records of jobs.

use std::{fmt, iter};

use super::shell::quoted;

/// How many slashes of a path can end a namespace. Each costs reads, and a name can have thousands.
const MAX_LEVELS: usize = 32;

/// One way to divide a path into a namespace and a name.
#[derive(Clone, Copy)]
pub(crate) struct Spelling<'a> {
    pub(crate) namespace: &'a str,
    pub(crate) name: &'a str,
}

impl<'a> Spelling<'a> {
    /// Returns all spellings of `path`, up to [`MAX_LEVELS`]. The first has no namespace.
    pub(crate) fn all(path: &'a str) -> impl Iterator<Item = Self> {
        let cuts = path.match_indices('/').map(|(slash, _)| slash + 1).filter(|cut| *cut < path.len());
        iter::once(0).chain(cuts.take(MAX_LEVELS)).map(|cut| Self { namespace: &path[..cut], name: &path[cut..] })
    }
}

/// Quotes both parts for a shell.
impl fmt::Display for Spelling<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Some(namespace), Some(name)) = (quoted(self.namespace.as_bytes()), quoted(self.name.as_bytes())) else {
            return f.write_str("its own --namespace and name");
        };
        // As a word of its own, it would be taken for a flag.
        let separator = if self.namespace.starts_with('-') { '=' } else { ' ' };
        write!(f, "--namespace{separator}{namespace} and the name {name}")
    }
}
