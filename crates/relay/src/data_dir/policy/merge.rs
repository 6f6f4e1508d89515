//! Combines the bans, allowlists and other admin decisions of a backup and a store.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::json;
use zeolite_policy::{Moderation, manage};
use zeolite_proto::PubKey;

use super::file::ModerationFile;

/// The contents of a directory's `moderation.json` and its spare copy.
#[derive(Clone)]
pub(in crate::data_dir) struct SavedModeration {
    pub(in crate::data_dir) moderation: Moderation,
    /// Keys that have been removed from the allowlist.
    removed: BTreeSet<PubKey>,
}

impl SavedModeration {
    /// Returns `None` if neither file exists. Fails if a relay would not start with them.
    pub(in crate::data_dir) fn read(dir: &Path) -> anyhow::Result<Option<Self>> {
        let (file, moderation) = ModerationFile::open(dir)?;
        file.check(&moderation)?;
        Ok(file.into_removed_keys(&moderation).map(|removed| Self { moderation, removed }))
    }

    pub(in crate::data_dir) fn write(&self, dir: &Path) -> anyhow::Result<()> {
        Ok(ModerationFile::create(dir, &self.moderation, &self.removed)?)
    }

    /// Whether this allows a key that `other` has never allowed or banned.
    pub(in crate::data_dir) fn has_member_unknown_to(&self, other: &Self) -> bool {
        self.moderation.allowed_pubkeys().any(|key| {
            !other.moderation.is_allowed(&key)
                && !other.moderation.banned_pubkeys.contains_key(&key)
                && !other.removed.contains(&key)
        })
    }

    /// Takes the keys that `other` has removed off the allowlist.
    pub(in crate::data_dir) fn apply_removals_of(&mut self, other: &Self) {
        for key in &other.removed {
            let request = json!({"method": "unallowpubkey", "params": [key.to_string()]});
            manage(&mut self.moderation, request.to_string().as_bytes()).expect("it is valid");
        }
    }

    /// Adds the entries of `other`, as a cluster node would. A ban wins over an allowlist entry,
    /// unless a cluster has recorded which came last. Our name, description and icon are preferred.
    pub(in crate::data_dir) fn union(mut self, mut other: Self) -> Self {
        let (ours, theirs) = (&mut self.moderation, &mut other.moderation);
        let is_clustered = !ours.decisions.is_empty() || !theirs.decisions.is_empty();
        theirs.relay_name.take_if(|_| ours.relay_name.is_some());
        theirs.relay_description.take_if(|_| ours.relay_description.is_some());
        theirs.relay_icon.take_if(|_| ours.relay_icon.is_some());
        ours.record_existing();
        theirs.record_existing();
        ours.merge(&Vec::from_iter(theirs.decisions.iter().cloned()));
        if !is_clustered {
            ours.decisions.clear();
        }
        self.removed.extend(other.removed);
        self.removed.retain(|key| !self.moderation.is_allowed(key));
        self
    }
}
