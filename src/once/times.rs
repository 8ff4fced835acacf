//! Which slot of a schedule is due. Only the clock decides, so all replicas name the same slots.

use std::collections::VecDeque;
use std::iter::Peekable;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::error::{Error, Result};

/// For how long the last of a list of times is made up for.
const LAST_SLOT_WINDOW: Duration = Duration::from_hours(7 * 24);

/// The shortest period: timers are no finer.
const MIN_PERIOD: Duration = Duration::from_millis(1);

/// The longest period. A slot's record lasts for its period, and etcd grants no lease above 285 years.
const MAX_PERIOD: Duration = Duration::from_hours(100 * 365 * 24);

/// How many times in a row may be out of order: an hour's seconds, which repeat at the end of summer time.
const MAX_SKIPPED: usize = 3_600;

/// How many times of a list are remembered after their windows have ended.
const MAX_PASSED: usize = 256;

/// The time in which a slot is the one that is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Window {
    pub(super) due: SystemTime,
    /// When the next slot is due, if there is one.
    pub(super) next: Option<SystemTime>,
}

impl Window {
    pub(super) fn slot(self) -> String {
        humantime::format_rfc3339(self.due).to_string()
    }

    pub(super) fn length(self) -> Duration {
        self.next.map_or(LAST_SLOT_WINDOW, |next| between(self.due, next))
    }

    /// Returns how much of its length is left at `now`.
    pub(super) fn remaining(self, now: SystemTime) -> Duration {
        self.length().saturating_sub(between(self.due, now))
    }
}

/// The times at which a job is due.
pub(super) enum Times<'a> {
    Every(Duration),
    At {
        passed: VecDeque<Window>,
        window: Option<Window>,
        later: Peekable<Box<dyn Iterator<Item = SystemTime> + Send + 'a>>,
    },
}

impl<'a> Times<'a> {
    pub(super) fn every(period: Duration) -> Result<Self> {
        if !(MIN_PERIOD..=MAX_PERIOD).contains(&period) {
            let reason = format!("it must be at least 1 ms and at most 100 years, but is {period:?}");
            return Err(Error::InvalidOption { option: "period", reason });
        }
        Ok(Self::Every(period))
    }

    pub(super) fn at(times: impl Iterator<Item = SystemTime> + Send + 'a) -> Result<Self> {
        // Earlier times have no name.
        let later: Box<dyn Iterator<Item = _> + Send> = Box::new(times.map(|time| time.max(UNIX_EPOCH)));
        let mut later = later.peekable();
        Ok(Self::At { passed: VecDeque::new(), window: window_from(later.next(), &mut later)?, later })
    }

    /// Returns whether no time is left. One that has passed counts until it is [skipped](Self::skip_ended).
    pub(super) fn is_empty(&self) -> bool {
        matches!(self, Self::At { window: None, .. })
    }

    /// Returns the same times for a task of its own. Of a list, these are the present slot and the next two.
    pub(super) fn outlook(&mut self) -> Times<'static> {
        match self {
            Self::Every(period) => Times::Every(*period),
            Self::At { window, later, .. } => {
                let later: Box<dyn Iterator<Item = _> + Send> = Box::new(later.peek().copied().into_iter());
                Times::At { passed: VecDeque::new(), window: *window, later: later.peekable() }
            }
        }
    }

    /// Moves on by one window if the present one has ended at `now`, and returns whether it did. A list can have
    /// millions of times in the past, so the caller decides when to go on.
    pub(super) fn skip_ended(&mut self, now: SystemTime) -> Result<bool> {
        let Self::At { passed, window, later } = self else { return Ok(false) };
        let Some(ended) = window.filter(|window| window.remaining(now).is_zero()) else { return Ok(false) };
        *window = window_from(ended.next, later)?;
        if passed.len() == MAX_PASSED {
            passed.pop_front();
        }
        passed.push_back(ended);
        Ok(true)
    }

    /// Returns the window of the past slot that was `due`, or `None` if there was no such slot. If a list is not known
    /// so far back, the window lasts until its first known time.
    pub(super) fn past_window(&self, due: SystemTime) -> Option<Window> {
        let Self::At { passed, window, .. } = self else { return self.window(due).filter(|window| window.due == due) };
        let first = passed.front().or(window.as_ref())?;
        if due < first.due {
            return Some(Window { due, next: Some(first.due) });
        }
        passed.iter().copied().find(|window| window.due == due)
    }

    /// Returns the first window that has not ended at `now`, once the others are skipped.
    pub(super) fn window(&self, now: SystemTime) -> Option<Window> {
        match self {
            Self::Every(period) => {
                let now = between(UNIX_EPOCH, now);
                let late = Duration::from_nanos_u128(now.as_nanos() % period.as_nanos());
                let due = UNIX_EPOCH + (now - late);
                Some(Window { due, next: Some(due + *period) })
            }
            Self::At { window, .. } => *window,
        }
    }
}

/// Returns the window from `due` to the next time after it.
fn window_from(due: Option<SystemTime>, later: &mut impl Iterator<Item = SystemTime>) -> Result<Option<Window>> {
    let Some(due) = due else { return Ok(None) };
    for _ in 0..=MAX_SKIPPED {
        let next = later.next();
        if next.is_none_or(|next| next > due) {
            return Ok(Some(Window { due, next }));
        }
    }
    Err(Error::InvalidOption { option: "times", reason: "they do not ascend".to_owned() })
}

/// Returns the time from `earlier` to `later`, or zero.
pub(super) fn between(earlier: SystemTime, later: SystemTime) -> Duration {
    later.duration_since(earlier).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn time(text: &str) -> SystemTime {
        humantime::parse_rfc3339(text).unwrap()
    }

    /// Europe's summer time ends at 01:00 UTC on that day: both slots are 02:00 in Berlin.
    #[test]
    fn a_slot_is_named_after_its_time_in_utc() {
        let hourly = Times::every(Duration::from_hours(1)).unwrap();
        let slot = |now| hourly.window(time(now)).unwrap().slot();
        assert_eq!(slot("2026-10-25T00:59:59.999Z"), "2026-10-25T00:00:00Z");
        assert_eq!(slot("2026-10-25T01:00:00Z"), "2026-10-25T01:00:00Z");
    }

    #[test]
    fn times_that_are_over_or_out_of_order_are_skipped() {
        let second = |second| UNIX_EPOCH + Duration::from_secs(second);
        let mut times = Times::at([10, 20, 30, 30, 25, 40].into_iter().map(second)).unwrap();
        let mut window = |now| {
            while times.skip_ended(now).unwrap() {}
            times.window(now)
        };
        assert_eq!(window(second(0)), Some(Window { due: second(10), next: Some(second(20)) }));
        assert_eq!(window(second(39)), Some(Window { due: second(30), next: Some(second(40)) }));
        assert_eq!(window(second(39) + LAST_SLOT_WINDOW), Some(Window { due: second(40), next: None }));
        assert_eq!(window(second(40) + LAST_SLOT_WINDOW), None);
    }

    proptest! {
        #[test]
        fn a_slot_has_now_in_it_and_a_name_of_its_own(period in 1_000_000..1u64 << 61, shift in 0..40u32, now: u64) {
            let times = Times::every(Duration::from_nanos(period >> shift).max(MIN_PERIOD))?;
            let now = UNIX_EPOCH + Duration::from_nanos(now);
            let window = times.window(now).unwrap();
            let next = window.next.unwrap();
            prop_assert!((window.due..next).contains(&now));
            prop_assert_eq!(times.window(next - Duration::from_nanos(1)), Some(window));
            prop_assert_eq!(time(&window.slot()), window.due);
        }
    }
}
