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
