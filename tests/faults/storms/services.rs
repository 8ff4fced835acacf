//! What every session runs from the start of a storm to its end.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use tenure::etcd_client::Client;
use tenure::{Health, Observation, Session};
use tokio_stream::{Stream, StreamExt as _};
use tokio_util::sync::CancellationToken;

use super::ledger::{ALL, Ledger};
use super::{SESSIONS, records};

#[derive(Clone, Copy, Debug)]
pub(super) enum Service {
    Leader,
    Partitions,
    Group,
    Registration,
}

pub(super) const SERVICES: [Service; 4] = [Service::Leader, Service::Partitions, Service::Group, Service::Registration];

const NAME: &str = "service";

pub(super) async fn serve(service: Service, session: Session, ledger: Arc<Ledger>) {
    let (shutdown, identity) = (ledger.shutdown.clone(), session.identity());
    let hold = |hold, ending: CancellationToken| {
        ledger.enter(hold, ALL);
        ending.cancelled_owned()
    };
    match service {
        Service::Leader => {
            let election = session.election(NAME).priority(identity.parse().unwrap()).min_term(Duration::from_secs(1));
            let leaders = election.observe().await.unwrap().map(|seen| match seen.unwrap() {
                Observation::Leader(leader) => vec![leader.key().to_owned()],
                Observation::Vacant => vec![],
            });
            let leading = election.run("", shutdown, |term| hold(term.clone(), term.ending()));
            tokio::join!(leading, observe(leaders, identity, &ledger)).0.unwrap();
        }
        Service::Partitions => {
            let partitions = session.partitions(NAME, 4);
            partitions.run("", shutdown, |partition| hold(partition.clone(), partition.ending())).await.unwrap();
        }
        Service::Group => {
            let member = session.group(NAME).join("outdated").await.unwrap();
            member.update("").await.unwrap();
            let members = session.group(NAME).observe().await.unwrap();
            let members = members.map(|all| all.unwrap().iter().map(|member| member.key().to_owned()).collect());
            observe(members, identity, &ledger).await;
            ledger.excuse(member.leave().await);
        }
        Service::Registration => {
            let registration = session.register(format!("{NAME}/{identity}"), "outdated").await.unwrap();
            registration.update("").await.unwrap();
            shutdown.cancelled().await;
            ledger.excuse(registration.withdraw().await);
        }
    }
}

pub(super) async fn check_losses(session: Session, ledger: Arc<Ledger>) {
    let mut health = session.health();
    while ledger.shutdown.run_until_cancelled(health.changed()).await.is_some() {
        if let Health::Lost(loss) = *health.borrow() {
            ledger.excuse::<()>(Err(loss.into()));
        }
    }
}

async fn observe(mut stream: impl Stream<Item = Vec<String>> + Unpin, identity: &str, ledger: &Ledger) {
    while let Some(seen) = ledger.shutdown.run_until_cancelled(stream.next()).await {
        let mut keys = seen.expect("the session is open");
        keys.sort();
        ledger.seen.lock().unwrap().insert(identity.into(), keys);
    }
}

impl Service {
    /// Returns whether etcd, the holders and the observers agree, and nothing is missing.
    pub(super) async fn works(self, client: &Client, ledger: &Ledger) -> bool {
        let Some(mut found) = records(client).await else { return false };
        found.retain(|kv| kv.key_str().unwrap().contains(NAME) && kv.value() != b"outdated");
        let keys: Vec<_> = found.iter().map(|kv| kv.key_str().unwrap().to_owned()).collect();
        let held: Vec<_> = ledger.valid().iter().map(|(hold, _)| hold.key().to_owned()).collect();
        let names: HashSet<_> = ledger.valid().iter().map(|(hold, _)| hold.name().to_owned()).collect();
        let all_see = |keys| ledger.seen.lock().unwrap().values().filter(|seen| *seen == keys).count() == SESSIONS;
        held.iter().all(|key| keys.contains(key))
            && match self {
                Self::Leader => held.len() == 1 && all_see(&held),
                Self::Partitions => held.len() == 4 && names.len() == 4,
                Self::Group => keys.len() == SESSIONS && all_see(&keys),
                Self::Registration => keys.len() == SESSIONS,
            }
    }
}
