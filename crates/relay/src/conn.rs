//! One WebSocket connection, as the rest of the relay sees it.
//!
//! `client` reads and writes the socket. Everything else reaches the client through its
//! [`Conn`], which knows nothing of events, queries and subscriptions.

pub(crate) mod address_limiter;
pub(crate) mod auth;
mod duplicates;
pub(crate) mod hidden_ips;
pub(crate) mod lockout_detection;
pub(crate) mod log;
pub(crate) mod rate_limits;
pub(crate) mod recent_activity;
pub(crate) mod registry;
pub(crate) mod rejected_events;
pub(crate) mod rejections;
pub(crate) mod send_buffer;
pub(crate) mod send_limit;
pub(crate) mod socket_limit;
pub(crate) mod usage;

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use tokio::sync::Notify;
use zeolite_websocket::Compression;

use crate::conn::auth::{AuthService, ConnAuth};
use crate::conn::duplicates::DuplicateScore;
use crate::conn::log::AppHeaders;
use crate::conn::rate_limits::{ClientInfo, ClientQuota};
use crate::conn::send_buffer::{BufferLimits, SendBuffer, SubscriptionToken};
use crate::conn::send_limit::{SendLimit, ThrottleTracker};
use crate::conn::usage::{Usage, UsageTracking};
use crate::limits::{KEEP_ALIVE_CHECKS_PER_S, MISSED_PINGS_MAX, SIGNATURE_STREAK_MIN};

/// Identifies a connection. Ids are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ConnId(pub(crate) u64);

impl fmt::Display for ConnId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

pub(crate) struct Conn {
    pub(crate) id: ConnId,
    pub(crate) client: ClientInfo,
    pub(crate) headers: AppHeaders,
    pub(crate) auth: ConnAuth,
    pub(crate) send_buffer: SendBuffer,
    /// The compression negotiated in the handshake, if any. Set before the first frame.
    pub(crate) compression: OnceLock<Compression>,
    pub(crate) signatures: SignatureStreak,
    pub(crate) duplicates: DuplicateScore,
    pub(crate) usage: Usage,
    pub(crate) tracking: Arc<UsageTracking>,
    /// Notified when a query worker has finished a job of this connection.
    pub(crate) job_done: Notify,
    /// Bytes that have been read from the socket but not yet handled.
    pub(crate) unread_bytes: AtomicUsize,
    /// Memory used by the connection's requests and their paused scans.
    pub(crate) subscription_bytes: AtomicUsize,
    pub(crate) throttled: ThrottleTracker,
    /// Seconds since the client sent anything.
    silent_s: AtomicU16,
    /// Seconds since the relay last sent the client anything.
    pub(crate) idle_s: AtomicU16,
}

impl Conn {
    pub(crate) fn new(
        id: ConnId,
        client: ClientInfo,
        auth: &Arc<AuthService>,
        bounds: impl Into<Arc<BufferLimits>>,
        tracking: Arc<UsageTracking>,
    ) -> Self {
        let send_limit = client.quota.as_ref().and_then(ClientQuota::send_limit);
        let send_buffer = SendBuffer::new(bounds).with_send_limit(send_limit.cloned());
        Self {
            id,
            client,
            headers: AppHeaders::default(),
            auth: ConnAuth::new(auth),
            send_buffer,
            compression: OnceLock::new(),
            signatures: SignatureStreak::default(),
            duplicates: DuplicateScore::default(),
            usage: Usage::default(),
            tracking,
            job_done: Notify::new(),
            unread_bytes: AtomicUsize::new(0),
            subscription_bytes: AtomicUsize::new(0),
            throttled: ThrottleTracker::default(),
            silent_s: AtomicU16::new(0),
            idle_s: AtomicU16::new(0),
        }
    }

    /// Total memory for the connection's input, requests, authentication state and send buffer.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.unread_bytes.load(Ordering::Relaxed)
            + self.subscription_bytes.load(Ordering::Relaxed)
            + self.auth.memory_bytes()
            + self.send_buffer.memory_bytes()
    }

    /// Compresses text frames if negotiated, and passes them to [`SendBuffer::send_results`].
    pub(crate) fn send_results(&self, token: &SubscriptionToken, frames: &mut Vec<u8>) -> bool {
        if let Some(mut compression) = self.compression.get().copied() {
            // If a private event shared a compression window with an attacker's event, the traffic
            // size would reveal what they have in common (as in the CRIME attack).
            compression.context_takeover &= self.auth.viewer().is_anonymous();
            compression.compress_frames(frames);
        }
        self.send_buffer.send_results(token, frames)
    }

    /// The outgoing bandwidth limit, if any. Other cluster nodes are exempt.
    pub(crate) fn send_limit(&self) -> Option<&SendLimit> {
        let limit = self.client.quota.as_ref()?.send_limit()?;
        (!self.auth.is_node()).then_some(limit)
    }

    /// Resets the ping timeout, because the client has sent or read something.
    pub(crate) fn mark_alive(&self) {
        self.silent_s.store(0, Ordering::Relaxed);
    }

    /// Call once a second. Pings after `ping_s` without output, since proxies drop idle
    /// connections, and less often if the client receives events but stays silent. Closes the
    /// connection if the client ignores the pings.
    ///
    /// Some pings are up to 20% early, so that they don't all coincide after a broadcast.
    pub(crate) fn keep_alive(&self, ping_s: u16) {
        if self.throttled.is_recent() {
            // Don't time out a throttled client: its pings are queued behind other output.
            self.mark_alive();
            self.throttled.tick();
        }
        let silent_s = self.silent_s.fetch_add(1, Ordering::Relaxed) + 1;
        if silent_s >= MISSED_PINGS_MAX * ping_s {
            return self.send_buffer.close(1001, "no answer to pings");
        }
        let early_s = (self.id.0 / KEEP_ALIVE_CHECKS_PER_S % u64::from(ping_s / 5 + 1)) as u16;
        let was_sent = self.send_buffer.take_was_sent() && silent_s <= 2 * ping_s;
        // Restart at 1, because the write may have happened just after the previous call.
        let idle_s = if was_sent { 1 } else { self.idle_s.load(Ordering::Relaxed) + 1 };
        let is_due = idle_s + early_s >= ping_s;
        self.idle_s.store(if is_due { 0 } else { idle_s }, Ordering::Relaxed);
        if is_due {
            self.send_buffer.ping();
        }
    }
}

/// Counts the consecutive valid signatures from a connection or mirror.
///
/// One invalid signature makes a batch several times as expensive, so a sender's events are
/// verified in a separate batch until it is *proven* by a long enough streak.
#[derive(Debug, Default)]
pub(crate) struct SignatureStreak {
    valid_in_a_row: AtomicU16,
    has_forged: AtomicBool,
}

impl SignatureStreak {
    pub(crate) fn has_valid_streak(&self) -> bool {
        self.valid_in_a_row.load(Ordering::Relaxed) >= SIGNATURE_STREAK_MIN
    }

    pub(crate) fn has_forged(&self) -> bool {
        self.has_forged.load(Ordering::Relaxed)
    }

    /// Records a verification result. Concurrent calls may lose an update, which is harmless.
    pub(crate) fn add(&self, is_valid: bool) {
        let valid_in_a_row = self.valid_in_a_row.load(Ordering::Relaxed);
        if !is_valid {
            self.valid_in_a_row.store(0, Ordering::Relaxed);
            self.has_forged.store(true, Ordering::Relaxed);
        } else if valid_in_a_row < SIGNATURE_STREAK_MIN {
            self.valid_in_a_row.store(valid_in_a_row + 1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
impl Conn {
    /// A connection with no socket and a very large send buffer.
    pub(crate) fn for_tests(id: u64) -> Arc<Self> {
        static AUTH: std::sync::LazyLock<Arc<AuthService>> =
            std::sync::LazyLock::new(|| AuthService::new(Default::default(), Arc::default()));
        let client = ClientInfo { address: std::net::Ipv4Addr::LOCALHOST.into(), quota: None };
        Arc::new(Self::new(ConnId(id), client, &AUTH, BufferLimits::new(1 << 24), Arc::default()))
    }

    /// Drains the send buffer, and parses its messages as a client would.
    pub(crate) fn read_messages(&self) -> Vec<serde_json::Value> {
        use zeolite_websocket::{Decoder, Message, Role};
        let mut frames = Vec::new();
        self.send_buffer.take(&mut frames);
        self.send_buffer.on_written(frames.len());
        let mut messages = Vec::new();
        let decoder = &mut Decoder::new(Role::Client, usize::MAX);
        let decoded = decoder.decode(&mut frames, |message| {
            if let Message::Text(text) = message {
                messages.push(serde_json::from_slice(text).unwrap());
            }
        });
        decoded.unwrap();
        messages
    }
}
