//! Which names of slots need a [`keep`](crate::Once::keep).
//!
//! A slot that ends in a date does not recur, and hardly anybody asks for it a week later. For any other name no
//! default is right: `v42` would run again after a week, and `monday` only every second week.

use std::ops::RangeInclusive;

use crate::error::{Error, Result};

const WAYS_OUT: &str = "7 days if nobody asks for this slot later, to years for a migration or a month, or to half the \
                        period for a name that recurs";

/// Checks a slot for which the caller has set no `keep`. The text of the error calls that setting `keep_option`. The
/// command uses this before it connects. It is no part of the stable interface.
#[doc(hidden)]
pub fn refuse_undated(slot: &str, keep_option: &str) -> Result<()> {
    let is_start = |index: &usize| !slot[..*index].ends_with(|letter: char| letter.is_ascii_digit());
    let starts = slot.char_indices().map(|(index, _)| index).filter(is_start);
    let mut endings = starts.filter_map(|start| after_date(&slot[start..]));
    if endings.any(|ending| ending.is_empty() || is_time(ending)) {
        return Ok(());
    }
    let reason = format!(
        "{slot:?} does not end in a date YYYY-MM-DD, alone or with a time of day, so it needs a time for which it is \
         remembered. Set `{keep_option}` to {WAYS_OUT}"
    );
    Err(Error::InvalidOption { option: "slot", reason })
}

/// Returns what follows the `2027-01-05` at the start of `text`.
fn after_date(text: &str) -> Option<&str> {
    let text = after_number(text, 4, 0..=9999)?;
    let text = after_number(text.strip_prefix('-')?, 2, 1..=12)?;
    after_number(text.strip_prefix('-')?, 2, 1..=31)
}

/// Accepts a time of day, such as `T03`, `_0300`, `_03-00-00` or ` 3:00:00.5`, and perhaps a zone.
fn is_time(text: &str) -> bool {
    let Some(text) = text.strip_prefix(['T', '_', ' ']) else { return false };
    let after_short_hours = || after_number(text, 1, 0..=9).filter(|rest| rest.starts_with(':'));
    let Some(text) = after_hours(text).or_else(after_short_hours) else { return false };
    // A dash after the hours begins the minutes or a zone.
    is_zone_or_empty(text) || is_zone_or_empty(after_fraction(after_minutes_and_seconds(text)))
}

/// Accepts the zones that crates for dates print: `Z`, `+01:00`, ` -0500`, ` UTC` and `+01:00[Europe/Berlin]`.
fn is_zone_or_empty(text: &str) -> bool {
    let text = text.strip_suffix(']').and_then(|text| text.split_once('[')).map_or(text, |(text, _region)| text);
    let zone = text.strip_prefix(' ').unwrap_or(text);
    let is_name = matches!(zone.len(), 3 | 4) && zone.bytes().all(|letter| letter.is_ascii_uppercase());
    let after_offset = zone.strip_prefix(['+', '-']).and_then(after_hours).map(after_minutes_and_seconds);
    text.is_empty() || zone == "Z" || is_name || after_offset == Some("")
}

fn after_hours(text: &str) -> Option<&str> {
    after_number(text, 2, 0..=24)
}

/// Both are optional, and have the same separator. So the `-05` of `03:00-05:00` is left for the zone.
fn after_minutes_and_seconds(text: &str) -> &str {
    let separator = [":", "-"].into_iter().find(|separator| text.starts_with(separator)).unwrap_or_default();
    let after_part = |text| after_number(str::strip_prefix(text, separator)?, 2, 0..=60);
    let Some(rest) = after_part(text) else { return text };
    after_part(rest).unwrap_or(rest)
}

/// The fraction is optional.
fn after_fraction(text: &str) -> &str {
    let is_digit = |letter: char| letter.is_ascii_digit();
    let fraction = text.strip_prefix(['.', ',']).filter(|fraction| fraction.starts_with(is_digit));
    fraction.map_or(text, |fraction| fraction.trim_start_matches(is_digit))
}

fn after_number(text: &str, digits: usize, range: RangeInclusive<u16>) -> Option<&str> {
    let (number, rest) = text.split_at_checked(digits)?;
    let is_number = number.bytes().all(|digit| digit.is_ascii_digit());
    (is_number && range.contains(&number.parse().ok()?)).then_some(rest)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use proptest::prelude::*;

    use super::*;
    use crate::once::times::Window;

    fn refuse_undated(slot: &str) -> Result<()> {
        super::refuse_undated(slot, "keep")
    }

    #[test]
    fn a_date_with_or_without_a_time_needs_no_keep() {
        let times = ["03", "03:00", "0300", "030000", "03-00-00", "3:00:00.0", "23:59:60", "03:00:00.123456789"];
        let zones = ["", "Z", "+01:00", "-05:00", "-0500", "-05", " +01:00", " +00:00:00", " UTC", "+01[Europe/Rome]"];
        for date in ["2027-01-05", "report-2027-12-31", "東京/2027-01-05", "2026-12-29..2027-01-05"] {
            assert!(refuse_undated(date).is_ok(), "{date}");
            for time in times {
                for slot in zones.iter().flat_map(|zone| ["T", "_", " "].map(|gap| [date, gap, time, zone].concat())) {
                    assert!(refuse_undated(&slot).is_ok(), "{slot}");
                }
            }
        }
    }

    #[test]
    fn any_other_name_needs_keep() {
        for slot in ["v42", "monday", "2027-01", "20270105", "2027-1-5", "2027-13-05", "2027-01-32", "12027-01-05"] {
            assert!(refuse_undated(slot).is_err(), "{slot}");
        }
        let names = ["-120000_add_users", "_120000_add_users", "_add_users", " add", "/eu", "\n"];
        let no_times = ["0", "-12", "-120000", "T", "_1", "_42", "_001", "T03:", "T03:61", "T03:00.", "T03 ", "Z"];
        for ending in names.into_iter().chain(no_times) {
            assert!(refuse_undated(&format!("2027-01-05{ending}")).is_err(), "{ending}");
        }
    }

    proptest! {
        #[test]
        fn the_id_of_a_scheduled_slot_needs_no_keep(nanos: u64, unit in prop_oneof![Just(1), Just(1_000_000_000)]) {
            let window = Window { due: UNIX_EPOCH + Duration::from_nanos(nanos - nanos % unit), next: None };
            prop_assert!(refuse_undated(&window.slot()).is_ok());
        }

        #[test]
        fn no_name_causes_a_panic(slot in r".{0,3}(2027-01-05)?[-T_ :.+0-9Z\[\]é東]{0,12}") {
            let _ = refuse_undated(&slot);
        }
    }
}
