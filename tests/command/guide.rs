//! The guide's blocks of Rust do what their pages say. `tests/blocks` tests those that need further crates.

use std::assert_matches;
use std::future::pending;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use crate::common::soon;
use anyhow::{Context as _, Result};
use block_macro::block;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tenure::testing::{Etcd, FakeEtcd};
use tenure::{Error, FencingToken, Guard, Leadership, Loss, Lost, Mutex, Session, Ticket};
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{Instant, advance, interval, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

const TTL: Duration = Duration::from_secs(10);

async fn start() -> Result<(Etcd, Session)> {
    let etcd = Etcd::start().await?;
    let session = Session::connect(etcd.endpoints()).await?;
    Ok((etcd, session))
}

async fn until(condition: impl Fn() -> bool) {
    let waiting = async {
        while !condition() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(Duration::from_secs(60), waiting).await.expect("the condition comes true");
}

async fn value(session: &Session, key: &str) -> Result<String> {
    Ok(session.client().get(key, None).await?.kvs().iter().map(|kv| String::from_utf8_lossy(kv.value())).collect())
}

/// Longer than the timeout of a request, and too short to cost a lock.
const OUTAGE: Duration = Duration::from_secs(7);

/// How an outage begins and ends: etcd hangs, or it refuses connections.
const OUTAGES: [[fn(&FakeEtcd); 2]; 2] = [[FakeEtcd::freeze, FakeEtcd::resume], [FakeEtcd::kill, FakeEtcd::restart]];

async fn reindex() -> Result<()> {
    Ok(())
}

fn answer_503() {}

#[expect(dead_code, reason = "they name hosts and directories of the reader, or change the whole process")]
async fn these_are_only_compiled(endpoints: &str, shutdown: CancellationToken) -> Result<()> {
    block!(connecting, 1);
    block!(connecting, 2);
    block!(connecting, 3);
    block!(leases, 1);
    block!(elections, 2);
    Ok(())
}

/// The block waits for etcd, which `connect_client` with a password does not. Its client has the limit that the page
/// names.
#[tokio::test]
async fn the_client_of_a_session_logs_in_and_gives_up_waiting() -> Result<()> {
    let etcd = Etcd::start().await?;
    let (endpoints, password) = (etcd.endpoints(), "secret");
    let mut root = etcd.client().await?;
    root.role_add("root").await?;
    for user in ["root", "myapp"] {
        root.user_add(user, password, None).await?;
        root.user_grant_role(user, "root").await?;
    }
    root.auth_enable().await?;
    etcd.kill(0)?;

    let options = move || Ok(tenure::connect_options().with_user("myapp", password));
    assert_matches!(tenure::connect_client(etcd.endpoints(), options).await.err(), Some(Error::Etcd { .. }));
    let starting = async {
        block!(connecting, 4);
        anyhow::Ok(session)
    };
    let (session, restarted) = tokio::join!(starting, etcd.restart(0));
    restarted?;
    let session = session?;
    assert_eq!(value(&session, "myapp/state").await?, "started");

    let _guard = session.mutex("busy").lock().await?;
    let (mut client, begun) = (session.client(), Instant::now());
    let waited = timeout(Duration::from_secs(60), client.lock("busy", None)).await?;
    assert!(waited.is_err() && begun.elapsed() >= Duration::from_secs(4), "{waited:?}");
    Ok(session.close().await?)
}

#[tokio::test]
async fn a_holder_deletes_the_prefixes_further_down_and_not_its_own() -> Result<()> {
    use tenure::etcd_client::{DeleteOptions, Txn, TxnOp};

    let (_etcd, session) = start().await?;
    session.client().put("accounts/7/orders/1", "open", None).await?;
    let mutex = session.mutex("accounts/7");
    let delete = async |prefix: &str| {
        let delete = Txn::new().and_then([TxnOp::delete(prefix, Some(DeleteOptions::new().with_prefix()))]);
        mutex.with(async |guard| guard.txn(delete).await).await
    };
    assert_matches!(delete("accounts/7/").await?, Err(Error::InvalidOption { .. }));
    assert_eq!(value(&session, "accounts/7/orders/1").await?, "open");
    delete("accounts/7/orders/").await??;
    assert_eq!(value(&session, "accounts/7/orders/1").await?, "");
    Ok(())
}

#[tokio::test]
async fn each_form_of_a_mutex_gets_a_free_lock() -> Result<()> {
    let etcd = Etcd::start().await?;
    let endpoints = etcd.endpoints();
    block!(direct, 1);
    block!(locks, 1);
    assert_eq!(value(&session, "index/pages").await?, "42");
    block!(locks, 2);
    let (mutex, deadline, cancel) = (session.mutex("jobs/reindex"), Instant::now() + TTL, CancellationToken::new());
    block!(locks, 3);
    block!(locks, 5);
    guard.unlock().await?;
    block!(locks, 6);
    guard.unlock().await?;
    let mut progress = interval(Duration::from_secs(1));
    block!(locks, 8);
    Ok(guard.unlock().await?)
}

#[tokio::test]
async fn no_work_follows_a_try_a_deadline_or_a_cancellation_while_the_lock_is_taken() -> Result<()> {
    let (_etcd, session) = start().await?;
    let mutex = session.mutex("name");
    let _held = mutex.lock().await?;
    let reindex = async || -> Result<()> { panic!("it runs beside the holder") };
    block!(locks, 3);

    let deadline = Instant::now();
    let waited = async {
        block!(locks, 5);
        guard.unlock().await
    };
    assert_matches!(waited.await, Err(Error::NotFree { .. }));

    let cancel = CancellationToken::new();
    let stop = cancel.clone();
    tokio::spawn(async move { stop.cancel() });
    block!(locks, 6);
    panic!("it goes on with {guard:?}")
}

/// A caller that is turned away must not queue, and a permit must last until its call has ended.
#[tokio::test]
async fn a_semaphore_keeps_further_callers_out_of_the_queue() -> Result<()> {
    let (_etcd, session) = start().await?;
    let mutex = session.mutex("name");
    let held = mutex.lock().await?;
    let callers = Arc::new(tokio::sync::Semaphore::new(4));
    let call = || {
        let (mutex, callers, limit) = (mutex.clone(), callers.clone(), Duration::from_mins(10));
        tokio::spawn(async move {
            block!(locks, 4);
            Ok(())
        })
    };
    let admitted = [call(), call(), call(), call()];
    soon("four callers queue", async {
        while mutex.queue().await?.len() < 5 {
            sleep(Duration::from_millis(5)).await;
        }
        anyhow::Ok(())
    })
    .await?;

    assert_eq!(soon("a refusal", call()).await?.unwrap_err().to_string(), "busy");
    assert_eq!(mutex.queue().await?.len(), 5);

    held.unlock().await?;
    for call in admitted {
        soon("an admitted call ends", call).await??;
    }
    soon("the permits are back", call()).await?
}

#[tokio::test]
async fn a_cancellation_ends_the_work_and_frees_the_lock() -> Result<()> {
    let (_etcd, session) = start().await?;
    let mutex = session.mutex("name");
    let deadline = Instant::now() + TTL;
    let cancel = CancellationToken::new();
    let reindex = || {
        cancel.cancel();
        pending::<Result<()>>()
    };
    block!(locks, 7);
    assert!(cancel.is_cancelled() && mutex.try_lock_for(TTL).await.is_ok());
    Ok(())
}

#[tokio::test]
async fn readers_and_permits_share() -> Result<()> {
    let (_etcd, session) = start().await?;
    block!(locks, 9);
    reader.unlock().await?;
    let _writer = writer.granted().await?;
    assert_matches!(config.try_read().await, Err(Error::NotFree { .. }));

    block!(locks, 10);
    let other = session.semaphore("gpu", 6).acquire().await;
    assert_matches!(other, Err(Error::CapacityMismatch { stored: 4, asked: 6, .. }));
    drop([one, three]);
    Ok(())
}

#[test]
fn a_program_without_async_code_locks() -> Result<()> {
    let outer = tokio::runtime::Runtime::new()?;
    let etcd = outer.block_on(Etcd::start())?;
    let endpoints = etcd.endpoints();
    block!(locks, 11);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_step_hangs_makes_room() -> Result<()> {
    async fn step(begun: &Notify, _: &Leadership) -> Result<()> {
        begun.notify_one();
        pending().await
    }
    let session = FakeEtcd::new().session(TTL).await?;
    let shutdown = CancellationToken::new();
    let state = Arc::new(Notify::new());
    let begun = state.clone();
    block!(elections, 1);
    begun.notified().await;
    assert!(is_leader());
    let _next = timeout(4 * TTL, session.election("scheduler").campaign("next")).await??;
    assert!(!is_leader());
    shutdown.cancel();
    Ok(running.await??)
}

#[tokio::test]
async fn a_single_term_ends_with_its_service() -> Result<()> {
    async fn serve(_: &Leadership) -> Result<()> {
        Ok(())
    }
    let (_etcd, session) = start().await?;
    let shutdown = CancellationToken::new();
    block!(elections, 3);
    Ok(())
}

#[tokio::test]
async fn a_loss_skips_the_last_lines_of_the_work_but_not_drop() -> Result<()> {
    static IS_LEADER: AtomicBool = AtomicBool::new(false);
    fn start_consumers() {
        IS_LEADER.store(true, SeqCst);
    }
    fn stop_consumers() {
        IS_LEADER.store(false, SeqCst);
    }
    let (_etcd, session) = start().await?;
    let election = session.election("scheduler");
    for (has_drop, is_lost) in [(false, false), (false, true), (true, false), (true, true)] {
        let shutdown = CancellationToken::new();
        let leading = async {
            if has_drop {
                block!(mistakes, 2);
            } else {
                block!(mistakes, 1);
            }
            anyhow::Ok(())
        };
        let ending = async {
            until(|| IS_LEADER.load(SeqCst)).await;
            let _next = session.election("scheduler").enqueue("next").await?;
            if is_lost {
                election.force_release(election.term().expect("it leads").token()).await?;
                until(|| election.term().is_none()).await;
            }
            shutdown.cancel();
            Ok(())
        };
        tokio::try_join!(leading, ending)?;
        assert_eq!(IS_LEADER.swap(false, SeqCst), is_lost && !has_drop);
    }
    Ok(())
}

#[tokio::test]
async fn a_guard_without_a_variable_protects_nothing() -> Result<()> {
    let (etcd, session) = start().await?;
    let mutex = session.mutex("name");
    let other = Session::connect(etcd.endpoints()).await?.mutex("name");
    let work = async || other.try_with_for(TTL, async |_| ()).await.expect("nobody holds");
    block!(mistakes, 3);
    Ok(())
}

/// A mutex that tells the test what the guard of a block knows.
struct ReportingMutex {
    mutex: Mutex,
    report: oneshot::Sender<Lost>,
}

impl ReportingMutex {
    async fn lock(self) -> Result<Guard> {
        let guard = self.mutex.lock().await?;
        self.report.send(guard.lost()).expect("the test listens");
        Ok(guard)
    }
}

/// The steps of a thread that indexes pages. Each step blocks until the test lets it finish.
struct Steps {
    /// The page of the present step. The channel closes when the thread has ended.
    page: watch::Receiver<u32>,
    finish: mpsc::Sender<()>,
    /// Completes when the thread's guard knows that its hold has ended.
    lost: Lost,
    tracker: TaskTracker,
}

impl Steps {
    /// Starts the block for blocking work, and returns it when its first step has begun.
    async fn start(mutex: Mutex, last_page: u32) -> Result<(Self, BoxFuture<'static, Result<()>>)> {
        let (begin, mut page) = watch::channel(0);
        let (finish, may_finish) = mpsc::channel();
        let (report, lost) = oneshot::channel();
        let mutex = ReportingMutex { mutex, report };
        let tracker = TaskTracker::new();
        let pages = 1..=last_page;
        let index = move |page| {
            begin.send_replace(page);
            may_finish.recv()
        };
        let handler = async move |tracker: TaskTracker| {
            block!(mistakes, 4);
            Ok(())
        };
        let mut block = Box::pin(handler(tracker.clone()));
        tokio::select! {
            ended = &mut block => panic!("the block has ended before its first step: {ended:?}"),
            begun = soon("the first step begins", page.changed()) => begun?,
        }
        Ok((Self { page, finish, lost: lost.await?, tracker }, block))
    }

    /// Finishes the present step. Returns whether another one has begun.
    async fn next(&mut self) -> bool {
        self.finish.send(()).expect("the thread is in a step");
        soon("the thread goes on or ends", self.page.changed()).await.is_ok()
    }

    /// Finishes two steps. Checks in each that `waiter` still waits behind the thread, whose lock is of `session`.
    async fn finish_ahead_of(&mut self, waiter: &Ticket, session: &Session) -> Result<()> {
        for has_next in [true, false] {
            // A release in the background would reach etcd before these requests have their answers.
            session.mutex("another").lock().await?.unlock().await?;
            anyhow::ensure!(waiter.position().await? == 1, "the lock is released while the thread works");
            anyhow::ensure!(self.next().await == has_next, "the thread does not take two steps");
        }
        Ok(())
    }
}

#[tokio::test]
async fn a_thread_with_the_guard_keeps_the_lock_after_a_timeout_and_an_abort() -> Result<()> {
    let (etcd, session) = start().await?;
    let other = Session::connect(etcd.endpoints()).await?;
    for end in ["timeout", "abort", "awaited"] {
        let (mut steps, block) = Steps::start(session.mutex(end), 2).await?;
        let mut waiter = other.mutex(end).enqueue().await?;
        let mut awaited = None;
        match end {
            "timeout" => assert!(timeout(Duration::from_millis(1), block).await.is_err()),
            "abort" => {
                let task = tokio::spawn(block);
                task.abort();
                assert!(task.await.is_err_and(|error| error.is_cancelled()));
            }
            _ => awaited = Some(tokio::spawn(block)),
        }
        steps.finish_ahead_of(&waiter, &session).await.context(end)?;
        let _guard = soon("the waiter holds", waiter.granted()).await?;
        if let Some(task) = awaited {
            soon("the block ends", task).await??;
        }
    }
    Ok(())
}

/// A `JoinHandle` owns what its thread has returned.
#[tokio::test]
async fn a_kept_handle_of_a_thread_does_not_keep_the_lock() -> Result<()> {
    let (etcd, session) = start().await?;
    // The block has the handle, and nobody polls it until the waiter holds.
    let (mut steps, block) = Steps::start(session.mutex("name"), 2).await?;
    let mut waiter = Session::connect(etcd.endpoints()).await?.mutex("name").enqueue().await?;
    steps.finish_ahead_of(&waiter, &session).await?;
    let _guard = soon("the waiter holds", waiter.granted()).await?;
    soon("the block ends", block).await
}

/// The `timeout` drops the thread's handle, so only the tracker can wait for the thread.
#[tokio::test]
async fn a_shutdown_after_a_timeout_keeps_the_lock_until_the_thread_has_ended() -> Result<()> {
    let (etcd, session) = start().await?;
    let (mut steps, block) = Steps::start(session.mutex("name"), 2).await?;
    let mut waiter = Session::connect(etcd.endpoints()).await?.mutex("name").enqueue().await?;
    assert!(timeout(Duration::from_millis(1), block).await.is_err());
    let tracker = steps.tracker.clone();
    let shutdown = async {
        tracker.close();
        soon("the tracker is empty", tracker.wait()).await;
        Ok(session.close().await?)
    };
    tokio::try_join!(shutdown, steps.finish_ahead_of(&waiter, &session))?;
    let _guard = soon("the waiter holds", waiter.granted()).await?;
    Ok(())
}

#[tokio::test]
async fn a_thread_with_the_guard_fails_if_its_key_is_deleted_also_in_the_last_step() -> Result<()> {
    let (etcd, session) = start().await?;
    let other = Session::connect(etcd.endpoints()).await?.mutex("name");
    // Only the check after the loop can fail after the last step, and only the one in the loop can prevent a step.
    for last_page in [1, 2] {
        let (mut steps, block) = Steps::start(session.mutex("name"), last_page).await?;
        let mut waiter = other.enqueue().await?;
        assert!(other.force_release(other.queue().await?[0].token()).await?);
        let next = soon("the waiter holds", waiter.granted()).await?;
        // The session watches the key only once the hold is about 0.2 s old.
        assert_eq!(soon("the guard knows", &mut steps.lost).await, Loss::Deleted);
        assert!(!steps.next().await, "a step begins after the loss");
        let error = soon("the block ends", block).await.expect_err("the lock was lost");
        assert_eq!(error.to_string(), "the lock is lost");
        next.unlock().await?;
    }
    Ok(())
}

#[tokio::test]
async fn etcd_refuses_a_late_write() -> Result<()> {
    let (_etcd, session) = start().await?;
    let mut client = session.client();
    let mutex = session.mutex("name");
    let late = mutex.lock().await?;
    mutex.force_release(late.token()).await?;
    assert_eq!(late.run(pending::<()>()).await, Err(Loss::Deleted));
    let next = mutex.lock().await?;
    assert!(next.token() > late.token());
    for (guard, holds) in [(late, false), (next, true)] {
        let written = async {
            block!(fencing, 1);
            Ok(())
        };
        assert_matches!((written.await, holds), (Ok(()), true) | (Err(Error::Lost(_)), false));
        block!(fencing, 2);
        assert_eq!(is_written, holds);
        assert_eq!(client.txn(Txn::new().when([guard.compare()])).await?.succeeded(), holds);
    }
    Ok(())
}

#[tokio::test]
async fn state_is_kept_after_an_outage_unless_another_has_held() -> Result<()> {
    block!(outages, 1);
    let etcd = Etcd::start().await?;
    let session = etcd.session(Duration::from_secs(5)).await?;
    let mutex = session.mutex("scheduler");
    let first = mutex.lock().await?;
    assert!(!take_over(&first, None).await?);

    etcd.pause(0)?;
    let save_progress = async |_| ();
    block!(leases, 2);
    assert!(first.is_valid(), "jeopardy ends no lock");
    first.lost().await;
    etcd.resume(0)?;

    let second = mutex.lock().await?;
    assert!(take_over(&second, Some(first.token())).await?);
    let last = Some(second.token());
    second.unlock().await?;
    mutex.with(async |another| take_over(another, None).await).await??;

    let third = mutex.lock().await?;
    assert!(take_over(&first, last).await.is_err(), "a former holder has changed the record");
    assert!(!take_over(&third, last).await?);
    assert!(!take_over(&third, last).await?, "a repeated call keeps stale state");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_transaction_whose_reply_was_lost_is_applied_once() -> Result<()> {
    let etcd = FakeEtcd::new();
    let session = etcd.session(TTL).await?;
    let guard = session.mutex("billing").lock().await?;
    sleep(Duration::from_secs(1)).await;
    etcd.lose_next_reply();
    block!(errors, 1);
    assert!(!reply.succeeded(), "no reply was lost");
    assert_eq!(session.client().get("invoices/1047", None).await?.kvs()[0].version(), 1);
    Ok(())
}

#[tokio::test]
async fn a_new_job_runs_at_once() -> Result<()> {
    let (_etcd, session) = start().await?;
    let shutdown = CancellationToken::new();
    let stop = shutdown.clone();
    let report = |_| {
        stop.cancel();
        reindex()
    };
    let schedule = async {
        block!(jobs, 1);
        Ok(())
    };
    // Without a limit, the run at midnight would let the test pass.
    soon("the job runs", schedule).await
}

#[tokio::test]
async fn a_partition_saves_its_batch_at_shutdown() -> Result<()> {
    let (_etcd, session) = start().await?;
    let shutdown = CancellationToken::new();
    let stop = shutdown.clone();
    let index_a_batch = async |index| {
        if index == 0 {
            stop.cancel();
        }
        "17"
    };
    block!(partitions, 1);
    assert_eq!(value(&session, "indexed/0").await?, "17");
    Ok(())
}

#[tokio::test]
async fn a_migration_gives_the_old_lock_back() -> Result<()> {
    let (_etcd, session) = start().await?;
    block!(changing, 2);
    assert_eq!(value(&session, "owners/7").await?, "");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_cut_off_stops_and_can_lead_again() -> Result<()> {
    block!(testing, 1);
    etcd.reconnect(&first);
    etcd.disconnect(&second);
    until(|| election.term().is_some()).await;
    assert!(!_term.is_valid(), "two leaders");

    let term = election.term().expect("it leads");
    etcd.expire(first.lease_id());
    assert_eq!(term.run(pending::<()>()).await, Err(Loss::Revoked));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_ticket_keeps_its_place_through_an_outage() -> Result<()> {
    for [begin, end] in OUTAGES {
        let etcd = FakeEtcd::new();
        let mutex = etcd.session(TTL).await?.mutex("name");
        let holder = mutex.lock().await?;
        let waiting = async {
            let mut progress = interval(Duration::from_secs(1));
            block!(locks, 8);
            anyhow::Ok(guard.token())
        };
        let outage = async {
            crate::common::until("it waits", async || mutex.queue().await.is_ok_and(|all| all.len() == 2)).await;
            let place = mutex.queue().await?[1].token();
            begin(&etcd);
            sleep(OUTAGE).await;
            end(&etcd);
            holder.unlock().await?;
            Ok(place)
        };
        let (granted, place) = tokio::try_join!(waiting, outage)?;
        assert_eq!(granted, place);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_transaction_is_repeated_through_an_outage() -> Result<()> {
    for [begin, end] in OUTAGES {
        let etcd = FakeEtcd::new();
        let session = etcd.session(TTL).await?;
        let guard = session.mutex("billing").lock().await?;
        begin(&etcd);
        let writing = async {
            block!(errors, 1);
            anyhow::Ok(reply)
        };
        let outage = async {
            sleep(OUTAGE).await;
            end(&etcd);
            Ok(())
        };
        tokio::try_join!(writing, outage)?;
        assert_eq!(session.client().get("invoices/1047", None).await?.kvs()[0].version(), 1);
    }
    Ok(())
}

/// The block is spawned, so that a borrow across its `await` does not compile. Otherwise the test would hang.
#[tokio::test(start_paused = true)]
async fn the_session_recovers_during_the_work_for_jeopardy() -> Result<()> {
    let etcd = FakeEtcd::new();
    let session = etcd.session(TTL).await?;
    let guard = session.mutex("name").lock().await?;
    etcd.freeze();
    let saving = tokio::spawn(async move {
        let save_progress = |_| {
            etcd.resume();
            sleep(2 * TTL)
        };
        block!(leases, 2);
        assert!(guard.is_valid() && session.health().get().is_safe());
        Ok(())
    });
    saving.await?
}

/// The block is spawned, so that a borrow across its `await` does not compile. Otherwise the test would hang.
#[tokio::test(start_paused = true)]
async fn the_role_changes_while_a_request_is_handled() -> Result<()> {
    let election = FakeEtcd::new().session(TTL).await?.election("scheduler");
    let shutdown = CancellationToken::new();
    tokio::spawn(election.clone().run("here", shutdown.clone(), |_| pending()));
    let seen = election.role();
    let is_leading = move || matches!(seen.get(), tenure::Role::Leading(_));
    until(&is_leading).await;
    let token = election.term().expect("it leads").token();
    let (_publish, loaded) = watch::channel(Some((token, Arc::new(()))));
    let request = tokio::spawn(async move {
        let handle = |_, _| {
            shutdown.cancel();
            until(|| !is_leading())
        };
        let forward_to = |_: &[u8]| async {};
        let own_address = "here";
        block!(elections, 5);
        assert!(!is_leading(), "the request was not handled");
    });
    Ok(request.await?)
}

/// A term is published before its work has loaded anything. The first term then has no state. The second has that of
/// the first, and its fenced writes would pass.
#[tokio::test(start_paused = true)]
async fn a_leader_serves_only_the_state_that_its_term_has_loaded() -> Result<()> {
    static MAY_LOAD: Notify = Notify::const_new();
    /// The state tells which term has loaded it.
    async fn load_state(term: &Leadership) -> Result<FencingToken> {
        MAY_LOAD.notified().await;
        Ok(term.token())
    }
    let election = FakeEtcd::new().session(TTL).await?.election("scheduler");
    let shutdown = CancellationToken::new();
    let own_address = "here";
    block!(elections, 4);

    let request = async || {
        let mut served = None;
        let mut handle = |token: FencingToken, state: Arc<FencingToken>| {
            served = Some((token, *state));
            async {}
        };
        let forward_to = |_: &[u8]| async {};
        block!(elections, 5);
        served
    };
    let seen = election.role();
    for which in ["first", "second"] {
        until(|| election.term().is_some()).await;
        let token = election.term().expect("it leads").token();
        until(|| seen.get() == tenure::Role::Leading(token)).await;
        assert_eq!(request().await, None, "the {which} term serves before it has loaded its state");

        MAY_LOAD.notify_one();
        until(|| matches!(*loaded.borrow(), Some((loaded_by, _)) if loaded_by == token)).await;
        assert_eq!(request().await, Some((token, token)), "the {which} term does not serve its own state");
        assert!(election.step_down().await?);
    }
    shutdown.cancel();
    Ok(running.await??)
}

/// When a process wakes up, a request can run before the task that updates `role`. Another replica may lead by then,
/// and fencing stops no read.
#[tokio::test(start_paused = true)]
async fn a_leader_that_wakes_from_a_freeze_does_not_serve() -> Result<()> {
    let election = FakeEtcd::new().session(TTL).await?.election("scheduler");
    let own_address = "here";
    tokio::spawn(election.clone().run(own_address, CancellationToken::new(), |_| pending()));
    let seen = election.role();
    until(|| matches!(seen.get(), tenure::Role::Leading(_))).await;
    let token = election.term().expect("it leads").token();
    let (_publish, loaded) = watch::channel(Some((token, Arc::new(()))));
    let request = async || {
        let mut is_served = false;
        let mut handle = async |_, _| is_served = true;
        let forward_to = async |_: &[u8]| panic!("no other leader is known");
        block!(elections, 5);
        is_served
    };
    assert!(request().await);

    // The first poll moves the clock. An `await` would also let the other tasks run.
    let _ = advance(2 * TTL).now_or_never();
    assert!(election.term().is_none(), "the clock has not moved");
    assert_eq!(seen.get(), tenure::Role::Leading(token), "a task has run during the freeze");
    assert!(!request().await, "a former leader serves from its old state");
    Ok(())
}

/// The key of a leader that has crashed leads until its lease expires. The restarted replica has a new session, and
/// the same address.
#[tokio::test(start_paused = true)]
async fn a_request_is_forwarded_only_to_another_address() -> Result<()> {
    let own_address = "here";
    for (leading, expected) in [("there", Some(&b"there"[..])), (own_address, None)] {
        let etcd = FakeEtcd::new();
        let _term = etcd.session(TTL).await?.election("scheduler").campaign(leading).await?;
        let election = etcd.session(TTL).await?.election("scheduler");
        tokio::spawn(election.clone().run(own_address, CancellationToken::new(), |_| pending()));
        let seen = election.role();
        until(|| matches!(seen.get(), Role::Following(Some(_)))).await;

        let mut forwarded = None;
        let (_publish, loaded) = watch::channel(None::<(FencingToken, Arc<()>)>);
        let handle = async |_, _| panic!("a follower has handled the request");
        let mut forward_to = async |address: &[u8]| forwarded = Some(address.to_vec());
        block!(elections, 5);
        assert_eq!(forwarded.as_deref(), expected, "the leader is {leading}");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn state_is_loaded_until_a_load_has_succeeded() -> Result<()> {
    block!(outages, 1);
    let mutex = FakeEtcd::new().session(TTL).await?.mutex("scheduler");
    let mut last = None;
    let mut loads = 0;
    for expected in [1, 2, 2] {
        let guard = mutex.lock().await?;
        let mut load_state = async || {
            loads += 1;
            anyhow::ensure!(loads > 1, "the first load fails");
            Ok(())
        };
        let beginning = async {
            block!(outages, 2);
            anyhow::Ok(())
        };
        assert_eq!(beginning.await.is_ok(), expected > 1);
        assert_eq!(loads, expected);
    }
    Ok(())
}
