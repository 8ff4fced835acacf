//! Leaders whose process is killed, and leaders that close their session at SIGTERM.

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use rustix::process::Signal;
use tenure::Observation;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio_stream::StreamExt;

use crate::bench::{self, Bench, Settings};
use crate::clock::now;
use crate::distribution::Distribution;
use crate::share::Process;

/// Far more than any TTL that is measured.
const LIMIT: Duration = Duration::from_secs(60);

#[derive(Args)]
pub struct LeadOptions {
    #[command(flatten)]
    settings: Settings,
    /// The elections are called NAME-0, NAME-1, ..
    #[arg(long)]
    name: String,
    #[arg(long)]
    elections: usize,
}

/// Leads, each election on a session of its own, and says `ready`. Closes the sessions at SIGTERM.
pub async fn lead(LeadOptions { settings, name, elections }: LeadOptions) -> Result<()> {
    let period = Duration::from_secs(settings.ttl) / 2;
    let bench = Bench::open(settings, "lead").await?;
    let mut sessions = Vec::new();
    let mut terms = Vec::new();
    for index in 0..elections {
        let session = bench.session().await?;
        terms.push(session.election(format!("{name}-{index}")).campaign("old").await?);
        sessions.push(session);
        // So that they are killed at different times since their last renewal.
        tokio::time::sleep(period / u32::try_from(elections)?).await;
    }
    let mut terminated = signal(SignalKind::terminate())?;
    println!("ready");
    // Without a parent, no signal would come.
    std::thread::spawn(|| {
        std::io::stdin().lines().next();
        std::process::exit(1)
    });
    terminated.recv().await;
    bench::close(sessions).await
}

pub async fn run(bench: &mut Bench, elections: usize, ttl: u64) -> Result<()> {
    for (how, which) in [("kill", Signal::KILL), ("term", Signal::TERM)] {
        let name = bench.name(how);
        let settings = Settings { ttl, ..bench.settings.clone() };
        let mut arguments = vec!["lead".to_owned(), "--name".into(), name.clone()];
        arguments.extend(["--elections".into(), elections.to_string()]);
        arguments.extend(settings.flags(1));
        let mut leaders = Process::start(&arguments)?;
        leaders.expect("ready").await?;

        let mut next = JoinSet::new();
        let mut sessions = Vec::new();
        for index in 0..elections {
            let session = bench.session().await?;
            let election = session.election(format!("{name}-{index}"));
            let mut ticket = election.enqueue("new").await?;
            let mut observations = election.observe().await?;
            sessions.push(session);
            next.spawn(tokio::time::timeout(LIMIT, async move {
                let observed = async {
                    while let Some(observation) = observations.next().await {
                        match observation? {
                            Observation::Leader(leader) if leader.value() == b"new" => return Ok(now()),
                            _ => {}
                        }
                    }
                    Err(anyhow::anyhow!("the observation has ended"))
                };
                let led = async {
                    let term = ticket.granted().await?;
                    anyhow::Ok((now(), term))
                };
                let ((led, term), seen) = tokio::try_join!(led, observed)?;
                term.resign().await?;
                anyhow::Ok((led, seen))
            }));
        }
        let begun = now();
        leaders.end_by(which).await?;
        let mut gone = Distribution::new();
        let mut seen = Distribution::new();
        while let Some(waited) = next.join_next().await {
            let (led, observed) = waited???;
            ensure!(led >= begun, "led before the leader had gone");
            gone.add(led - begun);
            seen.add(observed.saturating_sub(begun));
        }
        bench.set(&format!("failover_{how}"), gone.summary());
        bench.set(&format!("failover_{how}_observer"), seen.summary());
        bench::close(sessions).await?;
    }
    bench.set("failover_ttl_s", ttl);
    Ok(())
}
