//! What a restore needs to know about a store before it reads the events. Nothing here writes a file.

use zeolite_proto::{Kind, Seq};

use super::RepairSource;
use crate::error::OpenError;
use crate::maintenance::access::ACCESS_META_KEY;
use crate::maintenance::check::CheckStep;
use crate::maintenance::check::pages_and_entries::{StoreCheck, check_env};
use crate::tables::env::open_env_without_lock_file;
use crate::tables::keys::KeyBuilder;
use crate::tables::meta::{FORMAT_VERSION, HASH_KEY, LAST_SEQ, PRIVATE_KINDS, decode_kinds};

/// Each getter returns `None` if the value is missing or unreadable.
impl RepairSource {
    /// As [`Store::id`](crate::Store::id).
    pub fn id(&self) -> Option<[u8; 16]> {
        Some(self.keys()?.store_id())
    }

    /// The highest `Seq` that the store has ever assigned.
    pub fn last_seq(&self) -> Option<Seq> {
        let seq = self.source.meta_entry(LAST_SEQ).filter(|_| self.source.is_current)?;
        let journaled = self.source.journal.changes.events.last().map(|(seq, _)| *seq);
        Some(journaled.unwrap_or(Seq(u64::from_be_bytes(seq))))
    }

    /// As [`Store::access_note`](crate::Store::access_note).
    pub fn access_note(&self) -> Option<Vec<u8>> {
        self.source.meta_bytes(ACCESS_META_KEY)
    }

    /// As [`private_kinds_of`](crate::private_kinds_of).
    pub fn private_kinds(&self) -> Option<Vec<Kind>> {
        self.source.meta_bytes(PRIVATE_KINDS).as_deref().and_then(decode_kinds)
    }

    /// The size of the pages that hold events: a lower bound on the size of any copy.
    pub fn log_bytes(&self) -> Option<u64> {
        self.source.table("log")?.pages.checked_mul(self.source.file.page_bytes as u64)
    }

    /// As [`check_store`](crate::check_store), but it neither creates nor writes `lock.mdb`.
    pub fn check(&self, watch: &mut dyn FnMut(CheckStep<'_>)) -> Result<StoreCheck, OpenError> {
        check_env(&self.dir, open_env_without_lock_file(&self.dir)?, watch)
    }

    pub(super) fn keys(&self) -> Option<KeyBuilder> {
        Some(KeyBuilder::new(self.source.meta_entry(HASH_KEY)?, FORMAT_VERSION))
    }
}
