//! Masks the secrets in the error of a job, because the status shows that text to everybody.
//!
//! 1. Of a URL, only scheme, host and port stay. A path or a query can be a secret, too.
//! 2. Elsewhere, the value of `password=` is masked.
//! 3. People do not escape their passwords. So where it is unclear whether one has ended, this masks more.
//! 4. The time is linear. An error can quote megabytes, so no URL causes a search through all the text behind it.

const MASK: &str = "***";

/// What a sentence puts after a URL.
const PUNCTUATION: [char; 13] = ['.', ',', ':', ';', '!', ')', ']', '}', '>', '"', '\'', '`', '\\'];

/// Returns `text` with `***` in the place of each secret.
pub(super) fn without_credentials(text: &str) -> String {
    without_passwords(&without_secrets_of_urls(text))
}

fn without_secrets_of_urls(mut text: &str) -> String {
    let mut masked = String::new();
    let length_without_at = text.rsplit_once('@').map_or(text, |(_, end)| end).len();
    while let Some(start) = text.find("://") {
        let (before, rest) = text.split_at(start + "://".len());
        let is_in_quotes = text[..start].trim_end_matches(|letter: char| letter.is_alphanumeric()).ends_with('"');
        let word = if is_in_quotes { first_word_in_quotes(rest) } else { first_word(rest) };
        let mut url = word.trim_end_matches(PUNCTUATION);
        masked.push_str(before);
        match host_of(url) {
            Some(host) => masked.push_str(&host),
            None => {
                masked.push_str(MASK);
                if rest.len() > length_without_at {
                    url = with_rest_of_password(url, rest);
                }
            }
        }
        text = &rest[url.len()..];
    }
    masked + text
}

/// The word also ends at the closing quote. A quote that a letter follows is a part of a password.
fn first_word_in_quotes(text: &str) -> &str {
    let is_end = |&(index, letter): &(usize, char)| {
        letter.is_whitespace() || letter == '"' && text[index + 1..].starts_with(PUNCTUATION)
    };
    text.char_indices().find(is_end).map_or(text, |(end, _)| &text[..end])
}

/// Returns what may be shown of the part of a URL after its `://`. Returns `None` if its host may be a part of a
/// password, as in `app:a/SECRET@db`.
fn host_of(url: &str) -> Option<String> {
    let (authority, path) = url.split_at(url.find(['/', '?', '#', ';', ',']).unwrap_or(url.len()));
    let (user, host) = authority.rsplit_once('@').map_or(("", authority), |(_, host)| ("***@", host));
    // The colons of an IPv6 address begin no port.
    let after_address = if host.starts_with('[') { host.split_once(']').map_or("", |(_, rest)| rest) } else { host };
    let port = after_address.split_once(':').map(|(_, port)| port);
    let may_have_password = port.is_some() || !user.is_empty();
    if port.is_some_and(|port| port.parse::<u16>().is_err()) || may_have_password && path.contains('@') {
        return None;
    }
    let path = if path.len() > 1 { "/***" } else { path };
    Some(format!("{user}{host}{path}"))
}

/// A password can have a space or a quote. So a `url` without an `@` goes on to the next one in the `text`.
fn with_rest_of_password<'a>(url: &'a str, text: &'a str) -> &'a str {
    match text.find('@').filter(|at| *at >= url.len()) {
        Some(at) => text[..at + first_word(&text[at..]).len()].trim_end_matches(PUNCTUATION),
        None => url,
    }
}

fn without_passwords(text: &str) -> String {
    let mut masked = String::new();
    let mut shown = 0;
    for (start, name) in text.to_ascii_lowercase().match_indices("password") {
        let value = text[start + name.len()..].trim_start_matches(' ').strip_prefix('=');
        let Some(value) = value.filter(|_| start >= shown).map(|value| value.trim_start_matches(' ')) else { continue };
        let begin = text.len() - value.len();
        masked.extend([&text[shown..begin], MASK]);
        shown = begin + length_of_value(value);
    }
    masked + &text[shown..]
}

/// A value ends at the first space outside of its quotes. Without a closing quote, it ends with the text.
fn length_of_value(text: &str) -> usize {
    let closing = match text.chars().next() {
        Some(quote @ ('\'' | '"')) => quote,
        Some('{') => '}',
        _ => return first_word(text).len(),
    };
    let is_end = |index: &usize| *index > 0 && !text[..*index].ends_with('\\');
    let end = text.match_indices(closing).map(|(index, _)| index).find(is_end);
    end.map_or(text.len(), |end| end + first_word(&text[end..]).len())
}

fn first_word(text: &str) -> &str {
    text.split(char::is_whitespace).next().unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;
    use rustix::time::{ClockId, clock_gettime};

    use super::*;

    #[test]
    fn a_url_keeps_its_scheme_host_and_port_and_the_words_around_it() {
        for (url, shown) in [
            ("postgres://app:SECRET@db:5432", "postgres://***@db:5432"),
            ("postgres://db/shop?password=SECRET", "postgres://db/***"),
            ("https://hooks.example.com/services/T1/SECRET", "https://hooks.example.com/***"),
            ("https://ghp_SECRET@host/", "https://***@host/"),
            ("https://host?token=SECRET&to=me@SECRET.com", "https://host/***"),
            ("redis://me@example.com:p@SECRET:東京@[::1]:6379/0", "redis://***@[::1]:6379/***"),
            ("jdbc:sqlserver://db:1433;pwd=SECRET", "jdbc:sqlserver://db:1433/***"),
            ("https://proxy/?to=https://app:SECRET@host", "https://proxy/***"),
            ("http://[::1]", "http://[::1]"),
            ("file:///home/SECRET", "file:///***"),
        ] {
            for text in [
                "§",
                "no answer from §: refused",
                "for url (§), and for §.",
                "at '§' for me@example.com",
                "[§] is down, mail me@example.com",
                r#"{\"to\":\"§\"}! me@example.com"#,
            ] {
                assert_eq!(without_credentials(&text.replace('§', url)), text.replace('§', shown));
            }
        }
        let json = r#"{"url":"postgres://§@db","by":"me@example.com"}"#;
        assert_eq!(without_credentials(&json.replace('§', "app:SECRET")), json.replace('§', "***"));
        assert_eq!(without_credentials(r#""postgres://app:"SECRET"@db""#), r#""postgres://***@db""#);
    }

    #[test]
    fn a_host_that_may_be_a_part_of_a_password_is_masked() {
        for password in [
            "a/SECRET",
            "123/SECRET",
            "p@ss/SECRET",
            "2024#SECRET",
            "/SECRET",
            "my own SECRET",
            "a\"SECRET b",
            "a]SECRET#b",
        ] {
            for text in ["no answer from postgres://§: refused", "no answer from \"postgres://§\", twice"] {
                let url = format!("app:{password}@db/shop");
                assert_eq!(without_credentials(&text.replace('§', &url)), text.replace('§', "***"));
            }
        }
    }

    #[test]
    fn the_value_of_a_password_is_masked() {
        for value in
            ["SECRET", "a;SECRET", "password=SECRET", "'a SECRET'", r"'a\' SECRET'", "\"a SECRET\"", "{a SECRET}"]
        {
            for text in ["host=db password=§ user=app", "PGPASSWORD=§", "Password = § is wrong, and password=§ too"]
            {
                assert_eq!(without_credentials(&text.replace('§', value)), text.replace('§', "***"));
            }
        }
        assert_eq!(without_credentials("password='a SECRET"), "password=***");
    }

    #[test]
    fn text_without_secrets_stays() {
        for text in ["", "wrong password for me@example.com", "https://host: no mail for me@example.com", "a://"] {
            assert_eq!(without_credentials(text), text);
        }
    }

    /// An error can quote a whole reply, and masking blocks the thread. The thread's own clock leaves other tests out.
    #[test]
    fn the_time_grows_with_the_length_and_not_with_its_square() {
        let now = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap();
        for item in [r#"{"url":"https://host/1"},"#, "://a:b ", r#""://a:b","#, "://a:b@c/@ ", "password='"] {
            let [short, long] = [16_000, 32 * 16_000].map(|length| {
                let text = item.repeat(length / item.len());
                let begun = now();
                without_credentials(&text);
                now() - begun
            });
            assert!(long < 5 * 32 * short, "{item}: {short:?}, and {long:?} for 32 times as much");
        }
    }

    proptest! {
        #[test]
        fn no_text_causes_a_panic(text in r#"(://|password|[:/@?=.\[\]'"{\\ a1東]){0,16}"#) {
            without_credentials(&text);
        }
    }
}
