//! `tenure join`, `tenure members` and `tenure partitions`, run as processes.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;

use crate::browser::{Server, session};
use crate::common::command::{program, tenure};
use crate::common::tools::TENURE;
use crate::common::{self, TestResult, World, equals, on_etcd, soon, until};
use serde_json::{Value, json};
use tenure::etcd_client::PutOptions;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::Command;
use tokio_util::sync::CancellationToken;

async fn json_of(world: &World, args: &[&str]) -> TestResult<Value> {
    let output = soon("it ends", tenure(world, args).arg("--json").output()).await?;
    assert!(output.status.success(), "{output:?}");
    Ok(serde_json::from_slice(&output.stdout)?)
}

#[tokio::test]
async fn a_command_makes_a_member_while_it_runs() -> TestResult {
    on_etcd(async |world: &World| {
        let args = ["join", "workers", "10.0.0.7:8080", "--identity=api-7", "--", "sh", "-c", "read line; exit 7"];
        let mut joined = tenure(world, &args).stdin(Stdio::piped()).spawn()?;
        let group = world.session().await?.group("workers");
        until("it is a member", async || group.members().await.is_ok_and(|members| members.len() == 1)).await;
        let members = json_of(world, &["members", "workers"]).await?;
        assert_eq!((&members[0]["identity"], &members[0]["value"]), (&json!("api-7"), &json!("10.0.0.7:8080")));
        let names = json_of(world, &["ls"]).await?;
        assert_eq!((&names[0]["name"], &names[0]["kind"]), (&json!("workers"), &json!("member")));
        let shown = json_of(world, &["show", "workers"]).await?;
        assert_eq!((&shown[0]["holds"], &shown[0]["value"]), (&json!(true), &json!("10.0.0.7:8080")));
        drop(joined.stdin.take());
        assert_eq!(soon("it ends", joined.wait()).await?.code(), Some(7));
        assert!(group.members().await?.is_empty());
        let dir = tempfile::tempdir()?;
        let script = dir.path().join("without-an-interpreter");
        fs::write(&script, "exit 7\n")?;
        fs::set_permissions(&script, Permissions::from_mode(0o755))?;
        let script = script.to_str().ok_or("a path in UTF-8")?;
        for (program, code) in [(script, 7), ("/etc/passwd", 126), ("no-such-program", 127)] {
            let output = soon("it ends", tenure(world, &["join", "workers", "", "--", program]).output()).await?;
            assert_eq!(output.status.code(), Some(code), "{output:?}");
        }
        Ok(())
    })
    .await
}

/// A member waits for nobody, so a key beside it blocks nothing, whichever came first.
#[tokio::test]
async fn other_keys_of_a_group_are_no_finding_and_no_waiter() -> TestResult {
    on_etcd(async |world: &World| {
        let (watching, session) = (Server::start(world).await?, session(world, "one").await?);
        let leased = PutOptions::new().with_lease(session.lease_id());
        world.client().put("early/config", "x", None).await?;
        let _members = [session.group("early").join("").await?, session.group("web").join("").await?];
        world.client().put("web/config", "x", None).await?;
        world.client().put("web/state", "x", Some(leased.clone())).await?;
        let said = async |args: &[&str]| {
            let output = soon("it ends", tenure(world, args).output()).await?;
            let said = String::from_utf8([output.stdout, output.stderr].concat())?;
            TestResult::Ok(said.split_whitespace().collect::<Vec<_>>().join(" "))
        };
        let page = async |server: &Server| {
            let news: Value = serde_json::from_str(&server.get("/news/0").await.unwrap().body).unwrap();
            let row = |row: &Value| json!([row["kind"], row["waiting"], row["without_lease"]]);
            (news["names"].as_array().unwrap().iter().map(row).collect(), news["attention"].as_array().unwrap().len())
        };

        assert_eq!(said(&["ls"]).await?, "NAME KIND HOLDERS WAITING HELD BY early member 1 0 one web member 1 0 one");
        let shown = said(&["show", "web"]).await?;
        assert!(shown.contains("never expires") && !shown.contains("blocks"), "{shown}");
        assert_eq!(json_of(world, &["top", "--count=1"]).await?["names"][1]["waiting"], 0);
        for server in [&watching, &Server::start(world).await?] {
            equals("the page", (json!([["group", 0, 1], ["group", 0, 1]]), 0), async || page(server).await).await;
        }

        // The keys do block a lock of that name, here that of Go's `concurrency`, and an election.
        world.client().put(format!("web/{:x}", session.lease_id()), "", Some(leased)).await?;
        assert!(said(&["ls"]).await?.contains("web: the key web/config has no lease"));
        equals("the page", (json!([["group", 0, 1], ["group", 3, 1]]), 1), async || page(&watching).await).await;
        let refused = said(&["elect", "early", "value", "--timeout=1s", "--", "true"]).await?;
        assert!(refused.contains("the key early/config has no lease"), "{refused}");
        for key in ["early/config", "web/config"] {
            world.client().delete(key, None).await?;
        }
        Ok(session.close().await?)
    })
    .await
}

#[tokio::test]
async fn a_key_that_takes_a_number_is_a_finding_while_somebody_waits_for_the_pool() -> TestResult {
    on_etcd(async |world: &World| {
        let watching = Server::start(world).await?;
        world.client().put("pool/0/x", "y", None).await?;
        let said = async |name| {
            let output = soon("it ends", tenure(world, &["show", name]).output()).await?;
            TestResult::Ok(String::from_utf8(output.stderr)?)
        };
        assert!(said("pool/0").await?.contains("and would block a lock or an election of this name"));

        let session = session(world, "one").await?;
        let pool = session.numbers("pool", 1);
        let waiter = tokio::spawn(async move { pool.take().await.map(drop) });
        let warning = "the key pool/0/x has no lease: it does not expire, and blocks this name";
        // One server has watched the key, and the other has read it.
        for server in [watching, Server::start(world).await?] {
            until("the finding", async || server.get("/news/0").await.unwrap().body.contains(warning)).await;
            let page = server.get("/news/0/name=pool%2F0").await?.body;
            let blocked = serde_json::from_str::<Value>(&page)?["details"]["blocked"].to_string();
            assert!(blocked.contains(warning), "{blocked}");
        }
        assert!(said("pool").await?.contains(warning));
        assert!(said("pool/0").await?.contains(warning));

        // The pool has no number 1, so that key keeps nobody waiting.
        world.client().put("pool/1/x", "y", None).await?;
        assert!(said("pool/1").await?.contains("would block"));
        let listed = String::from_utf8(soon("it ends", tenure(world, &["ls", "--all"]).output()).await?.stderr)?;
        assert!(listed.contains(&format!("pool/0: {warning}")) && listed.contains("would block"), "{listed}");
        for key in ["pool/0/x", "pool/1/x"] {
            world.client().delete(key, None).await?;
        }
        soon("it has the number", waiter).await??;
        Ok(session.close().await?)
    })
    .await
}

/// In a terminal, Ctrl-C reaches `tenure` and what is before it in a pipeline; another process may interrupt `tenure`
/// alone. `script` of util-linux provides the terminal.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn the_command_of_a_member_gets_each_signal_once() -> TestResult {
    on_etcd(async |world: &World| {
        let script = "trap 'echo interrupted' INT; trap 'exit 3' TERM; echo parent \\$PPID; \
                      while :; do sleep 0.02; done";
        for input in ["", "echo redirected |"] {
            for typed in [true, false] {
                let join = format!("{input} {TENURE} join workers a -- sh -c \"{script}\"");
                let mut typing = program("script", world, &["-qec", &join, "/dev/null"]);
                // Other shells do not wait for the pipeline after Ctrl-C.
                typing.env("SHELL", "/bin/bash");
                let mut typing = typing.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
                let mut keys = typing.stdin.take().expect("it is piped");
                let mut lines = BufReader::new(typing.stdout.take().expect("it is piped")).lines();
                let parent = soon("it runs", lines.next_line()).await?.ok_or("it ended")?;
                let parent = parent.rsplit(' ').next().ok_or("it names its parent")?;
                let signal = async |signal| Command::new("kill").args([signal, parent]).status().await;
                if typed {
                    keys.write_all(b"\x03").await?;
                } else {
                    signal("-INT").await?;
                }
                let heard = soon("it hears", lines.next_line()).await?.ok_or("it ended")?;
                assert!(heard.ends_with("interrupted"), "{heard}");
                signal("-TERM").await?;
                while let Some(line) = soon("it ends", lines.next_line()).await? {
                    assert!(!line.contains("interrupted"), "{line}");
                }
                assert_eq!(soon("it ends", typing.wait()).await?.code(), Some(3));
            }
        }
        Ok(())
    })
    .await
}

/// As systemd ends a service: all of its processes get the signal.
#[tokio::test]
async fn a_signal_just_before_the_end_of_the_command_does_not_leave_the_member() -> TestResult {
    on_etcd(async |world: &World| {
        let group = world.session().await?.group("workers");
        for _ in 0..5 {
            let args = ["join", "workers", "a", "--ttl=60s", "--", "sh", "-c", "echo; read word; kill -TERM $PPID"];
            let mut joined = tenure(world, &args).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
            let mut lines = BufReader::new(joined.stdout.take().expect("it is piped")).lines();
            soon("the command has begun", lines.next_line()).await?;
            joined.stdin.take().expect("it is piped").write_all(b"end\n").await?;
            soon("it ends", joined.wait()).await?;
            assert!(group.members().await?.is_empty());
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn without_a_command_it_is_a_member_until_it_is_interrupted() -> TestResult {
    on_etcd(async |world: &World| {
        let group = world.session().await?.group("workers");
        for signal in ["-INT", "-TERM"] {
            let mut joined = tenure(world, &["join", "workers", "a", "--json"]).stdout(Stdio::piped()).spawn()?;
            let mut lines = BufReader::new(joined.stdout.take().expect("it is piped")).lines();
            let line = soon("it joins", lines.next_line()).await?.ok_or("it ended")?;
            let said: Value = serde_json::from_str(&line)?;
            let members = group.members().await?;
            assert_eq!((members.len(), members[0].value()), (1, &b"a"[..]));
            assert_eq!((&said["event"], &said["name"]), (&json!("joined"), &json!("workers")));
            assert_eq!(said["lease"], json!(format!("{:x}", members[0].lease())));
            let pid = joined.id().ok_or("it ended")?.to_string();
            assert!(Command::new("kill").args([signal, &pid]).status().await?.success());
            assert_eq!(soon("it ends", joined.wait()).await?.code(), Some(0));
            assert!(group.members().await?.is_empty());
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn members_are_followed_until_the_command_is_interrupted() -> TestResult {
    on_etcd(async |world: &World| {
        let mut watching =
            tenure(world, &["members", "workers", "--watch", "--json"]).stdout(Stdio::piped()).spawn()?;
        let mut lines = BufReader::new(watching.stdout.take().expect("it is piped")).lines();
        let session = world.session().await?;
        let mut counts = async || -> TestResult<usize> {
            let line = soon("a list", lines.next_line()).await?.ok_or("it ended")?;
            Ok(serde_json::from_str::<Vec<Value>>(&line)?.len())
        };
        assert_eq!(counts().await?, 0);
        let member = session.group("workers").join("a").await?;
        assert_eq!(counts().await?, 1);
        member.leave().await?;
        assert_eq!(counts().await?, 0);
        let pid = watching.id().ok_or("it ended")?.to_string();
        assert!(Command::new("kill").args(["-INT", &pid]).status().await?.success());
        assert_eq!(common::exit_code(soon("it ends", watching.wait()).await?), Some(130));
        Ok(())
    })
    .await
}

/// Anybody who may write to etcd could take all memory otherwise.
#[tokio::test]
async fn too_many_partitions_are_an_error() -> TestResult {
    on_etcd(async |world: &World| {
        let lease = world.client().lease_grant(120, None).await?.id();
        let member = r#"{"identity":"x","kind":"member","capacity":4294967295}"#;
        let options = PutOptions::new().with_lease(lease);
        world.client().put(format!("indexer/{lease:x}-0"), member, Some(options)).await?;
        let refused = soon("it ends", tenure(world, &["partitions", "indexer"]).output()).await?;
        let text = String::from_utf8(refused.stderr)?;
        assert!(refused.status.code() == Some(1) && text.contains("4294967295"), "{text}");
        world.client().lease_revoke(lease).await?;
        Ok(())
    })
    .await
}

#[tokio::test]
async fn partitions_are_listed_with_their_holders() -> TestResult {
    on_etcd(async |world: &World| {
        assert_eq!(json_of(world, &["partitions", "indexer"]).await?, json!([]));
        let (session, shutdown) = (world.session().await?, CancellationToken::new());
        let partitions = session.partitions("indexer", 3);
        let running = tokio::spawn(partitions.clone().run("a", shutdown.clone(), async |partition| {
            partition.ending().cancelled().await;
        }));
        until("all are held", async || {
            partitions.assignment().await.is_ok_and(|all| all.iter().all(|one| one.holder().is_some()))
        })
        .await;
        let listed = json_of(world, &["partitions", "indexer"]).await?;
        assert_eq!(listed.as_array().map(Vec::len), Some(3));
        assert_eq!((&listed[2]["partition"], &listed[2]["holder"]), (&json!(2), &json!(session.identity())));

        // In a list of names they share a line, and a program gets each of them.
        let names = soon("it ends", tenure(world, &["ls"]).output()).await?;
        let names = String::from_utf8(names.stdout)?;
        let lines: Vec<Vec<_>> = names.lines().skip(1).map(|line| line.split_whitespace().collect()).collect();
        let identity = session.identity();
        assert_eq!(lines, [["indexer", "member", "1", "0", identity], ["indexer/*", "partition", "3", "0", identity]]);
        let names = json_of(world, &["ls"]).await?;
        assert_eq!((names.as_array().map(Vec::len), &names[3]["name"]), (Some(4), &json!("indexer/2")));
        shutdown.cancel();
        soon("it stops", running).await??;
        Ok(())
    })
    .await
}
