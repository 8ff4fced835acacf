//! Whole sessions under random faults, in virtual time. The simulator runs only engines. This also runs what surrounds
//! them: renewals, new leases, the watch stream, the checks of the history, datagrams, and the services on top.
//!
//! 1. Valid holds exclude each other, and come in the order of their tokens. No waiter fails, each limit is kept, and no
//!    fenced write is applied twice, or after the next hold has begun. A dropped request still arrives. Work runs only
//!    under a valid hold, however it behaves. A number is held after its cooldown, and no session follows itself.
//! 2. A hold is lost only for a reason that the storm can cause.
//! 3. After the storm, every call completes and every service works. All observers, viewers and roles show the leader.
//! 4. Open sessions that do nothing have only their lease, their session key and its watch.
//!    Closed sessions leave nothing.
//!
//! `TENURE_STORMS` says how many seeds run, from `TENURE_FROM` on. A seed repeats its faults, but not the ids of leases
//! or the choices of `select!`. So a failure can need several tries. A single seed prints its log.

mod asking;
mod jobs;
mod ledger;
mod services;
mod work;

use std::cell::Cell;
use std::fmt::{self, Debug};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use std::{panic, thread};

use fastrand::Rng;
use tenure::etcd_client::{Client, GetOptions, KeyValue};
use tenure::testing::FakeEtcd;
use tenure::{Direct, Session};
use tokio::runtime::{Builder, Handle};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing_subscriber::fmt::format::Writer;

use self::jobs::{WRITTEN, work};
use self::ledger::{Ledger, UNAVAILABLE, Weather};
use self::services::{SERVICES, Service, check_losses, serve};
use self::work::MANNERS;

const SESSIONS: usize = 3;

const ENVOY: &str = "upstream connect error or disconnect/reset before headers. reset reason: connection termination";

/// In virtual time. It covers a TTL, the time limit of a call, and the longest delay between retries.
const PATIENCE: Duration = Duration::from_secs(60);

#[test]
fn sessions_recover_from_every_storm() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect(name));
    let from = number("TENURE_FROM").unwrap_or(1);
    let seeds = number("TENURE_STORMS").unwrap_or(30);
    if seeds == 1 {
        tracing_subscriber::fmt()
            .with_max_level(tracing::Level::DEBUG)
            .with_timer(virtual_time as fn(&mut Writer<'_>) -> _)
            .init();
    }
    // tokio would swallow the panic of a session's task.
    thread_local!(static HAS_PANICKED: Cell<bool> = const { Cell::new(false) });
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        HAS_PANICKED.set(true);
        print(info);
    }));
    let fails = |&seed: &u64| {
        let run = move || {
            Builder::new_current_thread().enable_all().start_paused(true).build().unwrap().block_on(run(seed));
            HAS_PANICKED.get()
        };
        thread::Builder::new().name(format!("seed {seed}")).spawn(run).unwrap().join().unwrap_or(true)
    };
    let failed: Vec<_> = (from..from + seeds).filter(fails).collect();
    assert!(failed.is_empty(), "these seeds have failed: {failed:?}");
}

fn virtual_time(log: &mut Writer<'_>) -> fmt::Result {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    write!(log, "{:8.3}", START.elapsed().as_secs_f64())
}

async fn run(seed: u64) {
    let etcd = FakeEtcd::new();
    etcd.keep_dropped_requests();
    let mut rng = Rng::with_seed(seed);
    let client = etcd.client().await.unwrap();
    let tasks = || Handle::current().metrics().num_alive_tasks();
    let tasks_of_etcd = tasks();
    let ledger = Arc::new(Ledger::new(rng.choice([Weather::Outages, Weather::Deletions, Weather::Rewinds]).unwrap()));
    let jobs = jobs::draw(&mut rng);
    let service = rng.choice(SERVICES).unwrap();
    let manner = rng.choice(MANNERS).unwrap();
    tracing::info!(?ledger.weather, ?jobs, ?service, ?manner, "the storm begins");
    let mut sessions = Vec::new();
    let mut services = JoinSet::new();
    for identity in 0..SESSIONS {
        let builder = Session::builder(etcd.client().await.unwrap()).identity(identity.to_string());
        // A datagram on loopback arrives before the virtual time goes on.
        let builder = if rng.bool() { builder.direct(Direct::bind("127.0.0.1:0")) } else { builder };
        let session = builder.ttl(Duration::from_secs(rng.u64(2..=10))).open().await.unwrap();
        services.spawn(serve(service, manner, session.clone(), ledger.clone()));
        services.spawn(check_losses(session.clone(), ledger.clone()));
        sessions.push(session);
    }
    becomes((service, manner), true, async || service.works(&client, &ledger).await).await;
    etcd.latency(Duration::from_millis(1));
    etcd.jitter(Duration::from_millis(rng.choice([2, 20, 60]).unwrap()), seed);
    ledger.storm.cancel();
    let mut workers = JoinSet::new();
    for session in sessions.iter().cycle().take(rng.usize(2..12)) {
        workers.spawn(work(jobs.clone(), etcd.clone(), session.clone(), ledger.clone(), rng.fork()));
    }
    // Queues form before the first fault.
    sleep(Duration::from_secs(rng.u64(..6))).await;
    for _ in 0..rng.u8(1..12) {
        sleep(a_while(&mut rng) / 4).await;
        strike(&etcd, &client, &sessions[rng.usize(..SESSIONS)], &ledger, rng.fork()).await;
    }
    etcd.delete("noise");
    ledger.calm.cancel();
    timeout(PATIENCE, workers.join_all()).await.unwrap_or_else(|_| panic!("one of {jobs:?} hangs"));
    // The records of a schedule have leases, too.
    if service != Service::Schedule {
        becomes("leases", Some(SESSIONS), async || leases(&client).await).await;
    }
    becomes((service, manner), true, async || service.works(&client, &ledger).await).await;
    ledger.shutdown.cancel();
    timeout(PATIENCE, services.join_all()).await.unwrap_or_else(|_| panic!("{service:?} hangs"));

    let is_session_key =
        |key: &String| sessions.iter().any(|session| *key == format!("~session/{:x}", session.lease_id()));
    let strays = async || {
        Some(keys(&client).await?.into_iter().filter(|key| !is_session_key(key) && !key.starts_with(WRITTEN)).collect())
    };
    becomes(("keys", ledger.weather, &jobs, service), Some(vec![]), strays).await;
    for record in records(&client).await.unwrap() {
        ledger.check_write(record.key_str().unwrap(), record.mod_revision());
    }
    becomes("watches", SESSIONS, async || etcd.watches()).await;
    for session in sessions {
        session.close().await.unwrap();
    }
    becomes("leases after the end", Some(0), async || leases(&client).await).await;
    becomes("tasks", tasks_of_etcd, async || tasks()).await;
}

/// Causes one fault, and ends it.
async fn strike(etcd: &FakeEtcd, client: &Client, session: &Session, ledger: &Ledger, mut rng: Rng) {
    // Most races are near the deadline of a lease.
    let length = if rng.bool() { a_while(&mut rng) } else { session.deadline().remaining() + a_while(&mut rng) / 20 };
    let fault = rng.u8(..11);
    tracing::info!(fault, ?length, session = session.identity(), "a fault begins");
    if fault <= 2 && ledger.weather != Weather::Outages {
        ledger.meddled.cancel();
    }
    match (fault, ledger.weather) {
        (0, Weather::Deletions) => {
            etcd.expire(session.lease_id());
        }
        (1 | 2, Weather::Deletions) => {
            if let Some(key) = rng.choice(keys(client).await.unwrap_or_default()) {
                etcd.delete(key);
            }
        }
        (0, Weather::Rewinds) => etcd.wipe(),
        (1 | 2, Weather::Rewinds) => {
            etcd.rewind((etcd.revision() - rng.i64(0..20)).max(1));
            // Others may pass the old revisions before a session looks.
            let write = |_| {
                let mut client = client.clone();
                async move { drop(client.put("noise", "", None).await) }
            };
            (0..rng.u8(..40)).map(write).collect::<JoinSet<_>>().join_all().await;
        }
        (3, _) => {
            for _ in 0..rng.u8(1..4) {
                etcd.lose_next_reply();
            }
        }
        (4, _) => {
            for _ in 0..rng.u8(1..4) {
                etcd.fail_next(UNAVAILABLE, "etcdserver: no leader");
            }
        }
        (10, _) => {
            for _ in 0..rng.u8(1..4) {
                // A proxy has lost its member, after or before it passed the request on.
                if rng.bool() {
                    etcd.answer_next_as_proxy(UNAVAILABLE, ENVOY);
                } else {
                    etcd.fail_next(UNAVAILABLE, ENVOY);
                }
            }
        }
        (5, _) => {
            etcd.freeze();
            sleep(length).await;
            etcd.resume();
        }
        (6, _) => {
            etcd.kill();
            sleep(length).await;
            etcd.restart();
        }
        (7, _) => {
            etcd.latency(a_while(&mut rng) / 2);
            sleep(length).await;
            etcd.latency(Duration::from_millis(1));
        }
        _ => {
            etcd.disconnect(session);
            sleep(length).await;
            etcd.compact();
            etcd.reconnect(session);
        }
    }
}

/// Returns a time of up to 4 s. Each order of magnitude is equally likely.
fn a_while(rng: &mut Rng) -> Duration {
    Duration::from_secs_f64(4000_f64.powf(rng.f64()) / 1000.)
}

async fn records(client: &Client) -> Option<Vec<KeyValue>> {
    Some(client.clone().get("", Some(GetOptions::new().with_all_keys())).await.ok()?.take_kvs())
}

async fn keys(client: &Client) -> Option<Vec<String>> {
    Some(records(client).await?.iter().map(|kv| kv.key_str().unwrap().to_owned()).collect())
}

async fn leases(client: &Client) -> Option<usize> {
    Some(client.clone().leases().await.ok()?.leases().len())
}

async fn becomes<T: PartialEq + Debug>(what: impl Debug, expected: T, ask: impl AsyncFn() -> T) {
    let begun = Instant::now();
    while let found = ask().await
        && found != expected
    {
        assert!(begun.elapsed() < PATIENCE, "{what:?}: {found:?} instead of {expected:?}");
        sleep(Duration::from_millis(250)).await;
    }
}
