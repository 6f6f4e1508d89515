//! Builds an outgoing message within the frame size limit. Used by both roles.

use crate::expected_items::ExpectedItems;
use crate::limits::{BUCKETS, FrameLimit, LIST_ITEMS_MAX, SPLIT_BYTES_MIN};
use crate::message::{Body, Writer};
use crate::set::{Bound, Edge, Set, SetItem};

/// An outgoing message, built range by range while the peer's message is processed.
///
/// The set is passed to each call, because it may change between calls. Methods that append a range
/// return false once the frame is full.
pub(crate) struct Frame {
    writer: Writer,
    usable_bytes: usize,
    /// The byte budget for the fingerprints that [`Self::split`] writes.
    split_bytes_max: usize,
    split_bytes: usize,
    /// The last bound written, where the next range begins. A truncated frame's closing fingerprint
    /// must start exactly here, or differences in between are never found.
    written: Edge,
    expected: ExpectedItems,
}

impl Frame {
    pub(crate) fn memory_bytes(&self) -> usize {
        self.writer.memory_bytes()
    }

    pub(crate) fn new(limit: FrameLimit) -> Self {
        Self {
            writer: Writer::default(),
            usable_bytes: limit.usable_bytes(),
            split_bytes_max: usize::MAX,
            split_bytes: 0,
            written: Edge::START,
            expected: ExpectedItems::default(),
        }
    }

    pub(crate) fn expecting(limit: FrameLimit, expected: &ExpectedItems) -> Self {
        Self { expected: expected.clone(), ..Self::new(limit) }
    }

    /// Recomputes the `written` edge, since the set may have changed during a pause.
    pub(crate) fn resume<S: Set>(&mut self, set: &S) -> Result<(), S::Error> {
        self.written = set.seek(&Edge::START, &self.written.bound)?;
        Ok(())
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        self.writer.finish()
    }

    /// Caps splits at what the peer can follow up on, given that its messages hold `bytes`.
    pub(crate) fn limit_splits(&mut self, bytes: usize) {
        self.split_bytes_max = bytes.max(SPLIT_BYTES_MIN);
    }

    /// The upper bound of the last range that needs a response.
    pub(crate) fn written_bound(&self) -> Bound {
        self.written.bound
    }

    /// Marks the range up to `bound` as reconciled.
    pub(crate) fn skip(&mut self, bound: &Bound) -> bool {
        self.writer.push(bound, &Body::Skip);
        true
    }

    /// Refines a range whose fingerprints differ: writes its ids if there are few, or else the
    /// fingerprints of its subranges. If that doesn't fit, writes nothing and returns false.
    pub(crate) fn split<S: Set>(
        &mut self,
        set: &S,
        lower: &Edge,
        upper: &Edge,
    ) -> Result<bool, S::Error> {
        let (before, start) = (self.writer.savepoint(), self.writer.len());
        let count = lower.count_to(upper);
        if count <= LIST_ITEMS_MAX {
            self.push_id_list(set, lower, &upper.bound, count)?;
        } else if count <= S::WALK_ITEMS_MAX {
            self.split_by_scan(set, lower, upper)?;
        } else {
            self.split_by_edges(set, lower, upper)?;
        }
        // An id list settles its range, so the peer has nothing to follow up on.
        if count > LIST_ITEMS_MAX {
            self.split_bytes += self.writer.len() - start;
        }
        if self.writer.len() > self.usable_bytes || self.split_bytes > self.split_bytes_max {
            self.writer.roll_back(before);
            return Ok(false);
        }
        self.written = *upper;
        Ok(true)
    }

    /// Lists the ids of a range, or as many of them as the frame has room for.
    pub(crate) fn push_truncated_id_list<S: Set>(
        &mut self,
        set: &S,
        lower: &Edge,
        upper: &Edge,
    ) -> Result<bool, S::Error> {
        let count = lower.count_to(upper);
        let capacity = self.usable_bytes.saturating_sub(self.writer.len()) / 32 + 1;
        if count <= capacity {
            self.push_id_list(set, lower, &upper.bound, count)?;
            self.written = *upper;
        } else {
            let mut items: Vec<SetItem> = Vec::with_capacity(capacity + 1);
            set.for_each(lower, capacity + 1, &mut |item| items.push(*item))?;
            let next = items.pop().expect("`for_each` visits all requested items");
            let bound = Bound::at_item(&next);
            self.writer.start_ids(&bound, capacity);
            items.iter().for_each(|item| self.writer.push_id(&item.id));
            let sum = items.iter().fold(lower.sum, |sum, item| sum.with(&item.id));
            self.written = Edge { bound, index: lower.index + capacity, sum };
        }
        Ok(self.writer.len() <= self.usable_bytes)
    }

    fn push_id_list<S: Set>(
        &mut self,
        set: &S,
        lower: &Edge,
        bound: &Bound,
        count: usize,
    ) -> Result<(), S::Error> {
        self.writer.start_ids(bound, count);
        match count {
            0 => Ok(()),
            _ => set.for_each(lower, count, &mut |item| self.writer.push_id(&item.id)),
        }
    }

    fn split_by_edges<S: Set>(
        &mut self,
        set: &S,
        lower: &Edge,
        upper: &Edge,
    ) -> Result<(), S::Error> {
        // Under half a bucket, so that no bucket is empty even if both of its edges shift inwards.
        let slack = (lower.count_to(upper) / BUCKETS - 1) / 2;
        let mut last = *lower;
        for at in bucket_ends(lower, upper) {
            let is_last = at == upper.index;
            let edge = if is_last { *upper } else { set.edge_near(at, slack)? };
            debug_assert!(last.index < edge.index && edge.index.abs_diff(at) <= slack || is_last);
            self.push_fingerprint(&last, &edge);
            last = edge;
        }
        Ok(())
    }

    fn split_by_scan<S: Set>(
        &mut self,
        set: &S,
        lower: &Edge,
        upper: &Edge,
    ) -> Result<(), S::Error> {
        let mut ends = bucket_ends(lower, upper);
        let mut end = ends.next().expect("there are 16 buckets");
        let (mut start, mut last) = (*lower, None);
        let (mut at, mut sum) = (lower.index, lower.sum);
        set.for_each(lower, lower.count_to(upper), &mut |item| {
            if let Some(last) = &last
                && at == end
            {
                let edge = Edge { bound: Bound::between(last, item), index: at, sum };
                self.push_fingerprint(&start, &edge);
                start = edge;
                end = ends.next().expect("the last bucket ends with the range");
            }
            sum = sum.with(&item.id);
            last = Some(*item);
            at += 1;
        })?;
        self.push_fingerprint(&start, &Edge { sum, ..*upper });
        Ok(())
    }

    fn push_fingerprint(&mut self, lower: &Edge, upper: &Edge) {
        self.writer.push(&upper.bound, &Body::Fingerprint(self.expected.fingerprint(lower, upper)));
    }

    /// Ends a full frame with one fingerprint for everything above the last bound that was written.
    pub(crate) fn close<S: Set>(&mut self, set: &S) -> Result<(), S::Error> {
        self.writer.drop_skip();
        if self.written.bound.is_infinity() {
            return Ok(());
        }
        let end = set.seek(&self.written, &Bound::INFINITY)?;
        let body = match self.written.count_to(&end) {
            // Send an empty id list rather than the empty set's fingerprint, which could falsely
            // match at a buggy peer that starts the range elsewhere.
            0 => Body::Ids(&[]),
            _ => Body::Fingerprint(self.expected.fingerprint(&self.written, &end)),
        };
        self.writer.push(&end.bound, &body);
        self.written = end;
        Ok(())
    }
}

/// The end indexes of a range's 16 buckets. Any remainder is spread over the first buckets.
fn bucket_ends(lower: &Edge, upper: &Edge) -> impl Iterator<Item = usize> + use<> {
    let (start, count) = (lower.index, lower.count_to(upper));
    let (size, larger) = (count / BUCKETS, count % BUCKETS);
    (1..=BUCKETS).map(move |bucket| start + bucket * size + bucket.min(larger))
}
