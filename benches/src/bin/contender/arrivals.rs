//! Many sessions that ask for one lock at the same moment, while somebody holds it.
//!
//! If etcd collapses, that is a result: every wait has a limit, and the figures say what happened until then.

mod bystander;
mod calls;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use tenure::etcd_client::{Client, GetOptions, SortOrder, SortTarget};
use tenure::{Health, Session};
use tokio::time::{Instant, sleep, timeout};

use self::bystander::Bystander;
use self::calls::{Calls, Held, Kind};
use crate::bench::{self, Bench, Settings};
use crate::clock::{self, millis, now};
use crate::distribution::Distribution;
use crate::probe::Probe;

/// The holder keeps its lease, whatever happens to the others.
const HOLDER_TTL: Duration = Duration::from_mins(10);
/// Not shorter, since a probe costs etcd processor time too.
const POLL: Duration = Duration::from_millis(250);
/// For how long etcd must have had nothing to do.
const CALM: Duration = Duration::from_secs(1);
/// So many transactions from one probe to the next are no work: the bystander makes one.
const MAX_IDLE_TRANSACTIONS: f64 = 4.0;
/// An idle session tests its watch stream once in a TTL, with a read and a watch. So this share of them may be at it.
const TESTING: f64 = 0.005;
/// No hand-off begins after this time, and none may take longer.
const SERVING: Duration = Duration::from_secs(10);

#[derive(Args)]
#[command(mut_arg("ttl", |ttl| ttl.default_value("10")))]
pub struct Options {
    #[command(flatten)]
    settings: Settings,
    /// Starts an etcd for this measurement alone.
    #[arg(long, required_unless_present = "metrics")]
    start_etcd: bool,
    /// Sessions that ask.
    #[arg(long, default_value_t = 250)]
    n: usize,
    /// What they ask for.
    #[arg(long, value_enum, default_value_t = Kind::Mutex)]
    kind: Kind,
    /// 9 of 10 sessions give up after this time, as with `try_lock_for`.
    #[arg(long, value_parser = clock::duration)]
    try_for: Option<Duration>,
    /// How long it may take until all stand in the queue and etcd is calm.
    #[arg(long, default_value = "60s", value_parser = clock::duration)]
    limit: Duration,
    /// Hand-offs that are measured then, in 10 s at most.
    #[arg(long, default_value_t = 200)]
    handoffs: usize,
}

pub async fn run(Options { mut settings, start_etcd, n, kind, try_for, limit, handoffs }: Options) -> Result<()> {
    let _etcd = if start_etcd { Some(settings.start_etcd().await?) } else { None };
    let mut bench = Bench::open(settings, "arrivals").await?;
    let client = bench::connect(&bench.settings.endpoints).await?;
    let holder = bench.builder().ttl(HOLDER_TTL).open().await?;
    let name = bench.name("wanted");
    let mut held = kind.occupy(&holder, &name).await?;
    let queue = Queue { client, prefix: format!("{name}/"), holders: held.len() };
    let sessions =
        bench.sessions(n, 64).await.context("cannot open the sessions; nobody has asked for the lock yet")?;
    let leases: Vec<_> = sessions.iter().map(Session::lease_id).collect();
    let bystander = Bystander::start(&bench).await?;

    let before = bench.probe().await?;
    let mut calls = Calls::start(&sessions, kind, &name, try_for);
    let mut after = before.clone();
    let calm = timeout(limit, settle(&bench, &queue, &mut calls, &mut after)).await.ok().transpose()?.is_some();
    bench.set("sessions", n);
    bench.set("ttl_s", bench.settings.ttl);
    bench.set("calm_ms", calm.then(|| millis(after.nanos_since(&before))));
    bench.set("time_outs", usize::from(!calm));
    bench.set("kv_requests_each", (after.kv_requests_since(&before) / n as f64 * 100.0).round() / 100.0);
    bench.set("cost_arrival", after.cost(&before, n));
    calls.collect()?;
    ensure!(calls.granted == 0, "{} got the lock while the holder had it", calls.granted);

    if calm && handoffs > 0 {
        let first = queue.first_waiters(handoffs).await?;
        serve(&mut bench, held.remove(0), &mut calls, &first).await?;
    }

    calls.collect()?;
    bench.set("gave_up", calls.gave_up);
    bench.set("failed_calls", calls.errors.len());
    bench.set("first_error", calls.errors.first().cloned());
    bench.set("lost_leases", sessions.iter().zip(leases).filter(|(session, lease)| has_lost(session, *lease)).count());
    bench.set("bystander", bystander.stop().await?);
    bench.print();
    // Closing would hand the lock through thousands of sessions. Their leases expire.
    Ok(())
}

/// A session keeps the id of a lost lease until it has a new one.
fn has_lost(session: &Session, lease: i64) -> bool {
    matches!(session.health().get(), Health::Lost(_)) || session.lease_id() != lease
}

/// Waits until all who still wait stand in the queue, and etcd is calm. Keeps in `busy` the probe that ends etcd's
/// work.
async fn settle(bench: &Bench, queue: &Queue, calls: &mut Calls, busy: &mut Probe) -> Result<()> {
    let mut last = busy.clone();
    let idle = MAX_IDLE_TRANSACTIONS + TESTING * calls.waiting() as f64;
    loop {
        sleep(POLL).await;
        let probe = bench.probe().await?;
        calls.collect()?;
        let has_transactions = probe.transactions() - last.transactions() > MAX_IDLE_TRANSACTIONS;
        let has_new_watches = (probe.watches() - busy.watches()).abs() > idle;
        if has_transactions || has_new_watches || probe.kv_requests_open() > idle {
            *busy = probe.clone();
        }
        let calm = Duration::from_nanos(probe.nanos_since(busy)) >= CALM;
        // etcd may be too busy to count, which is no failure of the measurement.
        if calm && calls.only_patient_wait() && queue.waiters().await.is_ok_and(|count| count == calls.waiting()) {
            return Ok(());
        }
        last = probe;
    }
}

/// Passes the lock on, and expects it to reach the keys `first` in their order.
async fn serve(bench: &mut Bench, mut held: Held, calls: &mut Calls, first: &[String]) -> Result<()> {
    let before = bench.probe().await?;
    let until = Instant::now() + SERVING;
    let mut took = Vec::new();
    let mut out_of_order = 0;
    for key in first.iter().take_while(|_| Instant::now() < until) {
        let released = now();
        let handing = async {
            held.release().await?;
            calls.next_grant().await
        };
        let Ok(grant) = timeout(SERVING, handing).await else {
            bench.set("time_outs", 1);
            break;
        };
        let grant = grant?;
        took.push(grant.at.checked_sub(released).context("a waiter got the lock before its release")?);
        out_of_order += usize::from(grant.held.key() != key);
        held = grant.held;
    }
    let after = bench.probe().await?;
    bench.set("out_of_order", out_of_order);
    bench.set("cost_handoff", after.cost(&before, took.len()));
    bench.set("handoff", Distribution::of(took).summary());
    Ok(())
}

/// The queue as etcd has it, read without the library.
struct Queue {
    client: Client,
    prefix: String,
    holders: usize,
}

impl Queue {
    async fn waiters(&self) -> Result<usize> {
        let options = GetOptions::new().with_prefix().with_count_only();
        let keys = self.client.kv_client().get(&*self.prefix, Some(options)).await?.count();
        Ok(usize::try_from(keys)?.saturating_sub(self.holders))
    }

    /// Their keys, the oldest first.
    async fn first_waiters(&self, most: usize) -> Result<Vec<String>> {
        let options = GetOptions::new().with_prefix().with_keys_only().with_sort(SortTarget::Create, SortOrder::Ascend);
        let listed = self.client.kv_client().get(&*self.prefix, Some(options)).await?;
        listed.kvs().iter().skip(self.holders).take(most).map(|entry| Ok(entry.key_str()?.to_owned())).collect()
    }
}
