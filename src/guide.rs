//! The guide: one page for each question that users ask. The [crate documentation](crate#the-guide) lists them.
//!
//! Every block of Rust on these pages is compiled with the tests, and most run. The repository has more pages in `docs/`,
//! for example on scaling and on the architecture.

#[doc = include_str!("guide/choosing.md")]
pub mod choosing {}

#[doc = include_str!("guide/elections.md")]
pub mod elections {}

#[doc = include_str!("guide/connecting.md")]
pub mod connecting {}

#[doc = include_str!("guide/leases.md")]
pub mod leases {}

#[doc = include_str!("guide/mistakes.md")]
pub mod mistakes {}

#[doc = include_str!("guide/fencing.md")]
pub mod fencing {}

#[doc = include_str!("guide/errors.md")]
pub mod errors {}

#[doc = include_str!("guide/outages.md")]
pub mod outages {}

#[doc = include_str!("guide/jobs.md")]
pub mod jobs {}

#[doc = include_str!("guide/partitions.md")]
pub mod partitions {}

#[doc = include_str!("guide/direct.md")]
pub mod direct {}

#[doc = include_str!("guide/ttl.md")]
pub mod ttl {}

#[doc = include_str!("guide/migrating.md")]
pub mod migrating {}

#[doc = include_str!("guide/rolling_in.md")]
pub mod rolling_in {}

#[doc = include_str!("guide/questions.md")]
pub mod questions {}

#[doc = include_str!("guide/observability.md")]
pub mod observability {}

#[doc = include_str!("guide/testing.md")]
pub mod testing {}

#[doc = include_str!("guide/keys.md")]
pub mod keys {}
