//! Removes banned and deleted events from the store and its archive.

pub(crate) mod reposts;

use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, unbounded};
use tokio_util::sync::CancellationToken;
use zeolite_proto::{Address, EventId, EventRef, Filter, PubKey, Seq, Timestamp};
use zeolite_store::{
    ArchivePart, ArchiveWalk, ReadError, Removal, Scan, ScanState, SliceBudget, Store,
};

use self::reposts::RepostSweep;
use crate::data_dir::policy::PolicyState;
use crate::ingest::AdmitterInput;
use crate::limits::PURGE_BATCH_EVENTS;

#[derive(Clone)]
pub(crate) enum Ban {
    Event(EventId),
    Author(PubKey),
    /// Every version of a replaceable or addressable event.
    Address(Address),
}

/// A handle to the single background thread that removes banned events. A ban may cover millions of
/// events, and thousands of bans may arrive in a row.
#[derive(Clone)]
pub(crate) struct Remover {
    bans: Sender<Ban>,
    pub(crate) removal: Arc<RemovalThread>,
}

impl Remover {
    /// Returns the handle, and the receiver to pass to [`RemovalThread::run`].
    pub(crate) fn new(removal: Arc<RemovalThread>) -> (Self, Receiver<Ban>) {
        let (bans, inbox) = unbounded();
        (Self { bans, removal }, inbox)
    }

    /// Removes a ban's events in the background, unless it is lifted first. The admitter rejects
    /// any that are still in flight.
    pub(crate) fn remove_banned(&self, ban: Ban) {
        let _stopping = self.bans.send(ban);
    }

    /// Removes stored and archived events, blocking until that is committed.
    pub(crate) fn remove_now(
        &self,
        seqs: Vec<Seq>,
        archived: Vec<ArchivePart>,
    ) -> anyhow::Result<()> {
        self.removal.remove_events(seqs)?;
        self.removal.wipe_archive(archived)
    }
}

/// Maximum number of bans to process in one batch.
const BAN_BATCH_MAX: usize = 1_000;

/// The delay before retrying a failed removal. It matches the store's retry interval for the disk.
const RETRY_AFTER: Duration = Duration::from_secs(1);

pub(crate) struct RemovalThread {
    pub(crate) store: Store,
    pub(crate) admitter: Sender<AdmitterInput>,
    pub(crate) policy: Arc<PolicyState>,
    pub(crate) stopping: CancellationToken,
}

impl RemovalThread {
    /// Processes bans, retrying on failure, until every [`Remover`] is dropped.
    pub(crate) fn run(&self, inbox: &Receiver<Ban>) {
        let mut bans = Vec::new();
        let mut reposts = RepostSweep::default();
        let mut has_failed = false;
        loop {
            let pause = if reposts.is_due() { Duration::ZERO } else { Duration::MAX };
            match inbox.recv_timeout(if has_failed { RETRY_AFTER } else { pause }) {
                Ok(ban) => bans.push(ban),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            bans.extend(inbox.try_iter());
            // Don't retry while the disk is failing, or each attempt would log the error again.
            if has_failed && self.store.refuses_because().is_some() && !self.store.is_full() {
                continue;
            }
            let result = self.step(&mut bans, &mut reposts);
            match &result {
                Ok(()) => {}
                Err(_) if self.stopping.is_cancelled() => return,
                Err(_) if has_failed => {}
                Err(error) => tracing::error!("cannot remove all banned events: {error:#}"),
            }
            has_failed = result.is_err();
        }
    }

    /// Applies the pending bans, then one time slice of the repost sweep, so new bans aren't
    /// delayed.
    fn step(&self, bans: &mut Vec<Ban>, reposts: &mut RepostSweep) -> anyhow::Result<()> {
        if !bans.is_empty() {
            bans.chunks(BAN_BATCH_MAX).try_for_each(|part| self.remove(part.to_vec()))?;
            *bans = Vec::new();
            reposts.request();
        }
        anyhow::ensure!(!self.stopping.is_cancelled(), "the relay stops");
        let moderation = Arc::clone(&self.policy.current().moderation);
        let found = reposts.slice(&self.store, |event| moderation.is_repost_of_banned(event));
        let removed = found.map_err(Into::into).and_then(|seqs| self.remove_events(seqs));
        removed.inspect_err(|_| reposts.restart())
    }

    fn remove(&self, mut bans: Vec<Ban>) -> anyhow::Result<()> {
        let moderation = Arc::clone(&self.policy.current().moderation);
        bans.retain(|ban| match ban {
            Ban::Event(id) => moderation.banned_events.contains_key(id),
            Ban::Author(key) => moderation.banned_pubkeys.contains_key(key),
            Ban::Address(address) => moderation.banned_event_addresses.contains_key(address),
        });
        let mut events = Vec::new();
        for ban in &bans {
            match ban {
                Ban::Event(id) => events.extend(self.find(id)?),
                Ban::Author(author) => {
                    self.remove_matching(Filter::new().authors([*author]), |_| true)?
                }
                Ban::Address(address) => {
                    events.extend(stored_at(&self.store, address)?.into_iter().map(|(seq, _)| seq))
                }
            }
        }
        self.remove_events(events)?;
        // Wipe the archive last, to catch events that were archived during the removals.
        let mut archived = Vec::new();
        for ban in bans {
            match ban {
                Ban::Event(id) => archived.push(ArchivePart::Event(id)),
                Ban::Author(key) => archived.push(ArchivePart::Author(key)),
                Ban::Address(address) => archived.extend(archived_at(&self.store, &address)?),
            }
        }
        self.wipe_archive(archived)
    }

    fn find(&self, id: &EventId) -> anyhow::Result<Option<Seq>> {
        Ok(self.store.snapshot()?.by_id(id)?.map(|(seq, _)| seq))
    }

    /// Removes, in batches, the stored matches of `filter` for which `is_wanted` is true.
    pub(crate) fn remove_matching(
        &self,
        filter: Filter,
        is_wanted: impl Fn(EventRef<'_>) -> bool,
    ) -> anyhow::Result<()> {
        let mut scan = Scan::of_everything(&self.store, &[filter]);
        let budget = SliceBudget { events_max: PURGE_BATCH_EVENTS, ..SliceBudget::UNLIMITED };
        loop {
            let mut found = Vec::new();
            // Pass 0 as the current time to include expired events.
            let state = scan.slice(Timestamp(0), budget, &mut |seq, event| {
                found.extend(is_wanted(event).then_some(seq));
                true
            })?;
            self.remove_events(found)?;
            if matches!(state, ScanState::Done { .. }) {
                return Ok(());
            }
        }
    }

    fn remove_events(&self, seqs: Vec<Seq>) -> anyhow::Result<()> {
        if seqs.is_empty() {
            return Ok(());
        }
        self.send_to_admitter(Removal::Events(seqs))
    }

    fn wipe_archive(&self, parts: Vec<ArchivePart>) -> anyhow::Result<()> {
        if parts.is_empty() {
            return Ok(());
        }
        self.send_to_admitter(Removal::Archived(parts))
    }

    /// Sends one request to the admitter and waits, so that client events are admitted in between.
    fn send_to_admitter(&self, removal: Removal) -> anyhow::Result<()> {
        anyhow::ensure!(!self.stopping.is_cancelled(), "the relay stops");
        AdmitterInput::remove_and_wait(&self.admitter, removal)
    }
}

/// The stored version of an address, even if it has expired.
pub(crate) fn stored_at(
    store: &Store,
    address: &Address,
) -> Result<Vec<(Seq, EventId)>, ReadError> {
    let mut found = Vec::new();
    let mut scan = Scan::of_everything(store, &[address.to_filter()]);
    scan.slice(Timestamp(0), SliceBudget::UNLIMITED, &mut |seq, event| {
        // The filter also matches a second `d` tag, which is no part of an event's address.
        found.extend((event.address().as_ref() == Some(address)).then(|| (seq, event.id())));
        true
    })?;
    Ok(found)
}

/// The archived versions of an address.
pub fn archived_at(store: &Store, address: &Address) -> Result<Vec<ArchivePart>, ReadError> {
    let mut found = Vec::new();
    let mut walk = ArchiveWalk::of_authors(store, &address.author, &address.author);
    let mut add = |_, event: EventRef<'_>| {
        if event.address().as_ref() == Some(address) {
            found.push(ArchivePart::Event(event.id()));
        }
        true
    };
    let budget = SliceBudget { events_max: PURGE_BATCH_EVENTS, ..SliceBudget::UNLIMITED };
    while walk.slice(budget, &mut add)? {}
    Ok(found)
}

#[cfg(test)]
mod tests {
    use zeolite_policy::Rules;
    use zeolite_proto::PubKey;
    use zeolite_store::Options;
    use zeolite_testkit::eventually;

    use super::*;

    #[test]
    fn failed_removal_is_retried() {
        let dir = tempfile::tempdir().unwrap();
        let (store, ..) = zeolite_store::open(dir.path(), Options::default()).unwrap();
        let policy = Arc::new(PolicyState::open(Rules::default(), dir.path()).unwrap());
        let key = PubKey([7; 32]);
        policy.change(|moderation| moderation.banned_pubkeys.insert(key, String::new())).unwrap();
        let (admitter, requests) = unbounded();
        let stopping = CancellationToken::new();
        let removal = Arc::new(RemovalThread { store, admitter, policy, stopping });
        let (remover, inbox) = Remover::new(Arc::clone(&removal));
        let thread = std::thread::spawn(move || removal.run(&inbox));
        remover.remove_banned(Ban::Author(key));
        for attempt in ["the first attempt", "the second attempt"] {
            // Dropping the request without acknowledging it simulates a failure.
            eventually(attempt, || requests.try_recv().is_ok());
        }
        drop((remover, requests));
        thread.join().unwrap();
    }
}
