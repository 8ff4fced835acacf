//! Small numbers, each of which one replica has at a time.
//!
//! 1. The number `N` is the mutex `NAME/N`, and only this mutex excludes others. A read of the pool tells which to try.
//! 2. If no number is free, callers queue for the mutex `NAME`. Only its holder watches the pool, so a release wakes
//!    one waiter. A caller that sees waiters queues behind them.

use std::collections::HashSet;
use std::future::pending;
use std::iter::repeat_with;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use tokio::time::{Instant, sleep};

use crate::backoff;
use crate::engine::rule::Rule;
use crate::engine::value::{InPool, Value};
use crate::error::{Error, Result};
use crate::guard::Guard;
use crate::guard::runner::Runner;
use crate::lock::Mutex;
use crate::lock::tries::{self, Suspect};
use crate::name::Name;
use crate::owner::lease_of;
use crate::session::Session;
use crate::session::driver::view::PlaceOwner;
use crate::session::watch::list::ListWatch;
use etcd_client::{GetOptions, KeyValue};

/// The numbers from 0 to `count - 1`, each for one holder at a time: node ids, GPUs, ports, licences.
///
/// A replica that comes back with the same [identity](crate::SessionBuilder::identity), or by default on the same host,
/// usually gets its old number if that is still free, but this is no promise. Give replicas on one host identities of
/// their own, or they all try the same number first.
///
/// **A process that was paused can use its number after its lease has ended**, when another replica has it. No lock can
/// prevent that. Ask [`is_valid`](Guard::is_valid) before each batch of work. If your ids contain the time, also set a
/// [`cooldown`](Self::cooldown).
///
/// The number `N` is the [`Mutex`] `NAME/N`. So replicas exclude each other even if their counts differ. But they wait
/// in one queue: a waiter with a smaller count keeps those behind it from the higher numbers.
///
/// # Examples
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let etcd = tenure::testing::Etcd::start().await?;
/// # let session = tenure::Session::open(etcd.client().await?).await?;
/// let number = session.numbers("node-id", 1024).take().await?;
/// assert!(number.get() < 1024 && number.is_valid());
/// number.unlock().await?;
/// # Ok(())
/// # }
/// ```
///
/// `cargo run --example numbers` makes unique ids in four replicas.
#[derive(Clone, Debug)]
#[must_use = "a handle does nothing until a number is taken"]
pub struct NumberPool {
    waiters: Mutex,
    count: u32,
    cooldown: Duration,
}

/// What a read of the pool has led to.
enum PoolState {
    Free(Number),
    /// No number is free, or others wait. A key without a lease may be the cause.
    Busy(Option<Suspect>),
}

impl Session {
    /// Returns a handle to the pool `name`, which has `count` numbers. Makes no request. The rules for names are those
    /// of [`Session::mutex`].
    pub fn numbers(&self, name: impl AsRef<str>, count: u32) -> NumberPool {
        NumberPool { waiters: self.mutex(name), count, cooldown: Duration::ZERO }
    }
}

impl NumberPool {
    /// Returns the name, as you gave it.
    #[must_use]
    pub fn name(&self) -> &str {
        self.waiters.name()
    }

    /// Keeps a number out of use for this long after its last holder has lost or released it. The default is 0. For ids
    /// that contain the time, choose more than the clocks of your machines can differ.
    ///
    /// etcd does not tell when a number became free. So every call that finds a number holds it for this long before it
    /// returns, in addition to any time limit.
    pub fn cooldown(mut self, cooldown: Duration) -> Self {
        self.cooldown = cooldown;
        self
    }

    /// Takes a free number. If there is none, waits for one, after everybody who asked earlier.
    /// It also waits while [a lock or a leader has the pool's name](crate::guide::mistakes#one-name-has-two-purposes).
    ///
    /// A free number costs one read and one transaction, unless another caller takes it in the same moment.
    ///
    /// # Errors
    ///
    /// Those of [`Mutex::lock`], and [`Error::InvalidOption`] if the count is 0.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, you lose your place in the queue. A number that it has just taken is released in the
    /// background.
    pub async fn take(&self) -> Result<Number> {
        self.check()?;
        loop {
            let number = match self.find().await {
                Ok(PoolState::Free(number)) => number,
                // Waiting survives an outage, and reports every error that it cannot mend.
                Ok(PoolState::Busy(_)) | Err(_) => self.wait().await?,
            };
            if let Ok(number) = self.cool(number).await {
                return Ok(number);
            }
        }
    }

    /// Takes a number if one is free and nobody waits.
    ///
    /// # Errors
    ///
    /// [`Error::NotFree`] otherwise. Those of [`take`](Self::take) and [`Mutex::try_lock`], and [`Error::Lost`] if the
    /// number is lost in its cooldown.
    ///
    /// # Cancel safety
    ///
    /// As [`take`](Self::take).
    pub async fn try_take(&self) -> Result<Number> {
        self.check()?;
        let begun = Instant::now();
        match self.find().await? {
            PoolState::Free(number) => self.cool(number).await,
            PoolState::Busy(suspect) => Err(self.waiters.queue.refuse(tries::blocked(suspect, begun).await)),
        }
    }

    /// Takes a number, and waits for at most `limit`, as [`Mutex::try_lock_for`] does.
    ///
    /// # Errors
    ///
    /// [`Error::NotFree`] if no number was free in time, also if an outage has begun since etcd said so. Those of
    /// [`take`](Self::take) and [`Mutex::try_lock_for`], and [`Error::Lost`] if the number is lost in its cooldown.
    ///
    /// # Cancel safety
    ///
    /// As [`take`](Self::take).
    pub async fn try_take_for(&self, limit: Duration) -> Result<Number> {
        self.check()?;
        let begun = Instant::now();
        let suspect = match self.waiters.queue.answer_within(limit, || self.find()).await? {
            PoolState::Free(number) => return self.cool(number).await,
            PoolState::Busy(suspect) => suspect,
        };
        let waiting = async { if begun.elapsed() <= limit { self.wait().await } else { pending().await } };
        let waited = tries::wait_within(suspect, begun, limit, waiting).await;
        self.cool(waited.map_err(|blocked| self.waiters.queue.refuse(blocked))??).await
    }

    /// Runs `work` with a number, as [`Mutex::with`] does.
    ///
    /// # Errors
    ///
    /// Those of [`take`](Self::take) and [`Mutex::with`].
    ///
    /// # Cancel safety
    ///
    /// As [`Mutex::with`].
    pub async fn with<T>(&self, work: impl AsyncFnOnce(&Number) -> T) -> Result<T> {
        self.take().await?.spend(work).await
    }

    /// Runs `work` with a number if one is free and nobody waits, as [`Mutex::try_with`] does.
    ///
    /// # Errors
    ///
    /// Those of [`try_take`](Self::try_take) and [`Mutex::with`].
    ///
    /// # Cancel safety
    ///
    /// As [`Mutex::with`].
    pub async fn try_with<T>(&self, work: impl AsyncFnOnce(&Number) -> T) -> Result<T> {
        self.try_take().await?.spend(work).await
    }

    /// Waits for a number for at most `limit`, and runs `work` with it, as [`Mutex::try_with_for`] does.
    ///
    /// # Errors
    ///
    /// Those of [`try_take_for`](Self::try_take_for) and [`Mutex::with`].
    ///
    /// # Cancel safety
    ///
    /// As [`Mutex::with`].
    pub async fn try_with_for<T>(&self, limit: Duration, work: impl AsyncFnOnce(&Number) -> T) -> Result<T> {
        self.try_take_for(limit).await?.spend(work).await
    }

    fn check(&self) -> Result<()> {
        if self.count == 0 {
            return Err(Error::InvalidOption { option: "numbers", reason: "there must be one at least".to_owned() });
        }
        self.waiters.queue.name()?.check_numbers()
    }

    /// Takes a number if one is free and nobody waits. A try fails only if somebody else has succeeded.
    async fn find(&self) -> Result<PoolState> {
        let name = self.waiters.queue.name()?;
        let session = self.waiters.session();
        let prefix = name.prefix();
        let all = &GetOptions::new().with_prefix().with_keys_only();
        let mut order = order_of(session.identity());
        loop {
            let read = session.core().read(|mut kv| async move { kv.get(prefix, Some(all.clone())).await });
            let mut pool = read.await?.take_kvs();
            pool.retain(|kv| !session.core().has_left(kv));
            let has_waiters = pool.iter().any(|kv| name.is_direct(kv.key()));
            let Some(free) = self.first_free(&name, &pool, order).filter(|_| !has_waiters) else {
                return Ok(PoolState::Busy(self.suspect(&name, pool)));
            };
            match self.try_lock(free).await {
                // The winner may be one of many with the same order.
                Err(Error::NotFree { .. } | Error::KeyTaken { .. }) => order = Rng::new(),
                tried => return tried.map(PoolState::Free),
            }
        }
    }

    /// Returns a queue to check if keys without a lease may block the whole pool: its waiters, or each of its numbers.
    fn suspect(&self, name: &Name, pool: Vec<KeyValue>) -> Option<Suspect> {
        let (strays, leased): (Vec<_>, Vec<_>) = pool.into_iter().partition(|kv| lease_of(kv) == 0);
        if strays.iter().any(|kv| name.is_direct(kv.key())) {
            return self.waiters.queue.suspect(Rule::MUTEX);
        }
        if self.first_free(name, &strays, Rng::new()).is_some() {
            return None;
        }
        // A holder may still delete what it has written.
        let held = leased.iter().filter_map(|kv| name.number_below(kv.key())).find(|number| *number < self.count);
        self.mutex(held.unwrap_or(0)).queue.suspect(Rule::MUTEX)
    }

    /// Waits in the queue, and then for a number.
    async fn wait(&self) -> Result<Number> {
        loop {
            let turn: Guard = self.waiters.queue.lock(Rule::MUTEX, self.value(None)).await?;
            turn.pass_to(PlaceOwner::Waiter);
            if let Ok(number) = turn.run(self.watch()).await {
                // The caller's next try must not take this key for a waiter.
                let _ = turn.unlock().await;
                match number {
                    Ok(number) if !number.is_valid() => {}
                    number => return number,
                }
            }
        }
    }

    /// Takes the next number that becomes free.
    async fn watch(&self) -> Result<Number> {
        let name = self.waiters.queue.name()?;
        let session = self.waiters.session();
        let mut pool = ListWatch::over_prefix(session.core(), name.prefix().to_owned());
        let mut delays = backoff::delays();
        loop {
            let Some(free) = self.first_free(&name, &pool.next().await?, order_of(session.identity())) else {
                continue;
            };
            match self.try_lock(free).await {
                Ok(number) => return Ok(number),
                Err(Error::NotFree { .. } | Error::KeyTaken { .. }) => sleep(delays.next()).await,
                Err(error) if error.is_final() => return Err(error),
                Err(_) => session.core().acquire_retry(&mut delays).await,
            }
            pool.read_again();
        }
    }

    /// Returns the first number in `order` that has no key in `pool`.
    fn first_free(&self, name: &Name, pool: &[KeyValue], mut order: Rng) -> Option<u32> {
        let numbers = pool.iter().filter_map(|kv| name.number_below(kv.key()));
        let taken: HashSet<u32> = numbers.filter(|number| *number < self.count).collect();
        if taken.len() == self.count as usize {
            return None;
        }
        repeat_with(|| order.u32(..self.count)).find(|number| !taken.contains(number))
    }

    async fn try_lock(&self, number: u32) -> Result<Number> {
        let guard: Guard = self.mutex(number).queue.try_lock(Rule::MUTEX, self.value(Some(number))).await?;
        guard.pass_to(PlaceOwner::Waiter);
        let pool = self.waiters.session().core().pools.get(self.waiters.queue.name()?.prefix(), || ());
        Ok(Number { guard, number, _pool: pool })
    }

    fn mutex(&self, number: u32) -> Mutex {
        self.waiters.session().mutex(format!("{}/{number}", self.name()))
    }

    /// Returns the value of a mutex's key that also tells of the pool, so that the command can show it as one.
    fn value(&self, number: Option<u32>) -> Vec<u8> {
        let pool = Some(InPool { count: self.count, number });
        Value { pool, ..self.waiters.queue.statement(Rule::MUTEX) }.to_bytes()
    }

    async fn cool(&self, number: Number) -> Result<Number> {
        if !self.cooldown.is_zero() {
            number.run(sleep(self.cooldown)).await?;
        }
        number.pass_to(PlaceOwner::Caller);
        Ok(number)
    }
}

/// Returns the order in which a replica tries the numbers: unlike that of others, and the same after a restart.
fn order_of(identity: &str) -> Rng {
    // The default identity ends with the id of the process.
    let replica = identity.trim_suffix(&format!(":{}", std::process::id()));
    let hash = hmac_sha256::Hash::hash(replica.as_bytes());
    Rng::with_seed(u64::from_le_bytes(*hash.first_chunk().expect("a hash has 32 bytes")))
}

/// A number of a [`NumberPool`], while you hold it.
///
/// It dereferences to a [`Guard`], so you can check it, run work under it and write fenced. Dropping it releases the
/// number in the background.
#[derive(Debug)]
#[must_use = "a number that is dropped at once is free for others at once"]
pub struct Number {
    guard: Guard,
    number: u32,
    /// The session refuses keys directly below the pool for so long.
    _pool: Arc<()>,
}

impl Number {
    /// Returns the number. It is yours only while you keep `self`, and [`is_valid`](Guard::is_valid) returns true.
    #[must_use]
    pub fn get(&self) -> u32 {
        self.number
    }

    /// Releases the number, and waits until etcd has confirmed it.
    ///
    /// # Errors
    ///
    /// Those of [`Guard::unlock`].
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the number is still released in the background.
    pub async fn unlock(self) -> Result<()> {
        self.guard.unlock().await
    }

    /// Runs `work` while the number is held, and releases it.
    async fn spend<T>(self, work: impl AsyncFnOnce(&Self) -> T) -> Result<T> {
        Runner::under(&self).with(Box::pin(async { work(&self).await })).await
    }
}

impl Deref for Number {
    type Target = Guard;

    fn deref(&self) -> &Guard {
        &self.guard
    }
}
