//! The etcd in memory against a real one: the same random requests to both, through the same client, compared reply by
//! reply.

use std::collections::BTreeMap;
use std::fmt::Debug;

use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};
use tenure::etcd_client::{
    Client, CompactionOptions, Compare, CompareOp, DeleteOptions, Error, Event, EventType, GetOptions,
    LeaseGrantOptions, LeaseTimeToLiveOptions, PutOptions, ResponseHeader, SortOrder, SortTarget, Txn, TxnOp,
    WatchFilterType, WatchOptions, WatchRequestSender, WatchResponse, WatchResponseStream,
};
use tenure::testing::{Etcd, FakeEtcd};

const KEYS: [&str; 6] = ["a", "a/1", "a/2", "b", "b/1", "c"];
const VALUES: [&str; 3] = ["", "1", "2"];
/// The last one is never granted.
const LEASES: i64 = 3;

/// What is wrong with a put or a read in a transaction.
const FAULTS: [&str; 4] =
    ["key not found", "requested lease not found", "required revision has been compacted", "is a future revision"];

/// The key by which a stream knows that it has heard everything.
const END: &str = "end";

#[derive(Clone, Debug)]
enum Step {
    Do(Op),
    Txn(Vec<Comparison>, Vec<Op>, Vec<Op>, Option<(Comparison, Op)>),
    Compact(Back),
    Grant(i64, i64),
    Revoke(i64),
    TimeToLive(i64),
    Renew(i64),
    Leases,
    Watch(Span, Back, Option<WatchFilterType>, bool, i64),
    Cancel(i64),
}

#[derive(Clone, Debug)]
enum Op {
    Get {
        span: Span,
        at: Back,
        limit: i64,
        sort: Option<(SortTarget, SortOrder)>,
        bounds: [Option<i64>; 4],
        part: Part,
    },
    Put {
        key: usize,
        value: usize,
        lease: i64,
        prev: bool,
        keep: Keep,
    },
    Delete {
        span: Span,
        prev: bool,
    },
}

#[derive(Clone, Copy, Debug)]
enum Part {
    All,
    Keys,
    Count,
}

/// What a put leaves as it is.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Keep {
    Nothing,
    Value,
    Lease,
    Both,
}

#[derive(Clone, Copy, Debug)]
enum Span {
    Key(usize),
    Prefix(usize),
    Between(usize, usize),
    From(usize),
    All,
}

/// So many revisions before the present one. `None` for the present itself, as a request has it: 0.
type Back = Option<i64>;

#[derive(Clone, Debug)]
struct Comparison {
    span: Span,
    op: CompareOp,
    target: u8,
    back: i64,
    value: usize,
}

fn span() -> impl Strategy<Value = Span> {
    let key = 0..KEYS.len();
    prop_oneof![
        4 => key.clone().prop_map(Span::Key),
        2 => key.clone().prop_map(Span::Prefix),
        2 => (key.clone(), key.clone()).prop_map(|(from, until)| Span::Between(from, until)),
        1 => key.prop_map(Span::From),
        1 => Just(Span::All),
    ]
}

fn back() -> impl Strategy<Value = Back> {
    prop_oneof![4 => Just(None), 2 => (-1i64..12).prop_map(Some)]
}

fn op() -> impl Strategy<Value = Op> {
    use SortTarget::{Create, Key, Mod, Value, Version};
    let sort = (prop::sample::select(vec![Key, Version, Create, Mod, Value]), any::<bool>());
    let sort = sort.prop_map(|(target, up)| (target, if up { SortOrder::Ascend } else { SortOrder::Descend }));
    let bounds = prop::array::uniform4(prop::option::weighted(0.1, 0i64..12));
    let part = prop::sample::select(vec![Part::All, Part::All, Part::Keys, Part::Count]);
    let keep =
        prop::sample::select(vec![Keep::Nothing, Keep::Nothing, Keep::Nothing, Keep::Value, Keep::Lease, Keep::Both]);
    prop_oneof![
        3 => (span(), back(), 0i64..4, prop::option::of(sort), bounds, part)
            .prop_map(|(span, at, limit, sort, bounds, part)| Op::Get { span, at, limit, sort, bounds, part }),
        4 => (0..KEYS.len(), 0..VALUES.len(), 0..=LEASES, any::<bool>(), keep)
            .prop_map(|(key, value, lease, prev, keep)| Op::Put { key, value, lease, prev, keep }),
        1 => (span(), any::<bool>()).prop_map(|(span, prev)| Op::Delete { span, prev }),
    ]
}

fn comparison() -> impl Strategy<Value = Comparison> {
    let op = prop::sample::select(vec![CompareOp::Equal, CompareOp::Greater, CompareOp::Less, CompareOp::NotEqual]);
    (span(), op, 0u8..5, 0i64..8, 0..VALUES.len()).prop_map(|(span, op, target, back, value)| Comparison {
        span,
        op,
        target,
        back,
        value,
    })
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    use WatchFilterType::{NoDelete, NoPut};
    let lease = 0..=LEASES;
    let ops = || prop::collection::vec(op(), 0..4);
    let filter = prop::option::weighted(0.3, prop::sample::select(vec![NoPut, NoDelete]));
    let step = prop_oneof![
        12 => op().prop_map(Step::Do),
        6 => (prop::collection::vec(comparison(), 0..3), ops(), ops(), prop::option::weighted(0.3, (comparison(), op())))
            .prop_map(|(when, then, otherwise, nested)| Step::Txn(when, then, otherwise, nested)),
        1 => back().prop_map(Step::Compact),
        3 => (lease.clone(), 300i64..400).prop_map(|(lease, ttl)| Step::Grant(lease, ttl)),
        1 => lease.clone().prop_map(Step::Revoke),
        1 => lease.clone().prop_map(Step::TimeToLive),
        1 => lease.prop_map(Step::Renew),
        1 => Just(Step::Leases),
        3 => (span(), back(), filter, any::<bool>(), 0i64..4)
            .prop_map(|(span, from, filter, prev, id)| Step::Watch(span, from, filter, prev, id)),
        1 => (0i64..4).prop_map(Step::Cancel),
    ];
    prop::collection::vec(step, 1..40)
}

impl Span {
    /// The key and the end of the range.
    fn ends(self) -> (Vec<u8>, Vec<u8>) {
        let key = |key: usize| KEYS[key].as_bytes().to_vec();
        match self {
            Self::Key(at) => (key(at), Vec::new()),
            Self::Prefix(at) => {
                let mut end = key(at);
                *end.last_mut().expect("no key is empty") += 1;
                (key(at), end)
            }
            Self::Between(from, until) => (key(from), key(until)),
            Self::From(at) => (key(at), vec![0]),
            Self::All => (vec![0], vec![0]),
        }
    }
}

/// An absolute revision for a request.
fn revision(now: i64, back: Back) -> i64 {
    back.map_or(0, |back| (now - back).max(1))
}

impl Op {
    fn get(&self, now: i64) -> Option<(Vec<u8>, GetOptions)> {
        let Self::Get { span, at, limit, sort, bounds, part } = self else { return None };
        let (key, end) = span.ends();
        let [min_mod, max_mod, min_create, max_create] = bounds.map(|back| revision(now, back));
        let options = GetOptions::new().with_range(end).with_revision(revision(now, *at)).with_limit(*limit);
        let options = options.with_min_mod_revision(min_mod).with_max_mod_revision(max_mod);
        let options = options.with_min_create_revision(min_create).with_max_create_revision(max_create);
        let options = sort.map_or(options.clone(), |(target, order)| options.with_sort(target, order));
        let options = match part {
            Part::All => options,
            Part::Keys => options.with_keys_only(),
            Part::Count => options.with_count_only(),
        };
        Some((key, options))
    }

    fn put(&self, lease: impl Fn(i64) -> i64) -> Option<(&'static str, &'static str, PutOptions)> {
        let Self::Put { key, value, lease: on, prev, keep } = self else { return None };
        let options = PutOptions::new();
        let options = if *prev { options.with_prev_key() } else { options };
        let options = match keep {
            Keep::Nothing => options.with_lease(lease(*on)),
            Keep::Value => options.with_lease(lease(*on)).with_ignore_value(),
            Keep::Lease => options.with_ignore_lease(),
            Keep::Both => options.with_ignore_value().with_ignore_lease(),
        };
        Some((KEYS[*key], if matches!(keep, Keep::Value | Keep::Both) { "" } else { VALUES[*value] }, options))
    }

    fn delete(&self) -> Option<(Vec<u8>, DeleteOptions)> {
        let Self::Delete { span, prev } = self else { return None };
        let (key, end) = span.ends();
        let options = DeleteOptions::new().with_range(end);
        Some((key, if *prev { options.with_prev_key() } else { options }))
    }

    /// etcd ends with a panic when a transaction deletes a range without an end, and then has a put that is to keep the
    /// value or the lease of a key which was there.
    fn without_crash<'a>(&self, mut others: impl Iterator<Item = &'a Self>) -> Self {
        let is_endless = |op: &Self| matches!(op, Self::Delete { span: Span::From(_) | Span::All, .. });
        match *self {
            Self::Put { key, value, lease, prev, .. } if others.any(is_endless) => {
                Self::Put { key, value, lease, prev, keep: Keep::Nothing }
            }
            _ => self.clone(),
        }
    }

    fn in_txn(&self, now: i64, lease: impl Fn(i64) -> i64) -> TxnOp {
        let get = || self.get(now).map(|(key, options)| TxnOp::get(key, Some(options)));
        let put = || self.put(lease).map(|(key, value, options)| TxnOp::put(key, value, Some(options)));
        let delete = || self.delete().map(|(key, options)| TxnOp::delete(key, Some(options)));
        get().or_else(put).or_else(delete).expect("one of the three")
    }
}

impl Comparison {
    fn build(&self, now: i64, lease: impl Fn(i64) -> i64) -> Compare {
        let ((key, end), op) = (self.span.ends(), self.op);
        let compare = match self.target {
            0 => Compare::version(key, op, self.back / 2),
            1 => Compare::create_revision(key, op, now - self.back),
            2 => Compare::mod_revision(key, op, now - self.back),
            3 => Compare::value(key, op, VALUES[self.value]),
            _ => Compare::lease(key, op, lease(self.back % (LEASES + 1))),
        };
        if end.is_empty() { compare } else { compare.with_range(end) }
    }
}

/// One of the two, with a watch stream.
struct Side {
    client: Client,
    sender: WatchRequestSender,
    replies: WatchResponseStream,
    /// What each watch was told, without how it was cut into responses.
    heard: BTreeMap<i64, Vec<String>>,
    case: i64,
}

async fn revision_of(client: &mut Client) -> i64 {
    client.get(END, None).await.unwrap().header().unwrap().revision()
}

/// Whether it leaves the leases out when only keys are requested.
async fn hides_leases(client: &mut Client) -> bool {
    // Reads of the past may find it.
    let lease = client.lease_grant(600, Some(LeaseGrantOptions::new().with_id(1))).await.unwrap().id();
    client.put(END, "", Some(PutOptions::new().with_lease(lease))).await.unwrap();
    let keys = client.get(END, Some(GetOptions::new().with_keys_only())).await.unwrap();
    client.lease_revoke(lease).await.unwrap();
    keys.kvs()[0].lease() == 0
}

async fn is_compacted(client: &mut Client, revision: i64) -> bool {
    let reply = client.get(END, Some(GetOptions::new().with_revision(revision))).await;
    reply.is_err_and(|error| error.to_string().contains("compacted"))
}

/// A reply as text, with its revision and without what differs between clusters.
fn told<T: Debug>(reply: Result<T, Error>, header: impl Fn(&mut T) -> Option<ResponseHeader>) -> String {
    match reply {
        Ok(mut reply) => {
            let revision = header(&mut reply).map(|header| header.revision());
            format!("{revision:?} {reply:?}")
        }
        Err(Error::GRpcStatus(status)) => format!("{:?}: {}", status.code(), status.message()),
        Err(error) => error.to_string(),
    }
}

impl Side {
    async fn new(client: &Client, case: i64) -> Self {
        let mut client = client.clone();
        let options = WatchOptions::new().with_watch_id(1_000);
        let (sender, replies) = client.watch(END, Some(options)).await.unwrap().split();
        let mut side = Self { client, sender, replies, heard: BTreeMap::new(), case };
        side.hear_until(|reply| reply.created()).await;
        side
    }

    async fn step(&mut self, step: &Step) -> String {
        let (now, case) = (revision_of(&mut self.client).await, self.case);
        // Leases of different cases have different ids.
        let lease = |lease: i64| if lease == 0 { 0 } else { case * 100 + lease };
        let client = &mut self.client;
        match step {
            Step::Do(op) => {
                if let Some((key, options)) = op.get(now) {
                    told(client.get(key, Some(options)).await, |reply| reply.take_header())
                } else if let Some((key, value, options)) = op.put(lease) {
                    told(client.put(key, value, Some(options)).await, |reply| reply.take_header())
                } else {
                    let (key, options) = op.delete().expect("the only one left");
                    told(client.delete(key, Some(options)).await, |reply| reply.take_header())
                }
            }
            Step::Txn(when, then, otherwise, nested) => {
                let safe = |op: &Op| op.without_crash(then.iter().chain(otherwise)).in_txn(now, lease);
                let ops = |ops: &[Op]| ops.iter().map(safe).collect::<Vec<_>>();
                let inner = nested
                    .iter()
                    .map(|(when, op)| TxnOp::txn(Txn::new().when([when.build(now, lease)]).and_then([safe(op)])));
                let when: Vec<_> = when.iter().map(|compare| compare.build(now, lease)).collect();
                let then: Vec<_> = ops(then).into_iter().chain(inner).collect();
                told(client.txn(Txn::new().when(when).and_then(then).or_else(ops(otherwise))).await, |reply| {
                    reply.take_header()
                })
            }
            Step::Compact(back) => {
                // A watch that is still behind would or would not be cancelled.
                self.settle().await;
                let compacted = self.client.compact(revision(now, *back), Some(CompactionOptions::new())).await;
                told(compacted, |reply| reply.take_header())
            }
            Step::Grant(id, ttl) => {
                // Without an id the server draws one.
                let options = LeaseGrantOptions::new().with_id(lease((*id).max(1)));
                told(client.lease_grant(*ttl, Some(options)).await, |reply| reply.take_header())
            }
            Step::Revoke(id) => told(client.lease_revoke(lease(*id)).await, |reply| reply.take_header()),
            Step::TimeToLive(id) => {
                let options = LeaseTimeToLiveOptions::new().with_keys();
                let mut reply = client.lease_time_to_live(lease(*id), Some(options)).await;
                if let Ok(reply) = &mut reply {
                    // They pass their time apart from each other.
                    reply.0.ttl = reply.0.ttl.signum();
                    reply.0.keys.sort();
                }
                told(reply, |reply| reply.take_header())
            }
            Step::Renew(id) => match client.lease_keep_alive(lease(*id)).await {
                Ok((mut keeper, mut replies)) => {
                    keeper.keep_alive().await.unwrap();
                    told(replies.message().await, |reply| reply.as_mut().and_then(|reply| reply.take_header()))
                }
                Err(error) => error.to_string(),
            },
            Step::Leases => {
                let mut leases = client.leases().await;
                if let Ok(leases) = &mut leases {
                    leases.0.leases.sort_by_key(|lease| lease.id);
                }
                told(leases, |reply| reply.take_header())
            }
            Step::Watch(span, from, filter, prev, id) => {
                let (key, end) = span.ends();
                let mut from = revision(now, *from);
                // Only some versions of etcd report a deletion at the revision that was compacted (etcd #18089).
                if from > 1 && is_compacted(client, from - 1).await && !is_compacted(client, from).await {
                    from += 1;
                }
                let options = WatchOptions::new().with_range(end).with_start_revision(from);
                let options = options.with_filters(filter.iter().copied().collect::<Vec<_>>()).with_watch_id(*id);
                let options = if *prev { options.with_prev_key() } else { options };
                self.sender.watch(key, Some(options)).await.unwrap();
                self.hear_until(|reply| reply.created()).await
            }
            Step::Cancel(id) => {
                // One that is not there is not answered for.
                if !self.heard.contains_key(id) {
                    return String::new();
                }
                self.settle().await;
                self.sender.cancel(*id).await.unwrap();
                let reply = self.hear_until(|reply| reply.watch_id() == *id && reply.canceled()).await;
                format!("{reply} after {:?}", self.heard.remove(id))
            }
        }
    }

    /// Waits until no watch is behind. All that are behind are served together, and the last of them is this one.
    async fn settle(&mut self) {
        const LAST: i64 = 1_001;
        let put = self.client.put(END, "", None).await.unwrap();
        let from = put.header().unwrap().revision();
        let options = WatchOptions::new().with_watch_id(LAST).with_start_revision(from);
        self.sender.watch(END, Some(options)).await.unwrap();
        self.hear_until(|reply| reply.watch_id() == LAST && !reply.events().is_empty()).await;
        self.sender.cancel(LAST).await.unwrap();
        self.hear_until(|reply| reply.watch_id() == LAST && reply.canceled()).await;
        self.heard.remove(&LAST);
    }

    /// Reads the stream up to a reply, and notes what else it says.
    async fn hear_until(&mut self, is_it: impl Fn(&WatchResponse) -> bool) -> String {
        loop {
            let mut reply = self.replies.message().await.unwrap().expect("the stream stays open");
            let heard = self.heard.entry(reply.watch_id()).or_default();
            // Among each other, watches have no order: the last event of all may or may not be here.
            let events = reply.events().iter().filter(|event| event.kv().is_some_and(|kv| kv.key() != END.as_bytes()));
            heard.extend(events.map(|event| format!("{event:?}")));
            if reply.compact_revision() > 0 {
                heard.push(format!("compacted at {}", reply.compact_revision()));
            }
            if is_it(&reply) {
                reply.0.events.clear();
                return told(Ok(reply), |reply| reply.take_header());
            }
        }
    }

    /// What all its watches were told in the end.
    async fn finish(mut self) -> BTreeMap<i64, Vec<String>> {
        self.settle().await;
        self.client.put(END, "", None).await.unwrap();
        let is_end = |reply: &WatchResponse| {
            let ends = |event: &Event| event.kv().is_some_and(|kv| kv.key() == END.as_bytes());
            reply.watch_id() == 1_000
                && reply.events().iter().any(|event| event.event_type() == EventType::Put && ends(event))
        };
        self.hear_until(is_end).await;
        self.heard.remove(&-1);
        self.heard
    }
}

#[test]
fn the_etcd_in_memory_answers_as_a_real_one_does() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let fake = FakeEtcd::new();
    let (etcd, clients) = runtime.block_on(async {
        let etcd = Etcd::start().await.unwrap();
        let mut clients = [etcd.client().await.unwrap(), fake.client().await.unwrap()];
        // Both are asked, so that both come to the same revision.
        if let [true, false] = [hides_leases(&mut clients[0]).await, hides_leases(&mut clients[1]).await] {
            fake.hide_leases();
        }
        (etcd, clients)
    });
    let case = std::cell::Cell::new(0);
    let cases = if crate::common::short() { 32 } else { Config::default().cases };
    let mut runner =
        TestRunner::new(Config { cases, failure_persistence: None, max_shrink_iters: 0, ..Config::default() });
    let compared = runner.run(&steps(), |steps| {
        case.set(case.get() + 1);
        runtime.block_on(async {
            let mut real = Side::new(&clients[0], case.get()).await;
            let mut fake = Side::new(&clients[1], case.get()).await;
            for step in &steps {
                let (expected, seen) = tokio::join!(real.step(step), fake.step(step));
                // Of several faults in a transaction, each version of etcd reports another one.
                let is_refused = [&expected, &seen].into_iter().all(|reply| FAULTS.iter().any(|it| reply.contains(it)));
                assert!(expected == seen || matches!(step, Step::Txn(..)) && is_refused, "{step:?}: {expected} {seen}");
            }
            let (expected, seen) = tokio::join!(real.finish(), fake.finish());
            assert_eq!(expected, seen, "{steps:?}");
        });
        Ok(())
    });
    compared.unwrap_or_else(|error| panic!("{error}"));
    drop(etcd);
}
