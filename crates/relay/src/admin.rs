//! Administration over HTTP (NIP-86), authorised by signed events (NIP-98).

mod auth;
mod dry_run;
mod usage;

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::ensure;
use hyper::StatusCode;
use serde_json::{Value, json};
use zeolite_policy::{FollowUp, Moderation, manage};
use zeolite_proto::{EventId, EventRef, Filter, Kind, Seq, TagRef, TagStr};
use zeolite_store::{ArchivePart, ReadError, Scan, ScanState, SliceBudget, Store};

use self::auth::AdminAuth;
use crate::cluster::Node;
use crate::config::Config;
use crate::limits::{
    BANNED_EVENTS_MAX, REPORT_REASONS_MAX, REPORT_TAGS_READ_MAX, REPORTED_EVENTS_MAX,
    REPORTS_READ_MAX, SCAN_SLICE_EVENTS_MAX, SCAN_SLICE_MAX,
};
use crate::server::{AppState, Core};
use crate::system::clock;
use crate::upkeep::removal::Remover;

/// The media type of requests (NIP-86).
pub(crate) const MEDIA_TYPE: &str = "application/nostr+json+rpc";

pub(crate) struct Admin {
    app: Arc<AppState>,
    store: Store,
    auth: AdminAuth,
    remover: Remover,
    pub(crate) node: Option<Arc<Node>>,
}

impl Admin {
    pub(crate) fn new(
        config: &Config,
        own_urls: Vec<String>,
        core: &Core,
        remover: Remover,
        node: Option<Arc<Node>>,
    ) -> Self {
        let auth = AdminAuth::open(config.admin.pubkeys.clone(), own_urls, &config.db);
        let (app, store) = (Arc::clone(core.app()), core.store().clone());
        Self { app, store, auth, remover, node }
    }

    /// Carries out one request. Takes as long as a write to disk, or a short scan.
    pub(crate) fn answer(&self, token: Option<&str>, body: &[u8]) -> (StatusCode, String) {
        let (status, answer) =
            match self.auth.check(token, body, clock::now(), self.node.as_deref()) {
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

    /// `None` if the request is not from another node.
    pub(crate) fn answer_node(&self, request: &[u8]) -> Option<Vec<u8>> {
        self.node
            .as_ref()?
            .answer(request, |signature, at| self.auth.take_for_node(signature, at, clock::now()))
    }

    /// In a cluster, bans the events that `delete` removes: other nodes would bring them back.
    pub(crate) fn ban_deleted(&self, seqs: &[u64]) -> anyhow::Result<()> {
        if self.node.is_none() || seqs.is_empty() {
            return Ok(());
        }
        ensure!(
            self.app.policy.current().moderation.banned_events.len() < BANNED_EVENTS_MAX,
            "in a cluster, delete bans each event, and {BANNED_EVENTS_MAX} are banned; remove the \
             rest with `admin banpubkey` or a [[retention]] rule"
        );
        let mut orders = Vec::new();
        for seq in seqs {
            if let Some(event) = self.store.snapshot()?.get(Seq(*seq))? {
                let params = json!([event.id().to_string(), "deleted"]);
                orders.push(json!({ "method": "banevent", "params": params }).to_string());
            }
        }
        self.decide(&orders).map(|_| ()).map_err(anyhow::Error::msg)
    }

    /// Changes the lists, here and on other nodes. Returns the follow-up of the last order.
    fn decide(&self, orders: &[impl AsRef<[u8]>]) -> Result<FollowUp, String> {
        let mut decisions = Vec::new();
        let outcome = self.app.policy.change(|state| {
            // A store that was in a cluster may return to it.
            let is_recorded = self.node.is_some() || !state.decisions.is_empty();
            orders.iter().try_fold(FollowUp::Done, |_, order| {
                let follow_up = manage(state, order.as_ref())?;
                if is_recorded {
                    decisions.extend(state.record(order.as_ref(), clock::now_ms()));
                }
                Ok(follow_up)
            })
        });
        let outcome = outcome.map_err(|error| format!("the decision was not written: {error}"))?;
        if let Some(node) = &self.node {
            node.announce(&decisions);
        }
        outcome
    }

    pub(crate) fn carry_out(&self, body: &[u8]) -> Result<Value, String> {
        if let Some(request) = dry_run::asked_about(body) {
            return dry_run::effects(&self.app, &request);
        }
        match self.decide(&[body])? {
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
