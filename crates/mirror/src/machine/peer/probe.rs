//! A small one-off `REQ` that tests a relay's behaviour. Its events are not mirrored.

use zeolite_client::{Client, Ending, Refused, RequestId, Requester};
use zeolite_proto::{Event, Filter, Timestamp};

/// A probe is cut off once it exceeds its `limit` by this many events.
const EXCESS_EVENTS_MAX: usize = 1000;

/// A probe is cut off once its events exceed this many bytes.
const BYTES_MAX: usize = 8 << 20;

/// A probe's events, which may violate `since` and `until`, or the relay's rejection.
pub(in crate::machine) type ProbeResult = Result<Vec<Event>, Refused>;

#[derive(Debug, Default)]
pub(in crate::machine) struct Probe {
    filter: Option<Filter>,
    /// The filter without `since` and `until`.
    untimed_filter: Filter,
    request: Option<RequestId>,
    events: Vec<Event>,
    bytes: usize,
    result: Option<ProbeResult>,
}

impl Probe {
    pub(super) fn poll(&mut self) -> Option<ProbeResult> {
        self.result.take()
    }

    pub(in crate::machine) fn is_idle(&self) -> bool {
        self.filter.is_none() && self.result.is_none()
    }

    /// Starts a probe, cancelling the previous one.
    pub(super) fn begin(&mut self, filter: Filter, client: &mut Client) {
        self.cancel(client);
        let filter = filter.without_and_tags().into_owned();
        self.untimed_filter = Filter { since: None, until: None, ..filter.clone() };
        self.untimed_filter.imply_empty_d();
        self.filter = Some(ensure_condition(filter));
    }

    pub(super) fn cancel(&mut self, client: &mut Client) {
        if let Some(request) = self.request {
            client.close(request);
        }
        *self = Self::default();
    }

    /// Discards the partial response, so that the request is resent.
    pub(super) fn requeue(&mut self) {
        self.request = None;
        self.events.clear();
        self.bytes = 0;
    }

    pub(super) fn pump(&mut self, client: &mut Client) {
        if let Some(filter) = &self.filter
            && self.request.is_none()
            && client.may_ask()
        {
            self.request = Some(client.ask(Requester::Probe, std::slice::from_ref(filter)));
        }
    }

    fn limit(&self) -> usize {
        self.untimed_filter.limit.map_or(0, |limit| limit as usize)
    }

    /// Handles a received event. Returns false if it does not match the filter.
    pub(super) fn handle_event(&mut self, event: Event, client: &mut Client) -> bool {
        if !self.untimed_filter.matches(event.view()) {
            return false;
        }
        client.note_progress();
        self.bytes += event.record_bytes();
        self.events.push(event);
        if self.events.len() > self.limit() + EXCESS_EVENTS_MAX || self.bytes > BYTES_MAX {
            client.known_mut().quirks_mut().floods |= self.events.len() > self.limit();
            self.finish(client);
        }
        true
    }

    pub(super) fn handle_end(&mut self, ending: Ending, client: &mut Client) {
        match ending {
            Ending::Answered { .. } => self.finish(client),
            Ending::Again(_) => self.requeue(),
            Ending::Refused(refused) => {
                self.cancel(client);
                self.result = Some(Err(refused));
            }
        }
    }

    fn finish(&mut self, client: &mut Client) {
        if far_exceeds_limit(self.events.len(), self.limit()) {
            client.known_mut().quirks_mut().ignores_limit = true;
        }
        let events = std::mem::take(&mut self.events);
        self.cancel(client);
        self.result = Some(Ok(events));
    }
}

/// Adds `since: 1` to an empty filter, since nostr-relay returns nothing for `{}` or `since: 0`.
pub(super) fn ensure_condition(mut filter: Filter) -> Filter {
    if filter.value_count() == 0 && filter.until.is_none() {
        filter.since = filter.since.max(Some(Timestamp(1)));
    }
    filter
}

/// Whether this event count shows that the relay ignores `limit`, allowing for a few live events.
pub(super) fn far_exceeds_limit(events: usize, limit: usize) -> bool {
    events > limit + limit / 4 + 16
}
