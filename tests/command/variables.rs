//! The variables of `etcdctl` that have no flag here: each is honoured, or named in a message.

use crate::cli::output;
use crate::common::command::tenure;
use crate::common::tools::{self, TENURE};
use crate::common::{TestResult, World, on_etcd, soon};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;
use tokio::process::Command;

/// The first byte of a TLS handshake.
const TLS: u8 = 0x16;

/// The first byte of HTTP/2 in clear text.
const CLEAR_TEXT: u8 = b'P';

/// The exit code and the standard error.
async fn outcome(command: Command) -> TestResult<(Option<i32>, String)> {
    let output = output(command).await?;
    Ok((output.status.code(), String::from_utf8(output.stderr)?))
}

/// With these, `etcdctl` uses TLS for `HOST:PORT`. The password must not travel in clear text here.
#[tokio::test]
async fn a_variable_that_asks_for_tls_gets_tls() -> TestResult {
    let secure_discovery = [("ETCDCTL_DISCOVERY_SRV", "etcd.invalid"), ("ETCDCTL_INSECURE_DISCOVERY", "false")];
    for (variables, scheme, expected) in [
        (&[("ETCDCTL_INSECURE_TRANSPORT", "false")][..], "", TLS),
        (&[("ETCDCTL_INSECURE_TRANSPORT", "0")], "", TLS),
        (&[("ETCDCTL_INSECURE_SKIP_TLS_VERIFY", "True")], "", TLS),
        (&secure_discovery, "", TLS),
        (&[("ETCDCTL_INSECURE_TRANSPORT", "true")], "", CLEAR_TEXT),
        (&[("ETCDCTL_INSECURE_TRANSPORT", "")], "", CLEAR_TEXT),
        (&[("ETCDCTL_INSECURE_DISCOVERY", "false")], "", CLEAR_TEXT),
        (&[("ETCDCTL_INSECURE_TRANSPORT", "false")], "http://", CLEAR_TEXT),
    ] {
        // A session and a viewer.
        for args in [&["lock", "name"][..], &["ls"]] {
            let server = TcpListener::bind("127.0.0.1:0").await?;
            let mut command = tools::command(TENURE);
            command.env_clear().env("ETCDCTL_ENDPOINTS", format!("{scheme}{}", server.local_addr()?));
            command.envs(variables.iter().copied()).args(args).args(["--user=name:secret", "--dial-timeout=60s"]);
            let _running = command.kill_on_drop(true).spawn()?;
            let (mut connection, _) = soon("it connects", server.accept()).await?;
            assert_eq!(connection.read_u8().await?, expected, "{variables:?} {scheme} {args:?}");
        }
    }
    Ok(())
}

/// The default address may be another etcd, where the lock excludes nobody.
#[tokio::test]
async fn with_discovery_alone_it_does_not_take_the_default_address() -> TestResult {
    let mut command = tools::command(TENURE);
    command.env_clear().env("ETCDCTL_DISCOVERY_SRV", "etcd.invalid").env("ETCDCTL_ENDPOINTS", "");
    // If the variable is overlooked, the missing file ends the command before it connects.
    command.args(["lock", "--cacert=/no/such/file", "name", "--", "true"]);
    let (code, said) = outcome(command).await?;
    assert!(code == Some(2) && said.contains("ETCDCTL_DISCOVERY_SRV") && said.contains("--endpoints"), "{said}");
    Ok(())
}

#[tokio::test]
async fn a_variable_that_is_not_honoured_is_named() -> TestResult {
    on_etcd(async |world: &World| {
        let ls = async |name: &str, value: &str| {
            let mut command = tenure(world, &["ls"]);
            command.env(name, value);
            outcome(command).await
        };
        for name in ["DISCOVERY_SRV", "AUTH_JWT_TOKEN", "MAX_REQUEST_BYTES", "MAX_RECV_BYTES", "CA_FILE"] {
            let name = format!("ETCDCTL_{name}");
            let (code, said) = ls(&name, "secret.invalid").await?;
            assert!(code == Some(0) && said.contains(&name) && !said.contains("secret"), "{said}");
        }
        for name in ["INSECURE_TRANSPORT", "INSECURE_SKIP_TLS_VERIFY", "KEEPALIVE_TIME", "KEEPALIVE_TIMEOUT"] {
            let name = format!("ETCDCTL_{name}");
            let (code, said) = ls(&name, "no").await?;
            assert!(code == Some(2) && said.contains(&name), "{said}");
        }
        assert_eq!(ls("ETCDCTL_KEEPALIVE_TIME", &u64::MAX.to_string()).await?.0, Some(2));
        let (code, said) = ls("ETCDCTL_INSECURE_SKIP_TLS_VERIFY", "true").await?;
        assert!(code == Some(69) && said.contains("ETCDCTL_INSECURE_SKIP_TLS_VERIFY"), "{said}");

        // cron mails every line.
        for (name, value) in [("WRITE_OUT", "json"), ("KEEPALIVE_TIME", "2s"), ("DIAL_TIMEOUT", "9s"), ("OTHER", "")] {
            assert_eq!(ls(&format!("ETCDCTL_{name}"), value).await?, (Some(0), String::new()));
        }
        Ok(())
    })
    .await
}
