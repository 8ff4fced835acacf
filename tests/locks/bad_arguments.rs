//! A bad name, option or address fails at once, the error names the reason, and nothing is written.

use std::assert_matches;
use std::time::{Duration, Instant};

use crate::common::log::Log;
use crate::common::{LONG, TestResult, World, on_etcd, soon};
use tenure::etcd_client::Client;
use tenure::testing::Port;
use tenure::{Error, Session};

#[tokio::test]
async fn a_bad_name_is_refused_and_nothing_is_sent() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let before = (world.revision().await, world.settled_requests(1.0).await);
        let bad = [("", "empty"), ("a\0b", "NUL"), ("~a", "leading `~`"), ("~session/1f", "leading `~`")];
        let requests = world.requests().await;
        for (name, reason) in bad {
            let mutex = session.mutex(name);
            let errors = [
                mutex.lock().await.unwrap_err(),
                mutex.try_lock().await.unwrap_err(),
                mutex.try_lock_for(Duration::ZERO).await.unwrap_err(),
                mutex.enqueue().await.unwrap_err(),
                mutex.queue().await.unwrap_err(),
            ];
            for error in errors {
                let Error::InvalidName { name: told, .. } = &error else { panic!("{error:?}") };
                assert_eq!(told, name);
                let text = error.to_string();
                assert!(text.contains("name") && text.contains(reason), "{text}");
                assert!(text.contains(&format!("{name:?}")), "{text}");
            }
        }
        assert_eq!(world.requests().await, requests);
        assert_eq!(world.revision().await, before.0);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_bad_option_is_refused_and_no_lease_is_granted() -> TestResult {
    on_etcd(async |world: &World| {
        let builder = || world.builder();
        let revision = world.revision().await;
        let bad = [
            ("ttl", builder().ttl(Duration::ZERO)),
            ("ttl", builder().ttl(Duration::from_millis(2_500))),
            ("ttl", builder().ttl(Duration::from_nanos(1))),
            ("ttl", builder().ttl(Duration::from_secs(9_000_000_001))),
            ("ttl", builder().ttl(Duration::MAX)),
            ("namespace", builder().namespace("prod")),
            ("namespace", builder().namespace("/prod")),
            ("namespace", builder().namespace("~session/")),
            ("namespace", builder().namespace("a\0/")),
        ];
        for (option, builder) in bad {
            let case = format!("{builder:?}");
            let error = builder.open().await.expect_err(&case);
            let Error::InvalidOption { option: told, .. } = &error else { panic!("{case}: {error:?}") };
            assert_eq!(*told, option, "{case}");
            assert!(error.to_string().contains(option), "{case}: {error}");
        }
        assert_eq!(world.revision().await, revision);
        assert!(world.leases().await.is_empty());
        Ok(())
    })
    .await
}

/// Whoever asks for less than the server allows gets its minimum, and can see so.
#[tokio::test]
async fn a_ttl_below_the_servers_minimum_is_raised_and_logged() -> TestResult {
    on_etcd(async |world: &World| {
        let log = Log::default();
        let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(log.clone()).finish();
        let _logging = tracing::subscriber::set_default(subscriber);
        let session = world.etcd.session(Duration::from_secs(1)).await?;
        let granted = world.client().lease_time_to_live(session.lease_id(), None).await?.granted_ttl();
        assert!(granted > 1, "this etcd has no minimum");
        assert_eq!(session.ttl(), Duration::from_secs(u64::try_from(granted)?));
        let text = String::from_utf8(log.0.lock().unwrap().clone())?;
        let line = text.lines().find(|line| line.contains("raised the TTL"));
        let line = line.unwrap_or_else(|| panic!("nothing is said: {text}"));
        assert!(line.contains("asked=1s") && line.contains(&format!("granted={granted}s")), "{line}");

        let session = world.session().await?;
        assert_eq!(session.ttl(), LONG);
        Ok(())
    })
    .await
}

/// The largest that is allowed is no special case.
#[tokio::test]
async fn the_longest_ttl_works() -> TestResult {
    on_etcd(async |world: &World| {
        let ttl = Duration::from_secs(9_000_000_000);
        let session = world.builder().ttl(ttl).open().await?;
        assert_eq!(session.ttl(), ttl);
        assert!(session.deadline().remaining() > ttl / 2);
        let guard = session.mutex("name").lock().await?;
        let mut ticket = session.mutex("name").enqueue().await?;
        guard.unlock().await?;
        soon("it is its turn", ticket.granted()).await?.unlock().await?;
        soon("it is closed", session.close()).await?;
        Ok(())
    })
    .await
}

/// A typo in an address must not look like a long wait.
#[tokio::test]
async fn without_an_etcd_the_error_comes_within_the_time_limit() -> TestResult {
    let port = Port::reserve()?;
    let nobody = port.address.to_string();
    let begun = Instant::now();
    let error = soon("an answer", Session::connect([nobody])).await.unwrap_err();
    assert_matches!(error, Error::Etcd { .. });
    assert!(begun.elapsed() < Duration::from_secs(4), "{:?}", begun.elapsed());
    Ok(())
}

/// Nor something that listens there and is no etcd. Every call has a time limit of ours: the client may have none.
#[tokio::test]
#[ignore = "long"]
async fn where_nobody_answers_the_error_comes_within_the_time_limit() -> TestResult {
    let silent = std::net::TcpListener::bind("127.0.0.1:0")?;
    let address = silent.local_addr()?.to_string();
    for options in [None, Some(tenure::connect_options())] {
        let client = Client::connect([&address], options).await?;
        let begun = Instant::now();
        let error = soon("an answer", Session::open(client)).await.unwrap_err();
        assert_matches!(error, Error::Etcd { .. }, "after {:?}", begun.elapsed());
        assert!(begun.elapsed() < Duration::from_secs(7), "{:?}", begun.elapsed());
    }
    Ok(())
}

/// etcd is away, so a call that sent a request would not return at once.
#[tokio::test(start_paused = true)]
async fn more_than_ten_thousand_names_are_refused_at_once() -> TestResult {
    use futures_util::FutureExt as _;

    let etcd = tenure::testing::FakeEtcd::new();
    let session = etcd.session(Duration::from_secs(60)).await?;
    etcd.freeze();
    let names = || (0_u64..).map(|number| number.to_string());
    let limit = Duration::from_secs(2);
    for refused in [
        session.lock_all(names().take(10_001)).now_or_never().map(Result::err),
        session.try_lock_all(names()).now_or_never().map(Result::err),
        session.try_lock_all_for(names(), limit).now_or_never().map(Result::err),
        session.with_all(names(), async |_| ()).now_or_never().map(Result::err),
        session.try_with_all(names(), async |_| ()).now_or_never().map(Result::err),
        session.try_with_all_for(names(), limit, async |_| ()).now_or_never().map(Result::err),
    ] {
        let error = refused.flatten().ok_or("it is not refused at once")?;
        assert_matches!(error, Error::InvalidOption { option: "names", .. } if error.to_string().contains("10000"));
    }
    let twice = names().take(10_000).chain(names().take(10_000));
    assert!(session.lock_all(twice).now_or_never().is_none(), "a name that occurs twice counts once");
    Ok(())
}

#[tokio::test]
async fn more_than_a_thousand_endpoints_are_refused() -> TestResult {
    let etcd = tenure::testing::Etcd::start().await?;
    let endpoints = |count| vec![etcd.endpoints()[0].clone(); count];
    let error = Session::connect(endpoints(1_001)).await.err().ok_or("it opens")?;
    assert_matches!(error, Error::InvalidOption { option: "endpoints", .. } if error.to_string().contains("1000"));
    let client = tenure::connect_client(endpoints(1_001), || Ok(tenure::connect_options())).await;
    assert_matches!(client.err(), Some(Error::InvalidOption { option: "endpoints", .. }));
    let session = tenure::SessionBuilder::connect(endpoints(1_000)).patience(crate::common::LIMIT).open().await?;
    Ok(session.close().await?)
}

#[tokio::test(start_paused = true)]
async fn a_mismatch_says_which_name_it_is_about_and_what_to_do() -> TestResult {
    let session = tenure::testing::FakeEtcd::new().session(Duration::from_secs(60)).await?;
    let _permit = session.semaphore("b", 2).acquire().await?;
    let error = session.lock_all(["a", "b", "c"]).await.err().ok_or("it holds")?;
    assert_matches!(&error, Error::KindMismatch { name, .. } if name == "b");
    assert!([r#""b""#, "a name of its own"].iter().all(|part| error.to_string().contains(part)), "{error}");
    let error = session.semaphore("b", 3).acquire().await.err().ok_or("it holds")?;
    assert_matches!(&error, Error::CapacityMismatch { name, .. } if name == "b");
    assert!([r#""b""#, "the same number"].iter().all(|part| error.to_string().contains(part)), "{error}");
    Ok(())
}
