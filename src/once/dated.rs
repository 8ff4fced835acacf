//! Slots that end in a date, and so need no [`keep`](crate::Once::keep). Plain data: the time is an argument.
//!
//! 1. Such a slot does not recur. For any other name no default is right: `v42` would run again after a week, and
//!    `monday` only every second week.
//! 2. Once it is recorded, it never runs again: it is refused from a day before its record can end.
//! 3. Only the form of the time of day counts, not its digits. So a form that passes once passes at every hour.

use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};

use super::date::Date;
use crate::error::{Error, Result};

/// From so long after its date, a slot without a record is refused. No record is kept for less.
const MAX_AGE: Duration = Duration::from_hours(7 * 24);

/// For so long after its date, a record stays. The further day is for clocks that differ.
pub(super) const RETENTION: Duration = Duration::from_hours(8 * 24);

/// A slot that is further ahead is refused: its record would stay until then.
const MAX_LEAD: Duration = Duration::from_hours(366 * 24);

/// What can stand between the numbers of a time of day and its offset.
const SEPARATORS: [&str; 7] = [":", ".", ",", "+", "-", " +", " -"];

const WAYS_OUT: &str = "7 days if nobody asks for this slot later, to years for a migration or a month, or to half the \
                        period for a name that recurs";

/// Returns how long the record of `slot` stays by default, or fails if the slot has no date. The text of the error calls
/// the setting `keep_option`. The command uses this before it connects. It is no part of the stable interface.
#[doc(hidden)]
pub fn default_keep(slot: &str, keep_option: &str, now: SystemTime) -> Result<Duration> {
    let Some(date) = date_of(slot) else {
        let reason = format!(
            "{slot:?} does not end in a date YYYY-MM-DD, alone or with a time of day, so it needs a time for which it \
             is remembered. Set `{keep_option}` to {WAYS_OUT}"
        );
        return Err(Error::InvalidOption { option: "slot", reason });
    };
    Ok(date.plus(RETENTION).since(now.into()).max(MAX_AGE))
}

/// Fails if a slot without a record is too old or too far ahead to run with the default.
pub(super) fn check_age(slot: &str, now: Date) -> Result<()> {
    let fault = match date_of(slot) {
        Some(date) if now.since(date) >= MAX_AGE => "is 7 or more days old, so it may have run already",
        Some(date) if date.since(now) > MAX_LEAD => "is more than a year ahead",
        _ => return Ok(()),
    };
    let reason = format!(
        "{slot:?} {fault}. To run it all the same, set `keep` to the time for which it is remembered, or give \
         `tenure once` the flag `--keep` or `--again`"
    );
    Err(Error::InvalidOption { option: "slot", reason })
}

/// Returns midnight UTC of the last date in `slot`, if only a time of day follows it.
fn date_of(slot: &str) -> Option<Date> {
    let is_start = |index: &usize| !slot[..*index].ends_with(is_digit);
    let starts = slot.char_indices().rev().map(|(index, _)| index).filter(is_start);
    let mut dates = starts.filter_map(|start| split_date(&slot[start..]));
    dates.find(|(_, rest)| rest.is_empty() || is_time(rest)).map(|(date, _)| date)
}

/// Splits off the `2027-01-05` or `2027-1-5` at the start of `text`.
fn split_date(text: &str) -> Option<(Date, &str)> {
    let (year, text) = split_number(text, 4..=4, 0..=9999)?;
    let (month, text) = split_number(text.strip_prefix('-')?, 1..=2, 1..=12)?;
    let (day, text) = split_number(unpadded(text.strip_prefix('-')?), 1..=2, 1..=31)?;
    let first = Date::of_slot(&format!("{year:04}-{month:02}-01T00:00:00Z")).unwrap_or(Date::EARLIEST);
    Some((first.plus(Duration::from_hours((day - 1) * 24)), text))
}

fn split_number(text: &str, digits: RangeInclusive<usize>, range: RangeInclusive<u64>) -> Option<(u64, &str)> {
    let rest = after_digits(text)?;
    let number = &text[..text.len() - rest.len()];
    let value = number.parse().ok()?;
    (digits.contains(&number.len()) && range.contains(&value)).then_some((value, rest))
}

/// Accepts a time of day or the number of a batch, such as `T03`, `_25`, `_03-00-00` or ` 3:00:00.5 +01:00`.
fn is_time(text: &str) -> bool {
    let Some(mut text) = text.strip_prefix(['T', '_', ' ']).map(unpadded).and_then(after_digits) else { return false };
    while let Some(rest) = SEPARATORS.iter().find_map(|separator| after_digits(text.strip_prefix(separator)?)) {
        text = rest;
    }
    is_zone_name_or_empty(text)
}

/// Accepts what crates for dates print after the last digit: `Z`, ` UTC` and `[Europe/Berlin]`.
fn is_zone_name_or_empty(text: &str) -> bool {
    let text = text.strip_suffix(']').and_then(|text| text.split_once('[')).map_or(text, |(text, _region)| text);
    let zone = unpadded(text);
    let is_name = matches!(zone.len(), 3 | 4) && zone.bytes().all(|letter| letter.is_ascii_uppercase());
    text.is_empty() || zone == "Z" || is_name
}

/// `date` pads `%e` and `%k` with a space.
fn unpadded(text: &str) -> &str {
    text.trim_prefix(' ')
}

/// Returns what follows the digits at the start of `text`, if there are any.
fn after_digits(text: &str) -> Option<&str> {
    Some(text.strip_prefix(is_digit)?.trim_start_matches(is_digit))
}

fn is_digit(letter: char) -> bool {
    letter.is_ascii_digit()
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use proptest::prelude::*;

    use super::*;
    use crate::once::times::Window;

    #[test]
    fn a_date_with_or_without_a_time_needs_no_keep() {
        let times = ["03", "03:00", "0300", "030000", "03-00-00", "3:00:00.0", "23:59:60", "03:00:00.123456789"];
        let others = ["3", " 3", "3:5:7", "25", "100"];
        let zones = ["", "Z", "+01:00", "-05:00", "-0500", "-05", " +01:00", " +00:00:00", " UTC", "+01[Europe/Rome]"];
        let expected = Date::of_slot("2027-01-05T00:00:00Z");
        for date in ["2027-01-05", "report-2027-1-5", "2027-01- 5", "東京/2027-01-05", "2026-12-29_2027-01-05"] {
            assert_eq!(date_of(date), expected, "{date}");
            for time in times.into_iter().chain(others) {
                for slot in zones.iter().flat_map(|zone| ["T", "_", " "].map(|gap| [date, gap, time, zone].concat())) {
                    assert_eq!(date_of(&slot), expected, "{slot}");
                }
            }
        }
    }

    #[test]
    fn any_other_name_needs_keep() {
        for slot in ["v42", "monday", "2027-01", "20270105", "2027-0-5", "2027-13-05", "2027-01-32", "12027-01-05"] {
            assert_eq!(date_of(slot), None, "{slot}");
        }
        let names = ["-120000_add_users", "_120000_add_users", "_add_users", " add", "/eu", "\n"];
        let no_times = ["0", "-12", "-120000", "T", "T03:", "T03:00.", "T03 ", "Z"];
        for ending in names.into_iter().chain(no_times) {
            assert_eq!(date_of(&format!("2027-01-05{ending}")), None, "{ending}");
        }
    }

    proptest! {
        #[test]
        fn the_id_of_a_scheduled_slot_needs_no_keep(nanos: u64, unit in prop_oneof![Just(1), Just(1_000_000_000)]) {
            let window = Window { due: UNIX_EPOCH + Duration::from_nanos(nanos - nanos % unit), next: None };
            let date = date_of(&window.slot()).map(Date::unix_time);
            prop_assert_eq!(date, Some(nanos / 1_000_000_000 / 86_400 * 86_400));
        }

        #[test]
        fn no_name_causes_a_panic(slot in r".{0,3}([0-9]{4}-01-05)?[-T_ :.+0-9Z\[\]é東]{0,12}") {
            let _ = date_of(&slot);
        }
    }
}
