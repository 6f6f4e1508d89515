//! Parses a request and its parameters, and converts it to and from a replicated decision.

use serde::Deserialize;
use serde_json::{Map, Value, json};
use zeolite_proto::{Address, EventId, PubKey};
use zeolite_settings::read::{self, ValueError};
use zeolite_settings::secrets::{SECRET_KEY, has_secret, hide_possible_secrets, hide_secrets};

use super::Parameter::{Holder, Id, Key, Kind, Range, RoleId, Text};
use super::Scope::{Local, Replicated};
use super::{FollowUp, Method, find_method};
use crate::limits::REASON_BYTES_MAX;
use crate::moderation::{Decision, Moderation, is_image_url};
use crate::network::Network;
use crate::roles::{holder_subject, role_subject, role_to_json};

/// A request with a known method. Extra parameters are ignored here; [`check_params`] rejects them.
pub(crate) struct MethodCall {
    pub(super) method: &'static Method,
    pub(super) values: Vec<Value>,
}

impl MethodCall {
    pub(crate) fn parse(body: &[u8]) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Request {
            method: String,
            #[serde(default)]
            params: Vec<Value>,
        }
        // Parse as a map first, because serde would also accept an array as a struct.
        let members: Result<Map<_, _>, _> = serde_json::from_slice(body);
        let request = members.and_then(|members| serde_json::from_value(members.into()));
        let Request { method, params } =
            request.map_err(|_| r#"expected {"method": .., "params": [..]}"#)?;
        // Reject a secret key, which the relay would publish. In a reason, it is only redacted.
        if params.first().and_then(Value::as_str).is_some_and(has_secret) {
            return Err(format!("parameter 1 is refused: {SECRET_KEY}"));
        }
        let Some(method) = find_method(&method) else {
            let name = truncate_reason(&hide_possible_secrets(&method));
            return Err(format!("unknown method {name:?}; supportedmethods lists the valid ones"));
        };
        Ok(Self { method, values: params })
    }

    /// Reconstructs the request behind a decision. Returns `None` if the method is unknown or not
    /// replicated, and for role methods, since roles are recomputed from all decisions.
    pub(crate) fn from_decision(decision: &Decision) -> Option<Self> {
        let method = find_method(&decision.method)?;
        let values = match method.scope {
            Local(_) | Replicated(RoleId | Holder) => return None,
            Replicated(Text) => vec![json!(decision.text)],
            Replicated(Key | Id | Kind | Range) => {
                vec![json!(decision.subject), json!(decision.text)]
            }
        };
        Some(Self { method, values })
    }

    /// Gives a request without a reason the reason that its entry already has.
    pub(crate) fn keeping_reason(mut self, state: &Moderation) -> Self {
        if let Some(reason) = self.known_reason(state).filter(|_| self.reason().is_empty()) {
            self.values.splice(1.., [json!(reason)]);
        }
        self
    }

    /// The reason of the entry that this request adds, if its list already has it.
    pub(super) fn known_reason<'a>(&self, state: &'a Moderation) -> Option<&'a String> {
        let (key, id) = (|| self.pubkey().ok(), || self.event().ok());
        match self.method.name {
            "banpubkey" => key().and_then(|key| state.banned_pubkeys.get(&key)),
            "allowpubkey" => key().and_then(|key| state.allowed_pubkeys.get(&key)),
            "banevent" => match self.address().ok()? {
                Some(address) => state.banned_event_addresses.get(&address),
                None => state.banned_events.get(&id()?),
            },
            "allowevent" => id().and_then(|id| state.allowed_events.get(&id)),
            "blockip" => self.network().ok().and_then(|range| state.blocked_networks.get(&range)),
            _ => None,
        }
    }

    pub(crate) fn run(&self, state: &mut Moderation) -> Result<FollowUp, String> {
        (self.method.run)(state, self)
    }

    /// Builds a decision with timestamp 0. `None` if the call is not replicated or is invalid.
    pub(crate) fn to_decision(&self) -> Option<Decision> {
        let (subject, text) = match self.method.scope {
            Local(_) => return None,
            Replicated(Key) => (self.pubkey().ok()?.to_string(), self.reason()),
            Replicated(Id) => match self.address().ok()? {
                Some(address) => (address.to_string(), self.reason()),
                None => (self.event().ok()?.to_string(), self.reason()),
            },
            Replicated(Range) => (self.network().ok()?.to_string(), self.reason()),
            Replicated(Kind) => (self.kind().ok()?.to_string(), String::new()),
            Replicated(Text) => (String::new(), self.text().ok()?),
            Replicated(RoleId) => {
                // `deleterole` ignores extra parameters, even invalid ones.
                let role = self.role().unwrap_or_default();
                (role_subject(&self.role_id(0).ok()?), role_to_json(&role))
            }
            Replicated(Holder) => {
                (holder_subject(&self.pubkey().ok()?, &self.role_id(1).ok()?), String::new())
            }
        };
        Some(Decision { subject, at_ms: 0, method: self.method.name.into(), text })
    }

    pub(super) fn first<T>(
        &self,
        expected: &str,
        read: impl Fn(&Value) -> Option<T>,
    ) -> Result<T, String> {
        let value = self.values.first().and_then(read);
        value.ok_or_else(|| format!("{}: parameter 1 must be {expected}", self.method.name))
    }

    /// Parses the first parameter, which must be a string, with `read`.
    fn read<T>(
        &self,
        expected: &str,
        read: fn(&str) -> Result<T, ValueError>,
    ) -> Result<T, String> {
        let text = self.first(expected, |value| Some(value.as_str()?.to_owned()))?;
        read(&text).map_err(|cause| {
            format!("{}: parameter 1 must be {expected}: {cause}", self.method.name)
        })
    }

    pub(super) fn pubkey(&self) -> Result<PubKey, String> {
        self.read("a public key in hex or as npub1...", read::pubkey)
    }

    pub(super) fn event(&self) -> Result<EventId, String> {
        self.read("an event id in hex or as note1... or nevent1...", read::event_id)
    }

    /// The first parameter, if it is an event address and the method takes one.
    pub(super) fn address(&self) -> Result<Option<Address>, String> {
        let name = self.method.name;
        let text = self.values.first().and_then(Value::as_str);
        let text = text.filter(|_| matches!(name, "banevent" | "unbanevent"));
        let address = text.and_then(read::event_address).transpose();
        address.map_err(|cause| {
            format!("{name}: parameter 1 must be an event id or naddr1...: {cause}")
        })
    }

    pub(super) fn kind(&self) -> Result<u16, String> {
        self.first("a kind, 0 to 65535", |value| match value {
            Value::String(text) => read::kind(text).ok().map(|kind| kind.0),
            value => value.as_u64()?.try_into().ok(),
        })
    }

    pub(super) fn network(&self) -> Result<Network, String> {
        self.read("an IP address, or a range such as 192.0.2.0/24", Network::read)
    }

    pub(super) fn text(&self) -> Result<String, String> {
        self.first("a string", |value| Some(value.as_str()?.to_owned()))
    }

    pub(super) fn image_url(&self) -> Result<String, String> {
        self.first("the URL of an image, such as https://relay.example/icon.png", |value| {
            value.as_str().filter(|url| url.is_empty() || is_image_url(url)).map(str::to_owned)
        })
    }

    /// The optional second parameter.
    pub(super) fn reason(&self) -> String {
        let reason = self.values.get(1).and_then(Value::as_str).unwrap_or_default();
        truncate_reason(&hide_secrets(reason))
    }
}

fn truncate_reason(text: &str) -> String {
    text[..text.floor_char_boundary(REASON_BYTES_MAX)].to_owned()
}
