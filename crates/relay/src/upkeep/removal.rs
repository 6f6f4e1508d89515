//! Removes what administrators ban or delete from the store and its archive.

use std::sync::Arc;

use crossbeam_channel::{Receiver, Sender, unbounded};
use tokio_util::sync::CancellationToken;
use zeolite_proto::{EventId, Filter, PubKey, Seq, Timestamp};
use zeolite_store::{ArchivePart, Scan, ScanState, SliceBudget, Store};

use crate::data_dir::policy::PolicyState;
use crate::ingest::AdmitterIn;
use crate::limits::PURGE_SLICE_EVENTS;

/// Sends bans to one thread for all: there may be millions of events, and thousands of bans in a
/// row.
#[derive(Clone)]
pub(crate) struct Remover {
    bans: Sender<ArchivePart>,
    removal: Arc<Removal>,
}

impl Remover {
    /// Also returns the inbox for [`Removal::run`].
    pub(crate) fn new(removal: Arc<Removal>) -> (Self, Receiver<ArchivePart>) {
        let (bans, inbox) = unbounded();
        (Self { bans, removal }, inbox)
    }

    /// Removes the events of a ban in the background, unless it is lifted by then. Events that are
    /// on their way are refused at admission.
    pub(crate) fn remove_banned(&self, ban: ArchivePart) {
        let _stopping = self.bans.send(ban);
    }

    /// Returns when these events are gone from the disk.
    pub(crate) fn remove_now(
        &self,
        seqs: Vec<Seq>,
        archived: Vec<ArchivePart>,
    ) -> anyhow::Result<()> {
        self.removal.retire(seqs)?;
        self.removal.wipe_archive(archived)
    }
}

/// Bans whose events are removed at once.
const BANS_AT_ONCE: usize = 1_000;

pub(crate) struct Removal {
    pub(crate) store: Store,
    pub(crate) admitter: Sender<AdmitterIn>,
    pub(crate) policy: Arc<PolicyState>,
    pub(crate) stopping: CancellationToken,
}

impl Removal {
    /// Runs until every [`Remover`] is gone.
    pub(crate) fn run(&self, inbox: &Receiver<ArchivePart>) {
        while let Ok(first) = inbox.recv() {
            let bans: Vec<_> =
                std::iter::once(first).chain(inbox.try_iter()).take(BANS_AT_ONCE).collect();
            if let Err(error) = self.remove(bans) {
                if self.stopping.is_cancelled() {
                    return;
                }
                tracing::error!("banned events were not all removed: {error:#}");
            }
        }
    }

    fn remove(&self, mut bans: Vec<ArchivePart>) -> anyhow::Result<()> {
        let moderation = Arc::clone(&self.policy.current().moderation);
        bans.retain(|ban| match ban {
            ArchivePart::Event(id) => moderation.banned_events.contains_key(id),
            ArchivePart::Author(key) => moderation.banned_pubkeys.contains_key(key),
        });
        let mut events = Vec::new();
        for ban in &bans {
            match ban {
                ArchivePart::Event(id) => events.extend(self.find(id)?),
                ArchivePart::Author(author) => self.author(*author)?,
            }
        }
        self.retire(events)?;
        // After the removals: what was replaced or deleted until then is in the archive by now.
        self.wipe_archive(bans)
    }

    fn find(&self, id: &EventId) -> anyhow::Result<Option<Seq>> {
        Ok(self.store.snapshot()?.by_id(id)?.map(|(seq, _)| seq))
    }

    fn author(&self, author: PubKey) -> anyhow::Result<()> {
        let filter = Filter { authors: Some([author].into()), ..Filter::default() };
        let mut scan = Scan::of_everything(&self.store, &[filter]);
        let budget = SliceBudget { events_max: PURGE_SLICE_EVENTS, ..SliceBudget::UNLIMITED };
        loop {
            let mut found = Vec::new();
            // At the time 0 nothing has expired.
            let state = scan.slice(Timestamp(0), budget, &mut |seq, _| {
                found.push(seq);
                true
            })?;
            self.retire(found)?;
            if matches!(state, ScanState::Done { .. }) {
                return Ok(());
            }
        }
    }

    fn retire(&self, seqs: Vec<Seq>) -> anyhow::Result<()> {
        if seqs.is_empty() {
            return Ok(());
        }
        self.wait_for(|done| AdmitterIn::Remove { seqs, done })
    }

    fn wipe_archive(&self, parts: Vec<ArchivePart>) -> anyhow::Result<()> {
        if parts.is_empty() {
            return Ok(());
        }
        self.wait_for(|done| AdmitterIn::WipeArchive { parts, done })
    }

    /// One message at a time, so that events of clients are admitted in between.
    fn wait_for(&self, message: impl FnOnce(Sender<()>) -> AdmitterIn) -> anyhow::Result<()> {
        anyhow::ensure!(!self.stopping.is_cancelled(), "the relay stops");
        AdmitterIn::send_and_wait(&self.admitter, message)
    }
}
