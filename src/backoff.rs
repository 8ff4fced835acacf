//! Delays between retries.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};

/// Delays that double from 10 ms to a maximum, without end. A random part of up to the same length is added to each.
#[derive(Debug)]
pub(crate) struct Delays {
    max: Duration,
    coming: ExponentialBackoff,
}

/// A stream that has lasted this long was a success, however it ends. Proxies cut streams that are idle.
pub(crate) const LASTING_STREAM_THRESHOLD: Duration = Duration::from_millis(200);

/// Returns delays that double up to 1 s.
pub(crate) fn delays() -> Delays {
    delays_up_to(Duration::from_secs(1))
}

/// Returns the delay after a request that has failed, if so many had failed before it.
pub(crate) fn delay(failures: u32) -> Duration {
    delays().coming.nth(failures.min(8) as usize).expect("the delays have no end")
}

/// Returns delays that double up to `max`. With their random part, they stay below twice `max`.
pub(crate) fn delays_up_to(max: Duration) -> Delays {
    let builder = ExponentialBuilder::default()
        .with_min_delay(Duration::from_millis(10))
        .with_max_delay(max)
        .with_factor(2.0)
        .with_jitter()
        .without_max_times();
    Delays { max, coming: builder.build() }
}

impl Delays {
    pub(crate) fn next(&mut self) -> Duration {
        self.coming.next().expect("the delays have no end")
    }

    /// Starts again with the shortest delay, after a success.
    pub(crate) fn reset(&mut self) {
        *self = delays_up_to(self.max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reset_keeps_the_maximum() {
        for max in [Duration::from_millis(50), Duration::from_secs(60)] {
            let mut delays = delays_up_to(max);
            delays.reset();
            let longest = (0..20).map(|_| delays.next()).max().unwrap();
            assert!(max <= longest && longest <= 2 * max, "{longest:?} for {max:?}");
        }
    }
}
