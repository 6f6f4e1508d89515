//! Client authentication (NIP-42), and the access checks that depend on it.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use zeolite_proto::{
    EventRef, Filter, Kind, Prefix, PubKey, Reach, Reason, TagRef, Timestamp, Viewer,
    relay_url_without_query,
};
use zeolite_settings::*;

/// Maximum clock skew allowed in an AUTH event, in seconds (NIP-42).
const CLOCK_SKEW_S_MAX: u64 = 600;

/// A wallet's capabilities event (NIP-47). Apps read it before their first request.
const WALLET_INFO: Kind = Kind(13_194);

/// Requests, responses and notifications of wallets (NIP-47).
const WALLET_MESSAGES: RangeInclusive<Kind> = Kind(23_194)..=Kind(23_197);

// Authentication settings, shared by all connections.
settings! { pub struct LoginTerms {
    /// Require authentication (NIP-42) from every client.
    required: bool = false, switch();
    /// Allow only authenticated members to read. Requires policy.authors_only.
    members_only: bool = false, switch();
    /// Confirm that a store which was limited to members, or had more private kinds, may be served
    /// without that restriction. Only needed once.
    make_public: bool = false, switch();
    /// Send the authentication challenge as soon as a client connects, rather than when it is first
    /// needed.
    prompted: bool = false, switch();
    /// Event kinds that only their authors and recipients may read, after authenticating: by default
    /// direct messages, gift wraps and drafts. If it is not set, a store that has kept application
    /// data (kinds 78 and 30078) private goes on doing so. An empty list makes every kind public.
    private_kinds: BTreeSet<Kind> = default_private_kinds(), list(kind());
    /// Public keys that may read everything, such as the keys of your own mirrors.
    privileged_pubkeys: BTreeSet<PubKey>, list(pubkey());
    /// Maximum number of keys that one connection may authenticate with.
    // Concord clients authenticate once per channel. At 44 bytes per key, 512 keys take 22 kB.
    keys_max: usize = 512, integer(1, 10_000);
    /// How long to hold a request that requires authentication while waiting for the client's first
    /// AUTH, in milliseconds. 0 disables the wait.
    // Damus responds to the challenge immediately, but never retries a rejected request.
    hold_ms_max: u64 = 1_000, milliseconds(0, 60_000);
    /// Messages per minute, per IP address, from remote signers, wallets and apps that do not act for
    /// a member. With 0, they may only message members, 60 times a minute.
    // Pairing takes 5 messages and signing takes 2, possibly all from the same phone.
    unknown_signer_messages_per_min: u64 = 60, integer(0, 1_000_000);
    /// Let mirrors copy what their upstreams serve only after authentication, even though anyone can
    /// read it on this relay. Private kinds stay private.
    republish: bool = false, switch();
    fields {
        /// This relay's URLs. An AUTH for any other URL is rejected, or a malicious relay could
        /// forward our challenge to its own client and replay the response here.
        own_urls: Vec<String> = Vec::new();
        /// In a cluster, the nodes' shared public key and the URL that they use for this node.
        node: Option<(PubKey, String)> = None;
        /// The membership test. If unset, only privileged keys can read a members-only relay.
        members: Option<MemberCheck> = None;
        /// Whether people can join by an invitation (NIP-43).
        has_invitations: bool = false;
        /// Whether `private_kinds` applies as it is, even if it equals the default. Otherwise the
        /// store may add application data to it.
        has_explicit_private_kinds: bool = false;
    }
} }

fn default_private_kinds() -> Vec<i64> {
    Kind::all_that(Kind::is_private_by_default).map(|kind| i64::from(kind.0)).collect()
}

/// A callback that checks whether a key is currently a member. Compared by pointer identity.
#[derive(Clone)]
pub struct MemberCheck(Arc<dyn Fn(&PubKey) -> bool + Send + Sync>);

impl MemberCheck {
    pub fn new(is_member: impl Fn(&PubKey) -> bool + Send + Sync + 'static) -> Self {
        Self(Arc::new(is_member))
    }
}

impl PartialEq for MemberCheck {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl fmt::Debug for MemberCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MemberCheck")
    }
}

impl LoginTerms {
    /// Whether clients must authenticate before they are served.
    pub fn needs_login(&self) -> bool {
        self.required || self.members_only
    }

    /// Whether remote signer (NIP-46) traffic is exempt from membership checks. An app cannot
    /// authenticate as a member until it has reached the signer. Members' wallets (NIP-47) need no
    /// authentication either.
    pub fn carries_signers(&self) -> bool {
        self.members_only || self.has_invitations
    }

    /// Whether the filters are exempt from authentication because they only match specific signers
    /// or wallets. Apart from wallet info, those events are encrypted and never stored.
    pub fn is_signer_inbox(&self, filters: &[Filter]) -> bool {
        self.carries_signers()
            && !filters.is_empty()
            && filters.iter().all(is_signer_or_wallet_filter)
    }

    /// Checks that the client may read from this relay. One authenticated member key is enough.
    pub fn check_reader(&self, viewer: &Viewer) -> Result<(), Reason> {
        self.check_logged_in(viewer)?;
        let is_member = |key: &PubKey| {
            self.privileged_pubkeys.contains(key)
                || self.members.as_ref().is_some_and(|members| (members.0)(key))
        };
        if self.members_only && !viewer.logins().iter().any(is_member) {
            return Err(restricted("this relay is private, and you are not a member"));
        }
        Ok(())
    }

    fn check_logged_in(&self, viewer: &Viewer) -> Result<(), Reason> {
        if !self.needs_login() || !viewer.is_anonymous() {
            Ok(())
        } else if self.members_only {
            Err(auth_required("this relay is private; log in as a member"))
        } else {
            Err(auth_required("this relay only serves authenticated clients"))
        }
    }
}

fn is_signer_or_wallet_filter(filter: &Filter) -> bool {
    let names =
        |letter| filter.tags.iter().any(|tag| tag.letter == letter && !tag.values.is_empty());
    let names_authors = filter.authors.as_deref().is_some_and(|authors| !authors.is_empty());
    let is_narrow = |kind: &Kind| match *kind {
        Kind::SIGNER_MESSAGE => names(b'p'),
        WALLET_INFO => names_authors,
        // Wallet apps subscribe to a response with `#e` set to their request's id.
        kind => WALLET_MESSAGES.contains(&kind) && (names_authors || names(b'p') || names(b'e')),
    };
    let kinds = filter.kinds.as_deref().unwrap_or_default();
    !kinds.is_empty()
        && kinds.iter().all(is_narrow)
        && filter.ids.is_none()
        && filter.search.is_none()
}

/// The NIP-42 challenge that a client signs. It is valid for the lifetime of one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Challenge(pub [u8; 16]);

impl fmt::Display for Challenge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

#[derive(Debug)]
pub struct Logins {
    terms: Arc<LoginTerms>,
    challenge: Challenge,
    viewer: Arc<Viewer>,
}

impl Logins {
    /// Creates a connection's authentication state. `viewer` is anonymous unless it is resumed.
    pub fn new(terms: Arc<LoginTerms>, challenge: Challenge, viewer: Arc<Viewer>) -> Self {
        Self { terms, challenge, viewer }
    }

    pub(crate) fn viewer(&self) -> &Arc<Viewer> {
        &self.viewer
    }

    pub(crate) fn check_reader(&self) -> Result<(), Reason> {
        self.terms.check_reader(&self.viewer)
    }

    /// Checks that the client may publish `event`. On a private relay, non-members may only send
    /// their own events and gift wraps, or the `OK` would reveal whether an event is stored.
    pub(crate) fn check_publisher(&self, event: EventRef<'_>) -> Result<(), Reason> {
        let needs_no_login = match event.kind() {
            Kind::JOIN_REQUEST => true,
            Kind::SIGNER_MESSAGE | WALLET_INFO => self.terms.carries_signers(),
            kind => WALLET_MESSAGES.contains(&kind) && self.terms.carries_signers(),
        };
        if needs_no_login {
            return Ok(());
        }
        // An app that could not load its private data would overwrite it with defaults (NIP-78).
        if self.viewer.is_anonymous()
            && self.viewer.private_kinds().cover(event.kind())
            && event.kind().is_app_data()
        {
            return Err(auth_required("application data is private here; log in to store it"));
        }
        let is_for_members = self.terms.members_only
            && !event.kind().is_gift_wrap()
            && !self.viewer.is_logged_in_as(&event.pubkey());
        if is_for_members { self.check_reader() } else { self.terms.check_logged_in(&self.viewer) }
    }

    /// Like [`Self::check_read_access`], but exempts subscriptions to signer and wallet messages.
    pub(crate) fn check_subscriber(&self, filters: &[Filter]) -> Result<(), Reason> {
        if self.terms.is_signer_inbox(filters) { Ok(()) } else { self.check_read_access(filters) }
    }

    /// Rejects a REQ, COUNT or NEG-OPEN if the client may read none of its matches (NIP-42).
    pub(crate) fn check_read_access(&self, filters: &[Filter]) -> Result<(), Reason> {
        self.check_reader()?;
        let is_for_others = |filter: &Filter| self.viewer.reach(filter) == Reach::Nothing;
        match (filters.iter().all(is_for_others), self.viewer.is_anonymous()) {
            (false, _) => Ok(()),
            (true, true) => Err(auth_required("these events are for their recipients only")),
            (true, false) => Err(restricted("these events are for others")),
        }
    }

    /// Rejects an unauthenticated COUNT of private kinds, which would undercount (NIP-45).
    pub(crate) fn check_count_access(&self, filters: &[Filter]) -> Result<(), Reason> {
        match self.viewer.lacks_login(filters) {
            true => Err(auth_required("some of these events are for their recipients only")),
            false => Ok(()),
        }
    }

    /// Checks an AUTH event's kind, timestamp and challenge, but not its URL or signature.
    pub(crate) fn check_auth_event(
        &self,
        event: EventRef<'_>,
        now: Timestamp,
    ) -> Result<(), Reason> {
        if event.kind() != Kind::AUTH {
            return Err(Reason::invalid("an AUTH message must contain an event of kind 22242"));
        }
        if event.created_at().0.abs_diff(now.0) > CLOCK_SKEW_S_MAX {
            return Err(Reason::invalid("created_at is more than 10 minutes off"));
        }
        let challenge = self.challenge.to_string();
        if !tag_values(event, b"challenge").any(|value| value == challenge) {
            return Err(Reason::invalid("the challenge does not match this connection"));
        }
        Ok(())
    }

    /// Checks an AUTH event's `relay` tag. The error includes the URL that the client sent.
    pub(crate) fn check_url(&self, event: EventRef<'_>) -> Result<(), (Reason, String)> {
        let node = self.terms.node.as_ref().filter(|(key, _)| *key == event.pubkey());
        let is_own_url =
            |url: String| node.map_or_else(|| self.is_own_url(&url), |(_, own)| *own == url);
        if tag_values(event, b"relay").any(is_own_url) {
            return Ok(());
        }
        let names = self.terms.own_urls.join(" or ");
        let reason = Reason::invalid(format!("the relay tag does not name this relay, {names}"));
        Err((reason, tag_values(event, b"relay").next().unwrap_or_default()))
    }

    pub(crate) fn add(&mut self, key: PubKey) -> Result<&Arc<Viewer>, Reason> {
        let keys_max = self.terms.keys_max;
        if self.viewer.logins().len() >= keys_max && !self.viewer.is_logged_in_as(&key) {
            return Err(Reason::blocked(format!("more than {keys_max} logins")));
        }
        self.viewer = Arc::new(self.viewer.with_login(key));
        Ok(&self.viewer)
    }

    /// Whether `url` is this relay's. Ignores the scheme, since a proxy may terminate TLS.
    fn is_own_url(&self, url: &str) -> bool {
        let name = |url: &str| {
            let url = relay_url_without_query(url)?;
            url.split_once("://").map(|(_, rest)| rest.to_owned())
        };
        let named = name(url);
        named.is_some() && self.terms.own_urls.iter().any(|own| name(own) == named)
    }
}

/// The rejection reason for an unauthenticated client (NIP-42).
pub(crate) fn auth_required(text: &'static str) -> Reason {
    Reason::new(Prefix::AuthRequired, text)
}

/// The rejection reason for a client that is authenticated but not authorised (NIP-42).
pub(crate) fn restricted(text: &'static str) -> Reason {
    Reason::new(Prefix::Restricted, text)
}

/// The values of the tags of this name, as text.
fn tag_values(event: EventRef<'_>, name: &[u8]) -> impl Iterator<Item = String> {
    let values = event.tags_named(name).filter_map(TagRef::value);
    values.filter_map(|value| String::from_utf8(value.to_bytes()).ok())
}
