//! The LMDB tables, listed once. `docs/store-format.md` says how to add one.
//!
//! Opening for writing creates the tables that are missing. Copies hold all of them, `stats` lists
//! all of them, and `check` looks at the form of every entry.

pub(crate) mod env;
pub(crate) mod id_filter;
pub(crate) mod keys;
pub(crate) mod log;
pub(crate) mod meta;
pub(crate) mod removed;
pub(crate) mod runs;
pub(crate) mod stored_bytes;
mod upgrade;

use std::ops::Deref;

use heed::Database;
use heed::types::Bytes;
use zeolite_proto::{Seq, Timestamp};

use self::keys::{ADDRESS_KEY_BYTES, INDEX_KEY_BYTES, TIMELINE_ENTRY_BYTES, TIMELINE_KEY_BYTES};
use self::runs::is_block;
use crate::error::ReadError;

/// A table, which is used like LMDB's handle for it.
#[derive(Clone, Copy)]
pub(crate) struct Table {
    pub(crate) name: &'static str,
    database: Database<'static, Bytes, Bytes>,
    /// Whether entries may have a key and a value of these lengths.
    has_form: fn(usize, usize) -> bool,
}

/// One line for each table: its name, and which lengths of key and value an entry may have.
macro_rules! tables {
    ($($(#[$doc:meta])* $name:ident: $has_form:expr,)*) => {
        #[derive(Clone, Copy)]
        pub(crate) struct Tables {
            $($(#[$doc])* pub(crate) $name: Table,)*
            /// Records up to here have no checksum: they are from before the fourth format.
            pub(crate) unchecked_through: Seq,
        }

        pub(crate) const NAMES: [&str; [$(stringify!($name)),*].len()] = [$(stringify!($name)),*];

        impl Tables {
            /// `databases` are in the order of [`NAMES`].
            fn new(databases: [Database<'static, Bytes, Bytes>; NAMES.len()]) -> Self {
                let [$($name),*] = databases;
                Self {
                    $($name: Table {
                        name: stringify!($name),
                        database: $name,
                        has_form: $has_form,
                    },)*
                    unchecked_through: Seq::ZERO,
                }
            }

            pub(crate) fn all(&self) -> [Table; NAMES.len()] {
                [$(self.$name),*]
            }
        }
    };
}

tables! {
    /// Seq -> record, checksum.
    log: |key, _| key == 8,
    /// Run, first [`IndexKey`](keys::IndexKey) -> a block of index keys.
    index_runs: |key, value| is_block(key, value, INDEX_KEY_BYTES),
    /// Run, first [`TimelineEntry`](keys::TimelineEntry) -> timeline entries.
    timeline_runs: |key, value| is_block(key, value, TIMELINE_ENTRY_BYTES),
    /// Run, number -> a part of the run's [filter of ids](id_filter).
    id_filters: |key, value| (key, value) == (12, id_filter::ROW_BYTES),
    /// Seq / 8,192 -> a bit for each removed event, or nothing if all of them are removed.
    removed: |key, value| key == 8 && (value == 0 || value == removed::ROW_BYTES),
    /// Target id, deleter -> nothing.
    deleted: |key, value| (key, value) == (64, 0),
    /// [`AddressKey`](keys::AddressKey) -> [`AddressTombstone`](crate::deletion::AddressTombstone).
    deleted_address: |key, value| (key, value) == (ADDRESS_KEY_BYTES, 41),
    /// Public key -> time of its newest request to vanish.
    vanished: |key, value| (key, value) == (32, 8),
    /// The same, while events are still to be removed for the request.
    vanishing: |key, value| (key, value) == (32, 8),
    /// The first 37 bytes of a timeline entry -> the tallies of the events from there to the next
    /// key.
    sums: |key, value| (key, value) == (TIMELINE_KEY_BYTES, 80),
    /// Id of a replaced or deleted event -> record, checksum, cause.
    archive: |key, _| key == 32,
    /// Owner, created_at, id -> nothing.
    archive_index: |key, value| (key, value) == (73, 0),
    /// Owner -> the time up to which all of this owner's events are to leave the archive.
    archive_wipes: |key, value| (key, value) == (33, 8),
    /// Name -> value, see [`meta`].
    meta: |_, _| true,
}

impl Deref for Table {
    type Target = Database<'static, Bytes, Bytes>;

    fn deref(&self) -> &Self::Target {
        &self.database
    }
}

impl Table {
    pub(crate) fn is_well_formed(&self, key: &[u8], value: &[u8]) -> bool {
        (self.has_form)(key.len(), value.len())
    }

    pub(crate) fn damaged(&self) -> ReadError {
        ReadError::DamagedEntry(self.name)
    }

    /// Reads a key of `log`.
    pub(crate) fn seq_of(&self, key: &[u8]) -> Result<Seq, ReadError> {
        let bytes = key.try_into().map_err(|_| self.damaged())?;
        Ok(Seq(u64::from_be_bytes(bytes)))
    }

    /// Reads a value of `vanished`, `vanishing` or `archive_wipes`.
    pub(crate) fn time_of(&self, value: &[u8]) -> Result<Timestamp, ReadError> {
        let bytes = value.try_into().map_err(|_| self.damaged())?;
        Ok(Timestamp(u64::from_be_bytes(bytes)))
    }
}

/// The key of an event in `log`.
pub(crate) fn seq_key(seq: Seq) -> [u8; 8] {
    seq.0.to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::NAMES;

    #[test]
    fn documentation_lists_every_table() {
        let page = include_str!("../../../docs/store-format.md");
        for name in NAMES {
            assert!(page.contains(&format!("\n| `{name}` |")), "{name} has no row");
        }
    }
}
