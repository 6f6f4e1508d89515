//! Records the relay's access restrictions in the data file, so that every backup includes them.

use std::path::Path;

use zeolite_proto::Kind;

use crate::Store;
use crate::error::{CommitError, OpenError, ReadError};
use crate::tables::env::open_readable;
use crate::tables::meta;

/// The `meta` key under which the access restrictions are stored.
pub(crate) const ACCESS_META_KEY: &str = "access";

/// The [private kinds](crate::Options::private_kinds) that the store's last writer used, or `None`
/// if they were not recorded. Writes nothing, and fails if the store is open in this process.
pub fn private_kinds_of(dir: &Path) -> Result<Option<Vec<Kind>>, OpenError> {
    let (env, tables) = open_readable(dir)?;
    let txn = env.read_txn()?;
    Ok(tables.meta.get(&txn, meta::PRIVATE_KINDS.as_bytes())?.and_then(meta::decode_kinds))
}

/// Like [`private_kinds_of`], for the [access note](Store::access_note).
pub fn access_note_of(dir: &Path) -> Result<Option<Vec<u8>>, OpenError> {
    let (env, tables) = open_readable(dir)?;
    let txn = env.read_txn()?;
    Ok(tables.meta.get(&txn, ACCESS_META_KEY.as_bytes())?.map(<[u8]>::to_vec))
}

impl Store {
    /// Returns the bytes last saved with [`Self::set_access_note`]. Backups include them.
    pub fn access_note(&self) -> Result<Option<Vec<u8>>, ReadError> {
        let txn = self.0.env.read_txn()?;
        Ok(self.0.tables.meta.get(&txn, ACCESS_META_KEY.as_bytes())?.map(<[u8]>::to_vec))
    }

    /// Durably saves an opaque description of the relay's access restrictions, which the store does
    /// not enforce. Waits for any commit in flight, and fails if a corrupt page has been found.
    pub fn set_access_note(&self, note: &[u8]) -> Result<(), CommitError> {
        if self.0.map.corruption().is_some() {
            return Err(CommitError::Stopped);
        }
        let mut txn = self.0.env.write_txn()?;
        self.0.tables.meta.put(&mut txn, ACCESS_META_KEY.as_bytes(), note)?;
        txn.commit()?;
        Ok(self.0.env.force_sync()?)
    }
}
