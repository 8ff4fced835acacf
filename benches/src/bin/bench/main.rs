//! Measures Tenure, the floor and the other libraries in turn, against the same etcd servers, and writes the report.

mod comeback;
mod contenders;
mod cores;
mod figure;
mod machine;
mod place;
mod plan;
mod plot;
mod records;
mod run;
mod table;
mod targets;

use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Parser;

use crate::contenders::Contenders;
use crate::machine::Machine;
use crate::records::Records;
use crate::run::Run;

const BUDGET: Duration = Duration::from_secs(860);
/// The whole row `comeback` has 21 measurements. Each takes up to two minutes if its fleet does not come back.
const COMEBACK_BUDGET: Duration = Duration::from_mins(45);

#[derive(Parser)]
#[command(
    name = "scripts/bench",
    about = "Measures Tenure, what etcd itself takes, and Tenure's peers, alternately against the same etcds",
    after_help = "Writes records.jsonl, report.md and plots into target/bench-results. A run takes 15 minutes at most, \
                  or 45 with `--only comeback`.\n\n\
                  \x20 TENURE_ETCD   the etcd server to measure with, rather than 3.7"
)]
struct Options {
    /// Measures only what the targets need, and fails if one is missed or something went wrong.
    #[arg(long)]
    check: bool,
    /// Only this row; may be repeated.
    #[arg(long, value_name = "ROW", value_parser = plan::ROWS)]
    only: Vec<String>,
    /// Ends the measuring after this many seconds [default: 860, or 2700 with `--only comeback`].
    #[arg(long, value_name = "SECONDS")]
    budget: Option<u64>,
    /// Sessions of the row `comeback`.
    #[arg(long, value_name = "SESSIONS", default_value_t = 600, value_parser = clap::value_parser!(u32).range(1..))]
    fleet: u32,
    /// Measures another build of `contender`, too.
    #[arg(long, value_name = "PROGRAM")]
    baseline: Option<PathBuf>,
    /// Who else runs: lines of `NAME PROGRAM`, or `NAME - REASON` for who cannot.
    #[arg(long, hide = true)]
    peers: Option<PathBuf>,
    /// Only prints whether these options need the peers: `true` or `false`.
    #[arg(long, hide = true)]
    needs_peers: bool,
    #[arg(long, hide = true, default_value = "target/bench-results")]
    results: PathBuf,
}

impl Options {
    fn budget(&self) -> Duration {
        match self.budget {
            Some(seconds) => Duration::from_secs(seconds),
            None if self.only.iter().any(|row| row == plan::comeback::ROW) => COMEBACK_BUDGET,
            None => BUDGET,
        }
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    match bench(Options::parse()).await {
        Ok(code) => code,
        Err(error) => {
            eprintln!("bench: {error:?}");
            ExitCode::FAILURE
        }
    }
}

async fn bench(options: Options) -> Result<ExitCode> {
    let begun = Instant::now();
    let end = begun + options.budget();
    let mut contenders = Contenders::find(options.peers.as_deref(), options.baseline)?;
    let mut work = plan::work(&options.only, options.fleet);
    if options.check {
        contenders.leave_out_redis();
        targets::narrow(&mut work);
        ensure!(!work.cases.is_empty(), "no target is about {}", options.only.join(" or "));
    }
    if options.needs_peers {
        println!("{}", work.needs_peers());
        return Ok(ExitCode::SUCCESS);
    }
    let machine = Machine::here().await?;
    fs::create_dir_all(&options.results).with_context(|| format!("cannot make {}", options.results.display()))?;
    let mut records = Records::create(&options.results.join("records.jsonl"), &machine)?;
    for (name, reason) in &contenders.missing {
        eprintln!("{name} is left out: {reason}");
    }

    let run = Run::new(&contenders, &work, end);
    run.everything(&mut records).await?;

    let report = table::report(&machine, &records, &work, &contenders);
    fs::write(options.results.join("report.md"), &report)?;
    let plots = plot::all(&options.results, &machine, &records, &work)?;
    println!("{report}");
    eprintln!("{}: records.jsonl, report.md, {plots} plots", options.results.display());
    eprintln!("measured for {:.0} s", begun.elapsed().as_secs_f64());

    if !options.check {
        return Ok(ExitCode::SUCCESS);
    }
    let verdicts = targets::judge(&records, &work, &contenders, contenders::TENURE);
    let missed = verdicts.iter().filter(|verdict| verdict.missed()).count();
    let faults = records.faults(Some(contenders::TENURE));
    for fault in &faults {
        println!("FAULT {fault}");
    }
    println!("{missed} of {} targets missed, {} faults", verdicts.len(), faults.len());
    Ok(if missed == 0 && faults.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
