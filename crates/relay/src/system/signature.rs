//! Decides which code verifies a signature.
//!
//! Events to be stored or delivered use the configured [`SignatureVerifier`]. The signatures that
//! grant access always use k256: authentication (NIP-42), join and leave requests (NIP-43), and admin
//! requests (NIP-98). They arrive one at a time, so batching gains nothing, and a wrong result would let
//! someone in.

use bip340_batch::{SignedMessage, Verifier};
use k256::schnorr::{Signature, VerifyingKey};
use zeolite_proto::Event;

use crate::config::SignatureVerifier;
use crate::limits::VERIFIER_KEYS_MAX;

/// Verifies events' signatures. Share one between threads.
pub struct EventVerifier {
    builtin: Verifier,
}

impl Default for EventVerifier {
    fn default() -> Self {
        Self { builtin: Verifier::new(VERIFIER_KEYS_MAX) }
    }
}

impl EventVerifier {
    /// Returns whether each signature is valid. Each call takes the setting, since a reload may change it.
    pub fn verify(&self, setting: SignatureVerifier, signed: &[SignedMessage]) -> Vec<bool> {
        match setting {
            SignatureVerifier::Builtin => self.builtin.verify_batch(signed),
            SignatureVerifier::K256 => signed.iter().map(verify_with_k256).collect(),
        }
    }
}

/// Whether the event's author has signed its id. The parser has already checked the id.
pub(crate) fn has_valid_signature(event: &Event) -> bool {
    let event = event.view();
    verify_with_k256(&(event.pubkey().0, event.id().0, event.sig().0))
}

fn verify_with_k256((key, id, signature): &SignedMessage) -> bool {
    let Ok(key) = VerifyingKey::from_slice(key) else { return false };
    let Ok(signature) = Signature::from_bytes(signature) else { return false };
    key.verify_raw(id, &signature).is_ok()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use zeolite_proto::EventParser;
    use zeolite_testkit::{Factory, canonical_id};

    use super::*;

    fn is_valid(event: &Value) -> bool {
        has_valid_signature(&EventParser::new().parse(&event.to_string()).expect("a valid id"))
    }

    #[test]
    fn only_the_authors_signature_of_this_event_is_valid() {
        let mut factory = Factory::new(1);
        let event = factory.login(0, "wss://relay.example", "challenge");
        assert!(is_valid(&event));

        let (r, s) = event["sig"].as_str().expect("a string").split_at(64);
        let (zero, overflow) = ("0".repeat(64), "f".repeat(64));
        for (case, signature) in [
            ("another key", factory.signature(1, &canonical_id(&event))),
            ("another event", factory.signature(0, &"1".repeat(64))),
            ("r is zero", format!("{zero}{s}")),
            ("s is zero", format!("{r}{zero}")),
            ("r exceeds the field", format!("{overflow}{s}")),
            ("s exceeds the group order", format!("{r}{overflow}")),
        ] {
            let mut forged = event.clone();
            forged["sig"] = json!(signature);
            assert!(!is_valid(&forged), "{case}");
        }
    }

    #[test]
    fn key_that_is_not_on_the_curve_is_rejected() {
        for key in ["0".repeat(64), "f".repeat(64), format!("{:064x}", 5)] {
            let mut event = Factory::new(1).login(0, "wss://relay.example", "challenge");
            event["pubkey"] = json!(key);
            event["id"] = json!(canonical_id(&event));
            assert!(!is_valid(&event), "{key}");
        }
    }
}
