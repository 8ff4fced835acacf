//! What the page of one name or group shows, in the words of `tenure show`. No I/O.

use serde_json::{Value, json};

use crate::cluster::jobs::JobReport;
use crate::cluster::live::model::Model;
use crate::cluster::partitions::of_group;
use crate::cluster::queues::{Place, Queue, Usage};
use crate::commands::list::object;

/// How many rows a table has at most. The others are counted.
const MAX_ROWS: usize = 500;

/// What a page has opened.
pub(super) enum Opened {
    Name(String),
    Group(String),
}

impl Opened {
    pub(super) fn name(&self) -> &str {
        let (Self::Name(name) | Self::Group(name)) = self;
        name
    }

    pub(super) fn details(&self, model: &Model) -> Value {
        let name = self.name();
        let group = match self {
            Self::Name(_) => Value::Null,
            Self::Group(_) => of_group(model, name),
        };
        let part = |part: &str| group[part].as_array().map_or(&[][..], Vec::as_slice);
        // The name of a former group may be a lock by now.
        let queue = if part("members").is_empty() { model.entries(name) } else { Vec::new() };
        json!({
            "is_outside": !model.scope.has(name),
            "blocked": model.other_keys(name).and_then(|keys| blockage(keys, model.usage(name, Usage::Unused))),
            "occupancy": model.pool(name).and_then(|pool| pool.occupancy()),
            "job": model.job(name).as_ref().map_or_default(facts),
            "queue": table(&queue, |place| entry(place, model)),
            "members": table(part("members"), Value::clone),
            "partitions": table(part("partitions"), Value::clone),
        })
    }
}

fn table<T>(all: &[T], row: impl Fn(&T) -> Value) -> Value {
    let rows: Vec<_> = all.iter().take(MAX_ROWS).map(row).collect();
    json!({ "more": all.len() - rows.len(), "rows": rows })
}

/// These keys may be the data of another program, so the page names only one of them.
fn blockage(keys: &Queue, usage: Usage) -> Option<String> {
    let key = keys.iter().next()?.waiter.key();
    let warning = keys.iter().filter(|place| !place.may_hide_lease).find_map(|place| place.warning(usage));
    let effect = usage.effect_of_key();
    warning.or_else(|| Some(format!("the key {key} {effect} until it is deleted or its lease ends")))
}

fn facts(job: &JobReport) -> Vec<(&'static str, String)> {
    let advice = job.advice().map(|advice| ("what to do", advice));
    job.facts().into_iter().chain(advice).collect()
}

fn entry(place: &Place, model: &Model) -> Value {
    let mut entry = object(place, &model.sessions, model.lease(place.waiter.lease()));
    entry["label"] = model.sessions.label(place).into();
    entry["request"] = model.sessions.request(place).into();
    entry
}
