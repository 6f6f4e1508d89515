//! Selects the events that `deleteeventsfrom` removes. Many people can share an IP address, so
//! events that would be costlier to lose than a recent note are exempt.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::RangeInclusive;

use anyhow::{anyhow, ensure};
use serde_json::{Value, json};
use zeolite_policy::{Network, Policy};
use zeolite_proto::{EventRef, Filter, Kind, PubKey, Seq, Timestamp};
use zeolite_settings::read;
use zeolite_store::{ReadError, Scan, SliceBudget};

use super::first_string_param;
use crate::admin::Admin;
use crate::conn::recent_activity::{IdPrefix, RecentEvent, id_prefix};
use crate::limits::{PURGE_BATCH_EVENTS, USAGE_ENTRIES_MAX};
use crate::system::clock;

/// September 2001. A smaller number is probably a duration without a unit, not a Unix timestamp.
const UNIX_TIME_MIN: u64 = 1_000_000_000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Exemption {
    Member,
    DeletionRequest,
    RetentionRule,
    Established,
}

impl Exemption {
    fn text(self) -> &'static str {
        match self {
            Self::Member => "by members, administrators or the relay",
            Self::DeletionRequest => "deletion requests",
            Self::RetentionRule => "kept by a retention rule",
            Self::Established => "profiles, lists and articles of authors who were here before",
        }
    }
}

/// A stored event that was received from the requested IP range during the requested time span.
struct Candidate {
    seq: Seq,
    created_at: Timestamp,
    author: PubKey,
    kind: Kind,
    is_replaceable: bool,
    /// Whether the event replaced a version from outside the selection; see
    /// [`successors_of_older_versions`].
    has_replaced_older: bool,
    spared: Option<Exemption>,
}

#[derive(Default)]
pub(in crate::admin) struct Selection {
    /// The `Seq` and `created_at` of each event to remove, in `Seq` order.
    pub(super) events: Vec<(Seq, Timestamp)>,
    authors: HashMap<PubKey, u64>,
    kinds: HashMap<u16, u64>,
    spared: BTreeMap<Exemption, u64>,
}

impl Selection {
    /// Summarises the selection as the JSON result of a dry run.
    pub(in crate::admin) fn describe(&self) -> Value {
        let spared = self.spared.iter();
        let spared =
            spared.map(|(reason, events)| json!({ "reason": reason.text(), "events": events }));
        json!({
            "events": self.events.len(),
            "connections": 0,
            "author_count": self.authors.len(),
            "authors": top_by_count("pubkey", &self.authors),
            "kinds": top_by_count("kind", &self.kinds),
            "spared": spared.collect::<Vec<_>>(),
        })
    }

    pub(super) fn exempt_event_count(&self) -> u64 {
        self.spared.values().sum()
    }
}

pub(in crate::admin) fn top_by_count<K: Ord + serde::Serialize>(
    name: &str,
    counts: &HashMap<K, u64>,
) -> Vec<Value> {
    let mut counts: Vec<_> = counts.iter().collect();
    counts.sort_unstable_by_key(|(key, events)| (Reverse(**events), *key));
    counts.truncate(USAGE_ENTRIES_MAX);
    counts.into_iter().map(|(key, events)| json!({ name: key, "events": events })).collect()
}

impl Admin {
    /// The parameters are `RANGE [SINCE] [UNTIL]`.
    pub(in crate::admin) fn select_events_from(
        &self,
        params: &[Value],
    ) -> anyhow::Result<Selection> {
        let (range, span) = self.read_range_and_span(params)?;
        // Wait for events that were still being admitted when their IP was blocked.
        self.app.ingest.await_admission();
        let recent = &self.app.registry.tracking.recent;
        let sent =
            recent.events(|event| range.contains(event.address) && span.contains(&event.arrived));
        let candidates = self.find_stored(&sent)?;
        let established = self.established_authors(&candidates)?;
        let mut selection = Selection::default();
        for event in candidates {
            let is_established = event.is_replaceable && established.contains(&event.author);
            if let Some(reason) = event.spared.or(is_established.then_some(Exemption::Established))
            {
                *selection.spared.entry(reason).or_default() += 1;
            } else {
                selection.events.push((event.seq, event.created_at));
                *selection.authors.entry(event.author).or_default() += 1;
                *selection.kinds.entry(event.kind.0).or_default() += 1;
            }
        }
        Ok(selection)
    }

    fn read_range_and_span(
        &self,
        params: &[Value],
    ) -> anyhow::Result<(Network, RangeInclusive<Timestamp>)> {
        let range = Network::read(first_string_param(params)).map_err(|cause| {
            anyhow!("deleteeventsfrom: parameter 1 must be an IP address or a range: {cause}")
        })?;
        let since = read_time("deleteeventsfrom", params, 1)?;
        let until = read_time("deleteeventsfrom", params, 2)?;
        ensure!(
            since.is_some() || !self.app.clients.hidden.addresses.overlaps(range),
            "this range has a proxy or a Tor gateway, whose events may be those of all its clients; \
             name a client's own address, which listtopclients shows, or add when the spam began, as \
             in `deleteeventsfrom {range} 30min`"
        );
        let span = since.unwrap_or(Timestamp(0))..=until.unwrap_or(Timestamp(u64::MAX));
        ensure!(
            *span.start() <= clock::steady().min(*span.end()),
            "deleteeventsfrom: the time span begins in the future or after its end; give the earlier \
             time first, as in `3h 1h`. A date without an offset is in UTC"
        );
        Ok((range, span))
    }

    /// Looks up the events in `sent` that are still stored, and returns them in `Seq` order.
    fn find_stored(&self, sent: &[RecentEvent]) -> Result<Vec<Candidate>, ReadError> {
        let policy = self.app.policy.current();
        let successors = successors_of_older_versions(sent);
        let mut candidates = Vec::new();
        for slice in sent.chunks(PURGE_BATCH_EVENTS) {
            let snapshot = self.store.snapshot()?;
            for sent in slice {
                let Some((seq, event)) = snapshot.by_id(&sent.id)? else { continue };
                candidates.push(Candidate {
                    seq,
                    created_at: event.created_at(),
                    author: event.pubkey(),
                    kind: event.kind(),
                    is_replaceable: event.address().is_some(),
                    has_replaced_older: successors.contains(&id_prefix(&sent.id)),
                    spared: self.exemption(sent, event, &policy),
                });
            }
        }
        // An event appears twice in `sent` if it was removed and then published again.
        candidates.sort_by_key(|event| event.seq);
        candidates.dedup_by_key(|event| event.seq);
        Ok(candidates)
    }

    fn exemption(
        &self,
        sent: &RecentEvent,
        event: EventRef<'_>,
        policy: &Policy,
    ) -> Option<Exemption> {
        let author = event.pubkey();
        if sent.is_from_member
            || policy.is_member(&author)
            || self.protected.admins.contains(&author)
            || self.protected.privileged.contains(&author)
            || self.own_pubkey() == Some(author)
        {
            Some(Exemption::Member)
        } else if matches!(event.kind(), Kind::DELETION | Kind::VANISH) {
            Some(Exemption::DeletionRequest)
        } else if policy.rules.retention.keeps_for_good(event) {
            Some(Exemption::RetentionRule)
        } else {
            None
        }
    }

    /// Returns the authors of replaceable candidates who had an event here before their first one.
    fn established_authors(&self, candidates: &[Candidate]) -> Result<HashSet<PubKey>, ReadError> {
        let mut first_seqs = HashMap::new();
        let mut established = HashSet::new();
        let mut undecided = HashSet::new();
        for event in candidates {
            first_seqs.entry(event.author).or_insert(event.seq);
            if event.has_replaced_older {
                established.insert(event.author);
            } else if event.is_replaceable {
                undecided.insert(event.author);
            }
        }
        for author in undecided {
            let before = Seq(first_seqs[&author].0.saturating_sub(1));
            let mut scan =
                Scan::of_everything(&self.store, &[Filter::new().authors([author])]).up_to(before);
            scan.slice(clock::steady(), SliceBudget::UNLIMITED, &mut |_, _| {
                established.insert(author);
                false
            })?;
        }
        Ok(established)
    }
}

/// Returns the events that replace a version that is not in `sent`, either directly or through a
/// chain of edits. `sent` must be ordered newest first.
fn successors_of_older_versions(sent: &[RecentEvent]) -> HashSet<IdPrefix> {
    let sent_ids: HashSet<_> = sent.iter().map(|event| id_prefix(&event.id)).collect();
    let mut successors = HashSet::new();
    for event in sent.iter().rev() {
        if event.replaced.is_some_and(|id| !sent_ids.contains(&id) || successors.contains(&id)) {
            successors.insert(id_prefix(&event.id));
        }
    }
    successors
}

/// `None` if the parameter is missing, null or empty.
pub(in crate::admin) fn read_time(
    method: &str,
    params: &[Value],
    at: usize,
) -> anyhow::Result<Option<Timestamp>> {
    let text = match params.get(at) {
        None | Some(Value::Null) => return Ok(None),
        Some(Value::String(text)) if text.is_empty() => return Ok(None),
        Some(Value::String(text)) => text.clone(),
        Some(other) => other.to_string(),
    };
    let mistake = |cause: &dyn std::fmt::Display| {
        anyhow!(
            "{method}: parameter {} must be an age such as 30min or 2h, or a date: {cause}",
            at + 1
        )
    };
    let time = read::time(&text, clock::steady()).map_err(|cause| mistake(&cause))?;
    // `30` would otherwise mean 1970, and select everything.
    let is_bare_age = text.trim().parse::<u64>().is_ok_and(|seconds| seconds < UNIX_TIME_MIN);
    if is_bare_age { Err(mistake(&"the number has no unit")) } else { Ok(Some(time)) }
}
