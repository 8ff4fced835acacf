//! The search for a member that serves.
//!
//! 1. Names are resolved anew, all at the same time. The members are asked one after the other, the next one without
//!    waiting long for the one before. The first that serves a read wins.
//! 2. The link in use so far is asked first, and wins if its member was only slow.
//! 3. What others have told takes part only if no given endpoint serves: the addresses that the members advertise, and the
//!    earlier addresses of a name that cannot be resolved. There, a member has to prove that it belongs to the cluster.

use std::net::SocketAddr;
use std::slice::from_ref;
use std::sync::Arc;
use std::time::Duration;

use etcd_client::ConnectOptions;
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::Status;
use tonic::transport::Endpoint;

use super::latest::Outcome;
use super::link::{Answer, Link, blame_port, unreachable};
use super::login::Login;
use super::members::{Members, Told};
use super::names::{Lookup, Names};
use super::settings::{Options, Settings, Valid, build};

/// A member is asked alone for this long, then the next one as well.
const STAGGER: Duration = Duration::from_millis(150);

/// If no given endpoint serves for this long, others are asked, too.
const LAST_RESORT: Duration = Duration::from_secs(2);

/// All that a search needs to know.
pub(super) struct Way {
    pub(super) settings: Settings,
    pub(super) members: Members,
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
    way: &'a Way,
    options: &'a ConnectOptions,
    told: Option<Told>,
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

impl Way {
    pub(super) fn new(endpoints: Vec<String>, options: Options, lookup: Lookup) -> Self {
        Self {
            settings: Settings::new(endpoints, options),
            members: Members::default(),
            login: Login::default(),
            names: Names::new(lookup),
        }
    }

    /// Learns from time to time where the members are, for a later search.
    pub(super) async fn follow(&self, link: &Link) {
        // A program that ends at once needs no list.
        let mut delay = Duration::from_millis(fastrand::u64(500..1_500));
        while !link.life.is_over() {
            sleep(delay).await;
            if let Ok(list) = link.member_list().await {
                self.members.learn(&list, link.at, &link.endpoint);
            }
            delay = Duration::from_millis(fastrand::u64(30_000..60_000));
        }
    }

    /// Finds a member that serves. `old` is the link in use so far.
    pub(super) async fn search(&self, old: Option<Link>) -> Result<Link, Status> {
        // One late answer is no reason to read settings and names again.
        if let Some(old) = old.as_ref().filter(|old| !old.life.is_over())
            && let Ok(Ok(())) = timeout(STAGGER, old.serve_read()).await
        {
            return Ok(old.clone());
        }
        let valid: Arc<Valid> = self.settings.read().await.map_err(unreachable)?;
        let mut search = Search {
            way: self,
            options: &valid.options,
            told: self.members.told(),
            silent: None,
            names: FuturesUnordered::new(),
            stage: Source::Given,
            candidates: Vec::new(),
            reserve: Vec::new(),
            asked: FuturesUnordered::new(),
            errors: Vec::new(),
        };
        for endpoint in &valid.endpoints {
            search.resolve(endpoint.clone(), Source::Given);
        }
        search.run(old).await
    }
}

impl<'a> Search<'a> {
    async fn run(mut self, old: Option<Link>) -> Result<Link, Status> {
        let begun = Instant::now();
        let mut next = begun + STAGGER;
        if let Some(old) = old {
            self.way.members.note(old.at, false);
            if old.life.is_leaderless() {
                // All clients learn at the same time that there is no leader, and most are soon served where they are.
                next = begun + Duration::from_millis(fastrand::u64(200..1_500));
            } else if !old.life.is_over() {
                self.silent = Some(old.at);
            }
            if !old.life.is_over() {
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
        let names = &self.way.names;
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
        let members = &self.way.members;
        let answer = async move {
            old.serve_read().await?;
            members.note(old.at, true);
            Ok(old)
        };
        self.asked.push(answer.boxed());
    }

    fn ask_next(&mut self) {
        let rank = |candidate: &Candidate| self.way.members.rank(candidate.at);
        let ranked = self.candidates.iter().enumerate().min_by_key(|(_, candidate)| rank(candidate));
        let Some((best, _)) = ranked else { return };
        let candidate = self.candidates.swap_remove(best);
        let is_same = |other: &Candidate| other.at == candidate.at && other.endpoint.uri() == candidate.endpoint.uri();
        self.candidates.retain(|other| !is_same(other));
        // A member that is frozen accepts connections, and has to end them all when it goes on.
        let delay = (self.silent == Some(candidate.at)).then(|| Duration::from_millis(fastrand::u64(500..1_000)));
        let (members, options) = (&self.way.members, self.options);
        let proof = self.told.as_ref().filter(|_| candidate.source == Source::Told).map(|told| told.cluster);
        let answer = async move {
            if let Some(delay) = delay {
                sleep(delay).await;
            }
            let asked = async {
                let link = Link::connect(candidate.at, &candidate.endpoint).await?;
                link.serve_read().await?;
                if let Some(cluster) = proof {
                    link.prove(cluster, options).await?;
                }
                Ok(link)
            };
            let answer = asked.await;
            members.note(candidate.at, answer.is_ok());
            answer.map_err(|status| blame_port(status, candidate.endpoint.uri()))
        };
        self.asked.push(answer.boxed());
    }

    /// Adds what others have told. Without a cluster to compare with, nobody there could prove anything.
    fn ask_others(&mut self) {
        let Some(told) = self.told.clone() else { return };
        self.stage = Source::Told;
        self.candidates.append(&mut self.reserve);
        for endpoint in &told.endpoints {
            for endpoint in build(from_ref(endpoint), self.options).unwrap_or_default() {
                self.resolve(endpoint, Source::Told);
            }
        }
    }

    /// The most telling error: that of a member that answers, before that of a connection.
    fn error(self) -> Status {
        let rank = |status: &Status| match Answer::of(status) {
            Answer::Leaderless | Answer::Serves => 0,
            Answer::Broken => 1,
            Answer::Refuses => 2,
        };
        let found = self.errors.into_iter().min_by_key(rank);
        found.unwrap_or_else(|| unreachable("the endpoints have no address"))
    }
}
