//! Says whom a command waits for.

use tenure::{Kind, Session, Waiter};

use crate::cluster::queues::{Place, Queue, Usage};

/// How many holders, and how many waiters, are named.
const MAX_NAMED_ENTRIES: usize = 3;

/// Returns who holds `name` and who is ahead of this session, after a colon. Returns nothing if etcd does not tell.
pub(crate) async fn ahead(session: &Session, name: &str) -> String {
    let mut entries = session.mutex(name).queue().await.unwrap_or_default();
    let is_ahead = |entry: &Waiter| entry.lease() != session.lease_id();
    let member = entries.iter().take_while(|entry| is_ahead(entry)).find(|entry| entry.kind() == Some(Kind::Member));
    let group = member.map(|member| {
        format!("behind a member of a group or of partitions with the same name ({})", member.identity())
    });
    if entries.first().is_some_and(|first| first.kind() == Some(Kind::Election)) {
        // The identity of a candidate is not in its key.
        entries = session.election(name).candidates().await.unwrap_or(entries);
    }
    let ahead = entries.into_iter().take_while(is_ahead);
    let queue = Queue::new(name.to_owned(), ahead.map(Place::new).collect()).declared();
    let owned = queue.iter().filter(|place| place.waiter.lease() != 0);
    let (holders, waiters): (Vec<_>, _) = owned.partition(|place| place.holds);
    // Also in a group, each key is in the way of this session's lock.
    let warning = queue.iter().find_map(|place| place.warning(Usage::InUse));
    let parts = [named("held by", &holders), named("waiting ahead:", &waiters), group, warning];
    let parts: Vec<_> = parts.into_iter().flatten().collect();
    if parts.is_empty() { String::new() } else { format!(": {}", parts.join("; ")) }
}

fn named(role: &str, places: &[&Place]) -> Option<String> {
    let first =
        places.iter().take(MAX_NAMED_ENTRIES).map(|place| place.waiter.identity()).collect::<Vec<_>>().join(", ");
    match places.len() {
        0 => None,
        1..=MAX_NAMED_ENTRIES => Some(format!("{role} {first}")),
        all => Some(format!("{role} {first} and {} more", all - MAX_NAMED_ENTRIES)),
    }
}
