//! The collector's persistent state: each relay's connection failures and pubkey batches. Losing it
//! costs extra connections and comparisons, but no events.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::filter_builder::Batches;
use crate::net::digest;

/// The file format version. Files with any other version are ignored.
const VERSION: u32 = 1;

const MINUTE_S: u64 = 60;
const DAY_S: u64 = 24 * 3600;

/// The maximum backoff for an unreachable relay.
pub(super) const BACKOFF_MAX_S: u64 = 4 * DAY_S;

const REDIRECT_TTL_S: u64 = DAY_S;

/// How long a relay's state is retained after it disappears from all lists.
const UNUSED_RELAY_TTL_S: u64 = 14 * DAY_S;

/// How long a former relay is left alone after it was read. The sync state expires as often.
const FORMER_RELAY_PAUSE_S: u64 = 7 * DAY_S;

/// Why connecting to a relay failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum FailureKind {
    Dead,
    /// The relay denies access to this client.
    Denied,
    Moved(String),
    /// The relay has a private IP address. Cleared on restart, since the next run may allow that.
    Forbidden,
}

/// A relay's consecutive connection failures. Times are Unix seconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Failure {
    pub fault: FailureKind,
    pub reason: String,
    pub count: u32,
    pub since: u64,
    pub retry_at: u64,
}

/// Exponential backoff for a relay found in a list: 1, 4, 16 minutes and so on.
pub(super) fn listed_backoff_s(count: u32) -> u64 {
    (MINUTE_S << (2 * count.saturating_sub(1).min(10))).min(BACKOFF_MAX_S)
}

/// Backoff for a configured upstream, or a configured person's write relay. It doubles up to a
/// minute, and is at least an eighth of the outage so far.
fn configured_backoff_s(count: u32, outage_s: u64) -> u64 {
    (1 << count.min(6)).min(MINUTE_S).max(outage_s / 8).min(BACKOFF_MAX_S)
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SavedRelayState {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<Failure>,
    pub batches: Batches,
    /// The last day on which the relay was in the plan, in days since the Unix epoch.
    pub planned_on: u64,
}

impl SavedRelayState {
    /// Records a connection failure. The backoff stays short while we appear to be offline.
    pub(super) fn record_failure(
        &mut self,
        fault: FailureKind,
        reason: String,
        call: BackoffInputs,
    ) {
        let BackoffInputs { now, is_configured, is_online, jitter } = call;
        let now = now.as_secs();
        let earlier = self.failure.take().filter(|failure| failure.since <= now);
        let count =
            earlier.as_ref().map_or(1, |it| it.count + u32::from(is_online || is_configured));
        let since = earlier.filter(|_| is_online).map_or(now, |failure| failure.since);
        let wait_s = match fault {
            _ if is_configured => configured_backoff_s(count, now - since),
            FailureKind::Moved(_) => REDIRECT_TTL_S,
            _ => listed_backoff_s(count),
        };
        let retry_at = now + wait_s + (wait_s as f64 * jitter / 4.0) as u64;
        self.failure = Some(Failure { fault, reason, count, since, retry_at });
    }
}

/// Inputs to the backoff calculation. `jitter` ranges from 0 to 1.
#[derive(Clone, Copy, Debug)]
pub(super) struct BackoffInputs {
    pub now: Duration,
    pub is_configured: bool,
    pub is_online: bool,
    pub jitter: f64,
}

/// The contents of the collector's state file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CollectorState {
    version: u32,
    /// Keyed by a hash of the URL, because the URL may contain a secret.
    relays: BTreeMap<String, SavedRelayState>,
    /// When each person's former relays were last read in full, by a hash of the relay and the person.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub former_read_at: BTreeMap<u64, u64>,
    /// The store's revision during those reads.
    #[serde(default)]
    store_revision: String,
    /// When the last search for the removals of context ended, in Unix seconds.
    #[serde(default)]
    pub context_checked_at: u64,
}

impl Default for CollectorState {
    fn default() -> Self {
        Self {
            version: VERSION,
            relays: BTreeMap::new(),
            former_read_at: BTreeMap::new(),
            store_revision: String::new(),
            context_checked_at: 0,
        }
    }
}

impl CollectorState {
    /// Returns `None` if the file is corrupt or has another format version.
    pub(super) fn read(json: &[u8], now: Duration) -> Option<Self> {
        let mut saved_state =
            serde_json::from_slice::<Self>(json).ok().filter(|it| it.version == VERSION)?;
        for relay in saved_state.relays.values_mut() {
            // A retry time far beyond the maximum backoff was written with a wrong clock.
            relay.failure.take_if(|failure| {
                failure.fault == FailureKind::Forbidden
                    || failure.retry_at > now.as_secs() + 2 * BACKOFF_MAX_S
            });
        }
        Some(saved_state)
    }

    /// Clears all backoffs and completed former relays, so that every relay is contacted again.
    pub(super) fn reset_relay_history(&mut self) {
        self.former_read_at.clear();
        self.context_checked_at = 0;
        self.relays.values_mut().for_each(|relay| relay.failure = None);
    }

    /// Forgets the reads of former relays that are a week old. Returns whether there were any.
    pub(super) fn expire_former_reads(&mut self, now: Duration) -> bool {
        let before = self.former_read_at.len();
        self.former_read_at.retain(|_, time| time.abs_diff(now.as_secs()) < FORMER_RELAY_PAUSE_S);
        self.former_read_at.len() < before
    }

    /// Forgets all reads of former relays if the revision is new. Returns whether it is.
    pub(super) fn set_store_revision(&mut self, revision: String) -> bool {
        let is_new = revision != self.store_revision;
        if is_new {
            self.store_revision = revision;
            self.former_read_at.clear();
        }
        is_new
    }

    pub(super) fn get(&self, url: &str) -> Option<&SavedRelayState> {
        self.relays.get(&digest(url))
    }

    /// Removes and returns a relay's state, which its `Upstream` owns while it is in the plan.
    pub(super) fn take(&mut self, url: &str) -> SavedRelayState {
        self.relays.remove(&digest(url)).unwrap_or_default()
    }

    pub(super) fn put(&mut self, url: &str, saved_state: SavedRelayState, now: Duration) {
        self.relays.insert(
            digest(url),
            SavedRelayState { planned_on: now.as_secs() / DAY_S, ..saved_state },
        );
    }

    pub(super) fn forget_unused(&mut self, now: Duration) {
        self.relays
            .retain(|_, relay| relay.planned_on * DAY_S + UNUSED_RELAY_TTL_S > now.as_secs());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The successive backoffs, in seconds, of a relay that fails every connection attempt.
    fn backoffs(is_configured: bool, is_online: bool) -> Vec<u64> {
        let mut saved_state = SavedRelayState::default();
        let mut now = Duration::from_secs(1_800_000_000);
        let wait = |_| {
            saved_state.record_failure(
                FailureKind::Dead,
                String::new(),
                BackoffInputs { now, is_configured, is_online, jitter: 0.0 },
            );
            let retry_at =
                Duration::from_secs(saved_state.failure.as_ref().expect("a failure").retry_at);
            (retry_at - std::mem::replace(&mut now, retry_at)).as_secs()
        };
        (0..120).map(wait).collect()
    }

    #[test]
    fn backoff_grows_to_days_unless_offline() {
        assert_eq!(backoffs(false, true)[..4], [60, 240, 960, 3840]);
        assert_eq!(backoffs(true, true)[..7], [2, 4, 8, 16, 32, 60, 60]);
        for is_configured in [false, true] {
            assert_eq!(backoffs(is_configured, true).last(), Some(&BACKOFF_MAX_S));
            assert_eq!(backoffs(is_configured, false).last(), Some(&MINUTE_S));
        }
    }

    #[test]
    fn file_of_version_1_is_read() {
        let json = br#"{"version":1,"relays":{"KEY":{"failure":{"fault":{"Moved":"wss://b.example"},
            "reason":"301","count":2,"since":5,"retry_at":9},"batches":[["Events",[7]],["Versions",[7]]],"planned_on":0}}}"#;
        let json = String::from_utf8_lossy(json).replace("KEY", &digest("wss://a.example"));
        let saved_state = CollectorState::read(json.as_bytes(), Duration::ZERO).expect("notes");
        let relay = saved_state.get("wss://a.example").expect("the relay");
        assert_eq!(relay.failure.as_ref().map(|failure| failure.retry_at), Some(9));
        assert_ne!(relay.batches, Batches::default());
        assert_eq!(CollectorState::read(&json.as_bytes()[..40], Duration::ZERO), None);
    }
}
