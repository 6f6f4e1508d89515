//! What the syncs and collections of one database share.

use std::sync::Weak;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use zeolite_mirror::Pool;
use zeolite_proto::Filter;

use crate::limits::SYNC_VERIFIERS;

pub(crate) struct Downloads {
    pub(crate) pool: Pool,
    /// A permit for each batch whose signatures are being checked.
    pub(crate) verifiers: Semaphore,
    /// The filters of each sync. Its handle owns them.
    pub(crate) synced: Mutex<Vec<Weak<[Filter]>>>,
}

impl Default for Downloads {
    fn default() -> Self {
        Self {
            pool: Pool::default(),
            verifiers: Semaphore::new(SYNC_VERIFIERS),
            synced: Mutex::default(),
        }
    }
}
