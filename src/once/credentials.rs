//! Masks the user and password of each URL in the error of a job, because the status shows that text to everybody.
//!
//! People do not escape the `@`, `:` and `/` in their passwords, and paths contain `@`, too. So this is a guess, and
//! where a password has begun, it rather masks too much.

/// What ends the host of a URL, or the URL in a text.
const AFTER_HOST: [char; 9] = ['/', '?', '#', ',', ';', '"', '\'', ')', '>'];

/// Returns `text` with `***` in the place of each user and password.
pub(super) fn without_credentials(text: &str) -> String {
    let mut parts = text.split("://");
    let mut masked = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        masked.push_str("://");
        match end_of_credentials(part) {
            Some(end) => masked.extend(["***", &part[end..]]),
            None => masked.push_str(part),
        }
    }
    masked
}

/// Returns the index of the `@` before the host, in the text that follows a `://`.
fn end_of_credentials(text: &str) -> Option<usize> {
    let url = text.split(char::is_whitespace).next()?;
    let colon = url.find(':');
    let mut end = None;
    for (at, _) in url.match_indices('@') {
        let start = end.map_or(0, |end| end + 1);
        let piece = &url[start..at];
        let is_in_password = colon.is_some_and(|colon| colon < start);
        let is_past_host = if is_in_password { is_surely_past_host(piece) } else { host_of(piece).is_some() };
        if is_past_host {
            break;
        }
        end = Some(at);
    }
    end
}

/// Tells the `db.example.com/a` of `app:secret@db.example.com/a@b` from the `ss/word` of `app:pa@ss/word@db`.
fn is_surely_past_host(piece: &str) -> bool {
    let has_query = piece.split_once(['?', ';']).is_some_and(|(_, query)| query.contains('='));
    host_of(piece).is_some_and(|host| host.contains(['.', ':']) || has_query || piece.contains('"'))
}

/// Returns the host and port with which `piece` begins, if more follows them. `app:pass/word` has none, and neither has
/// `app:2024#Winter`.
fn host_of(piece: &str) -> Option<&str> {
    let (host, _) = piece.split_once(AFTER_HOST)?;
    let Some((name, port)) = host.split_once(':').filter(|_| !host.starts_with('[')) else { return Some(host) };
    let rest = &piece[host.len()..];
    let goes_on_as_url = rest.starts_with(['/', '"']) || rest.contains('=') || name.contains('.');
    (!name.is_empty() && port.parse::<u16>().is_ok() && goes_on_as_url).then_some(host)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_user_and_the_password_are_masked_and_the_rest_stays() {
        let usual = ["app:SECRET", "ghp_TOKEN", ":SECRET", "app:", "me@example.com:SECRET", "größe:東京", ":12/34"];
        let unescaped = ["app:p@ss", "app:a:b", "app:a/b+c==", "app:/a", "app:p@s/s:w@d", "app:#a?b,c\"d", "app:@@"];
        let hosts = ["db", "db:5432/a", "[::1]/a", "db/a?user=b@c", "db:5432/a@b", "db.example.com/@a", "db for a@b.c"];
        let like_ports = ["app:2024#Winter", "app:7?kQz9", "app:42;abc", "app:1,xY"];
        for credentials in usual.into_iter().chain(unescaped).chain(like_ports) {
            for host in hosts {
                let text = format!("no answer from postgres://{credentials}@{host}: refused");
                assert_eq!(without_credentials(&text), format!("no answer from postgres://***@{host}: refused"));
            }
        }
    }

    #[test]
    fn each_of_several_urls_is_masked() {
        for text in [
            "from postgres://§@db to https://host/a@b or redis://§@cache",
            "amqp://§@one,amqp://§@two",
            "jdbc:mysql://§@db",
            "https://proxy/?to=https://§@host",
            r#"{"url":"postgres://§@db","by":"me@example.com"}"#,
        ] {
            assert_eq!(without_credentials(&text.replace('§', "app:SECRET")), text.replace('§', "***"));
        }
    }

    #[test]
    fn text_without_credentials_stays() {
        for text in [
            "",
            "write to me@example.com, or mailto:you@example.com",
            "https://host/a@b",
            "https://host/a:b@c",
            "https://host:8080/@scope/name",
            "https://host?to=me@example.com",
            "https://host#a@b",
            "http://[::1]:2379/a@b",
            "https://host: no mail for me@example.com",
            "(https://host),me@example.com",
            "file:///home/me@example.com",
            "docker://registry:5000/image@sha256:1234",
            "sqlserver://db:1433;user=me@example.com",
            r#"{"url":"https://host","by":"me@example.com"}"#,
        ] {
            assert_eq!(without_credentials(text), text);
        }
    }

    proptest! {
        #[test]
        fn no_text_causes_a_panic(text in r"(://|[:/@?=.\[ a1東]){0,16}") {
            without_credentials(&text);
        }
    }
}
