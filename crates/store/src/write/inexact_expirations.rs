//! Removes the events whose expiration is not in the index, because it has a fraction, for example.
//!
//! The store rejects such events, but earlier releases accepted them. Queries hide them once they
//! have expired. Finding them takes a scan of the log, which runs in the background after every start
//! until none is left.

use std::collections::BTreeSet;

use zeolite_proto::{Outcome, Prefix, Reason, RemovalCause, Seq, Timestamp};

use super::batch_builder::BatchBuilder;
use crate::Inner;
use crate::error::ReadError;
use crate::tables::meta::EXACT_EXPIRATIONS;

pub(super) const MALFORMED_EXPIRATION: Outcome = Outcome::Invalid(Reason::fixed(
    Prefix::Invalid,
    "expiration must be a Unix time in whole seconds",
));

/// The bytes of records that one step reads. New events wait for it, also if the disk is cold.
const SCAN_STEP_BYTES: usize = 512 << 10;

pub(super) struct InexactExpirations {
    /// The scan has read the log up to this seq.
    scanned: Seq,
    /// The last seq that an earlier release may have written.
    end: Seq,
    found: BTreeSet<(Timestamp, Seq)>,
}

impl InexactExpirations {
    pub(super) fn unless_finished(inner: &Inner) -> Option<Self> {
        let txn = inner.env.read_txn().ok()?;
        let marker = inner.tables.meta.get(&txn, EXACT_EXPIRATIONS.as_bytes()).ok()?;
        let end = inner.memtable.load().last_seq;
        marker.is_none().then(|| Self { scanned: Seq::ZERO, end, found: BTreeSet::new() })
    }

    /// Scans a part of the log, and removes up to `max` of the events that have expired at `now`.
    pub(super) fn work(
        &mut self,
        draft: &mut BatchBuilder<'_>,
        now: Timestamp,
        max: usize,
    ) -> Result<(), ReadError> {
        if self.scanned < self.end {
            self.scan(draft)?;
        }
        let snapshot = draft.snapshot;
        let due = self.found.iter().take_while(|(at, _)| *at <= now).take(max);
        for (at, seq) in due.copied().collect::<Vec<_>>() {
            // An event stays listed until it is gone, since its removal may be rolled back.
            match snapshot.get(seq)? {
                Some(_) if draft.is_spent() || draft.removes(seq) => {}
                Some(event) => draft.remove_stored(seq, event, RemovalCause::Expired),
                None => _ = self.found.remove(&(at, seq)),
            }
        }
        Ok(())
    }

    fn scan(&mut self, draft: &BatchBuilder<'_>) -> Result<(), ReadError> {
        let mut bytes = 0;
        for entry in draft.snapshot.committed_log(self.scanned)? {
            let (seq, event) = entry?;
            if event.exact_expiration().is_none() {
                self.found.extend(event.expiration().map(|at| (at, seq)));
            }
            self.scanned = seq;
            bytes += event.record().len();
            if bytes >= SCAN_STEP_BYTES {
                return Ok(());
            }
        }
        self.scanned = self.end;
        Ok(())
    }

    /// Writes the marker if no work is left, and returns whether it did.
    pub(super) fn try_finish(&self, inner: &Inner) -> bool {
        let write_marker = || -> heed::Result<()> {
            let mut txn = inner.env.write_txn()?;
            inner.tables.meta.put(&mut txn, EXACT_EXPIRATIONS.as_bytes(), &[])?;
            txn.commit()
        };
        self.scanned >= self.end
            && self.found.is_empty()
            && inner.memtable.load().uncommitted.is_empty()
            && inner.map.corruption().is_none()
            && !inner.is_full()
            && write_marker().is_ok()
    }
}

#[cfg(test)]
mod tests {
    use zeolite_proto::{EventParser, Verified};
    use zeolite_testkit::Factory;

    use super::*;
    use crate::{Options, Writer, open};

    fn expiring(value: &str) -> zeolite_proto::Event {
        let json = Factory::unsigned(1).draft(0).at(1).tag(&["expiration", value]).json();
        EventParser::new().parse(&json).unwrap()
    }

    #[test]
    fn malformed_expiration_is_rejected_unless_it_names_no_time() {
        let dir = tempfile::tempdir().unwrap();
        let (_store, admitter, committer) = open(dir.path(), Options::default()).unwrap();
        let mut writer = Writer::new(admitter, committer);
        for (values, expected) in [
            (
                &["200.5", "2e3", " 200", "+200", "-1", "0xff", "2030-01-01"][..],
                MALFORMED_EXPIRATION,
            ),
            (&["99.5", "99"], Outcome::Expired),
            (&["200", "0200", "", "never"], Outcome::Stored),
        ] {
            for value in values {
                let events = vec![Verified::trusted(expiring(value))];
                assert_eq!(writer.insert(events, Timestamp(100)).unwrap()[0], expected, "{value}");
            }
        }
    }

    #[test]
    fn event_that_an_earlier_release_stored_is_removed_when_it_expires() {
        let dir = tempfile::tempdir().unwrap();
        let events = ["100.5", "3e2", "-1"].map(expiring);
        {
            let (store, mut admitter, mut committer) =
                open(dir.path(), Options::default()).unwrap();
            let stored = admitter.restore((1..).map(Seq).zip(events.clone()).collect()).unwrap();
            committer.commit(vec![stored.pending]).unwrap();
            committer.flush_all().unwrap();
            let mut txn = store.0.env.write_txn().unwrap();
            store.0.tables.meta.delete(&mut txn, EXACT_EXPIRATIONS.as_bytes()).unwrap();
            txn.commit().unwrap();
        }
        for (now, expected) in
            [(99, [true; 3]), (100, [false, true, true]), (300, [false, false, true])]
        {
            let (store, admitter, committer) = open(dir.path(), Options::default()).unwrap();
            let mut writer = Writer::new(admitter, committer);
            (0..3).for_each(|_| writer.expire(Timestamp(now)).unwrap());
            assert_eq!(events.each_ref().map(|it| store.contains(&it.id()).unwrap()), expected);
            assert_eq!(InexactExpirations::unless_finished(&store.0).is_none(), now == 300);
        }
    }
}
