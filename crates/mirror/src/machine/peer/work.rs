//! What a machine has a peer do. Each method passes the work on to the part that owns it.

use std::sync::Arc;
use std::time::Duration;

use zeolite_client::Refused;
use zeolite_proto::{Event, EventId, Filter, Timestamp};

use super::{PageOptions, Peer};
use crate::machine::claims::Claimant;
use crate::machine::scope::{Scope, is_gift_wraps};
use crate::machine::strategy::{Strategy, Subject};
use crate::machine::window::Window;

impl Peer {
    pub(in crate::machine) fn share(&mut self, claimant: Arc<Claimant>) {
        self.download.share(claimant);
    }

    pub(in crate::machine) fn set_strategy(&mut self, strategy: &Strategy) {
        self.tail.set_eose_max(strategy.tail_eose_max);
        self.first_answer_max = strategy.first_answer_max;
    }

    /// Whether no other machine downloads into the same local side.
    pub(in crate::machine) fn is_alone(&self) -> bool {
        self.download.is_alone()
    }

    pub(in crate::machine) fn has_key(&self) -> bool {
        self.has_key
    }

    pub(in crate::machine) fn set_scope(&mut self, scope: Scope) {
        self.scope = scope;
    }

    pub(in crate::machine) fn is_changing_tail(&self) -> bool {
        self.tail.is_changing()
    }

    pub(in crate::machine) fn is_live_refused(&self) -> bool {
        self.tail.is_refused()
    }

    pub(in crate::machine) fn is_live_overdue(&self) -> bool {
        self.tail.is_overdue()
    }

    pub(in crate::machine) fn has_missed_live(&self, event: &Event) -> bool {
        self.tail.has_missed(event, self.wall(), self.now())
    }

    pub(in crate::machine) fn reopen_live(&mut self) {
        self.tail.reopen_quiet(self.now());
    }

    /// Gives back the memory of a catch-up.
    pub(in crate::machine) fn shrink(&mut self) {
        self.download.shrink();
        self.events.shrink_to_fit();
    }

    /// Subscribes to new events, on this connection and on all later ones.
    pub(in crate::machine) fn follow(&mut self) {
        self.tail.follow(self.scope.live_filters());
    }

    /// The time of day until which every new event has arrived, if the live subscription is whole.
    pub(in crate::machine) fn followed_until(&self) -> Option<Timestamp> {
        self.tail.is_whole().then(|| self.wall_at(self.heard_at))
    }

    /// The relay's words if it has left events out of an answer for want of a login.
    pub(in crate::machine) fn redaction(&self) -> Option<&str> {
        self.client.redaction()
    }

    pub(in crate::machine) fn live_refusals(
        &self,
        subject: Subject,
    ) -> impl Iterator<Item = (&Filter, &Refused)> {
        // A collector's refused gift wraps have a note of their own.
        self.tail
            .refusals()
            .filter(move |(piece, _)| subject == Subject::Filters || !is_gift_wraps(piece))
    }

    /// Begins a NIP-77 session. Returns the most bytes that its messages may have.
    pub(in crate::machine) fn begin_session(&mut self, filter: Filter) -> usize {
        self.session.begin(filter, &mut self.client)
    }

    pub(in crate::machine) fn ask(&mut self, question: Vec<u8>) {
        self.session.ask(question);
    }

    pub(in crate::machine) fn is_session_answered(&self) -> bool {
        self.session.is_answered()
    }

    /// The relay's words when it ended the latest session.
    pub(in crate::machine) fn session_refusal(&self) -> Option<String> {
        self.session.refusal()
    }

    /// Ends the session, and the probe that belongs to it.
    pub(in crate::machine) fn close_session(&mut self) {
        self.session.close(&mut self.client);
        self.probe.cancel(&mut self.client);
    }

    pub(in crate::machine) fn probe(&mut self, filter: Filter) {
        self.probe.begin(filter, &mut self.client);
    }

    pub(in crate::machine) fn refuses_bare_ids(&self) -> bool {
        self.refuses_bare_ids
    }

    /// Changes the requests for ids after their refusal. False if that cannot help.
    pub(in crate::machine) fn narrow_ids(&mut self, refused: &Refused) -> bool {
        match self.download.piece() {
            Some(piece) => {
                self.client.known_mut().narrow(&self.scope.main_filters(), piece, refused)
            }
            None => {
                refused.may_be_about_kinds() && !std::mem::replace(&mut self.refuses_bare_ids, true)
            }
        }
    }

    /// Says that the next ids are of this window. False while they must wait for those of another.
    pub(in crate::machine) fn turn_to(&mut self, window: &Window) -> bool {
        let piece = &window.piece.filter;
        !self.refuses_bare_ids || (self.lookup.turn_to(piece) && self.download.turn_to(piece))
    }

    /// False if there is no room for the id.
    pub(in crate::machine) fn fetch(&mut self, id: EventId) -> bool {
        self.download.push(id)
    }

    /// Asks whether the relay has an event. False if there is no room for the id.
    pub(in crate::machine) fn look_up(&mut self, id: EventId) -> bool {
        self.lookup.push(id)
    }

    pub(in crate::machine) fn read(&mut self, window: Window, options: PageOptions) {
        self.paging.read(window, options);
    }

    pub(in crate::machine) fn skim(&mut self, window: Window, budget: usize) {
        self.paging.skim(window, budget);
    }

    /// Has an event of the local side read and sent. False if there is no room for the id.
    pub(in crate::machine) fn send_stored(&mut self, id: EventId) -> bool {
        self.upload.push(id)
    }

    pub(in crate::machine) fn take_stored(&mut self, ids: &[EventId], found: Vec<Option<Event>>) {
        self.upload.take_read(ids, found);
    }

    pub(in crate::machine) fn send(&mut self, event: Event) {
        self.upload.push_event(event);
    }

    /// True if it was sent.
    pub(in crate::machine) fn send_ephemeral(&mut self, event: &Event) -> bool {
        self.upload.send_ephemeral(event, &mut self.client)
    }

    /// Whether the events that wait to be sent stay below this multiple of their bound.
    pub(in crate::machine) fn may_queue(&self, times: usize) -> bool {
        self.upload.has_room(times)
    }

    /// Ids that wait to be fetched, and events that a catch-up waits to be sent.
    pub(in crate::machine) fn waiting(&self) -> (usize, usize) {
        (self.download.waiting(), self.upload.catch_up_events())
    }

    pub(in crate::machine) fn pause(&mut self) {
        self.client.pause();
    }

    pub(in crate::machine) fn time_left(&self) -> Option<Duration> {
        self.upload.time_left()
    }

    /// Whether there is room for what another answer or page may list.
    pub(in crate::machine) fn has_room(&self) -> bool {
        let (down, up) = self.waiting();
        down.max(up) <= self.waiting_ids_max / 2
    }

    pub(in crate::machine) fn is_paging(&self) -> bool {
        !self.paging.is_idle()
    }

    /// Whether everything that a catch-up has asked for is done.
    pub(in crate::machine) fn is_idle(&self) -> bool {
        self.download.is_idle()
            && self.lookup.is_idle()
            && self.paging.is_idle()
            && self.upload.catch_up_events() == 0
    }

    pub(in crate::machine) fn stop_paging(&mut self) {
        self.paging.clear(&mut self.client);
    }

    pub(in crate::machine) fn stop_fetching(&mut self) {
        self.download.clear(&mut self.client);
    }

    /// Drops what a catch-up has asked for, but for the events that are being fetched or sent.
    pub(in crate::machine) fn cancel(&mut self) {
        self.close_session();
        self.stop_paging();
        self.lookup.clear(&mut self.client);
        self.upload.clear_waiting();
    }

    pub(in crate::machine) fn cancel_all(&mut self) {
        self.cancel();
        self.stop_fetching();
        self.upload.clear();
    }
}
