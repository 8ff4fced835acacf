//! Requests to release.

use std::collections::HashMap;

use super::{Facts, NAMESPACE, Rule, Violation};
use crate::history::{DIRECTOR, Nanos, What};

#[derive(serde::Deserialize)]
struct Request {
    tokens: Vec<i64>,
}

/// Nobody hears of a request that was not made, and none is left when those whom it names are gone.
pub(super) fn check(facts: &Facts, found: &mut Vec<Violation>) {
    let asked = asked(facts);
    let mut report = |text| found.push(Violation { rule: Rule::Requests, text });
    for event in facts.workers() {
        match &event.what {
            What::Heard { hold } if !asked.contains_key(&(hold.name.as_str(), hold.token)) => {
                report(format!("{}: token {} heard a request, and there was none", hold.name, hold.token));
            }
            What::Requests { keys } if !keys.is_empty() => report(format!("process {} has left {keys:?}", event.by)),
            _ => {}
        }
    }
}

/// Who was asked to release, by name and token, and when first.
pub(super) fn asked(facts: &Facts) -> HashMap<(&str, i64), Nanos> {
    let prefix = format!("{NAMESPACE}~session/revoke/");
    let mut asked = HashMap::new();
    for event in facts.events.iter().filter(|event| event.by == DIRECTOR) {
        if let What::Put { key, value, .. } = &event.what
            && let Some(key) = key.strip_prefix(&prefix)
        {
            let (name, _) = key.rsplit_once('/').expect("it is beside a queue");
            let Request { tokens } = serde_json::from_str(value).expect("requests are JSON");
            for token in tokens {
                asked.entry((name, token)).or_insert(event.at);
            }
        }
    }
    asked
}
