//! `listeventsneedingmoderation`, `listreportedpubkeys` and `dismissreports`: what users have
//! reported (NIP-56).
//!
//! Dismissals are entries in the list of allowed events, so they are saved, replicated and undone
//! like those of `allowevent`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use zeolite_policy::Moderation;
use zeolite_proto::{EventId, EventRef, Filter, Kind, PubKey, TagRef, TagStr};
use zeolite_settings::read;
use zeolite_store::{ReadError, Scan, ScanState, SliceBudget, Store};

use super::{Admin, Reply};
use crate::limits::{
    REPORT_REASONS_MAX, REPORT_TAGS_READ_MAX, REPORTED_EVENTS_MAX, REPORTS_READ_MAX,
    SCAN_SLICE_EVENTS_MAX, SCAN_SLICE_MAX,
};
use crate::system::clock;

const REPORT_KIND: Kind = Kind(1984);

/// Lists recently reported events that are stored and not yet moderated, with the reasons given.
pub(super) fn unmoderated_events(
    store: &Store,
    moderation: &Moderation,
) -> Result<Reply, ReadError> {
    let mut reported: BTreeMap<EventId, Vec<String>> = BTreeMap::new();
    let message = read_newest(store, moderation, |report| {
        for (id, reason) in report_targets(report, b"e") {
            if !moderation.is_event_settled(&EventId(id)) {
                add_reason(reported.entry(EventId(id)).or_default(), reason);
            }
        }
    })?;
    let mut list = Vec::new();
    for (id, reasons) in reported {
        let author = store.snapshot()?.by_id(&id)?.map(|(_, event)| event.pubkey());
        // A banned author's events are removed in the background.
        if author.is_some_and(|author| !moderation.banned_pubkeys.contains_key(&author)) {
            list.push(json!({ "id": id.to_string(), "reason": reasons.join(", ") }));
        }
    }
    Ok(Reply::with_message(list.into(), message))
}

#[derive(Default)]
struct ReportedPerson {
    reasons: Vec<String>,
    reporters: BTreeSet<PubKey>,
}

/// Lists recently reported pubkeys that are not banned, those with the most reporters first.
pub(super) fn reported_pubkeys(store: &Store, moderation: &Moderation) -> Result<Reply, ReadError> {
    let mut reported: BTreeMap<PubKey, ReportedPerson> = BTreeMap::new();
    let message = read_newest(store, moderation, |report| {
        for (key, reason) in open_accusations(report, moderation) {
            let person = reported.entry(key).or_default();
            person.reporters.insert(report.pubkey());
            add_reason(&mut person.reasons, reason);
        }
    })?;
    let mut reported = Vec::from_iter(reported);
    reported.sort_by_key(|(_, person)| Reverse(person.reporters.len()));
    let entries = reported.into_iter().map(|(key, ReportedPerson { reasons, reporters })| {
        json!({ "pubkey": key, "reason": reasons.join(", "), "reporters": reporters.len() })
    });
    Ok(Reply::with_message(entries.collect(), message))
}

impl Admin {
    /// Handles `dismissreports KEY`. A later report lists the person again.
    pub(super) fn dismiss_reports(&self, params: &[Value]) -> Result<Reply, String> {
        let key = reported_key(params)?;
        let moderation = Arc::clone(&self.app.policy.current().moderation);
        let mut ids = BTreeSet::new();
        let scanned = read_newest(&self.store, &moderation, |report| {
            if open_accusations(report, &moderation).iter().any(|(accused, _)| *accused == key) {
                ids.insert(dismissal_id(report, key));
            }
        });
        scanned.map_err(|error| error.to_string())?;

        let reason = format!("dismisses a report about {}", key.to_npub());
        let request = |id| json!({ "method": "allowevent", "params": [id, reason] }).to_string();
        let requests: Vec<String> = ids.iter().map(ToString::to_string).map(request).collect();
        self.apply_and_replicate_all(&Vec::from_iter(requests.iter().map(String::as_bytes)))?;
        Ok(Reply::done(match ids.len() {
            0 => "nothing changed: no report about this key awaits a decision".to_owned(),
            1 => "the report is dismissed; a new one lists the key again".to_owned(),
            count => format!("{count} reports are dismissed; a new one lists the key again"),
        }))
    }
}

/// Parses the parameter of `dismissreports`.
pub(super) fn reported_key(params: &[Value]) -> Result<PubKey, String> {
    let text = params.first().and_then(Value::as_str).unwrap_or_default();
    read::pubkey(text).map_err(|cause| {
        format!("dismissreports: parameter 1 must be a public key in hex or as npub1...: {cause}")
    })
}

/// The people whom this report accuses, and why, unless they are banned or it was dismissed.
fn open_accusations(report: EventRef<'_>, moderation: &Moderation) -> Vec<(PubKey, String)> {
    // An event report also has a `p` tag for the author. Skip that tag unless it has a reason.
    let names_event = !report_targets(report, b"e").is_empty();
    let is_open = |(key, reason): &(PubKey, String)| {
        (!names_event || !reason.is_empty())
            && !moderation.banned_pubkeys.contains_key(key)
            && !moderation.is_event_allowed(&dismissal_id(report, *key))
    };
    let accused = report_targets(report, b"p").into_iter();
    accused.map(|(key, reason)| (PubKey(key), reason)).filter(is_open).collect()
}

/// The entry in the list of allowed events that dismisses what a report says about one person. The
/// report's own id would also dismiss what it says about others.
fn dismissal_id(report: EventRef<'_>, accused: PubKey) -> EventId {
    EventId(Sha256::digest([report.id().0, accused.0].concat()).into())
}

/// Visits a bounded number of the newest reports, using short read transactions. Returns a message
/// for the administrator if there are more.
fn read_newest(
    store: &Store,
    moderation: &Moderation,
    mut read: impl FnMut(EventRef<'_>),
) -> Result<Option<String>, ReadError> {
    let filter = Filter {
        kinds: Some([REPORT_KIND].into()),
        limit: Some(REPORTS_READ_MAX + 1),
        ..Filter::default()
    };
    let mut scan = Scan::of_everything(store, &[filter]);
    let mut count = 0;
    let mut sink = |_, report: EventRef<'_>| {
        count += 1;
        let is_banned = moderation.banned_pubkeys.contains_key(&report.pubkey())
            || moderation.banned_events.contains_key(&report.id());
        if count <= REPORTS_READ_MAX && report.has_signature() && !is_banned {
            read(report);
        }
        true
    };
    let budget = SliceBudget { events_max: SCAN_SLICE_EVENTS_MAX, time_max: SCAN_SLICE_MAX };
    while scan.slice(clock::now(), budget, &mut sink)? == ScanState::More {}
    let is_cut_short = count > REPORTS_READ_MAX;
    Ok(is_cut_short.then(|| {
        format!("the list is cut short: only the newest {REPORTS_READ_MAX} reports were read")
    }))
}

fn add_reason(reasons: &mut Vec<String>, reason: String) {
    if reasons.len() < REPORT_REASONS_MAX && !reasons.contains(&reason) {
        reasons.push(reason);
    }
}

/// Returns the id or pubkey, and the reason, from each of the report's tags called `name`.
fn report_targets(report: EventRef<'_>, name: &[u8]) -> Vec<([u8; 32], String)> {
    let named = |tag: TagRef<'_>| {
        let mut strings = tag.strings();
        if strings.next() != Some(TagStr::Text(name)) {
            return None;
        }
        let Some(TagStr::Hex(id)) = strings.next() else { return None };
        let reason = strings.next().map(TagStr::to_bytes).unwrap_or_default();
        // Truncate to 40 characters, which take at most 160 bytes.
        let start = String::from_utf8_lossy(&reason[..reason.len().min(160)]);
        Some((*id, start.chars().take(40).collect()))
    };
    report.tags().take(REPORT_TAGS_READ_MAX).filter_map(named).take(REPORTED_EVENTS_MAX).collect()
}
