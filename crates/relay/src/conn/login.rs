//! Logins (NIP-42): the challenge of each connection, and what its client may read.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once};

use arc_swap::ArcSwap;
use bip340_batch::Verifier;
use serde::{Deserialize, Serialize};
use zeolite_proto::{Event, Filter, PrivateKinds, PubKey, Recipients, RelayMsg, Viewer};
use zeolite_session::{Challenge, LoginTerms, Logins};

use crate::conn::Conn;
use crate::conn::log::shorten;
use crate::system::random_bytes;

/// Public keys whose points are remembered between logins.
const KEYS_REMEMBERED: usize = 1_024;

/// The part of logins that all connections share.
pub(crate) struct AuthService {
    terms: Arc<LoginTerms>,
    anonymous: Arc<Viewer>,
    verifier: Verifier,
    wrong_url_warning: Once,
}

impl AuthService {
    /// Clients see events of `private_kinds` only after a login.
    pub(crate) fn new(terms: LoginTerms, private_kinds: Arc<PrivateKinds>) -> Arc<Self> {
        Arc::new(Self {
            terms: Arc::new(terms),
            anonymous: Arc::new(Viewer::anonymous(private_kinds)),
            verifier: Verifier::new(KEYS_REMEMBERED),
            wrong_url_warning: Once::new(),
        })
    }
}

/// The logins of a suspended connection.
#[derive(Serialize, Deserialize)]
pub(crate) struct LoginState {
    challenge: [u8; 16],
    was_challenged: bool,
    #[serde(default)]
    claims_node: bool,
    keys: Vec<[u8; 32]>,
}

pub(crate) struct Login {
    auth: Arc<AuthService>,
    challenge: Challenge,
    was_challenged: AtomicBool,
    claims_node: AtomicBool,
    viewer: ArcSwap<Viewer>,
}

impl Login {
    pub(super) fn new(auth: &Arc<AuthService>) -> Self {
        Self {
            auth: Arc::clone(auth),
            challenge: Challenge(random_bytes()),
            was_challenged: AtomicBool::new(false),
            claims_node: AtomicBool::new(false),
            viewer: ArcSwap::new(Arc::clone(&auth.anonymous)),
        }
    }

    /// The part of the connection's session.
    pub(crate) fn logins(&self) -> Logins {
        Logins::new(Arc::clone(&self.auth.terms), self.challenge, self.viewer())
    }

    pub(crate) fn save(&self) -> LoginState {
        LoginState {
            challenge: self.challenge.0,
            was_challenged: self.was_challenged.load(Ordering::Relaxed),
            claims_node: self.claims_node(),
            keys: self.viewer().logins().iter().map(|key| key.0).collect(),
        }
    }

    /// The keys get the rights that the present configuration gives them.
    pub(crate) fn restore(&mut self, state: LoginState) {
        self.challenge = Challenge(state.challenge);
        self.was_challenged = state.was_challenged.into();
        self.claims_node = state.claims_node.into();
        for key in state.keys {
            self.set_viewer(self.viewer().with_login(PubKey(key)).into());
        }
    }

    pub(crate) fn is_signed(&self, login: &Event) -> bool {
        let login = login.view();
        self.auth.verifier.verify(&login.pubkey().0, &login.id().0, &login.sig().0)
    }

    pub(crate) fn viewer(&self) -> Arc<Viewer> {
        self.viewer.load_full()
    }

    /// Whether the client says that it is another node. That alone gives it no rights.
    pub(crate) fn claims_node(&self) -> bool {
        self.claims_node.load(Ordering::Relaxed)
    }

    /// Whether the client has logged in as another node of the cluster.
    pub(crate) fn is_node(&self) -> bool {
        let node = self.auth.terms.node.as_ref();
        node.is_some_and(|(key, _)| self.viewer.load().is_logged_in_as(key))
    }

    pub(crate) fn set_viewer(&self, viewer: Arc<Viewer>) {
        self.viewer.store(viewer);
    }

    pub(crate) fn may_read(&self, event: &Event, to: &Recipients<'_>) -> bool {
        self.viewer.load().may_read_addressed(event.view(), to)
    }
}

impl Conn {
    fn challenge(&self) {
        if !self.login.was_challenged.swap(true, Ordering::Relaxed) {
            self.outbox.reply(&RelayMsg::Auth(&self.login.challenge.to_string()));
        }
    }

    /// Sends the challenge at the start if nothing is answered before a login, or if clients are
    /// asked for one.
    pub(crate) fn greet(&self) {
        let terms = &self.login.auth.terms;
        if terms.required || terms.prompted {
            self.challenge();
        }
    }

    /// A node needs the challenge at once: a filter without kinds would not bring it.
    pub(crate) fn greet_node(&self) {
        self.login.claims_node.store(true, Ordering::Relaxed);
        self.challenge();
    }

    pub(crate) fn warn_of_login_url(&self, url: &str) {
        self.login.auth.wrong_url_warning.call_once(|| {
            tracing::warn!(
                client = %self.client.address,
                url = shorten(url),
                expected = self.login.auth.terms.own_urls.join(" or "),
                "a login failed because of its URL; if that is this relay's, add it to relay.urls"
            );
        });
    }

    /// Refuses something until the client has logged in. The challenge goes first.
    pub(crate) fn require_login(&self, refusal: &[u8]) {
        self.challenge();
        self.outbox.reply_json(refusal);
    }

    /// Sends the challenge before the answer to these filters if a login may give more. That does
    /// not depend on what is stored, so the challenge tells nothing of it.
    pub(crate) fn offer_login(&self, filters: &[Filter]) {
        if self.login.viewer.load().lacks_login(filters) {
            self.challenge();
        }
    }
}
