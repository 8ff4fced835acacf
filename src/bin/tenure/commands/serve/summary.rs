//! What the page and the metrics show, computed from the model. No I/O: the time is an argument.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Serialize, Serializer};

use crate::cluster::jobs::JobReport;
use crate::cluster::live::listed::Listed;
use crate::cluster::live::model::Model;
use crate::cluster::pools::POOL;
use crate::cluster::queues::{PARTITION, Place, Usage};

/// How long hand-offs are counted for one point of a name's line, and how many points it has: five minutes.
const POINT_INTERVAL: Duration = Duration::from_secs(5);
const HISTORY_POINTS: usize = 60;

/// How many holders of a name are listed by their identity.
const MAX_NAMED_HOLDERS: usize = 5;

/// How many characters of a value the search looks at. A value may have a megabyte.
const MAX_SEARCHED_CHARACTERS: usize = 256;

/// A hold is compared with so many past holds of its name, if there are at least this many.
const MAX_COMPARED_HOLDS: usize = 20;
const MIN_COMPARED_HOLDS: usize = 3;

/// For how long the holds of a name are remembered that nobody holds or waits for, and of how many such names.
const HOLD_RETENTION: Duration = Duration::from_hours(7 * 24);
const FORMER_NAMES: usize = 10_000;

/// A hold that is shorter is never reported as long.
const LONG_HOLD_THRESHOLD: Duration = Duration::from_secs(10);

/// A queue with fewer waiters is never reported as growing.
const GROWING_QUEUE_THRESHOLD: usize = 10;

/// etcd rounds the remaining time of a lease down to whole seconds.
const TTL_ROUNDING: Duration = Duration::from_secs(1);

/// Of how many jobs that have not run for long the last success is shown: of all, and of those in our namespace.
const FORMER_JOBS: usize = 100;

/// One name, a job, all partitions of one, or a pool, as the page shows it.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Row {
    pub(crate) name: String,
    pub(crate) kind: &'static str,
    /// The name of the group, for its members and for its partitions.
    pub(crate) group: Option<String>,
    /// For a pool: how full it is, in words.
    pub(crate) occupancy: Option<String>,
    #[serde(serialize_with = "facts_of")]
    pub(crate) job: Option<JobReport>,
    /// The identities of the first few who hold.
    pub(crate) holders: Vec<String>,
    pub(crate) more_holders: usize,
    /// What else the search finds it by: the identities of the other holders and of the waiters, and all values.
    pub(crate) keywords: BTreeSet<String>,
    pub(crate) holding: usize,
    /// Of the first holder, in hex.
    pub(crate) lease: Option<String>,
    pub(crate) held: Option<Held>,
    /// When the oldest waiter asked, in seconds since 1970.
    pub(crate) waiting_since: Option<u64>,
    pub(crate) waiting: usize,
    pub(crate) without_lease: usize,
    /// How many hand-offs there were since this program follows the name.
    pub(crate) handoffs: u64,
}

/// Since when the oldest holder holds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct Held {
    /// In seconds since 1970.
    pub(crate) since: u64,
    /// The hold is older than this program: it began earlier.
    pub(crate) at_least: bool,
}

/// Something that needs the attention of an operator.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Finding {
    pub(crate) name: String,
    /// As in the name's row.
    group: Option<String>,
    pub(crate) what: String,
    /// A name has at most one finding of each concern. So the page knows a finding again when its words change.
    concern: Concern,
}

/// What a finding is about, in the order of the list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
enum Concern {
    BlockedLock,
    LongHold,
    GrowingQueue,
    Lease,
    Job,
}

/// Everything that is shown, at one time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Shown {
    pub(crate) time: f64,
    pub(crate) revision: i64,
    /// If etcd does not answer: why.
    pub(crate) away: Option<String>,
    pub(crate) rows: BTreeMap<String, Arc<Row>>,
    pub(crate) histories: Arc<BTreeMap<String, Vec<u64>>>,
    /// By lease in hex: the seconds that remained when etcd last answered, and those for which it was granted.
    pub(crate) leases: BTreeMap<String, (u64, u64)>,
    /// The most urgent first.
    pub(crate) findings: Vec<Finding>,
    /// The last successes of jobs that have not run for long, with their names. If a name comes twice, the first counts.
    pub(crate) former_jobs: Vec<(u64, String)>,
    /// Of all names, also of those that are gone.
    pub(crate) handoffs: u64,
}

/// What the program has to remember between two updates of the page.
pub(crate) struct Summary {
    /// Holds by key and fencing token, each with the name that is held.
    holds: HashMap<(String, i64), (String, Held)>,
    names: HashMap<String, Past>,
    rows: BTreeMap<String, Arc<Row>>,
    histories: Arc<BTreeMap<String, Vec<u64>>>,
    counted_at: Option<SystemTime>,
    /// Nothing was missed since the last time.
    follows: bool,
}

/// What is known of a name's past.
#[derive(Default)]
struct Past {
    /// How long the last holds took.
    holds: VecDeque<Duration>,
    /// How many waited at each of the last points.
    waiting: VecDeque<usize>,
    handoffs: VecDeque<u64>,
    counted: u64,
    /// Since when the name is gone.
    gone: Option<SystemTime>,
}

impl Past {
    /// Notes whether the name is listed now. Returns whether its past is still of interest.
    fn is_kept(&mut self, is_listed: bool, now: SystemTime) -> bool {
        if is_listed {
            self.gone = None;
            return true;
        }
        let gone = *self.gone.get_or_insert(now);
        // If the name comes back, these are counted from zero.
        self.waiting.clear();
        self.handoffs.clear();
        self.counted = 0;
        !self.holds.is_empty() && now.duration_since(gone).is_ok_and(|age| age < HOLD_RETENTION)
    }
}

impl Summary {
    pub(crate) fn new() -> Self {
        Self {
            holds: HashMap::new(),
            names: HashMap::new(),
            rows: BTreeMap::new(),
            histories: Arc::default(),
            counted_at: None,
            follows: false,
        }
    }

    /// What there is to show of the model now.
    pub(crate) fn show(&mut self, model: &Model, away: Option<&str>, now: SystemTime) -> Shown {
        let listed = model.listed();
        self.follow_holds(&listed, now);
        self.follows = away.is_none();
        self.count(&listed, now);

        // A row that has not changed is shared with the previous summary.
        let mut rows = BTreeMap::new();
        let mut findings = Vec::new();
        for listed in &listed {
            let row = self.row(listed, model);
            self.judge(listed, &row, model, now, &mut findings);
            let known = self.rows.remove(&row.name).filter(|known| **known == row);
            rows.insert(row.name.clone(), known.unwrap_or_else(|| Arc::new(row)));
        }
        self.rows.clone_from(&rows);

        // Forget former names, so that generated names cannot fill the memory.
        let many = self.names.len() > rows.len() + FORMER_NAMES;
        self.names.retain(|name, past| {
            let is_listed = rows.contains_key(name);
            past.is_kept(is_listed, now) && (is_listed || !many)
        });

        findings.sort_by_key(|finding| finding.concern);
        let leases = listed.iter().filter_map(|listed| listed.holders().next()).filter_map(|holder| {
            let lease = holder.waiter.lease();
            let (granted, remaining) = model.lease(lease)?;
            Some((format!("{lease:x}"), (remaining.as_secs(), granted.as_secs())))
        });
        let former_jobs = model.jobs.former().take(FORMER_JOBS).chain(model.jobs.own_former().take(FORMER_JOBS));
        Shown {
            time: now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64(),
            revision: model.revision,
            away: away.map(str::to_owned),
            rows,
            histories: self.histories.clone(),
            leases: leases.collect(),
            findings,
            former_jobs: former_jobs.map(|(time, name)| (time, name.to_owned())).collect(),
            handoffs: model.handoffs,
        }
    }

    /// Records when holds begin, and how long the ended ones took.
    fn follow_holds(&mut self, listed: &[Listed<'_>], now: SystemTime) {
        let mut standing = HashSet::new();
        for listed in listed {
            for holder in listed.holders() {
                let hold = id(holder);
                let began = Held { since: seconds(now), at_least: !self.follows };
                self.holds.entry(hold.clone()).or_insert_with(|| (listed.name.to_string(), began));
                standing.insert(hold);
            }
        }
        self.holds.retain(|hold, (name, held)| {
            if standing.contains(hold) {
                return true;
            }
            if self.follows
                && !held.at_least
                && let Some(past) = self.names.get_mut(name)
            {
                past.holds.push_back(Duration::from_secs(seconds(now).saturating_sub(held.since)));
                shorten(&mut past.holds, MAX_COMPARED_HOLDS);
            }
            false
        });
    }

    /// Adds a point to every name's line, when it is time.
    fn count(&mut self, listed: &[Listed<'_>], now: SystemTime) {
        let due =
            self.counted_at.is_none_or(|last| now.duration_since(last).is_ok_and(|passed| passed >= POINT_INTERVAL));
        if !due {
            return;
        }
        self.counted_at = Some(now);
        for listed in listed {
            let past = self.names.entry(listed.name.to_string()).or_default();
            past.handoffs.push_back(listed.total().saturating_sub(past.counted));
            past.counted = listed.total();
            past.waiting.push_back(listed.waiting());
            shorten(&mut past.handoffs, HISTORY_POINTS);
            shorten(&mut past.waiting, HISTORY_POINTS);
        }
        let busy = self.names.iter().filter(|(_, past)| past.handoffs.iter().any(|count| *count > 0));
        let histories = busy.map(|(name, past)| (name.clone(), past.handoffs.iter().copied().collect()));
        self.histories = Arc::new(histories.collect());
    }

    fn row(&self, listed: &Listed<'_>, model: &Model) -> Row {
        let name = &*listed.name;
        let (kind, group) = match listed.kind() {
            "member" => ("group", Some(name)),
            PARTITION => ("partitions", name.strip_suffix("/*")),
            kind => (kind, None),
        };
        let first = listed.holders().next();
        let mut holders: Vec<_> = listed.identities(&model.sessions).map(str::to_owned).collect();
        let others = holders.split_off(holders.len().min(MAX_NAMED_HOLDERS));
        let waiters = || listed.contenders().filter(|place| !place.holds);
        let identities = waiters().map(|place| model.sessions.label(place).to_owned());
        let values = listed.places().filter_map(|place| place.value.as_ref());
        let values = values.map(|value| value.chars().take(MAX_SEARCHED_CHARACTERS).collect());
        let since = waiters().filter_map(|place| place.waiter.since()).min();
        let held = listed.holders().filter_map(|holder| self.holds.get(&id(holder))).map(|(_, held)| *held);
        Row {
            name: name.to_owned(),
            kind,
            group: group.map(str::to_owned),
            occupancy: listed.occupancy(),
            job: listed.job.clone(),
            holders,
            more_holders: others.len(),
            keywords: others.into_iter().chain(identities).chain(values).collect(),
            holding: listed.holding(),
            lease: first.map(|holder| format!("{:x}", holder.waiter.lease())),
            held: held.min_by_key(|held| held.since),
            waiting_since: since.map(seconds),
            waiting: listed.waiting(),
            without_lease: listed.places().filter(|place| place.waiter.lease() == 0).count(),
            handoffs: listed.total(),
        }
    }

    /// What an operator should know of a name.
    fn judge(&self, listed: &Listed<'_>, row: &Row, model: &Model, now: SystemTime, findings: &mut Vec<Finding>) {
        let mut find = |concern, what: String| {
            findings.push(Finding { name: row.name.clone(), group: row.group.clone(), what, concern })
        };
        if let Some(finding) = row.job.as_ref().and_then(JobReport::finding) {
            find(Concern::Job, finding);
        }

        // Keys that keep nobody waiting may be other data, and an alert for them would never end.
        if listed.usage() == Usage::InUse
            && let Some(warning) = listed.warning(Usage::InUse)
        {
            find(Concern::BlockedLock, warning);
        }

        // Leaders and members stay for as long as they run, and partitions move many at once.
        let past = self.names.get(&row.name).filter(|_| row.group.is_none() && row.kind != "election");
        // A replica may keep its number for as long as it runs.
        if let (Some(held), Some(past)) = (row.held, past)
            && row.kind != POOL
            && past.holds.len() >= MIN_COMPARED_HOLDS
            && let Some(longest) = past.holds.iter().max()
        {
            let age = Duration::from_secs(seconds(now).saturating_sub(held.since));
            if age > LONG_HOLD_THRESHOLD.max(3 * *longest) {
                let (age, longest) = (age.as_secs(), longest.as_secs());
                find(Concern::LongHold, format!("held for {age} s; the longest of the last holds took {longest} s"));
            }
        }

        if let Some(before) = past.and_then(|past| past.waiting.iter().rev().nth(11))
            && row.waiting >= GROWING_QUEUE_THRESHOLD.max(2 * before)
        {
            find(Concern::GrowingQueue, format!("the queue grows: {} wait, {before} a minute ago", row.waiting));
        }

        // Each number of a pool is a lock of its own.
        let holders = listed.holders().take(if row.kind == POOL { usize::MAX } else { 1 });
        let mut leases = holders.filter_map(|holder| model.lease(holder.waiter.lease()));
        if let Some((_, remaining)) = leases.find(|(granted, remaining)| *remaining + TTL_ROUNDING <= *granted / 4) {
            let seconds = (remaining + TTL_ROUNDING).as_secs();
            find(Concern::Lease, format!("the holder's lease expires in less than {seconds} s unless it is renewed"));
        }
    }
}

/// The page gets a job in words. The first fact is its state.
fn facts_of<S: Serializer>(job: &Option<JobReport>, serializer: S) -> Result<S::Ok, S::Error> {
    job.as_ref().map(JobReport::facts).serialize(serializer)
}

/// Drops the oldest entries of a list that has become too long.
fn shorten<T>(list: &mut VecDeque<T>, length: usize) {
    list.drain(..list.len().saturating_sub(length));
}

fn id(place: &Place) -> (String, i64) {
    (place.waiter.key().to_owned(), place.waiter.token().into())
}

fn seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

#[cfg(test)]
mod tests;
