//! What has changed since a page last heard from the server. No I/O.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use serde_json::{Value, json};

use super::summary::{Row, Shown};
use crate::cluster::shell::quoted;

/// How many findings are listed at most. The others are counted.
const MAX_FINDINGS: usize = 100;

/// How many summaries of each sort are remembered: at least those of five seconds.
const MAX_REMEMBERED: usize = 10;

/// How often the page of one name gets its details without a write in etcd, in seconds. Leases run down meanwhile.
const DETAILS_INTERVAL: f64 = 2.0;

/// The last summaries that were sent to pages. A page that knows none of them gets all names again.
#[derive(Default)]
pub(super) struct Sent {
    as_changes: VecDeque<Arc<Shown>>,
    /// On a slow link, all names take long. Pages that ask for changes meanwhile must not push these out.
    as_whole: VecDeque<Arc<Shown>>,
}

impl Sent {
    /// Remembers that a page gets `now`. Returns the summary of its last `time`, if that is still remembered.
    pub(super) fn advance(&mut self, time: f64, now: &Arc<Shown>) -> Option<Arc<Shown>> {
        let last = self.as_changes.iter().chain(&self.as_whole).find(|shown| shown.time.to_bits() == time.to_bits());
        let last = last.cloned();
        let sent = if last.is_some() { &mut self.as_changes } else { &mut self.as_whole };
        if !sent.front().is_some_and(|newest| Arc::ptr_eq(newest, now)) {
            sent.truncate(MAX_REMEMBERED - 1);
            sent.push_front(now.clone());
        }
        last
    }
}

/// Returns whether the details that a page has got with `last` still hold.
pub(super) fn keeps_details(last: &Shown, now: &Shown) -> bool {
    let period = |shown: &Shown| (shown.time / DETAILS_INTERVAL) as u64;
    last.revision == now.revision && last.away == now.away && period(last) == period(now)
}

/// What every page shows.
pub(super) fn state(prefix: &str, now: &Shown) -> Value {
    let findings = &now.findings[..now.findings.len().min(MAX_FINDINGS)];
    json!({
        "prefix": prefix,
        "demo": quoted(format!("{prefix}demo").as_bytes()),
        "time": now.time,
        "revision": now.revision,
        "away": now.away,
        "attention": findings,
        "more_attention": now.findings.len() - findings.len(),
    })
}

/// What a list that knows `last` has to learn.
pub(super) fn news(prefix: &str, last: Option<&Shown>, now: &Shown) -> Value {
    let known = |name: &str| last.and_then(|last| last.rows.get(name));
    let is_new = |row: &&Arc<Row>| known(&row.name).is_none_or(|known| !Arc::ptr_eq(known, row));
    let names = now.rows.values().filter(is_new).map(|row| {
        let mut object = json!(**row);
        if last.is_none() {
            object["history"] = json!(now.histories.get(&row.name));
        }
        object
    });
    let gone = last.into_iter().flat_map(|last| last.rows.keys()).filter(|name| !now.rows.contains_key(*name));
    let none = BTreeMap::new();
    let leases =
        now.leases.iter().filter(|(lease, answer)| last.map_or(&none, |last| &last.leases).get(*lease) != Some(answer));
    let mut news = state(prefix, now);
    news["first"] = last.is_none().into();
    news["names"] = names.collect();
    news["gone"] = gone.cloned().collect();
    news["leases"] = leases.map(|(lease, (remaining, granted))| json!([lease, remaining, granted])).collect();
    news
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise it would get all names again, and again too late.
    #[test]
    fn a_page_that_takes_long_to_load_all_names_then_gets_only_changes() {
        let at = |time: u32| Arc::new(Shown { time: time.into(), ..Shown::default() });
        let mut sent = Sent::default();
        assert!(sent.advance(0.0, &at(1)).is_none());
        for time in 1..100 {
            assert!(sent.advance(time.into(), &at(time + 1)).is_some());
        }
        assert!(sent.advance(1.0, &at(100)).is_some());
    }
}
