//! A harness that drives a session and renders its effects as strings, for table-driven tests.

use std::sync::Arc;

use serde_json::Value;
use zeolite_proto::{EventId, Kind, PrivateKinds, PubKey, Timestamp, Viewer};
use zeolite_session::{
    Challenge, Effect, Input, LoginTerms, Logins, NegKey, Session, SessionLimits, SubKey,
};

/// The time of every session under test.
pub(crate) const NOW: u64 = 1_700_000_000;

/// One input to the session under test.
pub(crate) enum Step {
    /// A text frame arrives.
    Text(String),
    /// A binary frame arrives.
    Binary(Vec<u8>),
    /// The relay has closed this subscription.
    SubEnded(u64),
    /// The relay has ended this reconciliation.
    NegEnded(u64),
    /// The relay has verified an AUTH signature: the public key, and whether it was valid.
    AuthChecked(String, bool),
}

/// The challenge of every session under test.
pub(crate) const CHALLENGE: &str = "0102030405060708090a0b0c0d0e0f10";

/// Authentication state for relay.example, where direct messages and gift wraps are private.
pub(crate) fn logins(is_required: bool) -> Logins {
    let own_urls = vec!["wss://relay.example".to_owned(), "ws://127.0.0.1:7447".to_owned()];
    let terms =
        LoginTerms { own_urls, required: is_required, keys_max: 2, ..LoginTerms::default() };
    let kinds = [Kind::DIRECT_MESSAGE, Kind::GIFT_WRAP, Kind::EPHEMERAL_GIFT_WRAP];
    let private_kinds = PrivateKinds::new(kinds, []);
    let challenge = Challenge([1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16]);
    Logins::new(Arc::new(terms), challenge, Arc::new(Viewer::anonymous(Arc::new(private_kinds))))
}

/// A text frame.
pub(crate) fn text(message: impl Into<String>) -> Step {
    Step::Text(message.into())
}

/// Wraps a session, and renders its effects as strings.
pub(crate) struct Harness(Session);

impl Harness {
    pub(crate) fn new(limits: SessionLimits) -> Self {
        Self(Session::new(Arc::new(limits), logins(false)))
    }

    /// A session that requires authentication.
    pub(crate) fn requiring_auth() -> Self {
        Self(Session::new(Arc::new(SessionLimits::default()), logins(true)))
    }

    /// Feeds one input to the session, and returns its effects.
    pub(crate) fn step(&mut self, step: &Step) -> Vec<String> {
        let input = match step {
            Step::Text(message) => Input::Text(message),
            Step::Binary(message) => Input::Binary(message),
            Step::SubEnded(key) => Input::SubEnded(SubKey(*key)),
            Step::NegEnded(key) => Input::NegEnded(NegKey(*key)),
            Step::AuthChecked(key, is_signed) => Input::LoginChecked {
                id: EventId([7; 32]),
                key: PubKey::from_hex(key).expect("a key"),
                is_signed: *is_signed,
            },
        };
        self.0.handle(Timestamp(NOW), input);
        std::iter::from_fn(|| self.0.poll()).map(|effect| describe(&effect)).collect()
    }

    pub(crate) fn session(&self) -> &Session {
        &self.0
    }
}

/// Runs `steps` on a new session, and asserts the full sequence of effects.
pub(crate) fn check(rule: &str, limits: &SessionLimits, steps: &[Step], expected: &[&str]) {
    let mut harness = Harness::new(limits.clone());
    let effects: Vec<_> = steps.iter().flat_map(|step| harness.step(step)).collect();
    assert_eq!(effects, expected, "{rule}");
}

/// Renders a reply as its JSON, and any other effect as a short description.
fn describe(effect: &Effect) -> String {
    match effect {
        Effect::Reply(json) | Effect::WrongLoginUrl { reply: json, .. } => {
            String::from_utf8(json.clone()).expect("replies are UTF-8")
        }
        Effect::Refuse { id, reason } => {
            let mut json = Vec::new();
            zeolite_proto::RelayMsg::Ok(id, Err(reason.clone())).encode(&mut json);
            String::from_utf8(json).expect("replies are UTF-8")
        }
        Effect::Demand(json) => format!("demand {}", String::from_utf8_lossy(json)),
        Effect::CheckLogin(event) => format!("check login {}", event.view().id()),
        Effect::LoggedIn(viewer) => format!("logged in with {}", viewer.logins().len()),
        Effect::Ingest(event) => format!("ingest {}", event.view().id()),
        Effect::Query { key, sub, filters } => {
            format!("query #{} {sub} of {}", key.0, filters.len())
        }
        Effect::Count { sub, filters } => format!("count {sub} of {}", filters.len()),
        Effect::Unsubscribe(key) => format!("unsubscribe #{}", key.0),
        Effect::Reconcile { key, sub, filter, message } => {
            let limit = filter.limit.map_or_else(String::new, |limit| format!(" limit {limit}"));
            format!("reconcile #{} {sub}{limit} {message:02x?}", key.0)
        }
        Effect::ReconcileMore { key, message } => format!("more #{} {message:02x?}", key.0),
        Effect::ReconcileEnd(key) => format!("end #{}", key.0),
        Effect::Close { code, reason } => format!("close {code} {reason}"),
    }
}

/// Serialises `event` with one field's value replaced by raw JSON. An empty string omits the field.
pub(crate) fn with_raw_field(event: &Value, field: &str, raw_json: &str) -> String {
    let fields = event.as_object().expect("an event is an object");
    let pairs: Vec<_> = fields
        .iter()
        .map(|(name, value)| {
            (name, if name == field { raw_json.into() } else { value.to_string() })
        })
        .filter(|(_, value)| !value.is_empty())
        .map(|(name, value)| format!("\"{name}\":{value}"))
        .collect();
    format!("{{{}}}", pairs.join(","))
}
