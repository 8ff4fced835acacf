//! The command shows what is in etcd: keys without a lease, values that are no text, pools, priorities, and whom it
//! waits for.

use std::process::Stdio;

use super::cli::{code, json_of, output, refusal};
use crate::common::command::{Running, program, tenure};
use crate::common::mesh::{LeaseTime, Mesh};
use crate::common::{LONG, TestResult, World, equals, get, on_etcd, soon, tools, until};
use serde_json::{Value, json};
use tenure::etcd_client::{PutOptions, Txn, TxnOp};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio_util::sync::CancellationToken;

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
pub(crate) async fn serve(world: &World, flags: &[&str]) -> TestResult<(Running, String)> {
    let mut server = Running::start(tenure(world, &[&["serve", "--listen=127.0.0.1:0"], flags].concat()))?;
    let address = server.line().await?.trim_start_matches("http://").trim_end_matches('/').to_owned();
    Ok((server, address))
}

pub(crate) async fn is_served(address: &str, path: &str, text: &str) {
    until(text, async || get(address, path).await.is_ok_and(|page| page.contains(text))).await;
}

/// Returns the row that `tenure show name` prints with `flag`, with one space between the words.
async fn row_of_holder(world: &World, flag: &str) -> TestResult<String> {
    let table = String::from_utf8(output(tenure(world, &[flag, "show", "name"])).await?.stdout)?;
    Ok(table.lines().nth(1).ok_or("it has a row")?.split_whitespace().collect::<Vec<_>>().join(" "))
}

/// If etcd fails to revoke an expired lease, it tells a negative time. The key then blocks its queue.
#[tokio::test]
async fn an_overdue_lease_has_no_time_left_and_is_a_finding() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let _guard = session.mutex("name").lock().await?;
        let mesh = Mesh::start(&world.etcd.endpoints()[0]).await?;
        let flag = format!("--endpoints={}", mesh.endpoint);
        for remaining in [-1, -30] {
            mesh.tell_of_leases(LeaseTime { granted: 10, remaining });
            let row = row_of_holder(world, &flag).await?;
            assert!(row.contains(&format!("{:x} 0s of 10s", session.lease_id())), "{row}");
        }
        let (_server, address) = serve(world, &[&flag]).await?;
        is_served(&address, "/metrics", "tenure_cluster_findings 1").await;
        Ok(session.close().await?)
    })
    .await
}

/// The lease has ended between the read of its key and the question for its time.
#[tokio::test]
async fn a_lease_that_is_gone_has_no_time() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let _guard = session.mutex("name").lock().await?;
        let mesh = Mesh::start(&world.etcd.endpoints()[0]).await?;
        let gone = world.client().lease_time_to_live(1, None).await?;
        mesh.tell_of_leases(LeaseTime { granted: gone.granted_ttl(), remaining: gone.ttl() });
        let row = row_of_holder(world, &format!("--endpoints={}", mesh.endpoint)).await?;
        assert!(row.contains(&format!("{:x} -", session.lease_id())), "{row}");
        Ok(session.close().await?)
    })
    .await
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
        let open = |identity| world.builder().ttl(LONG).identity(identity).open();
        let (one, two) = (open("one").await?, open("two").await?);
        let ahead = (one.mutex("name").lock().await?, two.mutex("name").enqueue().await?);
        let mut child = tenure(world, &["lock", "name", "--", "true"]).stderr(Stdio::piped()).spawn()?;
        let mut lines = BufReader::new(child.stderr.take().ok_or("it is piped")?).lines();
        let said = soon("a line", lines.next_line()).await?;
        assert_eq!(said.as_deref(), Some("tenure: name: waiting: held by one; waiting ahead: two"));
        drop(ahead);
        let said = soon("a line", lines.next_line()).await?.unwrap_or_default();
        assert!(said.starts_with("tenure: name: the wait is over: holding with token "), "{said}");
        assert_eq!(soon("it ends", lines.next_line()).await?, None);
        assert!(child.wait().await?.success());
        Ok(())
    })
    .await
}

#[tokio::test]
async fn the_end_of_a_long_wait_adds_nothing_to_json_or_to_a_quiet_command() -> TestResult {
    on_etcd(async |world: &World| {
        let term = world.session().await?.election("name").campaign("").await?;
        let start =
            |flag| tenure(world, &["elect", flag, "name", "value", "--", "true"]).stderr(Stdio::piped()).spawn();
        let quiet = start("--quiet")?;
        until("it queues", async || world.keys("name/").await.len() == 2).await;
        let mut json = start("--json")?;
        let mut lines = BufReader::new(json.stderr.take().ok_or("it is piped")?).lines();
        assert!(soon("a line", lines.next_line()).await?.is_some_and(|line| line.contains("waiting")));
        drop(term);
        while let Some(line) = soon("it ends", lines.next_line()).await? {
            assert_ne!(serde_json::from_str::<Value>(&line)?["event"], "note");
        }
        assert_eq!(soon("it ends", quiet.wait_with_output()).await?.stderr, b"");
        assert!(json.wait().await?.success());
        Ok(())
    })
    .await
}

/// The rows of a table that the command prints, with one space between the words.
pub(crate) async fn rows(world: &World, args: &[&str]) -> Vec<String> {
    let printed = output(tenure(world, args)).await.expect("it runs").stdout;
    let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
    String::from_utf8_lossy(&printed).lines().skip(1).map(words).collect()
}

/// One field of each entry of a name.
async fn fields(world: &World, name: &str, field: &str) -> Value {
    let entries = json_of(world, &["--json", "show", name]).await.expect("it runs");
    entries.as_array().expect("it is a list").iter().map(|entry| entry[field].clone()).collect()
}

/// The name of this pool ends like that of a number.
#[tokio::test]
async fn a_pool_is_one_row_and_its_first_waiter_does_not_hold() -> TestResult {
    on_etcd(async |world: &World| {
        let (_server, address) = serve(world, &[]).await?;
        let session = world.builder().ttl(LONG).identity("me").open().await?;
        let pool = session.numbers("rack/7", 2);
        let _taken = [pool.take().await?, pool.take().await?];
        assert_eq!(rows(world, &["ls"]).await, ["rack/7 pool 2 0 2 of 2 taken: me"]);
        assert_eq!(code(world, &["show", "rack/7"]).await?.1, "tenure: rack/7: 2 of 2 taken\n");

        let _waiter = Running::start(tenure(world, &["lock", "--number=2", "rack/7"]))?;
        let full = vec!["rack/7 pool 2 1 2 of 2 taken, 1 waits: me".to_owned()];
        equals("the row", full, async || rows(world, &["ls"]).await).await;
        assert_eq!(fields(world, "rack/7", "number").await, json!([0, 1, null]));
        assert_eq!(fields(world, "rack/7", "holds").await, json!([true, true, false]));
        assert!(rows(world, &["show", "rack/7/"]).await[1].starts_with("* me number 1 "));
        is_served(&address, "/metrics", r#"tenure_cluster_holders{name="rack/7"} 2"#).await;
        is_served(&address, "/metrics", r#"tenure_cluster_waiters{name="rack/7"} 1"#).await;

        // Programs still get a row for each mutex.
        let listed = json_of(world, &["--json", "ls"]).await?;
        for (at, name) in ["rack/7", "rack/7/0", "rack/7/1"].into_iter().enumerate() {
            assert!(listed[at]["name"] == name && listed[at]["kind"] == "mutex", "{listed}");
            assert_eq!(listed[at]["queue"][0]["numbers"], 2);
        }
        Ok(session.close().await?)
    })
    .await
}

#[tokio::test]
async fn a_mutex_with_the_name_of_a_number_is_no_part_of_the_pool() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.builder().ttl(LONG).identity("me").open().await?;
        let _mutex = session.mutex("gpu/0").lock().await?;
        let _number = session.numbers("gpu", 2).take().await?;
        let apart = vec!["gpu pool 1 0 1 of 2 taken: me".to_owned(), "gpu/0 mutex 1 0 me".to_owned()];
        equals("the rows", apart, async || rows(world, &["ls"]).await).await;
        assert_eq!(fields(world, "gpu", "number").await, json!([1]));
        Ok(session.close().await?)
    })
    .await
}

#[tokio::test]
async fn priorities_are_shown_from_the_start_and_for_the_leader() -> TestResult {
    on_etcd(async |world: &World| {
        let (_server, address) = serve(world, &[]).await?;
        let mut replicas = tokio::task::JoinSet::new();
        let mut sessions = Vec::new();
        for priority in [10, 0, 7] {
            let session = world.builder().ttl(LONG).identity("me").open().await?;
            let election = session.election("office").priority(priority);
            replicas.spawn(election.run("", CancellationToken::new(), |_| std::future::pending()));
            sessions.push(session);
            equals("it queues", sessions.len(), async || world.keys("office/").await.len()).await;
        }
        equals("the priorities", json!([10, null, 7]), async || fields(world, "office", "priority").await).await;
        assert!(rows(world, &["show", "office"]).await[0].starts_with("* me election, priority 10 "));
        is_served(&address, "/api/queues/office", r#""priority":7"#).await;
        replicas.shutdown().await;
        for session in sessions {
            session.close().await?;
        }
        Ok(())
    })
    .await
}

/// So many keys take several requests, and etcd compacts between them.
#[tokio::test]
async fn a_compaction_during_the_first_read_is_no_error() -> TestResult {
    on_etcd(async |world: &World| {
        let mut client = world.client();
        let session = world.session().await?;
        let held = session.mutex("name").lock().await?;
        let leased = || Some(PutOptions::new().with_lease(held.lease()));
        for batch in 0..41 {
            let puts: Vec<_> = (0..125).map(|key| TxnOp::put(format!("data/k{batch}-{key}"), "", leased())).collect();
            client.txn(Txn::new().and_then(puts)).await?;
        }
        let compacting = async {
            loop {
                let written = client.put("tick", "", leased()).await?;
                client.compact(written.header().ok_or("a header")?.revision(), None).await?;
            }
        };
        let reading = async {
            assert_eq!(json_of(world, &["--json", "ls"]).await?[0]["name"], "name");
            assert_eq!(json_of(world, &["--json", "top", "--count=1"]).await?["names"][0]["name"], "name");
            let (_server, address) = serve(world, &[]).await?;
            is_served(&address, "/api/queues", r#""name":"name""#).await;
            TestResult::Ok(())
        };
        tokio::select! {
            failed = compacting => return failed,
            read = reading => read?,
        }
        Ok(session.close().await?)
    })
    .await
}

#[tokio::test]
async fn revoke_reaches_the_holders_that_show_lists_for_a_pool() -> TestResult {
    on_etcd(async |world: &World| {
        let mut holders = Vec::new();
        for _ in 0..3 {
            let mut holder = Running::start(tenure(world, &["lock", "--number=3", "--on-revocation=term", "gpu"]))?;
            holder.line().await?;
            holders.push(holder);
        }
        let token = json_of(world, &["--json", "show", "gpu"]).await?[0]["token"].to_string();
        let mut waiter = Running::start(tenure(world, &["lock", "--number=3", "--on-revocation=term", "gpu"]))?;
        equals("it waits", 4, async || {
            json_of(world, &["--json", "show", "gpu"]).await.expect("it runs").as_array().map_or(0, Vec::len)
        })
        .await;
        assert_eq!(code(world, &["revoke", "gpu", "--force", &token]).await?.0, Some(0));
        waiter.line().await?;
        holders.push(waiter);

        let asked = String::from_utf8(output(tenure(world, &["revoke", "gpu"])).await?.stdout)?;
        assert!(asked.matches("asked ").count() == 3 && asked.ends_with("released gpu\n"), "{asked}");
        let mut codes = Vec::new();
        for holder in &mut holders {
            codes.push(soon("it ends", holder.child.wait()).await?.code());
        }
        codes.sort();
        assert_eq!(codes, [0, 0, 0, 125].map(Some));
        Ok(())
    })
    .await
}

/// A reader waits only for the keys that sort before its own.
#[tokio::test]
async fn a_reader_behind_other_data_is_shown_and_revoked_as_a_holder() -> TestResult {
    on_etcd(async |world: &World| {
        world.client().put("config/version", "3", None).await?;
        let session = world.session().await?;
        let reader = session.rwlock("config").read().await?;
        assert_eq!(fields(world, "config", "holds").await, json!([true, true]));
        assert_eq!(code(world, &["revoke", "config", "--force", &reader.token().to_string()]).await?.0, Some(0));
        world.client().delete("config/version", None).await?;
        Ok(session.close().await?)
    })
    .await
}

#[tokio::test]
async fn odd_values_end_nothing_and_those_without_a_lease_stay_hidden() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let in_milliseconds = r#"{"identity":"other","kind":"mutex","since":1798000000000}"#;
        let leased = Some(PutOptions::new().with_lease(session.lease_id()));
        world.client().put(format!("a/{:x}-0", session.lease_id()), in_milliseconds, leased).await?;
        let data = [("a/1", r#"["s3cret"]"#), ("a/2", r#"["s3cret","mutex"]"#), ("a/3", r#"{"identity":"s3cret"}"#)];
        for (key, value) in data {
            world.client().put(key, value, None).await?;
        }
        for args in [&["show", "a"][..], &["--json", "show", "a"], &["--json", "ls"]] {
            let shown = output(tenure(world, args)).await?;
            assert!(shown.status.success() && !format!("{shown:?}").contains("s3cret"), "{shown:?}");
        }
        for (key, _) in data {
            world.client().delete(key, None).await?;
        }
        Ok(session.close().await?)
    })
    .await
}

#[tokio::test]
async fn the_command_in_a_warning_removes_its_key() -> TestResult {
    on_etcd(async |world: &World| {
        for key in ["कुल/0".as_bytes(), "cafe\u{301}/0".as_bytes(), b"jobs\r/0", b"jobs/\xff"] {
            world.client().put(key, "x", None).await?;
            let (_, said) = code(world, &["ls", "--all"]).await?;
            let (_, command) = said.split_once("if nobody needs it: ").ok_or("no advice")?;
            output(program("sh", world, &["-c", &command.replace("etcdctl", &tools::etcdctl())])).await?;
            assert_eq!(world.client().get(key, None).await?.count(), 0, "{command}");
        }
        Ok(())
    })
    .await
}
