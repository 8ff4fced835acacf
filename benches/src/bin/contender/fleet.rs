//! A fleet of candidates that reports its state ten times a second, for the row `comeback`.
//!
//! The program `bench` reads the reports and takes etcd away. The fleet ends when nobody reads its output any more.

use std::future::pending;
use std::io::{self, Write};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Result, bail};
use clap::{Args, ValueEnum};
use serde_json::json;
use tenure::etcd_client::Client;
use tenure::{Election, Session, SessionBuilder};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::bench::Settings;

const CANDIDATES_PER_ELECTION: usize = 10;
const PARALLEL_OPENINGS: usize = 16;
/// etcd is slow from the start.
const OPENING_PATIENCE: Duration = Duration::from_secs(30);
const REPORT_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Args)]
#[command(mut_arg("ttl", |ttl| ttl.default_value("10")))]
pub struct Options {
    #[command(flatten)]
    settings: Settings,
    /// Sessions, each with its own connection. Ten share an election.
    #[arg(long, default_value_t = 1_000)]
    n: usize,
    /// Who makes the connections.
    #[arg(long, value_enum, default_value_t = Connection::BuiltIn)]
    connection: Connection,
}

#[derive(Clone, Copy, ValueEnum)]
enum Connection {
    /// Each session connects by itself.
    BuiltIn,
    /// Each session gets a client of the user, with the default options of etcd-client.
    User,
}

struct Fleet {
    options: Options,
    openings: Semaphore,
    /// An entry is empty until its session is open.
    candidates: Vec<OnceLock<Candidate>>,
}

struct Candidate {
    session: Session,
    election: Election,
}

pub async fn run(options: Options) -> Result<()> {
    let candidates = (0..options.n).map(|_| OnceLock::new()).collect();
    let fleet = Arc::new(Fleet { options, openings: Semaphore::new(PARALLEL_OPENINGS), candidates });
    let mut campaigns: JoinSet<_> = (0..fleet.options.n).map(|index| fleet.clone().campaign(index)).collect();
    loop {
        fleet.report()?;
        sleep(REPORT_INTERVAL).await;
        if let Some(ended) = campaigns.try_join_next() {
            ended??;
            bail!("a candidate has stopped campaigning");
        }
    }
}

impl Fleet {
    async fn campaign(self: Arc<Self>, index: usize) -> Result<()> {
        let session = self.open().await?;
        let election = session.election(format!("fleet/{}", index / CANDIDATES_PER_ELECTION));
        let candidate = self.candidates[index].get_or_init(|| Candidate { session, election });
        Ok(candidate.election.clone().run("candidate", Default::default(), |_| pending()).await?)
    }

    async fn open(&self) -> Result<Session> {
        let _permit = self.openings.acquire().await?;
        let Settings { endpoints, ttl, .. } = &self.options.settings;
        let builder = match self.options.connection {
            Connection::BuiltIn => SessionBuilder::connect(endpoints),
            Connection::User => Session::builder(Client::connect(endpoints, None).await?),
        };
        Ok(builder.ttl(Duration::from_secs(*ttl)).patience(OPENING_PATIENCE).open().await?)
    }

    fn report(&self) -> io::Result<()> {
        let has_lease = |entry: &OnceLock<Candidate>| entry.get().is_some_and(Candidate::has_lease);
        let leads = |entry: &OnceLock<Candidate>| entry.get().is_some_and(Candidate::leads);
        let elections = self.candidates.chunks(CANDIDATES_PER_ELECTION);
        let state = json!({
            "without_lease": self.candidates.iter().filter(|entry| !has_lease(entry)).count(),
            "without_leader": elections.filter(|election| !election.iter().any(leads)).count(),
        });
        writeln!(io::stdout(), "{state}")
    }
}

impl Candidate {
    fn has_lease(&self) -> bool {
        self.session.health().get().is_safe()
    }

    fn leads(&self) -> bool {
        self.election.term().is_some()
    }
}
