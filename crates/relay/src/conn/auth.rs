//! Per-connection authentication (NIP-42): the challenge, the authenticated keys and read access.
//!
//! Each authentication has a *position*: the newest `Seq` when it took effect. A private event is
//! delivered live only if it comes after the authentication that makes it readable. Earlier ones
//! are sent by `query/auth_backfill.rs`, so none is missed or sent twice.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use zeolite_proto::{
    EventRef, Filter, PrivateKinds, PubKey, Reason, Recipients, RelayMsg, Seq, Viewer,
};
use zeolite_session::{Challenge, LoginTerms, Logins};

use crate::conn::Conn;
use crate::conn::log::shorten;
use crate::system::random_bytes;

/// The authentication settings that all connections share.
pub(crate) struct AuthService {
    terms: Arc<LoginTerms>,
    anonymous: Arc<Viewer>,
}

impl AuthService {
    /// Clients must authenticate to read events of `private_kinds`.
    pub(crate) fn new(terms: LoginTerms, private_kinds: Arc<PrivateKinds>) -> Arc<Self> {
        Arc::new(Self {
            terms: Arc::new(terms),
            anonymous: Arc::new(Viewer::anonymous(private_kinds).remote()),
        })
    }
}

/// The authentication state of a suspended connection.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedAuth {
    challenge: [u8; 16],
    was_challenged: bool,
    claims_node: bool,
    keys: Vec<[u8; 32]>,
    /// The newest `Seq` at the time when each key authenticated.
    places: Vec<u64>,
}

#[derive(Default)]
struct AuthHistory {
    /// The newest `Seq` at each authentication, in the order of [`Viewer::logins`].
    positions: Vec<Seq>,
    /// Superseded viewers that query jobs may still hold, each with its size in bytes.
    superseded: Vec<(Weak<Viewer>, usize)>,
}

pub(crate) struct ConnAuth {
    service: Arc<AuthService>,
    challenge: Challenge,
    was_challenged: AtomicBool,
    claims_node: AtomicBool,
    has_failed: AtomicBool,
    viewer: ArcSwap<Viewer>,
    /// Allocated at the first authentication, since most connections never authenticate.
    history: Mutex<Option<Box<AuthHistory>>>,
    /// Whether `history` is set, so that the frequent memory check can skip the lock.
    has_history: AtomicBool,
}

impl ConnAuth {
    pub(super) fn new(auth: &Arc<AuthService>) -> Self {
        Self {
            service: Arc::clone(auth),
            challenge: Challenge(random_bytes()),
            was_challenged: AtomicBool::new(false),
            claims_node: AtomicBool::new(false),
            has_failed: AtomicBool::new(false),
            viewer: ArcSwap::new(Arc::clone(&auth.anonymous)),
            history: Mutex::default(),
            has_history: AtomicBool::new(false),
        }
    }

    /// Creates the authentication state for the connection's `Session`.
    pub(crate) fn logins(&self) -> Logins {
        Logins::new(Arc::clone(&self.service.terms), self.challenge, self.viewer())
    }

    pub(crate) fn save(&self) -> SavedAuth {
        SavedAuth {
            challenge: self.challenge.0,
            was_challenged: self.was_challenged.load(Ordering::Relaxed),
            claims_node: self.claims_to_be_node(),
            keys: self.viewer().logins().iter().map(|key| key.0).collect(),
            places: self.auth_positions().iter().map(|seq| seq.0).collect(),
        }
    }

    /// Restores saved keys, with the rights that the current configuration grants. Positions are
    /// clamped to `newest`, the store's last `Seq`, which a failed commit may have lowered.
    pub(crate) fn restore(&mut self, state: SavedAuth, newest: Seq) {
        self.challenge = Challenge(state.challenge);
        self.was_challenged = state.was_challenged.into();
        self.claims_node = state.claims_node.into();
        if state.keys.is_empty() {
            return;
        }
        let viewer = self.viewer().with_logins(state.keys.into_iter().map(PubKey));
        let positions = state.places.into_iter().map(|seq| Seq(seq).min(newest)).collect();
        *self.history.get_mut() = Some(Box::new(AuthHistory { positions, superseded: Vec::new() }));
        *self.has_history.get_mut() = true;
        self.viewer.store(viewer.into());
    }

    pub(crate) fn viewer(&self) -> Arc<Viewer> {
        self.viewer.load_full()
    }

    /// Whether a subscription with these filters lasts only while its client is a member.
    pub(crate) fn requires_membership(&self, filters: &[Filter]) -> bool {
        self.service.terms.members_only && !self.service.terms.is_signer_inbox(filters)
    }

    pub(crate) fn is_members_only(&self) -> bool {
        self.service.terms.members_only
    }

    pub(crate) fn carries_signers(&self) -> bool {
        self.service.terms.carries_signers()
    }

    /// Whether a remote signer and its app may exchange messages when neither key is a member's.
    pub(crate) fn allows_unknown_signers(&self) -> bool {
        let terms = &self.service.terms;
        terms.carries_signers() && terms.unknown_signer_messages_per_min > 0
    }

    /// Fails if the client currently has no read access to the relay.
    pub(crate) fn check_reader(&self) -> Result<(), Reason> {
        self.service.terms.check_reader(&self.viewer.load())
    }

    /// Whether the client claims to be a cluster node. The claim alone grants no rights.
    pub(crate) fn claims_to_be_node(&self) -> bool {
        self.claims_node.load(Ordering::Relaxed)
    }

    /// Whether the client has authenticated as a cluster node.
    pub(crate) fn is_node(&self) -> bool {
        let node = self.service.terms.node.as_ref();
        node.is_some_and(|(key, _)| self.viewer.load().is_logged_in_as(key))
    }

    pub(crate) fn key_count(&self) -> usize {
        self.viewer.load().logins().len()
    }

    /// Whether `key` is new to an already authenticated connection, and within the key limit.
    pub(crate) fn is_additional_key(&self, key: &PubKey) -> bool {
        let viewer = self.viewer.load();
        (1..self.service.terms.keys_max).contains(&viewer.logins().len())
            && !viewer.is_logged_in_as(key)
    }

    /// How long a request may be held while waiting for authentication.
    pub(crate) fn hold_max(&self) -> Duration {
        Duration::from_millis(self.service.terms.hold_ms_max)
    }

    /// The kinds that are private for unprivileged clients.
    pub(crate) fn private_kinds(&self) -> &PrivateKinds {
        self.service.anonymous.private_kinds()
    }

    /// Replaces the viewer after an `AUTH`. `newest` reads the store's last `Seq` after the swap,
    /// so that every event withheld from the old viewer is at or before the recorded position.
    pub(crate) fn set_viewer(&self, viewer: Arc<Viewer>, newest: impl FnOnce() -> Seq) {
        let mut history = self.history.lock();
        let history = history.get_or_insert_default();
        self.has_history.store(true, Ordering::Relaxed);
        let keys = viewer.logins().len();
        let superseded = self.viewer.swap(viewer);
        history.positions.resize(keys, newest());
        history.superseded.retain(|(viewer, _)| viewer.strong_count() > 0);
        history.superseded.push((Arc::downgrade(&superseded), superseded.memory_bytes()));
    }

    /// The newest `Seq` at each authentication. Covers every key of any viewer loaded earlier.
    pub(crate) fn auth_positions(&self) -> Vec<Seq> {
        self.history.lock().as_ref().map(|history| history.positions.clone()).unwrap_or_default()
    }

    /// Whether the client may receive this event live. `seq` is `None` for an ephemeral event.
    pub(crate) fn may_receive_live(
        &self,
        seq: Option<Seq>,
        event: EventRef<'_>,
        to: Option<&Recipients<'_>>,
    ) -> bool {
        let needed = self.viewer.load().logins_needed(event, to);
        match (needed, seq) {
            (None, _) => false,
            (Some(0), _) | (_, None) => true,
            (Some(needed), Some(seq)) => self
                .history
                .lock()
                .as_ref()
                .is_some_and(|history| history.positions[needed - 1] < seq),
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        if !self.has_history.load(Ordering::Relaxed) {
            return 0;
        }
        let history = self.history.lock();
        let Some(AuthHistory { positions, superseded }) = history.as_deref() else { return 0 };
        let held = superseded.iter().filter(|(viewer, _)| viewer.strong_count() > 0);
        self.viewer.load().memory_bytes()
            + size_of_val(&positions[..])
            + held.map(|(_, bytes)| bytes).sum::<usize>()
    }
}

impl Conn {
    /// Sends the challenge, unless it was sent already.
    pub(crate) fn challenge(&self) {
        if !self.auth.was_challenged.swap(true, Ordering::Relaxed) {
            self.send_buffer.reply(&RelayMsg::Auth(&self.auth.challenge.to_string()));
        }
    }

    /// Sends the challenge on connect, if the relay requires or prompts for authentication.
    pub(crate) fn challenge_on_connect(&self) {
        let terms = &self.auth.service.terms;
        if terms.needs_login() || terms.prompted {
            self.challenge();
        }
    }

    /// Challenges a cluster node immediately, since a filter without kinds would not trigger that.
    pub(crate) fn challenge_node(&self) {
        self.auth.claims_node.store(true, Ordering::Relaxed);
        self.challenge();
    }

    /// Records a failed authentication. True if it is the first one on this connection.
    pub(crate) fn record_auth_failure(&self) -> bool {
        !self.auth.has_failed.swap(true, Ordering::Relaxed)
    }

    pub(crate) fn describe_wrong_auth_url(&self, url: &str) -> String {
        let expected = self.auth.service.terms.own_urls.join(" or ");
        format!("clients authenticate for {:?}, but the relay expects {expected}", shorten(url))
    }

    /// Sends the challenge, followed by an `auth-required` rejection.
    pub(crate) fn send_auth_required(&self, refusal: &[u8]) {
        self.challenge();
        self.send_buffer.reply_json(refusal);
    }

    /// Sends the challenge if authenticating could unlock more results for these filters. The
    /// decision ignores what is stored, so it leaks nothing about private events.
    pub(crate) fn challenge_if_useful(&self, filters: &[Filter]) {
        if self.auth.viewer.load().lacks_login(filters) {
            self.challenge();
        }
    }
}

#[cfg(test)]
mod tests {
    use zeolite_proto::{EventParser, Kind};
    use zeolite_testkit::Factory;

    use super::*;

    fn anonymous() -> ConnAuth {
        let private_kinds = Arc::new(PrivateKinds::new([Kind::GIFT_WRAP], []));
        ConnAuth::new(&AuthService::new(LoginTerms::default(), private_kinds))
    }

    #[test]
    fn live_private_events_start_after_auth_seq_even_when_restored() {
        let json = Factory::unsigned(1).draft(0).kind(1059).json();
        let wrap = EventParser::new().parse(&json).unwrap();
        let login = anonymous();
        for (key, position) in [(PubKey([1; 32]), 3), (wrap.pubkey(), 7), (wrap.pubkey(), 9)] {
            login.set_viewer(login.viewer().with_login(key).into(), || Seq(position));
        }
        let first = |login: &ConnAuth| {
            (0..20).find(|seq| login.may_receive_live(Some(Seq(*seq)), wrap.view(), None))
        };
        assert_eq!(first(&login), Some(8));
        for (newest, expected) in [(20, 8), (5, 6)] {
            let mut restored = anonymous();
            restored.restore(login.save(), Seq(newest));
            assert_eq!(first(&restored), Some(expected));
        }
    }

    #[test]
    fn memory_includes_old_viewers_until_they_are_dropped() {
        let login = anonymous();
        let add = |key| {
            login.set_viewer(login.viewer().with_login(PubKey([key; 32])).into(), || Seq::ZERO);
        };
        (0..100).for_each(add);
        let held = login.viewer();
        add(100);
        assert_eq!(login.memory_bytes(), 101 * 44 + 100 * 36);
        drop(held);
        assert_eq!(login.memory_bytes(), 101 * 44);
    }
}
