//! Samples the evictable events, for estimates that must not read the whole store.

use zeolite_proto::{Filter, PubKey, Seq, Timestamp};
use zeolite_store::{ReadError, SliceBudget, event_bytes};

use super::arrivals::ArrivalSource;
use super::history_span::history_start;
use super::ranker::{Ranker, is_replaceable, is_user_data};
use crate::data_dir::watermark_file;
use crate::ingest::recipient;

/// Maximum sample size. A store with more events yields a sample of at least a third of this.
const SAMPLE_EVENTS_MAX: u64 = 4_096;

/// A sampled event, weighted to represent `bytes` of the store.
#[derive(Clone, Copy, Debug)]
pub(super) struct SampledEvent {
    pub(super) seq: Seq,
    pub(super) author: PubKey,
    pub(super) is_message: bool,
    pub(super) created_at: Timestamp,
    pub(super) arrival: Timestamp,
    pub(super) is_gift_wrap: bool,
    pub(super) is_imported: bool,
    /// Set for lists and old user data, which outlive other events of their age.
    pub(super) is_long_lived: bool,
    pub(super) bytes: u64,
}

impl Ranker<'_> {
    /// A sample of the evictable events, in order of arrival.
    pub(super) fn sample(&self) -> Result<Vec<SampledEvent>, ReadError> {
        // Round the stride, so that repeated samples hit the same cached pages. Make it odd, or it
        // could sample only one of two alternating senders.
        let stride =
            self.store.stored_events()?.div_ceil(SAMPLE_EVENTS_MAX).next_power_of_two() | 1;
        let last = self.store.last_seq();
        let mut sample = Vec::new();
        let mut user_data_indexes = Vec::new();
        let mut next = stride;
        while next <= last.0 {
            let mut found = last;
            self.store.read_log(
                Seq(next - 1),
                last,
                SliceBudget::UNLIMITED,
                &mut |seq, event| {
                    found = seq;
                    if seq.0.is_multiple_of(stride) && self.may_evict(event) {
                        let (arrival, source) = self.arrival(seq);
                        if is_user_data(event) {
                            user_data_indexes.push(sample.len());
                        }
                        sample.push(SampledEvent {
                            seq,
                            author: event.pubkey(),
                            is_message: recipient(event).is_some(),
                            created_at: event.created_at(),
                            arrival,
                            is_gift_wrap: event.kind().is_gift_wrap(),
                            is_imported: source == ArrivalSource::Operator,
                            is_long_lived: is_replaceable(event) || is_user_data(event),
                            bytes: event_bytes(event) * stride,
                        });
                    }
                    stride == 1
                },
            )?;
            next = (found.0 + 1).next_multiple_of(stride);
        }
        self.count_user_data_as_traffic(&mut sample, &user_data_indexes)?;
        Ok(sample)
    }

    /// Counts user data as normal traffic, since it may be most of a relay's, unless it has
    /// outlived other events of its age. A few old NIP-51 sets would look like a long history.
    fn count_user_data_as_traffic(
        &self,
        sample: &mut [SampledEvent],
        indexes: &[usize],
    ) -> Result<(), ReadError> {
        if indexes.is_empty() {
            return Ok(());
        }
        let watermark = watermark_file::read(self.store.dir(), self.retention.bytes_max);
        let start = history_start(sample.iter());
        for &index in indexes {
            let event = &mut sample[index];
            event.is_long_lived = match start {
                _ if Some(event.created_at) <= watermark => true,
                // The watermark is cleared when space frees up, so also check for an active author.
                Some(start) if event.created_at < start => {
                    let activity = Filter::new().authors([event.author]).since(start);
                    self.newest_match(activity)?.is_some()
                }
                _ => false,
            };
        }
        Ok(())
    }
}
