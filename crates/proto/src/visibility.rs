//! Decides which events a client may read (NIP-04, 17, 42, 59).
//!
//! Queries, live delivery, counts and reconciliation all use [`Viewer::may_read`].
//! [`Viewer::reach`] decides for a whole filter in advance, where that is possible.
//!
//! How a response ends depends only on the filter and the authenticated keys, never on hidden
//! events. Otherwise anyone could probe for when two people messaged each other.

use std::sync::Arc;

use crate::filter::{Filter, TagFilter, TagValue};
use crate::ids::PubKey;
use crate::kind::Kind;
use crate::record::{EventRef, TagStr};

/// The kinds whose events are for their recipients and authors only.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrivateKinds {
    kinds: Box<[Kind]>,
    privileged_pubkeys: Box<[PubKey]>,
}

impl PrivateKinds {
    /// Makes `kinds` private. Privileged keys, such as the operator's mirrors, may read everything.
    pub fn new(
        kinds: impl IntoIterator<Item = Kind>,
        privileged_pubkeys: impl IntoIterator<Item = PubKey>,
    ) -> Self {
        let mut kinds: Vec<_> = kinds.into_iter().collect();
        kinds.sort_unstable();
        kinds.dedup();
        Self { kinds: kinds.into(), privileged_pubkeys: privileged_pubkeys.into_iter().collect() }
    }

    /// The kinds, sorted.
    pub fn kinds(&self) -> &[Kind] {
        &self.kinds
    }

    /// Whether `kind` is private.
    pub fn cover(&self, kind: Kind) -> bool {
        self.kinds.binary_search(&kind).is_ok()
    }

    /// Whether the filter's `kinds` list includes a private kind.
    pub fn are_named_by(&self, filter: &Filter) -> bool {
        filter.kinds.as_deref().unwrap_or_default().iter().any(|kind| self.cover(*kind))
    }
}

/// A reader's access rights, based on its *logins*: the keys that it has authenticated as (NIP-42).
///
/// An event of a private kind may be read by the keys in its `p` tags and by its author. The author
/// of a gift wrap is a one-time key (NIP-59), or a key that the members of a group share (Concord).
/// [Application data and drafts](Kind::is_author_only) have no recipients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Viewer {
    private_kinds: Arc<PrivateKinds>,
    logins: Box<[PubKey]>,
    /// Indexes into `logins`, sorted by public key for binary search.
    by_key: Box<[u32]>,
    /// Once a privileged key authenticates: its index in `logins`, and the earlier `private_kinds`.
    privilege: Option<(usize, Arc<PrivateKinds>)>,
    is_remote: bool,
}

/// The keys in an event's `p` tags, sorted. An event may have thousands: the live feed collects them
/// once for all viewers.
pub struct Recipients<'a>(Vec<&'a [u8; 32]>);

impl<'a> Recipients<'a> {
    pub fn new(event: EventRef<'a>) -> Self {
        let mut keys: Vec<_> = recipients(event).collect();
        keys.sort_unstable();
        Self(keys)
    }

    fn contain(&self, key: &PubKey) -> bool {
        self.0.binary_search(&&key.0).is_ok()
    }
}

/// How many of a filter's matches a viewer may read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    Everything,
    /// Some matches may be private, so each one must be checked.
    Something,
    Nothing,
}

impl Viewer {
    /// An unrestricted viewer that may read every event, such as the operator.
    pub fn of_everything() -> Self {
        Self::anonymous(Arc::default())
    }

    /// An unauthenticated viewer, which cannot read `private_kinds`.
    pub fn anonymous(private_kinds: Arc<PrivateKinds>) -> Self {
        Self {
            private_kinds,
            logins: Box::default(),
            by_key: Box::default(),
            privilege: None,
            is_remote: false,
        }
    }

    /// Marks the viewer as a network client. It can never read [unsigned](EventRef::has_signature)
    /// events, since they may be decrypted messages, or other people's
    /// [unpublished](EventRef::is_unpublished) ones.
    #[must_use]
    pub fn remote(self) -> Self {
        Self { is_remote: true, ..self }
    }

    /// Whether it is [remote](Self::remote).
    pub fn is_remote(&self) -> bool {
        self.is_remote
    }

    /// Returns a copy that is also authenticated as `key`.
    pub fn with_login(&self, key: PubKey) -> Self {
        self.with_logins([key])
    }

    /// Like [`Self::with_login`], for several keys in order.
    pub fn with_logins(&self, keys: impl IntoIterator<Item = PubKey>) -> Self {
        let mut private_kinds = Arc::clone(&self.private_kinds);
        let mut privilege = self.privilege.clone();
        let mut logins = self.logins.to_vec();
        let mut by_key = self.by_key.to_vec();
        for key in keys {
            let Err(index) = by_key.binary_search_by_key(&key, |at| logins[*at as usize]) else {
                continue;
            };
            if private_kinds.privileged_pubkeys.contains(&key) {
                privilege = Some((logins.len(), std::mem::take(&mut private_kinds)));
            }
            by_key.insert(index, u32::try_from(logins.len()).expect("logins are bounded"));
            logins.push(key);
        }
        Self {
            private_kinds,
            logins: logins.into(),
            by_key: by_key.into(),
            privilege,
            is_remote: self.is_remote,
        }
    }

    pub fn private_kinds(&self) -> &Arc<PrivateKinds> {
        &self.private_kinds
    }

    /// The authenticated keys, in the order in which they first authenticated.
    pub fn logins(&self) -> &[PubKey] {
        &self.logins
    }

    /// Heap memory used by the authenticated keys, in bytes.
    pub fn memory_bytes(&self) -> usize {
        size_of_val(&*self.logins) + size_of_val(&*self.by_key)
    }

    /// Whether the viewer has not authenticated with any key.
    pub fn is_anonymous(&self) -> bool {
        self.logins.is_empty()
    }

    /// Whether the viewer has authenticated as `key`.
    pub fn is_logged_in_as(&self, key: &PubKey) -> bool {
        self.position(&key.0).is_some()
    }

    /// Whether the viewer is allowed to receive `event`.
    pub fn may_read(&self, event: EventRef<'_>) -> bool {
        if self.is_remote && event.is_restricted() {
            return self.logins_needed(event, None).is_some();
        }
        if !self.private_kinds.cover(event.kind()) {
            return true;
        }
        !self.is_anonymous()
            && (self.is_logged_in_as(&event.pubkey())
                || recipients(event).any(|key| self.position(key).is_some()))
    }

    /// The length of the shortest prefix of [`Self::logins`] that grants access to `event`: 0 if it
    /// is public, or `None` if access is denied. Passing `to` avoids scanning its tags.
    pub fn logins_needed(&self, event: EventRef<'_>, to: Option<&Recipients<'_>>) -> Option<usize> {
        if self.is_remote && event.is_restricted() {
            let as_author = self.position(&event.pubkey().0).filter(|_| event.has_signature());
            return as_author.map(|at| at + 1);
        }
        let private_kinds = self.privilege.as_ref().map_or(&self.private_kinds, |(_, kinds)| kinds);
        if !private_kinds.cover(event.kind()) {
            return Some(0);
        }
        if self.is_anonymous() {
            return None;
        }
        let as_recipient = match to {
            Some(to) if to.0.len() > self.logins.len() => {
                self.logins.iter().position(|key| to.contain(key))
            }
            Some(to) => to.0.iter().filter_map(|key| self.position(key)).min(),
            None => recipients(event).filter_map(|key| self.position(key)).min(),
        };
        let as_author = self.position(&event.pubkey().0);
        let as_privileged = self.privilege.as_ref().map(|(at, _)| *at);
        [as_recipient, as_author, as_privileged].into_iter().flatten().min().map(|at| at + 1)
    }

    /// Whether the viewer may read all, some or none of the filter's possible matches.
    pub fn reach(&self, filter: &Filter) -> Reach {
        let covers = |kind: &Kind| self.private_kinds.cover(*kind);
        match filter.kinds.as_deref() {
            _ if self.private_kinds.kinds.is_empty() => Reach::Everything,
            Some(kinds) if !kinds.iter().any(covers) => Reach::Everything,
            Some(kinds) if kinds.iter().all(covers) && !self.may_match_own_events(filter) => {
                Reach::Nothing
            }
            _ => Reach::Something,
        }
    }

    /// Removes private kinds from an anonymous viewer's filter, so that query timing reveals
    /// nothing about private events.
    pub fn narrow(&self, filter: &mut Filter) {
        if let Some(kinds) = filter.kinds.as_mut().filter(|_| self.is_anonymous())
            && kinds.iter().any(|kind| self.private_kinds.cover(*kind))
        {
            *kinds =
                kinds.iter().copied().filter(|kind| !self.private_kinds.cover(*kind)).collect();
        }
    }

    /// Whether the viewer is unauthenticated, and a filter requests a private kind.
    pub fn lacks_login(&self, filters: &[Filter]) -> bool {
        self.is_anonymous() && filters.iter().any(|filter| self.private_kinds.are_named_by(filter))
    }

    /// Whether the filter requests a private kind and needs further authentication: the viewer is
    /// anonymous, or has authenticated as neither all of its authors nor all of its recipients.
    pub fn awaits_login(&self, filter: &Filter) -> bool {
        if !self.private_kinds.are_named_by(filter) {
            return false;
        }
        let has_authors = |keys: &[PubKey]| keys.iter().all(|key| self.is_logged_in_as(key));
        let has_recipients =
            |tag: &TagFilter| tag.values.iter().all(|key| self.is_authenticated_key(key));
        let has_keys = lists_no_pubkeys(filter)
            || filter.authors.as_deref().is_some_and(has_authors)
            || recipient_lists(filter).any(has_recipients);
        self.is_anonymous() || !has_keys
    }

    /// Whether the keys in `logins[earlier..]` may unlock private events for this filter. It must
    /// request a private kind. The first login and a privileged login then always count; any other
    /// counts if the filter lists its key, or lists no authors or recipients.
    pub fn has_gained(&self, filter: &Filter, earlier: usize) -> bool {
        if let Some((at, private_kinds)) = &self.privilege {
            return *at >= earlier && private_kinds.are_named_by(filter);
        }
        let is_meant = |key: &PubKey| {
            earlier == 0
                || lists_no_pubkeys(filter)
                || filter.authors.as_deref().is_some_and(|keys| keys.binary_search(key).is_ok())
                || recipient_lists(filter).any(|tag| tag.has(TagStr::Hex(&key.0)))
        };
        self.private_kinds.are_named_by(filter) && self.logins.iter().skip(earlier).any(is_meant)
    }

    /// The position of a key in [`Self::logins`].
    fn position(&self, key: &[u8; 32]) -> Option<usize> {
        let index = self.by_key.binary_search_by(|at| self.logins[*at as usize].0.cmp(key)).ok()?;
        Some(self.by_key[index] as usize)
    }

    fn is_authenticated_key(&self, value: &TagValue) -> bool {
        matches!(value, TagValue::Hex(key) if self.position(key).is_some())
    }

    /// Whether the filter can match private events that are from or to the viewer.
    fn may_match_own_events(&self, filter: &Filter) -> bool {
        let names_login =
            |tag: &TagFilter| tag.values.iter().any(|key| self.is_authenticated_key(key));
        let as_recipient = recipient_lists(filter).filter(|tag| !tag.all).all(names_login);
        let has_author = |keys: &[PubKey]| keys.iter().any(|key| self.is_logged_in_as(key));
        !self.is_anonymous() && (as_recipient || filter.authors.as_deref().is_none_or(has_author))
    }
}

fn recipients(event: EventRef<'_>) -> impl Iterator<Item = &[u8; 32]> {
    let has_recipients = !event.kind().is_author_only();
    event.letter_tags().filter_map(move |tag| match tag {
        (b'p', TagStr::Hex(key)) if has_recipients => Some(key),
        _ => None,
    })
}

fn recipient_lists(filter: &Filter) -> impl Iterator<Item = &TagFilter> {
    filter.tags.iter().filter(|tag| tag.letter == b'p')
}

fn lists_no_pubkeys(filter: &Filter) -> bool {
    filter.authors.is_none() && recipient_lists(filter).next().is_none()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const A: [u8; 32] = [0xaa; 32];
    const B: [u8; 32] = [0xbb; 32];
    const PRIVILEGED: [u8; 32] = [0xcc; 32];

    fn viewer(logins: &[[u8; 32]]) -> Viewer {
        let kinds = [Kind::GIFT_WRAP, Kind::DIRECT_MESSAGE, Kind::EPHEMERAL_GIFT_WRAP];
        let anonymous = Viewer::anonymous(Arc::new(PrivateKinds::new(kinds, [PubKey(PRIVILEGED)])));
        logins.iter().fold(anonymous, |viewer, key| viewer.with_login(PubKey(*key)))
    }

    #[test]
    fn reach_depends_on_filter_and_authenticated_keys() {
        use Reach::{Everything, Nothing, Something};
        let (a, b) = (PubKey(A).to_string(), PubKey(B).to_string());
        for (filter, anonymous, as_a) in [
            (json!({}), Something, Something),
            (json!({"ids": [a]}), Something, Something),
            (json!({"kinds": [1, 7]}), Everything, Everything),
            (json!({"kinds": []}), Everything, Everything),
            (json!({"kinds": [1, 4]}), Something, Something),
            (json!({"kinds": [4]}), Nothing, Something),
            (json!({"kinds": [1059, 4, 21059]}), Nothing, Something),
            (json!({"kinds": [1059], "#p": [a]}), Nothing, Something),
            (json!({"kinds": [1059], "#p": [a, b]}), Nothing, Something),
            (json!({"kinds": [1059], "#p": [b]}), Nothing, Something),
            (json!({"kinds": [1059], "#p": [b], "authors": [b]}), Nothing, Nothing),
            (json!({"kinds": [1059], "#p": [b], "authors": [a]}), Nothing, Something),
            (json!({"kinds": [4], "#p": [b], "authors": [a]}), Nothing, Something),
            (json!({"kinds": [4], "#p": [b]}), Nothing, Something),
            (json!({"kinds": [4], "#p": [b], "authors": [b]}), Nothing, Nothing),
            (json!({"kinds": [4], "authors": [b]}), Nothing, Something),
            (json!({"kinds": [4], "#p": [a], "authors": [b]}), Nothing, Something),
        ] {
            let parsed = Filter::from_json(&filter.to_string()).unwrap();
            assert_eq!(viewer(&[]).reach(&parsed), anonymous, "{filter} of nobody");
            assert_eq!(viewer(&[A]).reach(&parsed), as_a, "{filter} of a");
            assert_eq!(Viewer::of_everything().reach(&parsed), Everything, "{filter}");
            assert_eq!(viewer(&[A, PRIVILEGED]).reach(&parsed), Everything, "{filter} of a keeper");
        }
    }

    #[test]
    fn private_filter_is_unlocked_by_auth_as_its_listed_keys() {
        let (a, b) = (PubKey(A).to_string(), PubKey(B).to_string());
        // The viewer logs in as A, and then as B.
        for (filter, awaits_after_a, gains_by_b) in [
            (json!({"kinds": [4]}), false, true),
            (json!({"kinds": [1, 4], "#p": [a]}), false, false),
            (json!({"kinds": [1059], "authors": [b]}), true, true),
            (json!({"kinds": [1059], "authors": [a, b]}), true, true),
            (json!({"kinds": [4], "authors": [a], "#p": [b]}), false, true),
        ] {
            let parsed = Filter::from_json(&filter.to_string()).unwrap();
            assert!(viewer(&[]).awaits_login(&parsed) && viewer(&[A]).has_gained(&parsed, 0));
            assert_eq!(viewer(&[A]).awaits_login(&parsed), awaits_after_a, "{filter}");
            assert!(!viewer(&[A, B]).awaits_login(&parsed), "{filter}");
            assert_eq!(viewer(&[A, B]).has_gained(&parsed, 1), gains_by_b, "{filter}");
            assert!(viewer(&[A, PRIVILEGED]).has_gained(&parsed, 1), "{filter}");
            assert!(!viewer(&[PRIVILEGED, B]).has_gained(&parsed, 1), "{filter}");
        }
        assert!(!viewer(&[]).awaits_login(&Filter::new()));
        assert!(!viewer(&[A]).has_gained(&Filter::new(), 0));
    }

    #[test]
    fn logins_needed_counts_up_to_first_author_or_recipient_key() {
        let mut factory = zeolite_testkit::Factory::unsigned(1);
        let keys: Vec<_> = (0..40).map(|at| factory.pubkey(at)).collect();
        let logins: Vec<_> = keys.iter().map(|key| PubKey::from_hex(key).unwrap().0).collect();
        for recipients in [0..0, 3..4, 30..33, 5..40] {
            let tags: Vec<_> = keys[recipients].iter().map(|key| json!(["p", key])).collect();
            let json = factory.draft(20).kind(1059).tags(tags.into()).build();
            let event = crate::EventParser::new().parse(&json.to_string()).unwrap();
            let (event, to) = (event.view(), Recipients::new(event.view()));
            let may_read =
                |count: &usize| zeolite_testkit::oracle_may_read(&json, &[1059], &keys[..*count]);
            for count in 0..=keys.len() {
                let viewer = viewer(&logins[..count]);
                let needed = (0..=count).find(may_read);
                assert_eq!(viewer.logins_needed(event, None), needed);
                assert_eq!(viewer.logins_needed(event, Some(&to)), needed);
                assert_eq!(viewer.may_read(event), needed.is_some());
                let privileged = viewer.with_logins([PRIVILEGED, A, PRIVILEGED].map(PubKey));
                assert_eq!(privileged.logins_needed(event, None), needed.or(Some(count + 1)));
            }
        }
    }

    #[test]
    fn private_kinds_are_removed_from_anonymous_filters() {
        for (kinds, open) in [(json!([1, 4, 1059]), json!([1])), (json!([1, 7]), json!([1, 7]))] {
            let filter = Filter::from_json(&json!({"kinds": kinds}).to_string()).unwrap();
            for (viewer, left) in [(viewer(&[]), &open), (viewer(&[A]), &kinds)] {
                let lacks_login = viewer.lacks_login(std::slice::from_ref(&filter));
                assert_eq!(lacks_login, *left != kinds, "{kinds}");
                let mut narrowed = filter.clone();
                viewer.narrow(&mut narrowed);
                let found: Vec<_> = narrowed.kinds.iter().flatten().map(|kind| kind.0).collect();
                assert_eq!(json!(found), *left);
            }
        }
    }
}
