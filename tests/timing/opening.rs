//! For how long a session and the command try to reach an etcd that is down.

use std::assert_matches;
use std::future::ready;
use std::net::{SocketAddr, TcpListener};
use std::pin::pin;
use std::time::{Duration, Instant};
use std::{io, thread};

use crate::common::command::tenure;
use crate::common::proxy::{self, Link};
use crate::common::{TestResult, World, enable_auth};
use futures_util::future::join_all;
use futures_util::poll;
use tenure::testing::Port;
use tenure::{Error, Session, SessionBuilder, connect_options};
use tokio::time::{sleep, sleep_until};
use tokio_util::task::AbortOnDropHandle;

const LIMIT: Duration = Duration::from_secs(3);

/// How long after its limit a wait has ended.
const MARGIN: Duration = Duration::from_millis(500);

/// Random pauses decide when the tries come, so each case has several callers.
const CALLERS: usize = 4;

/// "Too many open files".
const EMFILE: i32 = 24;

#[tokio::test]
#[ignore = "measures time"]
async fn an_impatient_opening_fails_within_two_seconds() -> TestResult {
    let _machine = crate::whole_machine().await;
    let world = World::start().await?;
    world.etcd.kill(0)?;
    let begun = Instant::now();
    let impatient = world.builder().patience(Duration::ZERO).open().await;
    assert_matches!(impatient, Err(Error::Etcd { .. }));
    assert!(begun.elapsed() < Duration::from_secs(2), "{:?}", begun.elapsed());
    Ok(())
}

/// Lets `address` lead to etcd from the instant `at` on.
fn listen_from(at: Instant, address: SocketAddr, world: &World) -> TestResult<AbortOnDropHandle<io::Result<()>>> {
    let member = world.etcd.endpoints()[0].parse()?;
    Ok(AbortOnDropHandle::new(tokio::spawn(async move {
        sleep_until(at.into()).await;
        let listener = TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        proxy::serve(listener, member, |_| ready(Link::new())).await
    })))
}

async fn open_several(builder: impl Fn() -> SessionBuilder) -> Vec<tenure::Result<Session>> {
    join_all((0..CALLERS).map(|_| builder().patience(LIMIT).open())).await
}

/// Returns the last line of each command that has failed.
async fn run_several(world: &World, address: SocketAddr, action: &str, flag: &str) -> TestResult<Vec<String>> {
    let endpoint = address.to_string();
    let run = async |number| {
        let mut command = tenure(world, &[action, flag, &format!("{action}{flag}{number}")]);
        if action == "lock" {
            command.args(["--", "true"]);
        }
        command.env("ETCDCTL_ENDPOINTS", &endpoint).output().await
    };
    let mut failures = Vec::new();
    for output in join_all((0..CALLERS).map(run)).await {
        let output = output?;
        if !output.status.success() {
            failures.push(String::from_utf8(output.stderr)?.lines().last().unwrap_or_default().to_owned());
        }
    }
    Ok(failures)
}

#[tokio::test]
#[ignore = "measures time"]
async fn each_step_of_opening_finds_what_comes_shortly_before_the_limit() -> TestResult {
    let _machine = crate::whole_machine().await;
    let (plain, secured) = (World::start().await?, World::start().await?);
    enable_auth(&secured).await?;
    let ports = [Port::reserve()?, Port::reserve()?];
    let [to_plain, to_secured] = ports.each_ref().map(|port| port.address);
    let up = Instant::now() + LIMIT - Duration::from_millis(100);
    let _serving = (listen_from(up, to_plain, &plain)?, listen_from(up, to_secured, &secured)?);
    let options =
        move || if Instant::now() < up { Err(io::Error::from_raw_os_error(EMFILE)) } else { Ok(connect_options()) };
    let login = SessionBuilder::connect_with(to_secured.to_string(), connect_options().with_user("user", "user"));
    let (by_lease, by_options, by_login, locks, revocations) = tokio::join!(
        open_several(|| SessionBuilder::connect(to_plain.to_string())),
        open_several(|| SessionBuilder::connect_with_fn(plain.etcd.endpoints(), options)),
        // One only, since each login takes etcd much of the last try's time.
        login.patience(LIMIT).open(),
        run_several(&plain, to_plain, "lock", "--dial-timeout=3s"),
        // Its own request comes after the limit.
        run_several(&plain, to_plain, "revoke", "--timeout=3s"),
    );
    for session in by_lease.into_iter().chain(by_options).chain([by_login]) {
        session?.close().await?;
    }
    assert_eq!([locks?, revocations?].concat(), [""; 0]);
    Ok(())
}

#[tokio::test]
#[ignore = "measures time"]
async fn opening_fails_at_its_limit_and_says_why() -> TestResult {
    let _machine = crate::whole_machine().await;
    let world = World::start().await?;
    let port = Port::reserve()?;
    let closed = port.address.to_string();
    let command_fails = async |flag, limit| {
        let begun = Instant::now();
        let failures = run_several(&world, port.address, "lock", flag).await.unwrap();
        assert!((limit..limit + MARGIN).contains(&begun.elapsed()), "{flag} after {:?}", begun.elapsed());
        assert_eq!(failures, vec![format!("tenure: etcd at {closed}: connection refused"); CALLERS], "{flag}");
    };
    let mut commands = pin!(join_all([
        command_fails("--dial-timeout=3s", LIMIT),
        command_fails("--timeout=3s", LIMIT),
        command_fails("--timeout=1500ms", LIMIT / 2),
    ]));
    // Starting the processes blocks this runtime, and would delay the sessions.
    assert!(poll!(&mut commands).is_pending());

    let begun = Instant::now();
    let fails = async |builder: SessionBuilder, reason: &str| {
        let error = builder.patience(LIMIT).open().await.unwrap_err();
        assert!((LIMIT..LIMIT + MARGIN).contains(&begun.elapsed()), "after {:?}: {error}", begun.elapsed());
        assert!(error.to_string().ends_with(reason), "{error}");
    };
    let login = |endpoint: &str| SessionBuilder::connect_with(endpoint, connect_options().with_user("user", "user"));

    // The last try of these gets no answer.
    let soon_silent = Port::reserve()?;
    let silent = soon_silent.address.to_string();
    let falls_silent = async {
        sleep(LIMIT - Duration::from_millis(100)).await;
        TcpListener::bind(&silent)
    };
    let options = move || {
        if begun.elapsed() >= LIMIT {
            thread::sleep(2 * MARGIN);
        }
        Err(io::Error::from_raw_os_error(EMFILE))
    };

    let (listener, ..) = tokio::join!(
        falls_silent,
        fails(SessionBuilder::connect(&closed), "connection refused"),
        fails(SessionBuilder::connect(&silent), "connection refused"),
        fails(login(&closed), "connection refused"),
        fails(login(&silent), "connection refused"),
        fails(SessionBuilder::connect_with_fn(&closed, options), "too many open files"),
        commands,
    );
    Ok(listener.map(drop)?)
}
