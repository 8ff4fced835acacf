//! A member of etcd: an HTTP/2 server that decides whether and when a request reaches the store.

use std::collections::VecDeque;
use std::fmt;
use std::future::pending;
use std::pin::pin;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::{HeaderMap, Request, Response};
use http_body::Frame;
use http_body_util::{Full, StreamBody};
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tenure::etcd_client::proto::*;
use tokio::io::DuplexStream;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Status, body::Body};

use crate::cluster::{Cluster, Fault, Kind};
use crate::figure::Figure;
use crate::grpc::{Messages, change_header, decode, encode};
use crate::net::address;
use crate::replica::USER_LEASES;
use crate::world::{Millis, WORLD, count, look, now, sleep, sleep_some, until, within};
use crate::{moves, truth};

/// etcd's own limit for a request.
pub(crate) const REQUEST_TIMEOUT: Millis = 7_000;

/// A renewal that waits for the revocation of its lease checks this often.
const REVOCATION_POLL_INTERVAL: Millis = 5;

/// After this time, a caller may have given up, and the same request is no copy any more.
const COPY_THRESHOLD: Millis = 4_000;

/// Go lets the checks of passwords take turns. So logins that begin together end together, and other requests wait a
/// round.
const TURNS_OF_A_LOGIN: u64 = 10;

/// What a [limited](Fault::Limited) etcd needs for a new connection, and to begin a request, in messages of a stream.
const CONNECTION_COST: u64 = 6;
const REQUEST_COST: u64 = 2;

const STALE_TOKEN: &str = "etcdserver: invalid auth token";

/// A connection.
#[derive(Clone, Copy)]
pub(crate) struct Line {
    pub(crate) replica: usize,
    pub(crate) member: usize,
    pub(crate) id: u64,
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "r{} -> m{} #{}", self.replica, self.member, self.id)
    }
}

/// Messages, and then the status.
type Replies = UnboundedSender<Result<Bytes, Status>>;

impl Line {
    pub(crate) async fn serve(self, io: DuplexStream) {
        self.load().await;
        self.spend(CONNECTION_COST).await;
        let mut server = http2::Builder::new(TokioExecutor::new());
        let limit = |fault: &Fault| if let Fault::FewStreams(most) = *fault { Some(most) } else { None };
        server.max_concurrent_streams(look(|cluster| cluster.find(self.member, limit)));
        server.auto_date_header(false).max_pending_accept_reset_streams(usize::MAX);
        let mut serving = pin!(server.serve_connection(TokioIo::new(io), service_fn(|request| self.respond(request))));
        tokio::select! {
            _ = &mut serving => return,
            () = until(|cluster| cluster.has(self.member, &Fault::Draining)) => serving.as_mut().graceful_shutdown(),
        }
        let _ = serving.await;
    }

    /// The headers leave with the first reply, as etcd's do.
    async fn respond(mut self, request: Request<Incoming>) -> Result<Response<Body>, !> {
        count(Figure::Requests);
        if self.has(&Fault::Spread) {
            self.member = fastrand::usize(look(Cluster::all));
        }
        let (replies, mut rest) = unbounded_channel();
        tokio::spawn(async move {
            let method = request.uri().path().rsplit('/').next().unwrap().to_owned();
            tracing::trace!("{self} asks {method}");
            let status = self.answer(&method, request, &replies).await.err().unwrap_or(Status::ok(""));
            tracing::trace!("{self} ends {method} {}", status.message());
            let _ = replies.send(Err(status));
        });
        let first = match rest.recv().await.unwrap() {
            Ok(first) => first,
            Err(status) => return Ok(status.into_http()),
        };
        let frames = stream::iter([Ok(first)]).chain(UnboundedReceiverStream::new(rest)).map(|reply| {
            reply.map(Frame::data).or_else(|status| {
                let mut trailers = HeaderMap::new();
                status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))
            })
        });
        let body = Body::new(StreamBody::new(frames));
        Ok(Response::builder().header("content-type", "application/grpc").body(body).unwrap())
    }

    async fn answer(self, method: &str, request: Request<Incoming>, replies: &Replies) -> Result<(), Status> {
        self.spend(REQUEST_COST).await;
        let needs_leader = request.headers().contains_key("hasleader");
        let is_lost = |cluster: &Cluster| needs_leader && cluster.members[self.member].follows.is_none();
        if look(is_lost) {
            return Err(unavailable("no leader"));
        }
        let path = request.uri().path().to_owned();
        let (head, body) = request.into_parts();
        let mut messages = Messages::of(Body::new(body));
        if method == "MemberList" && self.has(&Fault::Secretive) && !head.headers.contains_key("token") {
            return Err(Status::invalid_argument("etcdserver: user name is empty"));
        }
        let is_stale = self.has_stale_token(&head.headers);
        if is_stale && method == "Watch" {
            let cancel_reason = STALE_TOKEN.to_owned();
            let header = Some(PbResponseHeader::default());
            let refusal =
                PbWatchResponse { header, created: true, canceled: true, cancel_reason, ..Default::default() };
            self.reply(replies, &encode(&refusal));
            replies.closed().await;
        }
        if is_stale {
            return Err(Status::unauthenticated(STALE_TOKEN));
        }
        if method == "Authenticate" && self.has(&Fault::SwallowsLogins) {
            replies.closed().await;
            return Ok(());
        }
        if !matches!(method, "Watch" | "LeaseKeepAlive") {
            // It goes on if the client has given up.
            let message = messages.next().await?;
            self.reply(replies, &self.unary(method, &path, message).await?);
            return Ok(());
        }
        let serving = async {
            if method == "Watch" {
                return self.watch(&path, messages, replies).await;
            }
            count(Figure::RenewalStreams);
            loop {
                let renewal = messages.next().await?;
                self.spend(1).await;
                if self.has_stale_token(&head.headers) {
                    return Err(Status::unauthenticated(STALE_TOKEN));
                }
                self.reply(replies, &self.renew(&path, renewal).await?);
                tracing::trace!("{self} has renewed");
            }
        };
        let leaderless = async {
            until(is_lost).await;
            while within(fastrand::u64(2_000..3_000), until(|cluster| !is_lost(cluster))).await.is_some() {
                until(is_lost).await;
            }
        };
        tokio::select! {
            ended = serving => ended,
            () = leaderless => Err(unavailable("no leader")),
            () = replies.closed() => Ok(()),
        }
    }

    fn reply(self, replies: &Replies, reply: &Bytes) {
        let reply = change_header(reply, |header| {
            header.member_id = self.member as u64 + 1;
            let term = |fault: &Fault| if let Fault::Term(term) = *fault { Some(term) } else { None };
            header.raft_term = look(|cluster| cluster.find(self.member, term).unwrap_or(cluster.term));
            if self.has(&Fault::Foreign) {
                header.cluster_id += 1;
            }
            if self.has(&Fault::Refounded) {
                header.revision = 1;
            }
        });
        let _ = replies.send(Ok(reply));
    }

    /// Counts a write or login that etcd is still working on as a copy. Equal reads can be those of two callers.
    async fn unary(self, method: &str, path: &str, message: Bytes) -> Result<Bytes, Status> {
        let kind = kind_of(method, &message);
        let request = (self.replica, message.clone());
        let earlier = WORLD.in_progress.lock().unwrap().insert(request.clone(), now());
        let is_health_check = message.len() < 12;
        if kind == Kind::Write && !is_health_check && earlier.is_some_and(|since| now() < since + COPY_THRESHOLD) {
            tracing::warn!("{self} sends a copy of {method}");
            count(Figure::Copies);
        }
        if is_health_check && method != "MemberList" {
            count(Figure::Checks);
        }
        if kind == Kind::Write && !is_health_check {
            moves::note_write(self);
        }
        let reply = match method {
            "MemberList" => Ok(self.member_list()),
            "Txn" if message.len() == 5 => ask_store(path, Body::new(Full::new(message))).await?.next().await,
            "Authenticate" => self.log_in().await,
            "LeaseGrant" => self.grant(path, message).await,
            "LeaseTimeToLive" if self.has(&Fault::Demoted) => {
                let header = Some(PbResponseHeader::default());
                Ok(encode(&PbLeaseTimeToLiveResponse { header, ttl: 9_223_372_036, ..Default::default() }))
            }
            _ => self.call(kind, path, message).await,
        };
        WORLD.in_progress.lock().unwrap().remove(&request);
        reply
    }

    fn has(self, fault: &Fault) -> bool {
        look(|cluster| cluster.has(self.member, fault))
    }

    async fn grant(self, path: &str, message: Bytes) -> Result<Bytes, Status> {
        let reply = self.call(Kind::Write, path, message).await?;
        WORLD.last_grant.send_replace(Some(decode::<PbLeaseGrantResponse>(&reply).id));
        Ok(reply)
    }

    async fn renew(self, path: &str, message: Bytes) -> Result<Bytes, Status> {
        // Afterwards, a deadline that is too late would be right.
        truth::check_session(self.replica);
        let PbLeaseKeepAliveRequest { id } = decode(&message);
        if id >= USER_LEASES.end {
            moves::note_renewal(self);
        }
        if !self.has(&Fault::Unrenewed) {
            self.admit_renewal(id).await?;
            return ask_store(path, Body::new(Full::new(message))).await?.next().await;
        }
        let ttl = WORLD.etcd.time_to_live(id).as_secs() as i64;
        Ok(encode(&PbLeaseKeepAliveResponse { header: Some(PbResponseHeader::default()), id, ttl }))
    }

    /// The renewal of an expired lease waits until the lease is revoked, or a new leader has given it a new TTL. A
    /// follower waits only for a limited time.
    async fn admit_renewal(self, lease: i64) -> Result<(), Status> {
        self.admit(Kind::Renewal).await?;
        let limit = now() + REQUEST_TIMEOUT;
        while WORLD.etcd.expired_leases().iter().any(|(expired, _)| *expired == lease) {
            if now() >= limit && look(|cluster| cluster.leader != Some(self.member)) {
                return Err(unavailable("request timed out"));
            }
            sleep(REVOCATION_POLL_INTERVAL).await;
            self.admit(Kind::Renewal).await?;
        }
        Ok(())
    }

    /// A token is the time of its login.
    async fn log_in(self) -> Result<Bytes, Status> {
        self.admit(Kind::Read).await?;
        count(Figure::Logins);
        if self.has(&Fault::PasswordChanged) {
            return Err(Status::invalid_argument("etcdserver: authentication failed, invalid user ID or password"));
        }
        let costly = |fault: &Fault| if let Fault::CostlyPasswords(each) = *fault { Some(each) } else { None };
        let cost = look(|cluster| cluster.find(self.member, costly)).unwrap_or_else(|| fastrand::u64(60..100));
        for _ in 0..TURNS_OF_A_LOGIN {
            WORLD.passwords[self.member].work(cost / TURNS_OF_A_LOGIN).await;
        }
        self.admit(Kind::Write).await?;
        Ok(encode(&PbAuthenticateResponse { header: Some(PbResponseHeader::default()), token: now().to_string() }))
    }

    fn has_stale_token(self, headers: &HeaderMap) -> bool {
        let issued = headers.get("token").map(|token| token.to_str().unwrap().parse::<Millis>().unwrap());
        issued.is_some_and(|issued| {
            self.has(&Fault::PasswordChanged) || issued < look(|cluster| cluster.members[self.member].tokens_since)
        })
    }

    async fn call(self, kind: Kind, path: &str, message: Bytes) -> Result<Bytes, Status> {
        self.admit(kind).await?;
        ask_store(path, Body::new(Full::new(message))).await?.next().await
    }

    async fn admit(self, kind: Kind) -> Result<(), Status> {
        self.until_well(kind).await?;
        let admitted = async { if kind == Kind::Renewal { self.reach_leader().await } else { self.agree(kind).await } };
        within(REQUEST_TIMEOUT, admitted).await.ok_or_else(|| unavailable("request timed out"))?
    }

    /// Returns whether the member refuses `kind`, if it fails for it.
    fn sickness(self, cluster: &Cluster, kind: Kind) -> Option<bool> {
        cluster.find(self.member, |fault| match fault {
            Fault::Sick { kinds, refuses } if kinds.contains(&kind) => Some(*refuses),
            _ => None,
        })
    }

    async fn until_well(self, kind: Kind) -> Result<(), Status> {
        if look(|cluster| self.sickness(cluster, kind)) == Some(true) {
            return Err(unavailable("request timed out"));
        }
        until(|cluster| self.sickness(cluster, kind).is_none()).await;
        Ok(())
    }

    /// The way through Raft. What was sent to a leader that has failed is lost.
    async fn agree(self, kind: Kind) -> Result<(), Status> {
        if kind == Kind::Write && self.has(&Fault::LosesWrites) {
            return pending().await;
        }
        let term = look(|cluster| cluster.term);
        until(|cluster| cluster.applies(self.member)).await;
        if term != look(|cluster| cluster.term) {
            return if kind == Kind::Read { Err(unavailable("leader changed")) } else { pending().await };
        }
        self.load().await;
        WORLD.passwords[self.member].work(0).await;
        WORLD.revocations.until_applied().await;
        let slow = |fault: &Fault| if let Fault::Slow { least, most } = *fault { Some(least..=most) } else { None };
        sleep_some(look(|cluster| cluster.find(self.member, slow)).unwrap_or(0..=3)).await;
        Ok(())
    }

    /// Waits for its turn, if etcd is overloaded or still has a backlog.
    async fn load(self) {
        let load = |fault: &Fault| if let Fault::Overloaded(each) = *fault { Some(each) } else { None };
        WORLD.capacity.work(look(|cluster| cluster.find(self.member, load)).unwrap_or(0)).await;
    }

    /// Waits for its turn, if etcd is limited. A frozen member begins no work.
    async fn spend(self, messages: u64) {
        let limit = |fault: &Fault| if let Fault::Limited(each) = *fault { Some(each) } else { None };
        if let Some(each) = look(|cluster| cluster.find(self.member, limit)) {
            until(|cluster| !cluster.has(self.member, &Fault::Frozen)).await;
            WORLD.capacity.work(messages * each).await;
        }
    }

    /// A renewal goes to the leader over HTTP. If that one is silent, it waits there, also after an election.
    async fn reach_leader(self) -> Result<(), Status> {
        loop {
            let Some(leader) = look(|cluster| cluster.members[self.member].follows) else {
                sleep(1_000).await;
                continue;
            };
            until(|cluster| {
                cluster.has(leader, &Fault::Killed) || cluster.is_heard(leader) && cluster.is_heard(self.member)
            })
            .await;
            if look(|cluster| cluster.leader == Some(leader)) {
                return Ok(());
            }
            sleep(50).await;
        }
    }

    /// A member that lags creates watches at its own revision, and has no events until it catches up.
    async fn watch(self, path: &str, mut requests: Messages, replies: &Replies) -> Result<(), Status> {
        let lag = |cluster: &Cluster| cluster.members[self.member].lags_at;
        self.until_well(Kind::Watch).await?;
        let first = requests.next().await?;
        let rest = stream::unfold(requests, |mut requests| async { Some((requests.next().await.ok()?, requests)) });
        let member = self.member;
        let requests = stream::iter([first]).chain(rest).map(move |message| {
            let mut request: PbWatchRequest = decode(&message);
            if let Some(PbWatchRequestUnion::CreateRequest(create)) = &mut request.request_union
                && let (0, Some(applied)) = (create.start_revision, look(|cluster| cluster.members[member].lags_at))
            {
                create.start_revision = applied + 1;
            }
            Ok::<_, Status>(Frame::data(encode(&request)))
        });
        let mut responses = ask_store(path, Body::new(StreamBody::new(requests))).await?;
        let mut held = VecDeque::new();
        loop {
            let mut response: PbWatchResponse = tokio::select! {
                biased;
                () = until(|cluster| lag(cluster).is_none()), if !held.is_empty() => held.pop_front().unwrap(),
                message = responses.next() => decode(&message?),
            };
            if let Some(applied) = look(lag) {
                if !response.events.is_empty() {
                    held.push_back(response);
                    continue;
                }
                let header = response.header.as_mut().unwrap();
                header.revision = header.revision.min(applied);
            }
            self.until_well(Kind::Watch).await?;
            if response.events.is_empty() {
                self.spend(1).await;
            } else if response.events[0].kv.as_ref().unwrap().key != truth::WATCHED_KEY.as_bytes() {
                moves::note_event(self);
            }
            self.reply(replies, &encode(&response));
        }
    }

    fn member_list(self) -> Bytes {
        let member = |member: usize| {
            let client_ur_ls = vec![format!("http://{}", address(self.replica, member))];
            PbMember { id: member as u64 + 1, client_ur_ls, ..Default::default() }
        };
        let header = PbResponseHeader { cluster_id: 1, ..Default::default() };
        encode(&PbMemberListResponse { header: Some(header), members: look(Cluster::all).map(member).collect() })
    }
}

fn kind_of(method: &str, message: &Bytes) -> Kind {
    let only_reads = |txn: PbTxnRequest| {
        txn.success.iter().chain(&txn.failure).all(|op| matches!(op.request, Some(PbTxnOpRequest::RequestRange(_))))
    };
    match method {
        "Range" => Kind::Read,
        "Txn" if only_reads(decode(message)) => Kind::Read,
        "LeaseTimeToLive" => Kind::Renewal,
        _ => Kind::Write,
    }
}

fn unavailable(why: &str) -> Status {
    Status::unavailable(format!("etcdserver: {why}"))
}

async fn ask_store(path: &str, body: Body) -> Result<Messages, Status> {
    let response = WORLD.etcd.serve(Request::post(path).body(body).unwrap()).await;
    match Status::from_header_map(response.headers()) {
        Some(status) if status.code() != Code::Ok => Err(status),
        _ => Ok(Messages::of(response.into_body())),
    }
}
