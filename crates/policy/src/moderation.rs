//! The decisions of administrators (NIP-86): lists of banned and allowed authors, events, kinds and
//! addresses.

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::str::FromStr;

use serde::de::Error;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use zeolite_proto::{Address, EventId, EventRef, Kind, PubKey};

use crate::guests::Guests;
use crate::network::Network;
use crate::roles::{ROLE_FIELDS, Roles};

/// Maps each list entry to the administrator's reason, which may be empty.
pub(crate) type Reasons<K> = BTreeMap<K, String>;

/// The file format version. A missing `version` field means 1. We don't write the field, because
/// earlier releases reject unknown fields and operators must be able to downgrade.
const VERSION: u64 = 1;

/// Fields within this edit distance of a known one are rejected, as a typo would silently lift
/// bans.
const TYPO_EDITS_MAX: usize = 2;

const KNOWN_FIELDS: [&str; 12] = [
    "banned_pubkeys",
    "allowed_pubkeys",
    "banned_events",
    "banned_event_addresses",
    "allowed_events",
    "allowed_kinds",
    "disallowed_kinds",
    "blocked_networks",
    "relay_name",
    "relay_description",
    "relay_icon",
    "decisions",
];

/// Bans, allowlists and other admin state. Persisted as a JSON file, preserving unknown fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Moderation {
    #[serde(with = "entries")]
    pub banned_pubkeys: Reasons<PubKey>,
    #[serde(with = "entries")]
    pub(crate) allowed_pubkeys: Reasons<PubKey>,
    #[serde(with = "entries")]
    pub banned_events: Reasons<EventId>,
    /// Replaceable and addressable events of which every version is banned.
    #[serde(with = "entries", skip_serializing_if = "BTreeMap::is_empty")]
    pub banned_event_addresses: Reasons<Address>,
    /// Reported events that an administrator has approved, which hides them from the report list.
    #[serde(with = "entries")]
    pub(crate) allowed_events: Reasons<EventId>,
    pub allowed_kinds: BTreeSet<u16>,
    pub disallowed_kinds: BTreeSet<u16>,
    #[serde(with = "entries")]
    pub(crate) blocked_networks: Reasons<Network>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub relay_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub relay_description: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub relay_icon: Option<String>,
    /// In a cluster, the replicated admin requests from which the other fields are derived.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub decisions: BTreeSet<Decision>,
    /// Parsed from `extra_fields`, and written back there after each change.
    #[serde(skip)]
    roles: Roles,
    #[serde(skip)]
    has_unreadable_roles: bool,
    /// Invited members are persisted in a separate file.
    #[serde(skip)]
    pub(crate) guests: Guests,
    /// The file's remaining JSON fields: the roles, and any that this release doesn't know.
    #[serde(flatten)]
    extra_fields: Map<String, Value>,
    /// Unknown JSON fields of list entries, keyed by the list's name and the entry's `what`.
    #[serde(skip)]
    extra_entry_fields: BTreeMap<(String, String), Map<String, Value>>,
}

impl Moderation {
    /// Whether a ban covers the event. A banned author may still request to vanish.
    pub fn bans(&self, event: EventRef<'_>) -> bool {
        self.is_event_banned(event)
            || self.is_repost_of_banned(event)
            || (event.kind() != Kind::VANISH && self.banned_pubkeys.contains_key(&event.pubkey()))
    }

    /// Whether a ban was lifted since `before`, or a kind was allowed.
    pub fn allows_more_than(&self, before: &Self) -> bool {
        fn has_extra_keys<K: Ord>(list: &Reasons<K>, other: &Reasons<K>) -> bool {
            list.keys().any(|key| !other.contains_key(key))
        }
        has_extra_keys(&before.banned_pubkeys, &self.banned_pubkeys)
            || has_extra_keys(&before.banned_events, &self.banned_events)
            || has_extra_keys(&before.banned_event_addresses, &self.banned_event_addresses)
            || !before.disallowed_kinds.is_subset(&self.disallowed_kinds)
            || !self.allowed_kinds.is_subset(&before.allowed_kinds)
    }

    /// Whether any key, event or event address is banned.
    pub fn has_bans(&self) -> bool {
        !self.banned_pubkeys.is_empty()
            || !self.banned_events.is_empty()
            || !self.banned_event_addresses.is_empty()
    }

    /// Whether `banevent` covers this event, by its id or its address.
    pub fn is_event_banned(&self, event: EventRef<'_>) -> bool {
        let addresses = &self.banned_event_addresses;
        self.banned_events.contains_key(&event.id())
            || (!addresses.is_empty()
                && event.address().is_some_and(|it| addresses.contains_key(&it)))
    }

    /// Whether an administrator banned or allowed this event.
    pub fn is_event_settled(&self, id: &EventId) -> bool {
        self.banned_events.contains_key(id) || self.allowed_events.contains_key(id)
    }

    /// Whether this event is on the list that `allowevent` adds to.
    pub fn is_event_allowed(&self, id: &EventId) -> bool {
        self.allowed_events.contains_key(id)
    }

    /// Whether `allowpubkey` has made this key a member.
    pub fn is_allowed(&self, key: &PubKey) -> bool {
        self.allowed_pubkeys.contains_key(key)
    }

    pub fn allowed_pubkeys(&self) -> impl Iterator<Item = PubKey> {
        self.allowed_pubkeys.keys().copied()
    }

    pub fn blocked_networks(&self) -> impl Iterator<Item = Network> {
        self.blocked_networks.keys().copied()
    }

    pub fn is_address_blocked(&self, address: IpAddr) -> bool {
        // An IPv4 address is in 66 ranges, and this runs for every connection.
        !self.blocked_networks.is_empty()
            && Network::all_containing(address).any(|it| self.blocked_networks.contains_key(&it))
    }

    /// The icon that an administrator has set, unless it could run a script.
    pub fn safe_relay_icon(&self) -> Option<&str> {
        self.relay_icon.as_deref().filter(|url| is_image_url(url))
    }

    pub fn roles(&self) -> &Roles {
        &self.roles
    }

    /// The invited members, which are shared between clones of `self`.
    pub fn guests(&self) -> &Guests {
        &self.guests
    }

    pub(crate) fn change_roles(
        &mut self,
        change: impl FnOnce(&mut Roles) -> Result<(), String>,
    ) -> Result<(), String> {
        if self.has_unreadable_roles {
            return Err("\"roles\" or \"members\" in moderation.json cannot be read; repair or \
                        remove them, and reload the relay"
                .to_owned());
        }
        let before = self.roles.clone();
        change(&mut self.roles)?;
        if self.roles != before {
            self.roles.write(&mut self.extra_fields);
        }
        Ok(())
    }

    /// The names of the JSON fields that are preserved in the file but have no effect.
    pub fn unused_members(&self) -> impl Iterator<Item = &str> {
        let is_used = |name: &str| {
            name == "version" || (ROLE_FIELDS.contains(&name) && !self.has_unreadable_roles)
        };
        self.extra_fields.keys().map(String::as_str).filter(move |name| !is_used(name))
    }

    pub fn to_json(&self) -> String {
        if self.extra_entry_fields.is_empty() {
            return serde_json::to_string_pretty(self).expect("all keys are strings");
        }
        let mut file = serde_json::to_value(self).expect("all keys are strings");
        for list in KNOWN_FIELDS {
            let entries = file.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten();
            for entry in entries.filter_map(Value::as_object_mut) {
                let Some(Value::String(what)) = entry.get("what") else { continue };
                let fields = self.extra_entry_fields.get(&(list.to_owned(), what.clone()));
                entry.extend(fields.cloned().unwrap_or_default());
            }
        }
        format!("{file:#}")
    }

    pub fn from_json(json: &str) -> Result<Self, serde_json::Error> {
        // Parse as a map first, because serde would also accept an array as a struct.
        Self::from_fields(serde_json::from_str(json)?)
    }

    pub fn from_fields(fields: Map<String, Value>) -> Result<Self, serde_json::Error> {
        check_fields(&fields).map_err(serde_json::Error::custom)?;
        let extra_entry_fields = entries::extra_fields(&fields);
        let roles = Roles::read(&fields);
        Ok(Self {
            extra_entry_fields,
            has_unreadable_roles: roles.is_none(),
            roles: roles.unwrap_or_default(),
            ..serde_json::from_value(fields.into())?
        })
    }
}

/// A replicated admin request. Decisions are applied in the derived sort order, so the field order
/// matters. On equal timestamps, the method name sorts a ban after an allow.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Decision {
    /// A normalised key, id, kind or IP range. Empty for the relay's name, description and icon.
    pub(crate) subject: String,
    /// Unix time in milliseconds, or 0 for an entry that predates clustering.
    pub(crate) at_ms: u64,
    pub(crate) method: String,
    /// The administrator's reason, or the new value to set.
    pub(crate) text: String,
}

/// Whether the URL is safe to show as an image: HTTP(S), or a `data:` image other than SVG.
pub(crate) fn is_image_url(url: &str) -> bool {
    let url = url.to_ascii_lowercase();
    let is_bitmap = url.starts_with("data:image/") && !url.starts_with("data:image/svg");
    url.starts_with("https://") || url.starts_with("http://") || is_bitmap
}

fn check_fields(fields: &Map<String, Value>) -> Result<(), String> {
    if let Some(version) = fields.get("version").filter(|version| **version != VERSION) {
        return Err(format!(
            "it has version {version} and this program reads version {VERSION}: use the program that \
             wrote it"
        ));
    }
    for name in fields.keys().filter(|name| !KNOWN_FIELDS.contains(&name.as_str())) {
        let edits = |known: &&str| strsim::damerau_levenshtein(&name.to_lowercase(), known);
        let nearest = KNOWN_FIELDS.into_iter().min_by_key(edits);
        if let Some(meant) = nearest.filter(|known| edits(known) <= TYPO_EDITS_MAX) {
            return Err(format!("unknown field {name:?}; did you mean {meant:?}?"));
        }
    }
    Ok(())
}

/// A list in the file: `[{"what": <key, event id or address range>, "reason": ".."}, ..]`.
mod entries {
    use super::{BTreeMap, Display, Error, FromStr, KNOWN_FIELDS, Map, Reasons, Value};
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

    /// Collects the fields other than `what` and `reason` from each entry, by list name and `what`.
    pub(super) fn extra_fields(
        file: &Map<String, Value>,
    ) -> BTreeMap<(String, String), Map<String, Value>> {
        let mut found = BTreeMap::new();
        for list in KNOWN_FIELDS {
            for entry in file.get(list).and_then(Value::as_array).into_iter().flatten() {
                let fields = entry.as_object().into_iter().flatten();
                let extra = fields.filter(|(name, _)| !matches!(name.as_str(), "what" | "reason"));
                let extra: Map<_, _> = extra.map(|(name, it)| (name.clone(), it.clone())).collect();
                if let Some(what) = entry["what"].as_str().filter(|_| !extra.is_empty()) {
                    found.insert((list.to_owned(), what.to_owned()), extra);
                }
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moderation_state_round_trips_through_json() {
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

    #[test]
    fn unknown_fields_are_preserved_on_save() {
        let key = "ab".repeat(32);
        let file = serde_json::json!({
            "version": 1,
            "roles": {"mod": {"label": "Moderator"}},
            "members": {&key: ["mod"]},
            "banned_words": ["spam"],
            "banned_pubkeys": [{"what": key, "reason": "spam", "until": 7}],
        });
        let mut state = Moderation::from_json(&file.to_string()).expect("a file");
        assert!(state.unused_members().eq(["banned_words"]));
        state.allowed_kinds.insert(7);
        let written: Value = serde_json::from_str(&state.to_json()).expect("JSON");
        for (name, value) in file.as_object().expect("an object") {
            assert_eq!(written[name], *value, "{name}");
        }
    }

    /// Earlier releases reject a file with unknown fields.
    #[test]
    fn saved_file_has_exactly_the_known_fields() {
        let text = Some("text".to_owned());
        let address = format!("0:{}:", "ab".repeat(32));
        let state = Moderation {
            relay_name: text.clone(),
            relay_description: text.clone(),
            relay_icon: text,
            decisions: [Decision::default()].into(),
            banned_event_addresses: [(address.parse().expect("valid"), String::new())].into(),
            ..Moderation::default()
        };
        let written: Map<_, _> = serde_json::from_str(&state.to_json()).expect("JSON");
        let names: BTreeSet<_> = written.keys().map(String::as_str).collect();
        assert_eq!(names, KNOWN_FIELDS.into());
    }

    /// A malformed file, or one with a newer format version, must not be partially loaded.
    #[test]
    fn malformed_or_newer_files_are_rejected() {
        for json in [
            "",
            "[]",
            r#"{"banned_pubkeys":[{"what":"abc"}]}"#,
            r#"{"blocked_networks":[{"what":"192.0.2.1/24"}]}"#,
            r#"{"allowed_kinds":[70000]}"#,
            r#"{"baned_pubkeys":[]}"#,
            r#"{"bannedPubkeys":[]}"#,
            r#"{"version":2}"#,
        ] {
            assert!(Moderation::from_json(json).is_err(), "{json}");
        }
    }
}
