//! A store that is a list: what a relay keeps and shows, and what filters match, by the plainest reading
//! of the rules (NIPs 01, 04, 09, 17, 40, 59, 62 and 67).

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
    /// Matches of a filter that has no `limit`, unless it names its events by id or address.
    pub default: usize,
    /// Matches of any filter.
    pub max: usize,
}

/// The naive store.
///
/// # Rules
/// At a fixed `now` the set that is shown does not depend on the order of arrival; every rule
/// is phrased so that this holds.
///
/// 1. *Ephemeral* kinds are never kept (NIP-01), whatever else is true of them.
/// 2. An event that is *expired* on arrival is refused and has no effect at all (NIP-40). This is
///    looked at before duplicates, so that the answer does not depend on whether an expired event
///    was already cleaned up. An event that expires later is hidden from then on. What it replaced
///    stays gone, but it keeps no version out any more: whoever never saw it still has an older one,
///    and relays that mirror each other must agree. For the same reason deletions and requests to
///    vanish do not expire: what they did stays done, and others must be able to learn of it.
/// 3. A *deletion request* (kind 5) by D kills every event it names by id that D *owns*. A gift wrap
///    (kind 1059) with keys in `p` tags is owned by these alone (NIP-59), any other event by its
///    author. It does so before or after the event's arrival, whatever
///    its time (NIP-09). By address it kills versions of D's own address up to
///    and including its own time (NIP-09). Kinds 5 and 62 cannot be killed so (NIP-09).
/// 4. A version that is killed by id also kills all versions that it would replace, also when
///    it arrives after the request or after them.
/// 5. A *request to vanish* (kind 62) of P that names this relay or `ALL_RELAYS` kills everything
///    that P owns up to and including its time (NIP-62). Of
///    P's requests that name this relay those with the latest time stay, as the proof.
/// 6. A deletion request that rule 5 kills or refuses has acted nevertheless (NIP-62).
/// 7. Of the versions of one address the newest stays, and of equally new ones the one with the
///    lowest id (NIP-01). The address of an addressable event uses the first `d`
///    tag, absent or without value being empty (NIP-01).
///
/// 8. An answer has each filter's newest `limit` matches. Where it is the relay that cuts
///    ([`OracleLimits`]), the other matches of the last one's second follow, but not more of them than
///    the largest limit (NIP-67).
/// 9. The *archive* has what was kept once and was then deleted or replaced (not what vanished or
///    expired), unless it has an expiration. Rule 5 takes it out of there as well, and also the gift
///    wraps that P wrote. Unlike all else
///    it depends on the order of arrival: what is refused was never kept.
///
/// When several refusals apply, the answer is the first of: ephemeral, expired, duplicate,
/// vanished, deleted, superseded.
#[derive(Clone, Debug, Default)]
pub struct OracleStore {
    own_urls: Vec<String>,
    limits: Option<OracleLimits>,
    is_for_clients: bool,
    /// Includes events that have expired since: they are hidden, not gone.
    kept: Vec<Value>,
    /// (target id, who asked).
    deleted: BTreeSet<(String, String)>,
    /// Versions up to this time are dead.
    deleted_addresses: BTreeMap<Address, u64>,
    /// The version killed by id that replaces all others so killed: time and id.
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

    /// The same with limits of the relay's own. Without them answers have everything.
    #[must_use]
    pub fn with_limits(self, limits: OracleLimits) -> Self {
        Self { limits: Some(limits), ..self }
    }

    /// Has the store match filters by [`oracle_matches_for_client`].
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
        if self.kept.iter().any(|kept| kept["id"] == event["id"]) {
            return OracleOutcome::Duplicate;
        }
        self.note_effects(event);
        let outcome = self.judge(event, now);
        if outcome == OracleOutcome::Stored {
            self.kept.push(event.clone());
        }
        self.sweep(now);
        outcome
    }

    /// An operator's removal. The event may be published again, and what it did to others stays done.
    pub fn remove(&mut self, id: &str) {
        self.kept.retain(|event| event["id"] != id);
    }

    /// The ids of all stored events that match any of the filters and are not expired, each
    /// filter cut as rule 8 says; newest first, at equal times the lowest id first.
    pub fn query(&self, filters: &[Value], now: u64) -> Vec<String> {
        let mut found: Vec<&Value> = Vec::new();
        for filter in filters {
            let mut hits = self.visible(std::slice::from_ref(filter), now);
            hits.truncate(self.limit(filter, &hits));
            found.extend(hits);
        }
        sort(&mut found);
        found.iter().map(|event| text(event, "id")).collect()
    }

    /// How many stored events match any of the filters, limits aside (NIP-45).
    pub fn count(&self, filters: &[Value], now: u64) -> usize {
        self.visible(filters, now).len()
    }

    /// The ids of all that is shown at `now`, in the order of an answer.
    pub fn effective_set(&self, now: u64) -> Vec<String> {
        self.query(&[serde_json::json!({})], now)
    }

    /// The ids of all that a store with an archive has in it, sorted.
    pub fn archived(&self) -> Vec<String> {
        let ids: BTreeSet<_> = self.archive.iter().map(|event| text(event, "id")).collect();
        ids.into_iter().collect()
    }

    /// The kept event with this id, shown or expired.
    pub fn get(&self, id: &str) -> Option<&Value> {
        self.kept.iter().find(|event| event["id"] == id)
    }

    /// How many of a filter's matches are given, by rule 8.
    fn limit(&self, filter: &Value, hits: &[&Value]) -> usize {
        let asked = filter["limit"].as_u64().map(|limit| limit as usize);
        let Some(OracleLimits { default, max }) = self.limits else {
            return asked.unwrap_or(usize::MAX);
        };
        if let Some(limit) = asked.filter(|limit| *limit < max) {
            return limit;
        }
        let cap = if asked.is_some() || names_events(filter) { max } else { default };
        let Some(last) = hits.get(cap - 1) else { return cap };
        let rest = hits[cap..].iter().take_while(|hit| time(hit) == time(last));
        cap + rest.count().min(max)
    }

    fn visible(&self, filters: &[Value], now: u64) -> Vec<&Value> {
        let is_match = if self.is_for_clients { oracle_matches_for_client } else { oracle_matches };
        let matches = |event: &Value| filters.iter().any(|filter| is_match(event, filter));
        let mut hits: Vec<_> =
            self.kept.iter().filter(|event| !is_expired(event, now) && matches(event)).collect();
        sort(&mut hits);
        hits
    }

    /// Applies the event's effects on others, whether it is kept or not.
    pub(crate) fn note_effects(&mut self, event: &Value) {
        let author = text(event, "pubkey");
        match kind(event) {
            5 => self.note_deletion(event, &author),
            62 if self.concerns_us(event) => {
                let watermark = self.vanished.entry(author).or_default();
                *watermark = time(event).max(*watermark);
            }
            _ => {}
        }
        self.note_deleted_version(event);
    }

    fn note_deletion(&mut self, event: &Value, author: &str) {
        for id in values(event, "e").filter(|id| is_hex64(id)) {
            self.deleted.insert((id.to_owned(), author.to_owned()));
        }
        for address in values(event, "a").filter_map(parse_address) {
            if address.1 == author {
                let until = self.deleted_addresses.entry(address).or_default();
                *until = time(event).max(*until);
            }
        }
    }

    /// Rule 4.
    fn note_deleted_version(&mut self, event: &Value) {
        let Some(address) = address(event).filter(|_| self.is_deleted_by_id(event)) else { return };
        let version = (time(event), text(event, "id"));
        let slot = self.deleted_versions.entry(address).or_insert_with(|| version.clone());
        if replaces(&version, slot) {
            *slot = version;
        }
    }

    pub(crate) fn judge(&self, event: &Value, now: u64) -> OracleOutcome {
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

    /// Drops what the latest event has killed.
    fn sweep(&mut self, now: u64) {
        for event in self.kept.clone().iter().filter(|event| !is_expired(event, now)) {
            self.note_deleted_version(event);
        }
        let judged = self.clone();
        let (kept, gone) = std::mem::take(&mut self.kept)
            .into_iter()
            .partition(|event| judged.judge(event, now) == OracleOutcome::Stored);
        self.kept = kept;
        self.archive.extend(gone);
        self.archive.retain(|event| {
            let has_author_vanished = judged.has_vanished(&text(event, "pubkey"), event);
            !has_expiration(event) && !judged.is_vanished(event) && !has_author_vanished
        });
    }

    fn has_vanished(&self, key: &str, event: &Value) -> bool {
        self.vanished.get(key).is_some_and(|&until| time(event) <= until)
    }

    fn is_vanished(&self, event: &Value) -> bool {
        let author = text(event, "pubkey");
        let is_proof = kind(event) == 62
            && self.concerns_us(event)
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
        let asked_by = |key: String| self.deleted.contains(&(text(event, "id"), key));
        !matches!(kind(event), 5 | 62) && owners(event).into_iter().any(asked_by)
    }

    fn is_superseded(&self, event: &Value, now: u64) -> bool {
        let Some(wanted) = address(event) else { return false };
        self.kept.iter().filter(|kept| !is_expired(kept, now)).any(|kept| {
            address(kept).as_ref() == Some(&wanted) && replaces(&version(kept), &version(event))
        })
    }

    fn concerns_us(&self, vanish: &Value) -> bool {
        values(vanish, "relay")
            .any(|url| url == "ALL_RELAYS" || self.own_urls.iter().any(|own| same_relay(own, url)))
    }
}

/// Rule 3.
fn owners(event: &Value) -> Vec<String> {
    let recipients: Vec<_> =
        values(event, "p").filter(|key| is_hex64(key)).map(str::to_owned).collect();
    if kind(event) == 1059 && !recipients.is_empty() {
        recipients
    } else {
        vec![text(event, "pubkey")]
    }
}

/// Whether a filter can match no more events than it names: ids, or addresses.
fn names_events(filter: &Value) -> bool {
    let names_one = |kind: &Value| match kind.as_u64() {
        Some(0 | 3 | 10_000..20_000) => true,
        Some(30_000..40_000) => filter.get("#d").or(filter.get("&d")).is_some(),
        _ => false,
    };
    let kinds = filter["kinds"].as_array();
    let names_addresses = kinds.is_some_and(|kinds| kinds.iter().all(names_one));
    filter.get("ids").is_some() || filter.get("authors").is_some() && names_addresses
}

/// Newest first, lowest id first; doubles go.
fn sort(events: &mut Vec<&Value>) {
    events.sort_by_key(|event| (std::cmp::Reverse(time(event)), text(event, "id")));
    events.dedup_by_key(|event| text(event, "id"));
}

fn replaces(one: &(u64, String), other: &(u64, String)) -> bool {
    one.0 > other.0 || (one.0 == other.0 && one.1 < other.1)
}

fn version(event: &Value) -> (u64, String) {
    (time(event), text(event, "id"))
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
    Some((kind(event), text(event, "pubkey"), d))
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

/// The first `expiration` tag counts; one that is not a plain number is ignored, and so is that of a
/// deletion and of a request to vanish.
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

pub(crate) fn values<'e>(event: &'e Value, name: &'e str) -> impl Iterator<Item = &'e str> {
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

fn text(event: &Value, member: &str) -> String {
    event[member].as_str().expect("a string member").to_owned()
}

/// True if the URLs are equal up to the case of scheme and host, the scheme's default port and
/// trailing slashes. `ws` and `wss` are two relays.
fn same_relay(one: &str, other: &str) -> bool {
    match (normal(one), normal(other)) {
        (Some(one), Some(other)) => one == other,
        _ => false,
    }
}

fn normal(url: &str) -> Option<String> {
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
/// On an unknown member: a test that asks for it has a typing error.
pub fn oracle_matches(event: &Value, filter: &Value) -> bool {
    let members = filter.as_object().expect("a filter is an object");
    members.iter().all(|(name, wanted)| match name.as_str() {
        "ids" => one_of(wanted, &event["id"]),
        "authors" => one_of(wanted, &event["pubkey"]),
        "kinds" => one_of(wanted, &event["kind"]),
        "since" => seconds(&event["created_at"]) >= seconds(wanted),
        "until" => seconds(&event["created_at"]) <= seconds(wanted),
        "limit" | "search" => true,
        tag => tag_condition(event, filter, tag, wanted),
    })
}

/// Whether an event matches a filter from a socket, where `"#d":[""]` also finds an empty `d` in an address.
pub fn oracle_matches_for_client(event: &Value, filter: &Value) -> bool {
    let wants_empty = filter.get("#d").is_some_and(|wanted| one_of(wanted, &Value::from("")));
    if wants_empty && address(event).is_some_and(|(_, _, d)| d.is_empty()) {
        let mut rest = filter.clone();
        rest.as_object_mut().expect("a filter is an object").remove("#d");
        return oracle_matches(event, &rest);
    }
    oracle_matches(event, filter)
}

fn tag_condition(event: &Value, filter: &Value, member: &str, wanted: &Value) -> bool {
    let wanted = wanted.as_array().expect("a tag condition is a list");
    let (sign, letter) = member.split_at(1);
    assert!(letter.len() == 1 && letter.chars().all(|c| c.is_ascii_alphabetic()), "{member}");
    let on_event = |value: &Value| has_tag(event, letter, value);
    // NIP-91: a value that `&` requires is no alternative of `#`.
    let required = filter.get(format!("&{letter}"));
    let is_required = |value: &Value| required.is_some_and(|required| one_of(required, value));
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

fn one_of(list: &Value, value: &Value) -> bool {
    list.as_array().expect("a list").contains(value)
}

fn seconds(value: &Value) -> i128 {
    i128::from(value.as_i64().expect("whole seconds"))
}

/// Whether a client that has logged in with these keys may be shown the event, where events of the
/// gated kinds are for their recipients and authors.
pub fn oracle_may_read(event: &Value, private_kinds: &[u64], logins: &[String]) -> bool {
    let kind = event["kind"].as_u64().expect("an event has a kind");
    if !private_kinds.contains(&kind) {
        return true;
    }
    let tags = event["tags"].as_array().expect("an event has tags");
    let recipients = tags.iter().filter(|tag| tag[0] == "p").filter_map(|tag| tag[1].as_str());
    let author = event["pubkey"].as_str();
    recipients.chain(author).any(|party| logins.iter().any(|login| login == party))
}
