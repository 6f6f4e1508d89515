//! The decisions of administrators (NIP-86): lists of banned and allowed authors, events, kinds and
//! addresses.

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::str::FromStr;

use serde::de::{Error, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use zeolite_proto::{EventId, PubKey};

use crate::decisions::Decision;
use crate::network::Network;

/// Entries of a list, each with the reason that was given, or an empty text.
pub(crate) type Reasons<K> = BTreeMap<K, String>;

/// The decisions of administrators. Their JSON is kept in a file; an unknown member is an error, so
/// that a file of a later version does not lose what this one does not know.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Moderation {
    #[serde(with = "entries")]
    pub banned_pubkeys: Reasons<PubKey>,
    #[serde(with = "entries")]
    pub(crate) allowed_pubkeys: Reasons<PubKey>,
    #[serde(with = "entries")]
    pub banned_events: Reasons<EventId>,
    /// Reported events that may stay, so that they are not listed again.
    #[serde(with = "entries")]
    pub(crate) allowed_events: Reasons<EventId>,
    pub allowed_kinds: BTreeSet<u16>,
    pub disallowed_kinds: BTreeSet<u16>,
    #[serde(with = "entries")]
    pub(crate) blocked_networks: Reasons<Network>,
    /// Earlier versions kept roles (NIP-43).
    #[serde(skip_serializing)]
    roles: IgnoredAny,
    #[serde(skip_serializing)]
    members: IgnoredAny,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub relay_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub relay_description: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub relay_icon: Option<String>,
    /// In a cluster: the orders that led to all of the above.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub decisions: BTreeSet<Decision>,
}

impl Moderation {
    /// Whether an administrator banned or allowed this event.
    pub fn is_event_settled(&self, id: &EventId) -> bool {
        self.banned_events.contains_key(id) || self.allowed_events.contains_key(id)
    }

    pub fn is_address_blocked(&self, address: IpAddr) -> bool {
        self.blocked_networks.keys().any(|range| range.contains(address))
    }

    pub fn to_json(&self) -> String {
        serde_json::to_string_pretty(self).expect("all keys are strings")
    }

    pub fn from_json(json: &str) -> Result<Self, serde_json::Error> {
        // Through a map, since serde would read a list as the members in their order.
        let members: Map<String, Value> = serde_json::from_str(json)?;
        serde_json::from_value(members.into())
    }
}

/// A list in the file: `[{"what": <key, event id or address range>, "reason": ".."}, ..]`.
mod entries {
    use super::{Display, Error, FromStr, Reasons};
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    #[derive(Serialize, Deserialize)]
    struct Entry {
        what: String,
        #[serde(default, skip_serializing_if = "String::is_empty")]
        reason: String,
    }

    pub(super) fn serialize<K, S>(list: &Reasons<K>, out: S) -> Result<S::Ok, S::Error>
    where
        K: Display,
        S: Serializer,
    {
        out.collect_seq(
            list.iter().map(|(key, why)| Entry { what: key.to_string(), reason: why.clone() }),
        )
    }

    pub(super) fn deserialize<'de, K, D>(from: D) -> Result<Reasons<K>, D::Error>
    where
        K: Ord + FromStr<Err: Display>,
        D: Deserializer<'de>,
    {
        let entries: Vec<Entry> = Deserialize::deserialize(from)?;
        let read = |Entry { what, reason }| match what.parse() {
            Ok(key) => Ok((key, reason)),
            Err(error) => Err(D::Error::custom(format!("{what:?}: {error}"))),
        };
        entries.into_iter().map(read).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_gives_back_what_was_decided() {
        let key = |byte: u8| PubKey([byte; 32]);
        let id = |byte: u8| EventId([byte; 32]);
        let state = Moderation {
            banned_pubkeys: [(key(1), "spam \"quoted\"\n".into()), (key(2), String::new())].into(),
            allowed_pubkeys: [(key(3), "friend".into())].into(),
            banned_events: [(id(4), String::new())].into(),
            allowed_events: [(id(5), "fine".into())].into(),
            allowed_kinds: [30_023].into(),
            disallowed_kinds: [7, 9735].into(),
            blocked_networks: [("192.0.2.0/24".parse().expect("a range"), "flood".into())].into(),
            relay_name: Some("näme".into()),
            relay_icon: Some(String::new()),
            ..Moderation::default()
        };
        assert_eq!(Moderation::from_json(&state.to_json()).expect("its own form"), state);
        assert_eq!(Moderation::from_json("{}").expect("empty"), Moderation::default());
    }

    /// The form of the file, with the roles of earlier versions, which are ignored.
    #[test]
    fn files_of_earlier_versions_are_read() {
        let key = "ab".repeat(32);
        let json = format!(
            r#"{{"banned_pubkeys":[{{"what":"{key}"}}],"allowed_kinds":[7],"relay_name":"a",
                "blocked_networks":[{{"what":"192.0.2.1","reason":"flood"}}],
                "roles":{{"mod":{{"label":""}}}},"members":{{"ab":["mod"]}}}}"#
        );
        let state = Moderation::from_json(&json).expect("an older file");
        assert!(state.banned_pubkeys.contains_key(&key.parse().expect("a key")));
        assert_eq!(state.allowed_kinds, [7].into());
        assert!(state.is_address_blocked("192.0.2.1".parse().expect("an address")));
        assert_eq!(state.relay_name.as_deref(), Some("a"));
    }

    /// A file that was edited wrongly, or written by a later version, is not read in part.
    #[test]
    fn damaged_files_are_refused() {
        for json in [
            "",
            "[]",
            r#"{"banned_pubkeys":[{"what":"abc"}]}"#,
            r#"{"blocked_networks":[{"what":"192.0.2.1/24"}]}"#,
            r#"{"allowed_kinds":[70000]}"#,
            r#"{"banned_words":[]}"#,
        ] {
            assert!(Moderation::from_json(json).is_err(), "{json}");
        }
    }
}
