//! One WebSocket connection, as the rest of the relay sees it.
//!
//! `client` reads and writes the socket. Everything else reaches the client through its
//! [`Conn`], which knows nothing of events, queries and subscriptions.

pub(crate) mod address_limiter;
pub(crate) mod clients;
mod duplicates;
pub(crate) mod hidden;
pub(crate) mod lockouts;
pub(crate) mod log;
pub(crate) mod login;
pub(crate) mod outbox;
pub(crate) mod recent;
pub(crate) mod registry;
pub(crate) mod rejections;
pub(crate) mod send_limit;
pub(crate) mod sockets;
pub(crate) mod usage;

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use tokio::sync::Notify;
use zeolite_websocket::Compression;

use crate::conn::clients::{ClientInfo, ClientQuota};
use crate::conn::duplicates::DuplicateScore;
use crate::conn::log::AppHeaders;
use crate::conn::login::{AuthService, Login};
use crate::conn::outbox::{Outbox, OutboxBounds, SubscriptionToken};
use crate::conn::send_limit::{SendLimit, Throttled};
use crate::conn::usage::{Tracking, Usage};
use crate::limits::{LOOKS_PER_S, PROVEN_SIGNATURES, SILENT_PINGS_MAX};

/// A connection of this process. A number is never used twice.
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
    pub(crate) login: Login,
    pub(crate) outbox: Outbox,
    /// Set before the first frame, if the handshake agreed on it.
    pub(crate) compression: OnceLock<Compression>,
    pub(crate) signatures: SignatureRecord,
    pub(crate) duplicates: DuplicateScore,
    pub(crate) usage: Usage,
    pub(crate) tracking: Arc<Tracking>,
    /// Notified when a query worker has finished a job of this connection.
    pub(crate) job_done: Notify,
    /// Bytes that were read and belong to no whole message yet.
    pub(crate) unread_bytes: AtomicUsize,
    /// The memory of its requests, and of their paused scans.
    pub(crate) subscription_bytes: AtomicUsize,
    pub(crate) throttled: Throttled,
    /// Seconds since the client sent anything.
    silent_s: AtomicU16,
    /// Seconds since anything was sent to it.
    pub(crate) idle_s: AtomicU16,
}

impl Conn {
    pub(crate) fn new(
        id: ConnId,
        client: ClientInfo,
        auth: &Arc<AuthService>,
        bounds: impl Into<Arc<OutboxBounds>>,
        tracking: Arc<Tracking>,
    ) -> Self {
        let send_limit = client.quota.as_ref().and_then(ClientQuota::send_limit);
        let outbox = Outbox::new(bounds).with_send_limit(send_limit.cloned());
        Self {
            id,
            client,
            headers: AppHeaders::default(),
            login: Login::new(auth),
            outbox,
            compression: OnceLock::new(),
            signatures: SignatureRecord::default(),
            duplicates: DuplicateScore::default(),
            usage: Usage::default(),
            tracking,
            job_done: Notify::new(),
            unread_bytes: AtomicUsize::new(0),
            subscription_bytes: AtomicUsize::new(0),
            throttled: Throttled::default(),
            silent_s: AtomicU16::new(0),
            idle_s: AtomicU16::new(0),
        }
    }

    /// Memory for what its client asked, sent in part or has not read yet, and for its logins.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.unread_bytes.load(Ordering::Relaxed)
            + self.subscription_bytes.load(Ordering::Relaxed)
            + self.login.memory_bytes()
            + self.outbox.memory_bytes()
    }

    /// Compresses text frames if the client wants that, and gives them to [`Outbox::send_results`].
    pub(crate) fn results(&self, token: &SubscriptionToken, frames: &mut Vec<u8>) -> bool {
        if let Some(mut compression) = self.compression.get().copied() {
            // If a private event shared a window with an attacker's event, the size of the traffic
            // would show what both have in common (as in the CRIME attack).
            compression.context_takeover &= self.login.viewer().is_anonymous();
            compression.compress_frames(frames);
        }
        self.outbox.send_results(token, frames)
    }

    /// `None`: no limit, as for another node of the cluster.
    pub(crate) fn send_limit(&self) -> Option<&SendLimit> {
        let limit = self.client.quota.as_ref()?.send_limit()?;
        (!self.login.is_node()).then_some(limit)
    }

    /// The client sent something, or reads.
    pub(crate) fn mark_alive(&self) {
        self.silent_s.store(0, Ordering::Relaxed);
    }

    /// To be called once a second. Pings a client that was sent nothing for `ping_s`, since proxies
    /// cut such connections, and now and then one that is sent events and says nothing. Closes the
    /// connection if pings are not answered.
    ///
    /// After a broadcast all clients are idle since the same moment, so some are pinged up to a
    /// fifth earlier.
    pub(crate) fn keep_alive(&self, ping_s: u16) {
        if self.throttled.is_recent() {
            // A ping waits behind all else.
            self.mark_alive();
            self.throttled.tick();
        }
        let silent_s = self.silent_s.fetch_add(1, Ordering::Relaxed) + 1;
        if silent_s >= SILENT_PINGS_MAX * ping_s {
            return self.outbox.close(1001, "no answer to pings");
        }
        let early_s = (self.id.0 / LOOKS_PER_S % u64::from(ping_s / 5 + 1)) as u16;
        let was_sent = self.outbox.take_was_sent() && silent_s <= 2 * ping_s;
        // It may have been sent right after the last call.
        let idle_s = if was_sent { 1 } else { self.idle_s.load(Ordering::Relaxed) + 1 };
        let is_due = idle_s + early_s >= ping_s;
        self.idle_s.store(if is_due { 0 } else { idle_s }, Ordering::Relaxed);
        if is_due {
            self.outbox.ping();
        }
    }
}

/// How many right signatures a connection or a mirror has sent since its last wrong one.
///
/// A wrong signature makes its batch cost several times as much. So events of a sender that is not
/// proven are verified apart from those of others.
#[derive(Debug, Default)]
pub(crate) struct SignatureRecord {
    right: AtomicU16,
    has_forged: AtomicBool,
}

impl SignatureRecord {
    pub(crate) fn are_proven(&self) -> bool {
        self.right.load(Ordering::Relaxed) >= PROVEN_SIGNATURES
    }

    pub(crate) fn has_forged(&self) -> bool {
        self.has_forged.load(Ordering::Relaxed)
    }

    /// If two verifiers count at once, one signature may be lost, which does no harm.
    pub(crate) fn add(&self, is_right: bool) {
        let right = self.right.load(Ordering::Relaxed);
        if !is_right {
            self.right.store(0, Ordering::Relaxed);
            self.has_forged.store(true, Ordering::Relaxed);
        } else if right < PROVEN_SIGNATURES {
            self.right.store(right + 1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
impl Conn {
    /// A connection without a socket, whose outbox takes anything.
    pub(crate) fn for_tests(id: u64) -> Arc<Self> {
        static AUTH: std::sync::LazyLock<Arc<AuthService>> =
            std::sync::LazyLock::new(|| AuthService::new(Default::default(), Arc::default()));
        let client = ClientInfo { address: std::net::Ipv4Addr::LOCALHOST.into(), quota: None };
        Arc::new(Self::new(ConnId(id), client, &AUTH, OutboxBounds::new(1 << 24), Arc::default()))
    }

    /// The messages that wait for the client, which reads them.
    pub(crate) fn read_messages(&self) -> Vec<serde_json::Value> {
        use zeolite_websocket::{Decoder, Message, Role};
        let mut frames = Vec::new();
        self.outbox.take(&mut frames);
        self.outbox.written(frames.len());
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
