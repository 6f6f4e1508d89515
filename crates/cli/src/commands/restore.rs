//! `restore`: replaces the store with one that has the backup's contents as well as its own.
//!
//! If the backup was made from this store, the store is the base: it is rebuilt as by `repair`, and
//! the backup's events are added. Its events keep their `Seq`, so consumers and eviction still know
//! when each one arrived. Otherwise a copy of the backup is the base, and the store is added to it.

mod events;
mod relation;
mod source;
mod summary;

use std::path::Path;

use anyhow::{Context, ensure};
use bytesize::ByteSize;
use zeolite_proto::Seq;
use zeolite_relay::cli::data_dir;
use zeolite_relay::cli::data_dir::{FilesCopy, store_options};
use zeolite_relay::cli::restore::{LABEL_FILE, Relation, StateFiles};
use zeolite_relay::cli::retention::settle_arrivals;
use zeolite_relay::config::Config;
use zeolite_store::{DATA_FILE, Durability, Options, RepairSource, Store, Swap, Writer};

use self::source::Backup;
use self::summary::{Base, Summary};
use super::{Exit, disk, eviction_notice, in_place, in_use, repair, terminal};
use crate::args::RestoreArgs;

/// The disk space that even the smallest store keeps in reserve.
const RESERVE_BYTES_MIN: u64 = 2 << 20;

const UNCHANGED: &str = "the restore failed, and nothing was changed";

const UNREADABLE_WARNING: &str = "the store was corrupt, and some events that arrived after the \
    backup may be lost. Events that their authors deleted since may be back";

pub(crate) fn run(args: &RestoreArgs, config: &Config) -> anyhow::Result<Exit> {
    // Report a running relay before the long verification.
    let current = has_data_file(&config.db).then(|| RepairSource::open(&config.db)).transpose();
    drop(current.map_err(|error| in_use(repair::explain_error(error), in_place::IN_USE_ADVICE))?);
    in_place::ensure_no_foreign_tables(config)?;
    in_place::ensure_no_mount_points(&config.db, FilesCopy::entries_of_store())?;
    let backup = Backup::open(&args.backup, config)?;
    check_is_data_dir(&config.db, &backup.copy.path)?;
    let swap = in_place::begin(config)?;
    let summary = build(&backup, &swap, args, config)
        .and_then(|summary| in_place::verify(&swap).map(|()| summary))
        .map_err(|error| {
            let bytes = backup.data_file.metadata().map_or(0, |file| file.len());
            repair::explain_disk_full(
                error,
                &config.db,
                bytes + repair::data_file_bytes(config) + RESERVE_BYTES_MIN,
            )
            .context(UNCHANGED)
        })?;
    let (from, db) = (backup.copy.path.display(), config.db.display());
    summary.print();
    if args.dry_run {
        terminal::say(format_args!("This was a dry run, so {db} has not changed."));
    } else {
        let obsolete = [&FilesCopy::entries_of_store()[..], &[LABEL_FILE]].concat();
        zeolite_relay::cli::forwarding::forget(&config.db);
        in_place::commit(swap, "restore", &obsolete, config)?;
        terminal::say(format_args!("Restored {from} into {db}."));
    }
    Ok(if summary.warnings.is_empty() { Exit::Done } else { Exit::Findings })
}

fn has_data_file(db: &Path) -> bool {
    db.join(DATA_FILE).metadata().is_ok_and(|file| file.len() > 0)
}

/// Fails if `db` has files but has never held a store, since it is then probably a mistake.
fn check_is_data_dir(db: &Path, backup: &Path) -> anyhow::Result<()> {
    let signs = [DATA_FILE, "lock.mdb", "zeolite.lock"];
    if signs.iter().any(|name| db.join(name).exists())
        || data_dir::sign_of_lost_events(db).is_some()
    {
        return Ok(());
    }
    let backup = std::path::absolute(backup)?;
    for entry in std::fs::read_dir(db).into_iter().flatten() {
        let path = std::path::absolute(entry?.path())?;
        let is_config = path.extension().is_some_and(|extension| extension == "toml");
        ensure!(
            is_config || path.ends_with("lost+found") || backup.starts_with(&path),
            "{} is not empty, and holds no store; pass the same --config or --db as the relay, or \
             name a new directory",
            db.display()
        );
    }
    Ok(())
}

/// Builds the restored store in the staging directory.
fn build(
    backup: &Backup,
    swap: &Swap,
    args: &RestoreArgs,
    config: &Config,
) -> anyhow::Result<Summary> {
    let staging = &swap.staging_dir();
    let current = has_data_file(&config.db).then(|| swap.old_store());
    let current = current.transpose().map_err(repair::explain_error)?;
    let current = current.as_ref();
    let copy = &backup.copy;
    let files = StateFiles::stage(&copy.path, copy.age(), backup.urls(), &config.db, staging)?;
    let relation = relation::decide(backup, current, &files, config, args.merge_other_relay)?;
    let last_seq = current.and_then(RepairSource::last_seq).unwrap_or(Seq::ZERO);
    let policy = files.merge(relation, last_seq)?;
    // The other cluster nodes know what has become of the invitations.
    let closed = if config.cluster.is_on() { Vec::new() } else { files.close_invitations()? };

    let base = current.filter(|current| relation == Relation::Same && current.id().is_some());
    check_space(backup, base, staging)?;
    let kept = base.map(|base| repair::recover_events(base, staging, config)).transpose()?;
    match &kept {
        Some(kept) => files.keep_current_positions(kept.same_through)?,
        None => events::copy_data_file(backup, staging).context("cannot copy the backup")?,
    }

    // Nothing uses the store before it is complete and flushed, so commits need no fsync.
    let archive = config.archives(staging);
    let options = Options { durability: Durability::Fast, archive, ..store_options(config) };
    let (store, admitter, committer) = data_dir::open(staging, options)?;
    let mut writer = Writer::new(admitter, committer);
    data_dir::archive_versions(config, &store);
    settle_arrivals(&store);
    let banned = events::remove_banned(&store, &mut writer, &policy.moderation)?;
    let mut merge = |source| events::merge(source, &store, &mut writer, &policy.moderation);
    let base = match kept {
        Some(kept) => Base::Store { kept, from_backup: merge(&backup.store)? },
        None => Base::Backup { from_store: current.map(merge).transpose()? },
    };
    events::finish(writer)?;
    if banned > 0 || current.is_some_and(|current| current.last_seq() != Some(Seq::ZERO)) {
        files.discard_sync_state()?;
    }

    let mut warnings = Vec::from_iter(backup.incompleteness_warning());
    warnings.extend(has_lost_events(&base, backup).then(|| UNREADABLE_WARNING.to_owned()));
    warnings.extend(files.unreadable_files().iter().map(|name| {
        format!(
            "the store's {name} is corrupt, so the backup's is used. Redo any bans and removals \
             that were made since; the relay's log lists them"
        )
    }));
    let refusal = files.restrict(config, &store, &backup.store, current)?;
    warnings.extend(refusal.map(|why| format!("the relay will not start yet: {why}")));
    warnings.extend(eviction_notice::over_limit(config, &store)?);
    warnings.extend(low_space_warning(&store));
    let mut notes = vec![backup.describe_age()];
    notes.extend(summary::describe_members(&policy.moderation, files.moderation_in_backup()));
    notes.extend(relation::describe(relation, current, &files, config));
    notes.extend(summary::describe_closed_invitations(&closed));
    Ok(Summary {
        backup_events: backup.store.events().unwrap_or_default(),
        base,
        banned,
        restored_events: store.stats()?.events,
        notes,
        warnings,
    })
}

/// Fails early if even the smallest possible result will not fit.
fn check_space(backup: &Backup, base: Option<&RepairSource>, staging: &Path) -> anyhow::Result<()> {
    let needed = match base {
        Some(base) => base.log_bytes().max(backup.store.log_bytes()).unwrap_or_default(),
        None => backup.data_file.metadata()?.len(),
    };
    // Some network file systems always report 0. If it really is 0, the first write fails.
    let free = disk::free_bytes(staging).unwrap_or_default();
    ensure!(
        free == 0 || free >= needed,
        "the disk is too full: the restored store needs at least {} next to the old one, and {} \
         are free; free up disk space and run the command again",
        ByteSize(needed),
        ByteSize(free)
    );
    Ok(())
}

/// Whether the current store had unreadable events that the backup may lack.
fn has_lost_events(base: &Base, backup: &Backup) -> bool {
    match base {
        Base::Store { kept, .. } => {
            let has_lost_newer = kept.events.lost != Some(0)
                && (kept.events.lost.is_none()
                    || Some(kept.lost_through) > backup.store.last_seq());
            has_lost_newer || kept.tombstones.lost != Some(0)
        }
        Base::Backup { from_store } => from_store.is_some_and(|merged| !merged.is_complete),
    }
}

fn low_space_warning(store: &Store) -> Option<String> {
    (store.room_bytes() < store.reserve_bytes()).then(|| {
        "the disk is nearly full, so the relay would evict or reject events. Free up disk space \
         before you start it, for example by removing the old store"
            .to_owned()
    })
}
