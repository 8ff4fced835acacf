//! What has changed since a page, or a reader of `/events`, last heard from the server. No I/O.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use serde_json::{Value, json};

use super::summary::{Row, Shown};
use crate::cluster::shell::quoted;

/// How many findings are listed at most. The others are counted.
const MAX_FINDINGS: usize = 100;

/// How many summaries are remembered: at least those of five seconds.
const MAX_REMEMBERED: usize = 10;

/// The last summaries that were sent to pages. A page that knows none of them gets all names again.
#[derive(Default)]
pub(super) struct Sent(VecDeque<Arc<Shown>>);

impl Sent {
    /// Returns the summary of this time, if it is still remembered.
    pub(super) fn at(&self, time: f64) -> Option<Arc<Shown>> {
        self.0.iter().find(|shown| shown.time.to_bits() == time.to_bits()).cloned()
    }

    pub(super) fn remember(&mut self, shown: &Arc<Shown>) {
        if self.at(shown.time).is_none() {
            self.0.truncate(MAX_REMEMBERED - 1);
            self.0.push_front(shown.clone());
        }
    }
}

/// What a page that knows `last` has to learn.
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
    let findings = &now.findings[..now.findings.len().min(MAX_FINDINGS)];
    json!({
        "first": last.is_none(),
        "prefix": prefix,
        "demo": quoted(format!("{prefix}demo").as_bytes()),
        "time": now.time,
        "revision": now.revision,
        "away": now.away,
        "names": names.collect::<Vec<_>>(),
        "gone": gone.collect::<Vec<_>>(),
        "leases": leases.map(|(lease, (remaining, granted))| json!([lease, remaining, granted])).collect::<Vec<_>>(),
        "attention": findings,
        "more_attention": now.findings.len() - findings.len(),
    })
}
