//! How very many sessions load etcd, computed and simulated: renewals after all processes were started at once, and
//! fail-overs after many crashed at once. Needs no etcd.
//!
//! The simulation uses the crate's own rule for renewals, in virtual time. The behaviour of etcd is given by the
//! constants below. `docs/scaling.md` uses the results. The exit code is 0 only if both ways agree within 5 %.
//!
//! ```text
//! cargo run --example storm
//! cargo run --example storm -- 7    # another seed
//! ```

#[allow(dead_code, reason = "jeopardy plays no part in it")]
#[path = "../src/session/lease/times.rs"]
mod renewal_times;

use std::collections::BinaryHeap;
use std::env;
use std::time::Duration;

use clock::Moment;
use fastrand::Rng;

/// What the rule counts in: here it is virtual.
mod clock {
    use std::ops::Add;
    use std::time::Duration;

    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub(crate) struct Moment(pub(crate) Duration);

    impl Moment {
        pub(crate) fn before(self, duration: Duration) -> Self {
            Self(self.0.saturating_sub(duration))
        }
    }

    impl Add<Duration> for Moment {
        type Output = Self;

        fn add(self, duration: Duration) -> Self {
            Self(self.0 + duration)
        }
    }
}

/// Of one cluster: a tenth of a million.
const SESSIONS: u32 = 100_000;
const TTL: Duration = Duration::from_secs(10);

/// etcd looks for expired leases so often, and ends so many of them each time at most.
const LOOK: Duration = Duration::from_millis(500);
const EACH_LOOK: usize = 500;
/// Where more than 1,000 leases would expire in a second, a new leader of etcd spreads them to so many a second.
const SPREAD: f64 = 750.0;
/// For how long etcd has no leader, and what it then gives every lease beside its TTL: an election time-out.
const LEADERLESS: f64 = 2.0;
const ELECTION: f64 = 1.0;

const TOLERANCE: f64 = 0.05;

fn main() -> anyhow::Result<()> {
    let seed = env::args().nth(1).map_or(Ok(1), |seed| seed.parse())?;
    let mut table = Table { rng: Rng::with_seed(seed), apart: 0 };
    let sessions = f64::from(SESSIONS);
    let ttl = TTL.as_secs_f64();
    let interval = renewal_times::interval(TTL, true).as_secs_f64();

    println!(
        "{SESSIONS} sessions with a TTL of {ttl} s renew every {interval:.2} s: {:.0}/s on average\n",
        sessions / interval
    );
    println!("{:<58} {:>12} {:>12}", "", "arithmetic", "simulated");

    println!("renewals in the busiest second, when all were started at the same moment");
    table.row("if the first renewal came after a whole interval", sessions, |rng| busiest(rng, 0.0, interval, |_| 1.0));
    let random = |rng: &mut Rng| rng.f64();
    let spread = sessions / interval;
    table.row("as it is: the first renewal comes at random", spread, |rng| busiest(rng, 0.0, interval, random));
    table.row("the same, when they were started within 12 s", spread, |rng| busiest(rng, 12.0, interval, random));

    println!("seconds from a crash of many holders to the last one's successor");
    for dead in [1_000, 10_000, 50_000, 100_000] {
        let ends = ttl.max(ttl - interval + f64::from(dead) / 1_000.0);
        table.row(&format!("{dead} die"), ends, |rng| {
            let leases = (0..dead).map(|_| ttl - rng.f64() * interval);
            last_expiry(leases.collect())
        });
    }

    println!("the same, when etcd's leader dies with them");
    let ends = LEADERLESS + ttl + ELECTION + sessions / SPREAD;
    for dead in [1_000, 10_000] {
        table.row(&format!("{dead} of {SESSIONS} die"), ends, |rng| last_expiry(spread_by_a_new_leader(rng, dead)));
    }

    anyhow::ensure!(table.apart == 0, "{} figures are more than 5 % apart", table.apart);
    println!("\neach within {:.0} % of the other", TOLERANCE * 100.0);
    Ok(())
}

struct Table {
    rng: Rng,
    apart: u32,
}

impl Table {
    fn row(&mut self, what: &str, arithmetic: f64, simulate: impl FnOnce(&mut Rng) -> f64) {
        let simulated = simulate(&mut self.rng);
        let apart = (simulated - arithmetic).abs() > TOLERANCE * arithmetic;
        self.apart += u32::from(apart);
        let mark = if apart { "  apart" } else { "" };
        println!("  {what:<56} {arithmetic:>12.1} {simulated:>12.1}{mark}");
    }
}

/// Renewals in the busiest second after all sessions have been started, which happens within `start` seconds. `first`
/// says after which share of its time a session renews first.
fn busiest(rng: &mut Rng, start: f64, interval: f64, first: impl Fn(&mut Rng) -> f64) -> f64 {
    let from = start.ceil();
    let until = (start + 4.0 * interval).floor();
    let mut seconds = vec![0_u32; until as usize + 1];
    for _ in 0..SESSIONS {
        let started = Moment(Duration::from_secs_f64(rng.f64() * start));
        let share = first(rng);
        let mut sent = next_renewal(rng, started, share);
        while sent.0.as_secs_f64() < until {
            seconds[sent.0.as_secs() as usize] += 1;
            sent = next_renewal(rng, sent, 1.0);
        }
    }
    let after = &seconds[from as usize..until as usize];
    f64::from(*after.iter().max().expect("there are some seconds"))
}

/// By the crate's rule, after a renewal that was sent then and is acknowledged; a timer is late by a millisecond or two.
fn next_renewal(rng: &mut Rng, sent: Moment, share: f64) -> Moment {
    sent + renewal_times::interval(TTL, true).mul_f64(share) + Duration::from_micros(rng.u64(1_000..2_000))
}

/// When the last of these leases has ended, whose times are over at the given seconds.
fn last_expiry(leases: Vec<f64>) -> f64 {
    // The earliest first.
    let mut waiting: BinaryHeap<_> =
        leases.into_iter().map(|ends| std::cmp::Reverse(Duration::from_secs_f64(ends))).collect();
    let mut now = Duration::ZERO;
    while !waiting.is_empty() {
        now += LOOK;
        for _ in 0..EACH_LOOK {
            if waiting.peek().is_none_or(|ends| ends.0 > now) {
                break;
            }
            waiting.pop();
        }
    }
    now.as_secs_f64()
}

/// When the times of the dead are over, which stand anywhere among all sessions.
fn spread_by_a_new_leader(rng: &mut Rng, dead: usize) -> Vec<f64> {
    let full = LEADERLESS + TTL.as_secs_f64() + ELECTION;
    let mut places: Vec<u32> = (0..SESSIONS).collect();
    rng.shuffle(&mut places);
    places[..dead].iter().map(|&place| full + f64::from(place) / SPREAD).collect()
}
