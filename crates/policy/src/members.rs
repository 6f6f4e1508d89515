//! Determines membership from the allowlists, invitations and the web of trust (NIP-02).

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::fmt;

use serde_json::{Value, json};
use zeolite_proto::{EventRef, Filter, Kind, PubKey, TagStr};

use crate::Policy;
use crate::limits::{FOLLOWED_KEYS_MAX, LISTED_MEMBERS_MAX};
use crate::moderation::{Decision, Moderation};
use crate::settings::Rules;

pub(crate) const CONTACTS: Kind = Kind(3);

/// The web of trust: the keys reachable through contact lists from `policy.follows_of`.
#[derive(Debug, Default)]
pub struct Follows {
    /// Maps each followed key to the index in `followers` of a follower that is closest to a root.
    followed: HashMap<PubKey, u32>,
    followers: Vec<PubKey>,
    /// The authors whose contact lists define the web of trust, even if no list is stored yet.
    list_authors: BTreeSet<PubKey>,
}

impl Follows {
    /// Builds the web of trust. `scan` must invoke its callback for each stored match of a filter.
    pub fn collect<E>(
        rules: &Rules,
        mut scan: impl FnMut(Filter, &mut dyn FnMut(EventRef<'_>)) -> Result<(), E>,
    ) -> Result<Self, E> {
        let mut follows = Self::default();
        for _ in 0..rules.follow_steps {
            let Self { followed, list_authors, .. } = &mut follows;
            let reached = rules.follows_of.iter().chain(followed.keys());
            let new = reached
                .filter(|key| !rules.authors_denied.contains(key) && list_authors.insert(**key));
            scan(Filter::new().kinds([CONTACTS.0]).authors(new), &mut |list| follows.add(list))?;
        }
        Ok(follows)
    }

    fn add(&mut self, list: EventRef<'_>) {
        let follower = self.followers.len() as u32;
        self.followers.push(list.pubkey());
        for key in tagged_keys(list) {
            if !self.is_full() {
                self.followed.entry(key).or_insert(follower);
            }
        }
    }

    /// Whether a new event may change who is followed.
    pub fn depends_on(&self, event: EventRef<'_>) -> bool {
        event.kind() == CONTACTS && self.list_authors.contains(&event.pubkey())
    }

    pub fn count(&self) -> usize {
        self.followed.len()
    }

    /// Whether this key is followed by one of the contact lists that define the web of trust.
    pub fn contains(&self, key: &PubKey) -> bool {
        self.followed.contains_key(key)
    }

    /// Whether the limit on followed keys was reached, so that some may be missing.
    pub fn is_full(&self) -> bool {
        self.count() == FOLLOWED_KEYS_MAX
    }

    fn follower(&self, key: &PubKey) -> Option<PubKey> {
        self.followed.get(key).map(|at| self.followers[*at as usize])
    }
}

/// Why a key is a member. More direct reasons sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Membership {
    Configured,
    Allowed,
    TrustRoot,
    Invited { joined_ms: Reverse<u64>, by: Option<PubKey> },
    Followed { root: PubKey },
    FollowedIndirectly { by: PubKey, root: PubKey },
}

impl fmt::Display for Membership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Configured => f.write_str("listed in policy.authors"),
            Self::Allowed => f.write_str("allowed by an administrator"),
            Self::TrustRoot => f.write_str("listed in policy.follows_of"),
            Self::Invited { by: Some(by), .. } => write!(f, "invited by {by}"),
            Self::Invited { by: None, .. } => f.write_str("invited by the operator"),
            Self::Followed { root } => write!(f, "followed by {root}"),
            Self::FollowedIndirectly { by, root } => {
                write!(f, "followed by {by}, who is followed by {root}")
            }
        }
    }
}

impl Policy {
    /// Whether this key is banned, or in `policy.authors_denied`.
    pub fn is_denied(&self, key: &PubKey) -> bool {
        self.rules.authors_denied.contains(key) || self.moderation.banned_pubkeys.contains_key(key)
    }

    /// Whether a list, an administrator, an invitation or a follow makes this key a member, and it is
    /// not banned.
    pub fn is_member(&self, key: &PubKey) -> bool {
        self.membership(key).is_some()
    }

    fn membership(&self, key: &PubKey) -> Option<Membership> {
        let Self { rules, moderation, follows, .. } = self;
        let membership = if rules.authors.contains(key) {
            Membership::Configured
        } else if moderation.allowed_pubkeys.contains_key(key) {
            Membership::Allowed
        } else if rules.follows_of.contains(key) {
            Membership::TrustRoot
        } else if let Some(guest) = moderation.guests.get(key) {
            Membership::Invited { joined_ms: Reverse(guest.joined_ms), by: guest.inviter }
        } else {
            match follows.follower(key)? {
                root if rules.follows_of.contains(&root) => Membership::Followed { root },
                by => Membership::FollowedIndirectly { by, root: follows.follower(&by)? },
            }
        };
        (!self.is_denied(key)).then_some(membership)
    }

    /// Counts all members without iterating over the invited ones, of whom there may be a million.
    pub fn member_count(&self) -> usize {
        let Self { rules, moderation, follows, .. } = self;
        let is_guest = |key: &&PubKey| moderation.guests.get(key).is_some();
        let listed =
            rules.authors.iter().chain(&rules.follows_of).chain(moderation.allowed_pubkeys.keys());
        let listed: HashSet<&PubKey> = listed.filter(|key| !follows.contains(key)).collect();
        let others = listed.into_iter().chain(follows.followed.keys());
        let others = others.filter(|key| !is_guest(key) && !self.is_denied(key)).count();
        let denied: HashSet<&PubKey> = rules
            .authors_denied
            .iter()
            .chain(moderation.banned_pubkeys.keys())
            .filter(is_guest)
            .collect();
        others + moderation.guests.count().saturating_sub(denied.len())
    }

    /// A checksum that changes when a member is added other than through the configuration. The
    /// newest invited member suffices to detect a join.
    pub fn members_checksum(&self) -> u64 {
        let Self { moderation, follows, .. } = self;
        let guest = moderation.guests.newest(1);
        let keys = moderation.allowed_pubkeys.keys().chain(&guest).chain(follows.followed.keys());
        keys.map(|key| u64::from_le_bytes(key.0.as_chunks().0[0])).fold(0, u64::wrapping_add)
    }

    /// Up to `max` members, excluding web-of-trust follows. Configured keys come first, then keys
    /// allowed by an administrator, then invited members, oldest first. All nodes agree on the order.
    pub fn named_members(&self, max: usize) -> Vec<PubKey> {
        let Self { rules, moderation, .. } = self;
        let denied = rules.authors_denied.len() + moderation.banned_pubkeys.len();
        let guests = moderation.guests.oldest(max.saturating_add(denied));
        let listed = rules.authors.iter().chain(&rules.follows_of);
        let all = listed.chain(moderation.allowed_pubkeys.keys()).chain(&guests);
        let mut seen = HashSet::new();
        all.filter(|key| !self.is_denied(key) && seen.insert(*key)).take(max).copied().collect()
    }

    /// The first `max` web-of-trust members, in key order.
    pub fn followed_members(&self, max: usize) -> impl Iterator<Item = PubKey> + use<> {
        let mut lowest = BTreeSet::new();
        for key in self.follows.followed.keys() {
            let is_low = lowest.len() < max || lowest.last().is_some_and(|last| key < last);
            if is_low && !self.is_denied(key) {
                lowest.insert(*key);
                if lowest.len() > max {
                    lowest.pop_last();
                }
            }
        }
        lowest.into_iter()
    }

    /// Whether a `p` tag names a member.
    pub fn is_addressed_to_member(&self, event: EventRef<'_>) -> bool {
        tagged_keys(event).any(|key| self.is_member(&key))
    }

    /// The `listmembers` response, most direct members first. `only` restricts it to one key.
    pub fn list_members(&self, only: Option<PubKey>) -> Value {
        let Self { rules, moderation, follows, .. } = self;
        let listed = rules.authors.iter().chain(moderation.allowed_pubkeys.keys());
        let denied = rules.authors_denied.len() + moderation.banned_pubkeys.len();
        let guests = moderation.guests.newest(LISTED_MEMBERS_MAX + denied);
        let all = listed.chain(&rules.follows_of).chain(&guests).chain(follows.followed.keys());
        let mut nearest = BTreeSet::new();
        for key in all.take_while(|_| only.is_none()).chain(&only) {
            nearest.extend(self.membership(key).map(|membership| (membership, key)));
            if nearest.len() > LISTED_MEMBERS_MAX {
                nearest.pop_last();
            }
        }
        nearest.iter().map(|(why, key)| self.member_entry(key, why)).collect()
    }

    fn member_entry(&self, key: &PubKey, why: &Membership) -> Value {
        let mut entry = json!({ "pubkey": key, "reason": why.to_string() });
        if let Some(guest) = self.moderation.guests.get(key) {
            entry["joined_at"] = json!(guest.joined_ms / 1_000);
            entry["claim"] = json!(*guest.code);
            if let Some(inviter) = guest.inviter {
                entry["invited_by"] = json!(inviter);
            }
        }
        if let Some(roles) = self.moderation.roles().holders().get(key) {
            entry["roles"] = json!(roles);
        }
        entry
    }
}

pub(crate) fn tagged_keys(event: EventRef<'_>) -> impl Iterator<Item = PubKey> {
    event.letter_tags().filter_map(|tag| match tag {
        (b'p', TagStr::Hex(key)) => Some(PubKey(*key)),
        _ => None,
    })
}

impl Moderation {
    /// When an administrator last banned or removed the key, in Unix milliseconds. Only a relay
    /// that is or was in a cluster records this.
    pub fn last_removal_ms(&self, key: &PubKey) -> Option<u64> {
        if self.decisions.is_empty() {
            return None;
        }
        let first = Decision { subject: key.to_string(), ..Decision::default() };
        let about_key = self.decisions.range(&first..).take_while(|it| it.subject == first.subject);
        let removals = about_key.filter(|it| matches!(&*it.method, "banpubkey" | "unallowpubkey"));
        removals.map(|it| it.at_ms).max()
    }
}

#[cfg(test)]
mod tests {
    use zeolite_proto::{Event, EventParser, Timestamp};
    use zeolite_testkit::Factory;

    use super::*;

    fn key(author: usize) -> PubKey {
        Factory::unsigned(1).pubkey(author).parse().unwrap()
    }

    fn event(kind: u16, author: usize, tagged: impl IntoIterator<Item = PubKey>) -> Event {
        let tags = tagged.into_iter().map(|key| json!(["p", key])).collect();
        let json = Factory::unsigned(1).draft(author).kind(kind).tags(tags).json();
        EventParser::new().parse(&json).unwrap()
    }

    /// Builds a policy in which key 0 is the web-of-trust root and key 9 is denied.
    fn policy(rules: Rules, lists: &[Event]) -> Policy {
        let (follows_of, authors_denied) = ([key(0)].into(), [key(9)].into());
        let rules = Rules { authors_only: true, follows_of, authors_denied, ..rules };
        let follows = Follows::collect(&rules, |filter, found| {
            lists.iter().map(Event::view).filter(|list| filter.matches(*list)).for_each(found);
            Ok::<_, ()>(())
        });
        Policy { rules: rules.into(), follows: follows.unwrap().into(), ..Policy::default() }
    }

    #[test]
    fn web_of_trust_respects_depth_and_skips_denied_keys() {
        let lists = [(1, [0, 2, 3]), (0, [1, 2, 9]), (3, [4; 3]), (9, [5; 3]), (6, [0, 6, 7])];
        let lists = lists.map(|(author, followed)| event(3, author, followed.map(key)));
        for (follow_steps, expected) in [(1, 0..3), (2, 0..4)] {
            let policy = policy(Rules { follow_steps, ..Rules::default() }, &lists);
            assert!((0..10).filter(|at| policy.membership(&key(*at)).is_some()).eq(expected));
            assert_eq!(policy.membership(&key(2)), Some(Membership::Followed { root: key(0) }));
        }
    }

    #[test]
    fn non_member_event_is_accepted_only_if_addressed_to_a_member() {
        // Kind, author, tagged keys; whether it is accepted without and with `accept_mentions`.
        for (kind, author, tagged, expected) in [
            (1, 5, [6, 1], [false, true]),
            (9735, 5, [0, 0], [false, true]),
            (23_194, 5, [1, 1], [false, true]),
            (1, 5, [6, 9], [false, false]),
            (1, 9, [0, 1], [false, false]),
            (3, 5, [0, 1], [false, false]),
            (1059, 5, [6, 1], [true, true]),
            (1059, 5, [6, 9], [false, false]),
            (21_059, 5, [6, 6], [false, false]),
        ] {
            let accepted = [false, true].map(|accept_mentions| {
                let rules = Rules { accept_mentions, ..Rules::default() };
                let policy = policy(rules, &[event(3, 0, [1, 9].map(key))]);
                policy
                    .judge(event(kind, author, tagged.map(key)).view(), Timestamp(0), &[], |_| {
                        false
                    })
                    .is_ok()
            });
            assert_eq!(accepted, expected, "kind {kind} by {author} to {tagged:?}");
        }
    }

    #[test]
    fn web_of_trust_is_capped_and_lists_closest_members_first() {
        let many =
            (0..FOLLOWED_KEYS_MAX).map(|at| PubKey::from_hex(&format!("{at:064x}")).unwrap());
        let lists = [event(3, 1, many), event(3, 0, [key(1)])];
        let policy = policy(Rules { follow_steps: 2, ..Rules::default() }, &lists);
        assert_eq!(policy.follows.count(), FOLLOWED_KEYS_MAX);
        let list = policy.list_members(None);
        assert_eq!(list.as_array().unwrap().len(), LISTED_MEMBERS_MAX);
        assert_eq!(json!([list[0]["pubkey"], list[1]["pubkey"]]), json!([key(0), key(1)]));
    }
}
