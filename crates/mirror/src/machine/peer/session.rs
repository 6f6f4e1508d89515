//! A NIP-77 session with a relay, with one request in flight and a timeout for `NEG-OPEN`.

use std::time::Duration;

use zeolite_client::{Client, Ending, Refusal, Refused, Requester, prefix, wire};
use zeolite_proto::{Filter, FromRelay};

use crate::machine::limits::FRAME_BYTES_MAX;

/// Consecutive disconnects after `NEG-OPEN` that are treated as a rejection of NIP-77.
const OPEN_DISCONNECTS_MAX: u32 = 2;

#[derive(Debug)]
pub(in crate::machine) enum SessionEvent {
    Response(Vec<u8>),
    /// The session ended early, but a retry may succeed.
    Interrupted,
    Refused(Refused),
}

#[derive(Debug, Default)]
struct OpenSession {
    sub: Box<str>,
    filter: Filter,
    /// The next message, held until the client is allowed to send.
    held: Option<Vec<u8>>,
    /// The last message sent.
    request: Vec<u8>,
    /// The id of an earlier `NEG-OPEN`. It is closed once the relay has shown that it knows `NEG-CLOSE`.
    former_sub: Option<Box<str>>,
    /// Whether `NEG-OPEN` has been sent.
    is_sent: bool,
    is_answered: bool,
    /// The send time and size in bytes of the request in flight.
    in_flight: Option<(Duration, usize)>,
}

#[derive(Debug, Default)]
pub(in crate::machine) struct Session {
    open: Option<OpenSession>,
    event: Option<SessionEvent>,
    pub open_disconnects: u32,
    /// The latest session was rate-limited, and the relay did not say for how long.
    was_rate_limited: bool,
    /// The rejection message that ended the latest session.
    pub refusal: Option<String>,
}

impl Session {
    pub(super) fn poll(&mut self) -> Option<SessionEvent> {
        self.event.take()
    }

    /// Starts a session, closing the previous one. Returns the maximum message size in bytes.
    pub(super) fn begin(&mut self, filter: Filter, client: &mut Client) -> usize {
        self.close(client);
        let filter = filter.without_and_tags().into_owned();
        // The hex-encoded message, the filter and the envelope must fit the relay's size limit.
        let overhead = 100 + filter.to_string().len();
        let by_relay = client.known().request_bytes_max().saturating_sub(overhead) / 2;
        let (_, sub) = client.new_sub('n');
        self.open = Some(OpenSession { sub, filter, ..OpenSession::default() });
        by_relay.clamp(4096, FRAME_BYTES_MAX)
    }

    pub(in crate::machine) fn send_request(&mut self, request: Vec<u8>) {
        if let Some(open) = &mut self.open {
            open.held = Some(request);
        }
    }

    pub(super) fn close(&mut self, client: &mut Client) {
        self.event = None;
        if let Some(open) = self.open.take().filter(|open| open.is_sent) {
            client.close_sub(wire::neg_close(&open.sub));
        }
    }

    pub(super) fn disconnect(&mut self, client: &mut Client) {
        let was_opening = self.is_opening();
        let Some(open) = self.open.take_if(|open| open.is_sent) else { return };
        if let Some((_, bytes)) = open.in_flight {
            client.suspect_size(bytes);
        }
        self.open_disconnects += u32::from(was_opening);
        self.event = Some(if was_opening && self.open_disconnects >= OPEN_DISCONNECTS_MAX {
            client.note_gain();
            let text = "the connection is lost at each NEG-OPEN";
            SessionEvent::Refused(Refused::new(Refusal::Final, text))
        } else {
            SessionEvent::Interrupted
        });
    }

    pub(super) fn owns(&self, sub: &str) -> bool {
        self.open.as_ref().is_some_and(|open| *open.sub == *sub)
    }

    pub(super) fn requested_at(&self) -> Option<Duration> {
        self.open.as_ref()?.in_flight.map(|(at, _)| at)
    }

    pub(in crate::machine) fn is_answered(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.is_answered)
    }

    /// Whether the response to `NEG-OPEN` is pending.
    pub(super) fn is_opening(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.in_flight.is_some() && !open.is_answered)
    }

    /// When `NEG-OPEN` times out. Relays without NIP-77 may never respond.
    pub(super) fn deadline(&self, client: &Client) -> Option<Duration> {
        self.requested_at().filter(|_| self.is_opening()).map(|at| at + client.timeout())
    }

    pub(super) fn pump(&mut self, client: &mut Client) {
        if self.deadline(client).is_some_and(|at| client.now() >= at) {
            client.note_progress();
            self.give_up(Refused::new(Refusal::Final, "no answer to NEG-OPEN"), client);
        }
        let Some(open) = self.open.as_mut().filter(|_| client.may_send()) else { return };
        let Some(request) = open.held.take() else { return };
        let text = if open.is_sent {
            wire::neg_msg(&open.sub, &request)
        } else {
            wire::neg_open(&open.sub, &open.filter, &request)
        };
        open.is_sent = true;
        open.in_flight = Some((client.now(), text.len()));
        open.request = request;
        client.send(text);
    }

    /// Resends a pending `NEG-OPEN`, under a new id so that a slow relay cannot respond twice.
    pub(super) fn resend_open(&mut self, sent_before: Duration, client: &mut Client) {
        let is_early = self.is_opening() && self.requested_at() < Some(sent_before);
        if let Some(open) =
            self.open.as_mut().filter(|_| is_early && client.complaint_deadline().is_none())
        {
            open.former_sub = Some(std::mem::replace(&mut open.sub, client.new_sub('n').1));
            client.send(wire::neg_open(&open.sub, &open.filter, &open.request));
        }
    }

    pub(super) fn handle_response(&mut self, hex: &str, client: &mut Client) {
        let Some(open) = &mut self.open else { return };
        let Some((sent_at, bytes)) = open.in_flight.take() else { return };
        open.is_answered = true;
        if let Some(sub) = open.former_sub.take() {
            client.close_sub(wire::neg_close(&sub));
        }
        self.open_disconnects = 0;
        self.refusal = None;
        self.was_rate_limited = false;
        client.note_progress();
        client.note_answer(Requester::Session, sent_at, bytes);
        match wire::unhex(hex) {
            Some(response) => self.event = Some(SessionEvent::Response(response)),
            None => self.give_up(Refused::new(Refusal::Final, "frames are not hex"), client),
        }
    }

    /// Handles a `NEG-ERR` or `CLOSED` that ended the session. Some relays rate-limit a set for its
    /// size, so a second rate limit in a row without a named wait counts as "too large".
    pub(super) fn handle_refusal(&mut self, mut refused: Refused, client: &mut Client) {
        let is_vague_limit = refused.kind == Refusal::RateLimited
            && prefix(&refused.text) == "rate-limited"
            && FromRelay::named_wait(&refused.text).is_none();
        if is_vague_limit && self.was_rate_limited {
            refused.kind = Refusal::TooLarge;
        }
        self.was_rate_limited = is_vague_limit && !self.was_rate_limited;
        let sent_at = self.requested_at().unwrap_or(client.now());
        self.open = None;
        client.note_progress();
        self.report_refusal(sent_at, refused, client);
    }

    /// Aborts a session that may still be open at the relay.
    pub(super) fn give_up(&mut self, refused: Refused, client: &mut Client) {
        let sent_at = self.requested_at().unwrap_or(client.now());
        if self.is_opening() && refused.kind == Refusal::Final {
            // A relay that does not know NEG-OPEN would complain about NEG-CLOSE too.
            self.open = None;
        }
        self.close(client);
        self.report_refusal(sent_at, refused, client);
    }

    fn report_refusal(&mut self, sent_at: Duration, mut refused: Refused, client: &mut Client) {
        client.trouble(format!("no reconciliation: {}", refused.text));
        self.refusal = Some(refused.text.clone());
        if refused.kind == Refusal::Unclear {
            // Treating this as permanent is safe, because pagination is the fallback.
            refused.kind = Refusal::Final;
        }
        self.event = Some(match client.judge(Requester::Session, sent_at, refused) {
            Ending::Refused(refused) => SessionEvent::Refused(refused),
            _ => SessionEvent::Interrupted,
        });
    }
}
