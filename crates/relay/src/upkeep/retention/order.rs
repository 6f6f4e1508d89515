//! The eviction order, as a pure function from an event to its sort key.
//!
//! The size limit evicts in this order, however an event arrived. Only events
//! in the non-member quota go earlier; they are listed separately, as an event doesn't show its
//! sender. `docs/reference/retention.md` describes the same order for operators.

use zeolite_proto::{EventRef, Timestamp};

use crate::ingest::recipient;

/// Allowed clock skew for gift wraps, on top of the two days of backdating in NIP-59.
const CLOCK_SKEW_S: u64 = 3_600;

/// Eviction priority: earlier variants are evicted first. Non-members' reserved share of the size
/// limit is an exception, and is evicted by age along with regular events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    /// Mentions, replies and context that a personal relay has collected from non-members.
    NonMember,
    /// Private messages on a personal relay. One-time keys hide whether a friend sent them.
    NonMemberMessage,
    Regular,
}

impl Rank {
    pub(super) const ALL: [Self; 3] = [Self::NonMember, Self::NonMemberMessage, Self::Regular];

    /// Whether a scan for this rank evicts events of rank `other`. The last scan covers all ranks,
    /// because an event's rank can change after an earlier scan has passed it.
    pub(super) fn includes(self, other: Self) -> bool {
        other == self || self == Self::Regular
    }
}

/// An event's sort key. The smallest is evicted first, and ties are broken by arrival order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EvictionKey {
    pub(super) rank: Rank,
    pub(super) time: Timestamp,
}

/// The inputs to the eviction order that are not part of the event itself.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RankInputs {
    pub(super) now: Timestamp,
    pub(super) arrival: Timestamp,
    /// On a personal relay: the author is neither a member nor one of the people that it collects.
    pub(super) is_non_member: bool,
    /// For a profile, a list or retained user data: the time of its author's newest stored event.
    pub(super) author_last_active: Option<Timestamp>,
}

pub(super) fn eviction_key(event: EventRef<'_>, inputs: RankInputs) -> EvictionKey {
    let rank = if !inputs.is_non_member {
        Rank::Regular
    } else if recipient(event).is_some() {
        Rank::NonMemberMessage
    } else {
        Rank::NonMember
    };
    let may_be_new_wrap = event.kind().is_gift_wrap() && !event.is_older(CLOCK_SKEW_S, inputs.now);
    let time = match inputs.author_last_active {
        // Just after the author's last event, so that no stored note lacks its profile.
        Some(active) => active.saturating_add(1),
        None if may_be_new_wrap => inputs.arrival,
        // Clamp to the arrival time, so that future-dating an event doesn't protect it.
        None => event.created_at().min(inputs.arrival),
    };
    EvictionKey { rank, time }
}

#[cfg(test)]
mod tests {
    use zeolite_proto::EventParser;
    use zeolite_testkit::Factory;

    use super::*;

    const NOW: u64 = 1_700_000_000;
    const DAY: u64 = 86_400;

    #[test]
    fn events_are_evicted_in_the_documented_order() {
        let plain =
            RankInputs { now: Timestamp(NOW), arrival: Timestamp(NOW), ..RankInputs::default() };
        let outsider = RankInputs { is_non_member: true, ..plain };
        let arrived = |days| RankInputs { arrival: Timestamp(NOW - days * DAY), ..plain };
        let active =
            |days| RankInputs { author_last_active: Some(Timestamp(NOW - days * DAY)), ..plain };
        let line = [
            ("outsider's old mention", 1, NOW - 9 * DAY, outsider),
            ("outsider's new mention", 1, NOW, outsider),
            ("outsider's gift wrap", 1059, NOW - 90 * DAY, outsider),
            ("profile of an author long gone", 0, NOW - 50 * DAY, active(50)),
            ("old note that has just arrived", 1, NOW - 40 * DAY, plain),
            ("old gift wrap", 1059, NOW - 30 * DAY, arrived(29)),
            ("note dated a year ahead", 1, NOW + 365 * DAY, arrived(20)),
            ("an author's last note", 1, NOW - 10 * DAY, arrived(10)),
            ("that author's ancient profile", 0, NOW - 900 * DAY, active(10)),
            ("yesterday's note", 1, NOW - DAY, arrived(1)),
            ("new gift wrap that is backdated", 1059, NOW - 2 * DAY, plain),
        ];
        let places = line.map(|(name, kind, date, inputs)| {
            let json = Factory::unsigned(1)
                .draft(0)
                .kind(kind)
                .at(date)
                .tag(&["p", &"ab".repeat(32)])
                .json();
            (eviction_key(EventParser::new().parse(&json).unwrap().view(), inputs), name)
        });
        for [earlier, later] in places.array_windows() {
            assert!(earlier.0 < later.0, "{earlier:?} is not before {later:?}");
        }
    }
}
