//! Reads the tracked people and their relay lists from the store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Map, Value};
use zeolite_proto::{Event, EventRef, Filter, PubKey, Seq};
use zeolite_store::{ReadError, SliceBudget};

use super::own_events::OwnEvents;
use crate::settings::Settings;

/// Event kinds from NIP-01, NIP-02, NIP-65, NIP-51, NIP-17 and NIP-61, in that order.
pub(super) const PROFILE: u16 = 0;
pub(super) const CONTACTS: u16 = 3;
pub(super) const RELAY_LIST: u16 = 10_002;
pub(super) const BLOCKED_RELAYS: u16 = 10_006;
pub(super) const INBOX_RELAYS: u16 = 10_050;
const WALLET_RELAYS: u16 = 10_019;

pub(super) const RELAY_LIST_KINDS: [u16; 4] =
    [RELAY_LIST, BLOCKED_RELAYS, WALLET_RELAYS, INBOX_RELAYS];

/// Maximum URLs used per list. NIP-65 advises two to four, and few real lists have more than 20.
pub(super) const LIST_URLS_MAX: usize = 24;

/// Blocklists get a higher limit, because their entries cause no connections.
const BLOCKED_URLS_MAX: usize = 1000;

/// Longer list entries are ignored as implausible relay URLs.
pub(super) const URL_BYTES_MAX: usize = 256;

/// The unparsed relay URLs from one person's lists.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PersonLists {
    pub write: Vec<String>,
    pub read: Vec<String>,
    pub inbox: Vec<String>,
    pub wallet: Vec<String>,
    pub blocked: Vec<String>,
    /// Whether the blocklist also has encrypted entries (NIP-51).
    pub has_encrypted_blocklist: bool,
    /// Fallback relays from contact lists and `nprofile` hints, for a person without write relays.
    pub hinted_write: Vec<String>,
    pub hinted_read: Vec<String>,
    /// Write relays from replaced relay lists. Set only for configured people.
    pub former: Vec<String>,
    /// The number of entries dropped for exceeding the count or length limit.
    pub left_out: u64,
}

impl PersonLists {
    pub(super) fn add(&mut self, list: &Event) {
        let kind = list.kind().0;
        self.has_encrypted_blocklist |= kind == BLOCKED_RELAYS && !list.content().trim().is_empty();
        for tag in list.tags() {
            let [name, url, rest @ ..] = &tag[..] else { continue };
            let marker = rest.first().map(|marker| marker.trim().to_ascii_lowercase());
            let (lists, urls_max) = match (kind, name.as_str(), marker.as_deref()) {
                (RELAY_LIST, "r", Some("write")) => (vec![&mut self.write], LIST_URLS_MAX),
                (RELAY_LIST, "r", Some("read")) => (vec![&mut self.read], LIST_URLS_MAX),
                (RELAY_LIST, "r", _) => (vec![&mut self.write, &mut self.read], LIST_URLS_MAX),
                (INBOX_RELAYS, "relay", _) => (vec![&mut self.inbox], LIST_URLS_MAX),
                (WALLET_RELAYS, "relay", _) => (vec![&mut self.wallet], LIST_URLS_MAX),
                (BLOCKED_RELAYS, "relay", _) => (vec![&mut self.blocked], BLOCKED_URLS_MAX),
                _ => continue,
            };
            let mut is_left_out = false;
            for list in lists.into_iter().filter(|list| !list.contains(url)) {
                if list.len() < urls_max && url.len() <= URL_BYTES_MAX {
                    list.push(url.clone());
                } else {
                    is_left_out = true;
                }
            }
            self.left_out += u64::from(is_left_out);
        }
    }

    /// Before NIP-65, apps kept the relays in the content of the contact list:
    /// `{"wss://relay.example":{"read":true,"write":true}}`.
    fn add_relays_of_contact_list(&mut self, list: &Event) {
        let relays: Map<String, Value> = serde_json::from_str(list.content()).unwrap_or_default();
        for (url, uses) in relays {
            if uses["write"] != false {
                add_hint(&mut self.hinted_write, &url);
            }
            if uses["read"] != false {
                add_hint(&mut self.hinted_read, &url);
            }
        }
    }
}

fn add_hint(hints: &mut Vec<String>, url: &str) {
    let is_usable = !url.is_empty() && url.len() <= URL_BYTES_MAX;
    if is_usable && hints.len() < LIST_URLS_MAX && !hints.iter().any(|hint| hint == url) {
        hints.push(url.to_owned());
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Lists {
    /// The pubkeys in the `people` setting.
    pub people: BTreeSet<PubKey>,
    /// The lists of every tracked person: `people` and their follows.
    pub everybody: BTreeMap<PubKey, PersonLists>,
    /// The URLs of the relay that runs the collector, which lists may name too.
    pub own_urls: Vec<String>,
}

/// Finds out when the lists in a store have changed.
pub(super) struct ListReader {
    own: Arc<OwnEvents>,
    has_follows: bool,
    /// Relay hints from the `nprofile`s in the `people` setting.
    hints: Vec<(PubKey, String)>,
    own_urls: Vec<String>,
    /// `None` until the lists are first read.
    latest: Option<ListDependencies>,
    /// The position up to which the store's log has been checked for list updates.
    scanned_seq: Seq,
}

/// The pubkeys and list events that the latest read used, for change detection.
struct ListDependencies {
    everybody: BTreeSet<PubKey>,
    without_list: BTreeSet<PubKey>,
    seqs: Vec<Seq>,
}

impl ListReader {
    pub(super) fn new(own: Arc<OwnEvents>, settings: &Settings, own_urls: Vec<String>) -> Self {
        Self {
            own,
            own_urls,
            has_follows: settings.follows,
            hints: settings.relay_hints.clone(),
            latest: None,
            scanned_seq: Seq::ZERO,
        }
    }

    /// Returns the lists if they have changed since the last call. `checks_removals` also detects
    /// lists that were removed rather than replaced, for example by a ban or expiry. Blocks.
    pub(super) fn read_if_changed(
        &mut self,
        checks_removals: bool,
    ) -> Result<Option<Lists>, ReadError> {
        let Some(ListDependencies { everybody, without_list, seqs }) = &self.latest else {
            return self.read().map(Some);
        };
        let counts = |event: EventRef<'_>| match event.kind().0 {
            CONTACTS if without_list.contains(&event.pubkey()) => true,
            CONTACTS => self.has_follows && self.own.people.contains(&event.pubkey()),
            kind => RELAY_LIST_KINDS.contains(&kind) && everybody.contains(&event.pubkey()),
        };
        let mut has_new = false;
        let end = Seq(u64::MAX);
        let scanned_seq = self.own.store.read_log(
            self.scanned_seq,
            end,
            SliceBudget::UNLIMITED,
            &mut |_, it| {
                has_new = counts(it);
                !has_new
            },
        )?;
        if has_new
            || self.own.history.refresh()?
            || (checks_removals && self.is_any_removed(seqs)?)
        {
            return self.read().map(Some);
        }
        self.scanned_seq = scanned_seq;
        Ok(None)
    }

    fn is_any_removed(&self, seqs: &[Seq]) -> Result<bool, ReadError> {
        let snapshot = self.own.store.snapshot()?;
        for seq in seqs {
            if snapshot.get(*seq)?.is_none() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn read(&mut self) -> Result<Lists, ReadError> {
        let scanned_seq = self.own.store.snapshot()?.ceiling();
        let mut seqs = Vec::new();
        let mut scan = |filter: Filter, found: &mut dyn FnMut(Event)| {
            self.own.scan_with_seqs(&[filter], |seq, list| {
                seqs.push(seq);
                found(Event::from_stored(list));
            })
        };
        let mut keys = self.own.people.clone();
        let mut hints = self.hints.clone();
        if self.has_follows {
            scan(Filter::new().authors(&self.own.people).kinds([CONTACTS]), &mut |list| {
                for tag in list.tags() {
                    let [name, key, rest @ ..] = &tag[..] else { continue };
                    if let ("p", Ok(key)) = (name.as_str(), PubKey::from_hex(key)) {
                        keys.insert(key);
                        hints.extend(rest.first().map(|url| (key, url.clone())));
                    }
                }
            })?;
        }
        let mut everybody: BTreeMap<_, _> =
            keys.iter().map(|key| (*key, PersonLists::default())).collect();
        scan(Filter::new().authors(&keys).kinds(RELAY_LIST_KINDS), &mut |list| {
            everybody.entry(list.pubkey()).or_default().add(&list);
        })?;
        let without_list = everybody.iter().filter(|(_, lists)| lists.write.is_empty());
        let without_list: BTreeSet<PubKey> = without_list.map(|(person, _)| *person).collect();
        for (person, url) in hints.iter().filter(|(person, _)| without_list.contains(person)) {
            add_hint(&mut everybody.entry(*person).or_default().hinted_write, url);
        }
        scan(Filter::new().authors(&without_list).kinds([CONTACTS]), &mut |list| {
            everybody.entry(list.pubkey()).or_default().add_relays_of_contact_list(&list);
        })?;
        // Refresh the archive last, so it includes every version replaced by the lists just read.
        self.own.history.refresh()?;
        for person in &self.own.people {
            everybody.entry(*person).or_default().former = self.own.history.former_relays(person);
        }
        self.latest = Some(ListDependencies { everybody: keys, without_list, seqs });
        self.scanned_seq = scanned_seq;
        Ok(Lists { people: self.own.people.clone(), everybody, own_urls: self.own_urls.clone() })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use zeolite_proto::EventParser;
    use zeolite_testkit::Factory;

    use super::*;

    fn read(lists: &[(u16, Value)]) -> PersonLists {
        let mut person = PersonLists::default();
        for (kind, tags) in lists {
            let json = Factory::unsigned(1).draft(0).kind(*kind).tags(tags.clone()).json();
            person.add(&EventParser::new().parse(&json).expect("an event"));
        }
        person
    }

    #[test]
    fn list_kind_and_marker_determine_relay_role() {
        let relays = json!([
            ["r", "b"],
            ["r", "w", "write"],
            ["r", "r", "Read"],
            ["r", "e", ""],
            ["r"],
            ["t", "x"]
        ]);
        let person = read(&[
            (RELAY_LIST, relays),
            (INBOX_RELAYS, json!([["relay", "i"], ["relay", "i"]])),
            (BLOCKED_RELAYS, json!([["relay", "n"]])),
        ]);
        assert_eq!(person.write, ["b", "w", "e"]);
        assert_eq!(person.read, ["b", "r", "e"]);
        assert_eq!(person.inbox, ["i"]);
        assert_eq!(person.blocked, ["n"]);
    }

    #[test]
    fn list_entries_over_limits_are_dropped_and_counted() {
        let long = json!(["r", "x".repeat(URL_BYTES_MAX + 1)]);
        let many = (0..100).map(|number| json!(["r", format!("wss://r{number}.example")]));
        let person = read(&[(RELAY_LIST, [long].into_iter().chain(many).collect())]);
        assert_eq!(person.write.len(), LIST_URLS_MAX);
        assert_eq!(person.left_out, 101 - LIST_URLS_MAX as u64);
    }
}
