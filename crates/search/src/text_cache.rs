//! A FIFO cache of recently tokenised events, shared by all live searches.
//!
//! The fan-out and the query workers that replay the log match the same events at about the same
//! time, each for its own subscriptions.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use zeolite_proto::EventId;

use crate::document::Fields;
use crate::limits::{RECENT_ENTRY_BYTES, RECENT_TEXT_BYTES_MAX};

#[derive(Default)]
pub(crate) struct TextCache(Mutex<Texts>);

#[derive(Default)]
struct Texts {
    /// A cell is empty while its event is being tokenised.
    by_id: HashMap<EventId, Arc<OnceLock<Arc<Fields>>>>,
    /// The eviction queue: each filled cell's event id and memory size.
    oldest_first: VecDeque<(EventId, usize)>,
    bytes: usize,
}

impl TextCache {
    /// Returns the cached text or calls `read`. Waits only if the same event is being tokenised.
    pub(crate) fn get_or_read(&self, id: EventId, read: impl FnOnce() -> Fields) -> Arc<Fields> {
        let cell = Arc::clone(self.0.lock().by_id.entry(id).or_default());
        Arc::clone(cell.get_or_init(|| {
            let fields = read();
            self.0.lock().record_filled(id, RECENT_ENTRY_BYTES + fields.memory_bytes());
            Arc::new(fields)
        }))
    }
}

impl Texts {
    fn record_filled(&mut self, id: EventId, bytes: usize) {
        self.oldest_first.push_back((id, bytes));
        self.bytes += bytes;
        while self.bytes > RECENT_TEXT_BYTES_MAX
            && let Some((oldest, bytes)) = self.oldest_first.pop_front()
        {
            self.by_id.remove(&oldest);
            self.bytes -= bytes;
        }
    }
}

impl fmt::Debug for TextCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RecentTexts").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::text::Text;

    #[test]
    fn full_cache_evicts_oldest_texts() {
        let text_cache = TextCache::default();
        let text = Text::new(&"tea ".repeat(16_000));
        let is_read = |number: u8| {
            let mut is_read = false;
            text_cache.get_or_read(EventId([number; 32]), || {
                is_read = true;
                Fields { text: text.clone(), ..Fields::default() }
            });
            is_read
        };
        assert!((0..200).all(is_read));
        assert!(text_cache.0.lock().by_id.len() * text.as_str().len() <= RECENT_TEXT_BYTES_MAX);
        assert!(!(100..200).any(is_read));
        assert!(is_read(0));
    }
}
