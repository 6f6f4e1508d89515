//! Tracks where an event came from, and reports its outcome back to that sender.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use zeolite_plugin::PluginSource;
use zeolite_policy::{Policy, client_group};
use zeolite_proto::{EventId, EventRef, Outcome, PubKey, Reason, RelayMsg, Timestamp};
use zeolite_websocket::push_text;

use super::checks::recheck::PolicyVersion;
use super::stages::queue::InFlight;
use super::stages::replicate::HeldResponse;
use super::throttle::loads::LoadSource;
use crate::conn::rejected_events::with_true_reason;
use crate::conn::rejected_events::{EventClaims, SHADOW_BLOCKED};
use crate::conn::send_buffer::Flush;
use crate::conn::{Conn, ConnId, SignatureStreak};
use crate::data_dir::non_member_file::SenderGroup;
use crate::data_dir::removals::RemovalLog;
use crate::metrics::activity::EventArrival;

pub(crate) struct Origin {
    pub(crate) id: EventId,
    /// Used in log lines, and to pick the authenticated key for the plugin.
    pub(crate) author: PubKey,
    pub(crate) receipt: EventArrival,
    pub(crate) source: Source,
    /// The policy version that the event has passed. Set for client events, and for mirrored events
    /// that go through the plugin. Other events are rechecked only against bans.
    pub(crate) policy_version: Option<PolicyVersion>,
    /// In a cluster, the log of events that operators have removed.
    pub(crate) removals: Option<Arc<RemovalLog>>,
    /// Counts toward the queue's in-flight limit. Set once the event has been dequeued.
    pub(crate) in_flight: Option<Arc<InFlight>>,
    /// Set if the response must wait for replication to the cluster's stream.
    pub(crate) held_response: Option<Arc<HeldResponse>>,
}

/// Tells the author of a request to vanish that storing it has not erased anything.
const UNKNOWN_URL: &str = "nothing was erased, because this relay does not know its own URL; the \
    request takes effect when its operator sets relay.urls, and one for ALL_RELAYS works now";

pub(crate) enum Source {
    Client {
        conn: Arc<Conn>,
        /// The bytes charged to the connection's in-flight limit until the `OK`.
        cost_bytes: usize,
        /// An extra charge, which is released once a verifier has looked the event up.
        lookup_bytes: usize,
        /// Set if the client may not read this event, and so must not learn if it is a duplicate.
        is_hidden: bool,
        /// Set for a request to vanish that is stored without taking effect.
        is_ignored_request: bool,
        /// Released when the response is sent.
        _permit: OwnedSemaphorePermit,
    },
    /// A mirror's batch, and the event's index in it.
    Mirror(Arc<MirrorBatch>, usize),
}

impl Source {
    fn has_same_reply_target(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Client { conn, .. }, Self::Client { conn: other, .. }) => {
                Arc::ptr_eq(conn, other)
            }
            (Self::Mirror(batch, _), Self::Mirror(other, _)) => Arc::ptr_eq(batch, other),
            _ => false,
        }
    }

    #[cfg(test)]
    pub(crate) fn for_tests(conn: &Arc<Conn>) -> Self {
        let permit = Arc::new(tokio::sync::Semaphore::new(1)).try_acquire_owned().unwrap();
        Self::Client {
            conn: Arc::clone(conn),
            cost_bytes: 0,
            lookup_bytes: 0,
            is_hidden: false,
            is_ignored_request: false,
            _permit: permit,
        }
    }
}

/// Identifies a sender that gets a fair share of the ingest queue.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum SenderId {
    Client(ConnId),
    /// A mirror, identified by its upstream's URL.
    Mirror(Arc<str>),
    /// All collectors count as one sender, so that many upstreams cannot crowd out clients.
    Collectors,
    Import,
}

/// A source of event batches: another relay, a cluster node or an import.
pub(crate) struct Upstream {
    kind: UpstreamKind,
    /// Empty for an import.
    url: Arc<str>,
    /// Set for a mirror or an import. Cluster nodes and the relay's own events are no loads.
    load_source: Option<LoadSource>,
    signatures: SignatureStreak,
    /// Whether its events are exempt from `policy.authors_only` and the non-member quota.
    admits_all_authors: bool,
    /// The mirror's name if `policy.plugin` checks its events, or `None` if they skip the plugin.
    plugin_label: Option<Arc<str>>,
}

#[derive(PartialEq)]
enum UpstreamKind {
    /// The relay that a mirror copies.
    Relay,
    /// One of a collector's relays.
    Collected,
    /// Another node of the cluster, or the cluster's stream.
    Node,
    /// The `import` command.
    Import,
}

impl Upstream {
    pub(crate) fn relay(url: &str) -> Self {
        Self::new(UpstreamKind::Relay, url)
    }

    pub(crate) fn collected(url: &str) -> Self {
        Self::new(UpstreamKind::Collected, url)
    }

    pub(crate) fn node(url: &str) -> Self {
        Self::new(UpstreamKind::Node, url)
    }

    pub(crate) fn import() -> Self {
        Self::new(UpstreamKind::Import, "")
    }

    /// Creates another upstream with the same settings, but its own signature history.
    pub(crate) fn sibling(&self, url: &str) -> Self {
        let sibling = match self.kind {
            UpstreamKind::Collected => Self::collected(url),
            _ => Self::relay(url),
        };
        sibling
            .with_all_authors(self.admits_all_authors)
            .with_plugin_label(self.plugin_label.as_deref())
    }

    /// Routes its events through `policy.plugin`, attributing rejections to `mirror`.
    pub(crate) fn with_plugin_label(self, mirror: Option<&str>) -> Self {
        Self { plugin_label: mirror.map(Arc::from), ..self }
    }

    pub(crate) fn uses_plugin(&self) -> bool {
        self.plugin_label.is_some()
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    pub(crate) fn with_all_authors(self, admits_all_authors: bool) -> Self {
        Self { admits_all_authors, ..self }
    }

    pub(crate) fn admits_all_authors(&self) -> bool {
        self.admits_all_authors
    }

    fn new(kind: UpstreamKind, url: &str) -> Self {
        Self {
            kind,
            url: url.into(),
            load_source: None,
            signatures: SignatureStreak::default(),
            admits_all_authors: false,
            plugin_label: None,
        }
    }

    pub(crate) fn with_load_source(self, load_source: Option<LoadSource>) -> Self {
        Self { load_source, ..self }
    }

    pub(crate) fn load_source(&self) -> Option<&LoadSource> {
        self.load_source.as_ref()
    }

    pub(crate) fn is_node(&self) -> bool {
        self.kind == UpstreamKind::Node
    }
}

/// Whether a batch's signatures still need to be verified.
pub(crate) enum Verification {
    Needed,
    /// The operator trusts the upstream to have verified them.
    Trusted,
    /// This relay has already verified them. Holds one result per event.
    Done(Vec<bool>),
}

impl Verification {
    pub(crate) fn from_trust(is_trusted: bool) -> Self {
        if is_trusted { Self::Trusted } else { Self::Needed }
    }

    /// The verification state for the subset of events at these indices.
    pub(crate) fn select(&self, indices: impl Iterator<Item = usize>) -> Self {
        match self {
            Self::Needed => Self::Needed,
            Self::Trusted => Self::Trusted,
            Self::Done(are_valid) => Self::Done(indices.map(|at| are_valid[at]).collect()),
        }
    }
}

/// Collects the outcomes of a mirror's batch. They are sent to the mirror on drop, in event order,
/// once every event has an outcome or has been discarded at shutdown.
pub(crate) struct MirrorBatch {
    outcomes: Mutex<Vec<Outcome>>,
    done: Option<oneshot::Sender<Vec<Outcome>>>,
    verification: Verification,
    pub(super) upstream: Arc<Upstream>,
    /// When another node admitted the events.
    admitted_at: Option<Timestamp>,
    /// The whole batch's share of the ingest queue, released on drop.
    _permit: OwnedSemaphorePermit,
}

impl MirrorBatch {
    pub(crate) fn new(
        events: usize,
        verification: Verification,
        upstream: Arc<Upstream>,
        admitted_at: Option<Timestamp>,
        permit: OwnedSemaphorePermit,
    ) -> (Arc<Self>, oneshot::Receiver<Vec<Outcome>>) {
        let (done, waiting) = oneshot::channel();
        // An event that never gets an outcome was not stored.
        let outcomes = Mutex::new(vec![Outcome::Failed; events]);
        let done = Some(done);
        (
            Arc::new(Self { outcomes, done, verification, upstream, admitted_at, _permit: permit }),
            waiting,
        )
    }
}

/// The outcomes of a batch that was queued in one or more parts.
#[derive(Default)]
pub(crate) struct BatchOutcomes(Vec<oneshot::Receiver<Vec<Outcome>>>);

impl BatchOutcomes {
    pub(crate) fn push(&mut self, part: oneshot::Receiver<Vec<Outcome>>) {
        self.0.push(part);
    }

    /// Waits until all events are on disk or rejected. `None` if the relay has stopped.
    pub(crate) async fn all(self) -> Option<Vec<Outcome>> {
        let mut outcomes = Vec::new();
        for part in self.0 {
            outcomes.extend(part.await.ok()?);
        }
        Some(outcomes)
    }
}

impl Drop for MirrorBatch {
    fn drop(&mut self) {
        if let Some(done) = self.done.take() {
            let _mirror_is_gone = done.send(std::mem::take(self.outcomes.get_mut()));
        }
    }
}

impl Origin {
    pub(crate) fn sender(&self) -> SenderId {
        match &self.source {
            Source::Client { conn, .. } => SenderId::Client(conn.id),
            Source::Mirror(batch, _) => match batch.upstream.kind {
                UpstreamKind::Relay | UpstreamKind::Node => {
                    SenderId::Mirror(Arc::clone(&batch.upstream.url))
                }
                UpstreamKind::Collected => SenderId::Collectors,
                UpstreamKind::Import => SenderId::Import,
            },
        }
    }

    pub(crate) fn signatures(&self) -> &SignatureStreak {
        match &self.source {
            Source::Client { conn, .. } => &conn.signatures,
            Source::Mirror(batch, _) => &batch.upstream.signatures,
        }
    }

    pub(crate) fn is_from_client(&self) -> bool {
        matches!(self.source, Source::Client { .. })
    }

    pub(crate) fn is_from_node(&self) -> bool {
        matches!(&self.source, Source::Mirror(batch, _) if batch.upstream.is_node())
    }

    /// Whether a mirror with a single upstream has downloaded the event.
    pub(crate) fn is_from_relay(&self) -> bool {
        matches!(&self.source, Source::Mirror(batch, _) if batch.upstream.kind == UpstreamKind::Relay)
    }

    pub(crate) fn is_import(&self) -> bool {
        matches!(&self.source, Source::Mirror(batch, _) if batch.upstream.kind == UpstreamKind::Import)
    }

    /// Whether the policy decides which authors this sender may publish for.
    pub(crate) fn needs_write_access(&self, policy: &Policy) -> bool {
        let Source::Mirror(batch, _) = &self.source else { return true };
        let is_open = batch.upstream.admits_all_authors && policy.rules.authors_only;
        !(is_open || self.is_import() || self.is_from_node())
    }

    pub(crate) fn load_source(&self) -> Option<&LoadSource> {
        let Source::Mirror(batch, _) = &self.source else { return None };
        batch.upstream.load_source()
    }

    /// When another node admitted the event.
    pub(crate) fn admitted_at(&self) -> Option<Timestamp> {
        let Source::Mirror(batch, _) = &self.source else { return None };
        batch.admitted_at
    }

    /// The sender as reported to the write policy plugin. `None` if the plugin is skipped: the
    /// operator's imports are always accepted, and so are events that another node has accepted,
    /// and those of a mirror with `down_plugin`.
    pub(crate) fn plugin_source(&self) -> Option<PluginSource<'_>> {
        match &self.source {
            Source::Client { conn, .. } => Some(PluginSource::Client(conn.client.address)),
            Source::Mirror(batch, _) => {
                batch.upstream.uses_plugin().then(|| PluginSource::Mirror(batch.upstream.url()))
            }
        }
    }

    /// The mirror that delivered an event which the plugin checks; `None` for a client's event.
    pub(crate) fn mirror_name(&self) -> Option<&str> {
        let Source::Mirror(batch, _) = &self.source else { return None };
        batch.upstream.plugin_label.as_deref()
    }

    /// The publisher's key for the plugin: the author's if the client has authenticated with
    /// it, and otherwise the first key that it authenticated with.
    pub(crate) fn login(&self, author: &PubKey) -> Option<PubKey> {
        let Source::Client { conn, .. } = &self.source else { return None };
        let viewer = conn.auth.viewer();
        let as_author = viewer.is_logged_in_as(author).then_some(*author);
        as_author.or_else(|| viewer.logins().first().copied())
    }

    /// The member who signed this event, or as whom its client has authenticated.
    pub(crate) fn responsible_member(
        &self,
        event: EventRef<'_>,
        policy: &Policy,
    ) -> Option<PubKey> {
        match &self.source {
            Source::Client { conn, .. } => policy.member_behind(event, conn.auth.viewer().logins()),
            Source::Mirror(..) => policy.member_behind(event, &[]),
        }
    }

    /// The sender's group in the quota for non-members. `None` for the operator, who has no quota.
    pub(crate) fn group(&self) -> Option<SenderGroup> {
        match &self.source {
            Source::Client { conn, .. } => {
                Some(SenderGroup::of(&client_group(conn.rate_limit_key()).to_string()))
            }
            Source::Mirror(batch, _) if batch.upstream.admits_all_authors || self.is_import() => {
                None
            }
            Source::Mirror(batch, _) => Some(SenderGroup::of(batch.upstream.url())),
        }
    }

    /// Whether the event may be reported as a duplicate before its signature is verified.
    pub(crate) fn may_reveal_duplicate(&self) -> bool {
        !matches!(&self.source, Source::Client { is_hidden: true, .. })
    }

    /// Called once for each event, when a verifier has looked it up in the store.
    pub(crate) fn on_looked_up(&self, is_duplicate: bool) {
        if let Source::Client { conn, lookup_bytes, .. } = &self.source {
            conn.duplicates.add(is_duplicate);
            if *lookup_bytes > 0 {
                conn.send_buffer.on_ingest_finished(*lookup_bytes);
            }
        }
    }

    /// Whether the signature is valid, or `None` if it still needs verifying. Also adds the result
    /// of an earlier verification to the sender's signature history.
    pub(crate) fn preverified_result(&self) -> Option<bool> {
        let Source::Mirror(batch, at) = &self.source else { return None };
        match &batch.verification {
            Verification::Needed => None,
            Verification::Trusted => Some(true),
            Verification::Done(are_valid) => {
                batch.upstream.signatures.add(are_valid[*at]);
                Some(are_valid[*at])
            }
        }
    }
}

pub(crate) struct Response {
    pub(crate) origin: Origin,
    pub(crate) outcome: Outcome,
}

impl Response {
    /// Sends the responses. Consecutive ones for the same client share one wake-up and one write.
    /// Returns the bytes that were written directly to sockets.
    pub(crate) fn send_all(responses: &[Self], flush: Flush) -> usize {
        let mut sent_bytes = 0;
        let mut frames = Vec::new();
        for responses in
            responses.chunk_by(|a, b| a.origin.source.has_same_reply_target(&b.origin.source))
        {
            let mut answered_bytes = 0;
            frames.clear();
            for response in responses {
                match &response.origin.source {
                    Source::Client { conn, cost_bytes, is_hidden, .. } => {
                        response.push_ok(conn, *is_hidden, &mut frames);
                        answered_bytes += cost_bytes;
                    }
                    Source::Mirror(batch, at) => {
                        batch.outcomes.lock()[*at] = response.outcome.clone()
                    }
                }
            }
            if let Source::Client { conn, .. } = &responses[0].origin.source {
                sent_bytes += conn.send_buffer.acknowledge(answered_bytes, &frames, flush);
            }
        }
        sent_bytes
    }

    fn push_ok(&self, conn: &Conn, is_hidden: bool, frames: &mut Vec<u8>) {
        let Self { origin, outcome } = self;
        if matches!(outcome, Outcome::Stored | Outcome::Ephemeral) {
            conn.on_accepted(origin.id, origin.author, origin.receipt.kind);
        }
        let is_ignored = matches!(origin.source, Source::Client { is_ignored_request: true, .. });
        let outcome = match outcome {
            Outcome::Stored | Outcome::Duplicate if is_ignored => {
                Outcome::Blocked(Reason::blocked(UNKNOWN_URL))
            }
            Outcome::Duplicate if is_hidden => Outcome::Stored,
            outcome => with_true_reason(outcome, origin.receipt.kind),
        };
        let log = |reason: &_| {
            conn.on_rejected(
                EventClaims::new(origin.id, origin.author, origin.receipt.kind),
                reason,
            )
        };
        if outcome == Outcome::ShadowBlocked {
            log(&SHADOW_BLOCKED);
        }
        let ok = outcome.to_ok().inspect_err(log);
        let mut digits = [0; 64];
        let id = faster_hex::hex_encode(&origin.id.0, &mut digits).expect("two digits a byte");
        let message = RelayMsg::Ok(id, ok);
        push_text(frames, |out| message.encode(out));
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::Semaphore;

    use super::*;
    use crate::limits::SIGNATURE_STREAK_MIN;

    fn origin(upstream: Upstream, verification: Verification) -> Origin {
        let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
        let (batch, _) = MirrorBatch::new(1, verification, Arc::new(upstream), None, permit);
        Origin {
            id: EventId([0; 32]),
            author: PubKey([0; 32]),
            receipt: EventArrival { kind: zeolite_proto::Kind::DELETION, at: None },
            source: Source::Mirror(batch, 0),
            policy_version: None,
            removals: None,
            in_flight: None,
            held_response: None,
        }
    }

    #[test]
    fn collector_upstreams_share_sender_id_but_not_signature_streak() {
        let first = Upstream::collected("ws://first");
        let forger = origin(first.sibling("ws://second"), Verification::Done(vec![false]));
        let honest = origin(first, Verification::Done(vec![true]));
        for _ in 0..SIGNATURE_STREAK_MIN {
            assert_eq!(honest.preverified_result(), Some(true));
            assert_eq!(forger.preverified_result(), Some(false));
        }
        assert!(honest.signatures().has_valid_streak());
        assert!(!forger.signatures().has_valid_streak());
        assert_eq!(honest.sender(), forger.sender());
        let plain = origin(Upstream::relay("ws://first"), Verification::Needed);
        assert_ne!(plain.sender(), honest.sender());
    }
}
