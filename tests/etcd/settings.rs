//! Settings as people type and save them: they are read, or the error names what is wrong.

use std::fs;
use std::process::Stdio;

use super::lone_members;
use super::secure::Secure;
use crate::common::command::Running;
use crate::common::tools::{self, TENURE};
use crate::common::{TestResult, World, on_etcd, soon};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use tenure::Session;
use tenure::etcd_client::{Identity, TlsOptions};
use tenure::testing::Port;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::process::Command;

pub(super) fn tenure(endpoints: &str, args: &[&str]) -> Command {
    let mut command = tools::command(TENURE);
    command.env_clear().env("ETCDCTL_ENDPOINTS", endpoints).args(args);
    command.stdin(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

/// The exit code and the standard error. Leaves out the warning of a lone member: some tests give one etcd several
/// endpoints, and whether a short command gets that warning depends on the load of the machine.
pub(super) async fn outcome(command: &mut Command) -> TestResult<(Option<i32>, String)> {
    let output = soon("it ends", command.output()).await?;
    let said = String::from_utf8(output.stderr)?;
    let lines = said.split_inclusive('\n').filter(|line| !line.contains(lone_members::WARNING));
    Ok((output.status.code(), lines.collect()))
}

#[tokio::test]
async fn endpoints_are_read_as_etcdctl_reads_them() -> TestResult {
    on_etcd(async |world: &World| {
        let at = &world.etcd.endpoints()[0];
        for typed in ["@ ", " @", "@, @", ",@", "@,", "\"@,@\"", "HTTP://@", "@\r"] {
            let typed = typed.replace('@', at);
            Session::connect(&typed).await?.close().await?;
            assert_eq!(outcome(&mut tenure(&typed, &["ls"])).await?, (Some(0), String::new()), "{typed}");
        }
        let wrong = format!("{at},{at} {at}");
        let said = format!("invalid option `endpoints`: \"{at} {at}\": separate endpoints by commas");
        assert_eq!(Session::connect(&wrong).await.unwrap_err().to_string(), said);
        assert_eq!(outcome(&mut tenure(&wrong, &["ls"])).await?, (Some(2), format!("tenure: {said}\n")));
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_wrong_scheme_or_port_beside_a_good_endpoint_is_only_named() -> TestResult {
    on_etcd(async |world: &World| {
        // None of them leads to an address.
        for wrong in ["scheme.invalid:///run/etcd", "etcd.invalid:237900"] {
            let typed = format!("{wrong},{}", world.etcd.endpoints()[0]);
            let (code, said) =
                outcome(&mut tenure(&typed, &["lock", "--dial-timeout=60s", "name", "--", "true"])).await?;
            assert!(code == Some(0) && said.contains(&format!("{wrong:?} cannot work")), "{said}");
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_wrong_file_is_named_with_what_it_holds() -> TestResult {
    let etcd = Secure::start("127.0.0.1", &["--client-cert-auth", "--trusted-ca-file=ca.pem"], |_| ()).await?;
    let (endpoint, dir) = (format!("https://{}", etcd.address), etcd.dir.path());
    let read = |file| fs::read_to_string(dir.join(file));
    let (ca, cert, key) = (read("ca.pem")?, read("client.pem")?, read("client.key")?);
    let with = async |flag: &str, content: &[u8]| {
        fs::write(dir.join("saved"), content)?;
        let right = [("ETCDCTL_CACERT", "ca.pem"), ("ETCDCTL_CERT", "client.pem"), ("ETCDCTL_KEY", "client.key")];
        outcome(tenure(&endpoint, &["ls", flag, "saved"]).envs(right).current_dir(dir)).await
    };
    for (flag, text) in [("--cacert", &ca), ("--cert", &cert), ("--key", &key)] {
        let from_windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        assert_eq!(with(flag, from_windows.as_bytes()).await?, (Some(0), String::new()), "{flag}");
    }
    for (flag, content, says) in [
        ("--cacert", &*CertificateDer::from_pem_slice(ca.as_bytes())?, "DER"),
        ("--cacert", b"", "is empty"),
        ("--cacert", b"\xff\xfe-\0", "UTF-16"),
        ("--cacert", key.as_bytes(), "found a private key"),
        ("--cacert", key.replace("PRIVATE KEY", "CERTIFICATE").as_bytes(), "damaged"),
        ("--cert", key.as_bytes(), "found a private key"),
        ("--cert", &cert.as_bytes()[..200], "cut off"),
        ("--key", cert.as_bytes(), "found a certificate"),
        ("--key", &key.as_bytes()[..100], "cut off"),
        ("--key", key.replace("PRIVATE", "ENCRYPTED PRIVATE").as_bytes(), "encrypted"),
        ("--key", read("stranger.key")?.as_bytes(), "not the key of --cert client.pem"),
    ] {
        let (code, said) = with(flag, content).await?;
        assert!(code == Some(2) && said.contains(&format!("{flag} saved: ")) && said.contains(says), "{says}: {said}");
    }

    // The crate gets no files, only their content.
    let swapped = tenure::connect_options().with_tls(TlsOptions::new().identity(Identity::from_pem(key, cert)));
    let said = Session::connect_with(&endpoint, swapped).await.unwrap_err().to_string();
    assert!(said.starts_with("invalid option `options`: TLS needs"), "{said}");
    Ok(())
}

/// A secret store hands its files over like this. The command reads its files for every connection, and a pipe has its
/// content once.
#[tokio::test]
async fn certificates_and_keys_can_come_from_pipes() -> TestResult {
    let etcd = Secure::start("127.0.0.1", &["--client-cert-auth", "--trusted-ca-file=ca.pem"], |_| ()).await?;
    for script in [
        r#"exec "$0" ls --cacert ca.pem --cert client.pem --key <(cat client.key)"#,
        r#"exec "$0" lock --cacert <(cat ca.pem) --cert <(cat client.pem) --key <(cat client.key) name -- true"#,
        r#"cat client.pem client.key | "$0" ls --cacert ca.pem --cert /dev/stdin --key /dev/stdin"#,
        r#"mkfifo fifo; cat client.key >fifo & exec "$0" ls --cacert ca.pem --cert client.pem --key fifo"#,
    ] {
        let mut shell = tools::command("bash");
        shell.args(["-c", script, TENURE]).current_dir(etcd.dir.path()).kill_on_drop(true);
        shell.env("ETCDCTL_ENDPOINTS", format!("https://{}", etcd.address));
        let (code, said) = outcome(&mut shell).await?;
        assert_eq!(code, Some(0), "{script}: {said}");
    }
    Ok(())
}

#[tokio::test]
async fn a_huge_file_is_refused_with_the_limit() -> TestResult {
    let (closed, dir) = (Port::reserve()?, tempfile::tempdir()?);
    fs::File::create(dir.path().join("huge"))?.set_len((16 << 20) + 1)?;
    for flags in
        [["--cacert", "huge", "--json"], ["--cert", "huge", "--key=huge"], ["--password-file", "huge", "--user=name"]]
    {
        let mut ls = tenure(&closed.address.to_string(), &["ls"]);
        let (code, said) = outcome(ls.args(flags).current_dir(dir.path())).await?;
        assert!(code == Some(2) && said.contains(&format!("{} huge: ", flags[0])) && said.contains("16 MiB"), "{said}");
    }
    Ok(())
}

#[tokio::test]
async fn a_signal_ends_the_wait_for_a_pipe() -> TestResult {
    let (closed, dir) = (Port::reserve()?, tempfile::tempdir()?);
    let commands =
        [&["lock", "name"][..], &["observe", "name"], &["serve", "--listen=127.0.0.1:0"], &["reap", "--follow", "."]];
    for args in commands {
        let pipe = dir.path().join(args[0]);
        assert!(Command::new("mkfifo").arg(&pipe).status().await?.success());
        let mut command = tenure(&closed.address.to_string(), args);
        command.arg("--cacert").arg(&pipe).current_dir(dir.path());
        let mut running = Running::start(command)?;
        // This returns when the command has opened the pipe, too.
        let _silent = soon("it reads", tokio::fs::OpenOptions::new().write(true).open(&pipe)).await?;
        running.signal("-TERM").await?;
        running.ends_with(143).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_candidate_that_stays_names_no_limit() -> TestResult {
    let closed = Port::reserve()?;
    let at = closed.address.to_string();
    let mut child = tenure(&at, &["elect", "--stay", "name", "value"]).kill_on_drop(true).spawn()?;
    let mut said = String::new();
    soon("a warning", BufReader::new(child.stderr.take().ok_or("it is piped")?).read_line(&mut said)).await?;
    assert!(said.ends_with("; trying until etcd answers\n"), "{said}");
    Ok(())
}

/// The command prints the crate's own warning.
#[tokio::test]
async fn a_patient_session_says_once_why_it_waits() -> TestResult {
    on_etcd(async |world: &World| {
        let at = &world.etcd.endpoints()[0];
        world.etcd.stop(0).await?;
        let mut child = tenure(at, &["lock", "--dial-timeout=60s", "name", "--", "true"]).spawn()?;
        let (mut stderr, mut said) = (BufReader::new(child.stderr.take().ok_or("it is piped")?), String::new());
        soon("a warning", stderr.read_line(&mut said)).await?;
        world.etcd.restart(0).await?;
        soon("it ends", stderr.read_to_string(&mut said)).await?;
        assert_eq!(said, format!("tenure: etcd at {at}: connection refused; trying for up to 60s\n"));
        assert!(child.wait().await?.success());
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_wrong_scheme_is_named_after_the_first_try_and_at_the_end() -> TestResult {
    let secure = Secure::start("127.0.0.1", &[], |_| ()).await?;
    let says_twice = async |endpoint: String, flag: &str, hint: &str| -> TestResult {
        let mut lock = tenure(&endpoint, &["lock", "--dial-timeout=3s", flag, "name"]);
        // If etcd takes a second to turn the first try away, the warning comes before the reason.
        let answered = async {
            loop {
                match outcome(lock.current_dir(secure.dir.path())).await {
                    Ok((_, said)) if said.contains("no answer") => {}
                    outcome => return outcome,
                }
            }
        };
        let (code, said) = soon("etcd answers at once", answered).await?;
        let hints = said.lines().filter(|line| line.contains(&endpoint) && line.contains(hint));
        assert_eq!((code, hints.count()), (Some(69), 2), "{said}");
        Ok(())
    };
    let mut ready = tenure(&secure.address, &["lock", "--dial-timeout=60s", "--cacert=ca.pem", "name", "--", "true"]);
    assert_eq!(outcome(ready.current_dir(secure.dir.path())).await?.0, Some(0));
    on_etcd(async |world: &World| {
        tokio::try_join!(
            says_twice(format!("https://{}", world.etcd.endpoints()[0]), "--cacert=ca.pem", "`http://`"),
            says_twice(format!("http://{}", secure.address), "--user=name:password", "`https://`"),
        )?;
        Ok(())
    })
    .await
}
