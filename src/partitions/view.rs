//! The members and the locks of all partitions, as one read shows them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::assignment::{Claims, assign};
use crate::engine::rule::Mismatch;
use crate::engine::value::Value;
use crate::error::Result;
use crate::group::MemberInfo;
use crate::name::{Name, Revision};
use crate::owner::lease_of;
use crate::session::Core;
use crate::session::watch::list::ListWatch;
use crate::token::FencingToken;
use etcd_client::KeyValue;

/// The shortest time between two reads. Many changes come at once, and one read shows them all.
const READ_PAUSE: Duration = Duration::from_millis(100);

/// How long nobody may have joined before this replica acts on those who did. So replicas that start together divide
/// the work once. If others join all the time, it acts after [`LONGEST_READ_PAUSE`].
const JOIN_PAUSE: Duration = Duration::from_millis(250);

/// How many times as long as it takes to make sense of a read the next one has to wait, so that large fleets on slow
/// machines have time for their work; and how long that is at most.
const READ_PAUSE_FACTOR: u32 = 20;
const LONGEST_READ_PAUSE: Duration = Duration::from_secs(1);

/// A member by what does not change while its lease lives: the lease, and the number of its key.
pub(super) type MemberId = (i64, u64);

pub(super) struct View {
    /// In the order of joining, those alone that divide the work into as many partitions.
    pub(super) members: Vec<MemberInfo>,
    ids: HashMap<MemberId, usize>,
    /// The number of partitions that the oldest member states, whether or not it is in `members`.
    count_of_oldest: Option<u32>,
    /// For each partition its queue, with the tokens: the first one holds. Members are stated by their place in
    /// `members`. `None` stands for everybody else, such as a replica whose member key was deleted.
    queues: Vec<Vec<(Option<usize>, FencingToken)>>,
}

impl View {
    /// Takes all keys below the name of the group.
    pub(super) fn new(name: &Name, count: u32, mut found: Vec<KeyValue>) -> Self {
        found.sort_unstable_by_key(KeyValue::create_revision);
        let (direct, nested): (Vec<_>, Vec<_>) = found.into_iter().partition(|kv| name.is_direct(kv.key()));
        let mut members: Vec<_> = direct.iter().filter_map(MemberInfo::of).collect();
        let count_of_oldest = members.iter().find_map(|member| member.capacity);
        members.retain(|member| member.capacity == Some(count));
        let ids: HashMap<_, _> =
            members.iter().enumerate().filter_map(|(place, member)| Some((id_of(member)?, place))).collect();
        let mut queues = vec![Vec::new(); count as usize];
        for kv in &nested {
            let partition = name.number_below(kv.key());
            let Some(queue) = partition.and_then(|partition| queues.get_mut(partition as usize)) else { continue };
            let number = Value::parse(kv.value()).and_then(|value| value.member);
            let member = number.and_then(|number| ids.get(&(lease_of(kv), number)).copied());
            queue.push((member, FencingToken(kv.create_revision())));
        }
        Self { members, ids, count_of_oldest, queues }
    }

    pub(super) fn find(&self, id: MemberId) -> Option<usize> {
        self.ids.get(&id).copied()
    }

    /// Returns an error if the oldest member of the group divides the work into another number of partitions. Younger
    /// ones do not count: they are about to be refused themselves.
    pub(super) fn check_count(&self, asked: u32) -> Result<(), Mismatch> {
        match self.count_of_oldest {
            Some(stored) if stored != asked => Err(Mismatch::Capacity { stored, asked }),
            _ => Ok(()),
        }
    }

    /// Which member should have which partition.
    pub(super) fn assigned(&self) -> Vec<Option<usize>> {
        let weights: Vec<u32> = self.members.iter().map(|member| member.weight.unwrap_or(1)).collect();
        let claims: Vec<_> = (0..self.queues.len())
            .map(|partition| Claims { holder: self.holder(partition), newest: self.newest(partition) })
            .collect();
        assign(&weights, &claims)
    }

    /// The member that holds a partition. `None` if nobody holds it, or somebody who is no member.
    pub(super) fn holder(&self, partition: usize) -> Option<usize> {
        self.queues[partition].first()?.0
    }

    /// The token of whoever holds a partition.
    pub(super) fn token(&self, partition: usize) -> Option<FencingToken> {
        self.queues[partition].first().map(|(_, token)| *token)
    }

    /// The member that asked last for a partition.
    pub(super) fn newest(&self, partition: usize) -> Option<usize> {
        self.queues[partition].iter().rev().find_map(|(member, _)| *member)
    }
}

fn id_of(member: &MemberInfo) -> Option<MemberId> {
    let (_, number) = member.key().rsplit_once('-')?;
    Some((member.lease(), u64::from_str_radix(number, 16).ok()?))
}

/// What there is, whenever it may have changed.
pub(super) struct Views {
    watch: ListWatch,
    name: Arc<Name>,
    count: u32,
    not_before: Instant,
    /// The revision at which the last member joined.
    joined: Revision,
    /// When to act at the latest, while members join.
    act_by: Option<Instant>,
}

impl Views {
    pub(super) fn new(core: &Arc<Core>, name: Arc<Name>, count: u32) -> Self {
        let watch = ListWatch::over_prefix(core, name.prefix().to_owned());
        Self { watch, name, count, not_before: Instant::now(), joined: 0, act_by: None }
    }

    pub(super) fn name(&self) -> &Arc<Name> {
        &self.name
    }

    pub(super) fn count(&self) -> u32 {
        self.count
    }

    /// Lets the next call read, whether or not anything has changed.
    pub(super) fn read_again(&mut self) {
        self.watch.read_again();
    }

    /// May be dropped at any time, and called again.
    pub(super) async fn next(&mut self) -> Result<View> {
        loop {
            sleep_until(self.not_before).await;
            let found = self.watch.next().await?;
            let begun = Instant::now();
            let view = View::new(&self.name, self.count, found);
            self.not_before =
                Instant::now() + (begun.elapsed() * READ_PAUSE_FACTOR).clamp(READ_PAUSE, LONGEST_READ_PAUSE);
            let joined = view.members.last().map_or(0, MemberInfo::joined);
            let act_by = *self.act_by.get_or_insert(begun + LONGEST_READ_PAUSE);
            if joined <= self.joined || begun >= act_by {
                self.joined = self.joined.max(joined);
                self.act_by = None;
                return Ok(view);
            }
            self.joined = joined;
            self.not_before = self.not_before.max(begun + JOIN_PAUSE);
            self.watch.read_again();
        }
    }
}

/// Who has a partition. [`Partitions::assignment`](crate::Partitions::assignment) returns it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    pub(super) index: u32,
    pub(super) holder: Option<MemberInfo>,
    pub(super) token: Option<FencingToken>,
    pub(super) next: Option<MemberInfo>,
}

impl Assignment {
    /// Returns the number of the partition, from 0.
    #[must_use]
    pub fn index(&self) -> u32 {
        self.index
    }

    /// Returns the replica that holds the partition.
    ///
    /// `None` if nobody holds it. `None` as well if the holder is no member, for example because somebody has deleted
    /// the member's key: then [`token`](Self::token) returns the holder's token.
    #[must_use]
    pub fn holder(&self) -> Option<&MemberInfo> {
        self.holder.as_ref()
    }

    /// Returns the holder's fencing token, or `None` if nobody holds the partition.
    #[must_use]
    pub fn token(&self) -> Option<FencingToken> {
        self.token
    }

    /// Returns the next holder: the replica that waits for the partition, if there is one.
    #[must_use]
    pub fn next(&self) -> Option<&MemberInfo> {
        self.next.as_ref()
    }
}
