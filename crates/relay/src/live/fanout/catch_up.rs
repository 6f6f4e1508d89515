//! Brings new, lagging and held-back subscriptions up to the cursor, or ends them.

use std::sync::Arc;
use std::time::Duration;

use zeolite_proto::{Event, PrivateKinds, Reason, Seq};

use super::{Fanout, LiveSubscription, Phase, Replay, Slot};
use crate::conn::send_buffer::{Delivery, Flush};
use crate::limits::{LAG_CHECKS_PER_TICK, SUB_CHANGES_PER_TICK_MAX, TOKENISED_BYTES_PER_TICK_MAX};
use crate::live::recent_events::RecentEvent;
use crate::live::subscription::Subscription;

impl Fanout {
    pub(super) fn attach(
        &mut self,
        subscription: Arc<Subscription>,
        stored_seq: Seq,
        ephemeral_seq: u64,
    ) {
        if !subscription.is_active() {
            return;
        }
        let match_passes = subscription.match_passes_max();
        let is_client = !subscription.conn.auth.claims_to_be_node();
        for event in self.ephemerals.after(ephemeral_seq).filter(|_| is_client) {
            let offer = match self.match_bytes_left.checked_sub(match_passes * event.record_bytes())
            {
                Some(left) => {
                    self.match_bytes_left = left;
                    if !should_deliver(&self.private_kinds, &subscription, None, event) {
                        continue;
                    }
                    subscription.offer(event, Flush::ByWriter)
                }
                None => Delivery::Full,
            };
            match offer {
                Delivery::Queued | Delivery::NeedsFlush | Delivery::Sent(_) => {
                    self.stats.delivered += 1
                }
                Delivery::Full | Delivery::Gone => self.stats.ephemeral_dropped += 1,
            }
        }
        let key = (subscription.conn.id, subscription.key);
        let phase = Phase::Replaying;
        let live =
            LiveSubscription { subscription, match_passes, ephemeral_seq, phase, handle: None };
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            Slot::try_from(self.slots.len() - 1).expect("connections bound subscriptions")
        });
        self.slots[slot as usize] = Some(live);
        assert_eq!(self.by_key.insert(key, slot), None, "a subscription attaches once");
        self.catch_up(slot, stored_seq);
    }

    /// Sends a subscription the events between `stored_seq` and the cursor: from memory if
    /// possible, and otherwise by scheduling a replay.
    pub(super) fn catch_up(&mut self, slot: Slot, stored_seq: Seq) {
        if self.is_too_far_behind(stored_seq) && !self.slot(slot).is_throttled() {
            return self.end_too_slow(slot);
        }
        let live = self.slots[slot as usize].as_mut().expect("a known slot is filled");
        let subscription = &live.subscription;
        let Some(missed) = self.recent.after(stored_seq).and_then(|(bytes, events)| {
            self.match_bytes_left = self.match_bytes_left.checked_sub(live.match_passes * bytes)?;
            Some(events)
        }) else {
            let subscription = Arc::clone(subscription);
            subscription.set_position(stored_seq);
            self.replays.push(Replay { subscription, after: stored_seq, through: self.cursor });
            live.phase = Phase::Replaying;
            return;
        };
        for RecentEvent { seq, event, .. } in missed {
            if should_deliver(&self.private_kinds, subscription, Some(*seq), event) {
                match subscription.offer(event, Flush::ByWriter) {
                    Delivery::Queued | Delivery::NeedsFlush | Delivery::Sent(_) => {
                        self.stats.delivered += 1
                    }
                    Delivery::Full => {
                        self.stats.lagged += 1;
                        let stored_seq = Seq(seq.0 - 1);
                        live.phase = Phase::Lagging { stored_seq, since: self.now };
                        return;
                    }
                    Delivery::Gone => break,
                }
            }
        }
        if !subscription.is_active() {
            return self.remove(slot);
        }
        live.phase = Phase::Live { stored_seq };
        self.searches.extend(subscription.search.is_some().then_some(slot));
        if live.handle.is_none() {
            live.handle = Some(match &subscription.search {
                Some(search) => self.index.insert(&search.filter_lists(), slot),
                None => self.index.insert(&subscription.filters, slot),
            });
        }
    }

    /// Ends subscriptions that lag too far or for too long, and resumes held-back ones. The work
    /// per tick is limited, and the next tick continues where this one stopped.
    pub(super) fn tick(&mut self, now: Duration) {
        (self.now, self.tokenise_bytes_left) = (now, TOKENISED_BYTES_PER_TICK_MAX);
        self.ephemerals.tick();
        let mut changes_left = SUB_CHANGES_PER_TICK_MAX;
        for _ in 0..self.slots.len().min(LAG_CHECKS_PER_TICK) {
            let at = self.next_lag_check % self.slots.len();
            self.next_lag_check = at + 1;
            self.measure_lag(at);
            if let Some(live) = &mut self.slots[at]
                && let Phase::Lagging { stored_seq, .. } = live.phase
                && live.is_throttled()
            {
                live.phase = Phase::Lagging { stored_seq, since: now };
                continue;
            }
            let lag_max = self.bounds.lag_max;
            match self.slots[at].as_ref().map(|live| live.phase) {
                Some(Phase::Lagging { stored_seq, since })
                    if self.is_too_far_behind(stored_seq)
                        || now.saturating_sub(since) > lag_max =>
                {
                    self.end_too_slow(at as Slot);
                }
                Some(Phase::HeldBack { stored_seq }) => self.catch_up(at as Slot, stored_seq),
                _ => continue,
            }
            changes_left -= 1;
            if changes_left == 0 {
                return;
            }
        }
    }

    fn measure_lag(&mut self, at: usize) {
        let phase = self.slots[at].as_ref().map(|live| live.phase);
        if let Some(Phase::Lagging { stored_seq, .. }) = phase {
            self.lag.subscriptions += 1;
            self.lag.events = self.lag.events.max(self.cursor.0.saturating_sub(stored_seq.0));
        }
        if at + 1 == self.slots.len() {
            self.stats.lag = Some(std::mem::take(&mut self.lag));
            self.next_lag_check = 0;
        }
    }

    fn is_too_far_behind(&self, stored_seq: Seq) -> bool {
        self.cursor.0.saturating_sub(stored_seq.0) > self.bounds.lag_events_max
    }

    fn end_too_slow(&mut self, slot: Slot) {
        self.stats.ended += 1;
        let reason = "too slow: the client reads less than it subscribed to";
        self.slot(slot).subscription.end_with(Reason::error(reason));
        self.remove(slot);
    }
}

impl LiveSubscription {
    /// Whether the relay's bandwidth limit is causing the lag, which must not end the subscription.
    fn is_throttled(&self) -> bool {
        self.subscription.conn.throttled.is_recent()
    }
}

/// Whether the event matches the subscription, and its client may read it.
fn should_deliver(
    private_kinds: &PrivateKinds,
    subscription: &Subscription,
    seq: Option<Seq>,
    event: &Event,
) -> bool {
    let view = event.view();
    let may_read = || subscription.conn.auth.may_receive_live(seq, view, None);
    let is_private = private_kinds.cover(view.kind()) || view.is_unpublished();
    subscription.matches(view) && (!is_private || may_read())
}
