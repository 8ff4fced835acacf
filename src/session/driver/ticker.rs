//! The one task that ticks for all places. It sleeps while none needs a tick or a retry token.

use std::pin::pin;
use std::sync::Arc;

use futures_util::future::OptionFuture;
use tokio::time::{Instant, sleep};

use super::state::RunningEngine;
use crate::engine::messages::TICK_INTERVAL;
use crate::session::core::Core;

/// Ticks and waits for retry tokens, until the session closes.
pub(in crate::session) async fn run(core: Arc<Core>) {
    let mut timer = pin!(sleep(TICK_INTERVAL));
    let mut is_set = false;
    loop {
        let throttled = core.driver_state().throttled;
        tokio::select! {
            () = core.closing() => return,
            Some(()) = OptionFuture::from(throttled.map(|kind| core.budget.until_allowed(kind))) => {
                core.report(|_| ());
            }
            () = core.driver.wake.notified() => {}
            () = &mut timer, if is_set => {
                is_set = false;
                core.driver_state().is_ticking = false;
                core.report(RunningEngine::tick);
            }
        }
        if core.driver_state().is_ticking && !is_set {
            is_set = true;
            timer.as_mut().reset(Instant::now() + TICK_INTERVAL);
        }
    }
}
