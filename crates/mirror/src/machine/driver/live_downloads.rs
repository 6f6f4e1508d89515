//! Reads the events that an upstream received while a `live_only` mirror was not subscribed.
//!
//! The mirror keeps a time before which it has stored everything. Whenever its subscription has been
//! interrupted, it requests the events from that time on, and treats them as live ones.

use zeolite_proto::{Filter, Timestamp};

use crate::machine::interface::ReconcileError;
use crate::machine::limits::{CLOCK_SKEW_MAX, WEEK_S};
use crate::machine::peer::query::Query;
use crate::machine::peer::{PageEvent, PeerEvent};
use crate::machine::plan::removals::is_for_requests;
use crate::machine::plan::span::Span;
use crate::machine::results::evidence::Observation;
use crate::machine::sync_state::coverage::Ticket;
use crate::machine::{ConnectionState, Machine};

/// The position advances in steps of this many seconds, since each costs an fsync.
const STEP_S: u64 = 60;

/// A broken connection is noticed well within this time, so older silence was a quiet upstream.
const SILENCE_MAX_S: u64 = 3600;

/// A new mirror takes about this long to subscribe, which is no outage.
const START_S: u64 = 5;

#[derive(Debug, Default)]
pub(in crate::machine) struct LiveDownloads {
    /// All events before this time are stored. `None` until a new mirror has subscribed.
    pub since: Option<Timestamp>,
    has_gap: bool,
    /// Reading or storing has failed, and waits for a retry.
    pub is_paused: bool,
    /// The filters for the gap that are still to be read, and the one in flight.
    unread: Vec<Filter>,
    reading: Option<(Filter, Query)>,
    /// The next value of `since`, and the barrier behind its events once all have been received.
    next: Option<(Timestamp, Option<Ticket>)>,
}

impl LiveDownloads {
    /// Whether the upstream's pages belong to a gap.
    pub(super) fn is_reading(&self) -> bool {
        self.reading.is_some()
    }

    /// Abandons all that is not stored yet. The caller cancels the upstream's pagination.
    pub(super) fn rewind(&mut self) {
        *self = Self { since: self.since, has_gap: self.since.is_some(), ..Self::default() };
    }
}

impl Machine {
    pub(super) fn watch_live_subscription(&mut self) {
        let is_live = self.connection == ConnectionState::Up && self.peer.tail.is_streaming();
        self.live_downloads.has_gap |= !is_live && self.live_downloads.since.is_some();
    }

    pub(super) fn pump_live_downloads(&mut self) {
        let is_idle = self.peer.paging.is_idle();
        if let Some((filter, query)) = self.live_downloads.reading.take_if(|_| is_idle)
            && let (_, Some(error)) = query.finish()
        {
            self.on_gap_unread(&filter, error);
        }
        if !self.peer.tail.is_streaming() || self.live_downloads.is_paused {
            return;
        }
        let since = *self.live_downloads.since.get_or_insert(self.peer.wall());
        if self.live_downloads.is_reading() || self.catch_up.removals.is_paging() {
            return;
        }
        if self.live_downloads.unread.is_empty() {
            self.advance_download_position(since);
            if std::mem::take(&mut self.live_downloads.has_gap) {
                self.plan_gap();
            }
        }
        if let Some(filter) = self.live_downloads.unread.pop() {
            self.live_downloads.reading =
                Some((filter.clone(), Query::start(vec![filter], &mut self.peer)));
        }
    }

    /// The time before which a subscription without a gap has delivered everything.
    fn streamed_until(&self) -> Timestamp {
        let quiet_until = self.peer.wall().0.saturating_sub(SILENCE_MAX_S);
        let until = self.peer.last_heard().0.max(quiet_until);
        Timestamp(until.saturating_sub(CLOCK_SKEW_MAX.as_secs()) / STEP_S * STEP_S)
    }

    fn advance_download_position(&mut self, since: Timestamp) {
        let until = self.streamed_until();
        let (downloads, inbox) = (&mut self.live_downloads, &mut self.transfers.inbox);
        if !downloads.has_gap && until > since {
            downloads.next.get_or_insert((until, None));
        }
        if let Some((next, barrier)) = &mut downloads.next
            && self.catch_up.removals.is_settled()
            && barrier.get_or_insert_with(|| inbox.take_ticket()).0 < inbox.oldest_ticket().0
        {
            downloads.since = Some(since.max(*next));
            downloads.next = None;
        }
    }

    fn plan_gap(&mut self) {
        let mut since = self.live_downloads.since.unwrap_or_default();
        let oldest = self.peer.wall().0.saturating_sub(WEEK_S);
        if let Some(gap) = Span::new(since.0, oldest) {
            self.report_long_gap(gap);
            since = Timestamp(oldest);
        }
        let bound = |filter: Filter| Filter { since: filter.since.max(Some(since)), ..filter };
        self.live_downloads.unread = self.scope.live_filters().into_iter().map(bound).collect();
        self.live_downloads.next = Some((self.streamed_until(), None));
        let (catch_up, ctx) = self.context();
        catch_up.removals.begin_pass_since(since, &ctx);
    }

    pub(super) fn handle_gap_page(&mut self, event: PageEvent) {
        match (event, &mut self.live_downloads.reading) {
            // An ephemeral event that the relay has stored is of no use any more.
            (PageEvent::Received(event, _), _) if event.kind().is_ephemeral() => {}
            (PageEvent::Received(event, _), _) => self.handle_peer_event(PeerEvent::Live(event)),
            (event, Some((_, query))) => query.handle(event, &mut self.peer),
            (_, None) => {}
        }
    }

    fn on_gap_unread(&mut self, filter: &Filter, error: ReconcileError) {
        let Some(span) = Span::new(filter.since.unwrap_or_default().0, self.peer.wall().0) else {
            return;
        };
        let gap = |text| {
            let why = format!("the upstream rejects the request with \"{text}\"");
            Observation::LiveGap { span, why }
        };
        match error {
            ReconcileError::Busy(text) => {
                self.evidence.add(gap(text));
                self.retry_downloads_later();
            }
            error if is_for_requests(filter) => {
                self.evidence.add(Observation::DeletionsRefused(error.into_text()));
            }
            _ if span.until - span.since <= START_S => {}
            error => self.report_loss(gap(error.into_text())),
        }
    }

    /// Keeps the position where it is, and reads from there again after a pause.
    pub(super) fn retry_downloads_later(&mut self) {
        if self.live_downloads.is_reading() {
            self.peer.stop_paging();
        }
        self.live_downloads.rewind();
        self.live_downloads.is_paused = true;
        self.schedule.retry_live(self.peer.now());
    }
}
