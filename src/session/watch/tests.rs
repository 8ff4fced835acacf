//! What an open watch reports to later watchers.

use std::assert_matches;
use std::sync::Arc;

use tokio::time::Instant;

use super::{IDLE_WATCH_TIMEOUT, Notice, Scope, Sending, Watcher, Watches};
use crate::name::Key;

struct Deaf;

impl Watcher for Deaf {
    fn tell(self: Arc<Self>, _: &Notice) {}
}

/// Requests a watch, which starts at revision 10.
fn standing(watches: &Watches, key: &Key, watcher: &Arc<dyn Watcher>) -> i64 {
    assert!(watches.watch(key, Scope::Key, None, watcher.clone()).is_none());
    let Some(Sending::Create { id, .. }) = watches.next_request(Instant::now()) else { panic!("it is asked for") };
    watches.started(id, 10);
    id
}

#[test]
fn who_comes_again_hears_of_the_last_deletion() {
    let (watches, key, watcher) = (Watches::default(), Key::from(*b"key"), Arc::new(Deaf) as Arc<dyn Watcher>);
    let id = standing(&watches, &key, &watcher);
    watches.changed(id, vec![(key.clone(), 12)]);
    watches.unwatch(&key, &watcher);
    watches.changed(id, vec![(key.clone(), 15)]);
    let notice = watches.watch(&key, Scope::Key, None, watcher.clone());
    assert_matches!(notice, Some(Notice::Covered { from: 10, deleted: Some(15), .. }));
}

/// It could not tell which keys were deleted before.
#[test]
fn a_watch_of_a_prefix_covers_a_later_watcher_from_its_last_deletion_on() {
    let (watches, key, watcher) = (Watches::default(), Key::from(*b"key"), Arc::new(Deaf) as Arc<dyn Watcher>);
    watches.watch(&key, Scope::Deletions, None, watcher.clone());
    let Some(Sending::Create { id, .. }) = watches.next_request(Instant::now()) else { panic!("it is asked for") };
    watches.started(id, 10);
    watches.changed(id, vec![(key.clone(), 12)]);
    let notice = watches.watch(&key, Scope::Deletions, None, watcher);
    assert_matches!(notice, Some(Notice::Covered { from: 12, deleted: None, .. }));
}

/// Each event costs etcd and the client more than a new watch would.
#[test]
fn a_watch_that_tells_nobody_of_two_deletions_is_closed() {
    let (watches, key, watcher) = (Watches::default(), Key::from(*b"key"), Arc::new(Deaf) as Arc<dyn Watcher>);
    let id = standing(&watches, &key, &watcher);
    watches.unwatch(&key, &watcher);
    watches.changed(id, vec![(key.clone(), 12)]);
    assert!(watches.next_request(Instant::now()).is_none());
    watches.changed(id, vec![(key.clone(), 15)]);
    assert_matches!(watches.next_request(Instant::now()), Some(Sending::Cancel(closed)) if closed == id);
    assert!(watches.watch(&key, Scope::Key, None, watcher).is_none());
}

/// Between two streams anything may have happened.
#[test]
fn a_watch_that_broke_has_told_nothing() {
    let (watches, key, watcher) = (Watches::default(), Key::from(*b"key"), Arc::new(Deaf) as Arc<dyn Watcher>);
    let id = standing(&watches, &key, &watcher);
    watches.changed(id, vec![(key.clone(), 12)]);
    watches.broken();
    assert!(watches.watch(&key, Scope::Key, None, watcher.clone()).is_none());
}

/// The stream sleeps until then. Had it no time to wake up at, the watch would stay until etcd says something.
#[test]
fn a_watch_that_nobody_needs_is_closed_now_or_at_a_known_time() {
    let (watches, key, watcher) = (Watches::default(), Key::from(*b"key"), Arc::new(Deaf) as Arc<dyn Watcher>);
    let id = standing(&watches, &key, &watcher);
    let begun = Instant::now();
    watches.unwatch(&key, &watcher);
    // However long it takes to get from the one question to the other.
    assert!(watches.next_request(begun).is_none());
    let due = watches.next_tidy(begun).expect("it lingers");
    assert!(due >= begun + IDLE_WATCH_TIMEOUT);
    assert_matches!(watches.next_request(due), Some(Sending::Cancel(closed)) if closed == id);
}
