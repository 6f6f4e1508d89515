//! `--restore --dry-run`. What a restore sends depends on the deletions and newer versions that it
//! collects first. So the dry run collects too, into a temporary copy of the people's events.

use std::collections::HashMap;
use std::fs::{self, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;

use anyhow::Context;
use tempfile::TempDir;
use zeolite_mirror::{Collection, Inboxes, PUBLIC_IDS_FILE, Settings};
use zeolite_proto::{Event, EventId, Filter, PubKey, Verified};
use zeolite_relay::cli::{clock, data_dir};
use zeolite_relay::config::Config;
use zeolite_relay::mirrors::MirroredStore;
use zeolite_relay::server::{Core, Role};
use zeolite_store::{Scan, SliceBudget, Store, VersionKeeper, Writer};

use crate::commands::terminal;

/// Number of events copied per commit.
const BATCH_EVENTS: usize = 4096;

/// Length of the content preview printed for each event.
const CONTENT_CHARS_MAX: usize = 60;

/// Turns off follows, inboxes and context for a restoring mirror, as they are never restored.
pub(super) fn limit_to_restored_events(mirror: Settings) -> Settings {
    if mirror.restore {
        Settings { follows: false, inboxes: Inboxes::None, context: false, ..mirror }
    } else {
        mirror
    }
}

/// A store that is removed when this is dropped.
pub(super) struct TemporaryCopy {
    core: Core,
    _dir: TempDir,
}

impl TemporaryCopy {
    /// Creates the store, and copies the restored people's events from `original`, if any.
    pub(super) fn new(
        original: Option<&Store>,
        config: &Config,
        mirrors: &[Settings],
    ) -> anyhow::Result<Self> {
        let private = Permissions::from_mode(0o700);
        let dir =
            tempfile::Builder::new().prefix("zeolite-dry-run-").permissions(private).tempdir();
        let dir = dir.context("set TMPDIR to a writable directory")?;
        // Omit the write policy: it depends on members and lists that only the full store has.
        let mut config = Config {
            db: dir.path().join("store"),
            relay: config.relay.clone(),
            limits: config.limits.clone(),
            auth: config.auth.clone(),
            ..Config::default()
        };
        config.auth.members_only = false;
        if let Some(original) = original {
            let restoring = mirrors.iter().filter(|mirror| mirror.restore);
            let people: Vec<PubKey> =
                restoring.flat_map(|mirror| &mirror.people).copied().collect();
            copy_events(original, &people, &config)?;
            match fs::copy(original.dir().join(PUBLIC_IDS_FILE), config.db.join(PUBLIC_IDS_FILE)) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                copied => _ = copied.with_context(|| format!("copy {PUBLIC_IDS_FILE}"))?,
            }
        }
        Ok(Self { core: Core::start(&config, Role::Mirror)?, _dir: dir })
    }

    pub(super) fn store_for(&self, mirror: &Settings) -> MirroredStore {
        MirroredStore::new(&self.core, mirror)
    }

    /// Prints a line for each event that would go to a relay, and for each that is held back.
    pub(super) fn print_plan(&self, collection: &Collection) -> anyhow::Result<()> {
        for upstream in &collection.upstreams {
            self.print_events(&upstream.url, &upstream.would_send)?;
        }
        self.print_events("held-back", &collection.held_back_ids)
    }

    fn print_events(&self, place: &str, ids: &[EventId]) -> anyhow::Result<()> {
        let snapshot = self.core.store().snapshot()?;
        let mut events = Vec::new();
        for id in ids {
            events.extend(snapshot.verified_by_id(id)?.map(Event::from_stored));
        }
        drop(snapshot);
        events.sort_by_key(Event::created_at);
        events.iter().try_for_each(|event| terminal::print(format!("{place} {}", describe(event))))
    }
}

fn copy_events(original: &Store, people: &[PubKey], config: &Config) -> anyhow::Result<()> {
    let (copy, admitter, committer) = data_dir::open(&config.db, data_dir::store_options(config))?;
    let mut writer = Writer::new(admitter, committer);
    let mut scan = Scan::of_everything(original, &[Filter::new().authors(people)]);
    let mut newest = HashMap::new();
    let mut batch = Vec::new();
    let mut written = Ok(Vec::new());
    scan.slice(clock::now(), SliceBudget::UNLIMITED, &mut |_, event| {
        newest.extend(event.address().map(|address| (address, event.created_at())));
        batch.push(Verified::trusted(Event::from_stored(event)));
        if batch.len() == BATCH_EVENTS {
            written = writer.insert(std::mem::take(&mut batch), clock::now());
        }
        written.is_ok()
    })?;
    written?;
    writer.insert(batch, clock::now())?;
    // Copy archived versions to detect shrunk lists, but skip any that would become current again.
    let _keeper = VersionKeeper::new(&copy, people);
    for person in people {
        let mut versions = Vec::new();
        original.replaced_versions(person, &mut |_| true, &mut |version| {
            let stored = version.address().and_then(|address| newest.get(&address));
            if stored.is_some_and(|created_at| *created_at > version.created_at()) {
                versions.push(Verified::trusted(Event::from_stored(version)));
            }
        })?;
        writer.insert(versions, clock::now())?;
    }
    Ok(())
}

fn describe(event: &Event) -> String {
    let seconds = i64::try_from(event.created_at().0).ok();
    let time = seconds.and_then(|seconds| jiff::Timestamp::from_second(seconds).ok());
    let time = time.map_or_else(|| event.created_at().0.to_string(), |time| time.to_string());
    let beginning: String = event.content().chars().take(CONTENT_CHARS_MAX).collect();
    format!("{} {time} kind {} {beginning:?}", event.id(), event.kind().0)
}
