#![doc = include_str!("guide/contents.md")]

#[doc = include_str!("guide/choosing.md")]
pub mod choosing {}

#[doc = include_str!("guide/locks.md")]
pub mod locks {}

#[doc = include_str!("guide/elections.md")]
pub mod elections {}

#[doc = include_str!("guide/leases.md")]
pub mod leases {}

#[doc = include_str!("guide/fencing.md")]
pub mod fencing {}

#[doc = include_str!("guide/mistakes.md")]
pub mod mistakes {}

#[doc = include_str!("guide/jobs.md")]
pub mod jobs {}

#[doc = include_str!("guide/partitions.md")]
pub mod partitions {}

#[doc = include_str!("guide/errors.md")]
pub mod errors {}

#[doc = include_str!("guide/testing.md")]
pub mod testing {}

#[doc = include_str!("guide/migrating.md")]
pub mod migrating {}

#[doc = include_str!("guide/direct.md")]
pub mod direct {}

#[doc = include_str!("guide/connecting.md")]
pub mod connecting {}

#[doc = include_str!("guide/observability.md")]
pub mod observability {}

#[doc = include_str!("guide/keys.md")]
pub mod keys {}

// These paths were released, so links to them must lead on.

/// Moved to [Elections](crate::guide::elections#keep-your-state-after-an-outage).
pub mod outages {}

/// Moved to [Choosing a call](crate::guide::choosing), [Locks](crate::guide::locks) and [Errors](crate::guide::errors).
pub mod questions {}

/// Moved to [Migrating](crate::guide::migrating).
pub mod rolling_in {}

/// Moved to [Leases and TTL](crate::guide::leases#choosing-a-ttl).
pub mod ttl {}
