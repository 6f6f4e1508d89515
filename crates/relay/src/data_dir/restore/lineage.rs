//! The branches of a store's history.
//!
//! A store that starts from a backup has the original's id, but the two then go their own ways. Each
//! such store is therefore a new branch, and remembers how far it shares the history of its ancestors:
//!
//! ```text
//! original  --a--b--c--d     a and b are part of both histories; c and d only of the original's
//!                 \
//! restored         e--f
//! ```
//!
//! `restore` and `backup --keep` both ask [`Lineage::includes`] whether a copy is a store's own.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::origin::Origin;

/// A backup's position in the history of its store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupAge {
    pub(super) made_at: Option<u64>,
    pub(super) last_seq: u64,
}

impl BackupAge {
    /// `made_at` is from the backup's label, which earlier releases did not write.
    pub fn new(made_at: Option<u64>, last_seq: u64) -> Self {
        Self { made_at, last_seq }
    }

    /// False if it is later than `other` by its time or its log, or if that cannot be ruled out.
    fn is_no_later_than(self, other: Self) -> bool {
        match self.made_at.zip(other.made_at) {
            Some((own, theirs)) => own <= theirs && self.last_seq <= other.last_seq,
            None => self.last_seq < other.last_seq,
        }
    }
}

/// A branch whose history another one shares, and where the sharing ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ancestor {
    branch: Option<u64>,
    until: BackupAge,
}

/// The branch that a store or a copy is on. Only comparable between stores with the same id.
#[derive(Clone, Debug, Default)]
pub struct Lineage {
    /// `None` for the original store.
    branch: Option<u64>,
    /// The parent comes last.
    ancestors: Vec<Ancestor>,
    /// The backup that the branch started from.
    source: Option<BackupAge>,
}

impl Lineage {
    /// Reads the lineage of the store or copy in `dir`. `None` if its file is unreadable.
    pub fn read(dir: &Path) -> Option<Self> {
        Some(Self::of(Origin::read(dir).ok()?.as_ref()))
    }

    pub(super) fn of(origin: Option<&Origin>) -> Self {
        origin.map_or_else(Self::default, |origin| Self {
            branch: Some(origin.branch),
            ancestors: origin.ancestors.clone(),
            source: Some(origin.backup),
        })
    }

    /// The branch's id, or `None` for the original store.
    pub fn branch(&self) -> Option<u64> {
        self.branch
    }

    /// Whether a copy of this `age` is of this branch, or of an ancestor before the two parted.
    pub fn includes(&self, copy: &Self, age: BackupAge) -> bool {
        let shares = |it: &Ancestor| it.branch == copy.branch && age.is_no_later_than(it.until);
        self.branch == copy.branch || self.is_source(age) || self.ancestors.iter().any(shares)
    }

    /// Learns the ancestors from a `copy`, if it is the one that this branch started from. Releases up
    /// to 0.2.4 recorded only that copy's age.
    pub fn learn_from(&mut self, copy: &Self, age: BackupAge) {
        if self.ancestors.is_empty() && self.is_source(age) {
            self.ancestors = copy.history_until(age);
        }
    }

    fn is_source(&self, age: BackupAge) -> bool {
        age.made_at.is_some() && self.source == Some(age)
    }

    /// Whether a copy of this `age` predates the branch, whose ancestors are not recorded.
    pub(super) fn may_descend_from(&self, age: BackupAge) -> bool {
        self.ancestors.is_empty() && self.source.is_some_and(|it| age.is_no_later_than(it))
    }

    /// Whether a store whose log ends at `last_seq` has gained no event since it was restored.
    pub(super) fn is_unchanged(&self, last_seq: u64) -> bool {
        self.source.is_some_and(|source| source.last_seq == last_seq)
    }

    /// Whether this history passes through the point at which `other` started.
    pub(super) fn passes_start_of(&self, other: &Self) -> bool {
        other.ancestors.last().is_some_and(|parent| {
            self.includes(&Self { branch: parent.branch, ..Self::default() }, parent.until)
        })
    }

    /// The ancestors of a branch that leaves this one at `until`.
    pub(super) fn history_until(&self, until: BackupAge) -> Vec<Ancestor> {
        [&self.ancestors[..], &[Ancestor { branch: self.branch, until }]].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn age(made_at: u64, last_seq: u64) -> BackupAge {
        BackupAge::new(Some(made_at), last_seq)
    }

    fn fork(parent: &Lineage, branch: u64, at: BackupAge) -> Lineage {
        Lineage { branch: Some(branch), ancestors: parent.history_until(at), source: Some(at) }
    }

    #[test]
    fn branch_includes_its_ancestors_only_until_it_left_them() {
        let original = Lineage::default();
        let [child, sibling] = [1, 2].map(|branch| fork(&original, branch, age(10, 100)));
        let grandchild = fork(&child, 3, age(20, 200));
        for (name, copy, age, expected) in [
            ("own", &grandchild, age(99, 1), true),
            ("parent before", &child, age(19, 200), true),
            ("parent after", &child, age(21, 200), false),
            ("original before", &original, age(10, 100), true),
            ("original after", &original, age(15, 100), false),
            ("original with a slow clock", &original, age(5, 101), false),
            ("original without a date", &original, BackupAge::new(None, 100), false),
            ("sibling", &sibling, age(11, 100), false),
        ] {
            assert_eq!(grandchild.includes(copy, age), expected, "{name}");
        }
        assert!(!original.includes(&child, age(11, 100)));
    }

    #[test]
    fn branch_without_recorded_ancestors_learns_them_from_its_source() {
        let original = Lineage::default();
        let mut child = Lineage { ancestors: Vec::new(), ..fork(&original, 1, age(10, 100)) };
        assert!(child.includes(&original, age(10, 100)));
        for (seen, expected) in [(age(9, 90), false), (age(10, 100), true)] {
            child.learn_from(&original, seen);
            assert_eq!(child.includes(&original, age(9, 90)), expected);
        }
    }
}
