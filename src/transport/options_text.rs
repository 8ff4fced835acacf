//! Reads what etcd-client shows of its connect options only in the text of `Debug`.
//!
//! A new etcd-client may change that text. A field that cannot be read counts as not set, and causes a warning.

use std::sync::Once;
use std::time::Duration;

use etcd_client::ConnectOptions;

use super::warnings;

/// Returns whether the program has switched on etcd-client's feature `tls-openssl`. Then only the client's own
/// connections speak TLS.
pub(crate) fn has_openssl() -> bool {
    OptionsText::of(&ConnectOptions::new()).after("otls").is_some()
}

pub(super) struct OptionsText(String);

impl OptionsText {
    pub(super) fn of(options: &ConnectOptions) -> Self {
        // A user or a password may look like a field.
        Self(format!("{:?}", options.clone().with_user("", "")))
    }

    pub(super) fn timeout(&self) -> Option<Duration> {
        self.read("timeout", duration)
    }

    /// Returns the interval of pings, and their timeout.
    pub(super) fn keep_alive(&self) -> Option<(Duration, Duration)> {
        self.read("keep_alive", |times| {
            let (interval, timeout) = times.strip_prefix('(')?.split_once(", ")?;
            duration(interval).zip(duration(timeout))
        })
    }

    /// Parses `5s` for the field `timeout: Some(5s)`.
    fn read<T>(&self, name: &str, parse: impl FnOnce(&str) -> Option<T>) -> Option<T> {
        static WARNING: Once = Once::new();
        let rest = self.after(name).unwrap_or_default();
        let value = rest.strip_prefix("Some(").and_then(|rest| parse(rest.split(')').next()?));
        if value.is_none() && !rest.starts_with("None") {
            WARNING.call_once(|| warnings::unreadable_option(name));
        }
        value
    }

    /// Returns the text after the name of a field. It ends at the TLS options, which have a `timeout` of their own.
    fn after(&self, name: &str) -> Option<&str> {
        let own_fields = self.0.split('{').nth(1)?;
        Some(own_fields.split_once(&format!(" {name}: "))?.1)
    }
}

fn duration(text: &str) -> Option<Duration> {
    let mut units = [("ns", 1e9), ("µs", 1e6), ("ms", 1e3), ("s", 1.0)].into_iter();
    let (number, per_second) = units.find_map(|(unit, per_second)| Some((text.strip_suffix(unit)?, per_second)))?;
    Some(Duration::try_from_secs_f64(number.parse::<f64>().ok()? / per_second).unwrap_or(Duration::MAX))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use std::fs;

    use etcd_client::{Certificate, TlsOptions};

    use super::*;

    const OTHER: Duration = Duration::from_secs(7);
    const LIKE_FIELDS: &str = "{ user: None, keep_alive: Some((7s, 7s)), timeout: Some(7s), otls: None }";

    /// All but the two whose values are read.
    const SETTERS: [fn(ConnectOptions) -> ConnectOptions; 8] = [
        |options| options.with_user(LIKE_FIELDS, LIKE_FIELDS),
        |options| options.with_tls(TlsOptions::new().ca_certificate(Certificate::from_pem("pem"))),
        |options| options.with_tls(TlsOptions::new().domain_name(LIKE_FIELDS).timeout(OTHER)),
        |options| options.with_connect_timeout(OTHER),
        |options| options.with_tcp_keepalive(OTHER),
        |options| options.with_keep_alive_while_idle(false),
        |options| options.with_require_leader(true),
        |options| options.with_auto_token_refresh(true),
    ];

    #[test]
    fn no_setter_changes_what_is_read_of_another() {
        let interval = Duration::from_secs(2);
        let times = [0, 1_500, 1_500_000, 1_250_000_000, 3_600_000_000_000].map(Duration::from_nanos);
        for set in 0..1 << SETTERS.len() {
            let chosen = (0..).zip(SETTERS).filter(|(bit, _)| set >> bit & 1 == 1);
            let options = chosen.fold(ConnectOptions::new(), |options, (_, setter)| setter(options));
            let text = OptionsText::of(&options);
            assert_eq!((text.timeout(), text.keep_alive()), (None, None), "{options:?}");
            for time in times.into_iter().chain([Duration::MAX]) {
                let text = OptionsText::of(&options.clone().with_timeout(time).with_keep_alive(interval, time));
                assert_eq!((text.timeout(), text.keep_alive()), (Some(time), Some((interval, time))), "{options:?}");
            }
        }
    }

    /// If this fails, add the new field to `SETTERS`, and check that `tls-openssl` still adds `otls`.
    #[test]
    fn etcd_client_has_no_other_option() {
        let known = "ConnectOptions { user: None, keep_alive: None, keep_alive_while_idle: true, timeout: None, \
            connect_timeout: None, tcp_keepalive: None, tls: None, require_leader: false, refresh_expired_token: false }";
        assert_eq!(format!("{:?}", ConnectOptions::new()), known);
        assert!(!has_openssl());
        assert!(OptionsText(known.replace("tls: None", "tls: None, otls: None")).after("otls").is_some());
    }

    #[test]
    fn a_missing_field_causes_one_warning() {
        let (file, path) = tempfile::NamedTempFile::new().unwrap().into_parts();
        let _logging = tracing::subscriber::set_default(tracing_subscriber::fmt().with_writer(file).finish());
        let text = OptionsText("ConnectOptions { keep_alive: None, tls: Some(Tls { timeout: Some(7s) }) }".to_owned());
        assert_eq!((text.keep_alive(), text.timeout(), text.timeout()), (None, None, None));
        let log = fs::read_to_string(path).unwrap();
        assert!(log.lines().count() == 1 && log.contains("`timeout`"), "{log}");
    }

    proptest! {
        #[test]
        fn what_is_set_is_read_whatever_the_user_is_called(
            user in prop::option::of(prop::array::uniform2(r#"(["\\{}, ]|timeout: Some\(7s\)|user: None){0,6}"#)),
            [timeout, interval, limit] in prop::array::uniform3((0..100_000_000u64).prop_map(Duration::from_millis)),
        ) {
            let mut options = ConnectOptions::new().with_timeout(timeout).with_keep_alive(interval, limit);
            if let Some([name, password]) = &user {
                options = options.with_user(name, password);
            }
            let text = OptionsText::of(&options);
            let (read_interval, read_limit) = text.keep_alive().unwrap();
            for (read, set) in [(text.timeout().unwrap(), timeout), (read_interval, interval), (read_limit, limit)] {
                prop_assert!(read.abs_diff(set) < Duration::from_micros(1), "{read:?} for {set:?}");
            }
        }
    }
}
