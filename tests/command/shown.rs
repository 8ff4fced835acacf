//! The command shows what is in etcd: keys without a lease, values that are no text, and whom it waits for.
#![cfg(feature = "cli")]

use super::cli::{Running, json_of, tenure};
use crate::common::{TestResult, World, on_etcd};
use serde_json::{Value, json};

#[tokio::test]
async fn a_value_that_is_no_text_comes_with_its_bytes() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let _term = session.election("office").campaign(b"a\xff".to_vec()).await?;
        let _member = session.group("workers").join(b"a\xff".to_vec()).await?;
        let mut observer = Running::start(tenure(world, &["--json", "observe", "office"]))?;
        for shown in [
            &serde_json::from_str::<Value>(&observer.line().await?)?,
            &json_of(world, &["--json", "show", "office"]).await?[0],
            &json_of(world, &["--json", "members", "workers"]).await?[0],
        ] {
            assert_eq!((&shown["value"], &shown["value_base64"]), (&json!("a\u{fffd}"), &json!("Yf8=")), "{shown}");
        }
        Ok(session.close().await?)
    })
    .await
}

#[tokio::test]
async fn show_ignores_a_slash_at_the_end_unless_a_name_has_it() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let short = session.mutex("name").lock().await?;
        assert_eq!(json_of(world, &["--json", "show", "name/"]).await?[0]["key"], short.key());
        let exact = session.mutex("name/").lock().await?;
        assert_eq!(json_of(world, &["--json", "show", "name/"]).await?[0]["key"], exact.key());
        Ok(session.close().await?)
    })
    .await
}
