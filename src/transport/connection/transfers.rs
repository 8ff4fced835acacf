//! When large values have travelled. On a slow network, other requests wait behind them, whichever member they go to.

use tokio::time::Instant;

#[derive(Debug, Default)]
pub(crate) struct Transfers {
    /// How many large requests are on their way.
    uploads: usize,
    /// When a large request has last ended, or a part of a large reply has come.
    last: Option<Instant>,
}

impl Transfers {
    pub(crate) fn begin_upload(&mut self) {
        self.uploads += 1;
    }

    pub(crate) fn end_upload(&mut self, now: Instant) {
        self.uploads -= 1;
        self.last = Some(now);
    }

    pub(crate) fn on_download(&mut self, now: Instant) {
        self.last = Some(now);
    }

    /// Returns when a large value was last on its way.
    pub(crate) fn last(&self, now: Instant) -> Option<Instant> {
        if self.uploads > 0 { Some(now) } else { self.last }
    }
}
