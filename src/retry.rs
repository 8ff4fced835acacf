//! Delays between retries.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};

/// Delays that double from 10 ms to 1 s, without end. A random part of up to the same length is added to each.
#[derive(Debug)]
pub(crate) struct Delays(ExponentialBackoff);

pub(crate) fn delays() -> Delays {
    delays_up_to(Duration::from_secs(1))
}

/// Returns the delay after a request that has failed, if so many had failed before it.
pub(crate) fn delay(failures: u32) -> Duration {
    delays().0.nth(failures.min(8) as usize).expect("the delays have no end")
}

/// Returns delays that double up to `max`. With their random part, they stay below twice `max`.
pub(crate) fn delays_up_to(max: Duration) -> Delays {
    Delays(builder().with_max_delay(max).build())
}

impl Delays {
    pub(crate) fn next(&mut self) -> Duration {
        self.0.next().expect("the delays have no end")
    }

    /// Starts again with the shortest delay, after a success.
    pub(crate) fn reset(&mut self) {
        *self = delays();
    }
}

fn builder() -> ExponentialBuilder {
    ExponentialBuilder::default()
        .with_min_delay(Duration::from_millis(10))
        .with_factor(2.0)
        .with_jitter()
        .without_max_times()
}
