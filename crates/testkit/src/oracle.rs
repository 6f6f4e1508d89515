//! A naive, list-based reference implementation of event storage and filter matching, following the
//! most literal reading of NIPs 01, 04, 09, 17, 40, 59, 62 and 67.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OracleOutcome {
    Stored,
    Duplicate,
    Superseded,
    /// Its author, or the recipient of a gift wrap, deleted it or a version that replaces it.
    Deleted,
    Vanished,
    Expired,
    Ephemeral,
}

/// `kind`, author and `d`: what all versions of a replaceable or addressable event share.
type Address = (u64, String, String);

#[derive(Clone, Copy, Debug)]
pub struct OracleLimits {
    /// The result limit for a filter without `limit`, unless it selects events by id or address.
    pub default: usize,
    /// The maximum result limit for any filter.
    pub max: usize,
}

/// The naive store.
///
/// # Rules
/// For a fixed `now`, the set of visible events is independent of their arrival order. Every rule
/// is phrased to preserve this.
///
/// 1. *Ephemeral* kinds are never stored (NIP-01).
/// 2. An event that is *expired* on arrival is rejected and has no effect (NIP-40). This check
///    precedes the duplicate check, so the outcome doesn't depend on whether the event was already
///    cleaned up. An event that expires later is hidden from then on. Versions that it replaced
///    stay removed, but are accepted again: a relay that never saw it still has an older version,
///    and mirrored relays must converge. For the same reason, deletions and vanish requests never
///    expire: their effects are permanent, and other relays must be able to learn of them.
/// 3. A *deletion request* (kind 5) by D removes every event that it names by id and that D *owns*,
///    regardless of arrival order and timestamps (NIP-09). A gift wrap (kind 1059) with keys in `p`
///    tags is owned only by those keys (NIP-59), and any other event by its author. An `a` tag
///    removes the versions at D's own address up to and including the request's timestamp. Kinds 5
///    and 62 cannot be deleted (NIP-09).
/// 4. Deleting a version by id also removes all versions that it would replace, even if it arrives
///    after the request or after those versions.
/// 5. A *vanish request* (kind 62) by P that names this relay or `ALL_RELAYS` removes everything
///    that P owns, up to and including its timestamp (NIP-62). P's newest such requests are
///    retained as proof.
/// 6. A deletion request still takes effect if rule 5 removes or rejects it (NIP-62).
/// 7. The newest version at an address wins, and the lowest id breaks ties. An addressable event's
///    address uses its first `d` tag; a missing tag or value counts as empty (NIP-01).
/// 8. A response has each filter's newest `limit` matches. If the relay's own limit truncates it
///    ([`OracleLimits`]), further matches with the same timestamp as the last one are included, up
///    to the maximum limit again (NIP-67).
/// 9. The *archive* holds events that were stored and then deleted or replaced, unless they have an
///    expiration. Rule 5 also applies to the archive, where it covers gift wraps written by P too.
///    Only the archive depends on arrival order, because a rejected event was never stored.
///
/// If several rejections apply, the outcome is the first of: ephemeral, expired, duplicate,
/// vanished, deleted, superseded.
#[derive(Clone, Debug, Default)]
pub struct OracleStore {
    own_urls: Vec<String>,
    limits: Option<OracleLimits>,
    is_for_clients: bool,
    /// Includes events that have expired since: they are hidden, not gone.
    stored: Vec<Value>,
    /// Deletions by id, as (target id, requester's pubkey).
    deleted: BTreeSet<(String, String)>,
    /// For each address, the timestamp up to which its versions are deleted.
    deleted_addresses: BTreeMap<Address, u64>,
    /// For each address, the timestamp and id of the newest version that was deleted by id.
    deleted_versions: BTreeMap<Address, (u64, String)>,
    vanished: BTreeMap<String, u64>,
    archive: Vec<Value>,
}

impl OracleStore {
    /// An empty store of a relay with these URLs.
    pub fn new(own_urls: &[&str]) -> Self {
        let own_urls = own_urls.iter().map(|&url| url.to_owned()).collect();
        Self { own_urls, ..Self::default() }
    }

    /// Applies relay-side result limits. By default, only a filter's own `limit` applies.
    #[must_use]
    pub fn with_limits(self, limits: OracleLimits) -> Self {
        Self { limits: Some(limits), ..self }
    }

    /// Makes the store match filters with [`oracle_matches_for_client`].
    #[must_use]
    pub fn for_clients(self) -> Self {
        Self { is_for_clients: true, ..self }
    }

    pub fn publish(&mut self, event: &Value, now: u64) -> OracleOutcome {
        if (20_000..30_000).contains(&kind(event)) {
            return OracleOutcome::Ephemeral;
        }
        if is_expired(event, now) {
            return OracleOutcome::Expired;
        }
        if self.stored.iter().any(|kept| kept["id"] == event["id"]) {
            return OracleOutcome::Duplicate;
        }
        self.apply_effects(event);
        let outcome = self.evaluate(event, now);
        if outcome == OracleOutcome::Stored {
            self.stored.push(event.clone());
        }
        self.sweep(now);
        outcome
    }

    /// Removes an event as an operator would. It can be republished, and its effects remain.
    pub fn remove(&mut self, id: &str) {
        self.stored.retain(|event| event["id"] != id);
    }

    /// The ids of the unexpired events that match any filter, with each filter limited as in rule
    /// 8. Sorted newest first, then by lowest id.
    pub fn query(&self, filters: &[Value], now: u64) -> Vec<String> {
        let mut found: Vec<&Value> = Vec::new();
        for filter in filters {
            let mut hits = self.visible(std::slice::from_ref(filter), now);
            hits.truncate(self.limit(filter, &hits));
            found.extend(hits);
        }
        sort(&mut found);
        found.iter().map(|event| string_field(event, "id")).collect()
    }

    /// How many stored events match any of the filters, limits aside (NIP-45).
    pub fn count(&self, filters: &[Value], now: u64) -> usize {
        self.visible(filters, now).len()
    }

    /// The ids of all events visible at `now`, in response order.
    pub fn effective_set(&self, now: u64) -> Vec<String> {
        self.query(&[serde_json::json!({})], now)
    }

    /// The sorted ids of the events that a store would have archived.
    pub fn archived(&self) -> Vec<String> {
        let ids: BTreeSet<_> = self.archive.iter().map(|event| string_field(event, "id")).collect();
        ids.into_iter().collect()
    }

    /// The stored event with this id, even if it has expired.
    pub fn get(&self, id: &str) -> Option<&Value> {
        self.stored.iter().find(|event| event["id"] == id)
    }

    /// How many of a filter's matches to return (rule 8 of [`OracleStore`]).
    fn limit(&self, filter: &Value, hits: &[&Value]) -> usize {
        let asked = filter["limit"].as_u64().map(|limit| limit as usize);
        let Some(OracleLimits { default, max }) = self.limits else {
            return asked.unwrap_or(usize::MAX);
        };
        if let Some(limit) = asked.filter(|limit| *limit < max) {
            return limit;
        }
        let cap = if asked.is_some() || selects_by_id_or_address(filter) { max } else { default };
        let Some(last) = hits.get(cap - 1) else { return cap };
        let rest = hits[cap..].iter().take_while(|hit| time(hit) == time(last));
        cap + rest.count().min(max)
    }

    fn visible(&self, filters: &[Value], now: u64) -> Vec<&Value> {
        let is_match = if self.is_for_clients { oracle_matches_for_client } else { oracle_matches };
        let matches = |event: &Value| filters.iter().any(|filter| is_match(event, filter));
        let mut hits: Vec<_> =
            self.stored.iter().filter(|event| !is_expired(event, now) && matches(event)).collect();
        sort(&mut hits);
        hits
    }

    /// Applies the event's effects on others, whether it is kept or not.
    pub(crate) fn apply_effects(&mut self, event: &Value) {
        let author = string_field(event, "pubkey");
        match kind(event) {
            5 => self.record_deletion(event, &author),
            62 if self.targets_this_relay(event) => {
                let watermark = self.vanished.entry(author).or_default();
                *watermark = time(event).max(*watermark);
            }
            _ => {}
        }
        self.record_deleted_version(event);
    }

    fn record_deletion(&mut self, event: &Value, author: &str) {
        for id in tag_values(event, "e").filter(|id| is_hex64(id)) {
            self.deleted.insert((id.to_owned(), author.to_owned()));
        }
        for address in tag_values(event, "a").filter_map(parse_address) {
            if address.1 == author {
                let until = self.deleted_addresses.entry(address).or_default();
                *until = time(event).max(*until);
            }
        }
    }

    /// If this version was deleted by id, records that older versions are deleted too (rule 4).
    fn record_deleted_version(&mut self, event: &Value) {
        let Some(address) = address(event).filter(|_| self.is_deleted_by_id(event)) else { return };
        let version = (time(event), string_field(event, "id"));
        let slot = self.deleted_versions.entry(address).or_insert_with(|| version.clone());
        if replaces(&version, slot) {
            *slot = version;
        }
    }

    pub(crate) fn evaluate(&self, event: &Value, now: u64) -> OracleOutcome {
        if self.is_vanished(event) {
            OracleOutcome::Vanished
        } else if self.is_deleted(event) {
            OracleOutcome::Deleted
        } else if self.is_superseded(event, now) {
            OracleOutcome::Superseded
        } else {
            OracleOutcome::Stored
        }
    }

    /// Removes the events that the latest one has deleted or replaced, and updates the archive.
    fn sweep(&mut self, now: u64) {
        for event in self.stored.clone().iter().filter(|event| !is_expired(event, now)) {
            self.record_deleted_version(event);
        }
        let judged = self.clone();
        let (kept, gone) = std::mem::take(&mut self.stored)
            .into_iter()
            .partition(|event| judged.evaluate(event, now) == OracleOutcome::Stored);
        self.stored = kept;
        self.archive.extend(gone);
        self.archive.retain(|event| {
            let has_author_vanished = judged.has_vanished(&string_field(event, "pubkey"), event);
            !has_expiration(event) && !judged.is_vanished(event) && !has_author_vanished
        });
    }

    fn has_vanished(&self, key: &str, event: &Value) -> bool {
        self.vanished.get(key).is_some_and(|&until| time(event) <= until)
    }

    fn is_vanished(&self, event: &Value) -> bool {
        let author = string_field(event, "pubkey");
        let is_proof = kind(event) == 62
            && self.targets_this_relay(event)
            && self.vanished.get(&author) == Some(&time(event));
        !is_proof && owners(event).iter().any(|owner| self.has_vanished(owner, event))
    }

    fn is_deleted(&self, event: &Value) -> bool {
        self.is_deleted_by_id(event)
            || address(event).is_some_and(|address| {
                let by_address = self.deleted_addresses.get(&address);
                let by_version = self.deleted_versions.get(&address);
                by_address.is_some_and(|&until| time(event) <= until)
                    || by_version.is_some_and(|dead| replaces(dead, &version(event)))
            })
    }

    fn is_deleted_by_id(&self, event: &Value) -> bool {
        let asked_by = |key: String| self.deleted.contains(&(string_field(event, "id"), key));
        !matches!(kind(event), 5 | 62) && owners(event).into_iter().any(asked_by)
    }

    fn is_superseded(&self, event: &Value, now: u64) -> bool {
        let Some(wanted) = address(event) else { return false };
        self.stored.iter().filter(|kept| !is_expired(kept, now)).any(|kept| {
            address(kept).as_ref() == Some(&wanted) && replaces(&version(kept), &version(event))
        })
    }

    fn targets_this_relay(&self, vanish: &Value) -> bool {
        tag_values(vanish, "relay")
            .any(|url| url == "ALL_RELAYS" || self.own_urls.iter().any(|own| same_relay(own, url)))
    }
}

/// The keys that may delete an event: a gift wrap's recipients, or otherwise the author (rule 3).
fn owners(event: &Value) -> Vec<String> {
    let recipients: Vec<_> =
        tag_values(event, "p").filter(|key| is_hex64(key)).map(str::to_owned).collect();
    if kind(event) == 1059 && !recipients.is_empty() {
        recipients
    } else {
        vec![string_field(event, "pubkey")]
    }
}

/// Whether a filter selects specific events by id or address, which bounds its result count.
fn selects_by_id_or_address(filter: &Value) -> bool {
    let names_one = |kind: &Value| match kind.as_u64() {
        Some(0 | 3 | 10_000..20_000) => true,
        Some(30_000..40_000) => filter.get("#d").or(filter.get("&d")).is_some(),
        _ => false,
    };
    let kinds = filter["kinds"].as_array();
    let names_addresses = kinds.is_some_and(|kinds| kinds.iter().all(names_one));
    filter.get("ids").is_some() || filter.get("authors").is_some() && names_addresses
}

/// Sorts newest first, then by lowest id, and removes duplicates.
fn sort(events: &mut Vec<&Value>) {
    events.sort_by_key(|event| (std::cmp::Reverse(time(event)), string_field(event, "id")));
    events.dedup_by_key(|event| string_field(event, "id"));
}

fn replaces(one: &(u64, String), other: &(u64, String)) -> bool {
    one.0 > other.0 || (one.0 == other.0 && one.1 < other.1)
}

fn version(event: &Value) -> (u64, String) {
    (time(event), string_field(event, "id"))
}

pub(crate) fn address(event: &Value) -> Option<Address> {
    let d = match kind(event) {
        0 | 3 | 10_000..20_000 => String::new(),
        30_000..40_000 => {
            let tags = event["tags"].as_array().expect("an event has tags");
            let first = tags.iter().find(|tag| tag[0] == "d");
            first.and_then(|tag| tag[1].as_str()).unwrap_or_default().to_owned()
        }
        _ => return None,
    };
    Some((kind(event), string_field(event, "pubkey"), d))
}

/// `kind:pubkey:d`, split at the first two colons (NIP-01).
fn parse_address(value: &str) -> Option<Address> {
    let mut parts = value.splitn(3, ':');
    let (kind, author, d) = (parts.next()?, parts.next()?, parts.next()?);
    let kind: u16 = kind.parse().ok().filter(|_| kind.bytes().all(|b| b.is_ascii_digit()))?;
    let d = match kind {
        0 | 3 | 10_000..20_000 => "",
        30_000..40_000 => d,
        _ => return None,
    };
    is_hex64(author).then(|| (kind.into(), author.to_owned(), d.to_owned()))
}

/// The value of the first `expiration` tag. Ignored if it isn't a plain number, and on deletions
/// and vanish requests.
pub(crate) fn expiration(event: &Value) -> Option<u64> {
    if matches!(kind(event), 5 | 62) {
        return None;
    }
    let tags = event["tags"].as_array().expect("an event has tags");
    let first = tags.iter().find(|tag| tag[0] == "expiration");
    let at =
        first.and_then(|tag| tag[1].as_str()).filter(|v| v.bytes().all(|b| b.is_ascii_digit()));
    at.and_then(|at| at.parse().ok())
}

fn is_expired(event: &Value, now: u64) -> bool {
    expiration(event).is_some_and(|at| now >= at)
}

fn has_expiration(event: &Value) -> bool {
    expiration(event).is_some()
}

pub(crate) fn tag_values<'e>(event: &'e Value, name: &'e str) -> impl Iterator<Item = &'e str> {
    let tags = event["tags"].as_array().expect("an event has tags");
    tags.iter().filter(move |tag| tag[0] == name).filter_map(|tag| tag[1].as_str())
}

fn is_hex64(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
}

pub(crate) fn kind(event: &Value) -> u64 {
    event["kind"].as_u64().expect("an event has a kind")
}

pub(crate) fn time(event: &Value) -> u64 {
    event["created_at"].as_u64().expect("an event has a time")
}

fn string_field(event: &Value, member: &str) -> String {
    event[member].as_str().expect("a string member").to_owned()
}

/// Whether two URLs are equal, ignoring the case of scheme and host, default ports and trailing
/// slashes. `ws` and `wss` count as different relays.
fn same_relay(one: &str, other: &str) -> bool {
    match (normalise_url(one), normalise_url(other)) {
        (Some(one), Some(other)) => one == other,
        _ => false,
    }
}

fn normalise_url(url: &str) -> Option<String> {
    let (scheme, rest) = url.trim().split_once("://")?;
    let scheme = scheme.to_ascii_lowercase();
    let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let host = host.to_ascii_lowercase();
    let default_port = match scheme.as_str() {
        "ws" => ":80",
        "wss" => ":443",
        _ => return None,
    };
    let host = host.strip_suffix(default_port).unwrap_or(&host);
    Some(format!("{scheme}://{host}{}", path.trim_end_matches('/')))
}

/// True if `event` satisfies every condition of `filter`: `ids`, `authors`, `kinds`, `#x` (any
/// of), `&x` (all of), `since`, `until`. An empty list matches nothing; `limit` and `search` are
/// no conditions here.
///
/// # Panics
/// If the filter has an unknown field, which indicates a typo in the test.
pub fn oracle_matches(event: &Value, filter: &Value) -> bool {
    let members = filter.as_object().expect("a filter is an object");
    members.iter().all(|(name, wanted)| match name.as_str() {
        "ids" => list_contains(wanted, &event["id"]),
        "authors" => list_contains(wanted, &event["pubkey"]),
        "kinds" => list_contains(wanted, &event["kind"]),
        "since" => seconds(&event["created_at"]) >= seconds(wanted),
        "until" => seconds(&event["created_at"]) <= seconds(wanted),
        "limit" | "search" => true,
        tag => matches_tag_condition(event, filter, tag, wanted),
    })
}

/// Like [`oracle_matches`], but `"#d":[""]` also matches any address with an empty identifier.
pub fn oracle_matches_for_client(event: &Value, filter: &Value) -> bool {
    let wants_empty =
        filter.get("#d").is_some_and(|wanted| list_contains(wanted, &Value::from("")));
    if wants_empty && address(event).is_some_and(|(_, _, d)| d.is_empty()) {
        let mut rest = filter.clone();
        rest.as_object_mut().expect("a filter is an object").remove("#d");
        return oracle_matches(event, &rest);
    }
    oracle_matches(event, filter)
}

fn matches_tag_condition(event: &Value, filter: &Value, member: &str, wanted: &Value) -> bool {
    let wanted = wanted.as_array().expect("a tag condition is a list");
    let (sign, letter) = member.split_at(1);
    assert!(letter.len() == 1 && letter.chars().all(|c| c.is_ascii_alphabetic()), "{member}");
    let on_event = |value: &Value| has_tag(event, letter, value);
    // NIP-91: values listed under `&` are ignored under `#`.
    let required = filter.get(format!("&{letter}"));
    let is_required =
        |value: &Value| required.is_some_and(|required| list_contains(required, value));
    match sign {
        "#" if wanted.iter().all(is_required) => !wanted.is_empty(),
        "#" => wanted.iter().any(|value| !is_required(value) && on_event(value)),
        "&" => !wanted.is_empty() && wanted.iter().all(on_event),
        _ => panic!("no filter member is called {member}"),
    }
}

/// True if a tag has this name and, at position 1, this value.
fn has_tag(event: &Value, name: &str, value: &Value) -> bool {
    let tags = event["tags"].as_array().expect("an event has tags");
    tags.iter().any(|tag| tag[0] == name && tag.get(1) == Some(value))
}

fn list_contains(list: &Value, value: &Value) -> bool {
    list.as_array().expect("a list").contains(value)
}

fn seconds(value: &Value) -> i128 {
    i128::from(value.as_i64().expect("whole seconds"))
}

/// Whether a client authenticated with the keys in `logins` may read the event. Private kinds are
/// visible only to their authors and recipients. Application data and drafts have no recipients.
pub fn oracle_may_read(event: &Value, private_kinds: &[u64], logins: &[String]) -> bool {
    let kind = event["kind"].as_u64().expect("an event has a kind");
    if !private_kinds.contains(&kind) {
        return true;
    }
    let tags = event["tags"].as_array().expect("an event has tags");
    let has_recipients = ![78, 1234, 30_078, 31_234].contains(&kind);
    let mentions = tags.iter().filter(|tag| has_recipients && tag[0] == "p");
    let recipients = mentions.filter_map(|tag| tag[1].as_str());
    let author = event["pubkey"].as_str();
    recipients.chain(author).any(|party| logins.iter().any(|login| login == party))
}
