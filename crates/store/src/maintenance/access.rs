//! The note on who may use a store. It lies in the file of the events, so every copy of them has it.

use std::path::Path;

use zeolite_proto::Kind;

use crate::Store;
use crate::error::{CommitError, OpenError, ReadError};
use crate::tables::env::open_readable;
use crate::tables::meta;

/// The name of its entry in the table `meta`.
pub(crate) const ACCESS: &str = "access";

/// The [private kinds](crate::Options::private_kinds) with which the store in `dir` was last opened for
/// writing; `None` if it does not say. This changes nothing, and fails if the store is open in this process.
pub fn private_kinds_of(dir: &Path) -> Result<Option<Vec<Kind>>, OpenError> {
    let (env, tables) = open_readable(dir)?;
    let txn = env.read_txn()?;
    Ok(tables.meta.get(&txn, meta::PRIVATE_KINDS.as_bytes())?.and_then(meta::decode_kinds))
}

impl Store {
    /// What [`Self::set_access_note`] last wrote to this store, or to the one that it is a copy of.
    pub fn access_note(&self) -> Result<Option<Vec<u8>>, ReadError> {
        let txn = self.0.env.read_txn()?;
        Ok(self.0.tables.meta.get(&txn, ACCESS.as_bytes())?.map(<[u8]>::to_vec))
    }

    /// Saves a relay's note on who may use the store, which itself enforces nothing. It waits for a
    /// commit that is under way, and the note is on disk when it returns. A damaged store refuses.
    pub fn set_access_note(&self, note: &[u8]) -> Result<(), CommitError> {
        if self.0.map.damage().is_some() {
            return Err(CommitError::Stopped);
        }
        let mut txn = self.0.env.write_txn()?;
        self.0.tables.meta.put(&mut txn, ACCESS.as_bytes(), note)?;
        txn.commit()?;
        Ok(self.0.env.force_sync()?)
    }
}
