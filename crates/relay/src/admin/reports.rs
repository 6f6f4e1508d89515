//! `listeventsneedingmoderation`: the events that users have reported (NIP-56).

use std::collections::BTreeMap;

use serde_json::{Value, json};
use zeolite_policy::Moderation;
use zeolite_proto::{EventId, EventRef, Filter, Kind, TagRef, TagStr};
use zeolite_store::{ReadError, Scan, ScanState, SliceBudget, Store};

use crate::limits::{
    REPORT_REASONS_MAX, REPORT_TAGS_READ_MAX, REPORTED_EVENTS_MAX, REPORTS_READ_MAX,
    SCAN_SLICE_EVENTS_MAX, SCAN_SLICE_MAX,
};
use crate::system::clock;

const REPORT: Kind = Kind(1984);

/// Stored events that the newest reports name (NIP-56) and no administrator has decided on, with
/// their reasons. The work is bounded whatever the reports hold, and no read transaction is held
/// for long.
pub(super) fn undecided(store: &Store, moderation: &Moderation) -> Result<Value, ReadError> {
    let filter =
        Filter { kinds: Some([REPORT].into()), limit: Some(REPORTS_READ_MAX), ..Filter::default() };
    let mut scan = Scan::of_everything(store, &[filter]);
    let mut reported: BTreeMap<EventId, Vec<String>> = BTreeMap::new();
    let mut read = |report: EventRef<'_>| {
        for (id, reason) in targets(report) {
            if !moderation.is_event_settled(&id) {
                let reasons = reported.entry(id).or_default();
                if reasons.len() < REPORT_REASONS_MAX && !reasons.contains(&reason) {
                    reasons.push(reason);
                }
            }
        }
        true
    };
    let budget = SliceBudget { events_max: SCAN_SLICE_EVENTS_MAX, time_max: SCAN_SLICE_MAX };
    while scan.slice(clock::now(), budget, &mut |_, report| read(report))? == ScanState::More {}
    let mut list = Vec::new();
    for (id, reasons) in reported {
        if store.contains(&id)? {
            list.push(json!({ "id": id.to_string(), "reason": reasons.join(", ") }));
        }
    }
    Ok(list.into())
}

/// The events that a report names, each with a reason.
fn targets(report: EventRef<'_>) -> Vec<(EventId, String)> {
    let named = |tag: TagRef<'_>| {
        let mut strings = tag.strings();
        if strings.next() != Some(TagStr::Text(b"e")) {
            return None;
        }
        let Some(TagStr::Hex(id)) = strings.next() else { return None };
        let reason = strings.next().map(TagStr::to_bytes).unwrap_or_default();
        // 40 characters, of at most four bytes.
        let start = String::from_utf8_lossy(&reason[..reason.len().min(160)]);
        Some((EventId(*id), start.chars().take(40).collect()))
    };
    report.tags().take(REPORT_TAGS_READ_MAX).filter_map(named).take(REPORTED_EVENTS_MAX).collect()
}
