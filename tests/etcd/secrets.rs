//! A password in an endpoint, or a key in the place of its file's name, is not printed.

use std::fs;

use super::secure::Secure;
use super::settings::{outcome, tenure};
use crate::common::log::Log;
use crate::common::{TestResult, World, on_etcd, soon};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use futures_util::future::try_join_all;
use rcgen::KeyPair;
use tenure::testing::Port;
use tenure::{Session, Viewer};

/// Each part of the passwords here contains this.
const SECRET: &str = "s3cret";

#[tokio::test]
async fn the_user_in_an_endpoint_is_ignored_and_named_once() -> TestResult {
    let (log, _listening) = Log::of_thread();
    on_etcd(async |world: &World| {
        let typed = format!("http://name:s3cret@{0},name:s3cret@{0}", world.etcd.endpoints()[0]);
        let session = Session::connect(&typed).await?;
        let guard = session.mutex("name").lock().await?;
        let said = format!("{session:?} {guard:?} {:?} {}", Viewer::new(session.client()), log.written());
        assert!(!said.contains(SECRET) && said.matches("`ConnectOptions::with_user`").count() == 1, "{said}");
        session.close().await?;

        let (code, said) = outcome(&mut tenure(&typed, &["ls"])).await?;
        assert!(code == Some(0) && said.lines().count() == 1 && said.contains("ETCDCTL_USER"), "{said}");
        let quiet = outcome(&mut tenure(&typed, &["lock", "--quiet", "name", "--", "true"])).await?;
        assert_eq!(quiet, (Some(0), String::new()));
        Ok(())
    })
    .await
}

#[tokio::test]
async fn the_user_in_an_endpoint_is_also_ignored_with_tls() -> TestResult {
    let etcd = Secure::start("127.0.0.1", &[], |_| ()).await?;
    let typed = format!("https://name:s3cret@{}", etcd.address);
    let mut lock = tenure(&typed, &["lock", "--dial-timeout=30s", "--cacert=ca.pem", "name", "--", "true"]);
    let (code, said) = outcome(lock.current_dir(etcd.dir.path())).await?;
    assert_eq!(code, Some(0), "{said}");
    Ok(())
}

/// Some name servers have an address for every name.
#[tokio::test]
async fn a_wrong_certificate_names_no_part_of_a_password() -> TestResult {
    let etcd = Secure::start("127.0.0.1", &[], |_| ()).await?;
    let typed = format!("https://name:a@{}/b@{}", etcd.address.replace("127.0.0.1", "localhost"), etcd.address);
    let mut ls = tenure(&typed, &["ls", "--dial-timeout=30s", "--cacert=ca.pem"]);
    let (_, said) = outcome(ls.current_dir(etcd.dir.path())).await?;
    assert!(said.contains("certificate not valid") && !said.contains("localhost"), "{said}");
    Ok(())
}

#[tokio::test]
async fn no_error_shows_the_password_in_an_endpoint() -> TestResult {
    let closed = Port::reserve()?;
    let at = closed.address.to_string();
    let (log, _listening) = Log::of_thread();
    let endpoints = [
        "http://name:s3cret@AT",
        "name:s3cret@s3cret@AT",
        "tcp://name:s3cret@AT",
        "tcp://name:s3cret@AT,http://AT",
        "http://name:s3cret@AT0000",
        "http://name:s3cret@AT http://name:s3cret@AT",
        "http://name:s3cret/s3cret@AT",
        "http://name:s3cret#s3cret@AT",
        "http://name:s3cret s3cret@AT",
        "http://name:s3cret^,s3cret@AT",
        "name:s3cret://s3cret@AT",
    ];
    let forms = endpoints.into_iter().map(async |typed| {
        let typed = typed.replace("AT", &at);
        let error = soon("it fails", async {
            let client = tenure::connect_client(&typed, || Ok(tenure::connect_options())).await?;
            Viewer::new(client).leader("name").await
        });
        let error = error.await.unwrap_err();
        let said = format!("{error} {error:?} {}", log.written());
        assert!(!said.contains(SECRET), "{typed}: {said}");
        let (_, said) = outcome(&mut tenure(&typed, &["ls", "--json"])).await?;
        assert!(said.contains(&at) && !said.contains(SECRET), "{typed}: {said}");
        TestResult::Ok(())
    });

    let typed = format!("http://name:s3cret@{at}");
    let commands = [
        &["lock", "name"][..],
        &["observe", "name"],
        &["top", "--json"],
        &[&typed, "ls"],
        &["ls", "a", &typed["http://".len()..]],
        &["--help"],
    ];
    let commands = commands.into_iter().map(async |args| {
        let output = soon("it ends", tenure(&typed, args).output()).await?;
        assert!(!format!("{output:?}").contains(SECRET), "{output:?}");
        TestResult::Ok(())
    });
    tokio::try_join!(try_join_all(forms), try_join_all(commands))?;
    Ok(())
}

#[tokio::test]
async fn the_content_of_a_file_in_the_place_of_its_name_is_not_repeated() -> TestResult {
    let closed = Port::reserve()?;
    let endpoint = format!("https://{}", closed.address);
    let (dir, key) = (tempfile::tempdir()?, KeyPair::generate()?);
    let pem = key.serialize_pem();
    fs::write(dir.path().join("file"), &pem)?;
    let ls = |args: &[&str]| {
        let mut ls = tenure(&endpoint, &["ls", "--user=name"]);
        ls.args(args).env("TENURE_PASSWORD_FILE", "file").env("ETCDCTL_CERT", "file").env("ETCDCTL_KEY", "file");
        ls.current_dir(dir.path());
        ls
    };
    let in_one_line = format!("\"{}\"", pem.replace('\n', r"\n"));
    for content in [&pem, &in_one_line, &BASE64_STANDARD.encode(&pem), &BASE64_STANDARD.encode(key.serialize_der())] {
        let is_right = |(code, said): &(Option<i32>, String)| {
            *code == Some(2) && said.contains("expected the name of a file") && !said.contains(&content[40..60])
        };
        for variable in ["ETCDCTL_KEY", "ETCDCTL_CERT", "ETCDCTL_CACERT", "TENURE_PASSWORD_FILE"] {
            let ended = outcome(ls(&[]).env(variable, content)).await?;
            assert!(is_right(&ended), "{variable}: {ended:?}");
            let help = ls(&["--help"]).env(variable, content).output().await?;
            assert!(String::from_utf8(help.stdout)?.contains(&format!("{variable}]")), "{variable}");
        }
        let ended = outcome(&mut ls(&["--key", content])).await?;
        assert!(is_right(&ended), "{ended:?}");
    }

    for path in [
        "/Users/Ada/Library/ApplicationSupport/etcd/production/europe1/certificates/client/key",
        "opt/ACME/PROD/EMEA/Kubernetes/Cluster01/ETCD/Certificates/Client/key.pem",
    ] {
        let (code, said) = outcome(&mut ls(&["--key", path])).await?;
        assert!(code == Some(2) && said.contains(&format!("--key {path}: ")), "{said}");
    }
    Ok(())
}
