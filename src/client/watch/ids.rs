//! The ids of the watches on one stream: the crate's own, and those that the server gives.
//!
//! etcd takes the id that a client proposes. Its `grpc-proxy` counts from 0 instead, and may answer later requests
//! first. So the reply to the first request decides how many may be on their way.

use std::collections::HashMap;

/// How many requests may be unanswered on the stream of a server that takes ids. The client's channel takes 100, and
/// the connection some 12,000 small unread frames.
const MAX_UNANSWERED_REQUESTS: usize = 32;

#[derive(Debug, Default)]
pub(super) enum Ids {
    /// No watch was created yet.
    #[default]
    Unknown,
    AsProposed,
    /// Ours by theirs, and theirs by ours.
    Given(HashMap<i64, i64>, HashMap<i64, i64>),
}

impl Ids {
    /// How many requests may be unanswered.
    pub(super) fn unanswered(&self) -> usize {
        if matches!(self, Self::AsProposed) { MAX_UNANSWERED_REQUESTS } else { 1 }
    }

    /// The server has created the watch `ours`, and calls it `theirs`.
    pub(super) fn created(&mut self, ours: i64, theirs: i64) {
        match self {
            Self::Unknown if ours == theirs => *self = Self::AsProposed,
            Self::Unknown => *self = Self::Given(HashMap::from([(theirs, ours)]), HashMap::from([(ours, theirs)])),
            Self::AsProposed => {}
            Self::Given(by_theirs, by_ours) => {
                by_theirs.insert(theirs, ours);
                by_ours.insert(ours, theirs);
            }
        }
    }

    pub(super) fn ours(&self, theirs: i64) -> Option<i64> {
        match self {
            Self::Given(by_theirs, _) => by_theirs.get(&theirs).copied(),
            _ => Some(theirs),
        }
    }

    /// What the server calls a watch that is closed from here on.
    pub(super) fn close(&mut self, ours: i64) -> i64 {
        match self {
            Self::Given(by_theirs, by_ours) => {
                let theirs = by_ours.remove(&ours).unwrap_or(ours);
                by_theirs.remove(&theirs);
                theirs
            }
            _ => ours,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_reply_tells_whether_the_server_takes_ids() {
        let mut ids = Ids::default();
        assert_eq!(ids.unanswered(), 1);
        ids.created(7, 7);
        assert_eq!((ids.unanswered(), ids.ours(8), ids.close(8)), (MAX_UNANSWERED_REQUESTS, Some(8), 8));
    }

    #[test]
    fn ids_of_a_server_that_gives_its_own_are_translated() {
        let mut ids = Ids::default();
        ids.created(7, 0);
        ids.created(9, 1);
        assert_eq!((ids.unanswered(), ids.ours(0), ids.ours(1), ids.ours(7)), (1, Some(7), Some(9), None));
        assert_eq!((ids.close(9), ids.ours(1)), (1, None));
    }
}
