//! The command shows a job as a job, and tells of slots that are missed.

use std::process::Stdio;
use std::time::{Duration, SystemTime};

use super::cli::{code, json_of, output};
use super::fleet::{first_note, forget_all};
use super::shown::{is_served, rows, serve};
use crate::common::command::{Running, program, tenure};
use crate::common::mesh::Mesh;
use crate::common::tools::TENURE;
use crate::common::{TestResult, World, equals, get, on_etcd, today, until};
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use tenure::etcd_client::PutOptions;
use tenure::testing::Port;
use tokio_util::sync::CancellationToken;

const HOUR: Duration = Duration::from_hours(1);

async fn job(world: &World) -> Value {
    json_of(world, &["--json", "ls"]).await.expect("it runs")[0]["job"].clone()
}

async fn shown(world: &World) -> TestResult<String> {
    Ok(String::from_utf8(output(tenure(world, &["show", "report"])).await?.stdout)?)
}

#[tokio::test]
async fn a_job_is_shown_while_it_runs_and_afterwards() -> TestResult {
    on_etcd(async |world: &World| {
        let (_server, address) = serve(world, &[]).await?;
        let once = |slot, script| ["once", "--keep=7d", "--identity=one", "report", slot, "--", "sh", "-c", script];
        assert_eq!(code(world, &once("monday", "true")).await?.0, Some(0));
        assert_eq!(rows(world, &["ls"]).await, ["report job 0 0 done monday"]);
        assert_eq!(rows(world, &["ls", "other"]).await, [""; 0]);
        let succeeded = job(world).await["succeeded"].as_u64().ok_or("no time")?;
        is_served(&address, "/metrics", &format!("success_timestamp_seconds{{name=\"report\"}} {succeeded}")).await;
        is_served(&address, "/metrics", "tenure_cluster_findings 0").await;

        assert_eq!(code(world, &once("tuesday", "exit 7")).await?.0, Some(7));
        let failed = shown(world).await?;
        for line in ["job            failed tuesday", "last done      monday", "replica        one", "exit code 7"] {
            assert!(failed.contains(line), "{failed}");
        }
        assert!(code(world, &["ls"]).await?.1.contains("tuesday is not done; last try, on one: failed: exit code 7"));
        assert!(code(world, &["--json", "show", "report"]).await?.1.contains(r#""state":"failed""#));
        is_served(&address, "/metrics", "jobs_failed{name=\"report\"} 1").await;
        is_served(&address, "/api/queues", "exit code 7").await;
        let top = json_of(world, &["--json", "top", "--count=1"]).await?;
        assert_eq!(top["jobs"]["report"], job(world).await);

        let session = world.session().await?;
        let slot = session.once("report").keep(7 * 24 * HOUR).claim("tuesday").await?.ok_or("it has run")?;
        equals("it runs", json!("running"), async || job(world).await["state"].clone()).await;
        drop(slot);
        equals("it is gone", json!("interrupted"), async || job(world).await["state"].clone()).await;
        session.close().await?;
        forget_all(world).await?;
        until("the job is gone", async || get(&address, "/metrics").await.is_ok_and(|page| !page.contains("report")))
            .await;
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_slot_that_was_given_up_is_a_finding_and_its_error_is_text() -> TestResult {
    on_etcd(async |world: &World| {
        let (_server, address) = serve(world, &["rep"]).await?;
        let session = world.session().await?;
        for name in ["other", "report"] {
            let job = session.once(name).at_most_once();
            job.at([SystemTime::now()], CancellationToken::new(), async |_| Err("\x1b[2J\u{9b}H\nfull")).await?;
        }
        is_served(&address, "/metrics", "jobs_given_up{name=\"report\"} 1").await;
        is_served(&address, "/metrics", "tenure_cluster_findings 1").await;
        let escaped = r"\u{1b}[2J\u{9b}H\nfull";
        assert!(shown(world).await?.contains(escaped));
        let said = code(world, &["ls", "rep"]).await?.1;
        assert!(said.contains("was given up") && said.contains(escaped), "{said}");
        assert_eq!(job(world).await["last_try"]["error"], "\x1b[2J\u{9b}H\nfull");
        session.close().await?;
        forget_all(world).await
    })
    .await
}

#[tokio::test]
async fn a_slot_that_nobody_begins_is_overdue_until_the_status_expires() -> TestResult {
    on_etcd(async |world: &World| {
        let (_server, address) = serve(world, &[]).await?;
        let date = |time| humantime::format_rfc3339_seconds(time).to_string();
        let now = SystemTime::now();
        let status = |expires| json!({ "next": date(now - HOUR), "expires": date(expires) }).to_string();
        world.client().put("~session/job/report", status(now + HOUR), None).await?;
        is_served(&address, "/metrics", "jobs_overdue{name=\"report\"} 1").await;
        is_served(&address, "/metrics", "tenure_cluster_findings 1").await;
        assert_eq!(rows(world, &["ls"]).await, [format!("report job 0 0 overdue since {}", date(now - HOUR))]);

        world.client().put("~session/job/report", status(now), None).await?;
        is_served(&address, "/metrics", "tenure_cluster_findings 0").await;
        assert_eq!(rows(world, &["ls"]).await, [""; 0]);
        world.client().delete("~session/job/report", None).await?;
        Ok(())
    })
    .await
}

#[tokio::test]
async fn slots_that_pass_while_a_command_hangs_are_printed() -> TestResult {
    on_etcd(async |world: &World| {
        let mut command = tenure(world, &["once", "--every=200ms", "report", "--", "sh", "-c", "echo; exec sleep 100"]);
        command.stderr(Stdio::piped());
        let mut running = Running::start(command)?;
        running.line().await?;
        let said = first_note(&mut running).await?;
        assert!(said.contains("slots of a job were missed") && said.contains(", from 2"), "{said}");
        running.signal("-TERM").await?;
        running.ends_with(143).await?;
        forget_all(world).await
    })
    .await
}

/// The records stand for those that restarts of etcd have kept alive.
#[tokio::test]
async fn short_runs_delete_all_records_that_are_overdue() -> TestResult {
    on_etcd(async |world: &World| {
        let overdue = async |slot| {
            let lease = world.client().lease_grant(3_600, None).await?.id();
            let value = r#"{"identity":"older","token":1,"at":1,"expires":"2021-01-01T00:00:00Z"}"#;
            let options = PutOptions::new().with_lease(lease);
            world.client().put(format!("~session/once/report/old-{slot}"), value, Some(options)).await
        };
        try_join_all((0..100).map(overdue)).await?;
        let mut runs = 0;
        equals("overdue records", 0, async || {
            runs += 1;
            code(world, &["once", "--keep=7d", "report", &runs.to_string(), "--", "true"]).await.expect("it runs");
            world.keys("~session/once/report/old-").await.len()
        })
        .await;
        forget_all(world).await
    })
    .await
}

/// The record stands for one whose lease etcd has just extended.
#[tokio::test]
async fn a_slot_whose_time_is_over_runs_again_without_a_warning() -> TestResult {
    on_etcd(async |world: &World| {
        let options = PutOptions::new().with_lease(world.client().lease_grant(3_600, None).await?.id());
        let value =
            r#"{"identity":"other","token":1,"at":1,"kept":{"until":"2021-01-01T00:00:00Z","lease":1,"term":1}}"#;
        world.client().put("~session/once/report/daily", value, Some(options)).await?;
        let ended = output(tenure(world, &["once", "--keep=7d", "--quiet", "report", "daily", "--", "false"])).await?;
        let said = String::from_utf8(ended.stderr)?;
        assert!(ended.status.code() == Some(1) && said.is_empty(), "{said}");
        forget_all(world).await
    })
    .await
}

/// The alert for a job in a crontab is on the age of this metric.
#[tokio::test]
async fn the_last_success_stays_a_metric_for_more_than_a_year() -> TestResult {
    on_etcd(async |world: &World| {
        let (_server, address) = serve(world, &[]).await?;
        // A name that is used only once does not stay that long.
        for (slot, keep, days) in [("november", "--keep=1h", 40), ("december", "--keep=1s", 400)] {
            assert_eq!(code(world, &["once", keep, "report", slot, "--", "true"]).await?.0, Some(0));
            let status = world.client().get("~session/job/report", None).await?.take_kvs().pop().ok_or("no status")?;
            assert_eq!(world.client().lease_time_to_live(status.lease(), None).await?.granted_ttl(), days * 24 * 3_600);
        }
        until("the status has expired", async || rows(world, &["ls"]).await.is_empty()).await;
        is_served(&address, "/metrics", "tenure_cluster_names 0").await;
        assert!(get(&address, "/metrics").await?.contains("success_timestamp_seconds{name=\"report\"} 1"));
        forget_all(world).await
    })
    .await
}

#[tokio::test]
async fn idle_jobs_take_no_series_from_locks() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let status = json!({ "succeeded": "2021-01-01T00:00:00Z", "expires": "9999-01-01T00:00:00Z" }).to_string();
        let options = PutOptions::new().with_lease(session.lease_id());
        let idle =
            async |job| world.client().put(format!("~session/job/idle-{job}"), &*status, Some(options.clone())).await;
        try_join_all((0..100).map(idle)).await?;
        let _guard = session.mutex("name").lock().await?;
        let (_server, address) = serve(world, &[]).await?;
        is_served(&address, "/metrics", "tenure_cluster_names 101").await;
        let page = get(&address, "/metrics").await?;
        let holders: Vec<_> = page.lines().filter_map(|line| line.strip_prefix("tenure_cluster_holders")).collect();
        assert_eq!(holders, ["{name=\"name\"} 1.0"]);
        assert_eq!(page.matches("success_timestamp_seconds{name=").count(), 100);
        Ok(session.close().await?)
    })
    .await
}

/// Such lines stand in crontabs, and cron mails all output.
#[tokio::test]
async fn a_quiet_job_keeps_its_slot_for_a_month_and_prints_nothing() -> TestResult {
    on_etcd(async |world: &World| {
        let mut once = tenure(world, &["once", "--quiet", "--keep=1M", "report", "monday", "--", "true"]);
        once.env("ETCDCTL_CA_FILE", "ca.pem");
        let ended = output(once).await?;
        assert_eq!((ended.status.code(), &*String::from_utf8(ended.stderr)?), (Some(0), ""));
        let record =
            world.client().get("~session/once/report/monday", None).await?.take_kvs().pop().ok_or("no record")?;
        assert_eq!(world.client().lease_time_to_live(record.lease(), None).await?.granted_ttl() / (24 * 3_600), 30);
        forget_all(world).await
    })
    .await
}

/// Calls the slot twice, with `flags`. Returns the standard error of the run and of the skip.
async fn run_and_skip(world: &World, flags: &[&str], slot: &str) -> TestResult<Vec<String>> {
    let mut said = Vec::new();
    for printed in [format!("{slot}\n"), String::new()] {
        let ended = output(tenure(
            world,
            &[&["once", "--quiet"], flags, &["report", slot, "--", "printenv", "TENURE_SLOT"]].concat(),
        ))
        .await?;
        assert_eq!(ended.status.code(), Some(0), "{ended:?}");
        assert_eq!(String::from_utf8(ended.stdout)?, printed);
        said.push(String::from_utf8(ended.stderr)?);
    }
    let record = format!("~session/once/report/{}", slot.replace('%', "%25"));
    assert!(world.keys(&record).await.contains(&record));
    Ok(said)
}

/// Returns what the command says. Nobody listens at its endpoint, so it would return 69 after any request.
async fn refusal(world: &World, flags: &[&str], slot: &str) -> TestResult<String> {
    let nobody = Port::reserve()?;
    let endpoints = format!("--endpoints={}", nobody.address);
    let ended =
        output(tenure(world, &[&["once", &endpoints], flags, &["report", slot, "--", "echo"]].concat())).await?;
    assert_eq!((ended.status.code(), &*ended.stdout), (Some(2), &b""[..]), "{ended:?}");
    Ok(String::from_utf8(ended.stderr)?)
}

/// A pod's `args` and systemd's `ExecStart` pass through no shell, so such a slot is the same each night.
#[tokio::test]
async fn a_slot_that_nobody_has_expanded_is_refused_also_with_keep() -> TestResult {
    on_etcd(async |world: &World| {
        for slot in ["$(date -u +%F)", "${DAY}", "$DAY", "5$-$_day", "`date`", "night-{{ ds }}", "$ENV-2026-11-27"] {
            for flags in [&["--quiet"][..], &["--keep=7d", "--again"]] {
                let said = refusal(world, flags, slot).await?;
                assert_eq!(said.lines().count(), 1, "{slot}: {said}");
                assert!([slot, "unexpanded", "--keep", "sh -c"].iter().all(|part| said.contains(part)), "{said}");
            }
        }

        let slot = r#"$(date "+\%F")"#;
        let event: Value = serde_json::from_str(&refusal(world, &["--json"], slot).await?)?;
        assert!(event["message"].as_str().is_some_and(|message| message.contains(slot)), "{event}");
        Ok(())
    })
    .await
}

/// Each would pass its first test, and then be skipped.
#[tokio::test]
async fn a_slot_without_a_date_needs_keep() -> TestResult {
    on_etcd(async |world: &World| {
        for slot in ["report-", "03", "nightly", "+%F)"] {
            for flags in [&["--quiet"][..], &["--again"], &["--at-most-once", "--try"]] {
                let said = refusal(world, flags, slot).await?;
                assert!(said.contains(&format!("{slot:?}")) && said.contains("--keep"), "{said}");
            }
        }
        assert!(refusal(world, &["--keep=7d"], "").await?.contains("the slot is empty"));
        for slot in [today(), &format!("{}T03:00:00Z", today()), &format!("{}_3", today())] {
            assert_eq!(run_and_skip(world, &[], slot).await?, ["", ""], "{slot}");
        }
        forget_all(world).await
    })
    .await
}

#[tokio::test]
async fn an_old_date_is_refused_unless_it_has_a_record_or_is_run_again() -> TestResult {
    on_etcd(async |world: &World| {
        let once = async |flags: &[&str]| {
            let arguments = [&["once", "--quiet"], flags, &["report", "2021-06-30", "--", "echo", "ran"]].concat();
            let ended = output(tenure(world, &arguments)).await?;
            TestResult::Ok((ended.status.code(), String::from_utf8([ended.stdout, ended.stderr].concat())?))
        };
        let (code, said) = once(&[]).await?;
        assert!(code == Some(2) && said.contains("may have run already") && said.contains("--again"), "{said}");
        assert_eq!(once(&["--again"]).await?, (Some(0), "ran\n".to_owned()));
        assert_eq!(once(&[]).await?, (Some(0), String::new()));
        forget_all(world).await
    })
    .await
}

#[tokio::test]
async fn the_line_that_the_refusal_advises_makes_the_date_the_slot() -> TestResult {
    on_etcd(async |world: &World| {
        let (_, warning) = code(world, &["once", "--quiet", "report", "$DAY", "--", "true"]).await?;
        let (advice, line) = warning.rsplit_once(": ").ok_or("no advice")?;
        assert!(advice.contains("whose time is in UTC"), "under a local timer, summer time costs a night: {advice}");
        assert!(!line.contains('%'), "systemd and cron would change {line}");
        let line = line.replace("CMD", "printenv TENURE_SLOT").replace("tenure", &format!("\"{TENURE}\""));
        let slot = String::from_utf8(output(program("sh", world, &["-c", &line])).await?.stdout)?;
        assert!(humantime::parse_rfc3339(&format!("{}T00:00:00Z", slot.trim())).is_ok(), "{slot}");
        forget_all(world).await
    })
    .await
}

#[tokio::test]
async fn with_keep_any_ordinary_slot_runs_once() -> TestResult {
    on_etcd(async |world: &World| {
        for slot in ["2026-11-27", "2026-11-27T03:00:00Z", "monday", "v1.2", "50%", "$5 (US$)", "it`s", "{a:{b}}"] {
            assert_eq!(run_and_skip(world, &["--keep=7d"], slot).await?, ["", ""], "{slot}");
        }
        forget_all(world).await
    })
    .await
}

#[tokio::test]
async fn lists_read_no_records_of_jobs() -> TestResult {
    let world = World::start().await?;
    let proxy = Mesh::start(&world.etcd.endpoints()[0]).await?;
    let endpoints = format!("--endpoints={}", proxy.endpoint);
    let was_read = |key: &str| {
        proxy
            .ranges()
            .iter()
            .any(|read| *read.start <= *key.as_bytes() && (*key.as_bytes() < *read.end || read.end == [0]))
    };
    assert_eq!(code(&world, &[&endpoints, "show", "report"]).await?.0, Some(0));
    assert!(was_read("~session/job/report") && !was_read("~session/job/report-2"));
    assert_eq!(code(&world, &[&endpoints, "ls"]).await?.0, Some(0));
    assert!(!was_read("~session/once/report/monday") && !was_read("~session/try/report/monday/1"));
    Ok(())
}
