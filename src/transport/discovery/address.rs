//! Endpoints as people type them, and as `etcdctl` reads them.

use http::Uri;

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
    let has_good = endpoints.iter().any(|endpoint| flaw(endpoint).is_none());
    for (endpoint, flaw) in endpoints.iter().filter_map(|endpoint| Some((endpoint, flaw(endpoint)?))) {
        // As etcd-client reads it.
        let scheme = if matches!(split_scheme(endpoint).0, "http://" | "https://") { "" } else { "http://" };
        if !has_good || format!("{scheme}{endpoint}").parse::<Uri>().is_err() {
            return Err(format!("{endpoint:?}: {flaw}"));
        }
        tracing::warn!(target: crate::transport::warnings::TARGET, "the endpoint {endpoint:?} cannot work: {flaw}");
    }
    Ok(())
}

fn flaw(endpoint: &str) -> Option<&'static str> {
    let (scheme, rest) = split_scheme(endpoint);
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    // What follows a user, or the brackets of an IPv6 address.
    let end = authority.rsplit(['@', ']']).next().unwrap_or_default();
    Some(if endpoint.contains(char::is_whitespace) || endpoint.contains(';') {
        "separate endpoints by commas"
    } else if !matches!(scheme, "" | "http://" | "https://") {
        "the scheme must be `http://` or `https://`"
    } else if format!("http://{rest}").parse::<Uri>().is_err() {
        "write HOST:PORT, or [ADDRESS]:PORT for IPv6"
    } else if end.split_once(':').is_some_and(|(_, port)| !port.is_empty() && !is_port(port)) {
        "the port must be a number up to 65535, such as 2379"
    } else {
        return None;
    })
}

/// The scheme with its `://`, which may be missing, and the rest.
fn split_scheme(endpoint: &str) -> (&str, &str) {
    endpoint.split_at(endpoint.find("://").map_or(0, |at| at + "://".len()))
}

fn is_port(text: &str) -> bool {
    text.parse::<u16>().is_ok()
}

#[cfg(test)]
mod tests {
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
            ("http://", "HOST:PORT"),
            ("::1:2379", "IPv6"),
            ("a:237900", "port must"),
            ("[::1]:x", "port must"),
        ] {
            let said = check(&[endpoint.to_owned()]).unwrap_err();
            assert!(said.starts_with(&format!("{endpoint:?}: ")) && said.contains(says), "{said}");
        }
    }
}
