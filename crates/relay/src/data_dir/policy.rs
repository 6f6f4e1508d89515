//! The active policy, and the persistence of moderation decisions and invitations.

mod closed_codes;
mod file;
mod merge;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::{ArcSwap, Guard};
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use zeolite_mirror::RecentIds;
use zeolite_policy::{Follows, Moderation, Policy, Rules};
use zeolite_proto::{Seq, Timestamp};

use self::file::ModerationFile;
pub(super) use self::merge::SavedModeration;
use crate::data_dir::invitations::ledger::Change;
use crate::data_dir::invitations::{Invitations, LedgerGuard};
use crate::data_dir::watermark_file::{self, request_mirror_refetch};
use crate::limits::EVICTED_IDS_MAX;

pub(crate) const FILE: &str = "moderation.json";

/// The active policy, shared by all threads that check events and updated by administrators.
pub struct PolicyState {
    current: ArcSwap<Policy>,
    invitations: Invitations,
    /// The moderation file. Its lock also serialises all updates to `current`.
    moderation_file: Mutex<ModerationFile>,
    /// The web of trust reflects the contact lists up to this `Seq`.
    follows_checked: AtomicU64,
    /// Ids of evicted events that the eviction watermark would not reject if they were resent.
    pub(crate) evicted: RwLock<RecentIds>,
    /// Signalled when there is enough free space to fetch evicted events again.
    space_freed: watch::Sender<()>,
    dir: PathBuf,
}

impl PolicyState {
    /// Loads the policy without writing, so it is safe while a relay is running on the store.
    pub fn open(rules: Rules, dir: &Path) -> anyhow::Result<Self> {
        let (file, moderation) = ModerationFile::open(dir)?;
        let invitations = Invitations::open(dir, moderation.guests().clone())?;
        let watermark = watermark_file::read(dir, rules.retention.bytes_max);
        let policy = Policy {
            rules: Arc::new(rules),
            moderation: Arc::new(moderation),
            follows: Arc::default(),
            watermark,
        };
        let current = ArcSwap::from_pointee(policy);
        Ok(Self {
            current,
            invitations,
            moderation_file: Mutex::new(file),
            follows_checked: AtomicU64::new(0),
            evicted: RwLock::new(RecentIds::new(EVICTED_IDS_MAX)),
            space_freed: watch::Sender::new(()),
            dir: dir.to_owned(),
        })
    }

    /// Repairs the moderation and member files from their backup copies, and updates those copies.
    /// Fails if a file would restore a removed key's access. The relay that holds the store calls
    /// this before serving. After it has succeeded, further calls do nothing.
    pub(crate) fn repair_files(&self) -> anyhow::Result<()> {
        let mut file = self.moderation_file.lock();
        let policy = self.current.load();
        file.check(&policy.moderation)?;
        self.invitations.repair()?;
        file.repair(&policy.moderation)
    }

    pub(crate) fn log_unknown_fields(&self) {
        for member in self.current().moderation.unused_members() {
            tracing::warn!(
                member,
                "{FILE} has a field that this version does not use; it is preserved"
            );
        }
    }

    pub fn current(&self) -> Guard<Arc<Policy>> {
        self.current.load()
    }

    /// Updates the moderation state. The change is persisted and active when this returns. If the
    /// file cannot be written, nothing changes.
    pub fn change<T>(&self, change: impl FnOnce(&mut Moderation) -> T) -> io::Result<T> {
        let mut file = self.moderation_file.lock();
        let policy = self.current.load();
        let mut moderation = Moderation::clone(&policy.moderation);
        let result = change(&mut moderation);
        if moderation != *policy.moderation {
            file.write(&policy.moderation, &moderation)?;
            let allows_more = moderation.allows_more_than(&policy.moderation);
            let moderation = Arc::new(moderation);
            self.current.store(Arc::new(Policy { moderation, ..Policy::clone(&policy) }));
            if allows_more {
                request_mirror_refetch(&self.dir);
            }
        }
        Ok(result)
    }

    /// Notifies mirrors and the cluster to refetch events that were rejected for lack of space.
    pub(crate) fn notify_space_freed(&self) {
        request_mirror_refetch(&self.dir);
        self.space_freed.send_replace(());
    }

    pub(crate) fn watch_space_freed(&self) -> watch::Receiver<()> {
        self.space_freed.subscribe()
    }

    pub(crate) fn invitations(&self) -> &Invitations {
        &self.invitations
    }

    /// As [`Self::change`], for codes, joins and leaves.
    pub(crate) fn commit_invitations(
        &self,
        guard: LedgerGuard<'_>,
        changes: &[Change],
    ) -> io::Result<()> {
        if guard.commit(changes)? {
            // Publish a new `Arc`: that is the signal to close former members' subscriptions.
            let _guard = self.moderation_file.lock();
            self.current.store(Arc::new(Policy::clone(&self.current.load())));
        }
        self.close_codes_after(changes);
        Ok(())
    }

    pub(crate) fn set_follows(&self, follows: Follows) {
        let _guard = self.moderation_file.lock();
        let (policy, follows) = (self.current.load(), Arc::new(follows));
        self.current.store(Arc::new(Policy { follows, ..Policy::clone(&policy) }));
    }

    pub(crate) fn follows_checked(&self) -> Seq {
        Seq(self.follows_checked.load(Ordering::Acquire))
    }

    pub(crate) fn set_follows_checked(&self, checked: Seq) {
        self.follows_checked.store(checked.0, Ordering::Release);
    }

    /// Sets the eviction watermark: the `created_at` up to which evictable events are rejected.
    pub fn set_watermark(&self, watermark: Option<Timestamp>) {
        let _guard = self.moderation_file.lock();
        let policy = self.current.load();
        self.current.store(Arc::new(Policy { watermark, ..Policy::clone(&policy) }));
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use zeolite_policy::manage;
    use zeolite_proto::PubKey;

    use super::*;

    fn request(state: &PolicyState, method: &str, param: &str) -> io::Result<()> {
        let body = format!(r#"{{"method":"{method}","params":["{param}"]}}"#);
        state.change(|state| drop(manage(state, body.as_bytes()).expect("a good request")))
    }

    #[test]
    fn ban_is_not_applied_if_write_fails() {
        let dir = tempfile::tempdir().unwrap();
        let state = PolicyState::open(Rules::default(), &dir.path().join("gone")).unwrap();
        let key = PubKey([7; 32]);
        request(&state, "listbannedpubkeys", "").expect("a question writes nothing");
        assert!(request(&state, "banpubkey", &key.to_string()).is_err());
        assert!(!state.current().moderation.banned_pubkeys.contains_key(&key));
    }

    #[test]
    fn corrupt_moderation_file_fails_to_load_and_is_preserved() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(FILE), "{").unwrap();
        assert!(PolicyState::open(Rules::default(), dir.path()).is_err());
        assert_eq!(fs::read_to_string(dir.path().join(FILE)).unwrap(), "{");
    }
}
