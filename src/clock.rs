//! A clock that also runs while the machine sleeps.
//!
//! A lease expires at the server whether or not this machine is awake. So deadlines use the boot-time clock where there
//! is one (Linux, Android), and the monotonic clock elsewhere. On macOS the monotonic clock runs during sleep, too.

use std::fmt;
use std::ops::Add;
use std::time::{Duration, SystemTime};

#[cfg(unix)]
use rustix::time::{ClockId, clock_gettime};
use tokio::time::{Sleep, sleep};

#[cfg(any(target_os = "linux", target_os = "android"))]
const CLOCK: ClockId = ClockId::Boottime;
#[cfg(all(unix, not(any(target_os = "linux", target_os = "android"))))]
const CLOCK: ClockId = ClockId::Monotonic;

/// How often the clock is checked, because timers stop while the machine sleeps.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The last second of the year 9999, as a Unix time. Later dates have no text.
pub(crate) const LATEST_DATE: Duration = Duration::from_secs(253_402_300_799);

/// An instant of the clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Moment(Duration);

impl Moment {
    /// The present: on the clock of the system, or on that of the tokio runtime if a test has paused it.
    pub(crate) fn now() -> Self {
        #[cfg(feature = "fake")]
        if let Some(now) = paused() {
            return now;
        }
        #[cfg(test)]
        if let Some(slept) = tests::SLEPT.get() {
            return Self::of_system() + slept;
        }
        Self::of_system()
    }

    #[cfg(unix)]
    fn of_system() -> Self {
        let time = clock_gettime(CLOCK);
        let since = |t: i64| u64::try_from(t).expect("the clock counts from boot");
        Self(Duration::from_secs(since(time.tv_sec)) + Duration::from_nanos(since(time.tv_nsec)))
    }

    #[cfg(not(unix))]
    fn of_system() -> Self {
        use std::sync::LazyLock;
        use std::time::Instant;
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        Self(START.elapsed())
    }

    /// The time from `earlier` to here; zero if `earlier` is later.
    pub(crate) fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }

    /// The instant so long before this one, or the start of the clock.
    pub(crate) fn before(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(duration))
    }

    pub(crate) fn from_nanos(nanos: u64) -> Self {
        Self(Duration::from_nanos(nanos))
    }

    pub(crate) fn as_nanos(self) -> u64 {
        u64::try_from(self.0.as_nanos()).expect("584 years have not passed since boot")
    }
}

/// A date that a test has set.
#[cfg(feature = "fake")]
struct SetDate {
    date: SystemTime,
    at: Moment,
    /// The date counts as long as this lives: the thread may run another test afterwards.
    owner: std::sync::Weak<dyn Send>,
}

#[cfg(feature = "fake")]
thread_local! {
    static SET_DATE: std::cell::RefCell<Option<SetDate>> = const { std::cell::RefCell::new(None) };
}

/// Lets [`wall_time`] go on from `date` in this thread, as long as `owner` lives.
#[cfg(feature = "fake")]
pub(crate) fn set_date(date: SystemTime, owner: std::sync::Weak<dyn Send>) {
    SET_DATE.set(Some(SetDate { date, at: Moment::now(), owner }));
}

/// Returns the date and time. If a test has paused the runtime's clock, they follow that clock.
pub(crate) fn wall_time() -> SystemTime {
    #[cfg(feature = "fake")]
    if let Some(date) = SET_DATE.with_borrow(|set| {
        set.as_ref().filter(|set| set.owner.strong_count() > 0).map(|set| set.date + Moment::now().since(set.at))
    }) {
        return date;
    }
    #[cfg(feature = "fake")]
    if let Some(now) = paused() {
        use std::sync::LazyLock;
        static BOOT: LazyLock<SystemTime> = LazyLock::new(|| SystemTime::now() - Moment::of_system().0);
        return *BOOT + now.0;
    }
    SystemTime::now()
}

/// Waits for `duration`, or for a shorter time after which the clock must be checked again.
pub(crate) fn nap(duration: Duration) -> Sleep {
    #[cfg(feature = "fake")]
    if paused().is_some() {
        // Timers keep pace with this clock.
        return sleep(duration);
    }
    // All naps end at the same ticks. So a task with several of them wakes once.
    let since_tick = Duration::from_nanos(Moment::now().as_nanos() % CLOCK_CHECK_INTERVAL.as_nanos() as u64);
    sleep(duration.min(CLOCK_CHECK_INTERVAL - since_tick))
}

/// The time of the runtime in whose context this is called, if its clock is paused or has been. Such a clock does not
/// keep pace with the system's: a reading of the system's clock does not lie between two readings of it.
#[cfg(feature = "fake")]
pub(crate) fn paused() -> Option<Moment> {
    use std::sync::LazyLock;
    use std::time::Instant;
    /// One instant on both clocks of the system.
    static START: LazyLock<(Moment, Instant)> = LazyLock::new(|| (Moment::of_system(), Instant::now()));
    let runtime = || tokio::time::Instant::now().into_std();
    let before = runtime();
    let system = Instant::now();
    let after = runtime();
    let keeps_pace = before <= system && system <= after;
    let (moment, start) = *START;
    let ahead = after.saturating_duration_since(start);
    let behind = start.saturating_duration_since(after);
    (!keeps_pace).then(|| Moment((moment.0 + ahead).saturating_sub(behind)))
}

impl Add<Duration> for Moment {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration)
    }
}

/// The time until which a session trusts its lease, shortly before etcd would expire it.
///
/// It is the time at which the session **sent** the last acknowledged renewal, plus the TTL, minus 2 % of the TTL. The
/// 2 % are for two clocks that are each 1 % off. The clock also runs while the machine sleeps.
///
/// If etcd's leader freezes or its disk stalls, a lock can have a second holder before the deadline: see
/// [What no lease can promise](crate::guide::leases#what-no-lease-can-promise).
///
/// A later deadline is greater than an earlier one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Deadline(pub(crate) Moment);

impl Deadline {
    /// Returns the time left, or zero if the deadline has passed.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.0.since(Moment::now())
    }

    /// Returns whether the deadline has passed. From then on somebody else may hold the locks.
    #[must_use]
    pub fn has_passed(&self) -> bool {
        Moment::now() >= self.0
    }
}

impl fmt::Debug for Deadline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Deadline(in {:?})", self.remaining())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::cell::Cell;
    use std::time::Instant;

    use super::*;

    const HOUR: Duration = Duration::from_hours(1);

    thread_local! {
        /// For this thread, the machine has slept so long: the clock has gone on, and the timers have not.
        pub(crate) static SLEPT: Cell<Option<Duration>> = const { Cell::new(None) };
    }

    /// Until a machine has slept, no reading tells this clock from the monotonic one.
    #[cfg(target_os = "linux")]
    #[test]
    fn linux_has_the_clock_that_runs_during_sleep() {
        assert_eq!(CLOCK, ClockId::Boottime);
    }

    #[test]
    fn the_clock_keeps_pace_and_never_goes_back() {
        const WHILE: Duration = Duration::from_millis(5);
        let (first, start) = (Moment::now(), Instant::now());
        let mut last = first;
        while start.elapsed() < WHILE {
            let now = Moment::now();
            assert!(now >= last);
            last = now;
        }
        assert!(Moment::now().since(first) >= WHILE);
        assert_eq!(first.since(first + WHILE), Duration::ZERO);
    }

    #[cfg(feature = "fake")]
    #[tokio::test]
    async fn the_clock_is_the_runtimes_while_a_test_has_it_paused() {
        let before = Moment::now();
        assert!((0..1_000).all(|_| paused().is_none()));
        tokio::time::pause();
        let paused = Moment::now();
        assert!(paused.since(before) < HOUR && paused == Moment::now());
        let (deadline, begun) = (Deadline(paused + HOUR), Instant::now());
        tokio::time::advance(HOUR).await;
        assert_eq!(Moment::now().since(paused), HOUR);
        assert!(deadline.has_passed() && begun.elapsed() < HOUR / 2);
    }

    #[test]
    fn a_moment_is_so_many_nanoseconds_after_boot() {
        assert_eq!(Moment::from_nanos(7).as_nanos(), 7);
    }

    #[test]
    fn a_deadline_passes_when_nothing_remains() {
        let ahead = Deadline(Moment::now() + HOUR);
        assert!(!ahead.has_passed() && ahead.remaining() > HOUR / 2);
        let passed = Deadline(Moment::from_nanos(0));
        assert!(passed.has_passed() && passed.remaining().is_zero());
        assert_eq!(format!("{passed:?}"), "Deadline(in 0ns)");
    }
}
