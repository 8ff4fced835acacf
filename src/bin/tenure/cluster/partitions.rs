//! The members of a group and the partitions that they share, as JSON. No I/O.

use std::borrow::Cow;
use std::collections::HashMap;

use serde::Serialize;
use serde_json::{Value, json};
use tenure::{Assignment, Kind, MemberInfo, Waiter};

use super::live::model::Model;
use super::queues::Place;
use crate::output::base64_unless_text;

/// How many partitions are listed at most. Other clients write the number.
pub(crate) const MAX_LISTED_PARTITIONS: u32 = 10_000;

#[derive(Serialize)]
pub(crate) struct Member<'a> {
    pub(crate) identity: &'a str,
    /// The revision at which it joined.
    pub(crate) joined: i64,
    pub(crate) lease: String,
    pub(crate) key: &'a str,
    pub(crate) value: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
}

impl<'a> From<&'a MemberInfo> for Member<'a> {
    fn from(member: &'a MemberInfo) -> Self {
        Self {
            identity: member.identity(),
            joined: member.joined(),
            lease: format!("{:x}", member.lease()),
            key: member.key(),
            value: String::from_utf8_lossy(member.value()),
            value_base64: base64_unless_text(member.value()),
        }
    }
}

impl<'a> From<&'a Waiter> for Member<'a> {
    fn from(member: &'a Waiter) -> Self {
        Self {
            identity: member.identity(),
            joined: member.token().into(),
            lease: format!("{:x}", member.lease()),
            key: member.key(),
            value: String::from_utf8_lossy(member.value()),
            value_base64: base64_unless_text(member.value()),
        }
    }
}

#[derive(Serialize)]
pub(crate) struct Share<'a> {
    pub(crate) partition: u32,
    /// The identity of the member that has it. `None` beside a token: somebody has it who is no member, such as a
    /// replica that has left the group and finishes its work.
    pub(crate) holder: Option<&'a str>,
    pub(crate) token: Option<i64>,
    /// The identity of the member that gets it next.
    pub(crate) next: Option<&'a str>,
    /// What the holder has to say of itself.
    pub(crate) value: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
}

impl<'a> From<&'a Assignment> for Share<'a> {
    fn from(partition: &'a Assignment) -> Self {
        Self {
            partition: partition.index(),
            holder: partition.holder().map(MemberInfo::identity),
            token: partition.token().map(i64::from),
            next: partition.next().map(MemberInfo::identity),
            value: partition.holder().map(|holder| String::from_utf8_lossy(holder.value())),
            value_base64: partition.holder().and_then(|holder| base64_unless_text(holder.value())),
        }
    }
}

/// Returns the members of a group, and who has which of its partitions, if it has any.
pub(crate) fn of_group(model: &Model, name: &str) -> Value {
    let members = model.queue(name).iter().map(|place| &place.waiter);
    let members: Vec<_> = members.filter(|waiter| waiter.kind() == Some(Kind::Member)).collect();
    // A member's key ends with its lease and a number, and the lock of a partition states both.
    let ends: HashMap<_, _> =
        members.iter().filter_map(|member| Some((member.key().rsplit('/').next()?, *member))).collect();
    let member_of = |place: &Place| ends.get(&*format!("{:x}-{:x}", place.waiter.lease(), place.member?)).copied();

    let count = members.iter().find_map(|member| member.capacity()).unwrap_or(0);
    let share = |partition| {
        let places = model.queue(&format!("{name}/{partition}"));
        let holder = places.first().and_then(|place| member_of(place));
        let newest = places.iter().rev().find_map(|place| member_of(place));
        let next = newest.filter(|next| holder.is_none_or(|holder| holder.key() != next.key()));
        Share {
            partition,
            holder: holder.map(Waiter::identity),
            token: places.first().map(|place| i64::from(place.waiter.token())),
            next: next.map(Waiter::identity),
            value: holder.map(|holder| String::from_utf8_lossy(holder.value())),
            value_base64: holder.and_then(|holder| base64_unless_text(holder.value())),
        }
    };
    json!({
        "members": members.iter().map(|member| Member::from(*member)).collect::<Vec<_>>(),
        "partitions": (0..count.min(MAX_LISTED_PARTITIONS)).map(share).collect::<Vec<_>>(),
    })
}
