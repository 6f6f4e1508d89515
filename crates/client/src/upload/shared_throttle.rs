//! Shares one [`Throttle`] among all uploads of this process to a relay, because relays limit and ban by IP
//! address. Another relay on the same host gets its own, or its `OK`s would reset this one's backoff.
//!
//! The uploads share the relay's pauses and its window of events in flight. When the window is full, they take
//! turns: a free slot is held for the upload that has waited longest. They run in different tasks, so a waiting
//! upload polls.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use zeolite_proto::relay_url_without_query;

use super::throttle::Throttle;
use crate::address::RelayAddress;

/// How often a waiting upload looks for a free slot.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// An upload loses its turn if it has not polled for this long.
const TURN_TIMEOUT: Duration = Duration::from_millis(200);

/// Events that get no response for this long stop holding up the other uploads.
const SLOT_TIMEOUT: Duration = Duration::from_secs(5);

/// The moment from which uploads that share a throttle must count their time.
pub fn clock_origin() -> Instant {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    *ORIGIN
}

/// An upload's numbers of events.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    /// The events without an outcome.
    pub pending: usize,
    pub in_flight: usize,
    /// The events that could be sent now.
    pub ready: usize,
}

#[derive(Clone, Copy, Debug, Default)]
struct Member {
    load: Load,
    /// When the number of events in flight last changed.
    active_at: Duration,
    /// When the upload began to wait for a slot, and when it last polled.
    waiting_since: Option<Duration>,
    polled_at: Duration,
}

#[derive(Debug, Default)]
struct Relay {
    throttle: Throttle,
    members: BTreeMap<u64, Member>,
    last_id: u64,
}

impl Relay {
    /// The slots that other uploads are using, or that are held for those ahead of this one.
    fn slots_of_others(&self, id: u64, now: Duration) -> usize {
        let place = (self.members[&id].waiting_since.unwrap_or(Duration::MAX), id);
        let others = self.members.iter().filter(|(other, _)| **other != id);
        let slots = others.map(|(other, member)| {
            let is_in_use = now < member.active_at + SLOT_TIMEOUT;
            let is_ahead = member.waiting_since.is_some_and(|since| (since, *other) < place)
                && now < member.polled_at.max(self.throttle.resume_at) + TURN_TIMEOUT;
            usize::from(is_in_use) * member.load.in_flight + usize::from(is_ahead)
        });
        slots.sum()
    }

    fn member(&mut self, id: u64) -> &mut Member {
        self.members.get_mut(&id).expect("a member stays until it is dropped")
    }
}

/// One upload's handle to its relay's throttle. By default, it shares with no other upload.
#[derive(Debug)]
pub(super) struct SharedThrottle {
    relay: Arc<Mutex<Relay>>,
    id: u64,
    /// The upload's own slow start. Another upload's events may be exempt from the limit that applies to these.
    slow_start: Throttle,
    /// When a pause ends, or when to poll for a slot.
    pub wake_at: Option<Duration>,
}

impl Default for SharedThrottle {
    fn default() -> Self {
        Self::join(Arc::default())
    }
}

impl SharedThrottle {
    pub(super) fn of(address: &RelayAddress) -> Self {
        static RELAYS: LazyLock<Mutex<HashMap<String, Weak<Mutex<Relay>>>>> =
            LazyLock::new(Mutex::default);
        let mut relays = RELAYS.lock();
        relays.retain(|_, relay| relay.strong_count() > 0);
        let entry =
            relays.entry(relay_url_without_query(address.url()).unwrap_or_default()).or_default();
        let relay = entry.upgrade().unwrap_or_default();
        *entry = Arc::downgrade(&relay);
        Self::join(relay)
    }

    fn join(relay: Arc<Mutex<Relay>>) -> Self {
        let mut shared = relay.lock();
        shared.last_id += 1;
        let id = shared.last_id;
        shared.members.insert(id, Member::default());
        drop(shared);
        Self { relay, id, slow_start: Throttle::default(), wake_at: None }
    }

    /// Reserves slots for the ready events, and returns how many events the upload may have in flight.
    pub(super) fn reserve(&mut self, load: Load, now: Duration) -> usize {
        let mut relay = self.relay.lock();
        let others = relay.slots_of_others(self.id, now);
        if load.in_flight == 0 {
            self.slow_start.on_idle(now);
        }
        if load.in_flight + others == 0 {
            relay.throttle.on_idle(now);
        }
        let paused_until = Some(relay.throttle.resume_at).filter(|until| now < *until);
        let window = if paused_until.is_some() { 0 } else { relay.throttle.in_flight_max() };
        let wanted = self.slow_start.in_flight_max().min(load.in_flight + load.ready);
        let granted = wanted.min(window.saturating_sub(others)).max(load.in_flight);
        let member = relay.member(self.id);
        let since = member.waiting_since.filter(|_| granted == load.in_flight).unwrap_or(now);
        member.waiting_since = (granted < wanted).then_some(since);
        member.polled_at = now;
        if granted > load.in_flight || load.in_flight != member.load.in_flight {
            member.active_at = now;
        }
        member.load = Load { in_flight: granted, ..load };
        let poll_at = (granted < wanted && others > 0).then_some(now + POLL_INTERVAL);
        self.wake_at = paused_until.or(poll_at).filter(|_| load.pending > 0);
        granted
    }

    /// Frees the slots that the upload is not using. The relay's burst ends when no upload has pending events.
    pub(super) fn release(&mut self, load: Load) {
        let mut relay = self.relay.lock();
        let member = relay.member(self.id);
        let has_drained = load.pending == 0 && member.load.pending > 0;
        member.load = load;
        member.waiting_since.take_if(|_| load.ready == 0);
        if has_drained {
            self.slow_start.on_drained();
            if relay.members.values().all(|member| member.load.pending == 0) {
                relay.throttle.on_drained();
            }
        }
    }

    pub(super) fn on_response(&mut self, sent_at: Duration, now: Duration) {
        self.slow_start.on_response(sent_at, now);
        self.relay.lock().throttle.on_response(sent_at, now);
    }

    pub(super) fn on_invalid(&mut self, sent_at: Duration, now: Duration) {
        self.slow_start.on_invalid(sent_at, now);
        self.relay.lock().throttle.on_invalid(sent_at, now);
    }

    /// Pauses all uploads to the relay. Returns for how long it has accepted nothing.
    pub(super) fn on_rate_limited(
        &mut self,
        sent_at: Duration,
        now: Duration,
        retry_delay: Option<Duration>,
    ) -> Duration {
        let throttle = &mut self.relay.lock().throttle;
        throttle.on_rate_limited(sent_at, now, retry_delay);
        self.wake_at = Some(throttle.resume_at);
        now.saturating_sub(throttle.stalled_at)
    }

    pub(super) fn is_rate_limited(&self) -> bool {
        self.relay.lock().throttle.is_rate_limited()
    }

    /// The remaining time of the current pause, or zero.
    pub(super) fn pause_left(&self, now: Duration) -> Duration {
        self.relay.lock().throttle.resume_at.saturating_sub(now)
    }

    /// The estimated time to send this many events, while the other uploads take their turns.
    pub(super) fn time_for(&self, events: usize) -> Option<Duration> {
        let relay = self.relay.lock();
        let others = relay.members.iter().filter(|(id, _)| **id != self.id);
        let turns: usize = others.map(|(_, member)| member.load.pending.min(events)).sum();
        Some(relay.throttle.time_per_event()?.mul_f64((events + turns) as f64))
    }
}

impl Drop for SharedThrottle {
    fn drop(&mut self) {
        self.release(Load::default());
        self.relay.lock().members.remove(&self.id);
    }
}
