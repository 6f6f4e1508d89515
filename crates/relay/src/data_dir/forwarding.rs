//! The file with the positions from which `live_only` mirrors resume.
//!
//! A position is created before the relay accepts an event, and dropped with its table. Whoever opens
//! the store for writing first *pauses* all positions at the end of the log, because a relay that was
//! killed could not. [`resume`] skips all that was added since, so an import is never broadcast.

use std::io;
use std::path::Path;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use zeolite_mirror::{Flow, Position, Settings};
use zeolite_proto::Filter;
use zeolite_store::Store;

use super::{read_json, write_json};
use crate::system::clock;

pub(super) const FILE: &str = "forwarding.json";

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Saved {
    links: Vec<Link>,
}

/// One flow between the store and one upstream.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Link {
    #[serde(flatten)]
    key: LinkKey,
    flow: Flow,
    pub(crate) position: Position,
    /// The ranges of the log that other processes wrote, as `(after, through)`.
    pub(crate) skipped: Vec<(u64, u64)>,
    /// The end of the log when the mirror stopped running.
    paused_at: Option<u64>,
}

/// Hashes, because a URL may contain a secret.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct LinkKey {
    upstream: String,
    table: String,
}

impl LinkKey {
    /// `since` and `until` are left out, because relative times change at every start.
    pub(crate) fn new(store: &Store, table: &Settings, url: &str) -> Self {
        let timeless = |it: &Filter| Filter { since: None, until: None, ..it.clone() }.to_string();
        let mut parts: Vec<String> = table.all_filters().iter().map(timeless).collect();
        parts.push(table.sends_private().to_string());
        parts.extend(table.up_plugin.iter().chain(&table.down_plugin).cloned());
        Self { upstream: hash(store, url), table: hash(store, &parts.join(" ")) }
    }

    pub(crate) fn with_url(&self, store: &Store, url: &str) -> Self {
        Self { upstream: hash(store, url), ..self.clone() }
    }

    /// Blocks.
    pub(crate) fn load(&self, store: &Store, flow: Flow) -> Option<Link> {
        let saved: Saved = read_json(store.dir(), FILE).ok()??;
        saved.links.into_iter().find(|link| link.key == *self && link.flow == flow)
    }

    /// Does nothing if the table has been removed. Blocks.
    pub(crate) fn save(&self, store: &Store, flow: Flow, position: Position) {
        update(store.dir(), |links| {
            for link in links.iter_mut().filter(|link| link.key == *self && link.flow == flow) {
                link.position = position;
                link.skipped.retain(|(_, through)| *through > position.seq);
            }
        });
    }
}

/// The store's id is included, so that no position applies to another store's log.
fn hash(store: &Store, text: &str) -> String {
    let digest = Sha256::new_with_prefix(store.id()).chain_update(text).finalize();
    faster_hex::hex_string(&digest[..12])
}

/// Records that events added from now on are not for the mirrors.
pub(crate) fn pause(store: &Store) {
    let end = store.last_seq().0;
    update(store.dir(), |links| {
        for link in links {
            // The log is shorter if its last commits were lost, or the data file was replaced.
            link.position.seq = link.position.seq.min(end);
            link.paused_at = Some(link.paused_at.unwrap_or(end).min(end));
            link.skipped.iter_mut().for_each(|(_, through)| *through = end.min(*through));
        }
    });
}

/// What happens to the positions of tables that are not going to run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum OtherTables {
    /// The positions stay paused for the relay.
    Keep,
    /// The tables have been removed, or edited. An edited table continues from its former position.
    Drop,
}

/// Gives each `live_only` table its positions. A new one starts at the end of the log, and now.
pub fn resume(store: &Store, tables: &[Settings], others: OtherTables) {
    let now = Position { seq: store.last_seq().0, time: clock::now() };
    let mut wanted = Vec::new();
    for table in tables.iter().filter(|table| table.live_only) {
        let flows = [
            table.dir.is_up().then_some(Flow::Upload),
            table.dir.is_down().then_some(Flow::Download),
            (table.dir.is_down() && table.auth_key_file.is_some()).then_some(Flow::PrivateDownload),
        ];
        for url in table.upstreams() {
            let key = LinkKey::new(store, table, url.url());
            wanted.extend(flows.into_iter().flatten().map(|flow| (key.clone(), flow)));
        }
    }
    update(store.dir(), |links| {
        let is_unwanted = |link: &mut Link| !wanted.contains(&(link.key.clone(), link.flow));
        let unwanted: Vec<Link> = links.extract_if(.., is_unwanted).collect();
        for (key, flow) in wanted {
            if links.iter().any(|link| link.key == key && link.flow == flow) {
                continue;
            }
            let former = unwanted.iter().filter(|link| {
                others == OtherTables::Drop
                    && link.key.upstream == key.upstream
                    && link.flow == flow
            });
            links.push(match former.min_by_key(|link| (link.position.seq, link.position.time)) {
                Some(former) => Link { key, ..former.clone() },
                None => Link { key, flow, position: now, skipped: Vec::new(), paused_at: None },
            });
        }
        for link in links.iter_mut() {
            match link.paused_at.take().filter(|_| link.flow == Flow::Upload) {
                Some(after) if after <= link.position.seq => link.position = now,
                Some(after) if after < now.seq => link.skipped.push((after, now.seq)),
                _ => {}
            }
        }
        links.extend(unwanted.into_iter().filter(|_| others == OtherTables::Keep));
    });
}

/// Makes all mirrors start at the end of the log.
pub fn forget(dir: &Path) {
    update(dir, Vec::clear);
}

/// A failure is only logged: a relay with a full disk must still start.
fn update(dir: &Path, change: impl FnOnce(&mut Vec<Link>)) {
    static UPDATING: Mutex<()> = Mutex::new(());
    let _updating = UPDATING.lock();
    let read: io::Result<Option<Saved>> = read_json(dir, FILE);
    let before = read.map(Option::unwrap_or_default).inspect_err(|error| {
        tracing::warn!(%error, "cannot read {FILE}; live-only mirrors skip what they had yet to send or fetch");
    });
    let before = before.ok();
    let mut saved = before.clone().unwrap_or_default();
    change(&mut saved.links);
    if before.as_ref() != Some(&saved)
        && let Err(error) = write_json(dir, FILE, &saved)
    {
        tracing::error!(%error, "cannot save {FILE}; live-only mirrors may repeat or miss events");
    }
}
