//! One call for the lock from each session, and how the calls end.

use std::time::Duration;

use anyhow::{Context, Result};
use clap::ValueEnum;
use tenure::{Guard, Leadership, Session};
use tokio::task::JoinSet;

use crate::clock::{Nanos, now};

const PERMITS: u32 = 10;
/// If calls have a limit, one of so many has none.
const PATIENT: usize = 10;

#[derive(Clone, Copy, ValueEnum)]
pub enum Kind {
    Mutex,
    Election,
    /// With 10 permits.
    Semaphore,
}

impl Kind {
    /// Takes all that there is, so that everybody else has to wait.
    pub async fn occupy(self, session: &Session, name: &str) -> Result<Vec<Held>> {
        let holders = if matches!(self, Self::Semaphore) { PERMITS } else { 1 };
        let mut held = Vec::new();
        for _ in 0..holders {
            held.push(self.ask(session, name).await?);
        }
        Ok(held)
    }

    async fn ask(self, session: &Session, name: &str) -> tenure::Result<Held> {
        Ok(match self {
            Self::Mutex => Held::Lock(session.mutex(name).lock().await?),
            Self::Election => Held::Term(session.election(name).campaign("candidate").await?),
            Self::Semaphore => Held::Lock(session.semaphore(name, PERMITS).acquire().await?),
        })
    }

    async fn ask_for(self, session: &Session, name: &str, limit: Duration) -> tenure::Result<Option<Held>> {
        let tried = match self {
            Self::Mutex => session.mutex(name).try_lock_for(limit).await.map(Held::Lock),
            Self::Election => session.election(name).try_campaign_for("candidate", limit).await.map(Held::Term),
            Self::Semaphore => session.semaphore(name, PERMITS).try_acquire_for(limit).await.map(Held::Lock),
        };
        match tried {
            Err(tenure::Error::NotFree { .. }) => Ok(None),
            tried => tried.map(Some),
        }
    }
}

pub enum Held {
    Lock(Guard),
    Term(Leadership),
}

impl Held {
    pub fn key(&self) -> &str {
        match self {
            Self::Lock(guard) => guard.key(),
            Self::Term(term) => term.key(),
        }
    }

    pub async fn release(self) -> tenure::Result<()> {
        match self {
            Self::Lock(guard) => guard.unlock().await,
            Self::Term(term) => term.resign().await,
        }
    }
}

pub struct Grant {
    pub at: Nanos,
    pub held: Held,
}

/// How a call has ended. `None` means that it gave up.
type Ended = tenure::Result<Option<Grant>>;

#[derive(Default)]
pub struct Calls {
    patient: JoinSet<Ended>,
    impatient: JoinSet<Ended>,
    pub granted: usize,
    pub gave_up: usize,
    pub errors: Vec<String>,
}

impl Calls {
    /// Makes all calls at once.
    pub fn start(sessions: &[Session], kind: Kind, name: &str, try_for: Option<Duration>) -> Self {
        let mut calls = Self::default();
        let grant = |held| Grant { at: now(), held };
        for (index, session) in sessions.iter().cloned().enumerate() {
            let name = name.to_owned();
            if let Some(limit) = try_for.filter(|_| index % PATIENT != 0) {
                calls.impatient.spawn(async move { Ok(kind.ask_for(&session, &name, limit).await?.map(grant)) });
            } else {
                calls.patient.spawn(async move { Ok(Some(grant(kind.ask(&session, &name).await?))) });
            }
        }
        calls
    }

    /// Counts the calls that have ended meanwhile.
    pub fn collect(&mut self) -> Result<()> {
        while let Some(ended) = self.patient.try_join_next().or_else(|| self.impatient.try_join_next()) {
            self.count(&ended?);
        }
        Ok(())
    }

    pub fn waiting(&self) -> usize {
        self.patient.len() + self.impatient.len()
    }

    pub fn only_patient_wait(&self) -> bool {
        self.impatient.is_empty()
    }

    /// Waits until one of the calls without a limit gets the lock.
    pub async fn next_grant(&mut self) -> Result<Grant> {
        loop {
            let ended = self.patient.join_next().await.context("nobody waits any more")??;
            self.count(&ended);
            if let Ok(Some(grant)) = ended {
                return Ok(grant);
            }
        }
    }

    fn count(&mut self, ended: &Ended) {
        match ended {
            Ok(Some(_)) => self.granted += 1,
            Ok(None) => self.gave_up += 1,
            Err(error) => self.errors.push(error.to_string()),
        }
    }
}
