//! When to renew a lease, and when it has ended. Pure functions of times.

use std::time::Duration;

use crate::clock::Moment;

/// Returns the time until which a sound server cannot have expired the lease, if the last acknowledged renewal was sent
/// at `sent`. The margin of 2 % is for two clocks that are each 1 % off.
pub(crate) fn deadline(sent: Moment, ttl: Duration) -> Moment {
    sent + (ttl - ttl / 50)
}

/// Returns when a renewal would have been sent that proves as much as etcd's word that the lease lives for the time
/// `stated`, in answer to a request that was `sent` then.
pub(crate) fn renewed(sent: Moment, stated: Duration, ttl: Duration) -> Moment {
    sent.before(ttl.saturating_sub(stated))
}

/// Returns when renewals count as failing: two thirds of the TTL after the last acknowledged one was sent.
pub(crate) fn jeopardy(sent: Moment, ttl: Duration) -> Moment {
    sent + ttl * 2 / 3
}

/// Returns how long after the sending of a renewal a session may begin to use a new lease. The next renewal then has
/// about half of the TTL.
pub(crate) fn oldest_renewal_to_begin(ttl: Duration) -> Duration {
    ttl / 2
}

/// Returns how long after the first request with an id a failed try is repeated with that id. A lost reply then leaves
/// no second lease. An older id would have too little time left for a slow grant and a slow renewal.
pub(crate) fn oldest_id_to_retry(ttl: Duration) -> Duration {
    ttl / 10
}

/// Returns how long after the first request with an id a try may send a copy, because that request seems lost. The
/// deadline is later, also with the shortest TTL of 1 s.
pub(crate) fn oldest_id_to_copy(ttl: Duration) -> Duration {
    (ttl / 2).max(Duration::from_millis(950))
}

/// Returns the time between two renewals. An outage of etcd that takes 40 % of the TTL then ends before jeopardy
/// begins, with time to connect again. If answers are late, more renewals are on their way. Then answers that take half
/// of the TTL cause no jeopardy.
pub(crate) fn interval(ttl: Duration, answered: bool) -> Duration {
    ttl / if answered { 6 } else { 12 }
}

/// Returns when another stream is to ask elsewhere, beside so many that are silent, if the last acknowledged renewal
/// was sent at `sent`. A stream takes further renewals only after its first answer. If that takes half of the TTL, the
/// second stream keeps the lease. The second one can meet the same member as the first, hence the third.
pub(crate) fn silence(sent: Moment, ttl: Duration, streams: usize) -> Option<Moment> {
    match streams {
        0 | 1 => Some(sent + ttl * 3 / 10),
        2 => Some(sent + ttl / 2),
        _ => None,
    }
}

/// Returns the longest pause before a broken stream is opened again. Its random part can double it. The client pauses,
/// too: up to a quarter of a second between two searches for etcd. With the default TTL, both pauses together must stay
/// below a second.
pub(crate) fn pause(ttl: Duration) -> Duration {
    ttl / 40
}

/// Returns how long the first answer on a new stream may take. Answers that take half of the TTL are good enough. The
/// user's own client may have no timeout, and silent streams would then wait for ever.
pub(crate) fn patience(ttl: Duration) -> Duration {
    ttl.mul_f64(0.55)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(10);

    fn at(millis: u64) -> Moment {
        Moment::from_nanos(millis * 1_000_000)
    }

    #[test]
    fn the_deadline_counts_from_the_send_and_keeps_a_margin() {
        assert_eq!(deadline(at(1_000), TTL), at(10_800));
    }

    #[test]
    fn a_reply_proves_only_the_time_that_it_states() {
        let proved = |seconds| deadline(renewed(at(60_000), Duration::from_secs(seconds), TTL), TTL);
        assert_eq!([3, 10, 11].map(proved), [62_800, 69_800, 69_800].map(at));
    }

    /// It may begin just before a renewal, and a new connection takes time.
    #[test]
    fn an_outage_of_four_seconds_is_over_before_jeopardy() {
        let over = at(0) + interval(TTL, true) + Duration::from_secs(4);
        assert!(jeopardy(at(0), TTL).since(over) > Duration::from_millis(900));
    }

    #[test]
    fn answers_after_half_of_the_ttl_keep_the_lease_out_of_jeopardy() {
        // Just before the next answer arrives, for a renewal that was sent an interval later.
        let oldest = at(0) + TTL / 2 + interval(TTL, false);
        assert!(oldest < jeopardy(at(0), TTL));
        assert!(patience(TTL) > TTL / 2);
    }

    #[test]
    fn further_streams_have_time_before_jeopardy() {
        for seconds in [2, 10, 9_000_000_000] {
            let ttl = Duration::from_secs(seconds);
            assert!([1, 2].iter().all(|streams| silence(at(0), ttl, *streams) < Some(jeopardy(at(0), ttl))));
            assert!(silence(at(0), ttl, 3).is_none() && jeopardy(at(0), ttl) < deadline(at(0), ttl));
        }
    }
}
