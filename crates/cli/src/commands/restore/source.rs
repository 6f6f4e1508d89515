//! Finds, opens and verifies the backup to restore. Nothing here modifies it.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use indicatif::HumanDuration;
use jiff::Timestamp;
use zeolite_relay::cli::data_dir::is_unfinished_copy;
use zeolite_relay::cli::identity::at_named_path;
use zeolite_relay::cli::permissions;
use zeolite_relay::cli::restore::{LABEL_BYTES_MAX, LABEL_FILE, Lineage, is_unused};
use zeolite_relay::config::Config;
use zeolite_store::{DATA_FILE, RepairSource};

use crate::commands::backup::catalog::{self, Copy};
use crate::commands::backup::label::{self, printable};
use crate::commands::repair::explain_error;
use crate::commands::{check, in_use, terminal};

/// How many of an incomplete copy's missing files an error names.
const NAMED_FILES_MAX: usize = 8;

/// An intact backup. No relay can start on it while this exists.
pub(super) struct Backup {
    pub(super) copy: Copy,
    pub(super) store: RepairSource,
    pub(super) data_file: File,
    /// Whether it has no list of its files, and lacks one that its data file implies.
    seems_incomplete: bool,
}

impl Backup {
    /// `named` is a backup, or a directory of backups.
    pub(super) fn open(named: &Path, config: &Config) -> anyhow::Result<Self> {
        let path = at_named_path(named, || find(named))?;
        at_named_path(&path, || Self::open_copy(&path, config))
    }

    fn open_copy(path: &Path, config: &Config) -> anyhow::Result<Self> {
        let name = path.display();
        let db = crate::commands::repair::resolve_symlinks(&config.db)?;
        ensure!(
            !db.starts_with(path.canonicalize()?),
            "{name} is or contains the store to restore into; name a backup, and pass the same \
             --config or --db as the relay"
        );
        let copy = Copy::read(path);
        ensure_complete(&copy)?;
        let advice =
            "name a backup rather than a running relay's store, or use `backup` to make one";
        let store = RepairSource::open(path).map_err(|error| in_use(explain_error(error), advice));
        let store = store.with_context(|| format!("cannot read the backup {name}"))?;
        terminal::say(format_args!("verifying {name}"));
        let problem = check::first_problem(|watch| store.check(watch));
        if let Some(problem) = problem.with_context(|| format!("cannot read the backup {name}"))? {
            bail!(
                "the backup {name} is corrupt: {problem}. Name another backup. If there is none, \
                 `zeolite-relay repair OUT --db {name}` recovers what is readable, and you can \
                 restore OUT"
            );
        }
        let data_file = File::open(path.join(DATA_FILE))?;
        let is_listed = copy.label.as_ref().is_some_and(|label| !label.files.is_empty());
        let seems_incomplete =
            !is_listed && store.access_note().is_some() && !path.join("access.json").exists();
        Ok(Self { copy, store, data_file, seems_incomplete })
    }

    /// The URLs of the relay that was backed up. Empty if they are unknown.
    pub(super) fn urls(&self) -> &[String] {
        self.copy.label.as_ref().map_or(&[], |label| &label.urls)
    }

    pub(super) fn describe_age(&self) -> String {
        let Some(made_at) = self.copy.made_at else {
            return format!("The backup's age is unknown, because it has no {LABEL_FILE}.");
        };
        let age = match label::now_ms().checked_sub(made_at) {
            Some(age_ms) => format!("{} ago", HumanDuration(Duration::from_millis(age_ms))),
            None => "which is in the future, so a clock is wrong".to_owned(),
        };
        format!("The backup was made on {}, {age}.", date(made_at))
    }

    pub(super) fn incompleteness_warning(&self) -> Option<String> {
        self.seems_incomplete.then(|| {
            "the backup lacks files that its store had, so members, bans or the relay's key may be \
             missing. If its transfer was cut short, finish that, and restore it again"
                .to_owned()
        })
    }
}

fn ensure_complete(copy: &Copy) -> anyhow::Result<()> {
    let Copy { path, missing, .. } = copy;
    ensure!(
        !label::is_too_large(path),
        "the backup {} has a {LABEL_FILE} that exceeds the limit of {} MiB. Name another backup. If \
         there is none, rename it and remove that file from it",
        path.display(),
        LABEL_BYTES_MAX >> 20
    );
    let named = printable(&missing[..missing.len().min(NAMED_FILES_MAX)].join(", "));
    let more = if missing.len() > NAMED_FILES_MAX { " and more" } else { "" };
    ensure!(
        missing.is_empty(),
        "the backup {} is incomplete; missing or cut short: {named}{more}. Transfer it again, or name \
         another backup. If there is none, rename it and remove any {LABEL_FILE} from it to restore what \
         is left",
        path.display()
    );
    Ok(())
}

/// Returns `named` if it is a backup, or else the copy in it that supersedes all others.
fn find(named: &Path) -> anyhow::Result<PathBuf> {
    let name = named.display();
    let entry = named.metadata().with_context(|| format!("cannot read the backup {name}"))?;
    ensure!(
        entry.is_dir(),
        "{name} is a file, and a backup is a directory. Unpack an archive first; to load an export, \
         use `import`"
    );
    ensure_accessible(named)?;
    ensure!(!is_unfinished_copy(named), "{name} is an unfinished copy; name another backup");
    if catalog::is_copy(named) {
        return Ok(named.into());
    }
    let mut copies = catalog::list(named).with_context(|| format!("cannot read {name}"))?;
    copies.iter().try_for_each(|copy| ensure_accessible(&copy.path))?;
    ensure!(
        !copies.is_empty(),
        "{name} is not a backup: it has neither a {DATA_FILE} nor any copies. Name a directory that \
         `backup` wrote to"
    );
    drop_unused_stores(&mut copies);
    // A date in the future is wrong, so it cannot decide between logs of the same length.
    let now = label::now_ms();
    let is_future = |copy: &Copy| copy.made_at > Some(now);
    let is_newer = |copy: &Copy, other: &Copy| {
        let is_doubtful = is_future(copy) && !is_future(other) && copy.last_seq == other.last_seq;
        copy.supersedes(other) && !is_doubtful
    };
    // If any copy supersedes all others, this finds it.
    let newest = copies.iter().reduce(|best, copy| if is_newer(copy, best) { copy } else { best });
    let newest = newest.context("there is no copy")?;
    let lineage = catalog::with_known_ancestors(newest.lineage.clone(), &copies);
    let others = || copies.iter().filter(|other| other.path != newest.path);
    let why = if BTreeSet::from_iter(copies.iter().flat_map(|it| &it.store)).len() > 1 {
        "holds copies of several stores"
    } else if others().all(|it| is_newer(newest, it)) {
        if others().all(|it| it.is_part_of(lineage.as_ref()) || it.last_seq.is_none()) {
            return Ok(newest.path.clone());
        }
        "holds copies of stores that have gone their own ways since a restore"
    } else if copies.last().is_some_and(|latest| !latest.is_whole()) {
        "ends with a copy that is incomplete or corrupt"
    } else {
        "has no copy that is the newest by both its date and its events"
    };
    let lines = String::from_iter(copies.iter().rev().map(describe_copy));
    bail!("{name} {why}, so name the one to restore:{lines}")
}

/// Drops the copies of stores that never held anything, such as the one that a relay creates after its
/// own was lost, unless there are no others.
fn drop_unused_stores(copies: &mut Vec<Copy>) {
    let is_used = |copy: &&Copy| !copy.is_whole() || !is_unused(&copy.path, copy.last_seq);
    if copies.iter().all(|copy| copy.store == copies[0].store) {
        return;
    }
    let used = BTreeSet::from_iter(copies.iter().filter(is_used).map(|copy| copy.store.clone()));
    if !used.is_empty() {
        copies.retain(|copy| used.contains(&copy.store));
    }
}

/// Fails with advice if `dir` or its data file belongs to another user.
fn ensure_accessible(dir: &Path) -> anyhow::Result<()> {
    match File::open(dir.join(DATA_FILE)) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            let error = anyhow::anyhow!("cannot read the backup {}: {error}", dir.display());
            Err(permissions::explain(error, Some(dir)))
        }
        _ => Ok(()),
    }
}

/// One line of the list from which the operator chooses.
fn describe_copy(copy: &Copy) -> String {
    let events = copy.events.map_or("unknown".to_owned(), |events| events.to_string());
    let mut facts = vec![copy.made_at.map_or("no date".to_owned(), date)];
    facts.extend(copy.store.iter().map(|store| format!("store {store:.8}")));
    if let Some(branch) = copy.lineage.as_ref().and_then(Lineage::branch) {
        facts.push(format!("branch {:08x}", branch >> 32));
    }
    facts.extend(copy.label.iter().flat_map(|label| label.urls.first().cloned()));
    facts.extend((!copy.is_whole()).then(|| "incomplete or corrupt".to_owned()));
    let (path, facts) = (printable(&copy.path.to_string_lossy()), printable(&facts.join(", ")));
    format!("\n  {path} (events: {events}) {facts}")
}

pub(super) fn date(unix_ms: u64) -> String {
    let time = Timestamp::from_millisecond(unix_ms.cast_signed()).unwrap_or(Timestamp::MAX);
    time.strftime("%Y-%m-%d at %H:%M UTC").to_string()
}
