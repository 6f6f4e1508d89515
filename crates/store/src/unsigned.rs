//! Tracks whether the store holds unsigned events, which only embedding applications insert.
//! [Unpublished](zeolite_proto::EventRef::is_unpublished) events count as unsigned here.
//!
//! They must be hidden from a [remote viewer](zeolite_proto::Viewer::remote). Index-only counts and
//! NIP-77 accumulators cannot exclude them, so such viewers only use those if there are none.

use std::sync::atomic::{AtomicU64, Ordering};

use heed::RwTxn;
use zeolite_proto::Seq;

use crate::error::ReadError;
use crate::tables::Tables;
use crate::tables::env::{Env, file_bytes};
use crate::tables::map::Map;
use crate::tables::meta::{self, LAST_SEQ};
use crate::tables::tree::TreeTxn;

/// The `meta` key for the seq (8 bytes) up to which all events are signed. Older releases don't
/// advance it, so opening the store scans any events that they added.
const SIGNED_THROUGH: &str = "signed_through";

/// Larger relay stores without a marker are assumed to be signed. A cold scan takes seconds.
const RELAY_STORE_READ_BYTES_MAX: usize = 256 << 20;

const ALL_SIGNED: u64 = u64::MAX;

/// The seq up to which all events are known to be signed. Defaults to 0.
#[derive(Default)]
pub(crate) struct SignedThrough(AtomicU64);

impl SignedThrough {
    /// Call this before updating the stored private kinds: a non-empty list identifies a relay.
    pub(crate) fn load(env: &Env, tables: &Tables, map: &Map) -> Result<Self, ReadError> {
        let txn = TreeTxn::begin(env, tables, map)?;
        let read = |name| meta::entry(*tables.meta, &txn, name).ok().map(u64::from_be_bytes);
        let is_large_relay = file_bytes(env) > RELAY_STORE_READ_BYTES_MAX
            && meta::private_kinds(tables, &txn).is_ok_and(|kinds| !kinds.is_empty());
        let through = match read(SIGNED_THROUGH) {
            None if is_large_relay => ALL_SIGNED,
            known if known == read(LAST_SEQ) => ALL_SIGNED,
            // A corrupt log must not keep the store from opening.
            known => {
                let known = known.unwrap_or(0);
                find_unsigned(tables, &txn, Seq(known)).unwrap_or(known)
            }
        };
        Ok(Self(through.into()))
    }

    pub(crate) fn may_have_unsigned(&self) -> bool {
        self.0.load(Ordering::Acquire) != ALL_SIGNED
    }

    /// Call this before an unsigned event after `last_seq` becomes visible.
    pub(crate) fn stop_at(&self, last_seq: Seq) {
        self.0.fetch_min(last_seq.0, Ordering::AcqRel);
    }

    /// Persists the marker as part of a commit whose highest seq is `last_seq`.
    pub(crate) fn write(
        &self,
        tables: &Tables,
        txn: &mut RwTxn<'_>,
        last_seq: Seq,
    ) -> Result<(), heed::Error> {
        let through = Seq(self.0.load(Ordering::Acquire)).min(last_seq);
        meta::put_seq(tables, txn, SIGNED_THROUGH, through)
    }
}

/// Scans the log above `after`. Returns the seq before the first unsigned event, or [`ALL_SIGNED`].
fn find_unsigned(tables: &Tables, txn: &TreeTxn<'_>, after: Seq) -> Result<u64, ReadError> {
    for entry in txn.log_after(after)? {
        let (key, value) = entry?;
        let seq = tables.log.seq_of(key)?;
        if tables.read_event(seq, value).is_ok_and(|stored| stored.event.is_restricted()) {
            return Ok(seq.0.saturating_sub(1));
        }
    }
    Ok(ALL_SIGNED)
}

#[cfg(test)]
mod tests {
    use zeolite_proto::{EventParser, Timestamp, Verified};
    use zeolite_testkit::Factory;

    use super::*;
    use crate::{Options, Writer, open};

    #[test]
    fn unsigned_events_are_found_also_if_an_earlier_release_stored_them() {
        // An older release neither creates nor advances the marker.
        for (left, is_signed) in [(None, true), (None, false), (Some(1), true), (Some(1), false)] {
            let dir = tempfile::tempdir().unwrap();
            let (store, admitter, committer) = open(dir.path(), Options::default()).unwrap();
            let mut writer = Writer::new(admitter, committer);
            for at in 1..=3 {
                let mut event = Factory::unsigned(1).note(0, at, "");
                if at == 2 && !is_signed {
                    event["sig"] = "00".repeat(64).into();
                }
                let event = EventParser::new().parse(&event.to_string()).unwrap();
                writer.insert(vec![Verified::trusted(event)], Timestamp(at)).unwrap();
            }
            let (env, tables) = (&store.0.env, &store.0.tables);
            let has_unsigned =
                || SignedThrough::load(env, tables, &Map::default()).unwrap().may_have_unsigned();
            assert_eq!(store.0.signed_through.may_have_unsigned(), !is_signed);
            assert_eq!(has_unsigned(), !is_signed);

            let mut txn = env.write_txn().unwrap();
            tables.meta.delete(&mut txn, SIGNED_THROUGH.as_bytes()).unwrap();
            if let Some(seq) = left {
                meta::put_seq(tables, &mut txn, SIGNED_THROUGH, Seq(seq)).unwrap();
            }
            txn.commit().unwrap();
            assert_eq!(has_unsigned(), !is_signed, "{left:?}");
        }
    }
}
