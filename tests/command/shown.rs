//! The command shows what is in etcd: keys without a lease, values that are no text, and whom it waits for.
#![cfg(feature = "cli")]

use std::process::Stdio;

use super::cli::{Running, code, json_of, output, program, refusal, tenure};
use crate::common::{LONG, TestResult, World, get, on_etcd, soon, tools, until};
use serde_json::{Value, json};
use tenure::Session;
use tokio::io::{AsyncBufReadExt as _, BufReader};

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

/// Starts `tenure serve`, and returns it with its address.
async fn serve(world: &World, flags: &[&str]) -> TestResult<(Running, String)> {
    let mut server = Running::start(tenure(world, &[&["serve", "--listen=127.0.0.1:0"], flags].concat()))?;
    let address = server.line().await?.trim_start_matches("http://").trim_end_matches('/').to_owned();
    Ok((server, address))
}

async fn is_served(address: &str, path: &str, text: &str) {
    until(text, async || get(address, path).await.is_ok_and(|page| page.contains(text))).await;
}

#[tokio::test]
async fn a_key_without_a_lease_is_shown_although_nobody_waits() -> TestResult {
    on_etcd(async |world: &World| {
        let (_server, address) = serve(world, &[]).await?;
        world.client().put("jobs/0", b"secret\xff".to_vec(), None).await?;
        let refused = refusal(world, &["lock", "--try", "jobs"]).await?;
        for said in [code(world, &["ls"]).await?.1, code(world, &["show", "jobs"]).await?.1, refused] {
            assert!(said.contains("jobs/0 has no lease") && said.ends_with(": etcdctl del jobs/0\n"), "{said}");
        }
        let listed = String::from_utf8(output(tenure(world, &["ls"])).await?.stdout)?;
        assert!(listed.contains("(key without a lease)"), "{listed}");
        let entry = &json_of(world, &["--json", "top", "--count=1"]).await?["names"][0]["holders"][0];
        assert!(entry["key"] == "jobs/0" && entry["value"].is_null() && entry["value_base64"].is_null(), "{entry}");
        is_served(&address, "/api/queues", r#""remove":"etcdctl del jobs/0""#).await;
        is_served(&address, "/metrics", r#"tenure_cluster_keys_without_lease{name="jobs"} 1"#).await;
        world.client().delete("jobs/0", None).await?;
        Ok(())
    })
    .await
}

#[tokio::test]
async fn keys_that_may_be_other_data_are_listed_on_request_and_can_be_removed() -> TestResult {
    on_etcd(async |world: &World| {
        let (_server, address) = serve(world, &["--all"]).await?;
        for key in ["-odd/it's $HOME", "config/db", "users/1", "users/2", "users/3", "users/4"] {
            world.client().put(key, "x", None).await?;
        }
        assert_eq!(json_of(world, &["--json", "ls"]).await?, json!([]));
        is_served(&address, "/metrics", r#"tenure_cluster_keys_without_lease{name="users"} 4"#).await;
        for name in json_of(world, &["--json", "ls", "--all"]).await?.as_array().ok_or("a list")? {
            for entry in name["queue"].as_array().ok_or("a list")? {
                let script = entry["remove"].as_str().ok_or("a command")?.replace("etcdctl", &tools::etcdctl());
                output(program("sh", world, &["-c", &script])).await?;
            }
        }
        assert_eq!(world.keys("").await, [""; 0]);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_long_wait_is_explained_without_a_terminal() -> TestResult {
    on_etcd(async |world: &World| {
        let open = |identity| Session::builder(world.client()).ttl(LONG).identity(identity).open();
        let (one, two) = (open("one").await?, open("two").await?);
        let ahead = (one.mutex("name").lock().await?, two.mutex("name").enqueue().await?);
        let mut child = tenure(world, &["lock", "name", "--", "true"]).stderr(Stdio::piped()).spawn()?;
        let mut lines = BufReader::new(child.stderr.take().ok_or("it is piped")?).lines();
        let said = soon("a line", lines.next_line()).await?;
        assert_eq!(said.as_deref(), Some("tenure: name: waiting: held by one; waiting ahead: two"));
        drop(ahead);
        assert_eq!(soon("it ends", lines.next_line()).await?, None);
        assert!(child.wait().await?.success());
        Ok(())
    })
    .await
}
