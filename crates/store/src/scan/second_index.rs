//! Rules out entries by a second index, so that their events need not be read.
//!
//! "Notes of this author that mention that key" may be one in forty of either index. Entries lie side by
//! side, and each event is on another page.

use zeolite_proto::Seq;

use super::entry::Entry;
use crate::error::ReadError;
use crate::limits::{SECOND_INDEX_BITS, SECOND_INDEX_FACTOR};
use crate::snapshot::Snapshot;
use crate::tables::keys::Prefix;

/// Removes nearly all entries whose events are in none of the groups. `entries` are in answer order.
/// Does nothing where the groups are too dense to be worth reading.
pub(super) fn retain_common(
    entries: &mut Vec<Entry>,
    groups: &[Prefix],
    snapshot: &Snapshot<'_>,
) -> Result<(), ReadError> {
    let Some((newest, oldest)) = entries.first().zip(entries.last()) else { return Ok(()) };
    let mut keys_left = 2 * SECOND_INDEX_FACTOR as usize * entries.len();
    let mut seqs = [0_u8; SECOND_INDEX_BITS / 8];
    let position = |seq: Seq| (seq.0 as usize % SECOND_INDEX_BITS / 8, 1 << (seq.0 % 8));
    for &prefix in groups {
        let range = oldest.end_of_group().key(prefix)..newest.start_of_group().key(prefix);
        let insert = |seq| {
            let (byte, bit) = position(seq);
            seqs[byte] |= bit;
        };
        if !snapshot.backward(range)?.for_each_seq(&mut keys_left, insert)? {
            return Ok(());
        }
    }
    entries.retain(|entry| {
        let (byte, bit) = position(entry.seq());
        seqs[byte] & bit != 0
    });
    Ok(())
}
