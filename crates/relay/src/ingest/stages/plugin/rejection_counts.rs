//! What write policy plugins have rejected since startup, for `status`.

use std::cmp::Reverse;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use zeolite_plugin::PluginVerdict;
use zeolite_proto::{EventId, Outcome};

use crate::limits::PLUGIN_REASONS_MAX;

const OTHER_REASONS: &str = "other reasons";

/// Counts the events from one source that a plugin has rejected for one reason.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct PolicyRefusal {
    /// The name of the mirror that fetched the events, or `None` for clients.
    pub mirror: Option<String>,
    /// The plugin's reason, verbatim. It may contain untrusted text.
    pub reason: String,
    /// The number of rejected events.
    pub events: u64,
    /// The id of the most recently rejected event, in hex.
    pub last_id: String,
}

#[derive(Default)]
pub(crate) struct PolicyRefusals(Mutex<Vec<PolicyRefusal>>);

impl PolicyRefusals {
    /// Records a rejection and returns its outcome. Returns `None` if the verdict accepts the event.
    pub(super) fn count(
        &self,
        mirror: Option<&str>,
        id: EventId,
        verdict: PluginVerdict,
    ) -> Option<Outcome> {
        let (mut reason, outcome) = match verdict {
            PluginVerdict::Accept => return None,
            PluginVerdict::Reject(reason) => (reason.to_string(), Outcome::Blocked(reason)),
            PluginVerdict::ShadowReject => ("shadowReject".to_owned(), Outcome::ShadowBlocked),
        };
        let mut all = self.0.lock();
        let is_of_source = |known: &PolicyRefusal| known.mirror.as_deref() == mirror;
        let position = |reason: &str| {
            all.iter().position(|known| is_of_source(known) && known.reason == reason)
        };
        let reasons = all.iter().filter(|known| is_of_source(known)).count();
        if reasons >= PLUGIN_REASONS_MAX && position(&reason).is_none() {
            reason = OTHER_REASONS.to_owned();
        }
        let at = position(&reason).unwrap_or(all.len());
        if at == all.len() {
            let mirror = mirror.map(str::to_owned);
            all.push(PolicyRefusal { mirror, reason, ..PolicyRefusal::default() });
        }
        all[at].events += 1;
        all[at].last_id = id.to_string();
        Some(outcome)
    }

    /// All rejection counts, most frequent first.
    pub(crate) fn list(&self) -> Vec<PolicyRefusal> {
        let mut all = self.0.lock().clone();
        all.sort_by_key(|refusal| Reverse(refusal.events));
        all
    }
}

#[cfg(test)]
mod tests {
    use zeolite_proto::Reason;

    use super::*;

    #[test]
    fn excess_rejection_reasons_are_merged_per_source() {
        let refusals = PolicyRefusals::default();
        let id = EventId([0; 32]);
        for number in 0..100 {
            refusals.count(None, id, PluginVerdict::Reject(Reason::blocked(number.to_string())));
        }
        refusals.count(Some("m"), id, PluginVerdict::ShadowReject);
        let all = refusals.list();
        assert_eq!(all.len(), PLUGIN_REASONS_MAX + 2);
        assert_eq!(all[0].reason, OTHER_REASONS);
        assert_eq!(all.iter().map(|refusal| refusal.events).sum::<u64>(), 101);
        assert_eq!(all[all.len() - 1].reason, "shadowReject");
    }
}
