//! Measures Tenure, and the bare requests that a lock needs.
//!
//! It has the same interface as the programs of the other libraries: a subcommand and flags, and one line of JSON with
//! latencies in µs. If it does not have a subcommand or a kind of measurement, it ends with code 64.

mod arrivals;
mod bench;
mod clock;
mod contest;
mod crash;
mod distribution;
mod election;
mod failover;
mod fleet;
mod floor;
mod handoff;
mod impatient;
mod kinds;
mod names;
mod probe;
mod queue;
mod ring;
mod same;
mod sessions;
mod share;
mod uncontended;

use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{Parser, Subcommand};

const NOT_OFFERED: u8 = 64;

#[derive(Parser)]
#[command(name = "contender", about = "Measures Tenure: one JSON object on one line, latencies in µs")]
struct Arguments {
    #[command(subcommand)]
    measurement: Measurement,
}

#[derive(Subcommand)]
enum Measurement {
    /// What etcd itself takes: single requests, and a delete to its watch event.
    Floor(floor::Options),
    /// Bare puts by many tasks, and their deletion in batches.
    Keys(floor::keys::Options),
    /// Lock and unlock of a mutex that nobody else wants.
    Uncontended(uncontended::Options),
    /// Every kind of lock, and what can be asked of a holder, beside the plain mutex.
    Kinds(kinds::Options),
    /// Waiters that pass one lock round.
    Handoff(handoff::Options),
    /// Tasks that do not wait long.
    Impatient(impatient::Options),
    /// Waiters that queue up behind a holder, and are then let through.
    Queue(queue::Options),
    /// Many sessions that ask for one lock at the same moment.
    Arrivals(arrivals::Options),
    /// Tasks of one session that lock a new name each time, beside the bare requests.
    Names(names::Options),
    /// Sessions that only renew, renewals as fast as they go, and leases that nobody renews.
    Sessions(sessions::Options),
    /// Leaders that resign, that vanish, and who sees it.
    Election(election::Options),
    /// Leaders with a lease directory that are killed, and what the directory costs a lock.
    Crash(crash::Options),
    /// Candidates that campaign until they are killed. Prints their state ten times a second.
    Fleet(fleet::Options),
    /// A part of the waiters, in a process of its own.
    #[command(hide = true)]
    Share(share::Options),
    /// Who hears of deletions, in a process of its own.
    #[command(hide = true)]
    Listen(floor::listener::Options),
    /// Leaders, in a process that will be killed.
    #[command(hide = true)]
    Lead(failover::LeadOptions),
    /// A candidate with a lease directory, in a process that will be killed.
    #[command(hide = true)]
    Replica(crash::ReplicaOptions),
}

#[tokio::main]
async fn main() -> ExitCode {
    let arguments = match Arguments::try_parse() {
        Ok(arguments) => arguments,
        Err(error) => {
            let _ = error.print();
            return match error.kind() {
                ErrorKind::InvalidSubcommand => ExitCode::from(NOT_OFFERED),
                _ => ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2)),
            };
        }
    };
    let measured = match arguments.measurement {
        Measurement::Floor(options) => floor::run(options).await,
        Measurement::Keys(options) => floor::keys::run(options).await,
        Measurement::Uncontended(options) => uncontended::run(options).await,
        Measurement::Kinds(options) => kinds::run(options).await,
        Measurement::Handoff(options) => handoff::run(options).await,
        Measurement::Impatient(options) => impatient::run(options).await,
        Measurement::Queue(options) => queue::run(options).await,
        Measurement::Arrivals(options) => arrivals::run(options).await,
        Measurement::Names(options) => names::run(options).await,
        Measurement::Sessions(options) => sessions::run(options).await,
        Measurement::Election(options) => election::run(options).await,
        Measurement::Crash(options) => crash::run(options).await,
        Measurement::Fleet(options) => fleet::run(options).await,
        Measurement::Share(options) => share::run(options).await,
        Measurement::Listen(options) => floor::listener::run(options).await,
        Measurement::Lead(options) => failover::lead(options).await,
        Measurement::Replica(options) => crash::replica(options).await,
    };
    match measured {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("contender: {error:?}");
            ExitCode::FAILURE
        }
    }
}
