//! Counts the followers of each profile, from the follow lists in the store (NIP-02).
//!
//! All lists are recounted periodically. An incremental update would need the previous version of
//! each list, which is already gone. Follow lists are a large part of a store, so a recount that
//! reads from disk is throttled to leave most of the IO to clients.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use foldhash::fast::RandomState;
use procfs_core::FromRead;
use procfs_core::process::Io;
use zeolite_proto::{EventRef, Filter, TagStr, Timestamp};
use zeolite_store::{Scan, ScanState, SliceBudget};

use super::{Result, SearchIndex};
use crate::limits::{
    COMMIT_PERIOD, DISK_READ_DELAY_FACTOR, FOLLOWER_RECOUNT_DELAY_FACTOR, SLICE_EVENTS,
};

pub(super) const FOLLOW_LIST: u16 = 3;

/// The first 8 bytes of a key or id. Forging a given prefix takes about 2^64 attempts.
pub(super) fn key_prefix(key: &[u8; 32]) -> u64 {
    u64::from_be_bytes(*key.first_chunk().expect("32 bytes"))
}

/// The 8-byte prefixes of the keys in a follow list, excluding its author.
pub(super) fn followed_by(list: EventRef<'_>) -> impl Iterator<Item = u64> {
    list.letter_tags().filter_map(move |tag| match tag {
        (b'p', TagStr::Hex(key)) if *key != list.pubkey().0 => Some(key_prefix(key)),
        _ => None,
    })
}

/// Follower counts by key prefix. Only keys with a profile are tracked, so fake keys cost nothing.
#[derive(Default)]
pub(super) struct Followers(HashMap<u64, FollowerCount, RandomState>);

#[derive(Clone, Copy, Default)]
struct FollowerCount {
    followers: u32,
    /// The last list that was counted, so that duplicates within a list count once.
    last_list: u32,
}

impl Followers {
    pub(super) fn of(&self, person: u64) -> u32 {
        self.0.get(&person).map_or(0, |tally| tally.followers)
    }
}

#[derive(Default)]
pub(super) struct FollowerCounter {
    /// The `Seq` and the number of removed events at which the last count began.
    counted_at: (u64, u64),
    not_before: Option<Instant>,
    running: Option<Recount>,
}

struct Recount {
    scan: Scan,
    followers: Followers,
    lists: u32,
    spent: Duration,
}

impl FollowerCounter {
    /// Runs a due recount for up to one commit period. Returns true if it is unfinished.
    pub(super) fn step(
        &mut self,
        index: &SearchIndex,
        store_state: (u64, u64),
        now: Timestamp,
    ) -> Result<bool> {
        let start = Instant::now();
        let is_due = store_state != self.counted_at && self.not_before <= Some(start);
        let mut count = match self.running.take() {
            Some(count) => count,
            None if is_due => {
                self.counted_at = store_state;
                Recount::new(index)
            }
            None => return Ok(false),
        };
        loop {
            let (slice_start, read_before) = (Instant::now(), bytes_read_from_disk());
            let state = count.slice(now)?;
            let slice_time = slice_start.elapsed();
            count.spent += slice_time;
            if state != ScanState::More {
                break;
            }
            if bytes_read_from_disk() > read_before {
                index.sleep_unless_closed(COMMIT_PERIOD.min(slice_time * DISK_READ_DELAY_FACTOR));
            }
            if start.elapsed() >= COMMIT_PERIOD || index.is_closed() {
                // Until the first count completes, publish partial counts from the newest lists.
                if self.not_before.is_none() {
                    count.publish(index);
                }
                self.running = Some(count);
                return Ok(true);
            }
        }
        count.publish(index);
        self.not_before = Some(start + count.spent * FOLLOWER_RECOUNT_DELAY_FACTOR);
        Ok(false)
    }
}

/// This thread's total disk reads, or `None` if the OS doesn't report them.
fn bytes_read_from_disk() -> Option<u64> {
    Some(Io::from_file("/proc/thread-self/io").ok()?.read_bytes)
}

impl Recount {
    fn new(index: &SearchIndex) -> Self {
        let view = index.view();
        let people = view.segments.iter().flat_map(|segment| segment.people.values.iter());
        Self {
            scan: index.public_scan(Filter::new().kinds([FOLLOW_LIST])),
            followers: Followers(people.map(|person| (person, FollowerCount::default())).collect()),
            lists: 0,
            spent: Duration::ZERO,
        }
    }

    fn publish(&self, index: &SearchIndex) {
        let followed = self.followers.0.iter().filter(|(_, tally)| tally.followers > 0);
        let followers = Followers(followed.map(|(person, tally)| (*person, *tally)).collect());
        index.view.lock().followers = Arc::new(followers);
    }

    fn slice(&mut self, now: Timestamp) -> Result<ScanState> {
        let budget = SliceBudget { events_max: SLICE_EVENTS, time_max: Duration::from_millis(10) };
        Ok(self.scan.slice(now, budget, &mut |_, list| {
            self.lists += 1;
            for person in followed_by(list) {
                if let Some(tally) = self.followers.0.get_mut(&person) {
                    tally.followers += u32::from(tally.last_list != self.lists);
                    tally.last_list = self.lists;
                }
            }
            true
        })?)
    }
}
