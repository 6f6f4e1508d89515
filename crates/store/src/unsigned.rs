//! Whether a store has events without a signature, which only applications store.
//!
//! A [remote viewer](zeolite_proto::Viewer::remote) must not learn of them. Counts and sums are made
//! without reading events, so such a viewer gets those only from a store that has none.

use std::sync::atomic::{AtomicU64, Ordering};

use heed::RwTxn;
use zeolite_proto::Seq;

use crate::error::ReadError;
use crate::tables::Tables;
use crate::tables::env::{Env, file_bytes};
use crate::tables::map::Map;
use crate::tables::meta::{self, LAST_SEQ};
use crate::tables::tree::TreeTxn;

/// The entry of `meta` with a seq, 8 bytes, up to which all events are signed. Earlier releases do not
/// advance it, so opening reads what they have added.
const SIGNED_THROUGH: &str = "signed_through";

/// The largest store of a relay that is read whole for lack of that entry: seconds on a cold disk.
const RELAY_STORE_READ_BYTES_MAX: usize = 256 << 20;

const ALL_SIGNED: u64 = u64::MAX;

/// All events up to this seq are signed. The default, 0, promises nothing.
#[derive(Default)]
pub(crate) struct SignedThrough(AtomicU64);

impl SignedThrough {
    /// Call this before the store's list of private kinds is replaced: applications leave it empty.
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
                read_on(tables, &txn, Seq(known)).unwrap_or(known)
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

    /// `last_seq` is that of the commit.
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

/// Reads the log after this seq up to its first unsigned event, and returns the seq before that one.
fn read_on(tables: &Tables, txn: &TreeTxn<'_>, after: Seq) -> Result<u64, ReadError> {
    for entry in txn.log_after(after)? {
        let (key, value) = entry?;
        let seq = tables.log.seq_of(key)?;
        if tables.read_event(seq, value).is_ok_and(|stored| !stored.event.has_signature()) {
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
        // An earlier release leaves the entry missing, or as it found it.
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
