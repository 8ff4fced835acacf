//! Dates as the keys of a job have them: `2026-11-27T03:00:00Z`.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use crate::clock::LATEST_DATE;

/// A time from 1970 to 9999.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(super) struct Date(Duration);

impl Date {
    pub(super) const EARLIEST: Self = Self(Duration::ZERO);

    /// Returns the time at which a slot is due, if that is its name.
    pub(super) fn of_slot(slot: &str) -> Option<Self> {
        humantime::parse_rfc3339(slot).ok().map(Self::from)
    }

    pub(super) fn plus(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration).min(LATEST_DATE))
    }

    /// Returns the time from `earlier` to here, or zero.
    pub(super) fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }

    pub(super) fn unix_time(self) -> u64 {
        self.0.as_secs()
    }
}

impl From<SystemTime> for Date {
    fn from(time: SystemTime) -> Self {
        Self::EARLIEST.plus(time.duration_since(UNIX_EPOCH).unwrap_or_default())
    }
}

impl From<Date> for SystemTime {
    fn from(date: Date) -> Self {
        UNIX_EPOCH + date.0
    }
}

impl TryFrom<String> for Date {
    type Error = humantime::TimestampError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        humantime::parse_rfc3339(&text).map(Self::from)
    }
}

impl From<Date> for String {
    fn from(date: Date) -> Self {
        date.to_string()
    }
}

impl fmt::Display for Date {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        humantime::format_rfc3339((*self).into()).fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn date() -> impl Strategy<Value = Date> {
        let nanos = prop_oneof![Just(0), 0..1_000_000_000u32];
        (0..2 * LATEST_DATE.as_secs(), nanos)
            .prop_map(|(seconds, nanos)| Date::EARLIEST.plus(Duration::new(seconds, nanos)))
    }

    proptest! {
        #[test]
        fn a_date_is_read_back_and_its_text_keeps_its_order(one in date(), other in date()) {
            prop_assert_eq!(Date::of_slot(&one.to_string()), Some(one));
            let order = one.to_string()[..19].cmp(&other.to_string()[..19]);
            prop_assert_eq!(order, one.unix_time().cmp(&other.unix_time()));
        }

        #[test]
        fn whatever_is_read_can_be_written(
            text in r"(1969|1970|2028|9999)-(02|12)-(29|31)T23:59:(59|60)(\.[0-9]{0,10})?(Z|\+00:00|é)",
        ) {
            if let Some(date) = Date::of_slot(&text) {
                prop_assert_eq!(Date::try_from(date.to_string()), Ok(date));
            }
        }
    }
}
