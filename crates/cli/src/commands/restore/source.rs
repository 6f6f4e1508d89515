//! Finds, opens and verifies the backup to restore. Nothing here modifies it.

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use zeolite_relay::config::Config;
use zeolite_relay::data_dir::is_unfinished_copy;
use zeolite_relay::system::identity::at_named_path;
use zeolite_store::{DATA_FILE, RepairSource};

use crate::commands::backup::catalog::{self, Copy, Label};
use crate::commands::repair::explain_error;
use crate::commands::{check, in_use, terminal};

type StoreId = [u8; 16];

/// An intact backup. No relay can start on it while this exists.
pub(super) struct Backup {
    pub(super) path: PathBuf,
    pub(super) store: RepairSource,
    pub(super) data_file: File,
    pub(super) label: Option<Label>,
}

impl Backup {
    /// `named` is a backup, or a directory of dated backups.
    pub(super) fn open(
        named: &Path,
        current_id: Option<StoreId>,
        config: &Config,
    ) -> anyhow::Result<Self> {
        let path = at_named_path(named, || find(named, current_id))?;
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
        Ok(Self { path: path.into(), store, data_file, label: catalog::read_label(path) })
    }
}

/// Returns `named` if it is a backup, or else the newest copy in it.
fn find(named: &Path, current_id: Option<StoreId>) -> anyhow::Result<PathBuf> {
    let name = named.display();
    let entry = named.metadata().with_context(|| format!("cannot read the backup {name}"))?;
    ensure!(
        entry.is_dir(),
        "{name} is a file, and a backup is a directory. Unpack an archive first; to load an export, \
         use `import`"
    );
    if named.join(DATA_FILE).exists() {
        return Ok(named.into());
    }
    ensure!(!is_unfinished_copy(named), "{name} is an unfinished copy; name another backup");
    let mut copies = catalog::list(named).with_context(|| format!("cannot read {name}"))?;
    copies.retain(|copy| !is_unfinished_copy(&copy.path));
    let stores = newest_of_each_store(copies);
    let Some((newest, others)) = stores.split_first() else {
        bail!(
            "{name} is not a backup: it has neither a {DATA_FILE} nor dated copies. Name a directory \
             that `backup` wrote to"
        );
    };
    // After a loss, the newest copy may be of the empty store that took the real one's place.
    let is_largest = others.iter().all(|other| other.events < newest.events);
    if others.is_empty() || (newest.id == current_id && is_largest) {
        return Ok(newest.path.clone());
    }
    let describe = |copy: &Candidate| {
        format!("\n  {} (events: {})", copy.path.display(), copy.events.unwrap_or_default())
    };
    bail!(
        "{name} holds copies of several stores, so name the one to restore. The newest copy of each \
         is:{}",
        stores.iter().map(describe).collect::<String>()
    )
}

struct Candidate {
    path: PathBuf,
    id: Option<StoreId>,
    events: Option<u64>,
}

/// Takes copies oldest first, and returns them newest first. A copy whose id is unreadable counts
/// only if it is the newest, so that it is reported as corrupt rather than skipped.
fn newest_of_each_store(copies: Vec<Copy>) -> Vec<Candidate> {
    let mut newest: Vec<Candidate> = Vec::new();
    for Copy { path, .. } in copies.into_iter().rev() {
        let store = RepairSource::open(&path).ok();
        let id = store.as_ref().and_then(RepairSource::id);
        let copy = Candidate { path, id, events: store.as_ref().and_then(RepairSource::events) };
        if id.is_none() && newest.is_empty() {
            return vec![copy];
        }
        if id.is_some() && newest.iter().all(|known| known.id != id) {
            newest.push(copy);
        }
    }
    newest
}
