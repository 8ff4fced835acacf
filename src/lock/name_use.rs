//! Keeps a session from campaigning and joining under one name.
//!
//! Candidates and members share a queue, and the engine cannot tell them apart: it reads no values in an election. A
//! candidate behind a member of its own session would never lead.

use std::sync::{Arc, Weak};

use crate::engine::rule::Mismatch;
use crate::kind::Kind;
use crate::session::driver::view::PlaceView;

/// The session uses a name for this kind, until this is dropped. All uses of the name share the `Arc`.
#[derive(Debug)]
pub(crate) struct NameUse(Arc<Kind>);

/// How a session uses a name at present.
#[derive(Debug, Default)]
pub(crate) struct NameUses {
    present: Weak<Kind>,
    /// The session's last term. It uses the name until it ends, however long its `Leadership` is kept.
    term: Weak<PlaceView>,
    has_warned_of_own_term: bool,
}

impl NameUses {
    /// Fails if the name is in use for another kind.
    pub(crate) fn begin(&mut self, asked: Kind) -> Result<NameUse, Mismatch> {
        let kind = self.present.upgrade().unwrap_or_else(|| Arc::new(self.kind().unwrap_or(asked)));
        let used = NameUse(kind);
        if *used.0 != asked {
            return Err(Mismatch::Kind { stored: *used.0, asked });
        }
        self.present = Arc::downgrade(&used.0);
        Ok(used)
    }

    /// Returns the kind for which the name is in use.
    pub(crate) fn kind(&self) -> Option<Kind> {
        self.present.upgrade().map(|kind| *kind).or(self.leads().then_some(Kind::Election))
    }

    /// Notes that a try was refused. Returns true the first time that the session's own term is the cause.
    pub(crate) fn note_refusal(&mut self) -> bool {
        let is_first = self.leads() && !self.has_warned_of_own_term;
        self.has_warned_of_own_term |= is_first;
        is_first
    }

    fn leads(&self) -> bool {
        self.term.upgrade().is_some_and(|term| term.stands())
    }

    pub(crate) fn note_term(&mut self, term: &Arc<PlaceView>) {
        self.term = Arc::downgrade(term);
    }
}
