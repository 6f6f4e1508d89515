//! The note on who may use a store. It lies in the file of the events, so every copy of them has it.

use crate::Store;
use crate::error::{CommitError, ReadError};

/// The name of its entry in the table `meta`.
pub(crate) const ACCESS: &str = "access";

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
