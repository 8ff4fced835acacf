//! Which public types can be sent to other threads, shared and moved. Without this test, a change could break it
//! unnoticed.

use std::error::Error as StdError;
use std::fmt::{Debug, Display};
use std::future::Future;
use std::hash::Hash;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use tenure::etcd_client::{Client, Txn};
use tenure::testing::FakeEtcd;
use tenure::{
    Assignment, Deadline, Direct, Election, Error, FencingToken, Group, Guard, Health, Kind, Leader, Leadership, Loss,
    Lost, Member, MemberInfo, Members, MultiGuard, Mutex, Number, NumberPool, Observation, Observations, Once,
    Partition, Partitions, ReentrantMutex, Registration, Revocation, RevocationRequested, Role, RwLock, ScheduledSlot,
    Semaphore, Session, SessionBuilder, Slot, Ticket, Viewer, Waiter,
};
use tokio_stream::{Stream, StreamExt as _};
use tokio_util::sync::CancellationToken;

fn shared<T: Debug + Send + Sync + 'static>() {}
fn handle<T: Clone + Debug + Send + Sync + Unpin + 'static>() {}
fn value<T: Copy + Eq + Debug + Send + Sync + Unpin + 'static>() {}
fn ordered<T: Copy + Ord>() {}
fn future<F: Future + Send + 'static>(_: F) {}

#[test]
fn handles_can_be_cloned_and_shared() {
    handle::<Session>();
    handle::<Mutex>();
    handle::<RwLock>();
    handle::<Semaphore>();
    handle::<Election>();
    handle::<Lost>();
    handle::<Revocation>();
    handle::<RevocationRequested>();
    handle::<Waiter>();
    handle::<Leader>();
    handle::<Observation>();
    handle::<Role>();
    handle::<tenure::Latest<Role>>();
    handle::<NumberPool>();
    handle::<Once>();
    handle::<Viewer>();
    handle::<Group>();
    handle::<MemberInfo>();
    handle::<Partitions>();
    handle::<Assignment>();
    handle::<Direct>();
    handle::<FakeEtcd>();
}

#[test]
fn guards_tickets_and_builders_can_be_sent_and_shared() {
    shared::<ReentrantMutex>();
    shared::<Guard>();
    shared::<MultiGuard>();
    shared::<Leadership>();
    shared::<Ticket>();
    shared::<Number>();
    shared::<Slot>();
    shared::<ScheduledSlot>();
    shared::<Ticket<Leadership>>();
    shared::<SessionBuilder>();
    shared::<Member>();
    shared::<Registration>();
    shared::<Partition>();
    shared::<Error>();
}

#[test]
fn values_are_plain() {
    value::<Deadline>();
    value::<Kind>();
    value::<FencingToken>();
    value::<Health>();
    value::<Loss>();
    ordered::<Deadline>();
    ordered::<FencingToken>();
    fn token<T: Display + FromStr + Into<i64> + Hash>() {}
    token::<FencingToken>();
    fn error<T: StdError + Display>() {}
    error::<Loss>();
    error::<Error>();
    fn converts<T: From<Loss>>() {}
    converts::<Error>();
}

/// `Lost` goes into any `select!`, without a pin.
#[test]
fn lost_is_an_unpin_future() {
    fn check<T: Future<Output = Loss> + Clone + Send + Sync + Unpin + 'static>() {}
    check::<Lost>();
}

/// So does what a holder is asked.
#[test]
fn a_request_for_revocation_is_an_unpin_future() {
    fn check<T: Future<Output = Revocation> + Clone + Send + Sync + Unpin + 'static>() {}
    check::<RevocationRequested>();
}

/// Observers are polled wherever their owner likes.
#[test]
fn observations_are_an_unpin_stream() {
    fn check<T: Stream<Item = tenure::Result<I>> + Debug + Send + Unpin + 'static, I>() {}
    check::<Observations, Observation>();
    fn latest<S: Stream<Item = Health> + Unpin + Send + Sync>() {}
    latest::<tenure::Latest<Health>>();
    check::<Members, Vec<MemberInfo>>();
}

/// All that a hold can do an office can do: a leadership is a guard.
#[test]
fn a_leadership_is_a_guard() {
    fn check<T: std::ops::Deref<Target = Guard>>() {}
    check::<Leadership>();
}

/// Compiled, and never run: every future can be given to `tokio::spawn`.
#[expect(dead_code, reason = "compiling it is the test")]
fn every_future_can_be_spawned(
    client: fn() -> Client,
    session: fn() -> Session,
    mutex: fn() -> Mutex,
    guard: fn() -> Guard,
    ticket: fn() -> Ticket,
) {
    future(Session::connect(["localhost:2379"]));
    future(Session::connect(vec!["localhost:2379".to_owned()]));
    future(Session::open(client()));
    future(Session::builder(client()).open());
    future(Session::builder(client()).isolated(["localhost:2379"], tenure::connect_options()).open());
    let here = session();
    future(async move { here.close().await });

    let here = mutex();
    future(async move { here.lock().await });
    let here = mutex();
    future(async move { here.try_lock().await });
    let here = mutex();
    future(async move { here.try_lock_for(Duration::ZERO).await });
    let here = mutex();
    future(async move { here.enqueue().await });
    let here = mutex();
    future(async move { here.queue().await });

    let here = mutex();
    future(async move { here.request_revocation("reason").await });
    let here = mutex();
    future(async move { here.force_release("1".parse().unwrap()).await });

    let mut here = ticket();
    future(async move { here.granted().await });
    let here = ticket();
    future(async move { here.position().await });

    future(guard().lost());
    future(guard().revocation_requested());
    future(guard().unlock());
    let here = guard();
    future(async move { here.run(async {}).await });
    let here = guard();
    future(async move { here.verify().await });
    let here = guard();
    future(async move { here.txn(Txn::new()).await });
}

/// The same for an owner's handle.
#[expect(dead_code, reason = "compiling it is the test")]
fn every_future_of_a_reentrant_lock_can_be_spawned(owner: fn() -> ReentrantMutex) {
    let mut here = owner();
    future(async move { here.lock().await });
    let mut here = owner();
    future(async move { here.try_lock().await });
    let mut here = owner();
    future(async move { here.try_lock_for(Duration::ZERO).await });
    let here = owner();
    future(async move { here.queue().await });
}

/// The same for the locks that several may hold.
#[expect(dead_code, reason = "compiling it is the test")]
fn every_future_of_a_shared_lock_can_be_spawned(rwlock: fn() -> RwLock, semaphore: fn() -> Semaphore) {
    let here = rwlock();
    future(async move { here.read().await });
    let here = rwlock();
    future(async move { here.write().await });
    let here = rwlock();
    future(async move { here.try_read().await });
    let here = rwlock();
    future(async move { here.try_write().await });
    let here = rwlock();
    future(async move { here.try_read_for(Duration::ZERO).await });
    let here = rwlock();
    future(async move { here.try_write_for(Duration::ZERO).await });
    let here = rwlock();
    future(async move { here.enqueue_read().await });
    let here = rwlock();
    future(async move { here.enqueue_write().await });
    let here = rwlock();
    future(async move { here.queue().await });
    let here = semaphore();
    future(async move { here.acquire().await });
    let here = semaphore();
    future(async move { here.acquire_many(1).await });
    let here = semaphore();
    future(async move { here.try_acquire().await });
    let here = semaphore();
    future(async move { here.try_acquire_many(1).await });
    let here = semaphore();
    future(async move { here.try_acquire_for(Duration::ZERO).await });
    let here = semaphore();
    future(async move { here.try_acquire_many_for(1, Duration::ZERO).await });
    let here = semaphore();
    future(async move { here.enqueue().await });
    let here = semaphore();
    future(async move { here.enqueue_many(1).await });
    let here = semaphore();
    future(async move { here.queue().await });
    let here = rwlock();
    future(async move { here.request_revocation("reason").await });
    let here = semaphore();
    future(async move { here.request_revocation("reason").await });
}

/// The same for several locks at once, whatever their names are given in.
#[expect(dead_code, reason = "compiling it is the test")]
fn every_future_of_several_locks_can_be_spawned(session: fn() -> Session, guards: fn() -> MultiGuard) {
    let here = session();
    future(async move { here.lock_all(["a", "b"]).await });
    let here = session();
    future(async move { here.lock_all(vec!["a".to_owned()]).await });
    let here = session();
    future(async move { here.try_lock_all((0..3).map(|n| n.to_string())).await });
    let here = session();
    future(async move { here.try_lock_all_for(["a", "b"], Duration::ZERO).await });
    future(guards().lost());
    future(guards().unlock());
    let here = guards();
    future(async move { here.run(async {}).await });
    let here = guards();
    future(async move { here.verify().await });
    let here = guards();
    future(async move { here.txn(Txn::new()).await });
}

/// Work under a lock borrows the guard and whatever is around it, and the whole can still be spawned.
#[expect(dead_code, reason = "compiling it is the test")]
fn work_under_every_kind_of_lock_can_be_spawned(session: fn() -> Session) {
    let (here, text) = (session(), String::new());
    let work = async move {
        let (mutex, limit) = (here.mutex("a"), Duration::ZERO);
        mutex.with(async |guard| guard.txn(Txn::new()).await.map(|_| text.len())).await??;
        mutex.try_with(async |guard| guard.verify().await).await??;
        mutex.try_with_for(limit, async |guard| guard.verify().await).await??;
        mutex.reentrant().with(async |guard, _| guard.verify().await).await??;
        here.rwlock("a").with_read(async |guard| guard.verify().await).await??;
        here.rwlock("a").try_with_write_for(limit, async |guard| guard.verify().await).await??;
        here.semaphore("a", 2).with_many(2, async |guard| guard.verify().await).await??;
        here.with_all(["a", "b"], async |guards| guards.verify().await).await??;
        here.semaphore("a", 1).with(async |guard| guard.verify().await).await?
    };
    future(work);
    let here = session();
    future(async move { here.once("a").run("slot", || async { _ = text_of(&here).await }).await });
    let viewer = Viewer::new(session().client());
    future(async move {
        viewer.leader("a").await?;
        drop(viewer.observe("a").await?);
        viewer.candidates("a").await?;
        viewer.holders("a").await
    });
    let here = session();
    future(async move { here.once("a").try_run("slot", || here.close()).await });
    // The error need not be `Send`.
    let here = session();
    future(
        async move { here.once("a").try_run("slot", || async { Err::<(), _>(std::rc::Rc::new(())) }).await.is_ok() },
    );
}

async fn text_of(session: &Session) -> String {
    session.identity().to_owned()
}

/// The same for groups, registrations and partitions.
#[expect(dead_code, reason = "compiling it is the test")]
fn every_future_of_a_group_can_be_spawned(session: fn() -> Session, member: fn() -> Member, group: fn() -> Group) {
    let here = group();
    future(async move { here.join("value").await });
    let here = group();
    future(async move { here.members().await });
    let here = group();
    future(async move { here.observe().await?.next().await.transpose() });
    let here = member();
    future(async move { here.update("value").await });
    future(member().leave());
    let here = session();
    future(async move {
        let registration = here.register("key", "value").await?;
        registration.update(vec![0]).await?;
        registration.withdraw().await
    });
    let here = session();
    future(async move { here.partitions("a", 1).assignment().await });
    let work = |partition: Arc<Partition>| async move { partition.ending().cancelled().await };
    future(session().partitions("a", 1).run("value", CancellationToken::new(), work));
}

/// The same for elections, with work that borrows nothing.
#[expect(dead_code, reason = "compiling it is the test")]
fn every_future_of_an_election_can_be_spawned(
    election: fn() -> Election,
    leadership: fn() -> Leadership,
    ticket: fn() -> Ticket<Leadership>,
) {
    let here = election();
    future(async move { here.campaign("value").await });
    let here = election();
    future(async move { here.try_campaign("value".to_owned()).await });
    let here = election();
    future(async move { here.try_campaign_for(vec![0], Duration::ZERO).await });
    let here = election();
    future(async move { here.enqueue("value").await });
    let here = election();
    future(async move { here.leader().await });
    let here = election();
    future(async move { here.observe().await });
    let here = election();
    future(async move { here.candidates().await });
    let here = election();
    future(async move { here.request_revocation("reason").await });
    let here = election();
    future(async move { here.force_release("1".parse().unwrap()).await });
    let mut terms = 0;
    let work = move |term: Arc<Leadership>| {
        terms += 1;
        async move {
            let _ = term.proclaim(terms.to_string()).await;
            term.ending().cancelled().await;
        }
    };
    future(election().grace(Duration::ZERO).run("value", CancellationToken::new(), work));
    let work = |term: Arc<Leadership>| async move { term.proclaim("value").await };
    future(election().try_run("value", CancellationToken::new(), work));
    let here = election();
    future(async move { here.step_down().await });

    let mut here = ticket();
    future(async move { here.granted().await });
    let here = leadership();
    future(async move { here.proclaim("value").await });
    let here = leadership();
    future(async move { here.transfer_to("identity").await });
    future(leadership().resign());
}
