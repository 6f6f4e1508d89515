//! The state that a mirror saves across restarts, so that it need not sync everything again.

pub(super) mod age_probes;
mod base64_text;
pub(super) mod coverage;
pub(super) mod digest;
pub(super) mod floods;
pub(super) mod position;
mod read_times;
pub(super) mod record;
pub(super) mod rejections;
