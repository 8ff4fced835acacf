//! The blocks of the guide that need further crates do what their pages say.

use std::time::Duration;

use anyhow::Result;
use guide_blocks::block;
use tenure::testing::{Etcd, FakeEtcd};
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
    let session = FakeEtcd::new().session(Duration::from_secs(3600)).await?;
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

#[tokio::test(start_paused = true)]
async fn a_schedule_follows_summer_time() -> Result<()> {
    block!(testing, 2);
    Ok(())
}
