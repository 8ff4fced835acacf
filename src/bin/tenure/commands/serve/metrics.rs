//! The cluster's locks as Prometheus metrics: by name where there are few names, by the first part of the name where
//! there are many. The metrics of queues and those of jobs count their names apart. Jobs of other namespaces never
//! cost one of ours its name.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::summary::{Row, Shown};
use crate::cluster::jobs::{JobReport, JobState};
use crate::printable::printable;

/// The most series that one metric has by the names that are listed, and the most by their prefixes. Prefixes beyond
/// that are added up under `other`.
const MAX_SERIES: usize = 100;

/// Hand-offs per second are the mean of so many points of five seconds.
const POINTS_PER_MINUTE: usize = 12;

type Labels = Vec<(&'static str, String)>;
type Gauges = Family<Labels, Gauge<f64, AtomicU64>>;

/// The names that share a series.
#[derive(Clone, Copy, Default)]
struct Sum {
    holders: usize,
    waiters: usize,
    without_lease: usize,
    hold_age: f64,
    oldest_wait: f64,
    handoffs: f64,
}

/// The jobs that share a series.
#[derive(Clone, Copy)]
struct JobSum {
    /// The oldest of their last successes, or 0 if one has had none.
    succeeded: u64,
    failed: u32,
    given_up: u32,
    overdue: u32,
}

impl JobSum {
    const EMPTY: Self = Self { succeeded: u64::MAX, failed: 0, given_up: 0, overdue: 0 };

    fn add(&mut self, job: &JobReport) {
        self.succeeded = self.succeeded.min(job.succeeded.unwrap_or(0));
        self.failed += u32::from(job.has_failed());
        self.given_up += u32::from(job.state == JobState::GivenUp);
        self.overdue += u32::from(job.state == JobState::Overdue);
    }
}

impl Sum {
    fn add(&mut self, row: &Row, shown: &Shown) {
        let age = |since: u64| (shown.time - since as f64).max(0.0);
        let points = shown.histories.get(&row.name).map_or(&[][..], Vec::as_slice);
        let last: u64 = points.iter().rev().take(POINTS_PER_MINUTE).sum();
        self.holders += row.holding;
        self.waiters += row.waiting;
        self.without_lease += row.without_lease;
        self.hold_age = self.hold_age.max(row.held.map_or(0.0, |held| age(held.since)));
        self.oldest_wait = self.oldest_wait.max(row.waiting_since.map_or(0.0, age));
        self.handoffs += last as f64 / 60.0;
    }
}

/// The value of a label. The text format escapes line breaks, and no other control character.
fn label_of(name: &str) -> String {
    name.split('\n').map(printable).collect::<Vec<_>>().join("\n")
}

/// The slashes at the beginning of a name and its first part, such as `jobs/` or `/jobs/`. Of a name with only one
/// part, the slashes.
fn prefix_of(name: &str) -> &str {
    let slashes = name.len() - name.trim_start_matches('/').len();
    let end = name[slashes..].find('/').map_or(slashes, |at| slashes + at + 1);
    &name[..end]
}

fn named(name: &str) -> Labels {
    vec![("name", label_of(name))]
}

/// Gives each row the label of its series.
fn labelled<'a>(rows: impl Iterator<Item = &'a Row> + Clone) -> impl Iterator<Item = (Labels, &'a Row)> {
    let by_name = rows.clone().count() <= MAX_SERIES;
    let mut prefixes = BTreeSet::new();
    rows.map(move |row| {
        let prefix = prefix_of(&row.name);
        if prefixes.len() < MAX_SERIES - 1 {
            prefixes.insert(prefix);
        }
        let shared = if prefixes.contains(prefix) { prefix } else { "other" };
        (if by_name { named(&row.name) } else { vec![("prefix", label_of(shared))] }, row)
    })
}

/// In the text format of OpenMetrics.
pub(super) fn render(shown: &Shown) -> String {
    let rows = shown.rows.values().map(|row| &**row);
    let mut sums: BTreeMap<Labels, Sum> = BTreeMap::new();
    for (labels, row) in labelled(rows.clone().filter(|row| !row.job.as_ref().is_some_and(|job| job.is_idle))) {
        sums.entry(labels).or_default().add(row, shown);
    }
    let mut job_sums = BTreeMap::new();
    let has_few_own_jobs =
        rows.clone().filter(|row| row.job.as_ref().is_some_and(|job| job.is_own)).count() <= MAX_SERIES;
    for (labels, row) in labelled(rows.filter(|row| row.job.is_some())) {
        if let Some(job) = &row.job {
            let labels = if job.is_own && has_few_own_jobs { named(&row.name) } else { labels };
            job_sums.entry(labels).or_insert(JobSum::EMPTY).add(job);
        }
    }
    for (succeeded, name) in &shown.former_jobs {
        job_sums.entry(named(name)).or_insert(JobSum { succeeded: *succeeded, ..JobSum::EMPTY });
    }

    let mut registry = Registry::with_prefix("tenure_cluster");
    let mut gauge = |name: &str, help: &str, value: fn(&Sum) -> f64| {
        let gauges = Gauges::default();
        registry.register(name, help, gauges.clone());
        for (labels, sum) in &sums {
            gauges.get_or_create(labels).set(value(sum));
        }
    };
    gauge("holders", "Holders of locks, elections and permits", |sum| sum.holders as f64);
    gauge("waiters", "Waiters in queues", |sum| sum.waiters as f64);
    gauge("keys_without_lease", "Keys in queues that never expire", |sum| sum.without_lease as f64);
    gauge("hold_age_seconds", "Age of the oldest hold", |sum| sum.hold_age);
    gauge("oldest_wait_seconds", "How long the first waiter has waited, by its own clock", |sum| sum.oldest_wait);
    gauge("handoffs_per_second", "Hand-offs per second, the mean of the last minute", |sum| sum.handoffs);

    let mut job_gauge = |name: &str, help: &str, value: fn(&JobSum) -> f64| {
        let gauges = Gauges::default();
        registry.register(name, help, gauges.clone());
        for (labels, sum) in &job_sums {
            gauges.get_or_create(labels).set(value(sum));
        }
    };
    job_gauge("job_last_success_timestamp_seconds", "When a job has last succeeded", |jobs| jobs.succeeded as f64);
    job_gauge("jobs_failed", "Jobs whose last try has failed, and that nobody tries again", |jobs| jobs.failed.into());
    job_gauge("jobs_given_up", "Jobs with no success since a slot was given up", |jobs| jobs.given_up.into());
    job_gauge("jobs_overdue", "Jobs with a slot that is due and has not begun", |jobs| jobs.overdue.into());

    let up = Gauge::<i64>::default();
    up.set(i64::from(shown.away.is_none()));
    registry.register("up", "Whether etcd answers", up);
    let names = Gauge::<i64>::default();
    names.set(i64::try_from(shown.rows.len()).unwrap_or(i64::MAX));
    registry.register("names", "Names that are held or waited for, and jobs", names);
    let findings = Gauge::<i64>::default();
    findings.set(i64::try_from(shown.findings.len()).unwrap_or(i64::MAX));
    registry.register("findings", "Names that need attention, as the page counts them", findings);
    let handoffs = Counter::<u64>::default();
    handoffs.inc_by(shown.handoffs);
    registry.register("handoffs", "Hand-offs of all names", handoffs);

    let mut text = String::new();
    encode(&mut text, &registry).expect("a string takes everything");
    text
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    /// The labels of the holders when one holds each of these names, with the number of holders.
    fn series(names: impl IntoIterator<Item = String>) -> BTreeSet<String> {
        let mut shown = Shown::default();
        for name in names {
            shown.rows.insert(name.clone(), Arc::new(Row { name, holding: 1, ..Row::default() }));
        }
        let text = render(&shown);
        text.lines().filter_map(|line| line.strip_prefix("tenure_cluster_holders")).map(str::to_owned).collect()
    }

    #[test]
    fn few_names_have_a_series_each() {
        let found = series((0..MAX_SERIES).map(|n| format!("jobs/{n}")));
        assert_eq!(found.len(), MAX_SERIES);
        assert!(found.iter().all(|labels| labels.starts_with("{name=\"jobs/")), "{found:?}");
    }

    /// `/jobs/a` and `jobs/a` are two names.
    #[test]
    fn many_names_share_the_series_of_their_prefix() {
        let names = (0..MAX_SERIES)
            .flat_map(|n| [format!("jobs/{n}"), format!("/jobs/{n}/x"), format!("{n}"), format!("/{n}")]);
        let expected = ["", "/", "/jobs/", "jobs/"].map(|prefix| format!("{{prefix=\"{prefix}\"}} 100.0"));
        assert_eq!(series(names), BTreeSet::from(expected));
    }

    #[test]
    fn many_prefixes_are_added_up_under_other() {
        let found = series((0..2 * MAX_SERIES).map(|n| format!("{n}/a")));
        assert_eq!(found.len(), MAX_SERIES);
        assert!(found.contains("{prefix=\"other\"} 101.0"), "{found:?}");
    }
}
