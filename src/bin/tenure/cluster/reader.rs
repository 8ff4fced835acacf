//! Reads keys from etcd, with retries.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::{Duration, SystemTime};

use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tenure::Viewer;
use tenure::etcd_client::{
    Client, Error, GetOptions, GetResponse, KeyValue, ResponseHeader, Txn, TxnOp, TxnOpResponse, WatchOptions,
    WatchStream,
};
use tonic::Status;

use super::jobs::Jobs;
use super::namespaces::Spelling;
use super::queues::{Entries, KeyPrefix, Place, Queue};
use super::sessions::Sessions;
use super::snapshot::Snapshot;
use crate::args::Common;
use crate::connect;
use crate::denied::is_denied;
use crate::failure::{Failure, UNREACHABLE};
use crate::length::overlong_name;
use crate::numbered::numbered;
use crate::options::Scope;

/// How many keys a request asks for.
const KEYS_PER_PAGE: i64 = 5_000;

/// How many operations etcd allows in a transaction by default.
const RANGES_PER_REQUEST: usize = 128;

/// Every etcd reads a request of 512 KiB.
const BYTES_PER_REQUEST: usize = 500_000;

/// The largest reply that is accepted, as large as etcd sends any: proposals may have a megabyte each.
const MAX_REPLY: usize = i32::MAX as usize;

/// How many queues are read at once.
pub(crate) const AT_ONCE: usize = 16;

#[derive(Clone)]
pub(crate) struct Reader {
    client: Client,
    viewer: Viewer,
    /// How long an answer may take.
    limit: Duration,
    pub(crate) endpoints: Vec<String>,
    pub(crate) namespace: String,
}

impl Reader {
    pub(crate) async fn connect(common: &Common) -> Result<Self, Failure> {
        Ok(Self::new(connect::client(common).await?, common))
    }

    pub(crate) fn new(client: Client, common: &Common) -> Self {
        let viewer = Viewer::new(client.clone()).namespace(&common.namespace);
        let limit = common.command_timeout;
        let endpoints = common.endpoints.clone();
        let namespace = common.namespace.clone();
        Self { client, viewer, limit, endpoints, namespace }
    }

    /// Returns all queues in the scope. Directories of other keys are counted only.
    pub(crate) async fn all(&self, scope: &Scope) -> Result<Snapshot, Failure> {
        let (keys, revision) = self.keys(&scope.prefix).await?;
        let read = |queue: Queue| async {
            if scope.all {
                self.queue(queue.name).await.map(Queue::declared)
            } else if queue.is_one() {
                self.queue(queue.name).await
            } else {
                Ok(queue)
            }
        };
        let queues = self.queues_of(&keys, |kv| Place::of_key(kv, revision)).filter(|queue| scope.has(&queue.name));
        let queues = stream::iter(queues).map(read).buffered(AT_ONCE).try_collect().await?;

        // A namespace ends either within the prefix, or below it. In the second case, its keys were among those read.
        let mut sessions = self.sessions(&scope.prefix).await?;
        let below: BTreeSet<_> = keys.iter().filter_map(|kv| self.namespace_of_session(kv)).collect();
        for kv in self.ranges(below.iter().copied().flat_map(Sessions::ranges).collect()).await? {
            sessions.put(&kv);
        }
        let mut jobs = self.jobs(&scope.prefix, range_of).await?;
        for kv in self.ranges(below.into_iter().map(|below| range_of(&Jobs::status_prefix(below))).collect()).await? {
            jobs.put(&kv);
        }
        Ok(Snapshot { revision, queues, sessions, jobs })
    }

    /// Returns the keys that begin with `prefix`, without their values. Leaves out the keys of our namespace's
    /// sessions, since the records of jobs are among them.
    async fn keys(&self, prefix: &str) -> Result<(Vec<KeyValue>, i64), Failure> {
        let all = range_of(&format!("{}{prefix}", self.namespace));
        if !Sessions::prefix("").starts_with(prefix) {
            return self.range(all, Values::Leave).await;
        }
        let sessions = range_of(&Sessions::prefix(&self.namespace));
        let (mut keys, revision) = self.range(all.start..sessions.start, Values::Leave).await?;
        let (mut later, _) = self.range(sessions.end..all.end, Values::Leave).await?;
        keys.append(&mut later);
        Ok((keys, revision))
    }

    fn namespace_of_session<'a>(&self, kv: &'a KeyValue) -> Option<&'a str> {
        let KeyPrefix::Sessions(namespace) = KeyPrefix::of(&self.namespace, kv.key())? else { return None };
        Some(namespace)
    }

    /// The queue of one name, which may be empty.
    pub(crate) async fn queue(&self, name: String) -> Result<Queue, Failure> {
        // An earlier release or another client can have written it, and a nested namespace counts into the name.
        if overlong_name(&name).is_some() {
            return self.queue_without_viewer(&name).await;
        }
        let queue = self.viewer.queue(&name).await.map_err(|error| match Failure::of(&name, &error) {
            failure if failure.code == UNREACHABLE => Failure::of_cluster(&self.endpoints, error),
            failure => failure,
        })?;
        if queue.iter().any(|waiter| waiter.key().contains(char::REPLACEMENT_CHARACTER)) {
            // A viewer has keys only as text.
            return self.queue_without_viewer(&name).await;
        }
        Ok(Queue::new(name, queue.into_iter().map(Place::new).collect()))
    }

    async fn queue_without_viewer(&self, name: &str) -> Result<Queue, Failure> {
        let (keys, _) = self.range(range_of(&format!("{}{name}/", self.namespace)), Values::Bring).await?;
        Ok(self.queues_of(&keys, Place::of).find(|queue| queue.name == name).unwrap_or_default())
    }

    /// Returns the queues `NAME/N`. If `name` is a pool, they are its numbers. Also returns the revision of the read.
    pub(crate) async fn numbers(&self, name: &str) -> Result<(Vec<Queue>, i64), Failure> {
        let (keys, revision) = self.range(range_of(&format!("{}{name}/", self.namespace)), Values::Bring).await?;
        let is_number = |queue: &Queue| numbered(&queue.name).is_some_and(|(pool, _)| pool == name);
        Ok((self.queues_of(&keys, Place::of).filter(is_number).collect(), revision))
    }

    /// Returns the names of the numbers that are taken, if `name` is a pool.
    pub(crate) async fn pool(&self, name: &str) -> Result<Option<Vec<String>>, Failure> {
        let (numbers, _) = self.numbers(name).await?;
        let waiters = self.queue(name.to_owned()).await?;
        let is_part = |queue: &Queue| queue.pool().is_some_and(|(pool, _)| pool == name);
        let taken: Vec<_> = numbers.into_iter().filter(is_part).map(|queue| queue.name).collect();
        Ok((is_part(&waiters) || !taken.is_empty()).then_some(taken))
    }

    fn queues_of(&self, keys: &[KeyValue], place: impl Fn(&KeyValue) -> Place) -> impl Iterator<Item = Queue> {
        let mut places: BTreeMap<&str, Entries> = BTreeMap::new();
        for kv in keys {
            if let Some(KeyPrefix::Name(name)) = KeyPrefix::of(&self.namespace, kv.key()) {
                places.entry(name).or_default().push(Box::new(place(kv)));
            }
        }
        places.into_iter().map(|(name, places)| Queue::of_boxes(name.to_owned(), places))
    }

    /// Returns the job `name`, if there is one.
    pub(crate) async fn job(&self, name: &str) -> Result<Jobs, Failure> {
        self.jobs(name, only).await
    }

    /// Returns whether this user can see a record that `slot` of `job` has run.
    pub(crate) async fn has_run(&self, job: Spelling<'_>, slot: &str) -> Result<bool, Failure> {
        let slot = slot.replace('%', "%25").replace('/', "%2F");
        let key = format!("{}once/{}/{slot}", Sessions::prefix(job.namespace), job.name);
        // etcd extends leases, so a record can outlive its time.
        let expires = |record: &KeyValue| {
            let value: serde_json::Value = serde_json::from_slice(record.value()).ok()?;
            humantime::parse_rfc3339(value["expires"].as_str().or(value["kept"]["until"].as_str())?).ok()
        };
        let found = self.permitted([only(&key)]).await?;
        Ok(found.iter().any(|record| expires(record).is_none_or(|expires| SystemTime::now() < expires)))
    }

    /// Reads the statuses in our namespace, and in those that `prefix` begins with.
    async fn jobs(&self, prefix: &str, range: fn(&str) -> Range<Vec<u8>>) -> Result<Jobs, Failure> {
        let statuses = Spelling::all(prefix)
            .map(|job| range(&format!("{}{}{}", self.namespace, Jobs::status_prefix(job.namespace), job.name)));
        let mut jobs = Jobs::new(&self.namespace, prefix);
        for kv in self.permitted(statuses).await? {
            jobs.put(&kv);
        }
        jobs.tick(SystemTime::now());
        Ok(jobs)
    }

    /// Returns the sessions of our namespace, and of those that `prefix` begins with.
    pub(crate) async fn sessions(&self, prefix: &str) -> Result<Sessions, Failure> {
        let namespaces = Spelling::all(prefix).map(|spelling| format!("{}{}", self.namespace, spelling.namespace));
        let mut sessions = Sessions::default();
        for kv in self.permitted(namespaces.flat_map(|namespace| Sessions::ranges(&namespace))).await? {
            sessions.put(&kv);
        }
        Ok(sessions)
    }

    /// Returns whether this user can see a session with `lease` in `namespace`, which need not be below ours.
    pub(crate) async fn has_session(&self, namespace: &str, lease: i64) -> Result<bool, Failure> {
        let key = format!("{}{lease:x}", Sessions::prefix(namespace));
        Ok(!self.permitted([only(&key)]).await?.is_empty())
    }

    /// Reads a few ranges, each by itself, so that etcd refuses only those that the user may not read.
    async fn permitted(&self, ranges: impl IntoIterator<Item = Range<Vec<u8>>>) -> Result<Vec<KeyValue>, Failure> {
        let read = async |range| unless_refused(self.range(range, Values::Bring).await);
        Ok(try_join_all(ranges.into_iter().map(read)).await?.into_iter().flat_map(|(found, _)| found).collect())
    }

    /// Reads many small ranges in few requests. Leaves out what etcd refuses.
    async fn ranges(&self, ranges: Vec<Range<Vec<u8>>>) -> Result<Vec<KeyValue>, Failure> {
        let get = |range: &Range<Vec<u8>>| TxnOp::get(&*range.start, Some(GetOptions::new().with_range(&*range.end)));
        let mut found = Vec::new();
        let longest = ranges.iter().map(|range| range.start.len() + range.end.len()).max().unwrap_or(1);
        for some in ranges.chunks((BYTES_PER_REQUEST / longest).clamp(1, RANGES_PER_REQUEST)) {
            let txn = Txn::new().and_then(some.iter().map(get).collect::<Vec<_>>());
            let send =
                async |client: Client| client.kv_client().max_decoding_message_size(MAX_REPLY).txn(txn.clone()).await;
            for response in unless_refused(self.answer(send).await.map(|reply| reply.op_responses()))? {
                if let TxnOpResponse::Get(mut reply) = response {
                    found.append(&mut reply.take_kvs());
                }
            }
        }
        Ok(found)
    }

    /// Returns the TTL of a lease and the remaining time, or `None` if the lease is gone or the user may not read it.
    /// If etcd fails to revoke an expired lease, the remaining time is zero.
    pub(crate) async fn lease(&self, lease: i64) -> Result<Option<(Duration, Duration)>, Failure> {
        let reply = match self.answer(async |mut client| client.lease_time_to_live(lease, None).await).await {
            Ok(reply) => reply,
            Err(failure) if failure.code == UNREACHABLE => return Err(failure),
            Err(_) => return Ok(None),
        };
        let seconds = |seconds: i64| Duration::from_secs(u64::try_from(seconds).unwrap_or(0));
        Ok((reply.granted_ttl() > 0).then(|| (seconds(reply.granted_ttl()), seconds(reply.ttl()))))
    }

    /// The revision that the cluster has reached, for whoever may read `prefix`.
    pub(crate) async fn revision(&self, prefix: &str) -> Result<i64, Failure> {
        let key = range_of(&format!("{}{prefix}", self.namespace)).start;
        let key = key.as_slice();
        let options = &GetOptions::new().with_count_only();
        let reply =
            self.answer(async |mut client| client.get(key, Some(options.clone())).await.map_err(naming(key))).await?;
        Ok(reply.header().map_or(0, ResponseHeader::revision))
    }

    /// All changes from `revision` on of keys that begin with `prefix`, in the namespace.
    pub(crate) async fn watch(&self, prefix: &str, revision: i64) -> Result<WatchStream, Failure> {
        let Range { start: from, end } = range_of(&format!("{}{prefix}", self.namespace));
        let options = WatchOptions::new().with_range(end).with_start_revision(revision);
        let watch = self.client.watch_client().max_decoding_message_size(MAX_REPLY).watch(from, Some(options)).await;
        watch.map_err(|error| self.failure(error))
    }

    pub(crate) fn failure(&self, error: Error) -> Failure {
        Failure::of_client(&self.endpoints, error)
    }

    /// Reads a range of keys, in several requests. Also returns the revision of the first request.
    ///
    /// The later requests do not ask for that revision, since etcd may have compacted it. The model takes keys that are
    /// newer than its revision.
    async fn range(&self, range: Range<Vec<u8>>, values: Values) -> Result<(Vec<KeyValue>, i64), Failure> {
        let Range { start: mut from, end } = range;
        let mut revision = 0;
        let mut found = Vec::new();
        loop {
            let options = GetOptions::new().with_range(end.clone()).with_limit(KEYS_PER_PAGE);
            let options = &if values == Values::Leave { options.with_keys_only() } else { options };
            let key = from.as_slice();
            let mut reply: GetResponse = self
                .answer(async |client| {
                    let mut kv = client.kv_client().max_decoding_message_size(MAX_REPLY);
                    kv.get(key, Some(options.clone())).await.map_err(naming(key))
                })
                .await?;
            let more = reply.more();
            if revision == 0 {
                revision = reply.header().map_or(0, ResponseHeader::revision);
            }
            found.append(&mut reply.take_kvs());
            let Some(last) = found.last().filter(|_| more) else { return Ok((found, revision)) };
            from = match self.namespace_of_session(last) {
                // One key is enough to tell of another namespace, which may have many records.
                Some(namespace) if values == Values::Leave => range_of(&Sessions::prefix(namespace)).end,
                _ => after(last.key()),
            };
        }
    }

    async fn answer<T>(&self, send: impl AsyncFn(Client) -> Result<T, Error>) -> Result<T, Failure> {
        connect::answer(&self.endpoints, self.limit, async || send(self.client.clone()).await).await
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Values {
    Bring,
    Leave,
}

/// The user need not be allowed to read the keys of the sessions. Then there are none.
fn unless_refused<T: Default>(read: Result<T, Failure>) -> Result<T, Failure> {
    match read {
        Err(failure) if failure.code != UNREACHABLE => Ok(T::default()),
        read => read,
    }
}

/// Returns the first key that can begin with `prefix`, and the first key after all of these. As an end, `\0` means that
/// there is no key after them.
fn range_of(prefix: &str) -> Range<Vec<u8>> {
    let prefix = prefix.as_bytes();
    let kept = prefix.iter().rposition(|byte| *byte < u8::MAX);
    let end = kept.map_or(vec![0], |last| [&prefix[..last], &[prefix[last] + 1]].concat());
    let start = if prefix.is_empty() { vec![0] } else { prefix.to_vec() };
    start..end
}

/// Returns the range of one key.
fn only(key: &str) -> Range<Vec<u8>> {
    key.into()..after(key.as_bytes())
}

/// Returns the first key that can follow `key`.
fn after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// Adds the first key of a range to the error if a permission is missing. etcd names none.
fn naming(key: &[u8]) -> impl Fn(Error) -> Error {
    move |error| match error {
        Error::GRpcStatus(status) if is_denied(&status) => {
            let asked = if key == [0] { "all keys".to_owned() } else { format!("{:?}", String::from_utf8_lossy(key)) };
            Status::permission_denied(format!("{} (asked for {asked})", status.message())).into()
        }
        error => error,
    }
}
