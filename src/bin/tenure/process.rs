//! Runs the user's command under a hold, and ends it in time.

mod child;
pub(crate) mod held;
pub(crate) mod job;
pub(crate) mod kill_helper;
pub(crate) mod launcher;
pub(crate) mod run;
pub(crate) mod signals;
pub(crate) mod terminal;
pub(crate) mod watchdog;
