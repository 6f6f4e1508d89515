//! What the syncs and collections of one database share.

use tokio::sync::Semaphore;
use zeolite_mirror::Pool;

use crate::limits::SYNC_VERIFIERS;

pub(crate) struct Downloads {
    pub(crate) pool: Pool,
    /// A permit for each batch whose signatures are being checked.
    pub(crate) verifiers: Semaphore,
}

impl Default for Downloads {
    fn default() -> Self {
        Self { pool: Pool::default(), verifiers: Semaphore::new(SYNC_VERIFIERS) }
    }
}
