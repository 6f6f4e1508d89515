//! NIP-42: who the client of a connection is.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::panic::RefUnwindSafe;
use std::sync::Arc;

use zeolite_proto::{
    EventRef, Filter, Kind, Prefix, PubKey, Reach, Reason, TagRef, Timestamp, Viewer,
    relay_url_without_query,
};
use zeolite_settings::*;

/// How far the clock of a client may be off, in seconds (NIP-42).
const CLOCK_S_MAX: u64 = 600;

/// What a wallet can do (NIP-47). Apps read it before their first request.
const WALLET_INFO: Kind = Kind(13_194);

/// Requests, responses and notifications of wallets (NIP-47).
const WALLET_MESSAGES: RangeInclusive<Kind> = Kind(23_194)..=Kind(23_197);

// The rules for logins, the same for all connections.
settings! { pub struct LoginTerms {
    /// Require authentication (NIP-42) from every client.
    required: bool = false, switch();
    /// Allow only authenticated members to read. Requires policy.authors_only.
    members_only: bool = false, switch();
    /// Confirm that a store which was members-only, or had more private kinds, may be served without
    /// that restriction. Only needed once.
    make_public: bool = false, switch();
    /// Send the authentication challenge as soon as a client connects, rather than when it is first
    /// needed.
    prompted: bool = false, switch();
    /// Event kinds that only their authors and recipients may read, after authenticating. An empty
    /// list makes every kind public.
    // By default direct messages and gift wraps.
    private_kinds: BTreeSet<Kind> = vec![4, 1_059, 21_059], list(kind());
    /// Public keys that may read everything, such as the keys of your own mirrors.
    privileged_pubkeys: BTreeSet<PubKey>, list(pubkey());
    /// Maximum number of keys that one connection may authenticate with.
    // A Concord client logs in once for each channel. A key takes 44 bytes, and 512 of them 22 kB.
    keys_max: usize = 512, integer(1, 10_000);
    /// How long to hold a request that requires authentication while waiting for the client's first
    /// AUTH, in milliseconds. 0 disables the wait.
    // Damus answers the challenge at once, and does not repeat a request that was refused.
    hold_ms_max: u64 = 1_000, milliseconds(0, 60_000);
    /// Messages per minute, per IP address, from remote signers, wallets and apps that do not act for
    /// a member. With 0, they may only message members, 60 times a minute.
    // Pairing takes 5 messages and a signature 2, which may all come from one phone.
    unknown_signer_messages_per_min: u64 = 60, integer(0, 1_000_000);
    fields {
        /// URLs of this relay. A login that names another relay is refused: otherwise another
        /// relay could pass our challenge on to its own client, and log in here with the answer.
        own_urls: Vec<String> = Vec::new();
        /// In a cluster: the key of the nodes, and the URL by which they name this one.
        node: Option<(PubKey, String)> = None;
        /// Who is a member. Without it, only privileged keys read a relay that is for members.
        members: Option<MemberCheck> = None;
        /// Whether people can join by an invitation (NIP-43).
        has_invitations: bool = false;
    }
} }

/// Tells whether a key is a member at this moment. Clones are equal.
#[derive(Clone)]
pub struct MemberCheck(Arc<dyn Fn(&PubKey) -> bool + Send + Sync + RefUnwindSafe>);

impl MemberCheck {
    pub fn new(
        is_member: impl Fn(&PubKey) -> bool + Send + Sync + RefUnwindSafe + 'static,
    ) -> Self {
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
    /// Whether nothing is answered before a login.
    pub fn needs_login(&self) -> bool {
        self.required || self.members_only
    }

    /// Whether remote signers and their apps (NIP-46) talk through the relay without being members. They
    /// cannot log in as one: that takes the signature which they are about to ask for. The wallets of members
    /// (NIP-47) need no login either.
    pub fn carries_signers(&self) -> bool {
        self.members_only || self.has_invitations
    }

    /// Whether these filters only wait for the messages of certain remote signers or wallets, and anybody may
    /// do that. Such messages are encrypted, and never stored. Only a wallet's information is.
    pub fn is_signer_inbox(&self, filters: &[Filter]) -> bool {
        self.carries_signers() && !filters.is_empty() && filters.iter().all(is_inbox)
    }

    /// Refuses a client that may read nothing at all. One member among its logins is enough.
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

fn is_inbox(filter: &Filter) -> bool {
    let names =
        |letter| filter.tags.iter().any(|tag| tag.letter == letter && !tag.values.is_empty());
    let names_authors = filter.authors.as_deref().is_some_and(|authors| !authors.is_empty());
    let is_narrow = |kind: &Kind| match *kind {
        Kind::SIGNER_MESSAGE => names(b'p'),
        WALLET_INFO => names_authors,
        // Apps ask for a response by the id of their request.
        kind => WALLET_MESSAGES.contains(&kind) && (names_authors || names(b'p') || names(b'e')),
    };
    let kinds = filter.kinds.as_deref().unwrap_or_default();
    !kinds.is_empty()
        && kinds.iter().all(is_narrow)
        && filter.ids.is_none()
        && filter.search.is_none()
}

/// The text that a client signs to log in. Valid for one connection, as long as it lasts.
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
    /// `viewer` is the anonymous one, unless the connection is resumed.
    pub fn new(terms: Arc<LoginTerms>, challenge: Challenge, viewer: Arc<Viewer>) -> Self {
        Self { terms, challenge, viewer }
    }

    pub(crate) fn viewer(&self) -> &Arc<Viewer> {
        &self.viewer
    }

    pub(crate) fn check_reader(&self) -> Result<(), Reason> {
        self.terms.check_reader(&self.viewer)
    }

    /// A stranger may offer a private relay only own events and gift wraps. The answer to anybody else's
    /// event would tell whether that is stored.
    pub(crate) fn check_publisher(&self, event: EventRef<'_>) -> Result<(), Reason> {
        let needs_no_login = match event.kind() {
            Kind::JOIN_REQUEST => true,
            Kind::SIGNER_MESSAGE | WALLET_INFO => self.terms.carries_signers(),
            kind => WALLET_MESSAGES.contains(&kind) && self.terms.carries_signers(),
        };
        if needs_no_login {
            return Ok(());
        }
        let is_for_members = self.terms.members_only
            && !event.kind().is_gift_wrap()
            && !self.viewer.is_logged_in_as(&event.pubkey());
        if is_for_members { self.check_reader() } else { self.terms.check_logged_in(&self.viewer) }
    }

    /// [`Self::check_reach`] for a REQ.
    pub(crate) fn check_subscriber(&self, filters: &[Filter]) -> Result<(), Reason> {
        if self.terms.is_signer_inbox(filters) { Ok(()) } else { self.check_reach(filters) }
    }

    /// Refuses a REQ, COUNT or NEG-OPEN if the client may read none of its matches (NIP-42,
    /// NIP-59).
    pub(crate) fn check_reach(&self, filters: &[Filter]) -> Result<(), Reason> {
        self.check_reader()?;
        let is_for_others = |filter: &Filter| self.viewer.reach(filter) == Reach::Nothing;
        match (filters.iter().all(is_for_others), self.viewer.is_anonymous()) {
            (false, _) => Ok(()),
            (true, true) => Err(auth_required("these events are for their recipients only")),
            (true, false) => Err(restricted("these events are for others")),
        }
    }

    /// Refuses a COUNT if the client may not read all of its matches: the number would be wrong
    /// (NIP-45).
    pub(crate) fn check_counts(&self, filters: &[Filter]) -> Result<(), Reason> {
        match self.viewer.lacks_login(filters) {
            true => Err(auth_required("some of these events are for their recipients only")),
            false => Ok(()),
        }
    }

    /// Checks everything but the URL and the signature (NIP-42).
    pub(crate) fn check(&self, event: EventRef<'_>, now: Timestamp) -> Result<(), Reason> {
        if event.kind() != Kind::AUTH {
            return Err(Reason::invalid("an AUTH message must contain an event of kind 22242"));
        }
        if event.created_at().0.abs_diff(now.0) > CLOCK_S_MAX {
            return Err(Reason::invalid("created_at is more than 10 minutes off"));
        }
        let challenge = self.challenge.to_string();
        if !values(event, b"challenge").any(|value| value == challenge) {
            return Err(Reason::invalid("the challenge does not match this connection"));
        }
        Ok(())
    }

    /// The error has the URL that the login names instead.
    pub(crate) fn check_url(&self, event: EventRef<'_>) -> Result<(), (Reason, String)> {
        let node = self.terms.node.as_ref().filter(|(key, _)| *key == event.pubkey());
        let is_own = |url: String| node.map_or_else(|| self.is_own(&url), |(_, own)| *own == url);
        if values(event, b"relay").any(is_own) {
            return Ok(());
        }
        let names = self.terms.own_urls.join(" or ");
        let reason = Reason::invalid(format!("the relay tag does not name this relay, {names}"));
        Err((reason, values(event, b"relay").next().unwrap_or_default()))
    }

    pub(crate) fn add(&mut self, key: PubKey) -> Result<&Arc<Viewer>, Reason> {
        let keys_max = self.terms.keys_max;
        if self.viewer.logins().len() >= keys_max && !self.viewer.is_logged_in_as(&key) {
            return Err(Reason::blocked(format!("more than {keys_max} logins")));
        }
        self.viewer = Arc::new(self.viewer.with_login(key));
        Ok(&self.viewer)
    }

    /// The scheme does not matter, since a proxy may have ended TLS.
    fn is_own(&self, url: &str) -> bool {
        let name = |url: &str| {
            let url = relay_url_without_query(url)?;
            url.split_once("://").map(|(_, rest)| rest.to_owned())
        };
        let named = name(url);
        named.is_some() && self.terms.own_urls.iter().any(|own| name(own) == named)
    }
}

/// For clients that have not logged in (NIP-42).
pub(crate) fn auth_required(text: &'static str) -> Reason {
    Reason::new(Prefix::AuthRequired, text)
}

/// For clients that have logged in with another key (NIP-42).
pub(crate) fn restricted(text: &'static str) -> Reason {
    Reason::new(Prefix::Restricted, text)
}

/// The values of the tags of this name, as text.
fn values(event: EventRef<'_>, name: &[u8]) -> impl Iterator<Item = String> {
    let values = event.tags_named(name).filter_map(TagRef::value);
    values.filter_map(|value| String::from_utf8(value.to_bytes()).ok())
}
