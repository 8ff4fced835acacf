//! The search for a member that serves.
//!
//! 1. Names are resolved anew, all at the same time. The members are asked one after the other, the next one without
//!    waiting long for the one before. The link in use so far is asked first, unless it is known to be slow.
//! 2. The first member wins that serves a read, and does clearly better than the member in use.
//! 3. The search fails when each address has failed once. Until then it dials again where it has no connection, and
//!    where an address may stand for several members. The first dial may have been lost in the outage, or a balancer
//!    may have led it to the member that hangs.
//! 4. What others have told takes part after the given endpoints: the addresses that the members advertise, and the
//!    earlier addresses of a name that cannot be resolved. There, etcd has to
//!    [prove](crate::transport::discovery::proof) that it is the same.
//! 5. While the sessions [recover](crate::transport::Recovery), one silent connection keeps the search open for long.
//!    An address whose dial has failed is then dialled again soon, and one whose dial is waiting rarely.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use etcd_client::ConnectOptions;
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, sleep_until, timeout};
use tonic::Status;
use tonic::transport::Endpoint;

use super::dial::{Dial, Dials, Trouble};
use crate::error::shows_wrong_setting;
use crate::transport::connection::link::{Link, blame_port, unreachable};
use crate::transport::connection::status_class::StatusClass;
use crate::transport::discovery::last_good::{Earlier, Outcome};
use crate::transport::discovery::members::MemberList;
use crate::transport::discovery::proof::ClusterIdentity;
use crate::transport::discovery::route::Route;
use crate::transport::discovery::settings::build_each;
use crate::transport::times::{HEAD_START, RETRY_INTERVAL};

/// How long the given endpoints are asked alone, unless a member is in use and has failed.
const GIVEN_HEAD_START: Duration = Duration::from_secs(1);

/// How often a search resolves the names again. With a long connect timeout, one dial can keep it open for minutes, and
/// a member may move meanwhile.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);

/// The longest pause between two redials. Without it, such a search would find a restarted member minutes late.
const LONGEST_REDIAL_PAUSE: Duration = Duration::from_secs(5);

/// Who says that a member is at an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    /// The caller, or the name server for the caller's endpoint.
    Given,
    /// The members, or the name server earlier.
    Learned,
}

type Resolved = (Endpoint, Source, Result<Outcome<Vec<SocketAddr>>, Arc<std::io::Error>>);

type Attempts<'a> = FuturesUnordered<BoxFuture<'a, Result<Link, Status>>>;

struct Search<'a> {
    dials: &'a Dials<'a>,
    options: &'a ConnectOptions,
    member_list: Option<MemberList>,
    identity: Option<ClusterIdentity>,
    names: FuturesUnordered<BoxFuture<'a, Resolved>>,
    candidates: Vec<Dial>,
    dialled: VecDeque<Arc<Dial>>,
    first_attempts: Attempts<'a>,
    /// The search does not wait for these.
    redials: Attempts<'a>,
    errors: Vec<Status>,
}

/// Searches among the `given` endpoints. `old` is the link in use so far.
pub(crate) async fn search(
    route: &Route,
    given: &Arc<[String]>,
    old: Option<&Link>,
    trouble: Trouble,
) -> Result<Link, Status> {
    let dials = &Dials::new(route, old, trouble);
    let recheck = dials.in_use().filter(|_| trouble == Trouble::Failure).map(|old| dials.recheck(old).shared());
    // One late answer is no reason to read settings and names again.
    if let Some(recheck) = recheck.clone()
        && let Ok(Ok(old)) = timeout(HEAD_START, recheck).await
    {
        return Ok(old);
    }
    let valid = route.settings.read().await.map_err(unreachable)?;
    let mut search = Search {
        dials,
        options: &valid.options,
        member_list: route.members.member_list(),
        identity: route.members.identity(),
        names: FuturesUnordered::new(),
        candidates: Vec::new(),
        dialled: VecDeque::new(),
        first_attempts: recheck.map(FutureExt::boxed).into_iter().collect(),
        redials: Attempts::new(),
        errors: Vec::new(),
    };
    // A comparison has time for one member, and the slow one may be the only given one.
    if trouble == Trouble::Slowness {
        search.add_advertised();
    }
    search.run(&route.settings.endpoints(given, &valid)).await
}

impl<'a> Search<'a> {
    async fn run(mut self, given: &[Endpoint]) -> Result<Link, Status> {
        self.add_given(given);
        let begun = Instant::now();
        let mut next_lookup = begun + LOOKUP_INTERVAL;
        let connect_timeout = given.first().and_then(Endpoint::get_connect_timeout).unwrap_or_default();
        let mut next_dial = begun + HEAD_START;
        // If the member in use has failed, it may be the only given one. A head start would then only delay the
        // failover.
        let mut others_at = Some(if self.dials.in_use().is_some() { begun } else { begun + GIVEN_HEAD_START });
        // Each redial makes it longer, so that about seven connections begin in the 5 s of a request, with one address
        // or with several. If one of three members behind a balancer hangs, all of them reach it once in 2,187 times.
        let mut redial_pause = RETRY_INTERVAL.max(self.dials.head_start() / 4);
        let mut next_redial = begun + redial_pause;

        while !self.is_at_the_end() {
            // Neither slow look-ups nor ever new addresses may keep the search open.
            let is_long = next_lookup - begun < connect_timeout || self.dials.is_patient();
            let looks_up_again = !self.first_attempts.is_empty() && is_long;
            tokio::select! {
                biased;
                // The first member that serves wins. After a failure, the next one need not wait.
                Some(outcome) = self.first_attempts.next() => match outcome {
                    Ok(link) => return Ok(link),
                    Err(status) => {
                        self.errors.push(status);
                        next_dial = Instant::now();
                    }
                },
                Some(outcome) = self.redials.next() => if outcome.is_ok() {
                    return outcome;
                },

                // Addresses become known. The first dial waits a moment for all names, so that clients spread over the
                // members.
                Some(resolved) = self.names.next() => {
                    self.add(resolved);
                    if self.names.is_empty() && self.dialled.is_empty() {
                        next_dial = Instant::now();
                    }
                }
                () = sleep_until(others_at.unwrap_or(begun)), if others_at.is_some() => {
                    others_at = None;
                    self.add_advertised();
                }
                () = sleep_until(next_lookup), if looks_up_again => {
                    self.add_given(given);
                    self.add_advertised();
                    next_lookup = Instant::now() + LOOKUP_INTERVAL;
                }

                // Nobody has answered yet: dial one more address, or one again.
                () = sleep_until(next_dial), if !self.candidates.is_empty() => {
                    self.dial_next();
                    next_dial = Instant::now() + self.dials.head_start();
                    next_redial = Instant::now() + redial_pause;
                }
                () = sleep_until(next_redial) => {
                    let dials = self.dials.next_redials(&mut self.dialled);
                    if self.dials.is_patient() {
                        redial_pause = RETRY_INTERVAL * if self.dials.may_be_balanced() { 2 } else { 1 };
                    } else if !dials.is_empty() {
                        let turns = if self.dials.may_be_balanced() { self.dialled.len() / dials.len() } else { 1 };
                        redial_pause = redial_pause.mul_f64(1.0 + turns as f64 / 3.0).min(LONGEST_REDIAL_PAUSE);
                    }
                    for dial in dials {
                        self.redials.push(self.attempt(dial));
                    }
                    next_redial = Instant::now() + redial_pause;
                }
            }

            // All given endpoints have failed before their head start is over.
            if self.is_at_the_end() && others_at.is_some() {
                others_at = None;
                self.add_advertised();
            }
        }
        Err(self.error())
    }

    fn is_at_the_end(&self) -> bool {
        self.names.is_empty() && self.candidates.is_empty() && self.first_attempts.is_empty()
    }

    fn resolve(&mut self, endpoint: Endpoint, source: Source) {
        let names = &self.dials.route.names;
        let earlier = if self.identity.is_some() { Earlier::Usable } else { Earlier::Useless };
        let resolved = async move {
            let found = names.resolve(endpoint.uri(), earlier).await;
            (endpoint, source, found)
        };
        self.names.push(resolved.boxed());
    }

    fn add(&mut self, (endpoint, source, found): Resolved) {
        let (found, source) = match found {
            Ok(Outcome::New(found)) => (found, source),
            Ok(Outcome::Earlier(found, _)) => (found, Source::Learned),
            Err(error) => return self.errors.push(unreachable(error)),
        };
        let can_be_at =
            |at: &SocketAddr| self.member_list.as_ref().is_some_and(|member_list| member_list.can_be_at(at.ip()));
        let identity = || self.identity.clone().expect("nothing that was learned takes part without it");
        for at in found.into_iter().filter(|at| source == Source::Given || can_be_at(at)) {
            let dial = Dial { at, endpoint: endpoint.clone(), identity: (source == Source::Learned).then(identity) };
            if !self.has_dialled(&dial) {
                self.candidates.push(dial);
            }
        }
    }

    fn add_given(&mut self, given: &[Endpoint]) {
        for endpoint in given {
            self.resolve(endpoint.clone(), Source::Given);
        }
    }

    /// Adds the addresses that the members advertise, unless nobody there could prove anything.
    fn add_advertised(&mut self) {
        let (Some(member_list), Some(_)) = (&self.member_list, &self.identity) else { return };
        for endpoint in build_each(&member_list.endpoints, self.options) {
            self.resolve(endpoint, Source::Learned);
        }
    }

    fn dial_next(&mut self) {
        let members = &self.dials.route.members;
        let is_in_use = |dial: &Dial| self.dials.in_use().is_some_and(|old| old.at == dial.at);
        let rank = |dial: &Dial| (is_in_use(dial), dial.identity.is_some(), members.rank(dial.at));
        while let Some((best, _)) = self.candidates.iter().enumerate().min_by_key(|(_, dial)| rank(dial)) {
            let dial = Arc::new(self.candidates.swap_remove(best));
            if self.has_dialled(&dial) {
                continue;
            }
            self.dialled.push_back(dial.clone());
            if !self.dials.is_connected_to(dial.at) {
                return self.first_attempts.push(self.attempt(dial));
            }
        }
    }

    /// A dial that needed a proof does not count for one that needs none.
    fn has_dialled(&self, dial: &Dial) -> bool {
        let is_same = |earlier: &Dial| earlier.at == dial.at && earlier.endpoint.uri() == dial.endpoint.uri();
        self.dialled.iter().any(|earlier| is_same(earlier) && (earlier.identity.is_none() || dial.identity.is_some()))
    }

    fn attempt(&self, dial: Arc<Dial>) -> BoxFuture<'a, Result<Link, Status>> {
        let Self { dials, options, .. } = *self;
        let attempt = async move {
            let outcome = dials.run(&dial, options).await;
            if outcome.is_err() {
                dials.route.members.note_failure(dial.at, &[]);
            }
            let endpoint = dial.endpoint.uri();
            outcome.map_err(|status| blame_port(dials.route.names.mask(status, endpoint), endpoint))
        };
        attempt.boxed()
    }

    /// The most telling error. A member that answers shows that the settings are right.
    fn error(self) -> Status {
        let rank = |status: &Status| match StatusClass::of(status) {
            StatusClass::Unavailable | StatusClass::Serves => 0,
            StatusClass::Broken if shows_wrong_setting(status) => 1,
            StatusClass::Broken => 2,
            StatusClass::Refuses => 3,
            StatusClass::Foreign => 4,
        };
        let found = self.errors.into_iter().min_by_key(rank);
        found.unwrap_or_else(|| unreachable("the endpoints have no address"))
    }
}
