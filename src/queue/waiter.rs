//! The entries of a queue as users see them, and which of them hold.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use etcd_client::KeyValue;

use crate::clock::LATEST_DATE;
use crate::engine::rule::{Lane, PerLane, Rule};
use crate::engine::value::Value;
use crate::kind::Kind;
use crate::owner::{identity, is_ours, lease_of, object};
use crate::token::FencingToken;

/// One entry of a queue: somebody who holds the lock or waits for it, and what was asked for.
///
/// [`Mutex::queue`](crate::Mutex::queue) and [`Election::candidates`](crate::Election::candidates) return them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiter {
    identity: Box<str>,
    key: Box<str>,
    token: FencingToken,
    lease: i64,
    kind: Option<Kind>,
    permits: Option<u32>,
    capacity: Option<u32>,
    since: Option<SystemTime>,
    value: Box<[u8]>,
}

/// Makes an entry from a key that you have read yourself, for example to read many queues at once. The identity of a
/// candidate is not in its key: [`Election::candidates`](crate::Election::candidates) also reads that.
impl From<&KeyValue> for Waiter {
    fn from(kv: &KeyValue) -> Self {
        Self::of(kv, kv.value())
    }
}

impl Waiter {
    /// Makes an entry from a key and the value that states its owner.
    pub(crate) fn of(kv: &KeyValue, value: &[u8]) -> Self {
        let key = String::from_utf8_lossy(kv.key());
        let tail = key.rsplit('/').next().unwrap_or_default();
        let stated = object(value).and_then(Value::parse);
        let is_member = stated.as_ref().is_some_and(|stated| stated.kind == Kind::Member);
        let lease = lease_of(kv);
        let election = is_ours(tail, lease).then_some(Kind::Election);
        let since = stated.as_ref().and_then(|value| value.since).map(Duration::from_secs);
        Self {
            identity: stated
                .as_ref()
                .map(|value| (&*value.identity).into())
                // The value of a key without a lease may be other data, such as a password.
                .or_else(|| identity(value).filter(|_| lease != 0))
                .unwrap_or_else(|| tail.into()),
            token: FencingToken(kv.create_revision()),
            lease,
            kind: stated.as_ref().map(|value| value.kind).or(election),
            permits: stated.as_ref().and_then(|value| value.weight),
            capacity: stated.as_ref().and_then(|value| value.capacity),
            since: since.filter(|since| *since <= LATEST_DATE).and_then(|since| UNIX_EPOCH.checked_add(since)),
            key: key.into(),
            value: if is_member { Value::rest(kv.value()) } else { kv.value() }.into(),
        }
    }

    /// Returns the [identity](crate::Session::identity) of its session. For keys of other clients, it is the last part
    /// of the key.
    #[must_use]
    pub fn identity(&self) -> &str {
        &self.identity
    }

    /// Returns its key in etcd. If a key of another client is not UTF-8, it has replacement characters.
    ///
    /// To fence a write, take the key from [`Guard::key`](crate::Guard::key) instead.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Returns its fencing token. It is valid once the entry holds.
    #[must_use]
    pub fn token(&self) -> FencingToken {
        self.token
    }

    /// Returns the id of its lease, or 0 if it has none.
    #[must_use]
    pub fn lease(&self) -> i64 {
        self.lease
    }

    /// Returns the value of its key. In an election or a group, this is the value of the candidate or member.
    #[must_use]
    pub fn value(&self) -> &[u8] {
        &self.value
    }

    /// Returns the kind of lock that it asked for, or `None` for keys of other clients.
    #[must_use]
    pub fn kind(&self) -> Option<Kind> {
        self.kind
    }

    /// Returns how many permits of a semaphore it asked for.
    #[must_use]
    pub fn permits(&self) -> Option<u32> {
        self.permits
    }

    /// Returns the total number of permits that it gave for the semaphore.
    #[must_use]
    pub fn capacity(&self) -> Option<u32> {
        self.capacity
    }

    /// Returns when it queued, in whole seconds of its own clock. `None` in elections, for keys of other clients, and
    /// after the year 9999.
    #[must_use]
    pub fn since(&self) -> Option<SystemTime> {
        self.since
    }

    /// Returns the entries that hold, of a complete queue in its order.
    ///
    /// Pass what [`Mutex::queue`](crate::Mutex::queue) returns. The holders are the first entry, all readers before the
    /// first writer, or as many as a semaphore has permits for. The answer is as old as the list: for your own hold,
    /// ask the guard.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let etcd = tenure::testing::Etcd::start().await?;
    /// # let session = tenure::Session::open(etcd.client().await?).await?;
    /// let gpu = session.semaphore("gpu", 3);
    /// let (one, two) = (gpu.acquire().await?, gpu.acquire_many(2).await?);
    /// let third = gpu.enqueue().await?;
    ///
    /// let queue = gpu.queue().await?;
    /// let tokens: Vec<_> = tenure::Waiter::holders(&queue).iter().map(|holder| holder.token()).collect();
    /// assert_eq!((queue.len(), tokens), (3, vec![one.token(), two.token()]));
    /// # drop((one, two, third));
    /// # session.close().await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn holders<'a>(queue: impl IntoIterator<Item = &'a Self>) -> Vec<&'a Self> {
        holding(queue).into_iter().map(|(_, holder)| holder).collect()
    }
}

/// Returns the entries that hold, with their positions. The rules are those by which the engine grants a hold.
pub(crate) fn holding<'a>(queue: impl IntoIterator<Item = &'a Waiter>) -> Vec<(usize, &'a Waiter)> {
    let mut first = None;
    // Only those who agree with the first entry can share its permits, so its rule weighs all keys.
    let mut weights = PerLane::<u64>::default();
    let mut is_full = false;
    let mut holding = Vec::new();
    for (place, waiter) in queue.into_iter().enumerate() {
        // A member of a group waits for nobody.
        let is_member = matches!(waiter.kind, Some(Kind::Member));
        if is_full && !is_member {
            continue;
        }
        let rule = rule(waiter);
        let first = *first.get_or_insert(rule);
        let ahead = rule.waits_for().iter().map(|lane| weights[*lane]).sum();
        let has_room = rule.has_room(ahead) && rule.mismatch(Some(first.stated())).is_none();
        if has_room || is_member {
            holding.push((place, waiter));
        }
        weights[Lane::of(waiter.key().as_bytes())] += first.weigh(Some(rule.stated()));
        // Everybody waits for this lane.
        is_full = weights.plain >= first.permits.into();
    }
    holding
}

/// Returns the rule by which its owner waits.
fn rule(waiter: &Waiter) -> Rule {
    let tail = waiter.key().rsplit('/').next().unwrap_or_default();
    match (waiter.kind(), waiter.permits(), waiter.capacity()) {
        _ if tail.starts_with(Rule::READ.lane().prefix()) => Rule::READ,
        (Some(Kind::Semaphore), Some(weight), Some(permits)) if (1..=permits).contains(&weight) => {
            Rule::semaphore(permits, weight)
        }
        // Another client's waits for everyone, as a mutex does.
        _ => Rule::MUTEX,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::engine::value::Value;
    use etcd_client::KeyValue;
    use etcd_client::proto::PbKeyValue;

    /// Which places of a queue hold: keys below `q/`, oldest first, with the weight and the permits of a semaphore's.
    fn hold(queue: &[(&str, Option<(u32, u32)>)]) -> Vec<usize> {
        let waiter = |(tail, stated): &(&str, Option<(u32, u32)>)| {
            let value = stated.map(|(weight, permits)| Value::new("x", Rule::semaphore(permits, weight)).to_bytes());
            let (key, value) = (format!("q/{tail}").into_bytes(), value.unwrap_or_default());
            Waiter::from(&KeyValue(PbKeyValue { key, value, ..PbKeyValue::default() }))
        };
        let queue: Vec<_> = queue.iter().map(waiter).collect();
        holding(&queue).into_iter().map(|(place, _)| place).collect()
    }

    #[test]
    fn the_oldest_holds_alone_or_all_readers_before_the_first_writer() {
        assert_eq!(hold(&[]), [0; 0]);
        assert_eq!(hold(&[("1-0", None), ("2-0", None), ("r-3-0", None)]), [0]);
        assert_eq!(hold(&[("r-1-0", None), ("r-2-0", None), ("3-0", None), ("r-4-0", None)]), [0, 1]);
    }

    #[test]
    fn permits_are_held_until_there_is_no_room_for_the_next() {
        assert_eq!(hold(&[("1-0", Some((1, 3))), ("2-0", Some((2, 3))), ("3-0", Some((1, 3)))]), [0, 1]);
        // A large request keeps those behind it waiting, and a key that states no weight takes all there is.
        assert_eq!(hold(&[("1-0", Some((2, 3))), ("2-0", Some((2, 3))), ("3-0", Some((1, 3)))]), [0]);
        assert_eq!(hold(&[("1-0", Some((1, 3))), ("2-0", None), ("3-0", Some((1, 3)))]), [0]);
    }

    /// A reader lists only the keys before `r-`.
    #[test]
    fn a_reader_passes_the_keys_of_other_programs_that_sort_after_its_own() {
        assert_eq!(hold(&[("version", None), ("r-1-0", None), ("zone", None), ("r-2-0", None)]), [0, 1, 3]);
        assert_eq!(hold(&[("colour", None), ("r-1-0", None)]), [0]);
    }

    #[test]
    fn semaphores_of_different_capacities_share_no_permits() {
        assert_eq!(hold(&[("1-0", Some((1, 2))), ("2-0", Some((1, 5))), ("3-0", Some((1, 2)))]), [0]);
    }

    #[test]
    fn the_largest_weights_add_up_exactly() {
        let of_all = |weight| Some((weight, u32::MAX));
        assert_eq!(hold(&[("1-0", of_all(1 << 31)), ("2-0", of_all(1 << 31))]), [0]);
        assert_eq!(hold(&[("1-0", of_all(u32::MAX - 1)), ("2-0", of_all(1)), ("3-0", of_all(1))]), [0, 1]);
        assert_eq!(hold(&[("r-1-0", None), ("2-0", of_all(1))]), [0]);
    }

    proptest! {
        #[test]
        fn other_data_without_a_lease_is_no_identity(
            value in r#" ?(\["s3cret"(,"mutex")?\]|\{"identity":"s3cret"\}|"s3cret")"#,
        ) {
            let kv = PbKeyValue { key: "q/1".into(), value: value.into(), ..PbKeyValue::default() };
            let waiter = Waiter::from(&KeyValue(kv));
            prop_assert_eq!((waiter.identity(), waiter.kind()), ("1", None));
        }

        #[test]
        fn any_date_of_an_entry_has_a_text(since: u64, shift in 0..64u32) {
            let value = Value { since: Some(since >> shift), ..Value::new("x", Rule::MUTEX) }.to_bytes();
            if let Some(date) = Waiter::from(&KeyValue(PbKeyValue { value, ..PbKeyValue::default() })).since() {
                prop_assert_eq!(humantime::parse_rfc3339(&humantime::format_rfc3339(date).to_string()), Ok(date));
            }
        }

        #[test]
        fn a_reader_holds_unless_a_key_in_a_lane_that_it_waits_for_is_older(other in "[0-9a-z-]{1,3}") {
            let is_in_the_way = Rule::READ.waits_for().contains(&Lane::of(other.as_bytes()));
            prop_assert_eq!(hold(&[(&other, None), ("r-1-0", None)]).contains(&1), !is_in_the_way);
        }
    }
}
