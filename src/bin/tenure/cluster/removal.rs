//! The command that removes a key, safe to copy from a terminal or a page into a shell.

use crate::printable::printable;

/// Returns `None` if no such command can name exactly this key.
pub(super) fn removal(key: &[u8]) -> Option<String> {
    // No argument has a NUL, and `$(..)` drops a line break at its end. U+FFFD may stand for bytes that are no text.
    let text = str::from_utf8(key).ok();
    if key.contains(&0) || key.ends_with(b"\n") || text.is_some_and(|text| text.contains(char::REPLACEMENT_CHARACTER)) {
        return None;
    }
    // Our own output escapes what is not printable, and a browser joins spaces.
    let Some(key) = text.filter(|text| printable(text) == *text && !text.contains("  ")) else {
        let format: String = key.iter().copied().map(for_printf).collect();
        return Some(format!(r#"etcdctl del -- "$(printf '{format}')""#));
    };
    let is_plain =
        !key.starts_with('-') && key.chars().all(|letter| letter.is_alphanumeric() || "/-_.".contains(letter));
    Some(if is_plain {
        format!("etcdctl del {key}")
    } else {
        format!("etcdctl del -- '{}'", key.replace('\'', r"'\''"))
    })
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
