//! Text that others have written, made fit for a terminal or a log.

use std::borrow::Cow;

/// Escapes whatever a terminal would not show as it is: control characters, line breaks, marks that change the
/// direction of writing, characters without a width. What is escaped already stays as it is.
///
/// Everything that comes from etcd goes through here on its way to a terminal, a log or an error message: anybody who
/// may write to etcd has written it.
pub(crate) fn printable(text: &str) -> Cow<'_, str> {
    let is_plain = |letter: char| matches!(letter, '"' | '\'' | '\\') || letter.escape_debug().len() == 1;
    if text.chars().all(is_plain) {
        return text.into();
    }
    let mut escaped = String::with_capacity(text.len() + 16);
    for letter in text.chars() {
        if is_plain(letter) {
            escaped.push(letter);
        } else {
            escaped.extend(letter.escape_debug());
        }
    }
    escaped.into()
}

/// Lists endpoints for people, with `***` in the place of a user and a password.
///
/// A password may contain any character. A comma in it has split its endpoint, so all is hidden from a scheme to the
/// last `@` before the next `http://` or `https://`.
pub(crate) fn masked(endpoints: &[String]) -> String {
    fn scheme(endpoint: &str) -> Option<&str> {
        let (name, _) = endpoint.split_once("://")?;
        name.chars().all(char::is_alphabetic).then(|| &endpoint[..name.len() + "://".len()])
    }
    let mask = |run: String| match run.rsplit_once('@') {
        Some((user, host)) => format!("{}***@{host}", scheme(user).unwrap_or_default()),
        None => run,
    };
    let runs = endpoints.chunk_by(|_, next| !matches!(scheme(next), Some("http://" | "https://")));
    runs.map(|run| mask(run.join(", "))).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn plain_text_stays_as_it_is() {
        for text in ["", "jobs/reindex", "10.0.0.7:8080", r#"{"a": 'b'}"#, r"C:\new", "größer, 東京, привет, 🦀"]
        {
            assert_matches!(printable(text), Cow::Borrowed(same) if same == text);
        }
    }

    #[test]
    fn what_a_terminal_obeys_is_escaped() {
        for (text, expected) in [
            ("\x1b[2J", r"\u{1b}[2J"),
            ("a\nb\r\tc\0", r"a\nb\r\tc\0"),
            ("\u{9b}2J\x7f", r"\u{9b}2J\u{7f}"),
            // Right-to-left override, isolate, mark; zero-width space; line separator.
            ("\u{202e}a\u{2066}b\u{200f}\u{200b}\u{2028}", r"\u{202e}a\u{2066}b\u{200f}\u{200b}\u{2028}"),
        ] {
            assert_eq!(printable(text), expected);
            assert_eq!(printable(expected), expected);
        }
    }
}
