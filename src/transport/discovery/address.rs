//! Endpoints as people type them, and as `etcdctl` reads them.

use http::Uri;

use crate::printable::masked;

/// The most endpoints of a connection. A search may have to try them all.
const MAX_ENDPOINTS: usize = 1_000;

const IGNORED_USER: &str =
    "the user and the password in an endpoint are ignored: give them to `ConnectOptions::with_user`";

/// Splits a list at its commas, and writes each endpoint as etcd-client expects it.
pub(crate) fn split(list: &str) -> impl Iterator<Item = String> {
    // Docker and others keep the quotes and the byte order mark of an env file.
    let is_padding = |letter: char| letter.is_whitespace() || matches!(letter, '"' | '\'' | '\u{feff}');
    let endpoints = list.split(',').map(move |endpoint| endpoint.trim_matches(is_padding));
    endpoints.filter(|endpoint| !endpoint.is_empty()).map(|endpoint| {
        let (scheme, rest) = split_scheme(endpoint);
        let is_port_alone = rest.strip_prefix(':').is_some_and(is_port);
        format!("{}{}{rest}", scheme.to_ascii_lowercase(), if is_port_alone { "localhost" } else { "" })
    })
}

/// Names an endpoint that cannot work, and says why. Beside a good one, a wrong scheme or port is like a member that is
/// down, and gets only a warning.
pub(crate) fn check(endpoints: &[String]) -> Result<(), String> {
    if endpoints.is_empty() {
        return Err("the list is empty".to_owned());
    }
    if endpoints.len() > MAX_ENDPOINTS {
        return Err(format!("there are {}, and a connection takes {MAX_ENDPOINTS} at most", endpoints.len()));
    }
    let has_user = endpoints.iter().any(|endpoint| endpoint.contains('@'));
    let has_good = endpoints.iter().any(|endpoint| flaw(endpoint).is_none());
    for (endpoint, flaw) in endpoints.iter().filter_map(|endpoint| Some((endpoint, flaw(endpoint)?))) {
        // As etcd-client reads it.
        let scheme = if matches!(split_scheme(endpoint).0, "http://" | "https://") { "" } else { "http://" };
        let is_fatal = !has_good || format!("{scheme}{endpoint}").parse::<Uri>().is_err();
        // The endpoint may be the first part of a password with a comma, and the flaw may be in the hidden part.
        let named = if has_user { masked(endpoints) } else { endpoint.clone() };
        let advice = if has_user { "; leave out the user and the password" } else { "" };
        if is_fatal {
            return Err(format!("{named:?}: {flaw}{advice}"));
        }
        crate::transport::warnings::flawed_endpoint(&named, format_args!("{flaw}{advice}"));
    }
    if has_user {
        tracing::warn!(endpoints = masked(endpoints), "{IGNORED_USER}");
    }
    Ok(())
}

/// Returns the endpoint without a user and a password. They would be sent with each request, which etcd refuses with TLS.
pub(crate) fn without_user(endpoint: &str) -> String {
    let (scheme, rest) = split_scheme(endpoint);
    match authority(rest).rfind('@') {
        Some(at) => format!("{scheme}{}", &rest[at + 1..]),
        None => endpoint.to_owned(),
    }
}

fn flaw(endpoint: &str) -> Option<&'static str> {
    let (scheme, rest) = split_scheme(endpoint);
    // What follows a user, or the brackets of an IPv6 address.
    let end = authority(rest).rsplit(['@', ']']).next().unwrap_or_default();
    Some(if endpoint.contains(char::is_whitespace) || endpoint.contains(';') {
        "separate endpoints by commas"
    } else if !matches!(scheme, "" | "http://" | "https://") || has_scheme_with_one_slash(endpoint) {
        "the scheme must be `http://` or `https://`"
    } else if format!("http://{rest}").parse::<Uri>().is_err() {
        "write HOST:PORT, or [ADDRESS]:PORT for IPv6"
    } else if end.split_once(':').is_some_and(|(_, port)| !port.is_empty() && !is_port(port)) {
        "the port must be a number up to 65535, such as 2379"
    } else {
        return None;
    })
}

/// `etcdctl` takes `unix:/run/etcd.sock` for a socket. As an address, it would be the host `unix` without a port.
fn has_scheme_with_one_slash(endpoint: &str) -> bool {
    let Some((name, rest)) = endpoint.split_once(":/") else { return false };
    !rest.starts_with('/') && matches!(&*name.to_ascii_lowercase(), "unix" | "unixs" | "http" | "https")
}

/// The scheme with its `://`, which may be missing, and the rest.
fn split_scheme(endpoint: &str) -> (&str, &str) {
    endpoint.split_at(endpoint.find("://").map_or(0, |at| at + "://".len()))
}

/// What follows the scheme, up to a path.
fn authority(rest: &str) -> &str {
    rest.split(['/', '?', '#']).next().unwrap_or_default()
}

fn is_port(text: &str) -> bool {
    text.parse::<u16>().is_ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn padding_and_the_case_of_a_scheme_do_not_count() {
        let read: Vec<_> = split("\u{feff}\", a:1 ,HTTPS://B:2/,,':3',[::1]:4,c,\"\r\n").collect();
        assert_eq!(read, ["a:1", "https://B:2/", "localhost:3", "[::1]:4", "c"]);
        assert_eq!(check(&read), Ok(()));
    }

    #[test]
    fn a_wrong_endpoint_is_named_with_its_flaw() {
        for (endpoint, says) in [
            ("a:1 b:2", "commas"),
            ("a:1;b:2", "commas"),
            ("tcp://a:1", "scheme"),
            ("unix:///run/etcd", "scheme"),
            ("unix:/run/etcd.sock", "scheme"),
            ("UNIXS:/run/etcd.sock", "scheme"),
            ("https:/a:1", "scheme"),
            ("http://", "HOST:PORT"),
            ("::1:2379", "IPv6"),
            ("a:237900", "port must"),
            ("[::1]:x", "port must"),
        ] {
            let said = check(&[endpoint.to_owned()]).unwrap_err();
            assert!(said.starts_with(&format!("{endpoint:?}: ")) && said.contains(says), "{said}");
        }
    }

    #[test]
    fn a_host_may_have_the_name_of_a_scheme() {
        for endpoint in ["unix:2379", "unix:2379/", "http://unix:2379", "http:2379"] {
            assert_eq!(flaw(endpoint), None, "{endpoint}");
        }
    }

    proptest! {
        /// The command splits twice.
        #[test]
        fn splitting_again_changes_nothing(list in r#"([ ,"']|HTTPS://|a|:1|\[::1\]|/|u:p@){0,8}"#) {
            let once: Vec<_> = split(&list).collect();
            prop_assert_eq!(split(&once.join(",")).collect::<Vec<_>>(), once);
        }

        #[test]
        fn an_endpoint_keeps_its_host_and_port(
            scheme in "(https?://)?",
            user in "(name(:[a1@]{0,3})?@)?",
            host in r"a\.b|127\.0\.0\.1|\[::1\]",
            port: u16,
        ) {
            let typed = format!("{scheme}{user}{host}:{port}");
            prop_assert_eq!(flaw(&typed), None);
            prop_assert_eq!(without_user(&typed), format!("{scheme}{host}:{port}"));
        }

        #[test]
        fn no_part_of_a_password_is_shown(scheme in "(https://|tcp://)?", password in "([§1a,;:/@#? ]|://){0,8}") {
            let endpoints: Vec<_> = split(&format!("{scheme}name:{password}@host:2379,other:2379")).collect();
            let said = format!("{} {:?}", masked(&endpoints), check(&endpoints));
            prop_assert!(!said.contains('§') && said.contains("***@host:2379, other:2379"), "{said}");
        }
    }
}
