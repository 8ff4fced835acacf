//! `tenure ls` and `tenure show`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, UNIX_EPOCH};

use serde_json::{Value, json};

use crate::args::Common;
use crate::cluster::jobs::JobReport;
use crate::cluster::live::model::Model;
use crate::cluster::queues::{Place, Queue};
use crate::cluster::reader::Reader;
use crate::cluster::sessions::Sessions;
use crate::cluster::snapshot::Snapshot;
use crate::failure::{Exit, Failure};
use crate::numbered::numbered;
use crate::options::Scope;
use crate::output::{Output, Table, base64_unless_text, with_field};

/// If a lease lives for so long, a crash of its owner blocks everybody behind it for hours.
const LONG_TTL_THRESHOLD: Duration = Duration::from_hours(1);

pub(crate) async fn ls(common: &Common, scope: &Scope, output: Output) -> Result<Exit, Failure> {
    let reader = Reader::connect(common).await?;
    let mut model = Model::new(&reader.namespace, Instant::now());
    let mut snapshot = reader.all(scope).await?;
    snapshot.queues.retain(Queue::is_one);
    model.read(snapshot);
    let mut table = Table::new(["NAME", "KIND", "HOLDERS", "WAITING", "HELD BY"]);
    for listed in model.listed() {
        let by = listed.held_by(&model.sessions, usize::MAX);
        let holding = listed.holding().to_string();
        let waiting = listed.waiting().to_string();
        table.line([listed.name.to_string(), listed.kind().to_owned(), holding, waiting, by]);
        if let Some(finding) = listed.job.as_ref().and_then(JobReport::finding) {
            output.note(format_args!("{}: {finding}", listed.name));
        }
        if let Some(warning) = listed.warning(model.usage(&listed.name, listed.usage())) {
            output.note(format_args!("{}: {warning}", listed.name));
        }
    }
    // A program gets every partition and every number.
    for queue in queues(&model) {
        table.object(queue);
    }
    output.table(&table).await
}

pub(crate) async fn show(common: &Common, name: &str, output: Output) -> Result<Exit, Failure> {
    let reader = Reader::connect(common).await?;
    let mut shown = name;
    let mut model = read_name(&reader, name).await?;
    // etcdctl lists a queue by its prefix, so people add the slash.
    if let Some(short) = name.strip_suffix('/').filter(|_| model.entries(name).is_empty())
        && let Ok(other) = read_name(&reader, short).await
        && !other.entries(short).is_empty()
    {
        output.note(format_args!("{name}: nobody holds it and nobody waits; showing {short}"));
        shown = short;
        model = other;
    }

    // What concerns the whole name comes before the table.
    let entries = model.entries(shown);
    let sessions = &model.sessions;
    if let Some(warning) = model.warning(shown) {
        output.note(format_args!("{shown}: {warning}"));
    }
    if let Some(occupancy) = model.pool(shown).and_then(|pool| pool.occupancy()) {
        output.note(format_args!("{shown}: {occupancy}"));
    }
    let job = model.job(shown);
    if let Some(job) = &job {
        tell_of_job(shown, job, output).await?;
    }

    // The keys do not say how long their leases last, so each row asks etcd.
    let mut table = Table::new(["", "IDENTITY", "KIND", "TOKEN", "SINCE", "LEASE", "REMAINING", "VALUE"]);
    for place in &entries {
        let lease = match place.waiter.lease() {
            0 => None,
            lease => reader.lease(lease).await?,
        };
        let since = place.waiter.since().map(|since| humantime::format_rfc3339_seconds(since).to_string());
        let remaining = match (place.waiter.lease(), lease) {
            (0, _) => Some("never expires".to_owned()),
            // Whoever reads this should not have to count the digits.
            (_, Some((_, left))) if left >= LONG_TTL_THRESHOLD => {
                Some(format!("{}h: long lease", left.as_secs().div_ceil(3_600)))
            }
            (_, lease) => lease.map(|(granted, left)| format!("{}s of {}s", left.as_secs(), granted.as_secs())),
        };
        let dash = || "-".to_owned();
        table.row(
            [
                if place.holds { "*" } else { "" }.to_owned(),
                sessions.label(place).to_owned(),
                sessions.request(place),
                place.waiter.token().to_string(),
                since.unwrap_or_else(dash),
                format!("{:x}", place.waiter.lease()),
                remaining.unwrap_or_else(dash),
                place.value.clone().unwrap_or_default(),
            ],
            object(place, sessions, lease),
        );
    }

    if entries.is_empty() && job.is_none() {
        output.note(format_args!("{name}: nobody holds it and nobody waits"));
    }
    output.table(&table).await
}

/// The JSON on standard output is the queue alone, so the job is an event on standard error.
async fn tell_of_job(name: &str, job: &JobReport, output: Output) -> Result<(), Failure> {
    match output {
        Output::Json => output.aside("", &json!({ "event": "job", "name": name, "job": job })),
        Output::Text => {
            for line in job.lines() {
                output.line(line, &Value::Null).await?;
            }
        }
    }
    if let Some(advice) = job.advice() {
        output.note(format_args!("{name}: {advice}"));
    }
    Ok(())
}

/// Returns a model of one name, with its numbers if it is a pool.
async fn read_name(reader: &Reader, name: &str) -> Result<Model, Failure> {
    // In this order, the queue has each try of a job that still runs, or the try is newer than the revision.
    let (mut queues, revision) = reader.numbers(name).await?;
    let queue = reader.queue(name.to_owned()).await?.declared();
    // A key without a lease may block the waiters of a pool. If the user may not read them, the name is still shown.
    if let Some((pool, _)) = numbered(name)
        && queue.iter().any(|place| place.waiter.lease() == 0)
        && let Ok(waiters) = reader.queue(pool.to_owned()).await
    {
        queues.push(waiters);
    }
    queues.push(queue);
    let mut model = Model::new(&reader.namespace, Instant::now());
    let sessions = reader.sessions(name).await?;
    model.read(Snapshot { revision, queues, sessions, jobs: reader.job(name).await? });
    Ok(model)
}

/// All names, each with everybody in its queue, and all jobs.
pub(crate) fn queues(model: &Model) -> Vec<Value> {
    let queues = model.names().map(|name| &name.queue).filter(|queue| queue.is_one());
    // The lock of a job is a mutex.
    let mut kinds: BTreeMap<&str, &str> = model.jobs.names().map(|job| (job, "mutex")).collect();
    kinds.extend(queues.map(|queue| (queue.name.as_str(), queue.kind())));
    let row = |(name, kind): (&str, &str)| {
        let places = model.queue(name).iter().map(|place| object(place, &model.sessions, None)).collect::<Vec<_>>();
        with_field(json!({ "name": name, "kind": kind, "queue": places }), "job", model.job(name).map(|job| json!(job)))
    };
    kinds.into_iter().map(row).collect()
}

/// One entry of a queue, with its lease if that is known.
pub(crate) fn object(place: &Place, sessions: &Sessions, lease: Option<(Duration, Duration)>) -> Value {
    let waiter = &place.waiter;
    let since = waiter.since().and_then(|since| since.duration_since(UNIX_EPOCH).ok());
    let object = json!({
        "holds": place.holds,
        "identity": sessions.identity(place),
        "kind": place.kind(),
        "key": waiter.key(),
        "token": i64::from(waiter.token()),
        "since": since.map(|since| since.as_secs()),
        "lease": format!("{:x}", waiter.lease()),
        "ttl": lease.map(|(granted, _)| granted.as_secs()),
        "remaining": lease.map(|(_, remaining)| remaining.as_secs()),
        "permits": waiter.permits(),
        "capacity": waiter.capacity(),
        "value": place.value,
    });
    let object = with_field(object, "priority", sessions.priority(place));
    let object = with_field(object, "numbers", place.pool.map(|part| part.count));
    let object = with_field(object, "number", place.number());
    let object = with_field(object, "remove", place.removal());
    with_field(object, "value_base64", base64_unless_text(waiter.value()).filter(|_| place.value.is_some()))
}
