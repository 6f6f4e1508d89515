//! Records admin requests as timestamped decisions that cluster nodes can merge (last writer wins).
//!
//! A decision sets or clears the entries for one subject, regardless of their previous state. Nodes
//! that apply a subject's decisions in timestamp order therefore converge, and only the newest
//! decision per subject and method needs to be retained.

mod roles;

use crate::management::{FollowUp, MethodCall};
use crate::moderation::{Decision, Moderation, Reasons};

/// Methods whose decisions an earlier release stores and replicates without applying them.
const NEWER_METHODS: [&str; 4] = ["unbanevent", "unallowevent", "unallowkind", "undisallowkind"];

impl Moderation {
    /// Records an admin request that this node has executed. Returns `None` if it is read-only.
    pub fn record(&mut self, body: &[u8], now_ms: u64) -> Option<Decision> {
        let mut decision = MethodCall::parse(body).ok()?.keeping_reason(self).to_decision()?;
        // Timestamp it after the decisions it must override, even if another node's clock is ahead.
        let mut newest_ms = self.decisions_about(&decision.subject).pop().map(|it| it.at_ms);
        if decision.concerns_roles() {
            self.record_existing_roles();
            newest_ms = newest_ms.max(self.latest_role_decision_ms(&decision));
        }
        decision.at_ms = newest_ms.map_or(0, |at_ms| at_ms.saturating_add(1)).max(now_ms);
        self.insert_if_newer(&decision);
        if decision.concerns_roles() {
            self.compute_roles();
        }
        Some(decision)
    }

    /// Applies decisions from other nodes, in any order and idempotently. A returned follow-up may
    /// already have been overridden by a later decision.
    pub fn merge(&mut self, decisions: &[Decision]) -> Vec<FollowUp> {
        self.record_existing_roles();
        let mut follow_ups = Vec::new();
        for new in decisions {
            if self.insert_if_newer(new) {
                follow_ups.extend(self.replay_subject(&new.subject));
            }
        }
        self.compute_roles();
        follow_ups
    }

    /// Creates decisions for list entries that predate clustering. Also applies decisions that an
    /// earlier release stored but skipped because it did not know their method.
    pub fn record_existing(&mut self) {
        fn entries<K: ToString>(list: &Reasons<K>) -> Vec<(String, String)> {
            list.iter().map(|(key, reason)| (key.to_string(), reason.clone())).collect()
        }
        let kind = |kind: &u16| (kind.to_string(), String::new());
        let text = |text: &String| (String::new(), text.clone());
        for (method, entries) in [
            ("banpubkey", entries(&self.banned_pubkeys)),
            ("allowpubkey", entries(&self.allowed_pubkeys)),
            ("banevent", entries(&self.banned_events)),
            ("banevent", entries(&self.banned_event_addresses)),
            ("allowevent", entries(&self.allowed_events)),
            ("blockip", entries(&self.blocked_networks)),
            ("allowkind", self.allowed_kinds.iter().map(kind).collect()),
            ("disallowkind", self.disallowed_kinds.iter().map(kind).collect()),
            ("changerelayname", self.relay_name.iter().map(text).collect()),
            ("changerelaydescription", self.relay_description.iter().map(text).collect()),
            ("changerelayicon", self.relay_icon.iter().map(text).collect()),
        ] {
            for (subject, text) in entries {
                self.insert_if_newer(&Decision { subject, at_ms: 0, method: method.into(), text });
            }
        }
        self.apply_newer_methods();
        self.record_existing_roles();
        self.compute_roles();
    }

    /// After an upgrade, [`Self::merge`] would skip the decisions of [`NEWER_METHODS`], and bans of
    /// event addresses, as already known.
    fn apply_newer_methods(&mut self) {
        let mut subjects = Vec::new();
        for decision in &self.decisions {
            let bans_address = decision.method == "banevent" && decision.subject.contains(':');
            if bans_address || NEWER_METHODS.contains(&decision.method.as_str()) {
                subjects.push(decision.subject.clone());
            }
        }
        for subject in subjects {
            // The follow-ups are not needed: a starting relay enforces every ban.
            self.replay_subject(&subject);
        }
    }

    fn replay_subject(&mut self, subject: &str) -> Vec<FollowUp> {
        let mut follow_ups = Vec::new();
        for known in self.decisions_about(subject) {
            // Unknown methods, from a newer release, are replicated but not applied.
            if let Some(call) = MethodCall::from_decision(&known) {
                follow_ups.extend(call.run(self));
            }
        }
        follow_ups
    }

    /// All decisions about this subject, oldest first.
    fn decisions_about(&self, subject: &str) -> Vec<Decision> {
        let first = Decision { subject: subject.into(), ..Decision::default() };
        self.decisions.range(first..).take_while(|it| it.subject == subject).cloned().collect()
    }

    /// Returns false if an equal or newer decision with the same subject and method exists.
    fn insert_if_newer(&mut self, new: &Decision) -> bool {
        if let Some(old) =
            self.decisions_about(&new.subject).iter().find(|it| it.method == new.method)
        {
            if old >= new {
                return false;
            }
            self.decisions.remove(old);
        }
        self.decisions.insert(new.clone())
    }
}

#[cfg(test)]
mod tests {
    use rand::RngExt;
    use rand::seq::SliceRandom;
    use serde_json::json;
    use zeolite_testkit::{TestRng, for_seeds};

    use super::*;
    use crate::management::{METHODS, Method, Parameter, manage};

    /// Builds a valid request. `nth` (0 or 1) selects the value of its first parameter.
    fn request(method: &Method, nth: usize, reason: &str) -> Vec<u8> {
        let first = match method.scope.parameter() {
            Some(Parameter::Kind) => json!(nth),
            Some(Parameter::Range) => json!(["10.0.0.1", "10.0.0.1/32"][nth]),
            Some(Parameter::Text) => json!(["", "https://relay.example/icon.png"][nth]),
            Some(Parameter::RoleId | Parameter::Holder) => unreachable!("roles have own tests"),
            Some(Parameter::Key | Parameter::Id) | None => json!(format!("{nth:064}")),
        };
        json!({ "method": method.name, "params": [first, reason] }).to_string().into()
    }

    fn random_request(rng: &mut TestRng) -> Vec<u8> {
        let method = &METHODS[rng.random_range(0..METHODS.len())];
        let nth = rng.random_range(0..2);
        request(method, nth, &rng.random::<u8>().to_string())
    }

    /// Every method, and whether it is replicated to the other cluster nodes.
    const IS_REPLICATED: [(&str, bool); 29] = [
        ("supportedmethods", false),
        ("banpubkey", true),
        ("unbanpubkey", true),
        ("listbannedpubkeys", false),
        ("allowpubkey", true),
        ("unallowpubkey", true),
        ("listallowedpubkeys", false),
        ("listeventsneedingmoderation", false),
        ("allowevent", true),
        ("banevent", true),
        ("listbannedevents", false),
        ("unbanevent", true),
        ("unallowevent", true),
        ("listallowedevents", false),
        ("changerelayname", true),
        ("changerelaydescription", true),
        ("changerelayicon", true),
        ("allowkind", true),
        ("disallowkind", true),
        ("unallowkind", true),
        ("undisallowkind", true),
        ("listallowedkinds", false),
        ("listdisallowedkinds", false),
        ("blockip", true),
        ("unblockip", true),
        ("listblockedips", false),
        ("listtopauthors", false),
        ("listtopclients", false),
        ("listmembers", false),
    ];

    #[test]
    fn only_mutating_methods_are_replicated() {
        let names: Vec<_> = METHODS.iter().map(|method| method.name).collect();
        assert_eq!(names, IS_REPLICATED.map(|(name, _)| name));
        for (method, (name, is_replicated)) in METHODS.iter().zip(IS_REPLICATED) {
            let request = request(method, 1, "a reason");
            let mut here = Moderation::default();
            manage(&mut here, &request).unwrap();
            let decision = here.record(&request, 1);
            assert_eq!(decision.is_some(), is_replicated, "{name}");
            let mut there = Moderation::default();
            there.merge(decision.as_slice());
            assert_eq!(here, there, "{name}");
        }
    }

    #[test]
    fn request_without_a_reason_keeps_the_known_one_on_every_node() {
        for name in ["banpubkey", "allowpubkey", "banevent", "allowevent", "blockip"] {
            let method = METHODS.iter().find(|method| method.name == name).unwrap();
            let (mut here, mut there) = (Moderation::default(), Moderation::default());
            for (given, expected) in [("spam", "spam"), ("", "spam"), ("bot", "bot")] {
                let request = request(method, 1, given);
                manage(&mut here, &request).unwrap();
                let decision = here.record(&request, 1).unwrap();
                assert_eq!(decision.text, expected, "{name}");
                there.merge(&[decision]);
                assert_eq!(here, there, "{name}");
            }
        }
    }

    #[test]
    fn decision_of_an_unknown_method_is_kept_and_has_no_effect() {
        let decision = Decision { method: "banword".into(), ..Decision::default() };
        let mut state = Moderation::default();
        assert_eq!(state.merge(std::slice::from_ref(&decision)), []);
        assert!(state.decisions.contains(&decision));
    }

    #[test]
    fn kind_decisions_that_an_earlier_release_only_stored_are_applied() {
        let decision = |kind: u16, at_ms: u64, method: &str| json!({ "subject": kind.to_string(), "at_ms": at_ms, "method": method, "text": "" });
        let file = json!({
            "allowed_kinds": [1],
            "disallowed_kinds": [7],
            "decisions": [
                decision(1, 1, "allowkind"),
                decision(1, 2, "unallowkind"),
                decision(7, 1, "disallowkind"),
                decision(7, 2, "undisallowkind"),
            ],
        });
        let mut state = Moderation::from_json(&file.to_string()).unwrap();
        state.record_existing();
        assert!(state.allowed_kinds.is_empty() && state.disallowed_kinds.is_empty());
    }

    #[test]
    fn nodes_converge_despite_clock_skew_and_merge_order() {
        for_seeds(100, |rng| {
            let mut nodes = vec![Moderation::default(); 3];
            for node in &mut nodes {
                (0..10).for_each(|_| _ = manage(node, &random_request(rng)).unwrap());
                node.record_existing();
            }
            let pull = |nodes: &mut [Moderation], to: usize, from: usize, rng: &mut TestRng| {
                let mut decisions: Vec<_> = nodes[from].decisions.iter().cloned().collect();
                decisions.shuffle(rng);
                nodes[to].merge(&decisions);
            };
            for _ in 0..40 {
                let (at, order) = (rng.random_range(0..3), random_request(rng));
                manage(&mut nodes[at], &order).unwrap();
                nodes[at].record(&order, rng.random_range(1..20));
                if rng.random_bool(0.2) {
                    pull(&mut nodes, at, rng.random_range(0..3), rng);
                }
            }
            for (to, from) in [(0, 1), (0, 2), (1, 0), (2, 0)] {
                pull(&mut nodes, to, from, rng);
            }
            let saved = Moderation::from_json(&nodes[0].to_json()).unwrap();
            nodes.iter().for_each(|node| assert_eq!(*node, saved));
        });
    }
}
