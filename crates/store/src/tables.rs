//! The LMDB tables, listed once.
//!
//! Opening for writing creates any missing tables, but a read-only store in an older format must
//! cope without them. Backups, `stats` and `check` automatically cover every table in the list.
//!
//! To add a table:
//!
//! 1. Add an entry to the list below, giving the table's name and its valid key and value lengths.
//!    The table is then created when the store is opened for writing, copied by `backup` and
//!    `compact`, and listed by `stats`, and `check` reports any entries with invalid lengths.
//! 2. Add a row to "Tables" in `docs/internals/store-format.md`. A test checks that the two lists
//!    match.
//! 3. Increment `FORMAT_VERSION` in `tables/meta.rs`. Code that reads an older format must cope
//!    without the table (`Table::exists`). If existing stores need the table populated, do so when
//!    a writer opens the store: in `tables/upgrade.rs` for a few entries, or in `write/reindex.rs`
//!    for a resumable pass over the log.
//! 4. Write and remove the table's entries in `write_batch` in `write/committer.rs`, in the same
//!    transaction as the event.
//! 5. If the entries refer to other tables, verify those references in `maintenance/check.rs`.
//! 6. Run `just freeze-store` to add a store in the new format to `crates/store/tests/released`.
//!    The tests in `crates/cli/tests/command_line/released_stores.rs` read and convert one store of
//!    each format.

pub(crate) mod data_file;
pub(crate) mod env;
pub(crate) mod epochs;
pub(crate) mod foreign;
pub(crate) mod id_filter;
pub(crate) mod keys;
pub(crate) mod legacy_index;
pub(crate) mod log;
pub(crate) mod map;
pub(crate) mod map_size;
pub(crate) mod meta;
pub(crate) mod new_tombstones;
pub(crate) mod page;
pub(crate) mod read_ahead;
pub(crate) mod removed;
mod residency;
pub(crate) mod runs;
pub(crate) mod stored_bytes;
pub(crate) mod tombstone_pins;
pub(crate) mod tree;
pub(crate) mod upgrade;

use std::ops::Deref;

use heed::types::Bytes;
use heed::{Database, RoTxn};
use zeolite_proto::{Seq, Timestamp};

use self::keys::{
    ADDRESS_KEY_BYTES, INDEX_KEY_BYTES, SHORT_KEY_BYTES, TIME_ENTRY_BYTES, TIME_KEY_BYTES,
};
use self::legacy_index::LegacyIndex;
use self::meta::FORMAT_VERSION;
use self::runs::is_block;
use crate::error::ReadError;

type Handle = Database<'static, Bytes, Bytes>;

/// An LMDB table. Dereferences to its database handle.
#[derive(Clone, Copy)]
pub(crate) struct Table {
    pub(crate) name: &'static str,
    /// `None` if the store was opened read-only, and its format predates this table.
    database: Option<Handle>,
    /// Validates an entry's key length and value length.
    lengths_are_valid: fn(usize, usize) -> bool,
}

/// Declares the tables, each with its name and a validator for key and value lengths.
macro_rules! tables {
    ($($(#[$doc:meta])* $name:ident: $lengths_are_valid:expr,)*) => {
        #[derive(Clone, Copy)]
        pub(crate) struct Tables {
            $($(#[$doc])* pub(crate) $name: Table,)*
            /// Records up to this seq predate format 4, and have no checksum.
            pub(crate) unchecked_through: Seq,
            /// The format version. Only a read-only store can be older than [`FORMAT_VERSION`].
            pub(crate) format: u32,
            /// The legacy index tables, if this is a read-only store in formats 1 to 4.
            pub(crate) rows: Option<LegacyIndex>,
            /// LMDB's unnamed main database, which lists the other tables.
            catalog: Option<Handle>,
        }

        pub(crate) const NAMES: [&str; [$(stringify!($name)),*].len()] = [$(stringify!($name)),*];

        impl Tables {
            /// `databases` are in the order of [`NAMES`].
            fn new(databases: [Option<Handle>; NAMES.len()]) -> Self {
                let [$($name),*] = databases;
                Self {
                    $($name: Table {
                        name: stringify!($name),
                        database: $name,
                        lengths_are_valid: $lengths_are_valid,
                    },)*
                    unchecked_through: Seq::ZERO,
                    format: FORMAT_VERSION,
                    rows: None,
                    catalog: None,
                }
            }

            /// The tables that the store has.
            pub(crate) fn all(&self) -> impl Iterator<Item = Table> + use<> {
                let rows = self.rows.into_iter().flat_map(LegacyIndex::all);
                [$(self.$name),*].into_iter().chain(rows).filter(Table::exists)
            }
        }
    };
}

tables! {
    /// Seq -> record, checksum.
    log: |key, _| key == 8,
    /// Run, first [`IndexKey`](keys::IndexKey) -> a block of index keys.
    index_runs: |key, value| {
        is_block(key, value, SHORT_KEY_BYTES) || is_block(key, value, INDEX_KEY_BYTES)
    },
    /// Run, first [`TimeIndexEntry`](keys::TimeIndexEntry) -> a block of time index entries.
    timeline_runs: |key, value| is_block(key, value, TIME_ENTRY_BYTES),
    /// Run, row number -> a part of the run's [Bloom filter](id_filter).
    id_filters: |key, value| (key, value) == (12, id_filter::ROW_BYTES),
    /// Seq / 8,192 -> a bit for each removed event, or nothing if all of them are removed.
    removed: |key, value| key == 8 && (value == 0 || value == removed::ROW_BYTES),
    /// Target id, deleter -> nothing. Also holds the [`tombstone_pins`].
    deleted: |key, value| (key, value) == (64, 0),
    /// [`AddressKey`](keys::AddressKey) -> [`AddressTombstone`](crate::deletion::AddressTombstone).
    deleted_address: |key, value| (key, value) == (ADDRESS_KEY_BYTES, 41),
    /// Public key -> time of its newest request to vanish.
    vanished: |key, value| (key, value) == (32, 8),
    /// Like `vanished`, but only for requests whose events are still being removed.
    vanishing: |key, value| (key, value) == (32, 8),
    /// A bucket's start (timestamp, id) -> its NIP-77 event counts and id sums.
    sums: |key, value| (key, value) == (TIME_KEY_BYTES, 80),
    /// Id of a replaced or deleted event -> record, checksum, cause.
    archive: |key, _| key == 32,
    /// Owner, created_at, id -> nothing.
    archive_index: |key, value| (key, value) == (73, 0),
    /// Owner -> the timestamp up to which the owner's archived events are scheduled for removal.
    archive_wipes: |key, value| (key, value) == (33, 8),
    /// Name -> value, see [`meta`].
    meta: |_, _| true,
}

impl Tables {
    /// Whether the store has all tables of its format.
    fn is_complete(&self) -> bool {
        let of_every_format =
            [self.log, self.deleted, self.deleted_address, self.vanished, self.vanishing];
        match self.rows {
            Some(rows) => of_every_format.iter().chain(&rows.all()).all(Table::exists),
            None => self.all().count() == NAMES.len(),
        }
    }
}

impl Deref for Table {
    type Target = Handle;

    fn deref(&self) -> &Self::Target {
        self.database.as_ref().expect("callers check `exists` for tables that old formats omit")
    }
}

impl Table {
    pub(crate) fn exists(&self) -> bool {
        self.database.is_some()
    }

    /// The number of entries, which is 0 if the table does not exist.
    pub(crate) fn entries(&self, txn: &RoTxn<'_>) -> Result<u64, heed::Error> {
        self.database.map_or(Ok(0), |database| database.len(txn))
    }

    pub(crate) fn is_well_formed(&self, key: &[u8], value: &[u8]) -> bool {
        (self.lengths_are_valid)(key.len(), value.len())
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
        let page = include_str!("../../../docs/internals/store-format.md");
        for name in NAMES {
            assert!(page.contains(&format!("\n| `{name}` |")), "{name} has no row");
        }
    }
}
