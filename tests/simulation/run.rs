//! One run: the replicas, the faults of a plan, a calm time, and the end of all replicas.

use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::join_all;
use tenure::etcd_client::GetOptions;
use tenure::testing::FakeEtcd;
use tokio::runtime::Handle;

use crate::cluster::{Cluster, change, tick};
use crate::figure::Figure;
use crate::net::LAST_RETRANSMISSION;
use crate::plan::{Event, Load, Plan};
use crate::replica::{LEADER, MUTEX, Replica, USER_LEASES};
use crate::truth::{self, FENCED_KEY, SESSIONS, WATCHED_KEY};
use crate::world::{Millis, WORLD, look, now, peak, sleep, sleep_until, within};

/// So long after the last fault, all is as if there had been none.
const RECOVERY: Millis = 25_000;

/// A fleet is back if all is well for so long.
const STEADY: Millis = 15_000;

/// The steps of a revival take about half of this time.
const REVIVAL_TIMEOUT: Millis = 120_000;

pub(crate) async fn run(plan: &Plan) {
    FakeEtcd::dial_with(crate::net::dial);
    change(|cluster| *cluster = Cluster::new(plan.members, plan.round_trip));
    tokio::spawn(tick());
    WORLD.etcd.keep_expired_leases();
    tokio::spawn(crate::expiry::scan());
    let mut store = WORLD.etcd.client().await.unwrap();
    let tasks = || Handle::current().metrics().num_alive_tasks() as u64;
    let own_tasks = tasks();
    sleep(1).await;

    let is_busy = plan.service.load == Load::Busy;
    if plan.service.load == Load::Download {
        store.put("data", vec![0; 1_000_000], None).await.unwrap();
    }
    let start = |index| {
        let replica = Replica { index, service: plan.service, stop: <_>::default(), observed: <_>::default() };
        (replica.clone(), tokio::spawn(replica.run()))
    };
    let mut replicas: Vec<_> = (0..plan.replicas).map(start).collect();
    let deploying = async {
        let Some(delay) = plan.deploys_after else { return };
        sleep_until(fastrand::choice(&plan.events).unwrap().at + delay).await;
        let Some(leader) = LEADER.lock().unwrap().holder else { return };
        tracing::info!("r{leader} shuts down");
        replicas[leader].0.stop.cancel();
        replicas.push(start(replicas.len()));
    };
    let reviving = async {
        let Some(revival) = plan.revival else { return };
        sleep_until(plan.at).await;
        within(REVIVAL_TIMEOUT, revival.inflict(plan.service.ttl)).await.expect("a step of the revival never came");
    };
    let watching = tokio::spawn(measure_waits(plan.service.load));
    let coming_back = plan.bounds.contains_key(&Figure::Comeback).then(|| tokio::spawn(measure_comeback(plan.at)));
    let changing = tokio::spawn(truth::change_watched_key(store.clone()));
    tokio::join!(deploying, reviving, join_all(plan.events.iter().map(inflict)));
    // An overload lasts until its backlog is worked off.
    WORLD.capacity.work(0).await;
    sleep(RECOVERY).await;
    watching.abort();
    changing.abort();
    if let Some(coming_back) = coming_back {
        coming_back.abort();
    }

    peak(Figure::MissedEvents, truth::oldest_unseen_change().is_some_and(|written| written + 1_000 < now()).into());
    let token = LEADER.lock().unwrap().token;
    peak(Figure::NotRecovered, LEADER.lock().unwrap().holder.is_none().into());
    peak(Figure::NotRecovered, (is_busy && now() - MUTEX.lock().unwrap().changed > 15_000).into());
    let running: Vec<_> = replicas.iter().map(|(replica, _)| replica).filter(|it| !it.stop.is_cancelled()).collect();
    let candidates = store.get("leader/", Some(GetOptions::new().with_prefix())).await.unwrap().kvs().len();
    peak(Figure::NotRecovered, (candidates != running.len()).into());
    for replica in &running {
        peak(Figure::StaleObserver, (*replica.observed.lock().unwrap() != token).into());
    }

    // TCP can deliver a grant long after its session has given it up. That lease has no key, and can only expire.
    sleep_until(LAST_RETRANSMISSION.load(Relaxed) + plan.service.ttl + 1_000).await;
    for replica in running {
        replica.stop.cancel();
    }
    tracing::info!("all shut down");
    within(RECOVERY, join_all(replicas.into_iter().map(|(_, task)| task))).await;
    let keys = store.get("", Some(GetOptions::new().with_all_keys())).await.unwrap();
    peak(
        Figure::LeftKeys,
        keys.kvs().iter().filter(|kv| !["data", FENCED_KEY, WATCHED_KEY].contains(&kv.key_str().unwrap())).count()
            as u64,
    );
    let leases = store.leases().await.unwrap();
    peak(Figure::LeftLeases, leases.leases().iter().filter(|lease| !USER_LEASES.contains(&lease.id())).count() as u64);
    sleep(RECOVERY).await;
    peak(Figure::LeftWatches, WORLD.etcd.watches() as u64);
    peak(Figure::LeftTasks, tasks() - own_tasks);
    truth::check_writes(&mut store).await;
}

/// Measures for how long no work runs under a name, and a watch lacks an event, although etcd serves.
async fn measure_waits(load: Load) {
    let mut serves_since = 0;
    loop {
        sleep(100).await;
        if !look(Cluster::serves) {
            serves_since = now();
        }
        if let Some(written) = truth::oldest_unseen_change() {
            peak(Figure::WatchLag, now() - written.max(serves_since));
        }
        for office in [&LEADER].into_iter().chain((load == Load::Busy).then_some(&MUTEX)) {
            let office = office.lock().unwrap();
            if office.holder.is_none() {
                peak(Figure::IdleInVain, now() - office.changed.max(serves_since));
            }
        }
    }
}

/// Measures how long it takes from the time `back` until all sessions are safe and one leads, and stay so.
async fn measure_comeback(back: Millis) {
    sleep_until(back).await;
    let mut well_since = back;
    while now() < well_since + STEADY {
        let are_safe = SESSIONS.lock().unwrap().values().all(|(session, _)| session.health().get().is_safe());
        if !are_safe || LEADER.lock().unwrap().holder.is_none() {
            well_since = now();
            peak(Figure::Comeback, well_since - back);
        }
        sleep(100).await;
    }
}

async fn inflict(Event { at, lasts, members, fault }: &Event) {
    sleep_until(*at).await;
    tracing::info!("{fault:?} begins on {members:?}");
    change(|cluster| cluster.begin(members, fault));
    sleep(*lasts).await;
    tracing::info!("{fault:?} ends on {members:?}");
    change(|cluster| cluster.end(members, fault));
}
