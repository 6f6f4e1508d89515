//! Routes each relay message to the peer component that is waiting for it.

use zeolite_client::{Action, Refusal, Refused, Reply, Requester, denies_login, denies_negentropy};
use zeolite_proto::{Event, FromRelay, InvalidEvent};

use super::paging::AddEventResult;
use super::{Peer, PeerEvent};

/// Unsolicited events tolerated before disconnecting. Some relays match filters loosely.
const UNSOLICITED_EVENTS_MAX: u64 = 10_000;

impl Peer {
    pub(in crate::machine) fn receive(&mut self, message: FromRelay) {
        self.last_message_at = self.now();
        // Some relays greet with a challenge or a notice, and then fall silent.
        if !matches!(message, FromRelay::Auth { .. } | FromRelay::Notice { .. }) {
            self.has_answered = true;
            self.setup_until = self.setup_until.map(|until| until.min(self.last_message_at));
        }
        let client = &mut self.client;
        let reply = match message {
            FromRelay::Event { sub, event } => return self.handle_event(&sub, event),
            FromRelay::Ok { id, accepted, text } if client.login().awaits(&id) => {
                return self.handle_login_response(accepted, &text);
            }
            FromRelay::Ok { id, accepted, text } => {
                self.upload.take_answer(&id, accepted, &text, client);
                return self
                    .events
                    .extend(self.upload.take_reconnect_reason().map(PeerEvent::Fault));
            }
            FromRelay::Auth { challenge } => {
                self.has_challenged = true;
                let now = client.now();
                if client.login_mut().begin(&challenge, now) {
                    client.push_action(Action::SignLogin { challenge });
                }
                return;
            }
            FromRelay::Notice { text } => return self.handle_notice(&text),
            FromRelay::NegMsg { sub, hex } if self.session.owns(&sub) => {
                return self.session.handle_response(&hex, client);
            }
            FromRelay::NegErr { sub, text, cap } if self.session.owns(&sub) => {
                let refused = Refused::new(Refusal::of_request(&text, cap), text);
                return self.session.handle_refusal(refused, client);
            }
            FromRelay::Closed { sub, text } if self.session.owns(&sub) => {
                let refused = Refused::new(Refusal::of_request(&text, None), text);
                return self.session.handle_refusal(refused, client);
            }
            FromRelay::Closed { sub, text } => client.take_closed(&sub, &text),
            FromRelay::Eose { sub, hint } => client.take_eose(&sub, hint),
            FromRelay::NegErr { .. } | FromRelay::NegMsg { .. } | FromRelay::Count { .. } => None,
        };
        if let Some(reply) = reply {
            self.handle_reply(reply);
        }
    }

    fn handle_event(&mut self, sub: &str, event: Event) {
        let wall = self.wall();
        let client = &mut self.client;
        let is_asked = match client.take_event(sub, &event) {
            Some((Requester::Download, id)) => self.download.handle_event(id, event, client),
            Some((Requester::Lookup, id)) => self.lookup.handle_event(id, event, client),
            Some((Requester::Probe, _)) => self.probe.handle_event(event, client),
            Some((Requester::Paging, id)) => {
                let taken = self.paging.handle_event(id, event, wall, client);
                if taken == AddEventResult::Overflow {
                    self.events.push_back(PeerEvent::Fault("a page without end".into()));
                }
                taken != AddEventResult::Unsolicited
            }
            Some((Requester::Tail, id)) => {
                self.tail.record_event(id, client);
                // Ignore the echo of an upload, which may arrive before its `OK`.
                if !self.upload.is_sending(&event.id()) {
                    self.events.push_back(PeerEvent::Live(event));
                }
                true
            }
            Some((Requester::LoginPrompt, _)) => true,
            Some((Requester::Session | Requester::Upload, _)) => false,
            None => self.download.handle_late_event(event, client),
        };
        if !is_asked {
            self.record_unsolicited();
        }
    }

    /// Counts an event that can never be valid as a response, so that it is not requested again.
    /// Returns false if it is a repeat or a sample.
    pub(in crate::machine) fn receive_invalid(&mut self, sub: &str, event: InvalidEvent) -> bool {
        match self.client.count_event(sub) {
            Some((Requester::Download, request)) => self.download.handle_invalid(request, event.id),
            Some((Requester::Paging, request)) => event
                .created_at
                .is_none_or(|at| self.paging.handle_invalid(request, (at, event.id))),
            requester => matches!(requester, Some((Requester::Tail, _))),
        }
    }

    /// Counts an event that was not requested or does not match its filter.
    pub(in crate::machine) fn record_unsolicited(&mut self) {
        self.unasked += 1;
        self.events.push_back(PeerEvent::Unsolicited);
        if self.unasked.is_multiple_of(UNSOLICITED_EVENTS_MAX) {
            self.events.push_back(PeerEvent::Fault("events that were not asked for".into()));
        }
    }

    pub(super) fn handle_reply(&mut self, Reply { requester, id, ending }: Reply) {
        let wall = self.wall();
        let client = &mut self.client;
        match requester {
            Requester::LoginPrompt => {
                if let Some((text, is_served)) = self.auth_trigger.handle_end(&ending, client) {
                    self.events.push_back(PeerEvent::LoginRefused { text, is_served });
                }
            }
            Requester::Tail => self.tail.handle_end(id, ending, client),
            Requester::Download => self.download.handle_end(id, ending, client),
            Requester::Lookup => self.lookup.handle_end(id, ending, client),
            Requester::Paging => self.paging.handle_end(id, ending, wall, client),
            Requester::Probe => self.probe.handle_end(ending, client),
            Requester::Session | Requester::Upload => {}
        }
    }

    fn handle_login_response(&mut self, accepted: bool, text: &str) {
        let now = self.now();
        let was_logged_in = self.is_logged_in();
        self.client.login_mut().finish(accepted, now);
        self.client.note_progress();
        if was_logged_in {
            return;
        }
        if accepted {
            self.has_auth_hint = false;
            self.tail.restart(&mut self.client);
            self.upload.renew();
            self.events.push_back(PeerEvent::LoggedIn);
        } else if self.auth_trigger.handle_login_refusal(text) {
            self.events
                .push_back(PeerEvent::LoginRefused { text: text.to_owned(), is_served: true });
        }
    }

    fn handle_notice(&mut self, text: &str) {
        self.client.trouble(format!("notice: {text}"));
        if self.session.is_opening() && denies_negentropy(text) {
            return self.session.give_up(Refused::new(Refusal::Final, text), &mut self.client);
        }
        if self.client.login().is_unanswered(self.now()) && denies_login(text) {
            return self.handle_login_response(false, text);
        }
        let is_shared = self.upload.is_asking() || self.session.requested_at().is_some();
        self.client.take_notice(text, is_shared);
        self.upload.take_notice(text, &self.client);
    }
}
