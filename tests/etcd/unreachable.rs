//! An etcd that is not there is an error, soon, which says where, what was expected there, and what to try.

use std::assert_matches;
use std::error::Error as _;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use crate::common::tools::{self, TENURE};
use crate::common::{TestResult, World, on_etcd, soon};
use tenure::testing::Port;
use tenure::{Error, Session, SessionBuilder, etcd_client};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinSet;

/// The first thing that a mistyped endpoint meets. Waiting for longer than the documented 2 s looks like a hang.
#[tokio::test]
async fn nobody_there_is_an_error_within_two_seconds() -> TestResult {
    let port = Port::reserve()?;
    let closed = port.address.to_string();
    let begun = Instant::now();
    // Delays between the tries are random: the longest counts.
    let mut connecting: JoinSet<_> = (0..8).map(|_| Session::connect([closed.clone()])).collect();
    while let Some(connected) = connecting.join_next().await {
        let error = connected?.expect_err("nobody is there");
        assert_matches!(error, Error::Etcd { code: 14, .. } if error.is_transient());
        assert_eq!(error.to_string(), format!("etcd at {closed}: connection refused"));
        assert!(error.source().is_some_and(|cause| cause.is::<etcd_client::Error>()), "{error:?}");
        for cause in std::iter::successors(error.source(), |&cause| cause.source()) {
            assert!(!cause.to_string().contains('{'), "a cause is dumped: {cause}");
        }
    }
    assert!(begun.elapsed() < Duration::from_millis(2_500), "it took {:?}", begun.elapsed());
    Ok(())
}

/// What `tenure ls` says, and `tenure lock`, which opens a session.
async fn said_by_command(endpoints: &str) -> TestResult<[String; 2]> {
    let mut said = [String::new(), String::new()];
    for (args, said) in [&["ls"][..], &["lock", "--try", "name"]].into_iter().zip(&mut said) {
        let mut command = tools::command(TENURE);
        command.arg("--endpoints").arg(endpoints).args(args);
        let output = command.output().await?;
        assert_eq!(output.status.code(), Some(69), "{output:?}");
        *said = String::from_utf8(output.stderr)?;
    }
    Ok(said)
}

/// The library and the command say the same: `what` and where.
async fn says(endpoints: &[String], what: &[&str]) -> TestResult {
    let error = soon("an answer", Session::connect(endpoints)).await.unwrap_err().to_string();
    let all = endpoints.join(",");
    let [ls, lock] = said_by_command(&all).await?;
    for text in [error, ls, lock] {
        let place = format!("etcd at {}: ", endpoints.join(", "));
        assert!(text.contains(&place), "{text:?} does not say {place:?}");
        for what in what {
            assert!(text.contains(what), "{text:?} does not say {what:?}");
        }
    }
    Ok(())
}

#[tokio::test]
#[ignore = "long"]
async fn all_endpoints_are_named() -> TestResult {
    let closed = [Port::reserve()?, Port::reserve()?];
    says(&closed.each_ref().map(|port| port.address.to_string()), &["connection refused"]).await?;
    // Too long for a name server, so that none is asked, which may take long.
    says(&[format!("{}:2379", "a".repeat(64))], &["lookup"]).await
}

#[tokio::test]
async fn a_web_server_is_told_from_an_etcd() -> TestResult {
    let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let address = listener.local_addr()?;
    let serving = tokio::spawn(async move { axum::serve(listener, axum::Router::new()).await });
    assert!(!Session::connect(address.to_string()).await.unwrap_err().is_transient());
    says(&[address.to_string()], &["no gRPC", "an etcd was expected there", "another port"]).await?;
    says(&[format!("https://{address}")], &["was expected there", "`http://`", "another port"]).await?;
    serving.abort();
    Ok(())
}

/// Most web servers answer to HTTP/2 without TLS as to any bad request.
#[tokio::test]
async fn an_older_web_server_is_told_from_an_etcd() -> TestResult {
    let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let address = listener.local_addr()?;
    let serving = tokio::spawn(async move {
        while let Ok((mut connection, _)) = listener.accept().await {
            tokio::spawn(async move {
                let _ = connection.read(&mut [0; 1_024]).await;
                connection.write_all(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n").await
            });
        }
    });
    says(&[address.to_string()], &["an etcd was expected there", "`https://`", "another port"]).await?;
    serving.abort();
    Ok(())
}

#[tokio::test]
async fn an_etcd_without_tls_is_told_from_one_with() -> TestResult {
    on_etcd(async |world: &World| {
        says(&[format!("https://{}", world.etcd.endpoints()[0])], &["was expected there", "`http://`", "another port"])
            .await
    })
    .await
}

/// A user name makes the client log in when it connects, which is as patient as the rest.
#[tokio::test]
async fn a_login_waits_for_an_etcd_that_is_not_up_yet() -> TestResult {
    let port = Port::reserve()?;
    let closed = port.address.to_string();
    let options = tenure::connect_options().with_user("user", "password");
    let begun = Instant::now();
    let opening = SessionBuilder::connect_with(&closed, options).patience(Duration::from_secs(4)).open();
    let error = soon("an answer", opening).await.unwrap_err();
    assert_eq!(error.to_string(), format!("etcd at {closed}: connection refused"));
    assert!(begun.elapsed() > Duration::from_secs(2), "it gave up after {:?}", begun.elapsed());
    Ok(())
}
