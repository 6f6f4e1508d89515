//! Change notifications from a store, and diffs between two states of a feed.

use std::cmp::Ordering;
use std::collections::HashMap;

use zeolite_proto::{Event, RemovalCause};

/// A change of the stored events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A new event. It is stored, unless its kind is ephemeral.
    Added(Event),
    /// A newer version of a replaceable or addressable event took the place of the stored one.
    Replaced { old: Event, new: Event },
    /// An event was removed. The cause is `Replaced` only if the write removed its successor too.
    Removed { event: Event, cause: RemovalCause },
}

impl Change {
    /// The changes of one write: removals first, then new events in their order.
    pub fn of_write(
        stored: impl Iterator<Item = Event>,
        removed: Vec<(Event, RemovalCause)>,
    ) -> Vec<Self> {
        let mut additions: Vec<_> = stored.map(|new| (new, None)).collect();
        let addresses = additions.iter().map(|(new, _)| new.view().address()).enumerate();
        let versions: HashMap<_, _> =
            addresses.filter_map(|(at, address)| Some((address?, at))).collect();
        let mut changes = Vec::with_capacity(additions.len() + removed.len());
        for (event, cause) in removed {
            match event.view().address().and_then(|address| versions.get(&address)) {
                Some(at) if cause == RemovalCause::Replaced => additions[*at].1 = Some(event),
                _ => changes.push(Self::Removed { event, cause }),
            }
        }
        changes.extend(additions.into_iter().map(|(new, old)| match old {
            Some(old) => Self::Replaced { old, new },
            None => Self::Added(new),
        }));
        changes
    }

    pub fn added(&self) -> Option<&Event> {
        match self {
            Self::Added(new) | Self::Replaced { new, .. } => Some(new),
            Self::Removed { .. } => None,
        }
    }

    pub fn removed(&self) -> Option<&Event> {
        match self {
            Self::Replaced { old: event, .. } | Self::Removed { event, .. } => Some(event),
            Self::Added(_) => None,
        }
    }
}

/// The minimal edits that bring a reader's copy of a feed up to date.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diff {
    /// The edits in row order. Each position assumes that the earlier edits have been applied.
    pub edits: Vec<Edit>,
}

/// A row that enters or leaves a feed. Rows never move: a new version is another event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit {
    Insert { at: usize, event: Event },
    Remove { at: usize, event: Event },
}

impl Diff {
    /// Diffs two lists sorted newest first, then by id. Returns `None` if they are equal.
    pub fn between(old: &[Event], new: &[Event]) -> Option<Self> {
        let mut edits = Vec::new();
        let mut old = old.iter().peekable();
        for (at, row) in new.iter().enumerate() {
            while let Some(gone) = old.next_if(|seen| feed_order(seen, row).is_lt()) {
                edits.push(Edit::Remove { at, event: gone.clone() });
            }
            if old.next_if(|seen| seen.id() == row.id()).is_none() {
                edits.push(Edit::Insert { at, event: row.clone() });
            }
        }
        edits.extend(old.map(|gone| Edit::Remove { at: new.len(), event: gone.clone() }));
        (!edits.is_empty()).then_some(Self { edits })
    }

    /// Applies the edits to `rows`, which must be the list that the diff was computed from.
    ///
    /// # Panics
    ///
    /// May panic on any other list, for example if an earlier diff was skipped.
    pub fn apply(&self, rows: &mut Vec<Event>) {
        for edit in &self.edits {
            match edit {
                Edit::Insert { at, event } => rows.insert(*at, event.clone()),
                Edit::Remove { at, .. } => drop(rows.remove(*at)),
            }
        }
    }
}

/// Newest first, then lowest id first (NIP-01).
pub(crate) fn feed_order(a: &Event, b: &Event) -> Ordering {
    let (a, b) = (a.view(), b.view());
    b.created_at().cmp(&a.created_at()).then_with(|| a.id().cmp(&b.id()))
}
