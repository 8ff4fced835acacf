//! What became of each job, from its status and the queue of its lock. No I/O: the time is an argument.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::Serialize;
use tenure::etcd_client::KeyValue;
use tenure::{JobStatus, JobTry};

use super::namespaces::Spelling;
use super::queues::{KeyPrefix, Place};
use super::sessions::Sessions;
use super::shell::removal;

/// The kind of a job's line.
pub(crate) const JOB: &str = "job";

/// A slot is overdue if nobody has begun it for so long. This allows for clocks that differ, and for a fail-over.
const OVERDUE_SLOT_THRESHOLD: Duration = Duration::from_secs(60);

/// The statuses of the jobs whose names begin with a prefix. Empty if this user may not read them.
///
/// A job of a namespace below ours has the name that its lock has here, such as `prod/report`.
#[derive(Debug, Default)]
pub(crate) struct Jobs {
    namespace: String,
    prefix: String,
    /// By name and namespace. Each name has at least one.
    statuses: BTreeMap<String, BTreeMap<String, JobStatus>>,
    now: Option<SystemTime>,
}

impl Jobs {
    /// Where their keys lie.
    pub(crate) fn status_prefix(namespace: &str) -> String {
        format!("{}job/", Sessions::prefix(namespace))
    }

    pub(crate) fn new(namespace: &str, prefix: &str) -> Self {
        Self { namespace: namespace.to_owned(), prefix: prefix.to_owned(), ..Self::default() }
    }

    /// Adds a key of the sessions. Other keys than statuses are ignored.
    pub(crate) fn put(&mut self, kv: &KeyValue) {
        let Some((name, namespace)) = self.name_of(kv) else { return };
        let Some(status) = JobStatus::parse(kv.value()) else { return self.remove(kv) };
        self.statuses.entry(name).or_default().insert(namespace.to_owned(), status);
    }

    pub(crate) fn remove(&mut self, kv: &KeyValue) {
        let Some((name, namespace)) = self.name_of(kv) else { return };
        let Some(statuses) = self.statuses.get_mut(&name) else { return };
        statuses.remove(namespace);
        if statuses.is_empty() {
            self.statuses.remove(&name);
        }
    }

    /// Returns the name under which a status is listed, and the namespace of its job.
    fn name_of<'a>(&self, kv: &'a KeyValue) -> Option<(String, &'a str)> {
        let KeyPrefix::Sessions(namespace) = KeyPrefix::of(&self.namespace, kv.key())? else { return None };
        let short = kv.key_str().ok()?.strip_prefix(&Self::status_prefix(namespace))?;
        let name = format!("{}{short}", &namespace[self.namespace.len()..]);
        name.starts_with(&self.prefix).then_some((name, namespace))
    }

    /// Returns how the replicas in `namespace` call the job that is listed as `name`.
    fn spelling<'a>(&self, name: &'a str, namespace: &'a str) -> Spelling<'a> {
        Spelling { namespace, name: &name[namespace.len() - self.namespace.len()..] }
    }

    /// Returns the jobs that are listed as `name`, if only namespaces below ours have one.
    pub(crate) fn elsewhere<'a>(&'a self, name: &'a str) -> Vec<Spelling<'a>> {
        let statuses = self.statuses.get(name).filter(|statuses| !statuses.contains_key(&self.namespace));
        let listed = statuses.into_iter().flatten().filter(|(_, status)| !self.has_expired(status));
        listed.map(|(namespace, _)| self.spelling(name, namespace)).collect()
    }

    /// Returns whether a job that is listed as `name` has begun `slot`, and has not told the end.
    pub(crate) fn may_be_running(&self, name: &str, slot: &str) -> bool {
        let mut tries = self.statuses.get(name).into_iter().flatten().filter_map(|(_, status)| status.last_try());
        tries.any(|last| last.slot() == slot && last.ended().is_none())
    }

    /// Says how to reach such a job, and how to move it.
    pub(crate) fn directions(job: Spelling<'_>) -> String {
        let moving = removal(Self::status_key(job).as_bytes()).map(|removal| format!("; to move it here: {removal}"));
        format!("use {job}{}", moving.unwrap_or_default())
    }

    fn status_key(job: Spelling<'_>) -> String {
        Self::status_prefix(job.namespace) + job.name
    }

    /// Sets the time.
    pub(crate) fn tick(&mut self, now: SystemTime) {
        self.now = Some(now);
    }

    fn has_expired(&self, status: &JobStatus) -> bool {
        self.now.is_some_and(|now| status.has_expired(now))
    }

    fn is_listed(&self, statuses: &BTreeMap<String, JobStatus>) -> bool {
        statuses.values().any(|status| !self.has_expired(status))
    }

    /// Returns the jobs whose status has expired, with the Unix time of their last success. They are not listed any
    /// more.
    pub(crate) fn former(&self) -> impl Iterator<Item = (u64, &str)> {
        let unlisted = self.statuses.iter().filter(|(_, statuses)| !self.is_listed(statuses));
        last_successes(
            unlisted.filter_map(|(name, statuses)| {
                Some((name, statuses.values().max_by_key(|status| status.succeeded())?))
            }),
        )
    }

    /// Returns the same, as if there were no other namespace.
    pub(crate) fn own_former(&self) -> impl Iterator<Item = (u64, &str)> {
        let own = self.statuses.iter().filter_map(|(name, statuses)| Some((name, statuses.get(&self.namespace)?)));
        last_successes(own.filter(|(_, status)| self.has_expired(status)))
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.statuses.iter().filter(|(_, statuses)| self.is_listed(statuses)).map(|(name, _)| name.as_str())
    }

    /// Returns the job `name`, whose lock has this `queue` at `revision` or later.
    ///
    /// If several namespaces have the job, ours is shown if its try is the newest. Otherwise one with a finding counts
    /// first, and then the one with the newest try. Ours hides an overdue one only if it has a schedule itself: a run
    /// by hand does not replace a schedule that has died.
    pub(crate) fn get(&self, name: &str, queue: &[Box<Place>], revision: i64) -> Option<JobReport> {
        let statuses = self.statuses.get(name)?.iter().filter(|(_, status)| !self.has_expired(status));
        let report = |(namespace, status): (&String, _)| {
            self.report(name, self.spelling(name, namespace), status, queue, revision)
        };
        let tried = statuses.clone().filter(|(_, status)| status.last_try().is_some());
        let newest = tried.max_by_key(|(_, status)| status.last_try().map(JobTry::token));
        if let Some(own) = newest.filter(|(namespace, _)| **namespace == self.namespace).map(report) {
            let has_schedule = own.next.is_some();
            let overdue = statuses.map(report).find(|job| job.state == JobState::Overdue);
            return Some(if has_schedule { own } else { overdue.unwrap_or(own) });
        }
        statuses.map(report).max_by_key(|job| (job.finding().is_some(), job.last_try.as_ref().map(|last| last.token)))
    }

    fn report(
        &self,
        name: &str,
        job: Spelling<'_>,
        status: &JobStatus,
        queue: &[Box<Place>],
        revision: i64,
    ) -> JobReport {
        // A try that has crashed writes no end. Only its key in the queue shows that it still runs.
        let is_held = |last: &JobTry| {
            i64::from(last.token()) > revision || queue.iter().any(|place| place.waiter.token() == last.token())
        };
        let last_try = status.last_try().map(|last| TryReport {
            slot: last.slot().to_owned(),
            identity: last.identity().to_owned(),
            token: last.token().into(),
            started: seconds(last.started()),
            ended: last.ended().map(seconds),
            outcome: match (last.ended(), last.error()) {
                (Some(_), None) => JobState::Done,
                (Some(_), Some(_)) => JobState::Failed,
                (None, _) if is_held(last) => JobState::Running,
                (None, _) => JobState::Interrupted,
            },
            error: last.error().map(str::to_owned),
        });

        // A success long after the last try is of a wrong clock, and makes up for no slot that was lost since.
        let latest = status.last_try().map(|last| last.ended().unwrap_or(last.started()) + OVERDUE_SLOT_THRESHOLD);
        let newest_done = status.done().and_then(|slot| humantime::parse_rfc3339(slot).ok()).or(status.succeeded());
        let newest_done = newest_done.map(|done| latest.map_or(done, |latest| done.min(latest)));

        // A slot that has not run matters more than the outcome of the last try.
        let state = if status.next().zip(self.now).is_some_and(|(next, now)| next + OVERDUE_SLOT_THRESHOLD < now) {
            JobState::Overdue
        } else if status.given_up() > newest_done {
            JobState::GivenUp
        } else {
            last_try.as_ref().map_or(JobState::New, |last| last.outcome)
        };

        JobReport {
            state,
            done: status.done().map(str::to_owned),
            succeeded: status.succeeded().map(seconds),
            given_up: status.given_up().map(|slot| humantime::format_rfc3339(slot).to_string()),
            next: status.next().map(seconds),
            last_try,
            is_idle: queue.is_empty(),
            is_own: self.statuses[name].get(&self.namespace).is_some_and(|own| !self.has_expired(own)),
            key: Self::status_key(job),
            has_namesake: self.statuses[name].len() > 1,
        }
    }
}

/// The state of a job, or the outcome of a try.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum JobState {
    /// No slot was due yet.
    New,
    Running,
    Done,
    Failed,
    /// The try has not told its end, and does not hold the lock any more.
    Interrupted,
    /// A slot was missed or had no tries left, and no later one has succeeded.
    GivenUp,
    Overdue,
}

/// A job, as the JSON has it. Times are in seconds since 1970.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct JobReport {
    pub(crate) state: JobState,
    done: Option<String>,
    pub(crate) succeeded: Option<u64>,
    given_up: Option<String>,
    next: Option<u64>,
    last_try: Option<TryReport>,
    /// Nobody runs it or waits for it.
    #[serde(skip)]
    pub(crate) is_idle: bool,
    /// Our namespace has a job of this name, whichever is shown.
    #[serde(skip)]
    pub(crate) is_own: bool,
    /// The key of its status.
    #[serde(skip)]
    key: String,
    /// Another namespace has a status under the same name.
    #[serde(skip)]
    has_namesake: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
struct TryReport {
    slot: String,
    identity: String,
    token: i64,
    started: u64,
    ended: Option<u64>,
    outcome: JobState,
    error: Option<String>,
}

impl JobState {
    fn word(self) -> &'static str {
        match self {
            Self::New => "first due",
            Self::Running => "running",
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Interrupted => "interrupted",
            Self::GivenUp => "given up",
            Self::Overdue => "overdue since",
        }
    }
}

impl JobReport {
    /// Returns the state, and the slot that it is about.
    pub(crate) fn headline(&self) -> String {
        let slot = match self.state {
            JobState::New | JobState::Overdue => self.next.map(date),
            JobState::GivenUp => self.given_up.clone(),
            _ => self.last_try.as_ref().map(|last| last.slot.clone()),
        };
        format!("{} {}", self.state.word(), slot.as_deref().unwrap_or("-"))
    }

    /// Returns whether the last try has not succeeded, and no replica is about to try again.
    pub(crate) fn has_failed(&self) -> bool {
        self.is_idle && matches!(self.state, JobState::Failed | JobState::Interrupted)
    }

    /// Returns what an operator has to know, if anything.
    pub(crate) fn finding(&self) -> Option<String> {
        let last = self.last_try.as_ref();
        let what = match self.state {
            JobState::Overdue => format!("the slot {} is overdue", date(self.next?)),
            JobState::GivenUp => format!("the slot {} was given up", self.given_up.as_ref()?),
            _ if self.has_failed() => format!("the slot {} is not done", last?.slot),
            _ => return None,
        };
        let why = last.filter(|last| last.outcome != JobState::Done).map(|last| {
            let error = last.error.as_ref().map_or_default(|error| format!(": {error}"));
            format!("; last try, on {}: {}{error}", last.identity, last.outcome.word())
        });
        Some(what + &why.unwrap_or_default())
    }

    /// Says how to end a finding that a successful run may not end.
    pub(crate) fn advice(&self) -> Option<String> {
        let why = if self.state == JobState::Overdue {
            "it is overdue until its schedule runs again; if it has no schedule any more"
        } else if self.has_namesake && self.finding().is_some() {
            "several namespaces have this job; if the one that is shown is not in use any more"
        } else {
            return None;
        };
        Some(format!("{why}: {}", removal(self.key.as_bytes())?))
    }

    /// Returns all that is known, for people: each fact with its label.
    pub(crate) fn facts(&self) -> Vec<(&'static str, String)> {
        let last = self.last_try.as_ref();
        let facts = [
            ("job", Some(self.headline())),
            ("last done", self.done.clone()),
            ("last success", self.succeeded.map(date)),
            ("last given up", self.given_up.clone()),
            ("next due", self.next.map(date)),
            ("last try", last.map(|last| format!("{} {}", last.outcome.word(), last.slot))),
            ("replica", last.map(|last| last.identity.clone())),
            ("started", last.map(|last| date(last.started))),
            ("ended", last.and_then(|last| last.ended).map(date)),
            ("error", last.and_then(|last| last.error.clone())),
        ];
        facts.into_iter().filter_map(|(label, fact)| Some((label, fact?))).collect()
    }

    /// Returns the same as lines for a terminal. They are not escaped yet.
    pub(crate) fn lines(&self) -> Vec<String> {
        self.facts().into_iter().map(|(label, fact)| format!("{label:13}  {fact}")).collect()
    }
}

/// Recurring jobs come first, so that generated names cannot displace them. Then the newest come first.
fn last_successes<'a>(jobs: impl Iterator<Item = (&'a String, &'a JobStatus)>) -> impl Iterator<Item = (u64, &'a str)> {
    let mut jobs: Vec<_> = jobs.collect();
    jobs.sort_by_key(|(name, status)| Reverse((status.has_recurred(), status.succeeded(), *name)));
    jobs.into_iter().filter_map(|(name, status)| Some((seconds(status.succeeded()?), name.as_str())))
}

fn seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

fn date(seconds: u64) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(seconds)).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The try of 03:00 hangs, and the slot of 04:00 is missed.
    #[test]
    fn a_success_in_the_future_hides_no_slot_that_is_lost_later() {
        let state = |done: &str, given_up: &str| {
            let at = "2020-01-01T03:00:00Z";
            let status = serde_json::json!({
                "expires": "9000-01-01T00:00:00Z", "done": done, "given_up": given_up,
                "last_try": { "slot": at, "identity": "", "token": 1, "started": at },
            });
            let mut jobs = Jobs::default();
            jobs.statuses
                .entry("job".into())
                .or_default()
                .insert(String::new(), serde_json::from_value(status).unwrap());
            jobs.get("job", &[], 0).unwrap().state
        };
        assert_eq!(state("2021-01-01T00:00:00Z", "2020-01-01T04:00:00Z"), JobState::GivenUp);
        assert_eq!(state("2021-01-01T00:00:00Z", "2020-01-01T02:00:00Z"), JobState::Running);
    }

    #[test]
    fn generated_names_come_after_a_job_that_recurs() {
        let mut jobs = Jobs::default();
        let day = |day: u8| format!("2020-01-0{day}T00:00:00Z");
        for (name, last, before) in [("monthly", 2, Some(day(1))), ("older", 3, None), ("newer", 4, None)] {
            let status = serde_json::json!({ "expires": day(9), "succeeded": day(last), "succeeded_before": before });
            jobs.statuses
                .entry(name.into())
                .or_default()
                .insert(String::new(), serde_json::from_value(status).unwrap());
        }
        jobs.tick(SystemTime::now());
        assert_eq!(jobs.former().map(|(_, name)| name).collect::<Vec<_>>(), ["monthly", "newer", "older"]);
    }
}
