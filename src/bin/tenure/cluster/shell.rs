//! Words and commands that are safe to copy from a terminal or a page into a shell.

use crate::printable::printable;

/// Returns what a shell reads as the one argument `word`, or `None` if nothing names exactly that.
pub(crate) fn quoted(word: &[u8]) -> Option<String> {
    // No argument has a NUL, and `$(..)` drops a line break at its end. U+FFFD may stand for bytes that are no text.
    let text = str::from_utf8(word).ok();
    if word.contains(&0) || word.ends_with(b"\n") || text.is_some_and(|text| text.contains(char::REPLACEMENT_CHARACTER))
    {
        return None;
    }
    // Our own output escapes what is not printable, and a browser joins spaces.
    let Some(text) = text.filter(|text| printable(text) == *text && !text.contains("  ")) else {
        let format: String = word.iter().copied().map(for_printf).collect();
        return Some(format!(r#""$(printf '{format}')""#));
    };
    let is_plain = !text.is_empty()
        && !text.starts_with('-')
        && text.chars().all(|letter| letter.is_alphanumeric() || "/-_.".contains(letter));
    Some(if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) })
}

/// Returns the command that removes exactly this key, if there is one.
pub(super) fn removal(key: &[u8]) -> Option<String> {
    let word = quoted(key)?;
    let end_of_flags = if word.as_bytes() == key { "" } else { "-- " };
    Some(format!("etcdctl del {end_of_flags}{word}"))
}

fn for_printf(byte: u8) -> String {
    if byte.is_ascii_alphanumeric() || byte == b'/' { char::from(byte).into() } else { format!("\\{byte:03o}") }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn a_shell_reads_the_key_from_the_printed_command(
            name in "[-a0/ '\"\\\\$`%!*\r\n\0é東\u{301}\u{941}\u{202e}]{1,6}",
            end in prop::sample::select(vec![&b"/0"[..], b"", b"/\xff"]),
        ) {
            let key = [name.as_bytes(), end].concat();
            let Some(command) = removal(&key) else {
                prop_assert!(key.contains(&0) || key.ends_with(b"\n"));
                return Ok(());
            };
            let etcdctl = r#"etcdctl() { shift; [ $# = 1 ] || shift; printf '%s.' "$@"; }"#;
            let ran = Command::new("sh").args(["-c", &format!("{etcdctl}; {}", printable(&command))]).output()?;
            prop_assert_eq!(ran.stdout, [&key[..], b"."].concat(), "{}", command);
        }
    }
}
