//! Groups: who does the same work.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{SystemTime, UNIX_EPOCH};

use futures_util::stream::{self, StreamExt as _};
use tokio_stream::Stream;

use crate::engine::value::Value;
use crate::error::{Error, Result};
use crate::kind::Kind;
use crate::lock::name_use::NameUse;
use crate::lock::queue_handle::QueueHandle;
use crate::name::Name;
use crate::owner::{lease_of, object};
use crate::queue::queries::Read;
use crate::session::Session;
use crate::session::own_key::OwnKey;
use crate::session::watch::list::ListWatch;
use etcd_client::KeyValue;

/// Everybody who joined under the same name, such as the replicas of a service or the workers of a pool.
///
/// If a member's process ends without leaving, the member disappears after the session's TTL. A session can join
/// several times; each time counts as another member. Give a group
/// [a name that no lock has](crate::guide::mistakes#one-name-has-two-purposes).
///
/// # Examples
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let etcd = tenure::testing::Etcd::start().await?;
/// # let session = tenure::Session::open(etcd.client().await?).await?;
/// use tokio_stream::StreamExt as _;
///
/// let group = session.group("workers");
/// let member = group.join("10.0.0.7:8080").await?;
/// let mut seen = group.observe().await?;
/// let members = seen.next().await.expect("it goes on")?;
/// assert_eq!(members[0].value(), b"10.0.0.7:8080");
/// member.leave().await?;
/// assert!(group.members().await?.is_empty());
/// # Ok(())
/// # }
/// ```
///
/// `cargo run --example members` is a service registry with health.
#[derive(Clone, Debug)]
#[must_use = "a handle does nothing until it is used"]
pub struct Group {
    pub(crate) queue: QueueHandle,
}

impl Session {
    /// Returns a handle to the group `name`. Makes no request. The rules for names are those of [`Session::mutex`].
    pub fn group(&self, name: impl AsRef<str>) -> Group {
        Group { queue: QueueHandle::new(self, name.as_ref()) }
    }
}

impl Group {
    /// Returns the name, as you gave it.
    #[must_use]
    pub fn name(&self) -> &str {
        self.queue.as_str()
    }

    /// Joins the group with `value`, which everybody can read: an address, a version, a load.
    ///
    /// The session joins again if it loses its lease, or if somebody deletes the member's key.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidName`]. [`Error::KindMismatch`] while this session campaigns or leads under the same name.
    /// [`Error::Closed`] if the session is closed first. [`Error::Etcd`] if etcd refuses. An outage of etcd is no
    /// error.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the session leaves the group in the background.
    pub async fn join(&self, value: impl Into<Vec<u8>>) -> Result<Member> {
        self.join_with(value.into(), None, None).await
    }

    /// Joins with a weight, and with the number of partitions that the group shares.
    pub(crate) async fn join_with(&self, value: Vec<u8>, weight: Option<u32>, capacity: Option<u32>) -> Result<Member> {
        let name = self.queue.name()?;
        let name_use = self.queue.begin_use(Kind::Member)?;
        let session = self.queue.session();
        let since = SystemTime::now().duration_since(UNIX_EPOCH).ok().map(|since| since.as_secs());
        let identity = session.identity().into();
        let stated = Value {
            identity,
            kind: Kind::Member,
            weight,
            capacity,
            since,
            member: None,
            pool: None,
            direct: None,
            seal: None,
        };
        let head = [stated.to_bytes(), b"\n".to_vec()].concat();
        let own = OwnKey::below(session.core(), name.prefix().to_owned());
        let member = Member { head, own, queue: self.queue.clone(), _name_use: name_use };
        member.own.write([&*member.head, &value].concat()).await?;
        Ok(member)
    }

    /// Returns all members, in the order in which they joined.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidName`], and an error if etcd does not answer.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. Dropping the future has no effect.
    pub async fn members(&self) -> Result<Vec<MemberInfo>> {
        Ok(self.queue.list(Read::Values).await?.iter().filter_map(MemberInfo::of).collect())
    }

    /// Waits until the group has at least `count` members, and returns them in the order in which they joined.
    ///
    /// Use it for replicas that start their work together. Each of them has to stay a member until all have seen the
    /// full group: this call may miss a member that leaves at once. A replica that has crashed counts until its lease
    /// expires. A replica that has joined again, after a crash or a lost lease, can count twice until its old
    /// lease ends.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let etcd = tenure::testing::Etcd::start().await?;
    /// # let session = tenure::Session::open(etcd.client().await?).await?;
    /// let group = session.group("trainers");
    /// # let _other = group.join("10.0.0.8:8080").await?;
    /// let member = group.join("10.0.0.7:8080").await?;
    /// let peers = group.wait_for(2).await?;
    /// assert_eq!(peers.len(), 2);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Those of [`join`](Self::join).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. Dropping the future has no effect.
    pub async fn wait_for(&self, count: usize) -> Result<Vec<MemberInfo>> {
        let mut observed = self.observe().await?;
        loop {
            let members = observed.next().await.ok_or(Error::Closed)??;
            if members.len() >= count {
                return Ok(members);
            }
        }
    }

    /// Returns a stream of all members: the present list, and a new list after changes, in the order in which they
    /// joined.
    ///
    /// The stream never goes back to an earlier state. If you are slower than the changes, you get only the newest
    /// list. The stream survives lost connections and compactions.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidName`]. A later error is the last item of the stream: [`Error::Closed`], or [`Error::Etcd`] for
    /// a missing permission.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. Dropping the stream ends the watch.
    pub async fn observe(&self) -> Result<Members> {
        let name = self.queue.name()?;
        let session = self.queue.session().clone();
        let watch = ListWatch::over_prefix(session.core(), name.prefix().to_owned());
        let observer = GroupObserver { watch, session, name, seen: None };
        let observed = stream::unfold(Some(observer), |observer| async {
            let mut observer: GroupObserver = observer?;
            let members = observer.next().await;
            let rest = members.is_ok().then_some(observer);
            Some((members, rest))
        });
        Ok(Members(observed.fuse().boxed()))
    }
}

/// Your membership in a [`Group`]. Dropping it leaves the group in the background.
#[must_use = "a member that is dropped at once leaves the group at once"]
pub struct Member {
    /// The first line of the value, which identifies the member.
    head: Vec<u8>,
    pub(crate) own: OwnKey,
    /// A member keeps its session, and what that knows of the name.
    queue: QueueHandle,
    _name_use: NameUse,
}

impl Member {
    /// Replaces the member's value. If you call it several times at once, the last call wins.
    ///
    /// # Errors
    ///
    /// Those of [`Group::join`]. If the update fails, the old value stays. [`Error::Unknown`] if etcd does not answer
    /// before the session's [deadline](Session::deadline). The session then writes the value as soon as etcd answers
    /// again.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future after its first poll, the value is still written.
    pub async fn update(&self, value: impl Into<Vec<u8>>) -> Result<()> {
        self.own.update(self.queue.session().core(), [&*self.head, &value.into()].concat()).await
    }

    /// Gives up its share of the partitions, and stays a member.
    pub(crate) async fn give_up_share(&self, value: &[u8]) -> Result<()> {
        let stated = Value { weight: Some(0), ..Value::parse(&self.head).expect("it was written here") };
        self.own.update(self.queue.session().core(), [&*stated.to_bytes(), b"\n", value].concat()).await
    }

    /// Leaves the group, and waits until etcd has confirmed it.
    ///
    /// If etcd does not answer, this takes until the session's [deadline](Session::deadline).
    ///
    /// # Errors
    ///
    /// [`Error::Closed`] if the session is closed first, [`Error::Lost`] if the lease ends before etcd answers, and
    /// [`Error::Etcd`] if etcd refuses for one TTL, for example because of a missing permission. The member's key is
    /// then deleted with the lease.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the session still leaves the group in the background.
    pub async fn leave(self) -> Result<()> {
        self.own.delete().await
    }
}

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Member").field("session", self.queue.session()).finish_non_exhaustive()
    }
}

/// A member of a group, as others see it.
#[derive(Clone, Debug, Eq)]
pub struct MemberInfo {
    identity: Box<str>,
    value: Box<[u8]>,
    key: Box<str>,
    lease: i64,
    joined: i64,
    pub(crate) weight: Option<u32>,
    pub(crate) capacity: Option<u32>,
}

/// A member that gives up its share of the partitions is the same as before.
impl PartialEq for MemberInfo {
    fn eq(&self, other: &Self) -> bool {
        (&self.key, self.joined, &self.value) == (&other.key, other.joined, &other.value)
    }
}

impl MemberInfo {
    /// `None` for a key that is no member's.
    pub(crate) fn of(kv: &KeyValue) -> Option<Self> {
        let Value { identity, weight, capacity, .. } =
            Value::parse(object(kv.value())?).filter(|value| value.kind == Kind::Member)?;
        Some(Self {
            identity: identity.into(),
            value: Value::rest(kv.value()).into(),
            key: String::from_utf8_lossy(kv.key()).into(),
            lease: lease_of(kv),
            joined: kv.create_revision(),
            weight,
            capacity,
        })
    }

    /// Returns the [identity](Session::identity) of the member's session.
    #[must_use]
    pub fn identity(&self) -> &str {
        &self.identity
    }

    /// Returns the member's present value.
    #[must_use]
    pub fn value(&self) -> &[u8] {
        &self.value
    }

    /// Returns the member's key in etcd.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Returns the id of the lease of the member's session.
    #[must_use]
    pub fn lease(&self) -> i64 {
        self.lease
    }

    /// Returns the revision at which the member joined. Later members have larger ones. A member that has lost its
    /// lease joins again.
    #[must_use]
    pub fn joined(&self) -> i64 {
        self.joined
    }
}

/// A stream of a group's members. [`Group::observe`] returns it.
#[must_use = "a stream does nothing unless it is polled"]
pub struct Members(Pin<Box<dyn Stream<Item = Result<Vec<MemberInfo>>> + Send>>);

impl Stream for Members {
    type Item = Result<Vec<MemberInfo>>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.as_mut().poll_next(context)
    }
}

impl fmt::Debug for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Members").finish_non_exhaustive()
    }
}

/// Reads the members whenever they may have changed. So nothing is missed, and a slow observer sees the present state.
struct GroupObserver {
    watch: ListWatch,
    name: Arc<Name>,
    /// The last list that was reported.
    seen: Option<Vec<MemberInfo>>,
    /// An observer keeps the session alive.
    session: Session,
}

impl GroupObserver {
    async fn next(&mut self) -> Result<Vec<MemberInfo>> {
        loop {
            let mut found = tokio::select! {
                found = self.watch.next() => found?,
                () = self.session.core().closing() => return Err(Error::Closed),
            };
            found.retain(|kv| self.name.is_direct(kv.key()));
            found.sort_unstable_by_key(KeyValue::create_revision);
            let members: Vec<_> = found.iter().filter_map(MemberInfo::of).collect();
            if self.seen.as_ref() != Some(&members) {
                return Ok(self.seen.insert(members).clone());
            }
        }
    }
}
