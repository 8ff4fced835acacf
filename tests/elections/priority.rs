//! The candidate with the highest priority gets to lead, and leaders change seldom.

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::common::etcdctl::Etcdctl;
use crate::common::log::{Log, listen_beside_other_tests};
use crate::common::{TestResult, World, equals, on_both, on_etcd, on_fake, until};
use futures_util::FutureExt as _;
use tenure::testing::FakeEtcd;
use tenure::{Election, Leadership};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

const TTL: Duration = Duration::from_secs(10);
const BRIEF: Duration = Duration::from_millis(50);

/// Replicas that run until this is dropped.
#[derive(Default)]
struct Fleet {
    replicas: JoinSet<tenure::Result<()>>,
    terms: Arc<Mutex<Vec<&'static str>>>,
}

impl Fleet {
    /// Returns when the replica is a candidate.
    async fn start(&mut self, name: &'static str, election: &Election) {
        self.start_until(name, election, CancellationToken::new()).await;
    }

    async fn start_until(&mut self, name: &'static str, election: &Election, shutdown: CancellationToken) {
        let terms = self.terms.clone();
        self.replicas.spawn(election.clone().run(name, shutdown, move |_| {
            terms.lock().unwrap().push(name);
            pending()
        }));
        let stands = async || election.candidates().await.unwrap().iter().any(|one| one.value() == name.as_bytes());
        until("it is a candidate", stands).await;
    }

    fn terms(&self) -> Vec<&'static str> {
        self.terms.lock().unwrap().clone()
    }
}

async fn election(world: &World) -> tenure::Result<Election> {
    Ok(world.session().await?.election("e").min_term(BRIEF))
}

/// All sessions of a test have the same identity, so that cannot tell the successor.
#[tokio::test]
async fn the_best_candidate_leads_next_with_nobody_in_between() -> TestResult {
    on_both(async |world: &World| {
        let (mut fleet, first) = (Fleet::default(), election(world).await?.campaign("first").await?);
        for (name, priority) in [("oldest", 0), ("plain", 0), ("better", 5), ("best", 10), ("as good", 10)] {
            fleet.start(name, &election(world).await?.priority(priority)).await;
        }
        equals("priorities", 3, async || world.keys("~session/priority/e/").await.len()).await;
        first.resign().await?;
        equals("terms", vec!["oldest", "best"], async || fleet.terms()).await;
        equals("candidates", 5, async || world.keys("e/").await.len()).await;
        Ok(())
    })
    .await
}

#[tokio::test]
async fn the_term_goes_on_while_a_go_client_is_in_between() -> TestResult {
    on_etcd(async |world: &World| {
        let (mut fleet, log) = (Fleet::default(), Log::default());
        let _logging = tracing::subscriber::set_default(tracing_subscriber::fmt().with_writer(log.clone()).finish());
        let standby = world.etcd.session(TTL).await?.election("e").min_term(BRIEF);
        fleet.start("standby", &standby).await;
        let go = Etcdctl::run(world, &["elect", "e", "go"])?;
        equals("candidates", 2, async || world.keys("e/").await.len()).await;
        fleet.start("main", &election(world).await?.priority(1)).await;
        until("it has tried", async || String::from_utf8_lossy(&log.0.lock().unwrap()).contains("cannot hand over"))
            .await;
        assert!(standby.term().is_some_and(|term| !term.ending().is_cancelled()));

        drop(go);
        world.client().lease_revoke(standby.candidates().await?[1].lease()).await?;
        equals("terms", vec!["standby", "main"], async || fleet.terms()).await;
        Ok(())
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn a_term_has_its_minimum_and_its_grace_and_equals_never_take_over() -> TestResult {
    let (etcd, mut fleet) = (FakeEtcd::new(), Fleet::default());
    fleet.start("standby", &etcd.session(TTL).await?.election("e").grace(TTL)).await;
    for name in ["main", "equal"] {
        fleet.start(name, &etcd.session(TTL).await?.election("e").priority(1).min_term(BRIEF)).await;
    }
    sleep(4 * TTL - TTL / 10).await;
    assert_eq!(fleet.terms(), ["standby"]);
    sleep(TTL / 5).await;
    assert_eq!(fleet.terms(), ["standby", "main"]);
    let revision = etcd.revision();
    sleep(60 * TTL).await;
    assert_eq!(etcd.revision(), revision);
    Ok(())
}

/// Its keys stay until its lease expires, and nobody would lead for that long.
#[tokio::test(start_paused = true)]
async fn a_candidate_that_has_crashed_is_not_handed_over_to() -> TestResult {
    let (etcd, mut fleet) = (FakeEtcd::new(), Fleet::default());
    let (standby, main) = (etcd.session(TTL).await?.election("e"), etcd.session(60 * TTL).await?);
    fleet.start("standby", &standby).await;
    fleet.start("main", &main.election("e").priority(1).min_term(BRIEF)).await;
    sleep(TTL).await;
    etcd.disconnect(&main);
    sleep(10 * TTL).await;
    assert!(standby.term().is_some() && fleet.terms() == ["standby"]);
    etcd.reconnect(&main);
    equals("terms", vec!["standby", "main"], async || fleet.terms()).await;
    Ok(())
}

/// The preferred replica is well and cut off in turns, ten times.
#[tokio::test(start_paused = true)]
async fn alternating_health_changes_the_leader_a_few_times_only() -> TestResult {
    for (well, changes) in [(TTL, 0), (5 * TTL, 2)] {
        let (etcd, mut fleet) = (FakeEtcd::new(), Fleet::default());
        let main = etcd.session(TTL).await?;
        fleet.start("standby", &etcd.session(TTL).await?.election("e")).await;
        fleet.start("main", &main.election("e").priority(1)).await;
        for _ in 0..10 {
            sleep(well).await;
            etcd.disconnect(&main);
            sleep(2 * TTL).await;
            etcd.reconnect(&main);
        }
        assert_eq!(fleet.terms().len() - 1, changes, "well for {well:?}");
        sleep(8 * TTL).await;
        assert_eq!(fleet.terms().last(), Some(&"main"));
    }
    Ok(())
}

#[tokio::test]
async fn each_loss_of_the_preferred_leader_costs_two_changes_and_it_returns_later_each_time() -> TestResult {
    on_both(async |world: &World| {
        let (mut fleet, main, begun) = (Fleet::default(), election(world).await?.priority(2), Instant::now());
        fleet.start("main", &main).await;
        for name in ["standby", "equal"] {
            fleet.start(name, &election(world).await?.priority(1)).await;
        }
        for losses in 1..=3 {
            equals("candidates", 3, async || world.keys("e/").await.len()).await;
            world.client().lease_revoke(main.term().ok_or("it does not lead")?.lease()).await?;
            equals("changes", 2 * losses, async || fleet.terms().len() - 1).await;
            assert_eq!(fleet.terms().last(), Some(&"main"));
        }
        // On a busy machine, a real term can be long enough to count as a good one.
        assert!(!world.is_fake() || begun.elapsed() >= (2 + 4 + 8) * BRIEF);
        Ok(())
    })
    .await
}

/// No probation and no minimum term is over in this test.
#[test]
fn a_leader_that_gives_up_in_order_passes_the_canary_over() -> TestResult {
    on_fake(pass_the_canary_over)
}

async fn pass_the_canary_over(world: &World) -> TestResult {
    let mut fleet = Fleet::default();
    let shutdown = CancellationToken::new();
    let ranked = async |priority| world.session().await.map(|session| session.election("e").priority(priority));
    let ranks = async || world.keys("~session/rank/e/").await.len();
    let best = ranked(10).await?;
    fleet.start_until("first", &ranked(10).await?, shutdown.clone()).await;
    fleet.start("canary", &ranked(0).await?).await;
    fleet.start("good", &ranked(5).await?).await;
    fleet.start("best", &best).await;
    equals("ranks", 3, ranks).await;
    shutdown.cancel();
    equals("terms", vec!["first", "best"], async || fleet.terms()).await;

    fleet.start("last", &ranked(7).await?).await;
    equals("ranks", 3, ranks).await;
    assert!(best.step_down().await?);
    equals("terms", vec!["first", "best", "last"], async || fleet.terms()).await;
    Ok(())
}

/// A leader has 2 s to choose its successor. On an overloaded machine, it rightly resigns without, and logs that.
#[tokio::test]
#[ignore = "measures time"]
async fn a_leader_chooses_its_successor_in_time_on_a_real_etcd() -> TestResult {
    listen_beside_other_tests();
    let _logging = tracing::subscriber::set_default(tracing_subscriber::fmt().with_test_writer().finish());
    on_etcd(pass_the_canary_over).await
}

#[tokio::test(start_paused = true)]
async fn a_leader_waits_two_seconds_at_most_for_a_best_candidate_that_has_crashed() -> TestResult {
    let etcd = FakeEtcd::new();
    let mut fleet = Fleet::default();
    let first = etcd.session(6 * TTL).await?.election("e").priority(10);
    let best = etcd.session(6 * TTL).await?;
    fleet.start("first", &first).await;
    fleet.start("canary", &etcd.session(TTL).await?.election("e")).await;
    fleet.start("best", &best.election("e").priority(10)).await;
    sleep(BRIEF).await;
    etcd.disconnect(&best);
    let begun = Instant::now();
    assert!(first.step_down().await?);
    assert!((Duration::from_secs(2)..Duration::from_secs(2) + BRIEF).contains(&begun.elapsed()));
    equals("terms", vec!["first", "canary"], async || fleet.terms()).await;
    Ok(())
}

#[derive(Clone, Copy, Debug)]
enum Failing {
    StepsDown,
    /// A health check steps down, and the work of `try_run` then returns an error.
    FailsAtEnding,
    Returns,
    /// The process ends with an error, and is started again.
    Restarts,
    /// The same, after the work has begun the shutdown of its service.
    ShutsDown,
    /// The same, and it cleans up in between.
    ShutsDownSlowly,
    /// The work of `try_run` returns `Ok`, since its input has closed.
    Finishes,
    /// A spawned task begins the shutdown. The work then returns this result, or hangs.
    TaskShutsDown(Option<Result<(), ()>>),
}

async fn keep_failing(election: Election, failing: Failing, after: Duration) -> tenure::Result<()> {
    let work = async |_| {
        sleep(after).await;
        if matches!(failing, Failing::StepsDown) {
            let _ = election.step_down().await;
        }
    };
    loop {
        let shutdown = CancellationToken::new();
        match failing {
            Failing::StepsDown | Failing::Returns => election.clone().run("", shutdown, work).await?,
            Failing::FailsAtEnding => {
                let fail = async |term: Arc<Leadership>| {
                    let checked = election.clone();
                    tokio::spawn(async move {
                        sleep(after).await;
                        checked.step_down().await
                    });
                    term.ending().cancelled().await;
                    Err::<(), ()>(())
                };
                let _ = election.clone().grace(BRIEF).try_run("", shutdown, fail).await?;
            }
            Failing::Finishes => {
                let _ = election.clone().try_run("", shutdown, |_| sleep(after).unit_error()).await?;
            }
            Failing::TaskShutsDown(result) => {
                let fail = async |_| {
                    let shutdown = shutdown.clone();
                    tokio::spawn(sleep(after).map(move |()| shutdown.cancel())).await.unwrap();
                    let Some(result) = result else { return pending().await };
                    result
                };
                let _ = election.clone().grace(BRIEF).try_run("", shutdown.clone(), fail).await?;
            }
            Failing::Restarts | Failing::ShutsDown | Failing::ShutsDownSlowly => {
                let fail = async |_| {
                    sleep(after).await;
                    if !matches!(failing, Failing::Restarts) {
                        shutdown.cancel();
                    }
                    if matches!(failing, Failing::ShutsDownSlowly) {
                        sleep(BRIEF).await;
                    }
                    Err::<(), ()>(())
                };
                let ended = election.clone().grace(TTL).try_run("", shutdown.clone(), fail).await?;
                assert!(ended.is_err());
            }
        }
    }
}

/// Their database is away.
#[tokio::test(start_paused = true)]
async fn preferred_replicas_that_keep_failing_let_the_standby_lead() -> TestResult {
    for failing in [
        Failing::StepsDown,
        Failing::FailsAtEnding,
        Failing::Returns,
        Failing::Restarts,
        Failing::ShutsDown,
        Failing::ShutsDownSlowly,
        Failing::Finishes,
        Failing::TaskShutsDown(Some(Err(()))),
        Failing::TaskShutsDown(Some(Ok(()))),
        Failing::TaskShutsDown(None),
    ] {
        for after in [TTL / 10, 3 * TTL / 2, 25 * TTL] {
            let (etcd, mut fleet) = (FakeEtcd::new(), Fleet::default());
            for _ in 0..2 {
                fleet.replicas.spawn(keep_failing(etcd.session(TTL).await?.election("e").priority(10), failing, after));
                sleep(BRIEF).await;
            }
            fleet.start("standby", &etcd.session(TTL).await?.election("e")).await;
            sleep(3 * after + TTL / 10).await;
            assert_eq!(fleet.terms(), ["standby"], "{failing:?} after {after:?}");
        }
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_leader_chooses_its_successor_again_after_a_long_term() -> TestResult {
    for (term, next) in [(TTL, "canary"), (31 * TTL, "best")] {
        let (etcd, mut fleet) = (FakeEtcd::new(), Fleet::default());
        let first = etcd.session(TTL).await?.election("e").priority(10);
        fleet.start("first", &first).await;
        assert!(first.step_down().await?);
        until("it leads again", async || first.term().is_some()).await;
        for (name, priority) in [("canary", 0), ("best", 10)] {
            fleet.start(name, &etcd.session(TTL).await?.election("e").priority(priority)).await;
        }
        sleep(term).await;
        assert!(first.step_down().await?);
        equals("terms", vec!["first", "first", next], async || fleet.terms()).await;
    }
    Ok(())
}

/// The work answers the shutdown with an error, or hears the signal itself.
#[tokio::test(start_paused = true)]
async fn a_try_run_that_ends_for_a_deployment_passes_the_standby_over_only_after_a_long_term() -> TestResult {
    let terms = |result| [(result, 29 * TTL, "standby"), (result, 31 * TTL, "best")];
    for (result, term, next) in [Err("interrupted"), Ok(())].into_iter().flat_map(terms) {
        let (etcd, mut fleet, signal) = (FakeEtcd::new(), Fleet::default(), CancellationToken::new());
        let shutdown = if result.is_err() { signal.clone() } else { CancellationToken::new() };
        let first = etcd.session(TTL).await?.election("e").priority(10).grace(TTL);
        let heard = signal.clone();
        tokio::spawn(
            first.clone().try_run("", shutdown, move |_| heard.clone().cancelled_owned().map(move |()| result)),
        );
        until("it leads", async || first.term().is_some()).await;
        for (name, priority) in [("standby", 0), ("best", 10)] {
            fleet.start(name, &etcd.session(TTL).await?.election("e").priority(priority)).await;
        }
        sleep(term).await;
        signal.cancel();
        equals("terms", vec![next], async || fleet.terms()).await;
    }
    Ok(())
}
