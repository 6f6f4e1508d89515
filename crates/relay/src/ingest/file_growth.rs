//! Notices when removals make the store's file grow.
//!
//! LMDB reuses no page while an older reader is open, such as a backup or a thread of low priority. Each
//! removed event then costs a new page, and the file never shrinks.

use zeolite_store::Store;

/// A few commits of removals need so many new pages before they get back the first ones.
const GROWTH_BYTES_MAX: usize = 4 << 20;

pub(crate) struct FileGrowth {
    store: Store,
    start: Sizes,
}

#[derive(Clone, Copy)]
struct Sizes {
    file_bytes: usize,
    stored_bytes: u64,
}

impl Sizes {
    fn of(store: &Store) -> Self {
        Self {
            file_bytes: store.file_bytes(),
            stored_bytes: store.stored_bytes().unwrap_or_default(),
        }
    }
}

impl FileGrowth {
    pub(crate) fn new(store: Store) -> Self {
        Self { start: Sizes::of(&store), store }
    }

    pub(super) fn restart(&mut self) {
        self.start = Sizes::of(&self.store);
    }

    /// Whether the file has grown much since the restart, although it holds less.
    pub(super) fn is_wasteful(&self) -> bool {
        self.store.file_bytes() > self.start.file_bytes + GROWTH_BYTES_MAX
            && Sizes::of(&self.store).stored_bytes < self.start.stored_bytes
    }
}
