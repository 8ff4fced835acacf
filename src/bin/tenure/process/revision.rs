//! Finds the value of `ETCD_LOCK_REV`, which may cost a read.
//!
//! After SIGTERM, etcd serves its open streams for 7 s, but takes no new request. So a lock can be granted, and its
//! lease renewed, while reads fail. The read is repeated until etcd is back.

use std::time::Duration;

use tenure::{Error, Loss, Result};
use tokio::time::{Instant, sleep_until};

use super::held::Hold;
use crate::output::Output;

/// After this time no further read begins, because reads may fail for good while renewals pass.
const REPEAT_TIMEOUT: Duration = Duration::from_secs(30);

/// The longest pause before a read is repeated.
const REPEAT_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the value, if `etcdctl lock` has one for such a hold.
pub(super) async fn of_etcdctl(hold: &Hold, is_quiet: bool, output: Output) -> Result<Option<i64>> {
    let Hold::PlainLock(guard, limit) = hold else { return Ok(None) };
    let name = guard.name();
    let mut has_failed = false;
    let before_pause = || {
        if !has_failed && !is_quiet {
            output.note(format_args!("{name}: waiting for etcd to answer the read for ETCD_LOCK_REV"));
        }
        has_failed = true;
    };
    let revision = match guard.run(repeat(*limit, || guard.revision_of_grant(), before_pause)).await {
        // The outage has outlasted the lease. Scripts get the same exit code for it, whatever the TTL.
        Err(Loss::Expired) if has_failed => return Err(Error::Unknown),
        answer => answer??,
    };
    // Otherwise "waiting" would stay the last line of a log. In JSON, `held` follows.
    if has_failed && !is_quiet && matches!(output, Output::Text) {
        output.note(format_args!("{name}: etcd has answered"));
    }
    Ok(Some(revision))
}

/// Repeats `read` after a transient error, and calls `before_pause` each time. No repeat begins after the `limit`, but
/// a read that has begun gets all of its own time.
async fn repeat<T, F: Future<Output = Result<T>>>(
    limit: Option<Instant>,
    mut read: impl FnMut() -> F,
    mut before_pause: impl FnMut(),
) -> Result<T> {
    let longest = Instant::now() + REPEAT_TIMEOUT;
    let until = limit.map_or(longest, |limit| limit.min(longest));
    loop {
        let answer = read().await;
        // A loss is transient for whoever locks again, but not for this hold.
        let may_pass = answer.as_ref().is_err_and(|error| error.is_transient() && !matches!(error, Error::Lost(_)));
        let next = Instant::now() + REPEAT_INTERVAL.mul_f32(1.0 - fastrand::f32() / 2.0);
        if !may_pass || next > until {
            return answer;
        }
        before_pause();
        sleep_until(next).await;
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use tokio::time::{sleep, timeout};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns when each read has begun, if each fails with the `error` after this `length` of time.
    async fn reads(limit: Option<Duration>, length: Duration, error: fn() -> Error) -> Vec<Duration> {
        let begun = Instant::now();
        let mut reads = Vec::new();
        let read = || {
            reads.push(begun.elapsed());
            async {
                sleep(length).await;
                Err::<(), _>(error())
            }
        };
        let repeating = repeat(limit.map(|limit| begun + limit), read, || ());
        assert_matches!(timeout(Duration::from_hours(1), repeating).await, Ok(Err(_)));
        let last = *reads.last().expect("the first read always begins");
        assert!(begun.elapsed() >= last + length, "the last read was cut off");
        reads
    }

    #[tokio::test(start_paused = true)]
    async fn no_read_begins_after_30_seconds_or_after_the_limit() {
        for (limit, end) in [(None, 30 * SECOND), (Some(300 * SECOND), 30 * SECOND), (Some(7 * SECOND), 7 * SECOND)] {
            for length in [SECOND / 100, 5 * SECOND] {
                let reads = reads(limit, length, || Error::Unknown).await;
                let last = *reads.last().unwrap();
                // Timers round up to a millisecond.
                assert!(end - length - REPEAT_INTERVAL <= last && last <= end + SECOND / 1000, "{limit:?}: {reads:?}");
                assert!(reads.is_sorted_by(|one, next| *one + length + REPEAT_INTERVAL / 2 <= *next), "{reads:?}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_read_begins_even_after_the_limit() {
        assert_eq!(reads(Some(Duration::ZERO), 5 * SECOND, || Error::Unknown).await, [Duration::ZERO]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_loss_and_a_lasting_error_are_not_repeated() {
        for error in [|| Error::Lost(Loss::Deleted), || Error::Closed] {
            assert_eq!(reads(None, SECOND, error).await, [Duration::ZERO]);
        }
    }
}
