//! What others have written to etcd reaches no terminal and no log as it is: it could clear the screen, or show one
//! name as another.

use std::process::{Output, Stdio};
use std::sync::Arc;

use crate::common::log::Log;
use crate::common::{self, LONG, TestResult, World, on_etcd, soon, until};
use serde_json::Value;
use tenure::etcd_client::PutOptions;
use tenure::{Partition, Session, SessionBuilder};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::process::Command;
use tokio_util::sync::CancellationToken;

/// Clears the screen, begins a line, turns the direction of writing, and clears the screen in one character less.
const HOSTILE: &str = "\x1b[2J\nheld\u{202e}by\u{9b}2J";

/// As it is to be seen.
const ESCAPED: &str = r"\u{1b}[2J\nheld\u{202e}by\u{9b}2J";

fn tenure(world: &World, args: &[&str]) -> Command {
    let mut command = common::command::tenure(world, args);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn is_harmless(text: &str) -> bool {
    !text.chars().any(|letter| matches!(letter, '\u{202a}'..='\u{202e}') || (letter.is_control() && letter != '\n'))
}

/// What it says on both streams, all of which a terminal may show.
fn said(output: &Output) -> TestResult<String> {
    let said = [&*output.stdout, &*output.stderr].concat();
    let said = String::from_utf8(said)?;
    assert!(is_harmless(&said), "{said:?}");
    Ok(said)
}

async fn says(world: &World, args: &[&str]) -> TestResult<String> {
    said(&soon("it ends", tenure(world, args).output()).await?)
}

/// The first line that it prints.
async fn first_line(mut command: Command) -> TestResult<String> {
    let mut child = command.spawn()?;
    let mut lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();
    let line = soon("it says something", lines.next_line()).await?.ok_or("it ended")?;
    child.kill().await?;
    assert!(is_harmless(&line), "{line:?}");
    Ok(line)
}

async fn hostile_session(world: &World) -> TestResult<Session> {
    Ok(SessionBuilder::connect(world.etcd.endpoints()).ttl(LONG).identity(HOSTILE).open().await?)
}

#[tokio::test]
async fn the_command_escapes_names_keys_identities_and_values() -> TestResult {
    on_etcd(async |world: &World| {
        let session = hostile_session(world).await?;
        let name = &format!("jobs/{HOSTILE}");
        let guard = session.mutex(name).lock().await?;
        let term = session.election("office").campaign(HOSTILE).await?;
        // Another client's key, which says who it is by its own name. Its value is hidden.
        let lease = session.lease_id();
        let options = || Some(PutOptions::new().with_lease(lease));
        world.client().put(format!("office/{HOSTILE}"), HOSTILE, options()).await?;

        let ls = says(world, &["ls"]).await?;
        assert!(ls.contains(&format!("jobs/{ESCAPED}")), "{ls}");
        assert_eq!(ls.lines().count(), 3, "a line for each name: {ls}");
        let show = says(world, &["show", "office"]).await?;
        assert_eq!((show.lines().count(), show.matches(ESCAPED).count()), (3, 3), "{show}");
        for args in [
            &["show", name][..],
            &["lock", "--try", name],
            &["lock", "free", "--", HOSTILE],
            &["revoke", name, "--reason", HOSTILE, "--timeout", "50ms"],
            &["revoke", name, "--force", "1"],
            &["show", &format!("nobody/{HOSTILE}")],
        ] {
            let said = says(world, args).await?;
            assert!(said.contains(ESCAPED), "{args:?}: {said}");
        }
        let observed = first_line(tenure(world, &["observe", "office"])).await?;
        assert!(observed.contains(ESCAPED), "{observed}");

        // JSON is escaped by its own rules, and exact.
        let json: Value = serde_json::from_str(&says(world, &["ls", "--json"]).await?)?;
        let queues = json.as_array().expect("it is a list");
        assert_eq!(queues[0]["name"], *name);
        assert_eq!(queues[0]["queue"][0]["identity"], HOSTILE);
        assert_eq!(queues[1]["queue"][0]["value"], HOSTILE);
        world.client().delete(format!("office/{HOSTILE}"), None).await?;
        guard.unlock().await?;
        term.resign().await?;
        Ok(())
    })
    .await
}

/// Members and partitions have values of their own, and `--watch` prints them again and again.
#[tokio::test]
async fn the_command_escapes_members_and_partitions() -> TestResult {
    on_etcd(async |world: &World| {
        let (session, shutdown) = (hostile_session(world).await?, CancellationToken::new());
        let partitions = session.partitions("indexer", 1);
        let work = async |partition: Arc<Partition>| partition.ending().cancelled().await;
        let running = tokio::spawn(partitions.clone().run(HOSTILE, shutdown.clone(), work));
        let is_held = async || partitions.assignment().await.is_ok_and(|all| all[0].holder().is_some());
        until("it is held", is_held).await;
        // The identity and the value.
        for args in [&["members", "indexer"][..], &["partitions", "indexer"]] {
            let said = says(world, args).await?;
            assert_eq!((said.lines().count(), said.matches(ESCAPED).count()), (2, 2), "{args:?}: {said}");
        }
        let mut watching = tenure(world, &["members", "indexer", "--watch"]).spawn()?;
        let mut lines = BufReader::new(watching.stdout.take().expect("it is piped")).lines();
        let mut next =
            async || -> TestResult<String> { Ok(soon("a line", lines.next_line()).await?.ok_or("it ended")?) };
        let (_, member) = (next().await?, next().await?);
        assert!(is_harmless(&member) && member.matches(ESCAPED).count() == 2, "{member:?}");
        // So that it closes its session.
        let pid = watching.id().ok_or("it ended")?.to_string();
        assert!(Command::new("kill").args(["-TERM", &pid]).status().await?.success());
        soon("it ends", watching.wait()).await?;
        shutdown.cancel();
        soon("the work ends", running).await??;
        Ok(())
    })
    .await
}

/// Whoever reads the pages of `tenure serve` with `curl` has them on a terminal. JSON stays exact for a parser.
#[tokio::test]
async fn the_server_escapes_what_curl_would_show() -> TestResult {
    on_etcd(async |world: &World| {
        let session = hostile_session(world).await?;
        let name = &format!("jobs/{HOSTILE}");
        let term = session.election(name).campaign(HOSTILE).await?;
        let mut server = tenure(world, &["serve", "--listen", "127.0.0.1:0"]).spawn()?;
        let mut lines = BufReader::new(server.stdout.take().expect("it is piped")).lines();
        let address = soon("the address", lines.next_line()).await?.ok_or("it ended")?;
        let address = address.trim_start_matches("http://").trim_end_matches('/').to_owned();
        let get = async |path: &str| -> TestResult<String> {
            let mut stream = TcpStream::connect(&address).await?;
            let request = format!("GET {path} HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n");
            stream.write_all(request.as_bytes()).await?;
            let mut reply = String::new();
            soon("the reply", stream.read_to_string(&mut reply)).await?;
            let (_, body) = reply.split_once("\r\n\r\n").ok_or("a head and a body")?;
            assert!(is_harmless(body), "{path}: {body:?}");
            Ok(body.to_owned())
        };
        let queues: Value = serde_json::from_str(&get("/api/queues").await?)?;
        assert_eq!((&queues[0]["name"], &queues[0]["queue"][0]["value"]), (&(**name).into(), &HOSTILE.into()));
        let metrics = get("/metrics").await?;
        assert!(metrics.contains(r"jobs/\\u{1b}[2J\nheld"), "{metrics}");
        server.kill().await?;
        term.resign().await?;
        Ok(())
    })
    .await
}

/// `tenure lock` tells who asks it to let go, and why.
#[tokio::test]
async fn the_command_escapes_who_asks_it_to_release() -> TestResult {
    on_etcd(async |world: &World| {
        let session = hostile_session(world).await?;
        let holding = tenure(world, &["lock", "name", "--on-revocation", "term"]);
        let asking = async || {
            let asked = session.mutex("name").request_revocation(HOSTILE).await;
            asked.is_ok_and(|asked| !asked.is_empty())
        };
        let child = { holding }.spawn()?;
        until("it is asked", asking).await;
        let said = said(&soon("it lets go", child.wait_with_output()).await?)?;
        assert!(said.contains(&format!("{ESCAPED} asks you to release it: {ESCAPED}")), "{said}");
        Ok(())
    })
    .await
}

/// A line for each event, whatever its fields are.
#[tokio::test]
async fn the_crates_log_escapes_what_others_have_written() -> TestResult {
    on_etcd(async |world: &World| {
        let log = Log::default();
        let subscriber = tracing_subscriber::fmt().with_ansi(false).with_max_level(tracing::Level::DEBUG);
        let _logging = tracing::subscriber::set_default(subscriber.with_writer(log.clone()).finish());
        let (session, hostile) = (world.session().await?, hostile_session(world).await?);
        let held = hostile.mutex("name").lock().await?;
        assert!(session.mutex("name").force_release(held.token()).await?);
        let term = session.election("office").campaign("first").await?;
        let mut successor = hostile.election("office").enqueue("second").await?;
        let (moved, successor) = tokio::join!(term.transfer_to(HOSTILE), successor.granted());
        moved?;
        successor?.resign().await?;
        soon("the hold is lost", held.lost()).await;
        drop(held);
        let text = String::from_utf8(log.0.lock().unwrap().clone())?;
        for said in ["a hold was ended by force", "the leadership is handed over"] {
            assert!(text.contains(said), "{said}: {text}");
        }
        assert!(is_harmless(&text), "{text:?}");
        Ok(())
    })
    .await
}
