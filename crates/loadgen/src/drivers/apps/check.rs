//! Checks replies against the corpus.
//!
//! A correct response is the union of each filter's results. NIP-01 doesn't specify their order, or
//! whether an event that matches several filters is sent more than once.

use anyhow::{Context, bail, ensure};
use rustc_hash::{FxHashMap, FxHashSet};
use zeolite_proto::{EventId, EventParser, Filter};

use super::client::Reply;
use super::request::{Mode, Request};
use crate::drivers::result_diff::{Match, ResultDiff};

/// The expected result of one filter: the newest `limit` events in `matching`.
struct FilterResult<'a> {
    matching: &'a [Match],
    limit: usize,
}

/// Describes each incorrect reply.
pub(super) fn incorrect_replies<'a>(
    requests: impl IntoIterator<Item = &'a Request>,
    replies: &[Reply],
) -> Vec<String> {
    let wrong = requests.into_iter().zip(replies).filter_map(|(request, reply)| {
        let error = check(request, reply).err()?;
        Some(format!("{:.120}: {error:#}", request.filters_json()))
    });
    wrong.collect()
}

fn check(request: &Request, reply: &Reply) -> anyhow::Result<()> {
    if let Some(id) = reply.live.first() {
        bail!("{id} came after the EOSE");
    }
    let mut parser = EventParser::new();
    for (id, json) in reply.ids.iter().zip(&reply.events) {
        parser.parse(json).with_context(|| format!("{id} is corrupt"))?;
    }
    let mut parts = Vec::new();
    for planned in &request.filters {
        let filter = Filter::from_json(&planned.json)?;
        let limit = filter.limit.map_or(usize::MAX, |limit| limit as usize);
        parts.push(FilterResult { matching: &planned.matching, limit });
    }
    match &parts[..] {
        [part] if request.mode != Mode::Reconcile => {
            let diff = ResultDiff::new(part.matching, part.limit, &reply.ids);
            ensure!(diff.is_correct(), "{diff}");
            Ok(())
        }
        _ => check_union(&parts, &reply.ids),
    }
}

fn check_union(parts: &[FilterResult<'_>], found: &[EventId]) -> anyhow::Result<()> {
    let mut copies = FxHashMap::<EventId, usize>::default();
    for id in found {
        *copies.entry(*id).or_default() += 1;
    }
    let different: Vec<EventId> = copies.keys().copied().collect();
    let mut length_max = 0;
    for part in parts {
        let diff = ResultDiff::new(part.matching, part.limit, &different);
        if let Some(id) = diff.missing.first() {
            bail!("{id} is missing");
        }
        let of_others: FxHashSet<_> = diff.unexpected.iter().collect();
        let length = different.len() - of_others.len();
        let expected = diff.expected_length;
        ensure!(length >= expected, "{length} of {expected} events for a filter");
        length_max += expected;
        for (_, count) in copies.iter_mut().filter(|(id, _)| !of_others.contains(id)) {
            *count = count.saturating_sub(1);
        }
    }
    if let Some((id, _)) = copies.iter().find(|(_, count)| **count > 0) {
        bail!("{id} is unexpected or duplicated");
    }
    ensure!(found.len() <= length_max, "{} events instead of {length_max}", found.len());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn multi_filter_response_must_be_union_of_newest_matches() {
        let id = |number: &u8| EventId([*number; 32]);
        // Events 30 and 31 have the same timestamp.
        let event =
            |number| Match { time: u64::from(number / 10), id: id(&number), is_certain: true };
        let first = [50, 30, 31, 10].map(event);
        let second = [60, 50].map(event);
        let parts = [
            FilterResult { matching: &first, limit: 2 },
            FilterResult { matching: &second, limit: 9 },
        ];
        for (found, is_correct) in [
            (&[60, 50, 30][..], true),
            (&[50, 31, 60, 50], true),
            (&[60, 50], false),
            (&[50, 30], false),
            (&[60, 50, 10], false),
            (&[60, 50, 30, 10], false),
            (&[60, 50, 30, 99], false),
            (&[60, 60, 50, 30], false),
            (&[50, 30, 31, 60, 50], false),
        ] {
            let ids: Vec<_> = found.iter().map(id).collect();
            assert_eq!(check_union(&parts, &ids).is_ok(), is_correct, "{found:?}");
        }
    }
}
