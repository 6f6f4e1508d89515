//! Operations that involve several of a peer's components.

use zeolite_client::Refused;
use zeolite_proto::{Filter, Timestamp};

use super::Peer;
use crate::machine::plan::strategy::Strategy;
use crate::machine::plan::window::Window;

impl Peer {
    pub(in crate::machine) fn set_strategy(&mut self, strategy: &Strategy) {
        self.tail.eose_max = strategy.tail_eose_max;
        self.first_response_max = strategy.first_response_max;
    }

    /// Releases excess capacity after a catch-up.
    pub(in crate::machine) fn shrink_buffers(&mut self) {
        self.download.shrink();
        self.events.shrink_to_fit();
    }

    /// Subscribes to new events, on this connection and on all later ones.
    pub(in crate::machine) fn subscribe_live(&mut self) {
        self.tail.set_filters(self.scope.live_filters(), &self.removal_filters);
    }

    /// The Unix time up to which all new events were received. `None` if a subscription is down.
    pub(in crate::machine) fn live_until(&self) -> Option<Timestamp> {
        self.tail.is_fully_live().then(|| self.last_heard())
    }

    /// The Unix time of the relay's latest message.
    pub(in crate::machine) fn last_heard(&self) -> Timestamp {
        self.wall_at(self.last_message_at)
    }

    /// Starts a NIP-77 session. Returns the maximum message size in bytes.
    pub(in crate::machine) fn begin_session(&mut self, filter: Filter) -> usize {
        self.session.begin(filter, &mut self.client)
    }

    /// Closes the NIP-77 session and cancels its probe.
    pub(in crate::machine) fn close_session(&mut self) {
        self.session.close(&mut self.client);
        self.probe.cancel(&mut self.client);
    }

    pub(in crate::machine) fn probe(&mut self, filter: Filter) {
        self.probe.begin(filter, &mut self.client);
    }

    /// Narrows the filter for requests by id after a rejection. Returns false if that cannot help.
    pub(in crate::machine) fn narrow_id_requests(&mut self, refused: &Refused) -> bool {
        match self.download.chunk() {
            Some(chunk) => {
                self.client.known_mut().narrow(&self.scope.main_filters(), chunk, refused)
            }
            None => {
                refused.may_be_about_kinds() && !std::mem::replace(&mut self.rejects_ids_only, true)
            }
        }
    }

    /// Selects the chunk for requests by id. Returns false while another chunk's ids are pending.
    pub(in crate::machine) fn select_chunk(&mut self, window: &Window) -> bool {
        let chunk = &window.chunk.filter;
        !self.rejects_ids_only
            || (self.lookup.select_chunk(chunk) && self.download.select_chunk(chunk))
    }

    /// The number of queued downloads, and of the catch-up's pending uploads.
    pub(in crate::machine) fn queue_lengths(&self) -> (usize, usize) {
        (self.download.waiting(), self.upload.catch_up_events())
    }

    /// Whether the transfer queues can hold the ids from another response or page.
    pub(in crate::machine) fn has_room(&self) -> bool {
        let (down, up) = self.queue_lengths();
        down <= self.waiting_ids_max / 8 && up <= self.waiting_ids_max / 2
    }

    /// Whether all of the catch-up's requests and uploads have completed.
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

    /// Cancels the catch-up's requests, except for downloads and in-flight uploads.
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
