//! Combines the bans, allowlists and other admin decisions of a backup and a store.

use std::collections::{BTreeSet, HashSet};
use std::path::Path;

use anyhow::Context;
use serde_json::Value;
use zeolite_policy::Moderation;
use zeolite_proto::PubKey;

use super::file::{ModerationFile, read_backup};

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

    /// Reads only the spare copy, which must exist.
    pub(in crate::data_dir) fn read_spare(dir: &Path) -> anyhow::Result<Option<Self>> {
        let (moderation, removed) = read_backup(dir)?.context("there is no spare copy")?;
        Ok(Some(Self { moderation, removed }))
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

    pub(in crate::data_dir) fn to_value(&self) -> Value {
        serde_json::from_str(&self.moderation.to_json()).expect("it is JSON")
    }

    /// Drops the entries that `other` has removed since both were equal to `base`. Without a base,
    /// only the removals from the allowlist are known.
    pub(in crate::data_dir) fn without_removals_of(
        &self,
        other: &Self,
        base: Option<&Value>,
    ) -> anyhow::Result<Self> {
        let mut fields = self.to_value();
        match base {
            Some(base) => drop_removed(&mut fields, base, &other.to_value()),
            None => {
                let key = |entry: &Value| entry["what"].as_str()?.parse().ok();
                if let Some(entries) = fields["allowed_pubkeys"].as_array_mut() {
                    entries.retain(|it| key(it).is_none_or(|key| !other.removed.contains(&key)));
                }
            }
        }
        let moderation = Moderation::from_json(&fields.to_string())?;
        Ok(Self { moderation, removed: self.removed.clone() })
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

/// Drops the list entries and other values of `base` from `own`, if `other` no longer has them.
fn drop_removed(own: &mut Value, base: &Value, other: &Value) {
    match own {
        Value::Array(entries) => {
            let [base, other] = [base, other]
                .map(|list| list.as_array().into_iter().flatten().collect::<HashSet<&Value>>());
            entries.retain(|entry| !base.contains(entry) || other.contains(entry));
        }
        Value::Object(fields) => fields.retain(|name, value| {
            let is_removed = !value.is_array() && *value == base[name] && *value != other[name];
            drop_removed(value, &base[name], &other[name]);
            !is_removed
        }),
        _ => {}
    }
}
