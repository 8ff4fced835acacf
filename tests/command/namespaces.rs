//! The command lists the names of the namespaces below its own. What it says of such a name is true.

use std::process::Stdio;
use std::time::Duration;

use futures_util::future::try_join_all;
use serde_json::json;
use tenure::etcd_client::Permission;
use tenure::{Session, SessionBuilder};
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::cli::{code, json_of};
use super::fleet::forget_all;
use super::permissions::with_role;
use super::shown::{is_served, rows, serve};
use crate::common::command::{Running, program, tenure};
use crate::common::proxy::Mode;
use crate::common::tools::TENURE;
use crate::common::{LONG, TestResult, World, get, on_etcd, opened, soon, until};

async fn open(world: &World, namespace: &str) -> TestResult<Session> {
    Ok(opened(|| world.builder().namespace(namespace).identity("worker").ttl(LONG)).await?)
}

/// Writes the status of a job whose schedule has died.
async fn put_overdue(world: &World, key: &str) -> TestResult {
    let status = json!({ "next": "2021-01-01T00:00:00Z", "expires": "9999-01-01T00:00:00Z" });
    world.client().put(key, status.to_string(), None).await?;
    Ok(())
}

#[tokio::test]
async fn jobs_are_shown_wherever_locks_are() -> TestResult {
    on_etcd(async |world: &World| {
        let key = "prod/eu/~session/job/report";
        for (scope, name) in [
            ("", "prod/eu/report"),
            ("prod/eu/", "prod/eu/report"),
            ("prod/eu/rep", "prod/eu/report"),
            ("--namespace=prod/", "eu/report"),
        ] {
            let (_server, address) = serve(world, &[scope]).await?;
            put_overdue(world, key).await?;
            assert_eq!(
                rows(world, &["ls", scope]).await,
                [format!("{name} job 0 0 overdue since 2021-01-01T00:00:00Z")]
            );
            assert_eq!(rows(world, &["ls", "prod/eu/other"]).await, [""; 0]);
            is_served(&address, "/metrics", &format!("jobs_overdue{{name=\"{name}\"}} 1")).await;
            world.client().delete(key, None).await?;
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn show_says_how_to_end_an_overdue_status_although_another_has_the_same_name() -> TestResult {
    on_etcd(async |world: &World| {
        let keys = ["prod/~session/job/report", "~session/job/prod/report"];
        for [dead, other] in [keys, [keys[1], keys[0]]] {
            put_overdue(world, dead).await?;
            world.client().put(other, r#"{"expires":"9999-01-01T00:00:00Z"}"#, None).await?;
            let said = code(world, &["show", "prod/report"]).await?.1;
            assert!(said.ends_with(&format!("etcdctl del -- '{dead}'\n")), "{said}");
            world.client().delete(dead, None).await?;
            assert_eq!(code(world, &["show", "prod/report"]).await?.1, "");
            world.client().delete(other, None).await?;
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn only_an_own_schedule_hides_a_dead_one_of_another_namespace() -> TestResult {
    let world = &World::start().await?;
    let state = async || json_of(world, &["--json", "ls"]).await.unwrap()[0]["job"]["state"].clone();
    put_overdue(world, "prod/~session/job/report").await?;
    for (command, exit) in [("false", 1), ("true", 0)] {
        assert_eq!(code(world, &["once", "--keep=7d", "prod/report", "monday", "--", command]).await?.0, Some(exit));
        assert_eq!(state().await, "overdue", "after `{command}` by hand");
    }
    let _schedule = Running::start(tenure(world, &["once", "--every=1h", "prod/report", "--", "true"]))?;
    until("the job has moved", async || state().await == "done").await;
    Ok(())
}

#[tokio::test]
async fn show_names_a_candidate_as_ls_does() -> TestResult {
    on_etcd(async |world: &World| {
        let session = open(world, "prod/").await?;
        let _term = session.election("office").campaign("").await?;
        assert_eq!(json_of(world, &["--json", "show", "prod/office"]).await?[0]["identity"], "worker");
        Ok(session.close().await?)
    })
    .await
}

#[tokio::test]
async fn once_refuses_only_a_slot_that_is_done_in_another_namespace() -> TestResult {
    on_etcd(async |world: &World| {
        let once = async |line: &str| {
            code(world, &format!("once --keep=7d {line} -- true").split(' ').collect::<Vec<_>>()).await
        };
        for slot in ["1/2%", "monday"] {
            assert_eq!(once(&format!("--namespace=prod/ report {slot}")).await?.0, Some(0));
        }
        let expired = "prod/~session/once/report/sunday";
        world.client().put(expired, r#"{"expires":"2021-01-01T00:00:00Z"}"#, None).await?;
        for (slot, expected) in [("1/2%", 2), ("monday", 2), ("monday --again", 0), ("sunday", 0), ("tuesday", 0)] {
            world.client().delete("~session/job/prod/report", None).await?;
            let (exit, said) = once(&format!("prod/report {slot}")).await?;
            assert!(exit == Some(expected) && said.contains("--namespace prod/ and the name report"), "{slot}: {said}");
            assert!(said.contains("etcdctl del -- 'prod/~session/job/report'"), "{said}");
        }
        // A job that already runs under the whole name goes on.
        assert_eq!(once("prod/report 1/2%").await?, (Some(0), String::new()));
        world.client().delete(expired, None).await?;
        forget_all(world).await
    })
    .await
}

#[tokio::test]
async fn a_schedule_and_show_tell_of_the_same_job_in_another_namespace() -> TestResult {
    let world = &World::start().await?;
    assert_eq!(
        code(world, &["once", "--keep=7d", "--namespace=prod/", "report", "monday", "--", "false"]).await?.0,
        Some(1)
    );
    let mut schedule = tenure(world, &["once", "--every=1h", "prod/report", "--", "true"]);
    let mut schedule = schedule.stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
    let mut notes = BufReader::new(schedule.stderr.take().unwrap()).lines();
    while !soon("a warning", notes.next_line()).await?.unwrap().contains("another namespace: use --namespace") {}

    until("the newer success is shown", async || rows(world, &["ls"]).await[0].starts_with("prod/report job 0 0 done"))
        .await;

    assert_eq!(
        code(world, &["once", "--keep=7d", "--namespace=prod/", "report", "tuesday", "--", "false"]).await?.0,
        Some(1)
    );
    let said = code(world, &["show", "prod/report"]).await?.1;
    assert!(said.contains("etcdctl del -- 'prod/~session/job/report'"), "{said}");
    Ok(schedule.kill().await?)
}

#[tokio::test]
async fn revoke_says_asked_only_of_holders_that_can_hear_it() -> TestResult {
    on_etcd(async |world: &World| {
        let (inner, outer) = (open(world, "prod/").await?, open(world, "").await?);
        let deaf = inner.rwlock("index").read().await?;
        let (exit, said) = code(world, &["revoke", "--timeout=10", "prod/index"]).await?;
        assert!(exit == Some(2) && said.contains("--namespace prod/ and the name index"), "{said}");

        let hearing = outer.rwlock("prod/index").read().await?;
        let mut revoke = Running::start(tenure(world, &["revoke", "prod/index"]))?;
        assert_eq!(revoke.line().await?, format!("asked worker token {}", hearing.token()));
        soon("the request", hearing.revocation_requested()).await;
        deaf.unlock().await?;

        let (exit, said) = code(world, &["revoke", "--namespace=prod/", "index"]).await?;
        assert!(exit == Some(2) && said.contains("--namespace '' and the name prod/index"), "{said}");
        hearing.unlock().await?;
        revoke.ends_with(2).await?;
        inner.close().await?;
        Ok(outer.close().await?)
    })
    .await
}

#[tokio::test]
async fn a_user_who_may_not_read_the_namespace_sees_its_lock_but_cannot_ask() -> TestResult {
    with_role(async |world, mut root| {
        root.role_grant_permission("role", Permission::read("prod/index").with_prefix()).await?;
        let user = "--user=user:secret";
        let (_server, address) = serve(world, &[user, "prod/index"]).await?;
        let options = tenure::connect_options().with_user("root", "root");
        let session = SessionBuilder::connect_with(world.etcd.endpoints(), options).namespace("prod/").open().await?;
        let guard = session.mutex("index").lock().await?;
        is_served(&address, "/metrics", "holders{name=\"prod/index\"} 1").await;
        assert_eq!(json_of(world, &[user, "--json", "show", "prod/index"]).await?[0]["key"], guard.key());
        let (exit, said) = code(world, &[user, "revoke", "--timeout=10", "prod/index"]).await?;
        assert!(exit == Some(2) && said.contains("--namespace"), "{said}");
        Ok(session.close().await?)
    })
    .await
}

#[tokio::test]
async fn a_shell_reads_the_namespace_and_the_name_from_the_hint() -> TestResult {
    let world = &World::start().await?;
    for (namespace, name) in [("team$a/", "it's"), ("$(echo x) `id`/", "a*\\b")] {
        assert_eq!(
            code(world, &["once", "--keep=7d", "--namespace", namespace, name, "monday", "--", "true"]).await?.0,
            Some(0)
        );
        let said = code(world, &["once", "--keep=7d", &format!("{namespace}{name}"), "monday", "--", "true"]).await?.1;
        let hint = said.split_once(": use ").and_then(|(_, hint)| hint.split(';').next()).ok_or(&*said)?;
        let copied = format!("\"$0\" once {} monday --keep=7d -- false", hint.replace(" and the name", ""));
        assert!(program("sh", world, &["-c", &copied, TENURE]).output().await?.status.success(), "{copied}");
    }
    Ok(())
}

#[tokio::test]
async fn jobs_of_other_namespaces_cost_no_own_job_its_series() -> TestResult {
    let world = &World::start().await?;
    let put = async |key: &str, succeeded: u32, expires: u32| {
        let new_year = |year| format!("{year}-01-01T00:00:00Z");
        let status = json!({ "succeeded": new_year(succeeded), "expires": new_year(expires) });
        world.client().put(key, status.to_string(), None).await
    };
    put("~session/job/backup", 2020, 9999).await?;
    put("~session/job/yearly", 2020, 2022).await?;
    put("~session/job/team/listed-0", 2020, 2022).await?;
    for job in 0..120 {
        put(&format!("team/~session/job/listed-{job}"), 2021, 9999).await?;
        put(&format!("team/~session/job/former-{job}"), 2021, 2022).await?;
    }
    let (_server, address) = serve(world, &[]).await?;
    is_served(&address, "/metrics", r#"jobs_failed{prefix="team/"}"#).await;
    let page = get(&address, "/metrics").await?;
    let series = |labels: &str| page.matches(&format!("job_last_success_timestamp_seconds{{{labels}")).count();
    let names = ["backup", "yearly", "team/listed-", "team/former-"];
    assert_eq!(names.map(|name| series(&format!("name=\"{name}"))), [1, 1, 1, 100]);
    assert_eq!(series(""), 104);
    Ok(())
}

/// One round trip for each holder would take longer than the limit.
#[tokio::test]
async fn revoke_keeps_its_limit_with_many_holders_on_a_distant_etcd() -> TestResult {
    let world = &World::start().await?;
    let lock = world.session().await?.rwlock("db/schema");
    let readers = try_join_all((0..250).map(|_| lock.read())).await?;
    let detour = world.detour()?;
    detour.link.set(Mode::LateAnswers(Duration::from_millis(80)));
    let revoke = ["revoke", "db/schema", "--timeout=20s", "--dial-timeout=20s", "--endpoints", &detour.endpoint];
    let mut revoke = Running::start(tenure(world, &revoke))?;
    soon("the request", readers[0].revocation_requested()).await;
    drop(readers);
    revoke.ends_with(0).await
}

#[tokio::test]
async fn once_waits_for_the_outcome_of_a_slot_that_runs_in_another_namespace() -> TestResult {
    let world = &World::start().await?;
    let job = open(world, "prod/").await?.once("report").keep(Duration::from_hours(7 * 24));
    for (id, expected) in [("succeeds", 2), ("fails", 0)] {
        let slot = job.claim(id).await?.ok_or("it has run")?;
        until("the status has the try", async || {
            json_of(world, &["--json", "ls"]).await.unwrap().to_string().contains(id)
        })
        .await;
        let mut once = Running::start(tenure(world, &["once", "--keep=7d", "prod/report", id, "--", "true"]))?;
        until("it waits", async || world.keys("prod/report/").await.len() == 2).await;
        match id {
            "succeeds" => slot.done().await?,
            _ => slot.fail("").await,
        }
        once.ends_with(expected).await?;
    }
    Ok(())
}
