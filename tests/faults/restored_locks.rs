//! etcd's history is rewound: an operator restores an older snapshot, or deletes the data. Nothing that was known
//! before is true any more: holds are lost, whoever waits queues again, and observers say what is true now.

use std::assert_matches;
use std::time::Duration;

use crate::common::log::Log;
use crate::common::proxy::Mode;
use crate::common::rewind::{Cluster, Snapshot, assert_wiped, wipe};
use crate::common::{LONG, TestResult, World, on_etcd, short, soon, until};
use tenure::etcd_client::{Client, PutOptions};
use tenure::testing::FakeEtcd;
use tenure::{Error, Guard, Health, Loss, Observation, Observations, Registration, Session};
use tokio::time::{sleep, timeout};
use tokio_stream::StreamExt;

/// Writes that have nothing to do with the crate.
async fn put(client: &mut Client, count: usize) -> TestResult {
    for n in 0..count {
        client.put("other", n.to_string(), None).await?;
    }
    Ok(())
}

async fn stands(world: &World, guard: &Guard) -> TestResult {
    guard.verify().await?;
    let found = world.client().get(guard.key(), None).await?;
    assert_eq!(found.kvs()[0].create_revision(), i64::from(guard.token()));
    Ok(())
}

/// Public report: <https://github.com/etcd-io/etcd/issues/14303>. The snapshot has the holder's key and not the
/// waiter's.
#[tokio::test]
async fn a_waiter_whose_key_a_restore_took_does_not_hold_without_it() -> TestResult {
    on_etcd(async |world: &World| {
        let (one, other) = (world.session().await?, world.session().await?);
        let holder = one.mutex("r").lock().await?;
        let snapshot = Snapshot::save(&world.etcd).await?;
        put(&mut world.client(), 300).await?;
        let mut waiter = other.mutex("r").enqueue().await?;
        snapshot.restore(&world.etcd, Cluster::Same).await?;

        // Lost by now, if its session has heard of a later revision than the snapshot's.
        let _ = holder.unlock().await;
        let next = soon("the waiter queues again", waiter.granted()).await?;
        stands(world, &next).await?;
        next.unlock().await?;
        Ok(())
    })
    .await
}

/// What was released since the snapshot stands in the way again, until its session gives up the lease.
async fn a_restore_ends_holds_and_keeps_nobody_waiting(cluster: Cluster) -> TestResult {
    on_etcd(async |world: &World| {
        let (one, other) = (world.session().await?, world.session().await?);
        let (holder, released) = (one.mutex("held").lock().await?, one.mutex("released").lock().await?);
        let snapshot = Snapshot::save(&world.etcd).await?;
        released.unlock().await?;
        let late = other.mutex("late").lock().await?;
        snapshot.restore(&world.etcd, cluster).await?;

        assert_eq!(soon("the hold is lost", holder.lost()).await, Loss::Rewound);
        assert_eq!(soon("the late hold is lost", late.lost()).await, Loss::Rewound);
        drop((holder, late));
        for name in ["held", "released", "late"] {
            let next = soon("it is free", other.mutex(name).lock()).await?;
            stands(world, &next).await?;
            next.unlock().await?;
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_restore_ends_holds() -> TestResult {
    a_restore_ends_holds_and_keeps_nobody_waiting(Cluster::Same).await
}

#[tokio::test]
async fn a_restore_as_another_cluster_ends_holds() -> TestResult {
    a_restore_ends_holds_and_keeps_nobody_waiting(Cluster::Other).await
}

async fn next(seen: &mut Observations) -> TestResult<Observation> {
    Ok(soon("an observation", seen.next()).await.ok_or("the stream ended")??)
}

/// The next observation that shows this leader.
async fn leads(seen: &mut Observations, value: &str) -> TestResult {
    while !matches!(next(seen).await?, Observation::Leader(leader) if leader.value() == value.as_bytes()) {}
    Ok(())
}

/// The data are deleted, as `docker compose down -v` does.
#[tokio::test]
async fn all_start_afresh_when_the_data_are_deleted() -> TestResult {
    on_etcd(async |world: &World| {
        let (one, other, third) = (world.session().await?, world.session().await?, world.session().await?);
        put(&mut world.client(), 300).await?;
        let term = one.election("office").campaign("first").await?;
        let mut seen = third.election("office").observe().await?;
        leads(&mut seen, "first").await?;
        let mut candidate = other.election("office").enqueue("second").await?;
        wipe(&world.etcd).await?;

        assert_wiped(soon("the term is lost", term.lost()).await);
        let term = soon("the candidate stands again", candidate.granted()).await?;
        term.verify().await?;
        leads(&mut seen, "second").await?;
        term.resign().await?;
        while next(&mut seen).await? != Observation::Vacant {}
        drop(seen);
        Ok(())
    })
    .await
}

/// A hold whose lease is gone waits only half a second for the read that tells a rewind from a revocation.
#[tokio::test(start_paused = true)]
async fn deleted_data_are_a_revocation_if_etcd_is_slow_to_show_the_rewind() -> TestResult {
    for (latency, reason) in [(100, Loss::Rewound), (600, Loss::Revoked)] {
        let etcd = FakeEtcd::new();
        let session = etcd.session(LONG).await?;
        let held = session.mutex("held").lock().await?;
        sleep(Duration::from_secs(1)).await;
        etcd.latency(Duration::from_millis(latency));
        etcd.wipe();
        assert_eq!(soon("the hold is lost", held.lost()).await, reason, "answers take {latency} ms");
    }
    Ok(())
}

/// Other sessions write so much before this one has reconnected that revisions are higher than it ever saw. Its own
/// keys show the rewind: the snapshot is from between `make` and `change`.
async fn an_undone_change_shows_the_rewind<T, U>(
    make: impl AsyncFnOnce(&Session) -> tenure::Result<T>,
    change: impl AsyncFnOnce(&Session, T) -> tenure::Result<U>,
) -> TestResult {
    on_etcd(async |world: &World| {
        let detour = world.detour()?;
        let away = detour.session().await?;
        let made = make(&away).await?;
        let held = away.mutex("held").lock().await?;
        let snapshot = Snapshot::save(&world.etcd).await?;
        let changed = change(&away, made).await?;
        detour.link.set(Mode::Cut);
        snapshot.restore(&world.etcd, Cluster::Same).await?;
        put(&mut world.client(), 100).await?;
        detour.link.set(Mode::Pass);

        assert_eq!(soon("the hold is lost", held.lost()).await, Loss::Rewound);
        // The lease goes once nobody has a guard under it.
        drop((held, changed));
        until("nothing is left", async || world.keys("undone").await.is_empty()).await;
        world.client().delete("other", None).await?;
        Ok(())
    })
    .await
}

async fn lock(session: &Session) -> tenure::Result<Guard> {
    session.mutex("undone").lock().await
}

async fn register(session: &Session) -> tenure::Result<Registration> {
    session.register("undone", "old").await
}

#[tokio::test]
async fn a_rewind_is_noticed_though_revisions_have_passed_the_old_ones() -> TestResult {
    an_undone_change_shows_the_rewind(lock, async |_, guard| guard.unlock().await).await
}

/// Otherwise the key would block its lock for as long as the session lives.
#[tokio::test]
async fn a_rewind_is_noticed_though_a_member_has_the_number_of_the_revived_key() -> TestResult {
    an_undone_change_shows_the_rewind(lock, async |session, guard| {
        guard.unlock().await?;
        session.group("fleet").join("here").await
    })
    .await
}

/// Otherwise clients would find a service that has stopped, for as long as the session lives.
#[tokio::test]
async fn a_withdrawn_registration_shows_the_rewind() -> TestResult {
    an_undone_change_shows_the_rewind(register, async |_, entry| entry.withdraw().await).await
}

#[tokio::test]
async fn a_withdrawal_that_found_another_owner_shows_the_rewind() -> TestResult {
    an_undone_change_shows_the_rewind(register, async |session, entry| {
        session.client().put(entry.key(), "by an operator", None).await?;
        entry.withdraw().await
    })
    .await
}

#[tokio::test]
async fn an_update_that_found_another_owner_shows_the_rewind() -> TestResult {
    an_undone_change_shows_the_rewind(register, async |session, entry| {
        session.client().put(entry.key(), "by an operator", None).await?;
        assert_matches!(entry.update("new").await, Err(Error::KeyTaken { .. }));
        entry.withdraw().await
    })
    .await
}

#[tokio::test]
async fn an_old_value_of_a_registration_shows_the_rewind() -> TestResult {
    an_undone_change_shows_the_rewind(register, async |_, entry| entry.update("new").await.map(|()| entry)).await
}

#[tokio::test]
async fn an_old_value_of_a_leader_shows_the_rewind() -> TestResult {
    let lead = async |session: &Session| session.election("undone").campaign("old").await;
    an_undone_change_shows_the_rewind(lead, async |_, term| term.proclaim("new").await.map(|()| term)).await
}

/// Otherwise the candidate would lead for as long as its session lives. Its value does not tell whose key it is.
#[tokio::test]
async fn a_resigned_leader_shows_the_rewind() -> TestResult {
    let lead = async |session: &Session| session.election("undone").campaign("").await;
    an_undone_change_shows_the_rewind(lead, async |_, term| term.resign().await).await
}

/// The session has several kinds of key, and tells each from the user's in its own way.
#[tokio::test(start_paused = true)]
async fn every_kind_of_revived_key_shows_the_rewind() -> TestResult {
    for kind in ["reader", "member", "candidate", "request"] {
        let etcd = FakeEtcd::new();
        let (session, other) = (etcd.session(LONG).await?, etcd.session(LONG).await?);
        let held = session.mutex("held").lock().await?;
        let _leader = other.election("office").campaign("").await?;
        let made: Box<dyn Send> = match kind {
            "reader" => Box::new(session.rwlock("undone").read().await?),
            "member" => Box::new(session.group("undone").join("").await?),
            "candidate" => Box::new(session.election("office").enqueue("").await?),
            _ => {
                let asked = other.mutex("asked").lock().await?;
                session.mutex("asked").request_revocation("").await?;
                Box::new(asked)
            }
        };
        let snapshot = etcd.revision();
        drop(made);
        sleep(Duration::from_secs(1)).await;
        etcd.disconnect(&session);
        etcd.rewind(snapshot);
        put(&mut etcd.client().await?, 100).await?;
        etcd.reconnect(&session);
        assert_eq!(soon(kind, held.lost()).await, Loss::Rewound);
    }
    Ok(())
}

/// Their names end like the keys of locks, with numbers that the session uses, has used, or has never used.
#[tokio::test]
async fn keys_of_the_user_do_not_turn_a_restart_into_a_rewind() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let lease = session.lease_id();
        let mut registered = Vec::new();
        for number in ["0", "1", "8080"] {
            registered.push(session.register(format!("services/api/{lease:x}-{number}"), "here").await?);
            let options = PutOptions::new().with_lease(lease);
            world.client().put(format!("by-hand/r-{lease:x}-{number}"), "", Some(options)).await?;
        }
        let held = session.mutex("held").lock().await?;
        // A new term has the key of an earlier one.
        session.election("office").campaign("").await?.resign().await?;
        let term = session.election("office").campaign("").await?;
        world.etcd.end(0).await?;
        world.etcd.restart(0).await?;

        let has_asked = async || world.metric("grpc_server_handled_total", "LeaseTimeToLive").await > 0.0;
        until("the session checks the keys of its lease", has_asked).await;
        world.quiet_requests().await;
        term.resign().await?;
        held.unlock().await?;
        Ok(session.close().await?)
    })
    .await
}

/// A session remembers its changes of 256 keys. Then it rewrites its session key, which stands for them all.
#[tokio::test(start_paused = true)]
async fn a_rewind_is_noticed_after_many_other_withdrawals() -> TestResult {
    let etcd = FakeEtcd::new();
    let (session, mut client) = (etcd.session(Duration::from_secs(10)).await?, etcd.client().await?);
    let (held, entry) = (session.mutex("held").lock().await?, register(&session).await?);
    let snapshot = etcd.revision();
    entry.withdraw().await?;
    for n in 0..600 {
        session.register(n.to_string(), "").await?.withdraw().await?;
    }
    assert_eq!(client.get(format!("~session/{:x}", held.lease()), None).await?.kvs()[0].version(), 3);
    etcd.disconnect(&session);
    etcd.rewind(snapshot);
    put(&mut client, 1300).await?;
    etcd.reconnect(&session);
    assert_eq!(soon("the hold is lost", held.lost()).await, Loss::Rewound);
    Ok(())
}

/// After a lost reply, a withdrawal rewrites the session key. With its old revision, that key would stop no late write.
#[tokio::test(start_paused = true)]
async fn a_withdrawal_whose_session_key_does_not_advance_shows_the_rewind() -> TestResult {
    let etcd = FakeEtcd::new();
    let session = etcd.session(Duration::from_secs(10)).await?;
    let held = session.mutex("held").lock().await?;
    let (first, second) = (session.register("first", "").await?, session.register("second", "").await?);
    for entry in [&first, &second] {
        etcd.lose_next_reply();
        entry.update("new").await?;
    }
    first.withdraw().await?;
    etcd.rewind(etcd.revision() - 1);
    second.withdraw().await?;
    assert!(!held.is_valid());
    assert_eq!(held.lost().await, Loss::Rewound);
    Ok(())
}

/// A withdrawal knows its key only from the former history, and finds that of a newer registration.
#[tokio::test(start_paused = true)]
async fn a_late_withdrawal_after_a_rewind_shows_no_second_one() -> TestResult {
    let etcd = FakeEtcd::new();
    let (session, mut client) = (etcd.session(Duration::from_secs(10)).await?, etcd.client().await?);
    put(&mut client, 100).await?;
    let (first, before) = (register(&session).await?, session.lease_id());
    etcd.latency(Duration::from_millis(4));
    etcd.rewind(1);
    session.health().wait_for(|health| health.is_safe() && session.lease_id() != before).await?;
    // Its write under the new lease is on its way, and fails.
    sleep(Duration::from_millis(3)).await;
    (0..2).for_each(|_| etcd.fail_next(14, "etcdserver: no leader"));
    sleep(Duration::from_millis(3)).await;
    etcd.latency(Duration::from_secs(1));
    let overtake = async {
        sleep(Duration::from_millis(1)).await;
        etcd.latency(Duration::ZERO);
        let second = register(&session).await?;
        put(&mut client, 1).await.map(|()| second)
    };
    let (withdrawn, second) = tokio::join!(first.withdraw(), overtake);
    let (_second, held) = (withdrawn.map(|()| second)??, session.mutex("held").lock().await?);

    etcd.restart();
    assert!(timeout(Duration::from_secs(10), held.lost()).await.is_err());
    Ok(())
}

/// After a restart, the session looks for keys on its lease that it does not use. If the lease ends meanwhile, all its
/// keys are unused, and etcd still has them.
#[tokio::test(start_paused = true)]
async fn a_restart_at_the_deadline_is_no_rewind() -> TestResult {
    let ttl = Duration::from_secs(10);
    for seed in (0..300).step_by(if short() { 3 } else { 1 }) {
        let etcd = FakeEtcd::new();
        let session = etcd.session(ttl).await?;
        let _before = session.mutex("before").lock().await?;
        etcd.kill();
        sleep(session.deadline().remaining() - Duration::from_millis(seed * 4)).await;
        etcd.jitter(Duration::from_millis(400), seed);
        etcd.restart();
        let health = session.health();
        let rewound = health.wait_for(|health| matches!(health, Health::Lost(Loss::Rewound)));
        assert!(timeout(ttl, rewound).await.is_err(), "{seed}");
    }
    Ok(())
}

/// etcd may come back from a snapshot in which somebody else holds.
#[tokio::test(start_paused = true)]
async fn a_turn_that_came_before_an_outage_gives_no_guard_during_it() -> TestResult {
    let etcd = FakeEtcd::new();
    let session = etcd.session(LONG).await?;
    let mut ticket = session.mutex("name").enqueue().await?;
    until("the hold is watched", async || etcd.watches() == 2).await;
    etcd.kill();
    assert!(session.election("other").leader().await.is_err());
    assert!(timeout(Duration::from_secs(1), ticket.granted()).await.is_err());
    etcd.restart();
    Ok(soon("its turn", ticket.granted()).await?.unlock().await?)
}

/// A member that has lost its data can come back as a cluster of its own. That looks like a restore.
#[tokio::test]
async fn a_warning_says_that_another_cluster_answers() -> TestResult {
    on_etcd(async |world: &World| {
        let (log, _logging) = Log::of_thread();
        let snapshot = Snapshot::save(&world.etcd).await?;
        let session = world.session().await?;
        snapshot.restore(&world.etcd, Cluster::Other).await?;
        until("the warning", async || log.written().contains("another cluster answers")).await;
        assert!(log.written().contains("check that all endpoints"));
        Ok(session.close().await?)
    })
    .await
}
