//! What errors and logs say leads their reader to a right program.

use std::error::Error as _;
use std::time::Duration;

use crate::cli::output;
use crate::common::command::tenure;
use crate::common::log::Log;
use crate::common::mesh::{Mesh, Requests, Sickness, Symptom};
use crate::common::{TestResult, on_etcd, soon, until};
use crate::permissions::with_role;
use tenure::etcd_client::{self, Client, RoleRevokePermissionOptions};
use tenure::testing::{Etcd, FakeEtcd, Port};
use tenure::{Error, Session, SessionBuilder, Viewer};
use tokio::time::sleep;

const TWICE: &str = "begins with its namespace";

fn listen() -> (Log, tracing::subscriber::DefaultGuard) {
    let log = Log::default();
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(log.clone()).finish();
    (log, tracing::subscriber::set_default(subscriber))
}

fn lines(log: &Log, words: &str) -> Vec<String> {
    let text = log.0.lock().unwrap();
    String::from_utf8_lossy(&text).lines().filter(|line| line.contains(words)).map(str::to_owned).collect()
}

/// The error of a user whose role covers only `name/`.
async fn denial() -> TestResult<Error> {
    let mut denial = None;
    with_role(async |world, mut root| {
        let prefix = RoleRevokePermissionOptions::new().with_prefix();
        root.role_revoke_permission("role", "~session/", Some(prefix)).await?;
        let options = tenure::connect_options().with_user("user", "secret");
        denial = Session::connect_with(world.etcd.endpoints(), options).await.err();
        Ok(())
    })
    .await?;
    Ok(denial.ok_or("the session has opened")?)
}

/// With the prefix in both, a replica leads beside those that have no namespace yet.
#[tokio::test]
async fn the_advice_to_set_a_namespace_says_to_shorten_the_names() -> TestResult {
    let text = denial().await?.to_string();
    assert!(text.contains("`namespace`") && text.contains("remove that prefix from your names"), "{text}");
    Ok(())
}

#[tokio::test]
async fn a_name_that_begins_with_its_namespace_gets_one_warning_and_keeps_its_key() -> TestResult {
    let (log, _listening) = listen();
    on_etcd(async |world| {
        let open = |namespace| SessionBuilder::connect(world.etcd.endpoints()).namespace(namespace).open();
        for (namespace, name) in [("", "a"), ("/a/", "leader"), ("a/", "a"), ("a/", "ab/c")] {
            open(namespace).await?.mutex(name).lock().await?.unlock().await?;
        }
        assert_eq!(lines(&log, TWICE), [""; 0]);

        let session = open("/myapp/").await?;
        for name in ["/myapp/leader", "/myapp/leader", "/myapp/other"] {
            let term = session.election(name).campaign("").await?;
            assert!(term.key().starts_with(&format!("/myapp/{name}/")));
            term.resign().await?;
        }
        open("lock/").await?.lock_all(["a", "lock/a"]).await?.unlock().await?;
        open("group/").await?.group("group/a").members().await?;
        open("pool/").await?.numbers("pool/a", 2).take().await.map(drop)?;
        drop(open("job/").await?.once("job/a"));
        open("key/").await?.register("key/a", "").await?.withdraw().await?;
        Viewer::new(world.client()).namespace("view/").leader("view/a").await?;
        let warnings = lines(&log, TWICE);
        assert_eq!(warnings.len(), 7, "{warnings:#?}");
        assert!(warnings[0].contains("/myapp//myapp/leader"), "{warnings:#?}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn the_command_warns_of_a_name_that_begins_with_its_namespace() -> TestResult {
    on_etcd(async |world| {
        let args = ["elect", "--namespace=/myapp/", "/myapp/leader", "new", "--", "true"];
        let ended = output(tenure(world, &args)).await?;
        let said = String::from_utf8(ended.stderr)?;
        assert!(ended.status.success() && said.matches(TWICE).count() == 1, "{said}");
        Ok(())
    })
    .await
}

/// `etcdctl` pads the id with zeros, and `tenure show` does not.
#[tokio::test]
async fn the_log_has_a_lease_in_hex_and_in_decimal() -> TestResult {
    let (log, _listening) = listen();
    on_etcd(async |world| {
        let holder = world.session().await?;
        let waiter = Session::connect(world.etcd.endpoints()).await?;
        let guard = holder.mutex("name").lock().await?;
        let mut ticket = waiter.mutex("name").enqueue().await?;
        let lost = waiter.lease_id();
        world.client().lease_revoke(lost).await?;
        until("it has a new lease", async || waiter.lease_id() != lost).await;
        guard.unlock().await?;
        let guard = soon("it queues again", ticket.granted()).await?;
        let line = lines(&log, "taken again").concat();
        for (field, id) in [("lost", lost), ("lease", guard.lease())] {
            assert!(line.contains(&format!("{field}={id} ")), "{line}");
            assert!(line.contains(&format!("{field}_hex={id:016x}")), "{line}");
        }
        Ok(guard.unlock().await?)
    })
    .await
}

#[tokio::test]
async fn an_error_with_its_causes_has_our_explanation_once() -> TestResult {
    // This comes first, because it counts the runtime's tasks. Those of a refused connection end a moment later.
    let denied = denial().await?;
    let port = Port::reserve()?;
    let refused = Session::connect(port.address.to_string()).await.unwrap_err();
    for (error, reason) in [(refused, "connection refused"), (denied, "keeps keys of its own")] {
        assert!(error.to_string().contains(reason), "{error}");
        assert!(error.source().is_some_and(|cause| cause.is::<etcd_client::Error>()), "{error:?}");
        let text = format!("{:#}", anyhow::Error::from(error)).to_lowercase();
        assert_eq!(text.matches(reason).count(), 1, "{text}");
    }

    // Here no error of ours stands in front.
    let mut client: Client = tenure::connect_client(port.address.to_string(), || Ok(tenure::connect_options())).await?;
    let text = client.get("key", None).await.unwrap_err().to_string();
    assert!(text.contains("connection refused"), "{text}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_long_outage_logs_its_beginning_its_cause_and_its_end() -> TestResult {
    let (log, _listening) = listen();
    let etcd = FakeEtcd::new();
    let session = etcd.session(Duration::from_secs(10)).await?;
    let lost = session.lease_id();
    etcd.kill();
    sleep(Duration::from_mins(10)).await;
    etcd.restart();
    until("the end is logged", async || !lines(&log, "has a new lease").is_empty()).await;
    let warnings = lines(&log, "WARN");
    let [failing, loss, cause] = &warnings[..] else { panic!("{warnings:#?}") };
    assert!(failing.contains("renewals are failing") && cause.contains("no new lease yet"), "{warnings:#?}");
    assert!(loss.contains(&format!("{lost:x}")), "{loss}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_close_during_a_release_causes_no_warning() -> TestResult {
    let (log, _listening) = listen();
    let etcd = FakeEtcd::new();
    let session = etcd.session(Duration::from_secs(10)).await?;
    etcd.latency(Duration::from_millis(10));
    let closing = session.clone();
    let close = session.mutex("name").with(async |_| Some(tokio::spawn(async move { closing.close().await }))).await?;
    close.ok_or("the work has run")?.await??;
    assert_eq!(lines(&log, "WARN"), [""; 0]);
    Ok(())
}

#[tokio::test]
#[ignore = "long"]
async fn a_slow_member_is_not_taken_for_an_expired_lease_or_for_a_proxy() -> TestResult {
    let (log, _listening) = listen();
    let etcd = Etcd::start().await?;
    let member = Mesh::start(&etcd.endpoints()[0]).await?;
    member.advertise(std::slice::from_ref(&member.endpoint));
    // A stream is given up before jeopardy, as with a long TTL and the default limit.
    let options = tenure::connect_options().with_timeout(Duration::from_millis(1_500));
    let session = SessionBuilder::connect_with(&member.endpoint, options).ttl(Duration::from_secs(6)).open().await?;
    let silence = |kind| member.suffer(Sickness { kinds: vec![kind], symptom: Symptom::Silence });
    session.mutex("name").with(async |_| silence(Requests::Writes)).await?;
    assert_eq!(lines(&log, "has not confirmed a release").len(), 1);
    assert_eq!(lines(&log, "not renewed"), [""; 0]);
    silence(Requests::Renewals);
    until("it warns", async || !lines(&log, "renewals are failing").is_empty()).await;
    assert_eq!(lines(&log, "grpc-proxy"), [""; 0]);
    Ok(())
}
