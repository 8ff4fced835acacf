//! Runs seeds on every core, and tells of the first that fails as shortly as it can.

use std::cell::Cell;
use std::panic::{self, AssertUnwindSafe};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, Once};
use std::thread;
use std::time::{Duration, Instant};

use super::event::Event;
use super::plan::Plan;
use super::promises::Tally;
use super::world::World;

/// A seed that broke a promise.
struct Finding {
    seed: u64,
    message: String,
    schedule: Vec<Event>,
}

pub(super) fn from_environment() {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().expect(name));
    hush();
    let failure = match number("TENURE_REPLAY") {
        Some(seed) => replay_seed(seed),
        None => run(number("TENURE_FROM").unwrap_or(1), number("TENURE_SEEDS").unwrap_or(1_000)),
    };
    if let Some(failure) = failure {
        panic!("{}", report(&failure));
    }
}

/// Runs so many seeds, and returns the smallest that failed, if any did.
fn run(from: u64, seeds: u64) -> Option<Finding> {
    let next = AtomicU64::new(from);
    let stop = AtomicBool::new(false);
    let failure: Mutex<Option<Finding>> = Mutex::new(None);
    let total = Mutex::new(Tally::default());
    let work = || {
        let mut tally = Tally::default();
        while !stop.load(Ordering::Relaxed) {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed - from >= seeds {
                break;
            }
            show_progress(seed - from, seeds);
            match try_seed(seed, None) {
                (world, None) => tally += world.ledger.tally,
                (_, Some(found)) => {
                    stop.store(true, Ordering::Relaxed);
                    let mut failure = failure.lock().expect("no worker panics");
                    if failure.as_ref().is_none_or(|known| found.seed < known.seed) {
                        *failure = Some(found);
                    }
                }
            }
        }
        *total.lock().expect("no worker panics") += tally;
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    println!("{seeds} seeds from {from}: {:?}", total.into_inner().expect("no worker panics"));
    failure.into_inner().expect("no worker panics")
}

fn try_seed(seed: u64, story: Option<String>) -> (World, Option<Finding>) {
    let mut world = World { story, ..World::new(Plan::of(seed)) };
    let mut schedule = Vec::new();
    let message = caught(|| world.explore(seed, &mut schedule));
    (world, message.map(|message| Finding { seed, message, schedule }))
}

/// Runs one seed again, and prints every step of it.
fn replay_seed(seed: u64) -> Option<Finding> {
    let (world, finding) = try_seed(seed, Some(String::new()));
    println!("{:?}\n{}", world.plan, world.story.unwrap_or_default());
    finding
}

/// Once per hundredth, for whoever runs this alone.
fn show_progress(done: u64, seeds: u64) {
    if std::env::var_os("TENURE_PROGRESS").is_some() && done.is_multiple_of((seeds / 100).max(1)) {
        eprint!("\r{:3} % of {seeds} seeds", done * 100 / seeds);
    }
}

/// The failure with the shortest schedule that was found for it.
fn report(failure: &Finding) -> String {
    let Finding { seed, message, schedule } = failure;
    let plan = Plan::of(*seed);
    let short = shrink(plan, schedule, message);
    let mut world = World { story: Some(String::new()), ..World::new(plan) };
    caught(|| world.replay(&short));
    let story = world.story.unwrap_or_default();
    format!("seed {seed}: {message}\n{plan:?}\n{story}TENURE_REPLAY={seed} runs it again")
}

/// Strikes out whatever the failure does not need, in ever smaller pieces.
fn shrink(plan: Plan, schedule: &[Event], message: &str) -> Vec<Event> {
    const SHRINK_TIMEOUT: Duration = Duration::from_secs(2);
    let end = Instant::now() + SHRINK_TIMEOUT;
    let fails = |schedule: &[Event]| caught(|| World::new(plan).replay(schedule)).is_some_and(|new| new == message);
    let mut short = schedule.to_vec();
    let mut piece = short.len() / 2;
    while piece > 0 {
        let before = short.len();
        let mut at = 0;
        while at < short.len() && Instant::now() < end {
            let without = [&short[..at], &short[(at + piece).min(short.len())..]].concat();
            if fails(&without) {
                short = without;
            } else {
                at += piece;
            }
        }
        if short.len() == before || Instant::now() >= end {
            piece /= 2;
        }
    }
    short
}

thread_local! {
    /// A panic on this thread is a finding, not news.
    static EXPECTED: Cell<bool> = const { Cell::new(false) };
}

/// Keeps the panics that are caught below from being printed thousands of times.
fn hush() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if !EXPECTED.get() {
                print(info);
            }
        }));
    });
}

/// Returns the message of the assertion that has failed, in a promise or in the engine.
fn caught(work: impl FnOnce()) -> Option<String> {
    EXPECTED.set(true);
    let result = panic::catch_unwind(AssertUnwindSafe(work));
    EXPECTED.set(false);
    let panic = result.err()?;
    let text = panic.downcast_ref::<String>().cloned();
    Some(text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).into())).unwrap_or_default())
}
