//! The search for a member that serves.
//!
//! 1. Names are resolved anew, all at the same time. The members are asked one after the other, the next one without
//!    waiting long for the one before. The link in use so far is asked first.
//! 2. The first member wins that serves a read, the kinds that are overdue, and those that it has failed itself lately. If
//!    the member in use is only silent, the winner has to be three times as fast.
//! 3. If nobody does, a member that serves a read is the best there is: that of the link in use before others.
//! 4. An address that may stand for several members is dialled again while it is silent.
//! 5. What others have told takes part only if no given endpoint serves: the addresses that the members advertise, and the
//!    earlier addresses of a name that cannot be resolved. There, etcd has to [prove](super::proof) that it is the same.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use etcd_client::ConnectOptions;
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{FuturesUnordered, StreamExt};
use http::Uri;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::Status;
use tonic::transport::Endpoint;

use super::dial::{Dial, Redials};
use super::last_good::{Earlier, Outcome};
use super::link::{Link, blame_port, unreachable};
use super::members::Told;
use super::proof::Marks;
use super::request_kind::RequestKind;
use super::route::Route;
use super::settings::build_each;
use super::status_class::StatusClass;

/// A member is asked alone for this long, then the next one as well.
const STAGGER: Duration = Duration::from_millis(150);

/// If no given endpoint serves for this long, others are asked, too.
const LAST_RESORT: Duration = Duration::from_secs(1);

/// When a member has served a read, the search for a better one goes on for this long, and for four times what that read took.
const SETTLE: Duration = Duration::from_secs(2);

/// The best member that a search has found.
pub(super) enum Best {
    /// It serves all that it was asked.
    Serves(Link),
    /// It serves a read, but not all the rest.
    Reads(Link),
}

/// Who says that a member is at an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    /// The caller, or the name server for the caller's endpoint.
    Given,
    /// The members, or the name server earlier.
    Told,
}

struct Candidate {
    at: SocketAddr,
    endpoint: Endpoint,
    source: Source,
}

type Resolved = (Endpoint, Source, Result<Outcome<Vec<SocketAddr>>, Arc<std::io::Error>>);

type Trial<'a> = BoxFuture<'a, Result<Link, Status>>;

struct Search<'a> {
    route: &'a Route,
    options: &'a ConnectOptions,
    told: Option<Told>,
    marks: Option<Marks>,
    old: Option<&'a Link>,
    overdue: &'a [RequestKind],
    names: FuturesUnordered<BoxFuture<'a, Resolved>>,
    /// Who takes part.
    stage: Source,
    candidates: Vec<Candidate>,
    /// Those who do not take part yet.
    reserve: Vec<Candidate>,
    /// Where a member was asked without proof. To ask there again adds nothing.
    dialled: Vec<(SocketAddr, Uri)>,
    trials: FuturesUnordered<Trial<'a>>,
    redials: Redials<'a>,
    /// Gets each link that has served a read.
    readable: mpsc::UnboundedSender<Link>,
    /// The best of these.
    fallback: Option<Link>,
    errors: Vec<Status>,
}

/// Searches among the `given` endpoints. `old` is the link in use so far, and `overdue` is what fails there.
pub(super) async fn search(
    route: &Route,
    given: &Arc<[String]>,
    old: Option<&Link>,
    overdue: &[RequestKind],
) -> Result<Best, Status> {
    let recovery = old.filter(|old| !old.health.is_over()).map(|old| recover(old, overdue).shared());
    // One late answer is no reason to read settings and names again.
    if let Some(recovery) = recovery.clone()
        && let Ok(Ok(old)) = timeout(STAGGER, recovery).await
    {
        return Ok(Best::Serves(old));
    }
    let valid = route.settings.read().await.map_err(unreachable)?;
    let (readable, reads) = mpsc::unbounded_channel();
    let mut search = Search {
        route,
        options: &valid.options,
        told: route.members.told(),
        marks: route.members.marks(),
        old,
        overdue,
        names: FuturesUnordered::new(),
        stage: Source::Given,
        candidates: Vec::new(),
        reserve: Vec::new(),
        dialled: Vec::new(),
        trials: recovery.map(FutureExt::boxed).into_iter().collect(),
        redials: Redials::default(),
        readable,
        fallback: None,
        errors: Vec::new(),
    };
    for endpoint in route.settings.endpoints(given, &valid) {
        search.resolve(endpoint, Source::Given);
    }
    if let Some(old) = old {
        route.members.note_failure(old.at, overdue);
        search.try_read(old);
    }
    let best = search.run(reads).await?;
    if let Best::Serves(link) = &best {
        route.members.note_success(link.at);
    }
    Ok(best)
}

/// Returns the old link when its member has answered the overdue requests, or others of their kinds.
async fn recover(old: &Link, overdue: &[RequestKind]) -> Result<Link, Status> {
    tokio::select! {
        biased;
        () = old.health.until_fit() => {}
        served = old.serve(overdue) => served?,
    }
    Ok(old.clone())
}

impl<'a> Search<'a> {
    async fn run(mut self, mut reads: mpsc::UnboundedReceiver<Link>) -> Result<Best, Status> {
        let begun = Instant::now();
        let mut next = begun + STAGGER;
        if self.old.is_some_and(Link::has_no_leader) {
            // All clients learn at the same time that there is no leader, and most are soon served where they are.
            next = begun + Duration::from_millis(fastrand::u64(200..1_500));
        }
        let mut resort = Some(begun + LAST_RESORT);
        let mut settle = None;
        loop {
            tokio::select! {
                biased;
                Some(outcome) = self.trials.next() => match outcome {
                    Ok(link) => return Ok(Best::Serves(link)),
                    Err(status) => {
                        self.errors.push(status);
                        next = Instant::now();
                    }
                },
                link = self.redials.winner() => return Ok(Best::Serves(link)),
                Some(link) = reads.recv() => {
                    settle.get_or_insert(Instant::now() + SETTLE + 4 * begun.elapsed());
                    self.fall_back_on(link);
                }
                Some(resolved) = self.names.next() => {
                    self.add(resolved);
                    if self.names.is_empty() && self.trials.is_empty() {
                        next = Instant::now();
                    }
                }
                () = sleep_until(next), if !self.candidates.is_empty() => {
                    self.ask_next();
                    next = Instant::now() + STAGGER;
                }
                () = sleep_until(resort.unwrap_or(begun)), if resort.is_some() => {
                    resort = None;
                    self.ask_others();
                }
                () = sleep_until(settle.unwrap_or(begun)), if settle.is_some() => break,
            }
            if self.is_at_the_end() && resort.take().is_some() {
                self.ask_others();
            }
            if self.is_at_the_end() && reads.is_empty() {
                break;
            }
        }
        self.fallback.take().map(Best::Reads).ok_or_else(|| self.error())
    }

    fn is_at_the_end(&self) -> bool {
        self.names.is_empty() && self.candidates.is_empty() && self.trials.is_empty()
    }

    fn resolve(&mut self, endpoint: Endpoint, source: Source) {
        let names = &self.route.names;
        let earlier = if self.marks.is_some() { Earlier::Usable } else { Earlier::Useless };
        let resolved = async move {
            let found = names.resolve(endpoint.uri(), earlier).await;
            (endpoint, source, found)
        };
        self.names.push(resolved.boxed());
    }

    fn add(&mut self, (endpoint, source, found): Resolved) {
        let (found, source) = match found {
            Ok(Outcome::New(found)) => (found, source),
            Ok(Outcome::Earlier(found, _)) => (found, Source::Told),
            Err(error) => return self.errors.push(unreachable(error)),
        };
        let can_be_at = |at: &SocketAddr| self.told.as_ref().is_some_and(|told| told.can_be_at(at.ip()));
        for at in found.into_iter().filter(|at| source == Source::Given || can_be_at(at)) {
            let candidate = Candidate { at, endpoint: endpoint.clone(), source };
            match (source, self.stage) {
                (Source::Told, Source::Given) => self.reserve.push(candidate),
                (Source::Given, _) | (_, Source::Told) => self.candidates.push(candidate),
            }
        }
    }

    /// Finds out whether the old link is at least as good as one that serves only reads.
    fn try_read(&mut self, old: &'a Link) {
        if old.health.is_over() || self.overdue.contains(&RequestKind::Read) {
            return;
        }
        let readable = self.readable.clone();
        let trial = async move {
            old.serve(&[RequestKind::Read]).await?;
            let _ = readable.send(old.clone());
            Err(unreachable("it serves only some kinds of request"))
        };
        self.trials.push(trial.boxed());
    }

    fn fall_back_on(&mut self, link: Link) {
        if self.fallback.is_none() || self.old.is_some_and(|old| old.is(&link)) {
            self.fallback = Some(link);
        }
    }

    fn ask_next(&mut self) {
        let members = &self.route.members;
        let rank = |candidate: &Candidate| (candidate.source == Source::Told, members.rank(candidate.at));
        let ranked = self.candidates.iter().enumerate().min_by_key(|(_, candidate)| rank(candidate));
        let Some((best, _)) = ranked else { return };
        let Candidate { at, endpoint, source } = self.candidates.swap_remove(best);
        let place = (at, endpoint.uri().clone());
        if self.dialled.contains(&place) {
            return self.ask_next();
        }
        if source == Source::Given {
            self.dialled.push(place);
        }
        let mut kinds = members.failed_kinds(at);
        kinds.extend(self.overdue);
        kinds.retain(|kind| !matches!(kind, RequestKind::Read | RequestKind::Other));
        let marks = || self.marks.clone().expect("nothing that was told takes part without them");
        let alive = self.old.filter(|old| !old.health.is_over());
        let dial = Arc::new(Dial {
            at,
            endpoint,
            options: self.options,
            marks: (source == Source::Told).then(marks),
            kinds: kinds.into_iter().collect(),
            rival: alive.and_then(|old| old.health.unanswered().silent_since(Instant::now())),
            token: self.old.and_then(Link::token),
            readable: self.readable.clone(),
        });
        // A member that is frozen accepts connections, and has to end them all when it goes on.
        let delay = Duration::from_millis(if self.may_be_frozen(at) { fastrand::u64(500..1_000) } else { 0 });
        let may_be_balanced = !self.told.as_ref().is_some_and(Told::is_direct);
        if may_be_balanced {
            self.redials.add(&dial, Instant::now() + delay);
        }
        let trial = async move {
            if !delay.is_zero() {
                sleep(delay).await;
            }
            let outcome = dial.run().await;
            if outcome.is_err() {
                members.note_failure(at, &[]);
            }
            outcome.map_err(|status| blame_port(status, dial.endpoint.uri()))
        };
        self.trials.push(trial.boxed());
    }

    /// Returns whether the old link leads to `at`, and is silent.
    fn may_be_frozen(&self, at: SocketAddr) -> bool {
        let is_silent = |old: &Link| !old.health.is_over() && !old.has_no_leader() && self.fallback.is_none();
        self.old.is_some_and(|old| old.at == at && is_silent(old))
    }

    /// Adds what others have told, unless nobody there could prove anything.
    fn ask_others(&mut self) {
        let (Some(told), Some(_)) = (&self.told, &self.marks) else { return };
        let advertised = build_each(&told.endpoints, self.options);
        self.stage = Source::Told;
        self.candidates.append(&mut self.reserve);
        for endpoint in advertised {
            self.resolve(endpoint, Source::Told);
        }
    }

    /// The most telling error: that of a member that answers, before that of a connection.
    fn error(self) -> Status {
        let rank = |status: &Status| match StatusClass::of(status) {
            StatusClass::Unavailable | StatusClass::Serves => 0,
            StatusClass::Broken => 1,
            StatusClass::Refuses => 2,
            StatusClass::Foreign => 3,
        };
        let found = self.errors.into_iter().min_by_key(rank);
        found.unwrap_or_else(|| unreachable("the endpoints have no address"))
    }
}
