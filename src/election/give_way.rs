//! Candidates that let a leader's successor pass: the leader's request, and their answers.
//!
//! 1. A candidate that is asked agrees. It moves to the back only after all have agreed.
//! 2. It takes its new place before it leaves the old one. If the old place gets to lead meanwhile, it leads.
//! 3. Its answer is withdrawn when the request is, or when the candidate stops waiting.

use std::future::{Future, pending};
use std::pin::Pin;

use crate::error::Result;
use crate::lock::queue_handle::{Campaign, QueueHandle};
use crate::name::{Revision, is_child};
use crate::printable::printable;
use crate::session::driver::claim::Claim;
use crate::session::driver::view::{PlaceView, Progress};
use crate::session::own_key::OwnKey;
use crate::session::watch::list::ListWatch;
use etcd_client::KeyValue;

/// The parts of the session's own keys where the requests and the answers are stored.
pub(crate) const REQUESTS: &str = "transfer";
pub(crate) const ANSWERS: &str = "consent";

/// A leader's request. The create revision of its key identifies it.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct TransferRequest {
    /// Who is to lead next.
    pub(crate) to: Box<str>,
    /// The tokens of the candidates that must let the successor pass.
    pub(crate) asked: Vec<i64>,
    pub(crate) stage: TransferStage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum TransferStage {
    /// Will you let it pass?
    Prepare,
    /// All have agreed: move to the back now.
    Commit,
}

/// A candidate's agreement.
#[derive(Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Consent {
    pub(crate) request: i64,
    pub(crate) token: i64,
}

/// Returns the readable messages below `prefix`, each with the create revision of its key.
pub(crate) fn messages<T: serde::de::DeserializeOwned>(prefix: &str, found: &[KeyValue]) -> Vec<(Revision, T)> {
    let direct = found.iter().filter(|kv| is_child(prefix, kv.key()));
    direct.filter_map(|kv| Some((kv.create_revision(), serde_json::from_slice(kv.value()).ok()?))).collect()
}

pub(crate) fn to_bytes(message: &impl serde::Serialize) -> Vec<u8> {
    serde_json::to_vec(message).expect("strings and numbers are JSON")
}

/// What a candidate that waits has heard, said and done.
#[derive(Default)]
pub(crate) struct Candidacy {
    /// Since it waits.
    requests: Option<ListWatch>,
    /// The token and the lease of the place for which it has read them.
    read_for: Option<(Revision, i64)>,
    said: Option<Said>,
    /// The place that it gives way to, not taken yet.
    next: Option<Claim>,
}

/// An agreement that was not withdrawn.
struct Said {
    request: Revision,
    /// The candidate's. Once etcd's history was rewound, another request may have the same revision.
    lease: i64,
    note: OwnKey,
}

impl Campaign for Candidacy {
    fn hold<'a>(
        &'a mut self,
        queue: &'a QueueHandle,
        claim: &'a mut Claim,
    ) -> Pin<Box<dyn Future<Output = Result<()>> + Send + 'a>> {
        Box::pin(self.hold_or_give_way(queue, claim))
    }
}

impl Candidacy {
    /// Gives way where it is asked: then `claim` is another one.
    async fn hold_or_give_way(&mut self, queue: &QueueHandle, claim: &mut Claim) -> Result<()> {
        loop {
            claim.reach(Progress::Behind).await?;
            if claim.has_reached(Progress::Granted) {
                return Ok(());
            }
            let place = claim.place().expect("it is in the queue").clone();
            let next = tokio::select! {
                biased;
                () = claim.wait(Progress::Granted) => continue,
                next = self.give_way(queue, &place) => next,
            };
            if !claim.has_reached(Progress::Granted) {
                tracing::info!(name = queue.as_str(), "a candidate gives way, and stands at the back");
                *claim = next;
                self.said = None;
            }
        }
    }

    /// A new place, at the back, once the leader wants that.
    async fn give_way(&mut self, queue: &QueueHandle, place: &PlaceView) -> Claim {
        loop {
            if let Some(next) = &mut self.next {
                match next.reach(Progress::Queued).await {
                    Ok(_) => return self.next.take().expect("the claim has just queued"),
                    Err(error) => tracing::warn!(name = queue.as_str(), %error, "a candidate cannot give way"),
                }
                self.next = None;
                self.said = None;
            }
            if let Err(error) = self.listen(queue, place).await {
                tracing::warn!(name = queue.as_str(), %error, "a candidate cannot be asked to give way");
                self.requests = None;
                self.said = None;
                return pending().await;
            }
        }
    }

    /// Answers, until there is a place to give way to.
    async fn listen(&mut self, queue: &QueueHandle, place: &PlaceView) -> Result<()> {
        let core = queue.session().core();
        let name = queue.name()?;
        let prefix = name.beside(REQUESTS);
        let requests = self.requests.get_or_insert_with(|| ListWatch::over_prefix(core, prefix.clone()));
        let token = place.status().created.expect("it is in the queue");
        let lease = &place.lease;

        // The leader may see a new key of the candidate before the candidate knows of it.
        if self.read_for.is_some_and(|last| last != (token, lease.id)) {
            requests.read_again();
        }
        self.read_for = Some((token, lease.id));

        while self.next.is_none() {
            let found = requests.next().await?;
            let messages = messages::<TransferRequest>(&prefix, &found).into_iter();
            // That of a leader that is gone may still be there.
            let asks = |(_, request): &(Revision, TransferRequest)| request.asked.contains(&token);
            let newest = messages.filter(asks).max_by_key(|(created, _)| *created);
            let Some((request, TransferRequest { to, stage, .. })) = newest else {
                self.said = None;
                continue;
            };

            // A transfer has two stages, so that nobody gives up a place before all have agreed.
            let agreed = self.said.as_ref().is_some_and(|said| (said.request, said.lease) == (request, lease.id));
            match stage {
                TransferStage::Prepare if !agreed => {
                    tracing::debug!(
                        name = queue.as_str(),
                        to = &*printable(&to),
                        token,
                        "a candidate agrees to give way"
                    );
                    let note = OwnKey::message(core, lease, name.beside(ANSWERS));
                    let said = Said { request, lease: lease.id, note };
                    let answer = to_bytes(&Consent { request, token });
                    // An answer that cannot be written is none.
                    let _ = self.said.insert(said).note.write_soon(answer).await;
                }
                TransferStage::Commit if agreed => {
                    self.next = Some(Claim::new(queue.session(), place.lock_request.clone()))
                }
                TransferStage::Prepare | TransferStage::Commit => {}
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::sleep;

    use super::*;
    use crate::election::Leadership;
    use crate::testing::FakeEtcd;
    use etcd_client::{Client, GetOptions};

    /// A candidate that is not in the queue yet. Its session leads.
    struct Candidate {
        etcd: FakeEtcd,
        client: Client,
        queue: QueueHandle,
        claim: Claim,
        candidacy: Candidacy,
        _term: Leadership,
    }

    impl Candidate {
        async fn new() -> Self {
            let etcd = FakeEtcd::new();
            let client = etcd.client().await.unwrap();
            let session = etcd.session(Duration::from_secs(60)).await.unwrap();
            let term = session.election("e").campaign("").await.unwrap();
            let queue = QueueHandle::new(&session, "e");
            let claim = Claim::new(&session, term.place().lock_request.clone());
            Self { etcd, client, queue, claim, candidacy: Candidacy::default(), _term: term }
        }

        /// Asks every candidate to let somebody pass, at this revision.
        async fn ask(&mut self, revision: Revision) {
            while self.etcd.revision() + 1 < revision {
                self.client.put("other", "", None).await.unwrap();
            }
            let request =
                TransferRequest { to: "successor".into(), asked: (0..100).collect(), stage: TransferStage::Prepare };
            self.client.put("~session/transfer/e/0-0", to_bytes(&request), None).await.unwrap();
        }

        /// Enters the queue, and waits. The time is virtual, so a second is long enough. Returns the answer for the key
        /// that it has now.
        async fn answer(&mut self) -> Option<Consent> {
            self.claim.reach(Progress::Queued).await.unwrap();
            let place = self.claim.place().unwrap().clone();
            tokio::select! {
                _ = self.candidacy.listen(&self.queue, &place) => panic!("nobody has to move yet"),
                () = sleep(Duration::from_secs(1)) => {}
            }
            let prefix = "~session/consent/e/";
            let found = self.client.get(prefix, Some(GetOptions::new().with_prefix())).await.unwrap();
            let token = place.status().created.unwrap();
            let mut answers = messages::<Consent>(prefix, found.kvs()).into_iter().map(|(_, answer)| answer);
            answers.find(|answer| answer.token == token)
        }
    }

    /// The leader may see a candidate's key in etcd before the candidate knows that it was written.
    #[tokio::test(start_paused = true)]
    async fn a_request_that_comes_before_the_candidate_knows_its_key_is_answered() {
        let mut candidate = Candidate::new().await;
        candidate.ask(50).await;
        assert!(candidate.answer().await.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_with_the_revision_of_one_before_a_rewind_is_answered() {
        let mut candidate = Candidate::new().await;
        candidate.ask(50).await;
        assert!(candidate.answer().await.is_some());
        candidate.etcd.wipe();
        sleep(Duration::from_secs(1)).await;
        candidate.claim.reach(Progress::Queued).await.unwrap();
        candidate.ask(50).await;
        assert!(candidate.answer().await.is_some());
    }
}
