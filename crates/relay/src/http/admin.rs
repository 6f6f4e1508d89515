//! Administration over HTTP (NIP-86), authorised by signed events (NIP-98).

mod auth;
mod removal;
mod usage;

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Context;
use hyper::StatusCode;
use serde_json::{Value, json};
use zeolite_policy::{FollowUp, Moderation, manage};
use zeolite_proto::{EventId, EventRef, Filter, Kind, TagRef, TagStr};
use zeolite_store::{ArchivePart, ReadError, Scan, ScanState, SliceBudget, Store};

use self::auth::AdminAuth;
use self::removal::Remover;
use crate::config::Config;
use crate::limits::{
    REPORT_REASONS_MAX, REPORT_TAGS_READ_MAX, REPORTED_EVENTS_MAX, REPORTS_READ_MAX,
    SCAN_SLICE_EVENTS_MAX, SCAN_SLICE_MAX,
};
use crate::server::{AppState, Core};
use crate::system::clock;

/// The media type of requests (NIP-86).
pub(super) const MEDIA_TYPE: &str = "application/nostr+json+rpc";

pub(super) struct Admin {
    app: Arc<AppState>,
    store: Store,
    auth: AdminAuth,
    remover: Remover,
}

impl Admin {
    /// Removes what is banned and still stored.
    pub(super) fn start(
        config: &Config,
        own_urls: Vec<String>,
        core: &Core,
    ) -> anyhow::Result<Self> {
        let remover = Remover::start(core).context("start administration")?;
        let auth = AdminAuth::open(config.admin.pubkeys.clone(), own_urls, &config.db);
        let (app, store) = (Arc::clone(core.app()), core.store().clone());
        Ok(Self { app, store, auth, remover })
    }

    /// Carries out one request. Takes as long as a write to disk, or a short scan.
    pub(super) fn answer(&self, token: Option<&str>, body: &[u8]) -> (StatusCode, String) {
        let (status, answer) = match self.auth.check(token, body, clock::now()) {
            Ok(admin) => match self.carry_out(body) {
                Ok(result) => {
                    let request = String::from_utf8_lossy(&body[..body.len().min(200)]);
                    tracing::info!(%admin, %request, "administration");
                    (StatusCode::OK, json!({ "result": result }))
                }
                Err(error) => (StatusCode::OK, json!({ "error": error })),
            },
            Err((status, why)) => (status, json!({ "error": why })),
        };
        (status, answer.to_string())
    }

    pub(super) fn carry_out(&self, body: &[u8]) -> Result<Value, String> {
        let outcome = self.app.policy.change(|state| manage(state, body));
        match outcome.map_err(|error| format!("the decision was not written: {error}"))?? {
            FollowUp::Done | FollowUp::ChangeDocument => {}
            FollowUp::Answer(list) => return Ok(list),
            FollowUp::ListReports => {
                let moderation = Arc::clone(&self.app.policy.current().moderation);
                return undecided_reports(&self.store, &moderation)
                    .map_err(|error| error.to_string());
            }
            FollowUp::ListTopAuthors => {
                return usage::top_authors(&self.store).map_err(|error| error.to_string());
            }
            FollowUp::ListTopClients => return Ok(usage::top_clients(&self.app.registry)),
            FollowUp::ListMembers(only) => return Ok(self.app.policy.current().list_members(only)),
            FollowUp::RemoveEvent(id) => self.remover.remove(ArchivePart::Event(id)),
            FollowUp::RemoveAuthor(author) => self.remover.remove(ArchivePart::Author(author)),
            FollowUp::Disconnect(network) => {
                self.app.registry.close_where(|peer| network.contains(peer), "blocked");
            }
        }
        Ok(true.into())
    }
}

const REPORT: Kind = Kind(1984);

/// Stored events that the newest reports name (NIP-56) and no administrator has decided on, with
/// their reasons. The work is bounded whatever the reports hold, and no read transaction is held
/// for long.
fn undecided_reports(store: &Store, moderation: &Moderation) -> Result<Value, ReadError> {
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
