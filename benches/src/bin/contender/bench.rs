//! The start of every measurement: connections, sessions, and unused names.

use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use serde_json::{Map, Value, json};
use tenure::etcd_client::Client;
use tenure::testing::Etcd;
use tenure::{Direct, Session, SessionBuilder};

use crate::clock;
use crate::probe::Probe;

/// The flags that all contenders know.
#[derive(Args, Clone)]
pub struct Settings {
    /// etcd's endpoints, HOST:PORT, separated by commas.
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:2379")]
    pub endpoints: Vec<String>,
    /// URLs of etcd's metrics, separated by commas; without, no counters of etcd.
    #[arg(long, value_delimiter = ',')]
    pub metrics: Vec<String>,
    /// Processes of etcd, separated by commas; without, neither its memory nor its CPU time.
    #[arg(long, value_delimiter = ',')]
    pub etcd_pid: Vec<u32>,
    /// A text that is copied into the output.
    #[arg(long, default_value = "")]
    pub label: String,
    /// Connections for plain requests. Each session has one of its own.
    #[arg(long, default_value_t = 1)]
    pub clients: usize,
    /// The sessions' TTL in seconds.
    #[arg(long, default_value_t = 60)]
    pub ttl: u64,
    /// Hand locks over directly, by datagram.
    #[arg(long)]
    pub direct: bool,
}

impl Settings {
    /// Starts an etcd that does not wait for its disk, and points these settings at it.
    pub async fn start_etcd(&mut self) -> Result<Etcd> {
        let etcd = Etcd::start().await?;
        self.endpoints = etcd.endpoints();
        self.metrics = self.endpoints.iter().map(|endpoint| format!("http://{endpoint}/metrics")).collect();
        self.etcd_pid = etcd.pid(0).into_iter().collect();
        Ok(etcd)
    }

    /// For a process of its own, which measures nothing of etcd's.
    pub fn flags(&self, clients: usize) -> Vec<String> {
        let endpoints = self.endpoints.join(",");
        let ttl = self.ttl.to_string();
        let flags = ["--endpoints", &endpoints, "--clients", &clients.to_string(), "--ttl", &ttl].map(String::from);
        flags.into_iter().chain(self.direct.then(|| "--direct".into())).collect()
    }
}

pub struct Bench {
    pub settings: Settings,
    clients: Vec<Client>,
    prefix: String,
    result: Map<String, Value>,
}

impl Bench {
    pub async fn open(settings: Settings, name: &str) -> Result<Self> {
        let mut clients = Vec::new();
        for _ in 0..settings.clients.max(1) {
            clients.push(connect(&settings.endpoints).await?);
        }
        let mut result = Map::new();
        for (key, value) in [
            ("bench", json!(name)),
            ("impl", json!("tenure")),
            ("impl_version", json!(tenure_bench::version())),
            ("label", json!(settings.label)),
            ("endpoints", json!(settings.endpoints.join(","))),
            ("clients", json!(settings.clients)),
        ] {
            result.insert(key.into(), value);
        }
        let prefix = format!("bench/{}-{}/", std::process::id(), clock::now());
        Ok(Self { settings, clients, prefix, result })
    }

    pub fn client(&self, index: usize) -> Client {
        self.clients[index % self.clients.len()].clone()
    }

    pub fn name(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    pub async fn session(&self) -> Result<Session> {
        Ok(self.builder().open().await?)
    }

    /// Each session connects by itself, as in the README.
    pub fn builder(&self) -> SessionBuilder {
        let builder = SessionBuilder::connect(&self.settings.endpoints).ttl(Duration::from_secs(self.settings.ttl));
        if self.settings.direct { builder.direct(Direct::bind("127.0.0.1:0")) } else { builder }
    }

    pub async fn sessions(&self, count: usize, parallel: usize) -> Result<Vec<Session>> {
        let mut sessions = Vec::with_capacity(count);
        while sessions.len() < count {
            let batch = sessions.len()..count.min(sessions.len() + parallel.max(1));
            let opening: Vec<_> = batch.map(|_| tokio::spawn(self.builder().open())).collect();
            for session in opening {
                sessions.push(session.await??);
            }
        }
        Ok(sessions)
    }

    pub async fn probe(&self) -> Result<Probe> {
        Probe::take(&self.settings).await
    }

    pub fn set(&mut self, key: &str, value: impl Into<Value>) {
        self.result.insert(key.into(), value.into());
    }

    pub fn print(self) {
        println!("{}", Value::Object(self.result));
    }
}

/// Connected, so that connecting is no part of what is measured.
pub async fn connect(endpoints: &[String]) -> Result<Client> {
    let mut client = tenure::connect_client(endpoints, || Ok(tenure::connect_options())).await?;
    client.get("bench", None).await.with_context(|| format!("cannot reach {}", endpoints.join(",")))?;
    Ok(client)
}

pub async fn close(sessions: Vec<Session>) -> Result<()> {
    for batch in sessions.chunks(64) {
        let closing: Vec<_> =
            batch.iter().cloned().map(|session| tokio::spawn(async move { session.close().await })).collect();
        for closed in closing {
            closed.await??;
        }
    }
    Ok(())
}
