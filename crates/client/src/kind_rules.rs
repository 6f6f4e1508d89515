//! Splits filters by kind, for relays that reject certain kinds or filters without `kinds`.
//!
//! A relay rejects a whole request, so rejected kinds are isolated in their own filter chunk.
//! Private kinds are isolated on mere suspicion, so each gets a separate chunk. A filter without
//! `kinds` becomes a chunk of common kinds, the private chunks, and a few long lists of rare kinds.

use std::ops::RangeInclusive;

use zeolite_proto::{Filter, Kind};

/// Maximum number of rejected kinds to isolate. A collector's own filters use 43 kinds.
const ISOLATED_KINDS_MAX: usize = 64;

/// Profiles, notes, reactions, zaps and other common public events, and the lists, sets and articles in the two
/// ranges: 87 kinds, which fit into one list.
const COMMON_KINDS: [u16; 25] = [
    0, 1, 3, 5, 6, 7, 16, 20, 21, 22, 62, 1063, 1111, 1311, 1984, 1985, 9735, 9802, 10_050, 30_078,
    30_311, 30_315, 30_402, 31_989, 31_990,
];
const COMMON_KIND_RANGES: [RangeInclusive<u16>; 2] = [10_000..=10_030, 30_000..=30_030];

/// The other 55,447 kinds that can be stored make 11 lists of up to 30 kB.
const RARE_KINDS_PER_LIST: usize = 5_041;

/// A relay's restrictions on `kinds`. Not persisted, since one rejection reveals them again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KindRules {
    isolated: [Option<Kind>; ISOLATED_KINDS_MAX],
    /// Whether the relay rejects filters without `kinds`.
    pub needs_kinds: bool,
}

impl Default for KindRules {
    fn default() -> Self {
        Self { isolated: [None; ISOLATED_KINDS_MAX], needs_kinds: false }
    }
}

impl KindRules {
    /// Marks these kinds to be requested separately. Kinds beyond the capacity are ignored.
    pub(crate) fn isolate(&mut self, kinds: &[Kind]) {
        for kind in kinds {
            let is_usable =
                |slot: &&mut Option<Kind>| slot.is_none_or(|isolated| isolated == *kind);
            if let Some(slot) = self.isolated.iter_mut().find(is_usable) {
                *slot = Some(*kind);
            }
        }
    }

    /// Whether every kind in this filter chunk is one that is requested separately.
    pub fn is_apart(&self, piece: &Filter) -> bool {
        piece.kinds.as_deref().is_some_and(|kinds| kinds.iter().all(|kind| self.is_isolated(*kind)))
    }

    fn is_isolated(&self, kind: Kind) -> bool {
        let mut isolated = self.isolated.iter().map_while(|slot| *slot);
        isolated.any(|isolated| isolated == kind) || (self.needs_kinds && kind.is_private_message())
    }

    /// Splits `filter` by kind into chunks that together match the same stored events.
    pub(crate) fn split(&self, filter: &Filter) -> Vec<Filter> {
        let with_kinds = |kinds: &[Kind]| filter.clone().kinds(kinds.iter().map(|kind| kind.0));
        let (kinds, rare): (Vec<Kind>, Vec<Kind>) = match &filter.kinds {
            Some(kinds) => (kinds.to_vec(), Vec::new()),
            None if self.needs_kinds => {
                let stored = (0..=u16::MAX).map(Kind).filter(|kind| !kind.is_ephemeral());
                stored.partition(|kind| is_common(*kind) || self.is_isolated(*kind))
            }
            None => return vec![filter.clone()],
        };
        let (isolated, others): (Vec<Kind>, Vec<Kind>) =
            kinds.into_iter().partition(|kind| self.is_isolated(*kind));
        if isolated.is_empty() {
            return vec![filter.clone()];
        }
        let (private, refused): (Vec<Kind>, Vec<Kind>) =
            isolated.into_iter().partition(|kind| kind.may_be_private());
        let lists = [&others[..], &refused]
            .into_iter()
            .chain(private.chunks(1))
            .chain(rare.chunks(RARE_KINDS_PER_LIST));
        lists.filter(|kinds| !kinds.is_empty()).map(with_kinds).collect()
    }
}

/// Splits a generated list of kinds into the usual ones, and lists of rare ones that [`is_rare`] recognises.
pub(crate) fn split_off_rare(kinds: &[Kind]) -> (Vec<Kind>, Vec<Vec<Kind>>) {
    let (usual, rare): (Vec<Kind>, Vec<Kind>) =
        kinds.iter().partition(|kind| is_common(**kind) || kind.is_private_message());
    if rare.len() <= RARE_KINDS_PER_LIST / 2 {
        return (kinds.to_vec(), Vec::new());
    }
    let list_len = rare.len().div_ceil(rare.len().div_ceil(RARE_KINDS_PER_LIST));
    (usual, rare.chunks(list_len).map(<[Kind]>::to_vec).collect())
}

pub fn is_common(Kind(kind): Kind) -> bool {
    COMMON_KINDS.contains(&kind) || COMMON_KIND_RANGES.iter().any(|range| range.contains(&kind))
}

/// Whether a filter chunk is one of the generated lists of rare kinds, judging by its length.
pub fn is_rare(piece: &Filter) -> bool {
    piece.kinds.as_deref().is_some_and(|kinds| kinds.len() > RARE_KINDS_PER_LIST / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kindless_filter_expands_to_every_non_ephemeral_kind_once() {
        let chunks = KindRules { needs_kinds: true, ..KindRules::default() }.split(&Filter::new());
        let lists = chunks.iter().map(|chunk| chunk.kinds.as_deref().expect("kinds"));
        let mut kinds: Vec<u16> = lists.flatten().map(|kind| kind.0).collect();
        kinds.sort_unstable();
        assert!(kinds.into_iter().eq((0..20_000).chain(30_000..=u16::MAX)));
        assert!(chunks[0].value_count() <= 100);
        assert_eq!(chunks[1..3], [4, 1059].map(|kind| Filter::new().kinds([kind])));
        assert!(chunks[3..].iter().all(|chunk| is_rare(chunk) && chunk.to_string().len() < 32_000));
    }
}
