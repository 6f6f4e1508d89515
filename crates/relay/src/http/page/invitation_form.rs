//! The options of the admin UI's form for creating an invitation.

use std::collections::BTreeSet;

use super::format_duration;
use crate::config::Config;

/// An hour, a day, a week and a month.
const LIFETIMES_S: [u64; 4] = [3_600, 86_400, 7 * 86_400, 30 * 86_400];

pub(super) struct Lifetime {
    /// Empty for a code that never expires.
    pub(super) seconds: String,
    pub(super) text: String,
    pub(super) is_default: bool,
}

pub(super) fn lifetimes(config: &Config) -> Vec<Lifetime> {
    let default_s = config.invites.age_s_max;
    let limited: BTreeSet<u64> = LIFETIMES_S.into_iter().chain(default_s).collect();
    let lifetimes = limited.into_iter().map(Some).chain([None]).map(|seconds| Lifetime {
        seconds: seconds.map(|seconds| seconds.to_string()).unwrap_or_default(),
        text: seconds.map_or_else(|| "Any time".to_owned(), format_duration),
        is_default: seconds == default_s,
    });
    lifetimes.collect()
}
