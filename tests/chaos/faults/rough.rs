//! The ordinary roughness of a network and a cluster. A lease of the usual TTL survives all of it.

use std::time::Duration;

use fastrand::Rng;
use futures_util::future::{join_all, try_join_all};
use tenure::etcd_client::Client;
use tokio::time::{sleep, timeout};

use super::{BrokenLinks, Fault, Injector};
use crate::check::duty;
use crate::check::steady::TTL;
use crate::mesh::{ENVOY, Fate, Says, Sickness, Symptom};
use crate::proxy::Mode;
use crate::stage::{GATED, MEMBERS, MESHED, PROXIED, Result, SLOTS};
use crate::work::millis;

/// The longest for which nothing answers, so that the whole takes four seconds: connections have to be made again.
const AWAY: u64 = 3_200;

/// How long an ordinary restart waits for etcd to end by itself.
const SHUTDOWN: Duration = Duration::from_millis(1_000);

/// How many clients load the proxy, and how long each waits between its requests.
const LOADERS: usize = 32;
const BREATH: Duration = Duration::from_millis(5);

impl Injector {
    /// Lasts long enough to end a lease that is not renewed meanwhile, or until all faults are to end.
    async fn last(&self) {
        let _ = timeout(Duration::from_nanos(TTL).mul_f64(1.2), self.over.cancelled()).await;
    }

    /// All answers to one slot take up to half of the TTL.
    pub(super) async fn slow_answers(&self, mut rng: Rng) -> Result {
        let slot = rng.usize(..SLOTS);
        let delay = Duration::from_nanos(TTL).mul_f64(0.05 + 0.43 * rng.f64());
        let _lasting = self.begin(Fault::SlowAnswers, format!("slot {slot}, {} ms", delay.as_millis()));
        let late = BrokenLinks::set(&self.stage.clients[slot], Mode::LateAnswers(delay));
        self.last().await;
        drop(late);
        // The fault lasts until the last late answer has arrived: new answers wait behind it.
        sleep(delay).await;
        Ok(())
    }

    /// As an operator or an update does it.
    pub(super) async fn restart(&self, fault: Fault, members: &[usize]) -> Result {
        let _only = self.minority.lock().await;
        let mut alone = Vec::new();
        for member in members {
            alone.push(self.members[*member].lock().await);
        }
        let (etcd, _lasting) = (&self.stage.etcd, self.begin(fault, format!("{members:?}")));
        // One that has streams open takes its time.
        try_join_all(members.iter().map(async |member| {
            let _ = timeout(SHUTDOWN, etcd.stop(*member)).await;
            etcd.restart(*member).await
        }))
        .await?;
        Ok(())
    }

    pub(super) async fn hang_gateway(&self, mut rng: Rng) -> Result {
        let _lasting = self.begin(Fault::HangGateway, format!("slot {GATED}"));
        self.stage.gateway.pause()?;
        sleep(millis(rng.u64(500..AWAY))).await;
        Ok(self.stage.gateway.resume()?)
    }

    /// The proxies of one slot answer every fourth request for keys by themselves. They pass half of those on first.
    pub(super) async fn proxy_answers(&self, mut rng: Rng, length: Duration) -> Result {
        let _lasting = self.begin(Fault::ProxyAnswers, format!("slot {MESHED}"));
        for mesh in &self.stage.meshes {
            let mut rng = rng.fork();
            mesh.follow(move |path| {
                let says = if rng.bool() { ENVOY } else { Says::Page(502) };
                let fate = if rng.bool() { Fate::Passed } else { Fate::Dropped };
                (path.starts_with("/etcdserverpb.KV/") && rng.u8(..4) == 0).then_some((says, fate))
            });
        }
        sleep(length).await;
        for mesh in &self.stage.meshes {
            mesh.follow(|_| None);
        }
        Ok(())
    }

    /// Some kinds of request fail on one member, for longer than an election may be without a leader.
    pub(super) async fn half_work(&self, mut rng: Rng) -> Result {
        let Ok(_only) = self.half_working.try_lock() else { return Ok(()) };
        let member = rng.usize(..MEMBERS);
        let sickness = Sickness::of(rng.u8(1..32), if rng.bool() { Symptom::Silence } else { Symptom::TimedOut });
        let _lasting = self.begin(Fault::HalfWorkingMember, format!("{member}, {sickness:?}"));
        let bound = Duration::from_nanos(duty::bound(self.stage.ttl.as_nanos().try_into()?));
        self.stage.ways[member].suffer(sickness);
        let _ = timeout(bound + self.stage.ttl, self.over.cancelled()).await;
        self.stage.ways[member].suffer(Sickness::default());
        Ok(())
    }

    /// Many clients share the proxy with one slot.
    pub(super) async fn load_proxy(&self) -> Result {
        let endpoint = self.stage.proxy_endpoint().await;
        let _lasting = self.begin(Fault::LoadProxy, format!("slot {PROXIED}"));
        let client = Client::connect([endpoint], Some(tenure::connect_options())).await?;
        let load = (0..LOADERS).map(|_| async {
            let mut kv = client.kv_client();
            loop {
                let _ = timeout(Duration::from_secs(1), kv.get("nothing", None)).await;
                sleep(BREATH).await;
            }
        });
        tokio::select! {
            _ = join_all(load) => {}
            () = self.last() => {}
        }
        Ok(())
    }
}
