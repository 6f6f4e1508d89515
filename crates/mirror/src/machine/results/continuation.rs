//! Joins the reports of a mirror that was stopped and of the mirror that continues its work.

use std::collections::HashMap;
use std::sync::Arc;

use super::progress::{Counts, Progress};

impl Progress {
    /// Adds what an earlier run of the same mirror has transferred, given that run's last report.
    pub fn add_earlier(&mut self, earlier: &Self) {
        // This run finds the differences that were still waiting again.
        let need = earlier.counts.need.saturating_sub(earlier.need_waiting);
        let have = earlier.counts.have.saturating_sub(earlier.have_waiting);
        self.counts.add(&Counts { need, have, ..earlier.counts.clone() });

        let (Some(collection), Some(earlier)) = (&mut self.collection, &earlier.collection) else {
            return;
        };
        let collection = Arc::make_mut(collection);
        collection.context_stored += earlier.context_stored;
        collection.bytes_received += earlier.bytes_received;
        collection.bytes_sent += earlier.bytes_sent;
        // Only this run's downloads were checked for other copies.
        collection.single_copies = None;
        let by_url: HashMap<_, _> = earlier.upstreams.iter().map(|it| (&it.url, it)).collect();
        for upstream in &mut collection.upstreams {
            if let Some(before) = by_url.get(&upstream.url) {
                upstream.stored += before.stored;
                upstream.sent += before.sent;
            }
        }
    }
}
