//! When to move: what a member leaves unanswered or answers late, the search for a better one, and the decision.

pub(super) mod decision;
pub(super) mod dial;
pub(super) mod followers;
pub(super) mod health;
pub(super) mod health_check;
pub(super) mod search;
pub(super) mod slowness;
pub(super) mod unanswered;
