//! What a mirror reports: progress, findings and the final verdict.

pub(super) mod cause;
pub(super) mod collection;
mod continuation;
pub(super) mod evidence;
pub(super) mod facts;
mod messages;
pub(super) mod progress;
pub(super) mod verdict;
mod wire;
