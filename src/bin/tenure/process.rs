//! Runs the user's command under a hold, and ends it in time.
//!
//! Read it in the order in which things happen:
//!
//! | file | question |
//! |---|---|
//! | [`run`], [`held`], [`cut_off`] | What happens between the grant and the release, and what is the exit code? |
//! | [`revision`] | What is `ETCD_LOCK_REV`, and how long does the command wait for it? |
//! | [`launcher`], [`gate`], [`child`] | How and when does the command start, and how is it watched? |
//! | [`descendants`], [`steps`], [`stat`], [`reached`] | Which processes belong to the command, and when is each told to end? |
//! | [`job`], [`under_hold`], [`ending`] | When has it ended, and how long may its other processes go on? |
//! | [`control`], [`terminal`] | Who has the terminal, and what does Ctrl-Z do? |
//! | [`signals`] | Which signals are passed on, and which end `tenure`? |
//! | [`watchdog`] | When does the command get SIGTERM and SIGKILL? |
//! | [`kill_helper`] | Who kills it if `tenure` itself is killed or stopped? |
//! | [`lease_lock`] | Why does no reaper end the lease before that? |

mod child;
mod control;
pub(crate) mod cut_off;
pub(crate) mod descendants;
mod ending;
mod gate;
pub(crate) mod held;
pub(crate) mod job;
pub(crate) mod kill_helper;
pub(crate) mod launcher;
pub(crate) mod lease_lock;
mod reached;
mod revision;
pub(crate) mod run;
pub(crate) mod signals;
mod stat;
mod steps;
pub(crate) mod terminal;
pub(crate) mod under_hold;
pub(crate) mod watchdog;
