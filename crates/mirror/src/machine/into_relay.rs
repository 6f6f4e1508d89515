//! An adapter that makes the `--into` relay act as the machine's local store.
//!
//! Writes become uploads and reads become requests by id. Sets are compared by forwarding each
//! relay's NIP-77 response to the other as the next request ([`Intermediary`]), or by pagination.

use std::collections::VecDeque;
use std::time::Duration;

use zeolite_client::{Refusal, Refused, UploadEvent, UploadOutcome, is_rare};
use zeolite_proto::{Event, EventId, Filter, Outcome, Reason};
use zeolite_reconcile::{FrameLimit, Intermediary, SetItem, SortedSet};

use super::interface::{
    ComparisonId, Differences, Effect, Input, ReconcileError, ReconcileStep, SetStep, StepResult,
};
use super::limits::{LISTED_IDS_MAX, RECENT_IDS_MAX};
use super::peer::query::Query;
use super::peer::{
    Capacity, DownloadEvent, PageEvent, PagerOptions, Past, Peer, PeerEvent, ProbeResult,
    SessionEvent,
};
use super::plan::removals::RemovalScope;
use super::plan::scope::Scope;
use super::plan::strategy::Strategy;
use super::plan::window::{EventKey, Role, Window};
use super::recent_ids::RecentIds;
use super::results::evidence::Observation;
use super::set_check::{SetCheck, SetVerdict};
use super::transfers::read_back::ReadBack;
use super::transfers::{
    IngestQueue, deleted_as_superseded, is_relay_announcement, rejection_label,
};
use crate::settings::{Direction, Settings};

/// Consecutive connections without progress that are retried transparently. After that, the machine
/// gets `LocalLost`.
const TRANSPARENT_RECONNECTS_MAX: u32 = 1;

/// Events sampled to verify this relay's NIP-77 set before copying from it.
const SAMPLE_EVENTS: u64 = 16;

/// A notification from the `--into` adapter to the machine.
#[derive(Debug)]
pub(super) enum DestinationEvent {
    /// The input that a local store would have produced.
    Input(Input),
    /// The relay rejected an event. Holds the label under which it is counted.
    Refusal(&'static str),
    Observed(Observation),
    /// The relay has rejected this event, perhaps not for the first time.
    Rejected(EventId, Observation),
    /// The relay lists this event but does not serve it.
    Withheld(EventId),
    /// The result of [`DestinationRelay::probe`].
    Probed(ProbeResult),
    /// The relay may have events that the latest comparison did not see.
    MayHaveNewEvents,
}

/// A NIP-77 comparison between the upstream and this relay.
struct Comparison {
    id: ComparisonId,
    filter: Filter,
    /// The set check, which runs first if events are copied from this relay.
    check: Option<SetCheck>,
    intermediary: Intermediary,
    /// The largest messages that the upstream and this relay accept.
    upstream_frame: FrameLimit,
    frame: FrameLimit,
    /// The differences that the upstream's latest response showed.
    found: Differences,
}

/// A pending diff between the upstream's event list and this relay's.
struct List {
    id: ComparisonId,
    filter: Filter,
    is_asked: bool,
    /// The upstream's events, sorted.
    upstream: Vec<EventKey>,
    own: Vec<SetItem>,
}

pub(super) struct DestinationRelay {
    pub peer: Peer,
    pub read_back: ReadBack,
    is_source: bool,
    capacity: Capacity,
    /// The machine considers this relay unavailable.
    is_lost: bool,
    is_following: bool,
    /// The probe in flight is the catch-up's.
    is_probing: bool,
    comparison: Option<Comparison>,
    /// Pending list comparisons, processed one at a time.
    lists: VecDeque<List>,
    query: Option<(ComparisonId, Query)>,
    /// Events whose upload failed. They are not resent before the next audit.
    failed: RecentIds,
    outcomes: Vec<(EventId, Outcome)>,
    read: Vec<(EventId, Option<Event>)>,
    events: VecDeque<DestinationEvent>,
}

impl DestinationRelay {
    pub(super) fn new(settings: &Settings, scope: &Scope, jitter: f64) -> Self {
        let mut peer = Peer::new(settings, scope.main_only(), jitter);
        peer.removal_filters =
            RemovalScope::live_filters(RemovalScope::all(settings), Direction::Up);
        peer.set_strategy(&Strategy::of_mirror(settings));
        Self {
            peer,
            read_back: ReadBack::new(RECENT_IDS_MAX),
            is_source: settings.dir.is_up(),
            // No backpressure is needed, because the machine limits its own requests.
            capacity: Capacity {
                events: settings.limits.ingest_events_max,
                bytes: usize::MAX,
                is_empty: true,
                may_read_socket: true,
            },
            is_lost: true,
            is_following: false,
            is_probing: false,
            comparison: None,
            lists: VecDeque::new(),
            query: None,
            failed: RecentIds::new(RECENT_IDS_MAX),
            outcomes: Vec::new(),
            read: Vec::new(),
            events: VecDeque::new(),
        }
    }

    pub(super) fn poll(&mut self) -> Option<DestinationEvent> {
        self.events.pop_front()
    }

    /// Clears past failures, so that the affected events and requests are retried.
    pub(super) fn allow_retries(&mut self) {
        self.failed.clear();
        self.peer.allow_retries();
    }

    /// Handles an input from this relay's connection.
    pub(super) fn handle(&mut self, now: Duration, input: Input) {
        self.peer.client.set_now(now);
        match input {
            Input::Connected { wall, limits } if !self.peer.is_up() => {
                self.peer.reconnect_policy.on_connected();
                self.peer.connect(wall, limits);
                if std::mem::take(&mut self.is_lost) {
                    self.events.push_back(DestinationEvent::Input(Input::LocalBack));
                } else if self.is_following {
                    self.events.push_back(DestinationEvent::MayHaveNewEvents);
                }
            }
            Input::Disconnected { reason } => self.on_disconnected(reason),
            Input::Received(message) if self.peer.is_up() => self.peer.receive(message),
            Input::AuthHint => self.peer.has_auth_hint = true,
            Input::LoginSigned { id, event } => self.peer.send_login(id, &event),
            // A message that cannot be read is ignored. The request that waits for it times out.
            _ => {}
        }
        self.handle_peer_events();
    }

    /// Closes any open connection, and reconnects after a backoff.
    fn on_disconnected(&mut self, reason: String) {
        self.peer.disconnect(&reason);
        self.peer.reconnect();
        if self.cancel_if_unavailable() {
            self.events.push_back(DestinationEvent::Input(Input::LocalLost { reason }));
        }
    }

    /// Cancels all work and returns true, unless the outage is still short enough to hide from the machine.
    pub(super) fn cancel_if_unavailable(&mut self) -> bool {
        self.is_lost |= self.peer.reconnect_policy.failures() > TRANSPARENT_RECONNECTS_MAX;
        if self.is_lost {
            self.comparison = None;
            self.lists.clear();
            self.query = None;
            self.is_probing = false;
            self.peer.cancel_all();
            self.flush();
        }
        self.is_lost
    }

    /// Replaces an open but unusable connection, cancelling all work.
    fn fail(&mut self, reason: String) {
        if self.peer.is_up() {
            self.is_lost = true;
            self.on_disconnected(reason);
        }
    }

    /// Executes an effect that is addressed to the local side.
    pub(super) fn execute(&mut self, effect: Effect, inbox: &IngestQueue) {
        match effect {
            Effect::FollowLocal => {
                self.is_following = true;
                self.peer.subscribe_live();
            }
            _ if self.is_lost => {}
            Effect::Ingest(events) => {
                for event in events {
                    if self.failed.contains(&event.id()) {
                        self.outcomes.push((event.id(), Outcome::Failed));
                        continue;
                    }
                    self.read_back.classify(&event);
                    if inbox.is_live(&event.id()) {
                        self.peer.upload.push_event(event);
                    } else {
                        self.peer.upload.push_backlog(event);
                    }
                }
            }
            Effect::FetchLocal { ids, .. } => {
                let unread = ids.into_iter().filter(|id| !self.peer.download.push(*id));
                self.read.extend(unread.map(|id| (id, None)));
            }
            Effect::QueryLocal { id, filter, .. } => {
                // Any list that is still pending belongs to a cancelled catch-up.
                self.lists.clear();
                self.query = Some((id, Query::start(vec![filter], &mut self.peer)));
            }
            Effect::Reconcile { id, step } => {
                // Any probe that is still pending belongs to a cancelled catch-up.
                self.is_probing = false;
                self.reconcile(id, step);
            }
            Effect::EndReconcile => {
                self.comparison = None;
                self.peer.close_session();
            }
            _ => {}
        }
    }

    pub(super) fn advance(&mut self, now: Duration) {
        self.peer.client.set_now(now);
        loop {
            self.check_set();
            if let Some((id, query)) = self.query.take_if(|_| self.peer.paging.is_idle()) {
                let result = match query.finish() {
                    (events, Some(error)) if events.is_empty() => Err(error),
                    (events, error) => {
                        let refused = error.map(|it| Observation::DeletionsRefused(it.into_text()));
                        self.events.extend(refused.map(DestinationEvent::Observed));
                        Ok(events)
                    }
                };
                self.events.push_back(DestinationEvent::Input(Input::LocalMatches { id, result }));
            }
            self.compare_lists();
            self.peer.pump(self.capacity);
            if !self.handle_peer_events() {
                break;
            }
        }
        self.flush();
    }

    pub(super) fn probe(&mut self, filter: Filter) {
        self.is_probing = true;
        self.peer.probe(filter);
        self.peer.pump(self.capacity);
    }

    /// Verifies that accepted uploads are served. Once finished, returns the dropped events.
    pub(super) fn pump_read_back(&mut self) -> Option<Vec<EventId>> {
        let dropped = self.read_back.pump(&mut self.peer);
        if dropped.is_none() {
            self.peer.pump(self.capacity);
        }
        dropped
    }

    /// Reports the buffered upload outcomes and fetched events to the machine.
    fn flush(&mut self) {
        if !self.outcomes.is_empty() {
            let outcomes = std::mem::take(&mut self.outcomes);
            self.events.push_back(DestinationEvent::Input(Input::Ingested(outcomes)));
        }
        if !self.read.is_empty() {
            let (ids, found) = self.read.drain(..).unzip();
            self.events.push_back(DestinationEvent::Input(Input::LocalEvents { ids, found }));
        }
    }

    /// Handles all pending peer events. Returns false if there were none.
    fn handle_peer_events(&mut self) -> bool {
        let mut are_any = false;
        while let Some(event) = self.peer.poll() {
            are_any = true;
            self.handle_peer_event(event);
        }
        are_any
    }

    fn handle_peer_event(&mut self, event: PeerEvent) {
        match event {
            PeerEvent::Live(event) => {
                self.events.push_back(DestinationEvent::Input(Input::LocalLive(event)))
            }
            PeerEvent::Download(DownloadEvent::Received(event)) => {
                self.read.push((event.id(), Some(event)))
            }
            PeerEvent::Download(DownloadEvent::Withheld(id)) => {
                self.events.push_back(DestinationEvent::Withheld(id));
                self.read.push((id, None));
            }
            PeerEvent::Download(DownloadEvent::Unserved(ids, refused)) => {
                self.observe_refusal(refused);
                self.read.extend(ids.into_iter().map(|id| (id, None)));
            }
            // This cannot occur: only the upstream's downloads use the claim table.
            PeerEvent::Download(DownloadEvent::Settled { .. }) => {}
            PeerEvent::Upload(UploadEvent::Done { id, outcome: upload, .. }, event) => {
                self.handle_upload_outcome(id, upload, event.as_ref())
            }
            PeerEvent::Lookup(event) => self.read_back.handle_lookup(event),
            PeerEvent::Page(event) => match &mut self.query {
                Some((_, query)) => query.handle(event, &mut self.peer),
                None => self.handle_page(event),
            },
            PeerEvent::Session(event) => self.handle_session(event),
            PeerEvent::ProbeResult(probed) if std::mem::take(&mut self.is_probing) => {
                self.events.push_back(DestinationEvent::Probed(probed));
            }
            PeerEvent::ProbeResult(probed) => match &mut self.comparison {
                Some(Comparison { check: Some(check), .. }) => {
                    check.handle_probe(probed, &self.peer)
                }
                _ => self.read_back.handle_probe(probed),
            },
            PeerEvent::LoggedIn | PeerEvent::Gap => {
                self.events.push_back(DestinationEvent::MayHaveNewEvents)
            }
            PeerEvent::LoginRefused { text, is_served: false } => {
                self.fail(format!("the login is refused: {text}"));
            }
            PeerEvent::Fault(reason) if self.peer.is_up() => self.on_disconnected(reason),
            PeerEvent::LoginRefused { .. }
            | PeerEvent::Fault(_)
            | PeerEvent::Upload(..)
            | PeerEvent::Unsolicited => {}
        }
    }

    fn observe_refusal(&mut self, Refused { kind, text }: Refused) {
        self.events.push_back(DestinationEvent::Observed(match kind {
            Refusal::Auth => Observation::AuthRequired(text),
            _ => Observation::LocalFailed(text),
        }));
    }

    fn handle_upload_outcome(&mut self, id: EventId, upload: UploadOutcome, event: Option<&Event>) {
        self.events.extend(rejection_label(&upload).map(DestinationEvent::Refusal));
        let upload = deleted_as_superseded(upload);
        let blocked = || Outcome::Blocked(Reason::blocked("the relay refuses it"));
        let outcome = match upload {
            UploadOutcome::Accepted => {
                self.read_back.add(id);
                Outcome::Stored
            }
            UploadOutcome::Duplicate => Outcome::Duplicate,
            UploadOutcome::Superseded => Outcome::Superseded,
            UploadOutcome::Protected if is_relay_announcement(event) => blocked(),
            UploadOutcome::Protected => {
                self.events.push_back(DestinationEvent::Rejected(id, Observation::Protected));
                blocked()
            }
            UploadOutcome::Refused(ref text) => Outcome::Blocked(Reason::blocked(text.clone())),
            UploadOutcome::TooLarge { .. } => blocked(),
            UploadOutcome::Failed(_) => {
                self.failed.insert(&id, 0);
                Outcome::Failed
            }
            UploadOutcome::Barred(_) | UploadOutcome::Unread => Outcome::Failed,
        };
        self.events.extend(Observation::of_upload(id, upload).map(|observation| match outcome {
            Outcome::Blocked(_) => DestinationEvent::Rejected(id, observation),
            _ => DestinationEvent::Observed(observation),
        }));
        self.outcomes.push((id, outcome));
    }
}

/// Comparisons by NIP-77.
impl DestinationRelay {
    fn reconcile(&mut self, id: ComparisonId, step: ReconcileStep) {
        match step {
            ReconcileStep::Start { filter, frame_bytes_max } => {
                let window = Window::new(&filter, Role::Main).filter(|_| self.is_source);
                let check =
                    window.map(|window| SetCheck::new(window, SAMPLE_EVENTS, false, &self.peer));
                let needs_check = check.is_some();
                self.comparison = Some(Comparison {
                    id,
                    filter,
                    check,
                    intermediary: Intermediary::default(),
                    upstream_frame: frame_limit(frame_bytes_max),
                    frame: FrameLimit::LEAST,
                    found: Differences::default(),
                });
                if !needs_check {
                    self.begin_session();
                }
            }
            ReconcileStep::Answer(_) if self.comparison.is_none() => {
                self.respond(id, Err(ReconcileError::Busy("the session has ended".to_owned())));
            }
            ReconcileStep::Answer(message) => self.forward_to_relay(&message),
            ReconcileStep::List { filter, items } => {
                let list = List { id, filter, is_asked: false, upstream: items, own: Vec::new() };
                self.lists.push_back(list);
            }
        }
    }

    fn check_set(&mut self) {
        let Some(Comparison { check: Some(check), .. }) = &mut self.comparison else { return };
        match check.pump(&mut self.peer, &|_| false) {
            None => {}
            Some(SetVerdict::Whole | SetVerdict::Outdated { .. }) => self.begin_session(),
            Some(SetVerdict::Contradicted(how)) => {
                self.end_comparison(ReconcileError::Unsupported(how))
            }
            Some(SetVerdict::Inconclusive(refused)) => {
                self.end_comparison(to_reconcile_error(refused))
            }
        }
    }

    fn begin_session(&mut self) {
        let Some(comparison) = &mut self.comparison else { return };
        comparison.check = None;
        comparison.frame = frame_limit(self.peer.begin_session(comparison.filter.clone()));
        let request = comparison.intermediary.question().to_vec();
        self.return_to_machine(Some(request));
    }

    fn respond(&mut self, id: ComparisonId, result: StepResult) {
        self.events.push_back(DestinationEvent::Input(Input::Reconciled { id, result }));
    }

    /// Forwards the upstream's NIP-77 response to this relay as the next request.
    fn forward_to_relay(&mut self, response: &[u8]) {
        let Some(comparison) = &mut self.comparison else { return };
        match comparison.intermediary.step(response, comparison.frame) {
            Err(error) => self.end_comparison(ReconcileError::Unsupported(error.to_string())),
            Ok(progress) => {
                let found = Differences::from(progress);
                comparison.found = Differences { next: None, ..found };
                match found.next {
                    Some(request) => self.peer.session.send_request(request),
                    None => self.return_to_machine(None),
                }
            }
        }
    }

    /// Returns the differences so far, and the next message for the upstream, to the machine.
    fn return_to_machine(&mut self, next: Option<Vec<u8>>) {
        let Some(Comparison { id, found, .. }) = &mut self.comparison else { return };
        let (id, found) = (*id, std::mem::take(found));
        if next.is_none() {
            self.comparison = None;
            self.peer.close_session();
            self.peer.client.note_gain();
        }
        self.respond(id, Ok(Differences { next, ..found }));
    }

    fn end_comparison(&mut self, error: ReconcileError) {
        self.peer.close_session();
        if let Some(Comparison { id, .. }) = self.comparison.take() {
            self.respond(id, Err(error));
        }
    }

    fn handle_session(&mut self, event: SessionEvent) {
        let Some(comparison) = &mut self.comparison else { return };
        match (event, &mut comparison.check) {
            (event, Some(check)) => check.handle_session(event),
            (SessionEvent::Response(response), None) => {
                match comparison.intermediary.step(&response, comparison.upstream_frame) {
                    Err(error) => {
                        self.end_comparison(ReconcileError::Unsupported(error.to_string()))
                    }
                    Ok(progress) => {
                        // This response is the `--into` relay's, so `have` and `need` are swapped.
                        let Differences { next, have, need, .. } = progress.into();
                        comparison.found.need.extend(have);
                        comparison.found.have.extend(need);
                        self.return_to_machine(next);
                    }
                }
            }
            (SessionEvent::Interrupted, None) => {
                let text =
                    self.peer.session.refusal.clone().unwrap_or("the connection is lost".into());
                self.end_comparison(ReconcileError::Busy(text));
            }
            (SessionEvent::Refused(refused), None) => {
                self.end_comparison(to_reconcile_error(refused))
            }
        }
    }
}

/// Comparisons by pagination.
impl DestinationRelay {
    fn compare_lists(&mut self) {
        while self.peer.paging.is_idle()
            && let Some(list) = self.lists.front_mut()
        {
            if !std::mem::replace(&mut list.is_asked, true) {
                let chunks = self.peer.known().lists().split(&list.filter);
                for window in chunks.iter().filter_map(|chunk| Window::new(chunk, Role::Main)) {
                    let is_thorough = list.upstream.is_empty() && !is_rare(&window.chunk.filter);
                    self.peer.paging.read(window, PagerOptions { past: Past::Unread, is_thorough });
                }
            } else if let Some(List { id, upstream, own, .. }) = self.lists.pop_front() {
                self.respond(id, SetStep::List(&upstream).over(&SortedSet::new(own)));
            }
        }
    }

    fn handle_page(&mut self, event: PageEvent) {
        let Some(list) = self.lists.front_mut() else { return };
        let error = match event {
            PageEvent::Read(_, items) => {
                let items = items.into_iter();
                list.own.extend(items.map(|(time, id)| SetItem { timestamp: time.0, id: id.0 }));
                if list.own.len() <= LISTED_IDS_MAX {
                    return;
                }
                ReconcileError::TooLarge(format!("more than {LISTED_IDS_MAX} events here"))
            }
            PageEvent::Unread(window, _) => {
                let text = format!("its pages do not show all {}", window.span);
                return self
                    .events
                    .push_back(DestinationEvent::Observed(Observation::LocalFailed(text)));
            }
            PageEvent::Refused(window, refused) => {
                let chunk = &window.chunk.filter;
                if self.peer.known_mut().narrow(std::slice::from_ref(&list.filter), chunk, &refused)
                {
                    list.is_asked = false;
                    list.own.clear();
                    return self.peer.stop_paging();
                }
                // Record the failure, but keep copying the other kinds.
                if self.peer.known().lists().kind_rules.is_apart(chunk) {
                    return self.observe_refusal(refused);
                }
                self.observe_refusal(refused.clone());
                ReconcileError::Unsupported(refused.text)
            }
            _ => return,
        };
        self.peer.stop_paging();
        if let Some(List { id, .. }) = self.lists.pop_front() {
            self.respond(id, Err(error));
        }
    }
}

fn frame_limit(bytes_max: usize) -> FrameLimit {
    FrameLimit::new(bytes_max).unwrap_or(FrameLimit::LEAST)
}

fn to_reconcile_error(Refused { kind, text }: Refused) -> ReconcileError {
    match kind {
        Refusal::TooLarge => ReconcileError::TooLarge(text),
        _ => ReconcileError::Unsupported(text),
    }
}
