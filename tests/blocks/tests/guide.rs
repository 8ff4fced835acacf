//! The blocks of the guide that need further crates do what their pages say.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use block_macro::block;
use tenure::testing::{Etcd, FakeEtcd};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

/// The token of a holder that has lost its lock, and that of the next one.
async fn tokens() -> Result<[tenure::FencingToken; 2]> {
    let etcd = Etcd::start().await?;
    let session = tenure::Session::connect(etcd.endpoints()).await?;
    let mutex = session.mutex("jobs/reindex");
    let late = mutex.lock().await?;
    mutex.force_release(late.token()).await?;
    let next = mutex.lock().await?;
    session.close().await?;
    Ok([late.token(), next.token()])
}

#[tokio::test]
async fn a_database_refuses_a_late_write() -> Result<()> {
    block!(fencing, 3);
    let [late, next] = tokens().await?;
    let mut db = rusqlite::Connection::open_in_memory()?;
    db.execute_batch(SCHEMA)?;
    db.execute_batch("CREATE TABLE pages (id INTEGER PRIMARY KEY, text TEXT); INSERT INTO pages VALUES (1, 'old');")?;
    assert!(write(&mut db, next, "new")?);
    assert!(!write(&mut db, late, "late")?);
    assert_eq!(db.query_row("SELECT text FROM pages", [], |row| row.get::<_, String>(0))?, "new");
    Ok(())
}

#[tokio::test]
async fn an_object_store_refuses_a_late_write() -> Result<()> {
    block!(fencing, 4);
    let [late, next] = tokens().await?;
    let store = object_store::memory::InMemory::new();
    let at = Path::from("index/pages");
    assert!(put(&store, &at, late, "old").await?);
    assert!(put(&store, &at, next, "new").await?);
    assert!(!put(&store, &at, late, "late").await?);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_cron_expression_is_a_schedule() -> Result<()> {
    let session = FakeEtcd::new().session(Duration::from_hours(1)).await?;
    let shutdown = CancellationToken::new();
    let stop = shutdown.clone();
    let report = async |_| {
        stop.cancel();
        anyhow::Ok(())
    };
    block!(jobs, 2);
    assert!(stop.is_cancelled());
    Ok(())
}

/// The slots that the page's daily job runs in the two days from `date`, beginning with the one that it makes up for.
///
/// The page's times begin a week before the real date, so `date` has to be in the future.
async fn daily_slots(date: &str) -> Result<Vec<String>> {
    let etcd = FakeEtcd::new();
    etcd.set_date(chrono::DateTime::parse_from_rfc3339(date)?);
    let session = etcd.session(Duration::from_hours(1)).await?;
    let shutdown = CancellationToken::new();
    let stop = shutdown.clone();
    tokio::spawn(async move {
        tokio::time::sleep(Duration::from_hours(48)).await;
        stop.cancel();
    });
    let mut slots = Vec::new();
    let report = |slot: Arc<tenure::ScheduledSlot>| {
        slots.push(slot.id().to_owned());
        async { anyhow::Ok(()) }
    };
    block!(jobs, 2);
    Ok(slots)
}

/// Berlin has no 02:30 on 26 March.
#[tokio::test(start_paused = true)]
async fn a_daily_job_runs_once_when_summer_time_begins() -> Result<()> {
    let slots = daily_slots("2090-03-25T12:00:00Z").await?;
    assert_eq!(slots, ["2090-03-25T01:30:00Z", "2090-03-26T01:00:00Z", "2090-03-27T00:30:00Z"]);
    Ok(())
}

/// Berlin has 02:30 twice on 29 October.
#[tokio::test(start_paused = true)]
async fn a_daily_job_runs_once_when_summer_time_ends() -> Result<()> {
    let slots = daily_slots("2090-10-28T12:00:00Z").await?;
    assert_eq!(slots, ["2090-10-28T00:30:00Z", "2090-10-29T00:30:00Z", "2090-10-30T01:30:00Z"]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_schedule_follows_summer_time() -> Result<()> {
    block!(testing, 2);
    Ok(())
}

/// Returns the names and labels on a page for Prometheus, without the values.
fn series(page: &str) -> BTreeSet<&str> {
    page.lines().filter(|line| line.starts_with("tenure_")).filter_map(|line| line.split(' ').next()).collect()
}

/// Each version of the facade has its own recorder. An exporter on one that the crate leaves out gets nothing.
#[tokio::test]
async fn the_exporter_of_the_page_and_an_older_one_get_the_metrics() -> Result<()> {
    let exporter = include_str!("../Cargo.toml").lines().find(|line| line.starts_with("metrics-exporter"));
    assert!(exporter.is_some_and(|line| include_str!("../../../docs/guide/observability.md").contains(line)));

    let etcd = Etcd::start().await?;
    let endpoints = etcd.endpoints();
    let address = TcpListener::bind("127.0.0.1:0").await?.local_addr()?;
    let older = older_exporter::PrometheusBuilder::new().install_recorder()?;
    block!(observability, 2);
    let scrape = async || {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await?;
        let mut page = String::new();
        stream.read_to_string(&mut page).await?;
        anyhow::Ok(page)
    };

    let _term = session.election("exported").campaign("").await?;
    let page = scrape().await?;
    for line in [
        r#"tenure_leading{name="exported"} 1"#,
        r#"tenure_wait_seconds{kind="election",quantile="0.99"}"#,
        "tenure_jeopardies_total",
        r#"tenure_sessions{health="safe"}"#,
    ] {
        assert!(page.contains(line), "{line} is not in {page}");
    }
    assert!(!page.contains(r#"tenure_sessions{health="safe"} 0"#), "nothing counts the sessions");

    let (_, page) = page.split_once("\r\n\r\n").expect("a body");
    let older = older.render();
    let missing: Vec<_> = series(page).difference(&series(&older)).copied().collect();
    assert!(missing.is_empty(), "{missing:?} are not in {older}");
    assert!(older.contains(r#"tenure_leading{name="exported"} 1"#), "{older}");
    Ok(())
}
