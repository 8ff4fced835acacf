//! The search for a member that serves.
//!
//! 1. Names are resolved anew, all at the same time. The members are asked one after the other, the next one without
//!    waiting long for the one before. The first that serves a read wins.
//! 2. The link in use so far is asked first, and wins if its member was only slow.
//! 3. An address that may stand for several members is dialled again while it is silent.
//! 4. What others have told takes part only if no given endpoint serves: the addresses that the members advertise, and the
//!    earlier addresses of a name that cannot be resolved. There, etcd has to [prove](super::proof) that it is the same.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use etcd_client::ConnectOptions;
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::Status;
use tonic::transport::Endpoint;

use super::answer::Answer;
use super::given::Given;
use super::latest::Outcome;
use super::link::{Link, blame_port, unreachable};
use super::login::Login;
use super::members::{KnownMembers, Told};
use super::names::{Lookup, Names};
use super::proof::Marks;
use super::settings::{Options, Settings, Valid, build_each};

/// A member is asked alone for this long, then the next one as well.
const STAGGER: Duration = Duration::from_millis(150);

/// If no given endpoint serves for this long, others are asked, too.
const LAST_RESORT: Duration = Duration::from_secs(2);

/// An address that is silent for this long is dialled again. Each further pause is longer by a third. That makes seven
/// connections in the 5 s of a request: if one of three members hangs, all of them reach it once in 2,187 times.
const REDIAL: Duration = Duration::from_millis(300);

/// All that a search needs to know.
pub(super) struct Route {
    pub(super) given: Given,
    pub(super) settings: Settings,
    pub(super) members: KnownMembers,
    pub(super) login: Login,
    names: Names,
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

struct Search<'a> {
    route: &'a Route,
    options: &'a ConnectOptions,
    told: Option<Told>,
    marks: Option<Marks>,
    /// Where the link in use so far leads, if its member is silent.
    silent: Option<SocketAddr>,
    names: FuturesUnordered<BoxFuture<'a, Resolved>>,
    /// Who takes part.
    stage: Source,
    candidates: Vec<Candidate>,
    /// Those who do not take part yet.
    reserve: Vec<Candidate>,
    asked: FuturesUnordered<BoxFuture<'a, Result<Link, Status>>>,
    errors: Vec<Status>,
}

impl Route {
    pub(super) fn new(endpoints: Vec<String>, options: Options, lookup: Lookup) -> Self {
        let endpoints: Arc<[String]> = endpoints.into();
        Self {
            given: Given::new(endpoints.clone()),
            settings: Settings::new(endpoints, options),
            members: KnownMembers::default(),
            login: Login::default(),
            names: Names::new(lookup),
        }
    }

    /// Learns from time to time where the members are, for a later search.
    pub(super) async fn follow(&self, link: &Link) {
        // A program that ends at once needs no list.
        let mut delay = Duration::from_millis(fastrand::u64(500..1_500));
        while !link.health.is_over() {
            sleep(delay).await;
            if let Ok(list) = link.member_list().await {
                self.members.learn(&list, link, &self.names).await;
            }
            delay = Duration::from_millis(fastrand::u64(30_000..60_000));
        }
    }

    /// Finds a member that serves. `old` is the link in use so far.
    pub(super) async fn search(&self, given: &Arc<[String]>, old: Option<Link>) -> Result<Link, Status> {
        // One late answer is no reason to read settings and names again.
        if let Some(old) = old.as_ref().filter(|old| !old.health.is_over())
            && let Ok(Ok(())) = timeout(STAGGER, old.serve_read()).await
        {
            return Ok(old.clone());
        }
        let valid: Arc<Valid> = self.settings.read().await.map_err(unreachable)?;
        let mut search = Search {
            route: self,
            options: &valid.options,
            told: self.members.told(),
            marks: self.members.marks(),
            silent: None,
            names: FuturesUnordered::new(),
            stage: Source::Given,
            candidates: Vec::new(),
            reserve: Vec::new(),
            asked: FuturesUnordered::new(),
            errors: Vec::new(),
        };
        for endpoint in self.settings.endpoints(given, &valid) {
            search.resolve(endpoint, Source::Given);
        }
        search.run(old).await
    }
}

impl Candidate {
    /// Connects, and has the member serve a read.
    async fn dial(&self) -> Result<Link, Status> {
        let link = Link::connect(self.at, &self.endpoint).await?;
        link.serve_read().await?;
        Ok(link)
    }

    /// Dials again and again while the first try has no outcome, because a balancer may choose another member each time.
    async fn dial_repeatedly(&self) -> Result<Link, Status> {
        let mut first = pin!(self.dial());
        let mut others = FuturesUnordered::new();
        let mut pause = REDIAL;
        let mut next = Instant::now() + pause;
        loop {
            tokio::select! {
                biased;
                outcome = &mut first => return outcome,
                Some(outcome) = others.next() => if let Ok(link) = outcome {
                    return Ok(link);
                },
                () = sleep_until(next) => {
                    others.push(self.dial());
                    pause += pause / 3;
                    next = Instant::now() + pause;
                }
            }
        }
    }
}

impl<'a> Search<'a> {
    async fn run(mut self, old: Option<Link>) -> Result<Link, Status> {
        let begun = Instant::now();
        let mut next = begun + STAGGER;
        if let Some(old) = old {
            self.route.members.note(old.at, false);
            if old.health.is_leaderless() {
                // All clients learn at the same time that there is no leader, and most are soon served where they are.
                next = begun + Duration::from_millis(fastrand::u64(200..1_500));
            } else if !old.health.is_over() {
                self.silent = Some(old.at);
            }
            if !old.health.is_over() {
                self.ask_again(old);
            }
        }
        let mut resort = Some(begun + LAST_RESORT);
        loop {
            tokio::select! {
                Some(resolved) = self.names.next() => {
                    self.add(resolved);
                    if self.names.is_empty() && self.asked.is_empty() {
                        next = Instant::now();
                    }
                }
                () = sleep_until(next), if !self.candidates.is_empty() => {
                    self.ask_next();
                    next = Instant::now() + STAGGER;
                }
                Some(answer) = self.asked.next() => match answer {
                    Ok(link) => return Ok(link),
                    Err(status) => {
                        self.errors.push(status);
                        next = Instant::now();
                    }
                },
                () = sleep_until(resort.unwrap_or(begun)), if resort.is_some() => {
                    resort = None;
                    self.ask_others();
                }
                else => return Err(self.error()),
            }
            let is_at_the_end = self.names.is_empty() && self.candidates.is_empty() && self.asked.is_empty();
            if is_at_the_end && resort.take().is_some() {
                self.ask_others();
            }
        }
    }

    fn resolve(&mut self, endpoint: Endpoint, source: Source) {
        let names = &self.route.names;
        let resolved = async move {
            let found = names.resolve(endpoint.uri()).await;
            (endpoint, source, found)
        };
        self.names.push(resolved.boxed());
    }

    fn add(&mut self, (endpoint, source, found): Resolved) {
        let (found, source) = match found {
            Ok(Outcome::New(found)) => (found, source),
            Ok(Outcome::Earlier(found)) => (found, Source::Told),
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

    /// The old link stays in use if its member serves a read.
    fn ask_again(&mut self, old: Link) {
        let members = &self.route.members;
        let answer = async move {
            old.serve_read().await?;
            members.note(old.at, true);
            Ok(old)
        };
        self.asked.push(answer.boxed());
    }

    fn ask_next(&mut self) {
        let rank = |candidate: &Candidate| self.route.members.rank(candidate.at);
        let ranked = self.candidates.iter().enumerate().min_by_key(|(_, candidate)| rank(candidate));
        let Some((best, _)) = ranked else { return };
        let candidate = self.candidates.swap_remove(best);
        let is_same = |other: &Candidate| other.at == candidate.at && other.endpoint.uri() == candidate.endpoint.uri();
        self.candidates.retain(|other| !is_same(other));
        // A member that is frozen accepts connections, and has to end them all when it goes on.
        let delay = (self.silent == Some(candidate.at)).then(|| Duration::from_millis(fastrand::u64(500..1_000)));
        let members = &self.route.members;
        let options = self.options;
        let marks = self.marks.clone();
        let may_be_balanced = !self.told.as_ref().is_some_and(Told::is_direct);
        let answer = async move {
            if let Some(delay) = delay {
                sleep(delay).await;
            }
            let asked = async {
                let link = if may_be_balanced { candidate.dial_repeatedly().await? } else { candidate.dial().await? };
                if candidate.source == Source::Told {
                    marks.expect("nothing that was told takes part without them").prove(&link, options).await?;
                }
                Ok(link)
            };
            let answer = asked.await;
            members.note(candidate.at, answer.is_ok());
            answer.map_err(|status| blame_port(status, candidate.endpoint.uri()))
        };
        self.asked.push(answer.boxed());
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
        let rank = |status: &Status| match Answer::of(status) {
            Answer::Leaderless | Answer::Serves => 0,
            Answer::Broken => 1,
            Answer::Refuses => 2,
            Answer::Foreign => 3,
        };
        let found = self.errors.into_iter().min_by_key(rank);
        found.unwrap_or_else(|| unreachable("the endpoints have no address"))
    }
}
