//! Changes of a store, and differences between two states of a feed.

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
    /// The cause is `Replaced` only if the same write also removed the newer version.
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

/// The fewest edits that turn the rows that a reader has into the current ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diff {
    /// From the top down. Each position refers to the rows after the edits before it.
    pub edits: Vec<Edit>,
}

/// A row that enters or leaves a feed. Rows never move: a new version is another event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit {
    Insert { at: usize, event: Event },
    Remove { at: usize, event: Event },
}

impl Diff {
    /// Both lists must be in the order of a feed. `None` if they are equal.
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

    /// Edits the rows that the reader saw last.
    ///
    /// # Panics
    ///
    /// May panic if `rows` are other rows, for instance because a difference was left out.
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
