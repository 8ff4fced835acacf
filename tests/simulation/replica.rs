//! A service as the manual tells users to write it, and the record of who holds what.

use std::collections::BTreeMap;
use std::future::pending;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{join, join_all};
use futures_util::{StreamExt, TryFutureExt};
use hyper_util::rt::TokioIo;
use tenure::etcd_client::{Channel, Client, Error, LeaseGrantOptions, ResponseHeader, WatchStream};
use tenure::{FencingToken, Health, Leadership, Observation, Session, SessionBuilder};
use tokio_util::sync::CancellationToken;
use tonic::transport::Endpoint;
use tower::{ServiceExt, service_fn, util::BoxCloneSyncService};

use crate::cluster::{Cluster, Fault};
use crate::figure::Figure;
use crate::net::{BALANCER, address, dial};
use crate::plan::{Load, Route, Service};
use crate::truth::{self, OpenWatch, SESSIONS, WATCHED_KEY};
use crate::world::{Millis, WORLD, count, look, now, peak, sleep, sleep_some};

/// The ids of the leases that replicas keep beside their sessions.
pub(crate) const USER_LEASES: Range<i64> = 1..1_000;

/// Whose work runs under a name.
pub(crate) struct Office {
    pub(crate) holder: Option<usize>,
    pub(crate) token: Option<FencingToken>,
    pub(crate) changed: Millis,
    /// The figure for the longest time without a holder.
    vacancy: Figure,
}

pub(crate) static LEADER: Mutex<Office> =
    Mutex::new(Office { holder: None, token: None, changed: 0, vacancy: Figure::NoLeader });
pub(crate) static MUTEX: Mutex<Office> =
    Mutex::new(Office { holder: None, token: None, changed: 0, vacancy: Figure::NoHolder });

/// Lives as long as the work does.
struct Work(&'static Mutex<Office>, Option<CancellationToken>);

impl Work {
    fn begin(of: &'static Mutex<Office>, replica: usize, token: FencingToken, stop: Option<CancellationToken>) -> Self {
        let mut office = of.lock().unwrap();
        peak(Figure::TwoHolders, office.holder.replace(replica).is_some().into());
        peak(Figure::TokenOrder, (office.token.replace(token) >= Some(token)).into());
        peak(office.vacancy, now() - office.changed);
        office.changed = now();
        Self(of, stop)
    }
}

impl Drop for Work {
    fn drop(&mut self) {
        let mut office = self.0.lock().unwrap();
        office.holder = None;
        office.changed = now();
        if self.1.as_ref().is_some_and(|stop| !stop.is_cancelled()) {
            count(Figure::TermsLost);
        }
    }
}

#[derive(Clone)]
pub(crate) struct Replica {
    pub(crate) index: usize,
    pub(crate) service: Service,
    pub(crate) stop: CancellationToken,
    /// The leader of which its observer has told last.
    pub(crate) observed: Arc<Mutex<Option<FencingToken>>>,
}

impl Replica {
    pub(crate) async fn run(self) {
        let begun = now();
        let session = loop {
            match self.open().await {
                Ok(session) => break session,
                Err(error) => self.failed(Figure::FailedOpens, &error),
            }
            sleep(1_000).await;
        };
        peak(Figure::Open, now() - begun);
        SESSIONS.lock().unwrap().insert(self.index, (session.clone(), self.service.ttl));
        let mut others = Vec::new();
        for _ in 1..self.service.sessions {
            others.push(Session::open(session.client()).await.unwrap());
        }
        let steady = join_all(
            self.service.steady.iter().map(|steady| steady.run(&session, self.index, self.service.steady_until)),
        );
        let beside = async {
            tokio::join!(
                join_all(others.iter().chain([&session]).map(|session| self.watch_health(session))),
                self.observe(&session),
                self.lock(&session),
                join(self.ask(&session), steady),
                self.use_client(session.client())
            )
        };
        let leading = session.election("leader").run("", self.stop.clone(), |term| self.lead(term));
        let stopped = async {
            self.stop.run_until_cancelled(beside).await;
            now()
        };
        let (led, stopped) = tokio::join!(leading, stopped);
        if let Err(error) = led.and(session.close().await) {
            self.failed(Figure::GaveUp, &error);
        }
        for other in others {
            other.close().await.unwrap();
        }
        SESSIONS.lock().unwrap().remove(&self.index);
        peak(Figure::Shutdown, now() - stopped);
    }

    fn is_busy(&self) -> bool {
        self.service.load == Load::Busy
    }

    fn failed(&self, figure: Figure, why: &dyn std::fmt::Debug) {
        tracing::warn!("r{}: {figure:?}: {why:?}", self.index);
        count(figure);
    }

    async fn open(&self) -> tenure::Result<Session> {
        let mut options = tenure::connect_options();
        if self.service.has_password {
            options = options.with_user("user", "password");
        }
        let endpoint = |member| format!("http://{}", address(self.index, member));
        let members = look(Cluster::all);
        let mut builder = match self.service.route {
            Route::OneMember if members.contains(&self.index) => {
                SessionBuilder::connect_with([endpoint(self.index)], options)
            }
            Route::AllMembers | Route::OneMember => {
                SessionBuilder::connect_with(members.map(endpoint).collect::<Vec<_>>(), options)
            }
            Route::LastMember => SessionBuilder::connect_with([endpoint(members.end - 1)], options),
            Route::Balancer => SessionBuilder::connect_with([endpoint(BALANCER)], options),
            Route::PlainClient | Route::BareClient => {
                let channels = [0, 1, 2].map(|member| {
                    let at = address(self.index, member);
                    let mut endpoint = Endpoint::from_shared(endpoint(member)).unwrap();
                    if self.service.route == Route::PlainClient {
                        endpoint = endpoint
                            .connect_timeout(Duration::from_secs(2))
                            .timeout(Duration::from_secs(5))
                            .http2_keep_alive_interval(Duration::from_secs(5))
                            .keep_alive_timeout(Duration::from_secs(6));
                    }
                    endpoint.connect_with_connector_lazy(service_fn(move |_| dial(at, None).map_ok(TokioIo::new)))
                });
                let chosen = Arc::new(Mutex::new(BTreeMap::new()));
                let any = move |request: http::Request<_>| {
                    let mut chosen = chosen.lock().unwrap();
                    let member = choose_member(chosen.entry(request.uri().path().to_owned()).or_default());
                    channels[member].clone().oneshot(request).err_into()
                };
                let channel = Channel::Custom(BoxCloneSyncService::new(service_fn(any)));
                Session::builder(Client::from_channel(channel, Some(options)).await?)
            }
        };
        if let Some(patience) = self.service.patience {
            builder = builder.patience(Duration::from_millis(patience));
        }
        builder.ttl(Duration::from_millis(self.service.ttl)).identity(format!("r{}", self.index)).open().await
    }

    async fn lead(&self, term: Arc<Leadership>) {
        tracing::info!("r{} leads", self.index);
        let _work = Work::begin(&LEADER, self.index, term.token(), Some(self.stop.clone()));
        truth::check_guard_during(&term, self.service.ttl, self.write(&term)).await;
    }

    async fn write(&self, term: &Leadership) {
        if self.service.load == Load::Upload {
            sleep(3_000).await;
            let begun = now();
            term.proclaim(vec![0; 750_000]).await.unwrap();
            peak(Figure::Upload, now() - begun);
        }
        while self.is_busy() {
            sleep_some(500..=1_500).await;
            if let Err(error) = truth::write(term).await {
                self.failed(Figure::FailedWrites, &error);
            }
        }
        pending().await
    }

    async fn watch_health(&self, session: &Session) {
        let mut health = session.health();
        let mut unsafe_since = None;
        // Only changes count.
        health.next().await;
        while let Some(changed) = health.next().await {
            let since = *unsafe_since.get_or_insert(now());
            peak(Figure::Recovery, now() - since);
            match &changed {
                Health::Safe => unsafe_since = None,
                Health::Lost(loss) => self.failed(Figure::LeasesLost, loss),
                jeopardy => self.failed(Figure::Jeopardy, jeopardy),
            }
        }
    }

    async fn observe(&self, session: &Session) {
        let mut observations = loop {
            match session.election("leader").observe().await {
                Ok(observations) => break observations,
                Err(_) => sleep(1_000).await,
            }
        };
        while let Some(Ok(observation)) = observations.next().await {
            let token = if let Observation::Leader(leader) = observation { Some(leader.token()) } else { None };
            *self.observed.lock().unwrap() = token;
        }
        self.failed(Figure::GaveUp, &"the observer has ended");
    }

    async fn lock(&self, session: &Session) {
        while self.is_busy() {
            let guard = match session.mutex("mutex").lock().await {
                Ok(guard) => guard,
                Err(error) => return self.failed(Figure::GaveUp, &error),
            };
            let work = async {
                let _work = Work::begin(&MUTEX, self.index, guard.token(), None);
                // Now and then for longer than a lease lasts.
                sleep_some(if fastrand::u8(..20) == 0 { 12_000..=14_000 } else { 10..=1_500 }).await;
            };
            let _ = guard.run(truth::check_guard_during(&guard, self.service.ttl, work)).await;
        }
    }

    async fn use_client(&self, mut client: Client) {
        let watching = self.keep_watch(client.clone());
        match self.service.load {
            Load::Idle | Load::Busy | Load::Upload => {}
            Load::Streams => _ = tokio::join!(watching, self.keep_lease(client)),
            Load::Download => {
                let download = async {
                    sleep(3_000).await;
                    client.get("data", None).await
                };
                let _ = tokio::join!(watching, download);
            }
        }
    }

    async fn keep_watch(&self, mut client: Client) {
        loop {
            if let Ok(mut watch) = client.watch(WATCHED_KEY, None).await
                && let Ok(Some(created)) = watch.message().await
                && !created.canceled()
                && let Err(error) = self.read_events(watch, created.header().unwrap().revision()).await
            {
                self.stream_ended(created.header(), &error);
            }
            sleep(500).await;
        }
    }

    async fn read_events(&self, mut watch: WatchStream, created_at: i64) -> Result<(), Error> {
        let open = OpenWatch::new(self.index, created_at);
        while let Some(response) = watch.message().await? {
            for event in response.events() {
                open.hear(event.kv().unwrap().mod_revision());
            }
        }
        Ok(())
    }

    async fn keep_lease(&self, mut client: Client) {
        let lease = USER_LEASES.start + self.index as i64;
        let options = LeaseGrantOptions::new().with_id(lease);
        WORLD
            .etcd
            .client()
            .await
            .unwrap()
            .lease_grant(self.service.user_ttl as i64 / 1_000, Some(options))
            .await
            .unwrap();
        loop {
            let mut header = None;
            let renewing = async {
                let (mut renewals, mut replies) = client.lease_keep_alive(lease).await?;
                loop {
                    let _ = renewals.keep_alive().await;
                    let Some(mut reply) = replies.message().await?.filter(|reply| reply.ttl() > 0) else {
                        return Ok(());
                    };
                    header = reply.take_header();
                    sleep(self.service.user_ttl * 3 / 10).await;
                }
            };
            match renewing.await {
                Ok(()) => {}
                Err(Error::LeaseKeepAliveError(why)) => return self.failed(Figure::UserLeasesLost, &why),
                Err(error) => self.stream_ended(header.as_ref(), &error),
            }
            sleep(100).await;
        }
    }

    /// `header` is that of an earlier reply on the stream.
    fn stream_ended(&self, header: Option<&ResponseHeader>, error: &Error) {
        let Some(member) = header.map(|header| header.member_id() as usize - 1) else { return };
        if error.to_string().contains("another one takes over") {
            let faults = look(|cluster| cluster.members[member].faults.clone());
            let is_well = faults.iter().all(|fault| matches!(fault, Fault::Narrow(..)));
            self.failed(if is_well { Figure::WellStreamsEnded } else { Figure::IllStreamsEnded }, error);
        }
    }

    /// Calls with a limit. Nobody else wants the lock.
    async fn ask(&self, session: &Session) {
        while self.is_busy() {
            sleep_some(1_000..=5_000).await;
            let begun = now();
            let tried = session.mutex(format!("own{}", self.index)).try_lock_for(Duration::from_secs(3)).await;
            peak(Figure::OverLimit, (now() - begun).saturating_sub(3_010));
            if let Err(error) = tried.map(drop) {
                self.failed(Figure::FailedTries, &error);
            }
            sleep_some(0..=2_000).await;
            if let Err(error) = session.election("leader").leader().await {
                self.failed(Figure::FailedReads, &error);
            }
        }
    }
}

/// Chooses by chance, but not the member that got both of the last two `earlier` requests. Unlimited bad luck would
/// break any bound.
fn choose_member(earlier: &mut Vec<usize>) -> usize {
    let others: Vec<_> = look(Cluster::all).filter(|member| !earlier.ends_with(&[*member; 2])).collect();
    let member = fastrand::choice(others).unwrap_or(0);
    earlier.push(member);
    member
}
