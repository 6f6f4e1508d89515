//! Hands each message of a relay to the part that waits for it.

use zeolite_proto::{Event, FromRelay};

use super::line::{Asker, Reply};
use super::paging::Taken;
use super::refusal::{Refusal, Refused, denies_login, denies_negentropy};
use super::{Peer, PeerEvent};
use crate::machine::interface::Effect;

/// Events that were not asked for until the connection is given up. Some relays read filters loosely
/// and send a few.
const UNASKED_MAX: u64 = 10_000;

impl Peer {
    pub(in crate::machine) fn receive(&mut self, message: FromRelay) {
        self.heard_at = self.now();
        // Some relays greet with a challenge or a notice, and then fall silent.
        self.has_answered |= !matches!(message, FromRelay::Auth { .. } | FromRelay::Notice { .. });
        let line = &mut self.line;
        let reply = match message {
            FromRelay::Event { sub, event } => return self.take_event(&sub, event),
            FromRelay::Ok { id, accepted, text } if line.login().awaits(&id) => {
                return self.take_login_answer(accepted, &text);
            }
            FromRelay::Ok { id, accepted, text } => {
                return self.upload.take_answer(&id, accepted, &text, line);
            }
            FromRelay::Auth { challenge } => {
                let now = line.now();
                if line.login_mut().begin(&challenge, now) {
                    line.push_effect(Effect::SignLogin { challenge });
                }
                return;
            }
            FromRelay::Notice { text } => return self.take_notice(&text),
            FromRelay::NegMsg { sub, hex } if self.session.owns(&sub) => {
                return self.session.take_answer(&hex, line);
            }
            FromRelay::NegErr { sub, text, cap } if self.session.owns(&sub) => {
                let refused = Refused::new(Refusal::of_request(&text, cap), text);
                return self.session.take_refusal(refused, line);
            }
            FromRelay::Closed { sub, text } if self.session.owns(&sub) => {
                let refused = Refused::new(Refusal::of_request(&text, None), text);
                return self.session.take_refusal(refused, line);
            }
            FromRelay::Closed { sub, text } => line.take_closed(&sub, &text),
            FromRelay::Eose { sub, hint } => line.take_eose(&sub, hint),
            FromRelay::NegErr { .. } | FromRelay::NegMsg { .. } | FromRelay::Count { .. } => None,
        };
        if let Some(reply) = reply {
            self.take_reply(reply);
        }
    }

    fn take_event(&mut self, sub: &str, event: Event) {
        let wall = self.wall();
        let line = &mut self.line;
        let is_asked = match line.take_event(sub, &event) {
            Some((Asker::Download, id)) => self.download.take(id, event, line),
            Some((Asker::Lookup, id)) => self.lookup.take(id, event, line),
            Some((Asker::Probe, _)) => self.probe.take(event, line),
            Some((Asker::Paging, id)) => {
                let taken = self.paging.take(id, event, wall, line);
                if taken == Taken::Endless {
                    self.events.push_back(PeerEvent::Fault("a page without end".into()));
                }
                taken != Taken::Unasked
            }
            Some((Asker::Tail, id)) => {
                self.tail.note_event(id, line);
                // An event that is sent up may come back before its `OK`.
                if !self.upload.is_sending(&event.id()) {
                    self.events.push_back(PeerEvent::Live(event));
                }
                true
            }
            Some((Asker::Knock, _)) => true,
            Some((Asker::Session | Asker::Upload, _)) | None => false,
        };
        if !is_asked {
            self.note_unasked();
        }
    }

    /// Counts an event that was not asked for, or is not what was asked for.
    pub(in crate::machine) fn note_unasked(&mut self) {
        self.unasked += 1;
        self.events.push_back(PeerEvent::Unasked);
        if self.unasked.is_multiple_of(UNASKED_MAX) {
            self.events.push_back(PeerEvent::Fault("events that were not asked for".into()));
        }
    }

    pub(super) fn take_reply(&mut self, Reply { asker, id, ending }: Reply) {
        let wall = self.wall();
        let line = &mut self.line;
        match asker {
            Asker::Knock => {
                if let Some((text, is_served)) = self.knock.end(&ending, line) {
                    self.events.push_back(PeerEvent::LoginRefused { text, is_served });
                }
            }
            Asker::Tail => self.tail.end(id, ending, line),
            Asker::Download => self.download.end(id, ending, line),
            Asker::Lookup => self.lookup.end(id, ending, line),
            Asker::Paging => self.paging.end(id, ending, wall, line),
            Asker::Probe => self.probe.end(ending, line),
            Asker::Session | Asker::Upload => {}
        }
    }

    fn take_login_answer(&mut self, accepted: bool, text: &str) {
        let now = self.now();
        let was_logged_in = self.is_logged_in();
        self.line.login_mut().finish(accepted, now);
        self.line.note_progress();
        if was_logged_in {
            return;
        }
        if accepted {
            self.tail.restart(&mut self.line);
            self.upload.renew();
            self.events.push_back(PeerEvent::LoggedIn);
        } else if self.knock.take_login_refusal(text) {
            self.events
                .push_back(PeerEvent::LoginRefused { text: text.to_owned(), is_served: true });
        }
    }

    fn take_notice(&mut self, text: &str) {
        self.line.trouble(format!("notice: {text}"));
        if self.session.is_opening() && denies_negentropy(text) {
            return self.session.give_up(Refused::new(Refusal::Final, text), &mut self.line);
        }
        if self.line.login().is_unanswered(self.now()) && denies_login(text) {
            return self.take_login_answer(false, text);
        }
        let is_shared = self.upload.is_asking() || self.session.asked_at().is_some();
        self.line.take_notice(text, is_shared);
    }
}
