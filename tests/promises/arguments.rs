//! The rows for arguments and options: every variant of a call heeds them.

use std::future::pending;

use tenure::etcd_client::{GetOptions, KeyValue, PutOptions};
use tenure::{Kind as Lock, Once};
use tokio::time::{Instant, sleep};

use crate::calls::{Call, Kind};
use crate::common::today;
use crate::common::{IfFree as _, soon};
use crate::stage::{Options, Order, ROUND_TRIP, Running, SECOND, Stage, TTL, USUAL, VALUE, in_memory};

fn parts(call: &Call) -> (&'static str, &'static str) {
    call.name.split_once("::").unwrap()
}

/// Returns the kind of hold that a call asks for in the queue of its name.
fn asked_by(call: &Call) -> Option<Lock> {
    match parts(call) {
        (_, "queue" | "force_release" | "request_revocation") => None,
        ("Mutex" | "ReentrantMutex", _) => Some(Lock::Mutex),
        ("Session", method) if method.contains("_all") => Some(Lock::Mutex),
        ("RwLock", method) if method.contains("read") => Some(Lock::Read),
        ("RwLock", _) => Some(Lock::Write),
        ("Semaphore", _) => Some(Lock::Semaphore),
        _ => None,
    }
}

/// Returns when the call has got as far as it can.
async fn settle(stage: &Stage) -> Running {
    let running = stage.start();
    sleep(SECOND).await;
    running
}

async fn answer(stage: &Stage) -> String {
    stage.order(Order::Return);
    format!("{:?}", soon("it returns", stage.start()).await.unwrap().unwrap())
}

/// Returns whether the call has got what it asked for.
async fn succeeds(stage: &Stage) -> bool {
    stage.order(Order::Return);
    soon("it returns", stage.start()).await.unwrap().if_free().unwrap().is_some()
}

/// Returns all that was ever written.
async fn written(stage: &Stage) -> Vec<KeyValue> {
    let mut written = Vec::new();
    for revision in 1..=stage.fake().revision() {
        let options = GetOptions::new().with_all_keys().with_revision(revision);
        written.extend(stage.client.clone().get("", Some(options)).await.unwrap().take_kvs());
    }
    written
}

#[test]
fn a_lock_has_the_kind_the_permits_and_the_names_that_were_asked_for() {
    let exception = |call: &Call| asked_by(call).is_none().then_some("it takes no lock");
    in_memory(exception, async |call| {
        let stage = Stage::new(call, Options { count: 3, spare: 2, ..USUAL }).await;
        let _running = settle(&stage).await;
        let names = stage.caller.names();
        for name in if call.name.contains("_all") { &names[..] } else { &names[..1] } {
            let [entry] = &stage.caller.viewer().queue(name).await.unwrap()[..] else { panic!("one key in {name}") };
            assert_eq!(entry.kind(), asked_by(call));
            if entry.kind() == Some(Lock::Semaphore) {
                let permits = if call.name.contains("_many") { 3 } else { 1 };
                assert_eq!((entry.permits(), entry.capacity()), (Some(permits), Some(5)));
            }
        }
    });
}

#[test]
fn a_call_waits_for_a_rival_as_long_as_its_name_says() {
    let exception = |call: &Call| {
        let waits = asked_by(call).is_some() || call.name.starts_with("NumberPool") || call.name.contains("campaign");
        (!waits || call.name.contains("enqueue")).then_some("it waits for no hold")
    };
    in_memory(exception, async |call| {
        let limit = 3 * SECOND;
        let stage = Stage::new(call, Options { limit, ..USUAL }).await;
        let rival = stage.rival().await;
        let is_reader = asked_by(call) == Some(Lock::Read);
        let _writer = if is_reader { Some(rival.caller.rwlock().write().await.unwrap()) } else { None };
        let _holding = settle(&rival).await;
        let begun = Instant::now();
        let answer = tokio::time::timeout(2 * limit, succeeds(&stage)).await.ok();
        let expected = match call.name.contains("::try_") {
            true if call.has_limit() => (Some(false), 3),
            true => (Some(false), 0),
            false => (None, 6),
        };
        assert_eq!((answer, begun.elapsed().as_secs()), expected);
    });
}

#[test]
fn a_value_or_a_reason_reaches_etcd() {
    let exception = |call: &Call| match parts(call) {
        ("Election" | "Partitions", "run" | "try_run" | "enqueue") => None,
        (_, "join" | "register" | "update" | "proclaim" | "fail" | "request_revocation") => None,
        (_, method) => (!method.contains("campaign")).then_some("it takes none"),
    };
    in_memory(exception, async |call| {
        let stage = Stage::new(call, USUAL).await;
        let asks = call.name.ends_with("request_revocation");
        let _asked = if asks { Some(stage.caller.mutex().lock().await.unwrap()) } else { None };
        let _running = settle(&stage).await;
        assert!(written(&stage).await.iter().any(|kv| String::from_utf8_lossy(kv.value()).contains(VALUE)));
    });
}

#[test]
fn an_owner_enters_again() {
    let exception = |call: &Call| (parts(call).0 != "ReentrantMutex").then_some("it has no owner");
    in_memory(exception, async |call| {
        let stage = Stage::new(call, USUAL).await;
        let mut owner = stage.caller.owner();
        let _outer = owner.lock().await.unwrap();
        *stage.caller.owner.lock().unwrap() = Some(owner);
        assert!(succeeds(&stage).await);
    });
}

#[test]
fn a_number_comes_from_the_whole_pool_and_after_its_cooldown() {
    let exception = |call: &Call| (parts(call).0 != "NumberPool").then_some("it takes no number");
    in_memory(exception, async |call| {
        let stage = Stage::new(call, Options { count: 2, cooldown: 3 * SECOND, ..USUAL }).await;
        let _other = stage.caller.numbers().take().await.unwrap();
        let begun = Instant::now();
        assert!(succeeds(&stage).await);
        assert_eq!(begun.elapsed().as_secs(), 3);
    });
}

#[test]
fn a_higher_priority_takes_over() {
    let exception = |call: &Call| (!matches!(call.kind, Kind::Leader | Kind::TryLeader)).then_some("it states none");
    in_memory(exception, async |call| {
        let stage = Stage::new(call, Options { priority: 1, ..USUAL }).await;
        let lower = stage.rival().await.caller.election.clone().priority(0);
        tokio::spawn(lower.run("", Default::default(), |_| pending()));
        sleep(SECOND).await;
        let _running = stage.within(TTL, "it leads", stage.start_work(Order::Wait)).await;
    });
}

/// Returns the TTL of the record of the slot, while the work runs or the caller has the slot.
async fn early_record(call: &'static Call, job: fn(Once) -> Once) -> Option<i64> {
    let stage = Stage::new(call, Options { job, ..USUAL }).await;
    let _running = settle(&stage).await;
    let record = written(&stage).await.into_iter().find(|kv| kv.key().starts_with(b"~session/once/"))?;
    Some(stage.client.clone().lease_time_to_live(record.lease(), None).await.unwrap().granted_ttl())
}

#[test]
fn a_job_heeds_at_most_once_and_keep() {
    let exception = |call: &Call| match parts(call) {
        ("Once" | "Schedule", method) if method != "forget" => None,
        _ => Some("it begins no slot"),
    };
    in_memory(exception, async |call| {
        assert_eq!(early_record(call, |job| job).await, None);
        let brief = early_record(call, |job| job.at_most_once().keep(1_000 * SECOND)).await.unwrap();
        let long = early_record(call, |job| job.at_most_once().keep(9_000 * SECOND)).await.unwrap();
        // Each has begun at another time of day.
        assert!((long - brief - 8_000).abs() < 100, "{brief}, {long}");
    });
}

const BELOW: Options = Options { namespace: "ours/", ..USUAL };

#[test]
fn every_call_writes_below_the_namespace() {
    in_memory(
        |_| None,
        async |call| {
            let stage = Stage::new(call, BELOW).await;
            let _running = settle(&stage).await;
            assert!(written(&stage).await.iter().all(|kv| kv.key().starts_with(b"ours/")));
        },
    );
}

#[test]
fn every_question_reads_below_the_namespace() {
    let exception = |call: &Call| {
        let asks = matches!(parts(call).1, "queue" | "holders" | "candidates" | "leader" | "members" | "job");
        (!asks).then_some("it is no question")
    };
    in_memory(exception, async |call| {
        let stage = Stage::new(call, BELOW).await;
        let nobody = answer(&stage).await;
        let _kept: Box<dyn Send> = match parts(call).1 {
            "members" => Box::new(stage.caller.group().join("").await.unwrap()),
            "job" => Box::new(stage.caller.job().claim(today()).await.unwrap()),
            _ => Box::new(stage.caller.election.campaign("").await.unwrap()),
        };
        assert_ne!(answer(&stage).await, nobody);
    });
}

/// A session uses the names of its keys again. The next hold gets this one before, during or after the call.
#[test]
fn force_ends_only_the_hold_with_its_token() {
    let exception = |call: &Call| (parts(call).1 != "force_release").then_some("it ends no hold by force");
    in_memory(exception, async |call| {
        for quarters in 0..8 {
            let stage = Stage::new(call, USUAL).await;
            let key = format!("{}/1-0", call.name);
            let options = PutOptions::new().with_lease(stage.caller.session.lease_id());
            let hold = async || stage.client.clone().put(&*key, "", Some(options.clone())).await.unwrap();
            hold().await;
            stage.caller.victim.set(stage.fake().revision().to_string().parse().unwrap()).unwrap();
            let replace = async {
                sleep(quarters * ROUND_TRIP / 4).await;
                let has_stood = stage.fake().delete(&key);
                hold().await;
                has_stood
            };
            let (released, has_stood) = tokio::join!(answer(&stage), replace);
            assert_eq!(stage.keys().await, [key.as_bytes()]);
            assert_eq!(released, (!has_stood).to_string());
            assert!(!has_stood || quarters < 7, "the last one comes too late");
        }
    });
}
