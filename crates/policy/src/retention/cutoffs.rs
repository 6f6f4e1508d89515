//! How far back retention accepts events, by kind and author. Mirrors request nothing older.

use std::collections::{BTreeMap, BTreeSet};

use zeolite_proto::limits::BACKDATED_S_MAX;
use zeolite_proto::{Kind, KindClass, PubKey, Timestamp};

use super::{Retention, ranges_contain};
use crate::limits::NEW_EVENT_AGE_S_MAX;
use crate::user_data;

impl Retention {
    /// The oldest `created_at` that [`Self::refuses`] lets through. An `author` of `None` stands for
    /// everyone whom no rule names.
    pub fn oldest_accepted(
        &self,
        kind: Kind,
        author: Option<&PubKey>,
        now: Timestamp,
        watermark: Option<Timestamp>,
    ) -> Timestamp {
        if kind.is_ephemeral() || matches!(kind, Kind::DELETION | Kind::VANISH) {
            return Timestamp(0);
        }
        let grace_s = if kind.is_gift_wrap() { BACKDATED_S_MAX } else { 0 };
        let ago = |age_s: u64| now.saturating_sub(age_s).saturating_sub(grace_s);
        let rule = self.rules.iter().find(|rule| rule.matches(kind, author));
        let by_rule = match rule.map(|rule| rule.age_s_max) {
            Some(None) => return Timestamp(0),
            Some(Some(age_s_max)) => ago(age_s_max),
            None => Timestamp(0),
        };
        match watermark.filter(|_| !Self::outlives_watermark(kind)) {
            Some(watermark) => {
                let above_watermark = Timestamp(watermark.0.saturating_add(1));
                by_rule.max(above_watermark.min(ago(NEW_EVENT_AGE_S_MAX)))
            }
            None => by_rule,
        }
    }

    /// Whether events of this kind are accepted behind the eviction watermark: profiles, lists and
    /// other user data, which stay for as long as their author is active.
    pub fn outlives_watermark(kind: Kind) -> bool {
        kind.class() == KindClass::Replaceable || user_data::group(kind).is_some()
    }

    /// Whether a rule lists this kind, or excepts it.
    pub fn names_kind(&self, kind: Kind) -> bool {
        let mut lists = self.rules.iter().flat_map(|rule| [&rule.kinds, &rule.except_kinds]);
        lists.any(|ranges| ranges_contain(ranges, kind))
    }

    /// The authors that rules name, in sorted groups whose members every rule treats alike.
    pub fn author_groups(&self) -> Vec<Vec<PubKey>> {
        let lists = || self.rules.iter().flat_map(|rule| [&rule.authors, &rule.except_authors]);
        let mut groups: BTreeMap<Vec<bool>, Vec<PubKey>> = BTreeMap::new();
        for author in lists().flatten().collect::<BTreeSet<_>>() {
            let memberships = lists().map(|list| list.contains(author)).collect();
            groups.entry(memberships).or_default().push(*author);
        }
        groups.into_values().collect()
    }
}
