//! Dispatches events from the peers to the machine's other components.

use zeolite_client::KindRules;
use zeolite_proto::Event;

use crate::machine::into_relay::DestinationEvent;
use crate::machine::peer::{DownloadEvent, PageEvent, PeerEvent, SessionEvent};
use crate::machine::plan::strategy::SyncSubject;
use crate::machine::results::cause::Cause;
use crate::machine::results::evidence::Observation;
use crate::machine::results::progress::End;
use crate::machine::transfers::Origin;
use crate::machine::{ConnectionState, Machine};
use crate::settings::Direction;

impl Machine {
    /// Handles all pending peer events. Returns false if there were none.
    pub(in crate::machine) fn handle_peer_events(&mut self) -> bool {
        let mut are_any = false;
        while self.connection != ConnectionState::Finished
            && let Some(event) = self.peer.poll()
        {
            are_any = true;
            self.handle_peer_event(event);
        }
        are_any
    }

    pub(super) fn handle_peer_event(&mut self, event: PeerEvent) {
        match event {
            PeerEvent::Live(event) => {
                let is_removal = !self.peer.removal_filters.is_empty()
                    && !self.scope.may_download(event.view())
                    && self.catch_up.removals.offer_live(&event, Direction::Down);
                if !is_removal {
                    self.receive(event, Origin::Live);
                }
            }
            PeerEvent::Page(event) if self.live_downloads.is_reading() => {
                self.handle_gap_page(event)
            }
            PeerEvent::Page(event) if self.catch_up.removals.is_paging() => {
                let (catch_up, mut ctx) = self.context();
                catch_up.removals.handle_page(event, &mut ctx);
            }
            PeerEvent::Download(DownloadEvent::Received(event)) => {
                self.receive(event, Origin::Fetched)
            }
            PeerEvent::Page(PageEvent::Received(event, chunk)) => {
                self.coverage.record_seen(event.kind());
                self.receive(event, Origin::Paged(chunk))
            }
            PeerEvent::Unsolicited => self.transfers.counts.unasked += 1,
            PeerEvent::Download(DownloadEvent::Withheld(id)) => {
                self.transfers.record_withheld(&id);
                self.evidence.add(Observation::Withheld(1));
                if !self.peer.is_logged_in() {
                    self.state_tracker.record_anonymous_id();
                }
            }
            PeerEvent::Download(DownloadEvent::Settled { id, is_outdated }) => {
                self.transfers.record_fetched_elsewhere(&id, is_outdated);
            }
            PeerEvent::Download(DownloadEvent::Unserved(..))
            | PeerEvent::Lookup(_)
            | PeerEvent::Page(_)
            | PeerEvent::Session(_)
            | PeerEvent::ProbeResult(_) => self.pass_to_catch_up(event),
            PeerEvent::Upload(update, event) => {
                event.iter().for_each(|event| self.record_sent(event));
                if self.settings.live_only {
                    self.on_live_upload_update(&update, event.as_ref());
                }
                if let Some(observation) =
                    self.transfers.record_upload(update, event.as_ref(), &mut self.peer)
                {
                    self.evidence.add(observation);
                }
            }
            PeerEvent::LoggedIn => self.on_authenticated(),
            // This is not an error for a collector, which tries one key at every relay, or for an
            // upload, where each `OK` shows whether authentication was needed.
            PeerEvent::LoginRefused { is_served: true, .. }
                if self.strategy.subject == SyncSubject::People || !self.settings.dir.is_down() => {
            }
            PeerEvent::LoginRefused { text, is_served: true } => self.refused_login = Some(text),
            PeerEvent::LoginRefused { text, .. } if self.settings.is_one_shot() => {
                self.evidence.add(Observation::LoginRefused(text.clone()));
                self.finish(End::LoginRefused(text));
            }
            PeerEvent::LoginRefused { text, .. } => {
                self.fail(format!("the login is refused: {text}"))
            }
            PeerEvent::Gap => {
                self.state_tracker.set_live_since(None, &self.transfers);
                self.schedule.record_gap();
            }
            PeerEvent::Fault(reason) => self.fail(reason),
        }
    }

    pub(in crate::machine) fn fail(&mut self, reason: String) {
        if self.connection == ConnectionState::Up {
            self.reconnect(reason);
        }
    }

    fn receive(&mut self, event: Event, origin: Origin) {
        if self.is_local_lost {
            return;
        }
        if self.into.is_some() {
            self.record_sent(&event);
        }
        let peer = &self.peer;
        if origin != Origin::Live && peer.tail.has_missed(&event, peer.wall(), peer.now()) {
            self.missed_live.get_or_insert(event.id());
        }
        // After a filter change, the old subscription may still deliver non-matching events.
        let is_expected = origin == Origin::Live && self.peer.tail.is_changing();
        if !self.transfers.receive(event, origin) && !is_expected {
            self.peer.record_unsolicited();
        } else if origin == Origin::Live {
            self.peer.client.note_gain();
        }
    }

    fn record_sent(&mut self, event: &Event) {
        if self.catch_up.removals.record_sent(event) {
            self.coverage.mark_changed();
        }
    }

    fn pass_to_catch_up(&mut self, event: PeerEvent) {
        match &event {
            PeerEvent::Session(SessionEvent::Response(_)) => {
                self.progress.method = Some("negentropy")
            }
            PeerEvent::ProbeResult(Ok(events)) => {
                events.iter().for_each(|event| self.transfers.record_served(event));
            }
            PeerEvent::Page(event) => self.record_page(event),
            _ => {}
        }
        let (catch_up, mut ctx) = self.context();
        catch_up.handle(event, &mut ctx);
    }

    fn record_page(&mut self, event: &PageEvent) {
        // Rejected kinds are always retried by pagination, which must not change `method`.
        let has_refused_kinds = self.peer.known().lists().kind_rules != KindRules::default();
        let is_compared = (self.strategy.subject == SyncSubject::People || has_refused_kinds)
            && self.evidence.first(Cause::NoNegentropy).is_none()
            && self.evidence.first(Cause::Contradicted).is_none();
        if !is_compared || self.progress.method.is_none() {
            self.progress.method = Some("req");
        }
        match event {
            PageEvent::Requested => self.transfers.counts.pages += 1,
            PageEvent::Read(window, _) if !self.peer.is_logged_in() => {
                self.state_tracker.record_anonymous_span(window.span);
            }
            _ => {}
        }
    }

    /// Invalidates what was read before authentication, since events may have been hidden.
    fn on_authenticated(&mut self) {
        self.state_tracker.on_authenticated(&mut self.coverage, &mut self.transfers);
        self.state_tracker.set_live_since(None, &self.transfers);
        if self.evidence.first(Cause::PrivateKinds).is_some() {
            self.evidence.forget(Cause::PrivateKinds);
            self.catch_up.allow_retries(self.peer.known_mut());
            self.restart_catch_up();
        }
    }

    pub(in crate::machine) fn handle_destination_event(&mut self, event: DestinationEvent) {
        match event {
            DestinationEvent::Input(input) => self.handle_input(input),
            DestinationEvent::Refusal(word) => {
                *self.transfers.counts.refused_here.entry(word).or_default() += 1;
            }
            DestinationEvent::Observed(observation) => self.evidence.add(observation),
            DestinationEvent::Rejected(id, mut observation) => {
                // With `private`, the destination is a replica, as it is for an upload.
                if observation == Observation::Protected && self.settings.sends_private() {
                    observation = Observation::ProtectedThere;
                }
                // A retry of a sampled event was counted when it was first rejected.
                if !self.transfers.ledger.is_rejected_locally(&id) {
                    self.evidence.add(observation);
                }
            }
            DestinationEvent::Withheld(id) => {
                self.transfers.record_withheld_locally(&id);
                self.evidence.add(Observation::Withheld(1));
            }
            DestinationEvent::Probed(probed) => {
                let (catch_up, mut ctx) = self.context();
                catch_up.handle_destination_probe(&probed, &mut ctx);
            }
            DestinationEvent::MayHaveNewEvents => self.schedule.record_gap(),
        }
    }
}
