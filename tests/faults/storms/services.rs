//! What every session runs from the start of a storm to its end.

use std::assert_matches;
use std::collections::HashSet;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use tenure::etcd_client::Client;
use tenure::{
    Error, Health, Latest, Leadership, Observation, Observations, Partition, Role, ScheduledSlot, Session, Viewer,
};
use tokio::time::timeout;
use tokio_stream::{Stream, StreamExt as _};
use tokio_util::sync::CancellationToken;

use super::ledger::{ALL, Ledger};
use super::work::Manner;
use super::{SESSIONS, records};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Service {
    Leader,
    Partitions,
    Schedule,
    Numbers,
    Group,
    Registration,
}

pub(super) const SERVICES: [Service; 6] = {
    use Service::*;
    [Leader, Partitions, Schedule, Numbers, Group, Registration]
};

const NAME: &str = "service";
const GRACE: Duration = Duration::from_millis(500);
const COOLDOWN: Duration = Duration::from_secs(2);
const PERIOD: Duration = Duration::from_secs(3);

pub(super) async fn serve(service: Service, manner: Manner, session: Session, ledger: Arc<Ledger>) {
    let ledger = &*ledger;
    let shutdown = ledger.shutdown.clone();
    let identity = session.identity();
    match service {
        Service::Leader => {
            let election = session.election(NAME).priority(identity.parse().unwrap()).min_term(Duration::from_secs(1));
            let observed = leaders(election.observe().await.unwrap());
            // It shares the faults of the session's connection.
            let viewed = leaders(Viewer::new(session.client()).observe(NAME).await.unwrap());
            let viewer = format!("viewer {identity}");
            let work = |term: Arc<Leadership>| async move {
                ledger.enter(term.clone(), ALL);
                manner.work(&term, term.ending(), ledger).await;
            };
            let leading = async {
                while let Err(error) =
                    election.clone().grace(GRACE).run(identity.to_owned(), shutdown.clone(), work).await
                {
                    assert_matches!(error, Error::Panicked { .. });
                }
            };
            tokio::join!(
                leading,
                observe(observed, identity, ledger),
                observe(viewed, &viewer, ledger),
                follow(election.role(), identity, ledger)
            );
        }
        Service::Partitions => {
            let work = |partition: Arc<Partition>| async move {
                ledger.enter(partition.clone(), ALL);
                manner.work(&partition, partition.ending(), ledger).await;
            };
            session.partitions(NAME, 4).grace(GRACE).run("", shutdown, work).await.unwrap();
        }
        Service::Schedule => {
            let work = |slot: Arc<ScheduledSlot>| async move {
                // Busy work would keep the budget from a timer that is polled after it, but `timeout` allows for that.
                let _ = timeout(PERIOD / 3, manner.work(&slot, slot.ending(), ledger)).await;
                ledger.end_slot(slot.due());
                Ok::<_, Error>(())
            };
            let schedule = session.once(NAME).grace(GRACE).keep(PERIOD).claim_every(PERIOD).unwrap();
            schedule.run(shutdown, work).await.unwrap();
        }
        Service::Numbers => {
            let numbers = session.numbers(NAME, 2);
            let holding = async {
                while !shutdown.is_cancelled() {
                    let working =
                        numbers.with(async |number| manner.work(number, CancellationToken::new(), ledger).await);
                    if let Some(Ok(worked)) =
                        shutdown.run_until_cancelled(AssertUnwindSafe(working).catch_unwind()).await
                    {
                        ledger.excuse(worked);
                    }
                }
            };
            tokio::join!(holding, cool_numbers(&session, ledger));
        }
        Service::Group => {
            let member = session.group(NAME).join("outdated").await.unwrap();
            member.update("").await.unwrap();
            let members = session.group(NAME).observe().await.unwrap();
            let members = members.map(|all| all.unwrap().iter().map(|member| member.key().to_owned()).collect());
            observe(members, identity, ledger).await;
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
    while let Some(now) = ledger.shutdown.run_until_cancelled(health.next()).await.flatten() {
        if let Health::Lost(loss) = now {
            ledger.excuse::<()>(Err(loss.into()));
        }
    }
}

/// Takes one number after the other, so that most faults meet a cooldown.
async fn cool_numbers(session: &Session, ledger: &Ledger) {
    let pool = session.numbers("cooling", 2).cooldown(COOLDOWN);
    while let Some(number) = ledger.shutdown.run_until_cancelled(pool.take()).await {
        ledger.check_number(number.unwrap());
    }
}

async fn follow(mut role: Latest<Role>, identity: &str, ledger: &Ledger) {
    while let Some(now) = ledger.shutdown.run_until_cancelled(role.next()).await {
        ledger.note_role(identity, now.expect("the session is open"));
    }
}

fn leaders(observations: Observations) -> impl Stream<Item = Vec<String>> + Unpin {
    observations.map(|seen| match seen.unwrap() {
        Observation::Leader(leader) => vec![leader.key().to_owned()],
        Observation::Vacant => vec![],
    })
}

async fn observe(mut stream: impl Stream<Item = Vec<String>> + Unpin, identity: &str, ledger: &Ledger) {
    while let Some(seen) = ledger.shutdown.run_until_cancelled(stream.next()).await {
        let mut keys = seen.expect("the session is open");
        keys.sort();
        ledger.seen.lock().unwrap().insert(identity.into(), keys);
    }
}

impl Service {
    /// Returns whether etcd, the holders, the observers and the roles agree, and nothing is missing.
    pub(super) async fn works(self, client: &Client, ledger: &Ledger) -> bool {
        let Some(mut found) = records(client).await else { return false };
        found.retain(|kv| kv.key_str().unwrap().contains(NAME) && kv.value() != b"outdated");
        let keys: Vec<_> = found.iter().map(|kv| kv.key_str().unwrap().to_owned()).collect();
        let held: Vec<_> = ledger.valid().iter().map(|(hold, _)| hold.key().to_owned()).collect();
        let names: HashSet<_> = ledger.valid().iter().map(|(hold, _)| hold.name().to_owned()).collect();
        let working = ledger.working.lock().unwrap().clone();
        let observers_of = |keys| ledger.seen.lock().unwrap().values().filter(|seen| *seen == keys).count();
        held.iter().all(|key| keys.contains(key))
            && match self {
                // Each session has an observer and a viewer.
                Self::Leader => {
                    held.len() == 1
                        && observers_of(&held) == 2 * SESSIONS
                        && ledger.valid().iter().all(|(term, _)| ledger.roles_that_fit(term) == SESSIONS)
                }
                Self::Partitions => held.len() == 4 && names.len() == 4,
                Self::Schedule => ledger.last_slot.lock().unwrap().is_some_and(|(_, ended)| ended.elapsed() < PERIOD),
                Self::Numbers => working.len() == 2 && working.iter().all(|(_, key)| keys.contains(key)),
                Self::Group => keys.len() == SESSIONS && observers_of(&keys) == SESSIONS,
                Self::Registration => keys.len() == SESSIONS,
            }
    }
}
