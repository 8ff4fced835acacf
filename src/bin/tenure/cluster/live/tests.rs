//! A model that has followed etcd shows the same as one that has just read it, whatever was written and deleted.

use std::collections::BTreeMap;

use clap::Parser as _;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::TestRunner;
use serde_json::{Value, json};
use tenure::etcd_client::{Client, DeleteOptions, GetOptions, LeaseGrantOptions, PutOptions, Txn, TxnOp};
use tenure::testing::{Etcd, FakeEtcd};
use tokio::task::LocalSet;

use super::listed::Listed;
use super::*;
use crate::args::Arguments;
use crate::cluster::partitions::of_group;
use crate::cluster::queues::Usage;
use crate::commands::list::{object, queues};

const LEASES: [i64; 2] = [0x1111_1111_1111_1111, 0x2222_2222_2222_2222];

/// A pool or a group and its numbers come up most often.
const NAMES: &[&str] = &["a", "a", "a", "a/0", "a/0", "a/1", "a/01", "a/inner/b"];

const VALUES: &[&str] = &[
    "",
    "text",
    r#"{"identity":"one"}"#,
    r#"{"priority":3}"#,
    r#"{"identity":"one","kind":"mutex"}"#,
    r#"{"identity":"one","kind":"read","since":1798000000000}"#,
    r#"{"identity":"one","kind":"semaphore","weight":1,"capacity":2}"#,
    "{\"identity\":\"one\",\"kind\":\"member\",\"capacity\":2}\nits value",
    r#"{"identity":"one","kind":"mutex","member":0}"#,
    r#"{"identity":"one","kind":"mutex","pool":{"count":2}}"#,
    r#"{"identity":"one","kind":"mutex","pool":{"count":3,"number":0}}"#,
    r#"{"expires":"9000-01-01T00:00:00Z","given_up":"2020-01-01T00:00:00Z"}"#,
];

#[derive(Clone, Debug)]
enum Step {
    /// In one transaction: keys with their values and leases.
    Put(Vec<(Vec<u8>, &'static str, i64)>),
    /// The key that exists at this index, or all that begin like it up to their last letter.
    Delete { index: usize, with_similar: bool },
    /// The model catches up.
    Pause,
}

fn step() -> impl Strategy<Value = Step> {
    let key = (select(NAMES), select(&LEASES[..]), 0..16u8).prop_map(|(name, lease, form)| match form {
        0..4 => (format!("{name}/{lease:x}-0").into_bytes(), lease),
        4 => (format!("{name}/r-{lease:x}-1").into_bytes(), lease),
        5 => (format!("{name}/{lease:x}").into_bytes(), 0),
        6..9 => (format!("{name}/{form}").into_bytes(), if lease == LEASES[0] { 0 } else { lease }),
        9 => (format!("{name}/version").into_bytes(), lease),
        10 | 11 => ([name.as_bytes(), &[b'/', 0xf0 + form]].concat(), 0),
        12 => (format!("~session/{:x}", LEASES[1]).into_bytes(), LEASES[1]),
        13 => (format!("a/inner/~session/{:x}", LEASES[0]).into_bytes(), LEASES[0]),
        14 => (format!("~session/rank/{name}/{lease:x}-2").into_bytes(), lease),
        _ => (format!("~session/job/{name}").into_bytes(), lease),
    });
    let put = (key, select(VALUES)).prop_map(|((key, lease), value)| (key, value, lease));
    prop_oneof![
        5 => prop::collection::vec(put, 1..4).prop_map(Step::Put),
        4 => (0..64usize, prop::bool::weighted(0.2)).prop_map(|(index, with_similar)| Step::Delete { index, with_similar }),
        1 => Just(Step::Pause),
    ]
}

/// All that does not depend on the past.
fn shown(model: &Model) -> Value {
    let line = |listed: &Listed<'_>| {
        let entries: Vec<_> = listed.places().map(|place| object(place, &model.sessions, None)).collect();
        let findings: Vec<_> = listed.contenders().map(|place| place.warning(Usage::InUse)).collect();
        json!([listed.name, listed.kind(), listed.held_by(&model.sessions, 9), listed.waiting(), entries, findings])
    };
    let listed = model.listed();
    let lines: Vec<_> = listed.iter().filter(|listed| listed.places().next().is_some()).map(line).collect();
    json!([lines, queues(model), model.entries("a").len(), of_group(model, "a")])
}

/// One etcd, with a namespace for each case.
struct Case {
    client: Client,
    namespace: String,
    scope: Scope,
    /// The revision of the last write that the watch of the queues reports.
    last_seen: i64,
}

impl Case {
    async fn start(&self) -> Live {
        let common = Arguments::parse_from(["tenure", "ls", "--namespace", &self.namespace]).common;
        Live::follow(Reader::new(self.client.clone(), &common), &self.scope).await.unwrap()
    }

    async fn write(&mut self, step: &Step) {
        match step {
            Step::Put(keys) => {
                let keys: BTreeMap<_, _> = keys.iter().map(|(key, value, lease)| (key, (*value, *lease))).collect();
                let put = |(key, (value, lease)): (&Vec<u8>, _)| {
                    TxnOp::put(
                        [self.namespace.as_bytes(), key].concat(),
                        value,
                        Some(PutOptions::new().with_lease(lease)),
                    )
                };
                self.client.txn(Txn::new().and_then(keys.into_iter().map(put).collect::<Vec<_>>())).await.unwrap();
            }
            Step::Delete { index, with_similar } => {
                let all = self.client.get(&*self.namespace, Some(GetOptions::new().with_prefix())).await.unwrap();
                let Some(kv) = all.kvs().iter().cycle().nth(*index) else { return };
                let key = &kv.key()[..kv.key().len() - usize::from(*with_similar)];
                self.client.delete(key, with_similar.then(|| DeleteOptions::new().with_prefix())).await.unwrap();
            }
            Step::Pause => {
                let mark = format!("{}{}-mark", self.namespace, self.scope.prefix);
                self.last_seen = self.client.put(mark, "", None).await.unwrap().header().unwrap().revision();
            }
        }
    }

    /// Lets `running` hear etcd until it shows what a new model shows.
    async fn compare(&self, running: &mut Live, steps: &[Step]) {
        let expected = shown(&self.start().await.model);
        while running.model.revision < self.last_seen {
            running.hear().await;
        }
        let limit = time::Instant::now() + Duration::from_secs(30);
        while shown(&running.model) != expected {
            let now = shown(&running.model);
            assert!(time::Instant::now() < limit, "{:?} {steps:?}\nrunning: {now}\nnew: {expected}", self.scope);
            running.ask(&[]);
            let _ = time::timeout(VALUE_READ_PAUSE / 4, running.hear()).await;
        }
    }
}

async fn check(mut client: Client, cases: usize) {
    for lease in LEASES {
        client.lease_grant(100_000, Some(LeaseGrantOptions::new().with_id(lease))).await.unwrap();
    }
    let scope = (select(&["", "", "a", "a/", "a/1"][..]), prop::bool::weighted(0.2));
    let inputs = (scope, prop::collection::vec(step(), 0..6), prop::collection::vec(step(), 1..24));
    let mut runner = TestRunner::default();
    for number in 0..cases {
        let ((prefix, all), before, meanwhile) = inputs.new_tree(&mut runner).unwrap().current();
        let scope = Scope { prefix: prefix.to_owned(), all };
        let mut case = Case { client: client.clone(), namespace: format!("{number}/"), scope, last_seen: 0 };
        let steps = [&before[..], &meanwhile, &[Step::Pause]].concat();
        let play = async {
            for step in &before {
                case.write(step).await;
            }
            let mut running = case.start().await;
            for (at, step) in steps.iter().enumerate().skip(before.len()) {
                case.write(step).await;
                if let Step::Pause = step {
                    case.compare(&mut running, &steps[..at]).await;
                }
            }
        };
        LocalSet::new().run_until(play).await;
    }
}

#[tokio::test]
async fn a_running_model_shows_the_same_as_a_new_one() {
    let etcd = Etcd::start().await.unwrap();
    check(etcd.client().await.unwrap(), 4).await;
}

#[tokio::test(start_paused = true)]
async fn a_running_model_shows_the_same_as_a_new_one_in_memory() {
    let etcd = FakeEtcd::new();
    let cases = if std::env::var_os("TENURE_FULL").is_some() { 2_000 } else { 30 };
    check(etcd.client().await.unwrap(), cases).await;
}
