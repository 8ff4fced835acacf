//! The faults, chosen by seed. Each kind comes once before any is repeated. Several can last at the same time.
//!
//! A fault that has begun runs to its end, and mends what it broke. So do not put a time limit around a whole fault:
//! limit the search for its moment, or a single request. A fault that cannot mend a process returns an error, which
//! fails the run.
//!
//! Whenever no fault lasts, the run fails unless every link is well.

mod rough;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::join_all;
use tenure::etcd_client::{AlarmAction, AlarmType};
use tokio::sync::{Mutex, MutexGuard};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::check::{NAMESPACE, SHARED, long};
use crate::history::{Event, Nanos, What, now};
use crate::leaders;
use crate::proxy::{Link, Mode};
use crate::secured;
use crate::stage::{MEMBERS, PROXIED, Result, SLOTS, Stage, lock};
use crate::store::{Standing, Store};
use crate::work::millis;
use crate::worker::Workload;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Fault {
    KillMember,
    KillLeader,
    /// To stop is to freeze, here and below.
    StopMemberBriefly,
    StopMemberForLong,
    StopLeaderForLong,
    LoseQuorum,
    MoveLeader,
    FullDatabase,
    RestartProxy,
    /// This and the next two break or slow the connections between members.
    IsolateMember,
    CutMembers,
    SlowMember,
    /// This and the next two keep a worker from reaching etcd.
    CutWorkerFromMember,
    CutWorkerFromAll,
    FreezeWorkerFromAll,
    StopWorkerBriefly,
    StopHolderForLong,
    KillHolder,
    KillWaiter,
    RevokeLease,
    /// Of a session that holds, and is also next in the same queue.
    RevokeLeaseOfNext,
    DeleteHeldKey,
    DeleteWaitingKey,
    DeletePartitionKey,
    DeleteMemberKey,
    /// All answers to a worker take up to half of the default TTL.
    SlowAnswers,
    RestartMember,
    RestartCluster,
    /// etcd's `gateway` before one worker freezes.
    HangGateway,
    /// Many clients use the `grpc-proxy` of one worker.
    LoadProxy,
    /// The proxies of one worker answer some requests by themselves, before or after they have passed them on.
    ProxyAnswers,
    /// One member fails some kinds of request, for the sessions that connect by themselves.
    HalfWorkingMember,
}

const ALL: [Fault; 32] = [
    Fault::KillMember,
    Fault::KillLeader,
    Fault::StopMemberBriefly,
    Fault::StopMemberForLong,
    Fault::StopLeaderForLong,
    Fault::LoseQuorum,
    Fault::MoveLeader,
    Fault::FullDatabase,
    Fault::RestartProxy,
    Fault::IsolateMember,
    Fault::CutMembers,
    Fault::SlowMember,
    Fault::CutWorkerFromMember,
    Fault::CutWorkerFromAll,
    Fault::FreezeWorkerFromAll,
    Fault::StopWorkerBriefly,
    Fault::StopHolderForLong,
    Fault::KillHolder,
    Fault::KillWaiter,
    Fault::RevokeLease,
    Fault::RevokeLeaseOfNext,
    Fault::DeleteHeldKey,
    Fault::DeleteWaitingKey,
    Fault::DeletePartitionKey,
    Fault::DeleteMemberKey,
    Fault::SlowAnswers,
    Fault::RestartMember,
    Fault::RestartCluster,
    Fault::HangGateway,
    Fault::LoadProxy,
    Fault::ProxyAnswers,
    Fault::HalfWorkingMember,
];

/// The names of the workers' locks and of their elections.
const NAMES: [&str; 12] = [
    "jobs",
    "queue",
    "pages",
    "permits",
    "file",
    "fenced",
    "leader",
    "office",
    "desk",
    "shelf-0",
    "shelf-1",
    long::NAME,
];

/// About a third of the long queue.
const GRANTS_BETWEEN_FAULTS: usize = 120;

/// How long the search for etcd's leader and its successor may take, and then how long the move may take.
const MOVE_TIMEOUT: Duration = Duration::from_secs(5);

/// The kinds that `names` lists, with commas between them. All of them if it lists none.
pub(crate) fn chosen(names: &str) -> Vec<Fault> {
    let chosen = |fault: &Fault| names.split(',').any(|name| name == format!("{fault:?}"));
    let chosen: Vec<_> = ALL.into_iter().filter(chosen).collect();
    if chosen.is_empty() { ALL.to_vec() } else { chosen }
}

/// Causes faults. One process suffers one at a time.
pub(crate) struct Injector {
    stage: Arc<Stage>,
    store: Store,
    faults: Vec<Fault>,
    members: [Mutex<()>; MEMBERS],
    /// Mostly one member at a time is killed or stopped: the loss of the quorum is a fault of its own.
    minority: Mutex<()>,
    slots: [Mutex<()>; SLOTS],
    /// One member at a time half works.
    half_working: Mutex<()>,
    /// How many faults last now.
    lasting: std::sync::Mutex<usize>,
    /// Says which links were broken at the first moment at which that was so without a fault.
    left_broken: OnceLock<String>,
    /// Fires when the faults are to end.
    over: CancellationToken,
}

impl Injector {
    pub(crate) fn new(stage: Arc<Stage>, store: Store, faults: Vec<Fault>, over: CancellationToken) -> Self {
        let (members, minority, slots, half_working, lasting, left_broken) = Default::default();
        Self { stage, store, faults, members, minority, slots, half_working, lasting, left_broken, over }
    }

    /// Causes faults until `over`, and returns when the last is.
    pub(crate) async fn run(self: Arc<Self>, mut rng: Rng) -> Result {
        let mut going: JoinSet<Result> = JoinSet::new();
        let mut deck = Vec::new();
        while !self.over.is_cancelled() {
            if deck.is_empty() {
                deck = self.faults.clone();
                rng.shuffle(&mut deck);
            }
            let fault = deck.pop().expect("it was just filled");
            let (injector, dice) = (self.clone(), rng.fork());
            going.spawn(async move {
                injector.inject(fault, dice).await?;
                injector.left_broken.get().map_or(Ok(()), |broken| Err(broken.as_str().into()))
            });
            // Alone, or on top of one another.
            while going.len() > 2 || (rng.bool() && !going.is_empty()) {
                going.join_next().await.expect("it is not empty")??;
            }
            let pause = Duration::from_millis(rng.u64(100..1_500));
            let _ = timeout(pause, self.over.cancelled()).await;
            if self.stage.workload == Workload::LongQueue && going.is_empty() {
                self.over.run_until_cancelled(self.let_queue_move()).await.transpose()?;
            }
        }
        while let Some(done) = going.join_next().await {
            done??;
        }
        Ok(())
    }

    /// Waits for some grants. Under faults without a break, hardly any waiter of the long queue would reach the front.
    async fn let_queue_move(&self) -> Result {
        let from = self.stage.history().len();
        let is_grant = |event: &&Event| matches!(event.what, What::Granted { .. });
        let moved = async {
            while self.stage.history()[from..].iter().filter(is_grant).count() < GRANTS_BETWEEN_FAULTS {
                sleep(millis(100)).await;
            }
        };
        timeout(Duration::from_secs(60), moved).await.map_err(|_| "the long queue stands still without a fault".into())
    }

    async fn inject(&self, fault: Fault, mut rng: Rng) -> Result {
        let (brief, long) = (self.brief(&mut rng), self.long(&mut rng));
        match fault {
            Fault::KillMember | Fault::StopMemberBriefly | Fault::StopMemberForLong | Fault::SlowMember => {
                self.on_member(
                    fault,
                    rng.usize(..MEMBERS),
                    if fault == Fault::StopMemberForLong { long } else { brief },
                )
                .await
            }
            Fault::KillLeader | Fault::StopLeaderForLong => {
                let _only = if rng.u32(..4) > 0 { Some(self.minority.lock().await) } else { None };
                let Ok(leader) = timeout(Duration::from_secs(3), self.stage.etcd.leader()).await else { return Ok(()) };
                self.on_member(fault, leader?, if fault == Fault::KillLeader { brief } else { long }).await
            }
            Fault::LoseQuorum => self.lose_quorum(rng, long).await,
            Fault::MoveLeader => {
                // Refused while there is no leader or the other one is behind.
                let _ = self.move_leader(rng).await;
                Ok(())
            }
            Fault::FullDatabase => self.fill_database(brief).await,
            Fault::RestartProxy => {
                let _lasting = self.begin(fault, format!("slot {PROXIED}"));
                self.stage.restart_proxy(brief).await
            }
            Fault::IsolateMember => {
                let member = rng.usize(..MEMBERS);
                let _away = self.if_leader(fault, member).await;
                self.cut(fault, |from, to| (from == member) != (to == member), member.to_string(), long).await
            }
            Fault::CutMembers => {
                let from = rng.usize(..MEMBERS);
                let to = (from + rng.usize(1..MEMBERS)) % MEMBERS;
                let both = rng.bool();
                let is_cut = |a, b| a != b && ((a, b) == (from, to) || both && (b, a) == (from, to));
                self.cut(fault, is_cut, format!("{from}-{to}"), long).await
            }
            Fault::CutWorkerFromMember | Fault::CutWorkerFromAll | Fault::FreezeWorkerFromAll => {
                self.cut_worker(fault, rng, long).await
            }
            Fault::StopWorkerBriefly | Fault::StopHolderForLong | Fault::KillHolder | Fault::KillWaiter => {
                self.on_worker(fault, rng, brief, long).await
            }
            Fault::RevokeLease | Fault::DeleteHeldKey | Fault::DeleteWaitingKey => {
                let _ = self.operate(fault, rng).await;
                Ok(())
            }
            Fault::RevokeLeaseOfNext => {
                // Such a moment may not come.
                let _ = self.revoke_lease_of_next(rng, brief + millis(1_500)).await;
                Ok(())
            }
            Fault::DeletePartitionKey | Fault::DeleteMemberKey => {
                let _ = self.delete_share(fault, rng).await;
                Ok(())
            }
            Fault::SlowAnswers => self.slow_answers(rng).await,
            Fault::RestartMember => self.restart(fault, &[rng.usize(..MEMBERS)]).await,
            Fault::RestartCluster => self.restart(fault, &[0, 1, 2]).await,
            Fault::HangGateway => self.hang_gateway(rng).await,
            Fault::LoadProxy => self.load_proxy().await,
            Fault::ProxyAnswers => self.proxy_answers(rng, long).await,
            Fault::HalfWorkingMember => self.half_work(rng).await,
        }
    }

    /// Shorter than the TTL.
    fn brief(&self, rng: &mut Rng) -> Duration {
        self.stage.ttl.mul_f64(0.1 + 0.7 * rng.f64())
    }

    /// Longer than the TTL.
    fn long(&self, rng: &mut Rng) -> Duration {
        self.stage.ttl.mul_f64(1.1 + 0.9 * rng.f64())
    }

    /// Says that a fault begins; that it is over says its end.
    fn begin(&self, fault: Fault, on: impl ToString) -> Lasting<'_> {
        *lock(&self.lasting) += 1;
        self.stage.note(What::Fault { kind: format!("{fault:?}"), on: on.to_string() });
        Lasting { injector: self, fault }
    }

    /// Says that a fault is over. If no other fault lasts, it checks the links.
    fn end(&self, fault: Fault) {
        self.stage.note(What::FaultOver { kind: format!("{fault:?}") });
        // While this is locked, no fault can begin and break a link.
        let mut lasting = lock(&self.lasting);
        *lasting -= 1;
        let broken = self.stage.broken_links();
        if *lasting == 0 && !broken.is_empty() {
            let _ = self.left_broken.set(format!("no fault lasts after {fault:?}, but {}", broken.join(", and ")));
        }
    }

    /// Asks a member whether it leads, just before it is stopped or cut off.
    async fn if_leader(&self, fault: Fault, member: usize) -> Option<LeaderAway<'_>> {
        let leads = timeout(self.stage.ttl, self.stage.etcd.metric(member, "etcd_server_is_leader", "")).await;
        matches!(leads, Ok(Ok(1.0))).then(|| LeaderAway { stage: &self.stage, fault, member, since: now() })
    }

    async fn on_member(&self, fault: Fault, member: usize, length: Duration) -> Result {
        let _alone = self.members[member].lock().await;
        let etcd = &self.stage.etcd;
        let _lasting = self.begin(fault, member);
        match fault {
            Fault::KillMember | Fault::KillLeader => {
                etcd.kill(member)?;
                sleep(length).await;
                etcd.restart(member).await?;
            }
            Fault::SlowMember => {
                let to = self.stage.between.iter().chain(&self.stage.clients).map(|links| &links[member]);
                let _slow = BrokenLinks::set(self.stage.between[member].iter().chain(to), Mode::Slow(length / 40));
                sleep(2 * length).await;
            }
            _ => {
                let away = self.if_leader(fault, member).await;
                etcd.pause(member)?;
                sleep(length).await;
                drop(away);
                etcd.resume(member)?;
            }
        }
        Ok(())
    }

    async fn lose_quorum(&self, mut rng: Rng, length: Duration) -> Result {
        let _only = self.minority.lock().await;
        let spared = rng.usize(..MEMBERS);
        let mut locks: Vec<MutexGuard<'_, ()>> = Vec::new();
        for member in (0..MEMBERS).filter(|member| *member != spared) {
            locks.push(self.members[member].lock().await);
        }
        let lost = || (0..MEMBERS).filter(|member| *member != spared);
        let (etcd, kills) = (&self.stage.etcd, rng.bool());
        let _lasting =
            self.begin(Fault::LoseQuorum, format!("all but {spared}, {}", if kills { "killed" } else { "stopped" }));
        let away = join_all(lost().filter(|_| !kills).map(|member| self.if_leader(Fault::LoseQuorum, member))).await;
        lost().try_for_each(|member| if kills { etcd.kill(member) } else { etcd.pause(member) })?;
        sleep(length).await;
        drop(away);
        for member in lost() {
            if kills {
                etcd.restart(member).await?;
            } else {
                etcd.resume(member)?;
            }
        }
        Ok(())
    }

    async fn move_leader(&self, mut rng: Rng) -> Result {
        let etcd = &self.stage.etcd;
        let members = secured::endpoints(etcd);
        let search = async {
            let leader = etcd.leader().await?;
            let target = (leader + rng.usize(1..MEMBERS)) % MEMBERS;
            let status = secured::admin(&members[target..=target]).await?.status().await?;
            let target_id = status.header().map_or(0, |header| header.member_id());
            Result::Ok((leader, target, target_id, secured::admin(&members[leader..=leader]).await?))
        };
        let (leader, target, target_id, mut client) = timeout(MOVE_TIMEOUT, search).await??;
        let _lasting = self.begin(Fault::MoveLeader, format!("{leader} to {target}"));
        // If the move fails, etcd never answers.
        timeout(MOVE_TIMEOUT, client.move_leader(target_id)).await??;
        Ok(())
    }

    /// Raises the alarm that a member raises when its database is full: etcd then takes deletions alone.
    async fn fill_database(&self, length: Duration) -> Result {
        let lasting = self.begin(Fault::FullDatabase, "all");
        self.alarm(AlarmAction::Activate).await?;
        sleep(length).await;
        self.alarm(AlarmAction::Deactivate).await?;
        drop(lasting);
        Ok(())
    }

    /// Insists, as long as it takes until there is a leader.
    async fn alarm(&self, action: AlarmAction) -> Result {
        // If a request to a frozen member were given up, it could raise the alarm again after the fault has ended.
        let limit = Duration::from_secs(if action == AlarmAction::Activate { 30 } else { 3 });
        loop {
            let mut client = secured::admin(&secured::endpoints(&self.stage.etcd)).await?;
            let asked = client.alarm(action, AlarmType::Nospace, None);
            if matches!(timeout(limit, asked).await, Ok(Ok(_))) {
                return Ok(());
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn cut(&self, fault: Fault, is_cut: impl Fn(usize, usize) -> bool, on: String, length: Duration) -> Result {
        let _lasting = self.begin(fault, on);
        let pairs = (0..MEMBERS).flat_map(|from| (0..MEMBERS).map(move |to| (from, to)));
        let links = pairs.filter(|(from, to)| is_cut(*from, *to)).map(|(from, to)| &self.stage.between[from][to]);
        let _cut = BrokenLinks::set(links, Mode::Cut);
        sleep(length).await;
        Ok(())
    }

    async fn cut_worker(&self, fault: Fault, mut rng: Rng, length: Duration) -> Result {
        // A leader works for long enough to meet its deadline.
        let (slot, member) = (self.slot_of(&mut rng, Rank::Holder, "leader").await, rng.usize(..MEMBERS));
        let _lasting = self.begin(fault, format!("slot {slot}, member {member}"));
        let mode = if fault == Fault::FreezeWorkerFromAll { Mode::Freeze } else { Mode::Cut };
        let links = &self.stage.clients[slot];
        let links = if fault == Fault::CutWorkerFromMember { &links[member..=member] } else { links };
        let _cut = BrokenLinks::set(links, mode);
        sleep(length).await;
        Ok(())
    }

    async fn on_worker(&self, fault: Fault, mut rng: Rng, brief: Duration, long: Duration) -> Result {
        let slot = match fault {
            Fault::StopWorkerBriefly => rng.usize(..SLOTS),
            Fault::KillWaiter => self.slot_of(&mut rng, Rank::Waiter, "leader").await,
            // Where it does most harm: amidst a write.
            _ => self.slot_of(&mut rng, Rank::Holder, "fenced").await,
        };
        let _alone = self.slots[slot].lock().await;
        let _lasting = self.begin(fault, format!("slot {slot}"));
        if matches!(fault, Fault::KillHolder | Fault::KillWaiter) {
            self.stage.kill(slot)?;
            sleep(Duration::from_millis(rng.u64(..500))).await;
            return self.stage.start(slot);
        }
        self.stage.stop(slot)?;
        sleep(if fault == Fault::StopWorkerBriefly { brief } else { long }).await;
        self.stage.wake(slot)
    }

    async fn operate(&self, fault: Fault, mut rng: Rng) -> Result {
        let rank = if fault == Fault::DeleteWaitingKey { Rank::Waiter } else { Rank::Holder };
        let mut names = NAMES;
        rng.shuffle(&mut names);
        let Some(standing) = self.standing(&mut rng, rank, names).await else { return Ok(()) };
        let _lasting = self.begin(fault, &standing.key);
        if fault == Fault::RevokeLease {
            self.store.revoke(standing.lease).await
        } else {
            self.store.delete(&standing.key).await
        }
    }

    /// Revokes the lease of a session that holds and is also the next in the same queue, in an election above all. Over
    /// a bad link, the news of the two keys arrives apart. Only the search for that session has the `limit`.
    async fn revoke_lease_of_next(&self, mut rng: Rng, limit: Duration) -> Result {
        let slot = rng.usize(..SLOTS);
        let holder = timeout(limit, self.holder_that_is_next(&mut rng, slot)).await??;
        let _lasting = self.begin(Fault::RevokeLeaseOfNext, &holder.key);
        let _narrow = BrokenLinks::set(&self.stage.clients[slot], Mode::Trickle(millis(5)));
        let revoked = self.store.revoke(holder.lease).await;
        sleep(millis(500)).await;
        revoked
    }

    /// Waits until a session holds and is also the next in the same queue. It mostly looks at the deputies of `slot`.
    async fn holder_that_is_next(&self, rng: &mut Rng, slot: usize) -> Result<Standing> {
        let deputies = leaders::deputies(self.stage.processes()[slot]);
        loop {
            let name = if rng.u32(..4) > 0 { &*deputies } else { NAMES[rng.usize(..NAMES.len())] };
            if let [holder, next, ..] = self.store.queue(name).await?.as_slice()
                && holder.lease == next.lease
            {
                return Ok(holder.clone());
            }
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Deletes the key of a member of the group that shares work, or of somebody who holds or waits for a partition.
    async fn delete_share(&self, fault: Fault, mut rng: Rng) -> Result {
        // The lock of a partition lies one level deeper than a member.
        let depth =
            format!("{NAMESPACE}{SHARED}/").matches('/').count() + usize::from(fault == Fault::DeletePartitionKey);
        let mut keys = self.store.queue(SHARED).await?;
        keys.retain(|standing| standing.key.matches('/').count() == depth);
        let Some(standing) = rng.choice(keys) else { return Ok(()) };
        let _lasting = self.begin(fault, &standing.key);
        self.store.delete(&standing.key).await
    }

    /// The slot of somebody who holds or waits, rather here than elsewhere, or any slot if the store does not say.
    async fn slot_of(&self, rng: &mut Rng, rank: Rank, preferred: &str) -> usize {
        let mut names = NAMES;
        rng.shuffle(&mut names);
        if let Some(found) = names.iter().position(|name| *name == preferred).filter(|_| rng.bool()) {
            names.swap(0, found);
        }
        let (chosen, processes) = (self.standing(rng, rank, names).await, self.stage.processes());
        let found = chosen.and_then(|standing| processes.iter().position(|process| standing.is_of(*process)));
        found.unwrap_or_else(|| rng.usize(..SLOTS))
    }

    /// Somebody who holds or waits somewhere.
    async fn standing(&self, rng: &mut Rng, rank: Rank, names: [&str; NAMES.len()]) -> Option<Standing> {
        for name in names {
            let mut queue = self.store.queue(name).await.ok()?;
            match rank {
                Rank::Holder if !queue.is_empty() => return Some(queue.swap_remove(0)),
                Rank::Waiter if queue.len() > 1 => return Some(queue.swap_remove(rng.usize(1..queue.len()))),
                _ => {}
            }
        }
        None
    }
}

#[derive(Clone, Copy, Debug)]
enum Rank {
    Holder,
    Waiter,
}

struct Lasting<'a> {
    injector: &'a Injector,
    fault: Fault,
}

impl Drop for Lasting<'_> {
    fn drop(&mut self) {
        self.injector.end(self.fault);
    }
}

/// Dropping it mends the links. Create it after the [`Lasting`] of its fault, so that it is dropped first.
#[must_use = "dropping it mends the links"]
struct BrokenLinks<'a>(Vec<&'a Link>);

impl<'a> BrokenLinks<'a> {
    fn set(links: impl IntoIterator<Item = &'a Link>, mode: Mode) -> Self {
        let links = Vec::from_iter(links);
        for link in &links {
            link.set(mode);
        }
        Self(links)
    }
}

impl Drop for BrokenLinks<'_> {
    fn drop(&mut self) {
        for link in &self.0 {
            link.set(Mode::Pass);
        }
    }
}

/// Dropping it says that the member is back.
struct LeaderAway<'a> {
    stage: &'a Stage,
    fault: Fault,
    member: usize,
    since: Nanos,
}

impl Drop for LeaderAway<'_> {
    fn drop(&mut self) {
        self.stage.note(What::LeaderBack {
            member: self.member,
            kind: format!("{:?}", self.fault),
            away: now() - self.since,
        });
    }
}
