//! Retention: age-based rules, and eviction above the store's size limit.
//!
//! The first matching rule applies. Events that are not kept forever count towards the size limit.
//! Above it, the oldest are evicted first, followed by new events in arrival order. Removed events
//! are rejected if they arrive again, so that mirrors don't keep refetching them.

mod cutoffs;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use serde::{Serialize, Serializer};
use sha2::{Digest, Sha256};
use zeolite_proto::{EventRef, Filter, Kind, KindClass, PubKey, Timestamp};
use zeolite_settings::*;

use crate::limits::{
    EVICTION_SLACK_DIVISOR, RETENTION_FILTER_AUTHORS_MAX, RETENTION_FILTER_KINDS_MAX,
    WATERMARK_RESET_DIVISOR,
};

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Retention {
    /// The first rule that matches an event applies.
    pub rules: Vec<RetentionRule>,
    /// The size limit for stored events, not counting [exempt](Self::exempts) ones.
    pub bytes_max: Option<u64>,
    /// How long replaced and deleted events stay in the archive, in seconds since `created_at`.
    pub archive_age_s_max: Option<u64>,
}

settings! { #[derive(Serialize)] pub struct RetentionRule {
    /// Event kinds that this rule matches. If empty, it matches all kinds, except that a rule with
    /// age_s_max skips replaceable events (profiles, lists).
    kinds: Vec<KindRange>, list(kind_range_form());
    /// Authors that this rule matches. If empty, it matches all authors.
    authors: BTreeSet<PubKey>, list(pubkey());
    /// Event kinds that this rule skips, leaving them to later rules.
    except_kinds: Vec<KindRange>, list(kind_range_form());
    /// Authors that this rule skips, leaving them to later rules.
    except_authors: BTreeSet<PubKey>, list(pubkey());
    /// How long to keep matching events, in seconds since their created_at. If not set, they are kept
    /// forever.
    // Events that are kept forever are also exempt from eviction.
    age_s_max: Option<u64>, optional(age());
} }

fn kind_range_form() -> Form<KindRange> {
    from_text("a kind or a range of kinds, \"1000-1999\"", |text| {
        read::tidy(text).replace('–', "-").replace('_', "").parse().ok()
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetentionClass {
    /// The event is never removed, not even by eviction.
    Kept,
    /// The event is evictable: it stays until the store exceeds its size limit.
    Free,
    /// The event is older than the rule with this index allows.
    TooOld(usize),
}

impl Retention {
    /// A hash of the rules, which stores and mirrors save to notice that they have changed.
    pub fn rules_fingerprint(&self) -> u64 {
        let rules: Vec<_> = self.rules.iter().map(non_default).collect();
        let hash = Sha256::digest(serde_json::json!(rules).to_string());
        u64::from_be_bytes(*hash.first_chunk().expect("a hash is longer"))
    }

    pub fn keeps_all(&self) -> bool {
        self.bytes_max.is_none()
            && self.archive_age_s_max.is_none()
            && self.rules.iter().all(|rule| rule.age_s_max.is_none())
    }

    pub fn is_archived_too_long(&self, event: EventRef<'_>, now: Timestamp) -> bool {
        self.archive_age_s_max.is_some_and(|max| event.is_older(max, now))
    }

    pub fn classify(&self, event: EventRef<'_>, now: Timestamp) -> RetentionClass {
        let (kind, author) = (event.kind(), event.pubkey());
        // Deletions and vanish requests must stay, to keep their targets out (NIP-09, NIP-62).
        if matches!(kind, Kind::DELETION | Kind::VANISH) {
            return RetentionClass::Kept;
        }
        match self.rules.iter().position(|rule| rule.matches(kind, Some(&author))) {
            None if kind.class() == KindClass::Replaceable => RetentionClass::Kept,
            None => RetentionClass::Free,
            Some(at) => match self.rules[at].age_s_max {
                None => RetentionClass::Kept,
                Some(age_s_max) if event.is_older(age_s_max, now) => RetentionClass::TooOld(at),
                Some(_) => RetentionClass::Free,
            },
        }
    }

    /// Whether an event is exempt from both age-based removal and eviction. This depends only on
    /// its kind and author.
    pub fn exempts(&self, event: EventRef<'_>) -> bool {
        self.classify(event, Timestamp(0)) == RetentionClass::Kept
    }

    /// Like [`Self::exempts`], but false for replaceable events that no rule matches.
    pub fn keeps_for_good(&self, event: EventRef<'_>) -> bool {
        let has_rule =
            || self.rules.iter().any(|rule| rule.matches(event.kind(), Some(&event.pubkey())));
        self.exempts(event) && (event.kind().class() != KindClass::Replaceable || has_rule())
    }

    /// Whether to reject an incoming event because retention would remove it again. `watermark` is the
    /// eviction watermark. It doesn't apply to new events, or to profiles, lists and other user
    /// data, which stay for as long as their author is active.
    pub fn refuses(
        &self,
        event: EventRef<'_>,
        now: Timestamp,
        watermark: Option<Timestamp>,
    ) -> bool {
        if self.rules.is_empty() && watermark.is_none() {
            return false;
        }
        event.created_at()
            < self.oldest_accepted(event.kind(), Some(&event.pubkey()), now, watermark)
    }

    /// How many bytes to evict when non-exempt events occupy `bytes`. Zero within the size limit;
    /// otherwise the excess plus some slack, to postpone the next pass.
    pub fn excess_bytes(&self, bytes: u64) -> u64 {
        match self.bytes_max {
            Some(max) if bytes > max => bytes - (max - max / EVICTION_SLACK_DIVISOR),
            _ => 0,
        }
    }

    /// Whether the eviction watermark still applies when non-exempt events occupy `bytes`.
    pub fn upholds_watermark(&self, bytes: u64) -> bool {
        self.bytes_max.is_some_and(|max| bytes > max - max / WATERMARK_RESET_DIVISOR)
    }
}

impl RetentionRule {
    /// An `author` of `None` stands for someone whom the rule does not name.
    fn matches(&self, kind: Kind, author: Option<&PubKey>) -> bool {
        let is_in =
            |authors: &BTreeSet<PubKey>| author.is_some_and(|author| authors.contains(author));
        let is_of_kinds = if self.kinds.is_empty() {
            self.age_s_max.is_none() || kind.class() != KindClass::Replaceable
        } else {
            ranges_contain(&self.kinds, kind)
        };
        is_of_kinds
            && !ranges_contain(&self.except_kinds, kind)
            && (self.authors.is_empty() || is_in(&self.authors))
            && !is_in(&self.except_authors)
    }

    /// Fails if the rule is empty, or sets a maximum age for a kind that is always kept.
    pub fn check(&self) -> Result<(), String> {
        if *self == Self::default() {
            return Err("the rule is empty: set age_s_max, kinds or authors".to_owned());
        }
        let mut always_kept = [Kind::DELETION, Kind::VANISH].into_iter();
        let is_named = |kind: &Kind| self.kinds.contains(&KindRange(kind.0..=kind.0));
        match always_kept.find(is_named).filter(|_| self.age_s_max.is_some()) {
            Some(kind) => Err(format!("events of kind {kind} are always kept")),
            None => Ok(()),
        }
    }

    /// A filter for a superset of the events that are too old for this rule. `None` if no event can
    /// be too old.
    pub fn filter(&self, now: Timestamp) -> Option<Filter> {
        let until = now.0.checked_sub(self.age_s_max?)?.checked_sub(1)?;
        let kinds_total: usize = self.kinds.iter().map(|range| range.0.len()).sum();
        let is_short = (1..=RETENTION_FILTER_KINDS_MAX).contains(&kinds_total);
        let kinds: BTreeSet<_> =
            self.kinds.iter().filter(|_| is_short).flat_map(|range| range.0.clone()).collect();
        let is_listable = (1..=RETENTION_FILTER_AUTHORS_MAX).contains(&self.authors.len());
        Some(Filter {
            kinds: is_short.then(|| kinds.into_iter().map(Kind).collect()),
            authors: is_listable.then(|| self.authors.iter().copied().collect()),
            until: Some(Timestamp(until)),
            ..Filter::default()
        })
    }
}

impl fmt::Display for RetentionRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |ranges: &[KindRange]| {
            ranges.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
        };
        match &*self.kinds {
            [] => f.write_str("all kinds")?,
            kinds => write!(f, "kinds {}", list(kinds))?,
        }
        if !self.except_kinds.is_empty() {
            write!(f, " but {}", list(&self.except_kinds))?;
        }
        if !self.authors.is_empty() {
            write!(f, " of {} authors", self.authors.len())?;
        }
        if !self.except_authors.is_empty() {
            write!(f, " but of {} authors", self.except_authors.len())?;
        }
        match self.age_s_max {
            Some(age_s_max) => write!(f, ": older than {age_s_max} s"),
            None => f.write_str(": kept for good"),
        }
    }
}

/// A kind, `7`, or a range with both ends included, `1000-1999`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KindRange(RangeInclusive<u16>);

fn ranges_contain(ranges: &[KindRange], kind: Kind) -> bool {
    ranges.iter().any(|range| range.0.contains(&kind.0))
}

impl FromStr for KindRange {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let kind = |text: &str| text.trim().parse::<u16>().ok();
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let range = kind(first).zip(kind(last)).map(|(first, last)| first..=last);
        let range = range.filter(|range| !range.is_empty());
        range.map(Self).ok_or("neither a kind nor a range of kinds")
    }
}

impl Serialize for KindRange {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl fmt::Display for KindRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.0.start(), self.0.end()) {
            (first, last) if first == last => first.fmt(f),
            (first, last) => write!(f, "{first}-{last}"),
        }
    }
}
