//! The families of faults. Their bounds are the figures of the guide's pages on connecting and on leases.

use crate::cluster::Direction::{self, *};
use crate::cluster::Fault::{self, *};
use crate::cluster::{Kind, MEMBERS};
use crate::figure::Figure::*;
use crate::plan::{Load, Plan, Route, Unlucky};
use crate::revival::Revival;
use crate::simulate;
use crate::steady::{self, Steady};
use crate::world::Millis;

const ALL: &[usize] = &[0, 1, 2];
const LAST: &[usize] = &[MEMBERS - 1];
const OTHERS: &[usize] = &[0, 1];
const FLEET: usize = 50;

/// Longer than any time limit, and than two leases.
const LASTING_FAULT: Millis = 25_000;

/// The longest time without a leader or holder while etcd serves, after etcd or the network was away.
const IDLE_AFTER_OUTAGE: Millis = 1_500;

/// The same if a member is silent. A waiter notices that at its next renewal.
const IDLE_BESIDE_SILENCE: Millis = 2_500;

/// The same if the member has answered slowly, and so gets more time.
const IDLE_AFTER_SLOW_ANSWERS: Millis = 5_000;

/// The same if the member still renews leases. A waiter notices that when its watch tests itself.
const IDLE_BESIDE_SILENT_WATCH: Millis = 6_500;

/// A session dials so soon after its last renewal if the member hangs: 1,667 ms until the next one, 500 ms for the answer,
/// and 150 ms for a check.
const SILENCE_UNTIL_DIAL: Millis = 2_350;

/// The renewal streams of thirty sessions, one that follows a move, and a health check if its session closes before the
/// answer to a renewal.
const STREAMS_WITH_ONE_FOLLOWER: u64 = 30 + 1 + 1;

fn one() -> [usize; 1] {
    [fastrand::usize(..MEMBERS)]
}

fn two() -> [usize; 2] {
    let [first] = one();
    [first, (first + 1) % MEMBERS]
}

/// Half of the runs reach the limit.
fn up_to(limit: Millis) -> Millis {
    fastrand::u64(limit / 2..limit * 3 / 2).min(limit)
}

fn direction() -> Direction {
    fastrand::choice([ToEtcd, FromEtcd]).unwrap()
}

fn sickness() -> Fault {
    let set = fastrand::u8(1..16);
    let kinds = [Kind::Read, Kind::Write, Kind::Watch, Kind::Renewal];
    let kinds = kinds.into_iter().filter(|kind| set >> *kind as u8 & 1 == 1).collect();
    Sick { kinds, refuses: fastrand::bool() }
}

/// Answers take up to half of the TTL.
fn delay(spread: u64) -> Fault {
    let most = fastrand::u64(200..5_500).min(4_950);
    Latency { least: most / spread, most }
}

fn slowness() -> Fault {
    let most = fastrand::u64(200..4_800);
    Slow { least: most / fastrand::u64(1..10), most }
}

/// Returns any fault, and how long it lasts.
fn any_fault(longest: Millis) -> (Millis, Fault) {
    let plain = [Killed, Draining, Frozen, Isolated, Stalled, Loss(100), Loss(20), Reset, Forgotten];
    let drawn = [sickness(), delay(50), slowness(), Cut(fastrand::usize(..3))];
    let one_way = [Blocked(direction()), Delayed(direction(), up_to(3_000))];
    let fault = fastrand::choice([&plain[..], &drawn, &one_way].concat()).unwrap();
    (if matches!(fault, Reset | Forgotten) { 1 } else { fastrand::u64(100..longest) }, fault)
}

/// etcd has a leader again after `lasts`.
fn crash<'a>(plan: &'a mut Plan, members: &[usize], lasts: Millis) -> &'a mut Plan {
    plan.fault(members, fastrand::u64(300..lasts), Killed).fault(ALL, lasts, SplitVote)
}

fn survives(plan: &mut Plan, idle: Millis) {
    plan.ends_no_term().spares_the_user().at_most(IdleInVain, idle);
}

/// A balancer chooses by chance, so it can lead several dials in a row to the silent member. Seven in a row, once in
/// 2,187 times, take long enough for jeopardy, but cost no lease.
fn allow_unlucky_dials(plan: &mut Plan) {
    if plan.service.route == Route::Balancer {
        plan.with_bad_luck(IdleInVain, 10_000);
        plan.with_bad_luck_in(Unlucky::Hundredth, Jeopardy, 2).with_bad_luck_in(Unlucky::Hundredth, TermsLost, 1);
    }
}

/// One member is silent for good.
fn survives_silence(plan: &mut Plan) {
    survives(plan, IDLE_BESIDE_SILENCE);
    allow_unlucky_dials(plan);
}

/// The replicas have started when the faults begin.
fn fleet(plan: &mut Plan) -> &mut Plan {
    plan.replicas = FLEET;
    plan.service.load = Load::Idle;
    plan.deploys_after = None;
    plan.at = 8_000;
    plan.at_most(LeasesLost, 0).at_most(FailedOpens, 0)
}

#[test]
fn calm() {
    simulate(|plan| {
        survives(plan.any_size().fault(&[], LASTING_FAULT, Reset), 500);
        plan.at_most(Dials, 4).at_most(Logins, 4).at_most(Copies, 0);
    });
}

#[test]
fn kill() {
    simulate(|plan| survives(plan.fault(&one(), LASTING_FAULT, Killed), IDLE_AFTER_OUTAGE));
}

#[test]
fn restart() {
    simulate(|plan| survives(crash(plan.any_size(), ALL, up_to(4_000)), IDLE_AFTER_OUTAGE));
}

#[test]
fn quorum() {
    simulate(|plan| survives(crash(plan, &two(), up_to(4_000)), IDLE_AFTER_OUTAGE));
}

#[test]
fn blackout() {
    simulate(|plan| {
        plan.any_size().fault(ALL, up_to(4_000), Loss(100)).ends_no_term().at_most(IdleInVain, IDLE_AFTER_OUTAGE);
    });
}

#[test]
fn rolling() {
    simulate(|plan| {
        let [first] = one();
        for member in (first..first + MEMBERS).map(|member| member % MEMBERS) {
            plan.fault(&[member], 7_500, Draining).later(7_000).fault(&[member], 3_000, Killed).later(7_000);
        }
        survives(plan, IDLE_AFTER_OUTAGE);
    });
}

#[test]
fn reset() {
    simulate(|plan| {
        plan.any_size();
        for _ in 0..8 {
            plan.fault(ALL, 1, Reset).later(fastrand::u64(..6_000));
        }
        survives(plan, IDLE_AFTER_OUTAGE);
    });
}

/// The connections between the members break for a moment. A call with a limit of 3 s still succeeds.
#[test]
fn lost_writes() {
    simulate(|plan| {
        plan.service.load = Load::Busy;
        plan.deploys_after = None;
        for _ in 0..5 {
            plan.fault(ALL, 300, LosesWrites).later(5_000);
        }
        survives(plan.at_most(FailedTries, 0), IDLE_BESIDE_SILENCE);
    });
}

#[test]
fn freeze() {
    simulate(|plan| survives_silence(plan.fault(&one(), LASTING_FAULT, Frozen)));
}

#[test]
fn power() {
    simulate(|plan| {
        let member = one();
        plan.fault(&member, LASTING_FAULT, Frozen).fault(&member, LASTING_FAULT, Loss(100));
        survives_silence(plan);
    });
}

#[test]
fn isolate() {
    simulate(|plan| survives_silence(plan.fault(&one(), LASTING_FAULT, Isolated)));
}

#[test]
fn unreachable() {
    simulate(|plan| survives_silence(plan.fault(&one(), LASTING_FAULT, Loss(100))));
}

#[test]
fn forgotten() {
    simulate(|plan| {
        plan.any_size().fault(ALL, 1, Forgotten).ends_no_term().at_most(UserLeasesLost, 0);
        plan.at_most(IdleInVain, IDLE_BESIDE_SILENCE);
        if plan.members == 1 {
            plan.with_bad_luck(IdleInVain, 4_000);
        }
    });
}

#[test]
fn stall() {
    simulate(|plan| {
        survives(plan.fault(&[fastrand::usize(1..MEMBERS)], LASTING_FAULT, Stalled), IDLE_BESIDE_SILENT_WATCH);
    });
}

#[test]
fn sick() {
    simulate(|plan| survives(plan.fault(&one(), LASTING_FAULT, sickness()), IDLE_BESIDE_SILENT_WATCH));
}

/// The sessions leave a member that still renews. Only their renewals would soon notice if the next one hangs.
#[test]
fn renewals_follow() {
    simulate(|plan| {
        plan.service.route = Route::LastMember;
        plan.service.load = Load::Busy;
        plan.deploys_after = None;
        let fault = fastrand::choice([Sick { kinds: vec![Kind::Write], refuses: fastrand::bool() }, Draining]).unwrap();
        plan.fault(LAST, LASTING_FAULT, fault).ends_no_term().at_most(StrayRenewals, 0);
    });
}

/// A member hangs or is slow for a moment, goes on, and then hangs for good.
#[test]
fn dying() {
    simulate(|plan| {
        let member = one();
        let hiccup = fastrand::u64(500..3_000);
        plan.fault(&member, hiccup, fastrand::choice([Frozen, slowness()]).unwrap());
        plan.later(hiccup + fastrand::u64(100..4_000)).fault(&member, LASTING_FAULT, Frozen);
        allow_unlucky_dials(plan.ends_no_term().at_most(IdleInVain, IDLE_BESIDE_SILENCE));
        // Rarely, the client still takes the member for slow when it hangs.
        if plan.service.route != Route::Balancer {
            plan.with_bad_luck(IdleInVain, IDLE_AFTER_SLOW_ANSWERS);
        }
    });
}

/// All members hang for a moment, and then one does for good.
#[test]
fn hiccup() {
    simulate(|plan| {
        let hiccup = up_to(2_800);
        plan.fault(ALL, hiccup, Frozen).fault(ALL, hiccup, SplitVote);
        plan.later(hiccup + fastrand::u64(300..1_500)).fault(&one(), LASTING_FAULT, Frozen).ends_no_term();
        allow_unlucky_dials(plan.at_most(IdleInVain, IDLE_AFTER_SLOW_ANSWERS));
    });
}

/// Any fault, on one member at a time.
#[test]
fn series() {
    simulate(|plan| {
        for _ in 0..6 {
            let (lasts, fault) = any_fault(8_000);
            let member = one();
            plan.fault(&member, lasts, fault.clone()).later(lasts);
            if fault == Draining {
                plan.fault(&member, 1, Killed);
            }
            plan.later(fastrand::u64(2_000..6_000));
        }
        plan.ends_no_term().at_most(IdleInVain, IDLE_BESIDE_SILENT_WATCH);
    });
}

#[test]
fn loss() {
    simulate(|plan| {
        plan.any_size().fault(ALL, LASTING_FAULT, Loss(fastrand::u8(1..=10))).ends_no_term();
    });
}

#[test]
fn far() {
    simulate(|plan| {
        plan.fault(&one(), LASTING_FAULT, delay(1)).ends_no_term();
    });
}

#[test]
fn slow_member() {
    simulate(|plan| {
        plan.fault(&one(), LASTING_FAULT, slowness()).ends_no_term().at_most(IdleInVain, IDLE_AFTER_SLOW_ANSWERS);
    });
}

/// Answers are late, but too early for a failover.
fn lateness(most: Millis) -> Fault {
    let time = fastrand::u64(300..=most);
    fastrand::choice([Slow { least: time, most: time }, Delayed(direction(), time)]).unwrap()
}

/// All replicas are on the same follower, with streams of their own. Each may move once.
fn on_a_follower<'a>(plan: &'a mut Plan, steady: &'static [Steady]) -> &'a mut Plan {
    plan.service.route = Route::LastMember;
    plan.service.load = Load::Streams;
    plan.service.steady = steady;
    plan.deploys_after = None;
    plan.at = steady::BEGIN;
    plan.ends_no_term().spares_the_user().at_most(Moves, 3)
}

/// The sessions leave after a few locks. The member still serves the user's streams.
#[test]
fn late_member() {
    simulate(|plan| {
        on_a_follower(plan, &[Steady::Locks]).fault(LAST, LASTING_FAULT, lateness(700));
        plan.at_most(SlowLocks, 3 * 2).at_most(IllStreamsEnded, 0).at_most(StrayRenewals, 0);
    });
}

/// The user hears of the hang in time to renew a lease of 5 s elsewhere.
#[test]
fn late_then_frozen() {
    simulate(|plan| {
        plan.service.user_ttl = 5_000;
        on_a_follower(plan, &[Steady::Locks]).fault(LAST, 3_000, lateness(400));
        plan.later(fastrand::u64(3_000..15_000)).fault(LAST, 10_000, Frozen);
    });
}

/// A write that never gets its answer is no reason to check the old member all the time.
#[test]
fn late_and_abandoned() {
    simulate(|plan| {
        on_a_follower(plan, &[Steady::Locks, Steady::GivesUp]).fault(LAST, 5_000, lateness(400));
        // Three reads each time: every 5 s, and up to five times more while the pauses grow. Five more to connect and move.
        plan.at_most(Checks, 3 * (3 * (6 + 5) + 5));
    });
}

/// Wherever the sessions go, that member is soon late.
#[test]
fn late_in_turns() {
    simulate(|plan| {
        on_a_follower(plan, &[Steady::Locks]);
        for member in [2, 0, 1, 2, 0] {
            plan.fault(&[member], 3_000, lateness(400)).later(3_000);
        }
    });
}

/// Each session dials once to compare, and stays.
#[test]
fn late_everywhere() {
    simulate(|plan| {
        on_a_follower(plan, &[Steady::Locks]).fault(ALL, LASTING_FAULT, lateness(400));
        plan.at_most(Moves, 0).at_most(Dials, 3 * 2);
    });
}

/// One of the given endpoints has become another cluster. The sessions go to the third one.
#[test]
fn late_beside_another_cluster() {
    simulate(|plan| {
        plan.replicas = 6;
        plan.round_trip = 2;
        plan.at = 0;
        plan.fault(OTHERS, 2_000, Blocked(ToEtcd));
        on_a_follower(plan, &[Steady::Locks]).service.route = Route::AllMembers;
        plan.fault(&[1], LASTING_FAULT, fastrand::choice([Foreign, Refounded]).unwrap());
        plan.fault(LAST, LASTING_FAULT, lateness(400)).at_most(Moves, 6).at_most(SlowLocks, 6 * 2);
    });
}

/// One replica has no streams of its own, and takes locks on a follower.
fn alone_on_a_follower(plan: &mut Plan) -> &mut Plan {
    plan.replicas = 1;
    on_a_follower(plan, &[Steady::Locks]).service.load = Load::Idle;
    plan
}

/// The leader shuts down after the move. Neither its successor nor an observer hears of that from the slow member.
#[test]
fn late_with_waiters() {
    simulate(|plan| {
        on_a_follower(plan, &[Steady::Locks]).fault(LAST, LASTING_FAULT, lateness(400));
        plan.deploys_after = Some(6_000);
        plan.at_most(Moves, 4).at_most(StrayEvents, 0);
    });
}

/// A comparison finds nobody better.
fn compares_in_vain(plan: &mut Plan) -> &mut Plan {
    alone_on_a_follower(plan).fault(ALL, 3_000, Slow { least: 400, most: 400 })
}

/// The member hangs when the locks have ended, so no request begins the search.
#[test]
fn late_in_vain_then_frozen() {
    simulate(|plan| {
        compares_in_vain(plan).later(fastrand::u64(19_000..22_000)).fault(LAST, 10_000, Frozen);
        plan.at_most(SilenceUntilDial, SILENCE_UNTIL_DIAL);
    });
}

/// After the pause, only one member is late. Five locks can be slow the first time, and three the second time.
#[test]
fn late_in_vain_then_late() {
    simulate(|plan| {
        compares_in_vain(plan).later(63_000).fault(LAST, 12_000, lateness(400)).at_most(SlowLocks, 5 + 3);
        plan.service.steady_until = plan.at + 12_000;
    });
}

/// A stream that has sent more than 16 kB in small messages is no large value.
#[test]
fn late_with_an_old_stream() {
    simulate(|plan| {
        alone_on_a_follower(plan).service.steady = &[Steady::Locks, Steady::Observes];
        plan.later(7_000).fault(LAST, 10_000, lateness(400)).at_most(SlowLocks, 3);
    });
}

/// A large value 20 s ago has not caused the move, so the renewals follow at once.
#[test]
fn late_long_after_a_download() {
    simulate(|plan| {
        alone_on_a_follower(plan).service.load = Load::Download;
        plan.later(19_000).fault(LAST, 10_000, lateness(400)).at_most(SlowLocks, 3).at_most(StrayRenewals, 0);
        plan.service.steady_until = plan.at + 10_000;
    });
}

/// Thirty sessions share a client, which leaves a slow member. Further faults begin when the locks have ended.
fn shared_client_moves(plan: &mut Plan) -> &mut Plan {
    plan.service.sessions = 30;
    alone_on_a_follower(plan).later(2_000).fault(LAST, 5_000, lateness(400)).at_most(SlowLocks, 2);
    plan.later(fastrand::u64(17_000..20_000))
}

/// The renewals that have followed notice it for all, as soon as those of a single session do.
#[test]
fn shared_new_member_hangs() {
    simulate(|plan| {
        shared_client_moves(plan).fault(OTHERS, 12_000, Blocked(ToEtcd)).at_most(SilenceUntilDial, SILENCE_UNTIL_DIAL);
    });
}

/// The renewals that have stayed find the new member before jeopardy.
#[test]
fn shared_old_member_hangs() {
    simulate(|plan| _ = shared_client_moves(plan).fault(LAST, 12_000, Frozen).at_most(Moves, 1));
}

/// The watches take 31 of 35 streams, so the client moves three times to find room for all renewals. If eight of these
/// followed each move, they would fill each new connection.
#[test]
fn shared_full_connection() {
    simulate(|plan| {
        plan.service.sessions = 30;
        alone_on_a_follower(plan).at = 0;
        plan.fault(ALL, LASTING_FAULT, FewStreams(35)).at_most(Moves, 3);
    });
}

/// The new member allows fewer streams than the sessions have had for long. The renewals that follow leave room there.
#[test]
fn shared_smaller_connection() {
    simulate(|plan| {
        plan.service.sessions = 30;
        alone_on_a_follower(plan).later(32_000).fault(OTHERS, 8_000, FewStreams(50));
        plan.fault(LAST, 8_000, lateness(400)).at_most(Moves, 1).at_most(SlowLocks, 3);
        plan.service.steady_until = plan.at + 8_000;
    });
}

/// A few sessions all take their renewals along, so that any of them can close.
#[test]
fn shared_by_a_few() {
    simulate(|plan| {
        plan.service.sessions = 8;
        alone_on_a_follower(plan).later(30_000).fault(LAST, 8_000, lateness(400));
        plan.at_most(SlowLocks, 3).at_most(StrayRenewals, 0);
        plan.service.steady_until = plan.at + 8_000;
    });
}

/// The client leaves a member that goes on renewing in a past term. The new term counts after 2 s, so each of the 29
/// streams that have stayed has two stray renewals at most.
#[test]
fn shared_past_term() {
    simulate(|plan| {
        plan.service.sessions = 30;
        alone_on_a_follower(plan).later(2_000).fault(LAST, 5_000, lateness(400));
        plan.fault(OTHERS, LASTING_FAULT, Term(2)).at_most(Moves, 1).at_most(StrayRenewals, 29 * 2);
        // On a paused clock, the old and the new stream of a lease can renew in the same instant. Then both go on.
        plan.with_bad_luck(StrayRenewals, 29 * 4);
    });
}

/// A proxy has given about ten of the streams to the member in a past term. If the others followed, too, the proxy could
/// give them to that member.
#[test]
fn shared_past_term_behind_a_proxy() {
    simulate(|plan| {
        plan.service.sessions = 30;
        alone_on_a_follower(plan).at = 0;
        plan.fault(LAST, 8_000, Spread).later(8_000).fault(LAST, 5_000, Draining);
        plan.fault(OTHERS, LASTING_FAULT, Term(2)).at_most(RenewalStreams, STREAMS_WITH_ONE_FOLLOWER + 22);
    });
}

/// Renewals that have waited for an election show the term before it. Their streams stay where they are.
#[test]
fn shared_ordinary_election() {
    simulate(|plan| {
        shared_client_moves(plan);
        // Each term shows when the one before has ended. So the elections meet every phase of the renewals.
        for (term, ends) in (2..=12).zip((0..).step_by(3_500)) {
            plan.fault(OTHERS, ends + 100, Term(term)).fault(LAST, ends + 2_000, Term(term)).later(1);
        }
        plan.at_most(Moves, 1).at_most(RenewalStreams, STREAMS_WITH_ONE_FOLLOWER);
    });
}

/// After a restore, the term goes back. The one before the restore does not make all streams follow the next move.
#[test]
fn shared_term_goes_back() {
    simulate(|plan| {
        shared_client_moves(plan).at = 0;
        plan.fault(ALL, steady::BEGIN, Term(9)).at_most(Moves, 1).at_most(RenewalStreams, STREAMS_WITH_ONE_FOLLOWER);
    });
}

/// A higher term, as of another cluster, makes more streams follow than a connection allows. They find room, and stay.
#[test]
fn shared_higher_term_and_few_streams() {
    simulate(|plan| {
        plan.service.sessions = 30;
        alone_on_a_follower(plan).later(2_000).fault(LAST, 5_000, lateness(400));
        plan.fault(OTHERS, 60_000, Term(9)).fault(ALL, 60_000, FewStreams(50)).at_most(Moves, 3);
        plan.service.steady_until = plan.at + 30_000;
    });
}

/// Writes wait 320 ms behind the user's values. A new connection would look better.
fn behind_values<'a>(plan: &'a mut Plan, direction: Direction, steady: &'static [Steady]) -> &'a mut Plan {
    plan.replicas = 1;
    on_a_follower(plan, steady).fault(ALL, LASTING_FAULT, Narrow(direction, 250)).at_most(Moves, 0)
}

#[test]
fn late_behind_uploads() {
    simulate(|plan| _ = behind_values(plan, ToEtcd, &[Steady::Locks, Steady::Uploads(80_000)]).at_most(Dials, 1));
}

#[test]
fn late_behind_downloads() {
    simulate(|plan| _ = behind_values(plan, FromEtcd, &[Steady::Locks, Steady::Downloads(80_000)]).at_most(Dials, 1));
}

/// No value is large, so the session compares. But the tunnel leads to the same member.
#[test]
fn late_in_a_tunnel() {
    simulate(|plan| {
        plan.members = 1;
        behind_values(plan, ToEtcd, &[Steady::Uploads(10_000); 8]).service.route = Route::Balancer;
    });
}

#[test]
fn latency() {
    simulate(|plan| {
        plan.any_size().fault(ALL, LASTING_FAULT, delay(1)).costs_no_lease();
    });
}

#[test]
fn uneven() {
    simulate(|plan| {
        plan.any_size().fault(ALL, LASTING_FAULT, delay(50)).costs_no_lease();
    });
}

#[test]
fn slow() {
    simulate(|plan| {
        plan.any_size().fault(ALL, LASTING_FAULT, slowness()).ends_no_term();
    });
}

#[test]
fn overload() {
    simulate(|plan| {
        plan.any_size()
            .fault(ALL, LASTING_FAULT, Overloaded(fastrand::u64(100..500)))
            .ends_no_term()
            .at_most(Copies, 0);
        // Behind a balancer, a new connection may reach a better member, so each search dials again.
        if plan.service.route == Route::Balancer {
            plan.with_bad_luck(Dials, 400);
        }
    });
}

/// An outage costs no lock if it is shorter than 8.1 s, less the time to connect again.
#[test]
fn outage() {
    simulate(|plan| {
        plan.any_size();
        let lasts = up_to(7_300);
        match fastrand::choice([Loss(100), Frozen, Killed]).unwrap() {
            Killed => crash(plan, ALL, lasts),
            fault => plan.fault(ALL, lasts, fault).fault(ALL, lasts, SplitVote),
        };
        plan.costs_no_lease();
    });
}

/// An idle session sends about four requests a second. Behind a balancer, it also tries two connections a second.
#[test]
fn long_outage() {
    simulate(|plan| {
        plan.service.load = Load::Idle;
        plan.deploys_after = None;
        let each_second = if plan.service.route == Route::Balancer { 6 } else { 4 };
        plan.fault(&two(), 60_000, Killed).at_most(Requests, 3 * 60 * each_second + 200);
    });
}

/// With a TTL of 4 s, an election of etcd costs no lock. With 6 s it ends no term.
#[test]
fn short_ttl() {
    simulate(|plan| {
        plan.service.ttl = fastrand::choice([4_000, 6_000]).unwrap();
        // A balancer that chooses by chance may lead each of the few dials in so short a time to the frozen member.
        if plan.service.route == Route::Balancer {
            plan.service.route = Route::AllMembers;
        }
        plan.fault(&[0], LASTING_FAULT, fastrand::choice([Killed, Frozen]).unwrap()).costs_no_lease();
        if plan.service.ttl == 6_000 {
            plan.ends_no_term();
        }
    });
}

/// One replica reaches no member.
#[test]
fn cut() {
    simulate(|plan| {
        plan.fault(ALL, fastrand::u64(5_000..25_000), Cut(fastrand::usize(..3)));
        plan.at_most(NoLeader, 11_000).at_most(NoHolder, 11_000);
    });
}

/// One member gets no requests, or its replies get lost.
#[test]
fn one_way() {
    simulate(|plan| survives_silence(plan.fault(&one(), LASTING_FAULT, Blocked(direction()))));
}

/// etcd renews at once, and its replies come late. Then it gets no more requests.
#[test]
fn late_replies() {
    simulate(|plan| {
        plan.any_size().fault(ALL, LASTING_FAULT, Delayed(FromEtcd, fastrand::u64(3_500..4_500)));
        plan.later(fastrand::u64(1_700..2_500)).fault(ALL, 15_000, Blocked(ToEtcd));
    });
}

/// etcd applies fenced writes, and the connections end before the replies.
#[test]
fn lost_replies() {
    simulate(|plan| {
        plan.any_size().service.load = Load::Busy;
        for _ in 0..4 {
            plan.fault(ALL, 2_000, Blocked(FromEtcd)).later(2_000).fault(ALL, 1, Reset).later(4_000);
        }
        plan.ends_no_term();
    });
}

/// Fenced writes are on their way for longer than their hold lasts.
#[test]
fn late_writes() {
    simulate(|plan| {
        plan.any_size().service.load = Load::Busy;
        plan.deploys_after = Some(2_000);
        plan.fault(ALL, 2_000, Slow { least: 6_500, most: 6_900 });
    });
}

/// The sessions open while one direction is slow or blocked.
#[test]
fn opening() {
    simulate(|plan| {
        plan.any_size().at = fastrand::u64(..6 * plan.round_trip);
        let fault = fastrand::choice([Blocked(direction()), Delayed(direction(), up_to(1_500))]).unwrap();
        plan.fault(ALL, up_to(12_000), fault);
    });
}

/// A plain client asks for its first lease again before the reply has come.
#[test]
fn repeated_grant() {
    simulate(|plan| {
        plan.service.route = Route::PlainClient;
        plan.service.has_password = false;
        plan.replicas = 12;
        plan.service.load = Load::Idle;
        plan.at = 0;
        plan.later(plan.round_trip).fault(&two(), 3_000, Delayed(FromEtcd, 1_000));
    });
}

/// Answers come late on new streams, and renew nothing. A plain client then asks for the time to live.
fn without_renewals(plan: &mut Plan) -> &mut Plan {
    plan.service.route = Route::PlainClient;
    plan.fault(ALL, 12_000, Unrenewed).fault(ALL, 12_000, Delayed(FromEtcd, 1_200)).fault(ALL, 1, Reset)
}

#[test]
fn unrenewed() {
    simulate(|plan| _ = without_renewals(plan));
}

#[test]
fn demoted() {
    simulate(|plan| _ = without_renewals(plan).fault(ALL, 12_000, Demoted));
}

/// Renewals wait behind the download, so the session needs another member.
#[test]
fn download() {
    simulate(|plan| {
        plan.service.load = Load::Download;
        plan.at = 0;
        plan.fault(ALL, LASTING_FAULT, Narrow(FromEtcd, fastrand::u64(50..500))).ends_no_term().spares_the_user();
    });
}

/// If the renewals followed each move, they would wait behind the next download, and cause another move.
#[test]
fn steady_downloads() {
    simulate(|plan| {
        plan.replicas = 1;
        on_a_follower(plan, &[Steady::Downloads(300_000)]).fault(ALL, LASTING_FAULT, Narrow(FromEtcd, 250));
        plan.at_most(Dials, 4);
    });
}

/// A value takes 3 s to upload, and is sent once.
#[test]
fn upload() {
    simulate(|plan| {
        plan.service.load = Load::Upload;
        plan.deploys_after = None;
        plan.at = 0;
        plan.fault(ALL, LASTING_FAULT, Narrow(ToEtcd, 250)).ends_no_term().at_most(Upload, 3_500);
    });
}

/// Sessions open while etcd is slow. One connection to each member is enough.
#[test]
fn slow_opening() {
    simulate(|plan| {
        plan.service.route = Route::AllMembers;
        plan.service.patience = Some(LASTING_FAULT);
        plan.deploys_after = None;
        plan.at = 0;
        plan.fault(ALL, 3_000, Slow { least: 3_000, most: 4_000 }).at_most(Dials, 9);
    });
}

#[test]
fn plain_client() {
    simulate(|plan| {
        plan.service.route = Route::PlainClient;
        plan.fault(&one(), LASTING_FAULT, fastrand::choice([Killed, Frozen]).unwrap());
        plan.at_most(LeasesLost, 0).at_most(FailedReads, 0).with_bad_luck(FailedReads, 2);
        // Each happens in about one run of a hundred, when several steps in a row meet the frozen member.
        plan.at_most(Jeopardy, 1).at_most(FailedTries, 1);
    });
}

/// One session hedges its calls, and makes one about every `interval`. The faults begin a second after the first call.
fn timed_locks(plan: &mut Plan, route: Route, interval: Millis) -> &mut Plan {
    plan.replicas = 1;
    plan.deploys_after = None;
    plan.service.load = Load::Idle;
    plan.service.steady = vec![Steady::TimedLocks(interval)].leak();
    plan.service.steady_until = steady::BEGIN + 10_000;
    plan.service.route = route;
    plan.at = 0;
    if route == Route::Balancer {
        plan.fault(ALL, LASTING_FAULT, Spread);
    }
    plan.later(steady::BEGIN + 1_000).at_most(LeasesLost, 0)
}

/// The calls take more than half of what a nearby etcd can serve. After a stall, they have to wait for in-flight permits.
#[test]
fn busy_after_a_stall() {
    simulate(|plan| {
        let (each, interval) = fastrand::choice([(2, 7), (3, 10), (4, 14)]).unwrap();
        let route = fastrand::choice([Route::PlainClient, Route::Balancer]).unwrap();
        plan.round_trip = plan.round_trip.min(10);
        timed_locks(plan, route, interval).fault(ALL, 9_000, Overloaded(each)).fault(ALL, 3_000, Frozen);
        let recovered = plan.at + 3_000 + 4_000;
        plan.at_most(LastFailedTry, recovered);
    });
}

/// The member keeps nearly all in-flight permits. If hedges come too late to free them, hundreds of the 3,300 calls
/// fail. With a farther etcd, this rate can be too high even for hedges that do not wait.
#[test]
#[ignore = "long"]
fn busy_beside_a_frozen_member() {
    simulate(|plan| {
        plan.round_trip = 2;
        timed_locks(plan, Route::PlainClient, 3).fault(LAST, 9_000, Frozen).at_most(FailedTries, 100);
    });
}

#[test]
fn chaos() {
    simulate(|plan| {
        plan.any_size();
        for _ in 0..fastrand::u8(2..10) {
            let members = fastrand::choice([&one()[..], &one(), &two(), ALL]).unwrap().to_vec();
            let (lasts, fault) = any_fault(25_000);
            plan.fault(&members, lasts, fault).later(fastrand::u64(..10_000));
        }
        plan.at_most(IdleInVain, 23_000).at_most(Dials, 1_000).at_most(Requests, 10_000);
    });
}

/// Each replica logs in once at its start, and once after the restart. Now and then, a request with the old token
/// crosses the answer, and causes another.
#[test]
#[ignore = "long"]
fn fleet_logins() {
    simulate(|plan| {
        plan.service.has_password = true;
        crash(fleet(plan), ALL, up_to(2_000)).at_most(Logins, 2 * FLEET as u64 + 2);
        plan.with_bad_luck(Logins, 5 * FLEET as u64 / 2);
    });
}

/// Each member needs the time `work` to check the password of its share of the replicas once. All are back soon after
/// etcd has checked `logins` for each of them.
fn logging_in(plan: &mut Plan, replicas: u64, work: Millis, logins: f64) -> &mut Plan {
    plan.replicas = replicas as usize;
    plan.service.load = Load::Idle;
    plan.service.has_password = true;
    plan.service.patience = Some(10 * work);
    plan.deploys_after = None;
    let until_back = (logins * work as f64) as Millis * 2 + 5_000;
    let at_the_start = if plan.at == 0 { 0 } else { replicas };
    plan.fault(ALL, until_back, CostlyPasswords(work * plan.members as u64 / replicas));
    plan.at_most(Logins, at_the_start + (logins * replicas as f64) as u64);
    plan.at_most(Recovery, until_back).at_most(Open, until_back).at_most(FailedOpens, 0)
}

/// Does the same for a fleet. The work lies on both sides of each limit: 5 s for a call, 7 s in etcd, and 10 s for a
/// lease.
fn fleet_logging_in(plan: &mut Plan, logins: f64) -> &mut Plan {
    let work = fastrand::choice([4_000, 6_000, 8_000, 12_000, 30_000]).unwrap();
    logging_in(plan, FLEET as u64, work, logins)
}

#[test]
fn slow_logins() {
    simulate(|plan| {
        plan.members = 1;
        crash(logging_in(plan, 8, 10_000, 1.25), ALL, 1_000);
    });
}

/// etcd is so busy that a ping takes longer than its limit.
#[test]
fn very_slow_logins() {
    simulate(|plan| {
        plan.members = 1;
        crash(logging_in(plan, 4, 60_000, 1.25), ALL, 1_000).with_bad_luck(Logins, 11);
    });
}

/// Nothing else fails, so only an idle etcd shows that the logins are lost.
#[test]
fn swallowed_logins() {
    simulate(|plan| {
        plan.service.has_password = true;
        plan.service.patience = Some(LASTING_FAULT);
        plan.deploys_after = None;
        plan.any_size().at = 0;
        plan.fault(ALL, 1_000, SwallowsLogins).at_most(Open, 6_500);
    });
}

/// The connection goes silent at about the time of the login, and no answer on the next one is prompt.
#[test]
fn distant_login() {
    simulate(|plan| {
        plan.service.has_password = true;
        plan.service.load = Load::Idle;
        plan.service.patience = Some(LASTING_FAULT);
        plan.deploys_after = None;
        plan.members = 1;
        plan.replicas = 1;
        plan.round_trip = 600;
        plan.at = fastrand::u64(2 * plan.round_trip..3 * plan.round_trip);
        plan.fault(ALL, 1, Forgotten).at_most(FailedOpens, 0).at_most(Open, 10_500);
    });
}

/// The password is valid again before jeopardy, in a pause that would last beyond it.
#[test]
fn password_restored_early() {
    simulate(|plan| {
        plan.service.has_password = true;
        plan.service.load = Load::Idle;
        plan.deploys_after = None;
        plan.replicas = 6;
        plan.service.ttl = 16_000;
        // Just before a renewal, which leaves the least time.
        plan.at = 7_500;
        plan.fault(ALL, 6_700, PasswordChanged).ends_no_term().at_most(Logins, 6 * 10);
        plan.bounds.retain(|figure, _| ![GaveUp, NotRecovered, StaleObserver].contains(figure));
    });
}

/// The password is valid again before the deadline, in a pause that would last beyond it.
#[test]
fn password_restored() {
    simulate(|plan| {
        plan.service.has_password = true;
        plan.service.load = Load::Idle;
        plan.deploys_after = None;
        plan.replicas = 1;
        plan.fault(ALL, 7_000, PasswordChanged).costs_no_lease().at_most(Logins, 10);
        // A campaign that begins meanwhile fails, as it should.
        plan.bounds.retain(|figure, _| ![GaveUp, NotRecovered, StaleObserver].contains(figure));
    });
}

/// etcd's leader crashes while the passwords are checked, and the logins are lost without a word.
#[test]
fn lost_logins() {
    simulate(|plan| {
        plan.service.has_password = true;
        plan.service.route = Route::AllMembers;
        plan.service.load = Load::Idle;
        plan.replicas = 6;
        plan.deploys_after = None;
        plan.at = 3 * plan.round_trip + 40;
        plan.fault(&[0], 10_000, Killed).at_most(FailedOpens, 0).at_most(Logins, 2 * 6);
    });
}

#[test]
#[ignore = "long"]
fn fleet_restart() {
    simulate(|plan| {
        crash(fleet_logging_in(plan.any_size().later(4_000), 1.3), ALL, up_to(2_000));
        if plan.members > 1 {
            plan.with_bad_luck_in(Unlucky::NoMajority, Logins, 4 * FLEET as u64);
        }
    });
}

/// The replicas notice it one by one. Until a busy member has answered a probe, an idle one can get a copy.
#[test]
#[ignore = "long"]
fn fleet_role_change() {
    simulate(|plan| {
        fleet_logging_in(plan.any_size().later(4_000), 1.7).fault(ALL, 1, RoleChanged);
        plan.with_bad_luck(Logins, 4 * FLEET as u64);
    });
}

#[test]
#[ignore = "long"]
fn fleet_start() {
    simulate(|plan| {
        plan.any_size().at = 0;
        fleet_logging_in(plan, 1.3).with_bad_luck(Logins, 3 * FLEET as u64);
    });
}

/// Any member behind the proxy may hang, so a slow login gets one copy.
#[test]
#[ignore = "long"]
fn fleet_behind_proxy() {
    simulate(|plan| {
        plan.service.route = Route::Balancer;
        fleet_logging_in(plan.later(4_000), 2.3).fault(ALL, 60_000, Spread).fault(ALL, 1, RoleChanged);
        plan.with_bad_luck(Logins, 4 * FLEET as u64);
    });
}

/// The only member that the replicas were given dies. To prove the others, they have to log in there.
#[test]
#[ignore = "long"]
fn fleet_proofs() {
    simulate(|plan| {
        plan.service.route = Route::LastMember;
        logging_in(plan.later(4_000), FLEET as u64, fastrand::choice([1_000, 4_000, 8_000]).unwrap(), 2.3);
        plan.fault(ALL, 90_000, Secretive).fault(&[MEMBERS - 1], 90_000, Killed);
    });
}

/// The replicas ask for about as much as etcd can serve.
#[test]
#[ignore = "long"]
fn fleet_overload() {
    simulate(|plan| {
        fleet(plan).fault(ALL, 20_000, Overloaded(fastrand::u64(15..60))).at_most(Copies, 0);
        plan.service.load = Load::Busy;
    });
}

/// etcd's leader fails, and the fleet does not dial in a herd.
#[test]
#[ignore = "long"]
fn fleet_election() {
    simulate(|plan| {
        fleet(plan).fault(ALL, 10_000, Overloaded(2)).fault(&[0], 10_000, fastrand::choice([Killed, Frozen]).unwrap());
        plan.at_most(Jeopardy, 0).at_most(Dials, 6 * FLEET as u64).with_bad_luck(Dials, 12 * FLEET as u64);
    });
}

/// etcd can serve about twice what so many idle replicas ask for. Then it is away for longer than a TTL: it stalls, it
/// restarts, or the network fails.
fn comes_back(plan: &mut Plan, replicas: u64) -> &mut Plan {
    plan.replicas = replicas as usize;
    plan.service.load = Load::Idle;
    plan.deploys_after = None;
    plan.at = 8_000;
    let lasts = fastrand::choice([12_000, 12_000, 20_000, 45_000]).unwrap();
    plan.fault(ALL, lasts + 110_000, Limited(300 / replicas)).later(fastrand::u64(5_000..10_000));
    match fastrand::choice([Frozen, Killed, Loss(100)]).unwrap() {
        Killed => crash(plan, ALL, lasts),
        fault => plan.fault(ALL, lasts, fault),
    };
    plan.later(lasts).at_most(Comeback, 60_000).at_most(LeasesLost, 2 * replicas)
}

fn fleet_comes_back(plan: &mut Plan, members: usize, route: Route) -> &mut Plan {
    plan.members = members;
    plan.service.route = route;
    plan.service.has_password = false;
    comes_back(plan, FLEET as u64)
}

/// A known miss: if the starved etcd freezes behind a balancer, about one such plan in fourteen takes longer.
#[test]
fn comeback() {
    simulate(|plan| {
        comes_back(plan.any_size(), 10);
        let freezes = plan.events.iter().any(|event| event.fault == Frozen);
        let most = if freezes && plan.service.route == Route::Balancer { 90_000 } else { plan.bounds[&Comeback] };
        // The share is one of all plans.
        plan.with_bad_luck_in(Unlucky::Hundredth, Comeback, most);
    });
}

#[test]
#[ignore = "long"]
fn fleet_comeback_one_member() {
    simulate(|plan| _ = fleet_comes_back(plan, 1, Route::AllMembers).at_most(Comeback, 30_000));
}

#[test]
#[ignore = "long"]
fn fleet_comeback_three_members() {
    simulate(|plan| _ = fleet_comes_back(plan, MEMBERS, Route::AllMembers));
}

#[test]
#[ignore = "long"]
fn fleet_comeback_balancer() {
    simulate(|plan| _ = fleet_comes_back(plan, MEMBERS, Route::Balancer));
}

#[test]
#[ignore = "long"]
fn fleet_comeback_plain_clients() {
    simulate(|plan| _ = fleet_comes_back(plan, fastrand::choice([1, MEMBERS]).unwrap(), Route::PlainClient));
}

#[test]
#[ignore = "long"]
fn fleet_comeback_bare_clients() {
    simulate(|plan| _ = fleet_comes_back(plan, fastrand::choice([1, MEMBERS]).unwrap(), Route::BareClient));
}

#[test]
#[ignore = "long"]
fn fleet_comeback_passwords() {
    simulate(|plan| {
        fleet_comes_back(plan, fastrand::choice([1, MEMBERS]).unwrap(), Route::AllMembers);
        plan.service.has_password = true;
    });
}

/// All replicas lose their leases, and one member stays silent when etcd is back.
#[test]
fn comeback_beside_silence() {
    simulate(|plan| {
        let routes = [Route::AllMembers, Route::OneMember, Route::Balancer, Route::PlainClient, Route::BareClient];
        plan.service.route = fastrand::choice(routes).unwrap();
        let lasts = fastrand::u64(10_000..25_000);
        let silence = fastrand::choice([Frozen, Isolated, Loss(100), sickness()]).unwrap();
        plan.fault(&one(), lasts + 2 * LASTING_FAULT, silence);
        match fastrand::choice([Frozen, Killed, Loss(100)]).unwrap() {
            Killed => crash(plan, ALL, lasts),
            fault => plan.fault(ALL, lasts, fault),
        };
    });
}

/// A few replicas lose their leases, and etcd is idle when it is back.
#[test]
fn lost_leases() {
    simulate(|plan| {
        plan.any_size();
        let lasts = fastrand::u64(10_000..40_000);
        match fastrand::choice([Frozen, Killed, Loss(100)]).unwrap() {
            Killed => crash(plan, ALL, lasts),
            fault => plan.fault(ALL, lasts, fault),
        };
    });
}

/// A replica loses its lease, and leads again through a slow member. That ends its recovery: if the member then hangs,
/// the new term survives.
#[test]
fn frozen_after_a_slow_recovery() {
    simulate(|plan| {
        plan.replicas = 1;
        plan.service.route = Route::LastMember;
        plan.service.load = Load::Busy;
        plan.service.has_password = false;
        plan.deploys_after = None;
        let until_frozen = fastrand::u64(35_000..38_000);
        plan.fault(OTHERS, until_frozen, Cut(0)).fault(LAST, 12_000, Killed);
        plan.fault(LAST, until_frozen, Slow { least: 3_000, most: 3_000 });
        plan.later(until_frozen).fault(LAST, 15_000, Frozen).at_most(SilenceUntilDial, SILENCE_UNTIL_DIAL);
        plan.at_most(Jeopardy, 1).at_most(LeasesLost, 1).at_most(TermsLost, 1);
    });
}

/// A lease expires before its session hears of the grant, and etcd revokes its id much later.
fn revokes_late(plan: &mut Plan, revival: Revival) {
    plan.replicas = 2;
    plan.service.load = Load::Idle;
    plan.deploys_after = None;
    plan.revival = Some(revival);
}

/// A session must not ask for an id again that may have expired: etcd can have it on a second list.
#[test]
fn revoked_twice() {
    simulate(|plan| revokes_late(plan.any_size(), Revival::SecondGrant));
}

/// A session must not use a lease that may have expired, even if a new leader of etcd renews it.
#[test]
fn revoked_by_former_leader() {
    simulate(|plan| revokes_late(plan, Revival::NewLeader));
}
