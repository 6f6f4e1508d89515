//! Checks pages and entries together, so that the log is read from disk only once.
//!
//! LMDB may crash on a corrupt page, so it reads only what the page check has passed:
//!
//! ```text
//! pages     other tables | log tail | the log ----------> | free pages
//! entries                           | open |  the log ----------> | other tables
//! ```

use std::panic::resume_unwind;
use std::path::Path;
use std::thread;

use super::page_barrier::PageBarrier;
use super::pages::{DamagedPage, PageCheck};
use super::{CheckReport, CheckStep};
use crate::Store;
use crate::error::{OpenError, ReadError};
use crate::memtable::recovery::tail_start;
use crate::tables::env::{Env, existing_tables, open_env_to_scan};
use crate::tables::map::data_file;
use crate::tables::meta::Meta;

/// The result of [`check_store`].
#[derive(Debug)]
#[non_exhaustive]
pub struct StoreCheck {
    /// The corrupt pages, at most 100.
    pub damaged_pages: Vec<DamagedPage>,
    /// The result of [`Store::check`]. `None` if there are corrupt pages.
    pub entries: Option<Result<CheckReport, ReadError>>,
}

impl StoreCheck {
    /// Describes the first corruption that was found, if there is any.
    pub fn first_problem(self) -> Result<Option<String>, OpenError> {
        let Some(report) = self.entries.transpose()? else {
            return Ok(self.damaged_pages.first().map(ToString::to_string));
        };
        Ok(report.problems.first().map(ToString::to_string))
    }
}

/// Runs [`check_pages`](crate::check_pages) and [`Store::check`], with about half of their disk reads.
/// Another process may write to the store meanwhile. It fails if the store is open in this process.
pub fn check_store(
    dir: &Path,
    watch: &mut dyn FnMut(CheckStep<'_>),
) -> Result<StoreCheck, OpenError> {
    check_env(dir, open_env_to_scan(dir)?, watch)
}

pub(crate) fn check_env(
    dir: &Path,
    env: Env,
    watch: &mut dyn FnMut(CheckStep<'_>),
) -> Result<StoreCheck, OpenError> {
    // No page of this commit or a later one is overwritten while the transaction lives.
    let _txn = env.read_txn()?;
    let Some(file) = data_file(&env)? else {
        let store = Store::read_only(dir, existing_tables(dir, env.clone())?)?;
        return Ok(StoreCheck { damaged_pages: Vec::new(), entries: Some(store.check(watch)) });
    };
    let mut progress = |progress| watch(CheckStep::Progress(progress));
    let pages = match PageCheck::begin(&file, &mut progress) {
        Ok(pages) => pages,
        Err(page) => return Ok(StoreCheck { damaged_pages: vec![page], entries: None }),
    };
    let store = match open_if_safe(dir, &env, &pages) {
        Ok(store) => store,
        Err(error) => {
            let damaged_pages = pages.finish(&mut |pages| progress(pages.progress()));
            if damaged_pages.is_empty() {
                return Err(error);
            }
            return Ok(StoreCheck { damaged_pages, entries: None });
        }
    };
    thread::scope(|scope| {
        let (opener, barrier) = PageBarrier::closed();
        let check_log = move || {
            let damaged = pages.finish(&mut |pages| opener.open_through(pages.intact_through));
            if damaged.is_empty() {
                opener.open_fully();
            }
            damaged
        };
        let leader = thread::Builder::new().name("check-pages".into());
        let leader = leader.spawn_scoped(scope, check_log);
        let leader = leader.map_err(|source| OpenError::Io { path: dir.into(), source })?;
        let entries = store.check_with_barrier(Some(barrier), watch);
        let damaged_pages = leader.join().unwrap_or_else(|panic| resume_unwind(panic));
        let entries = damaged_pages.is_empty().then_some(entries);
        Ok(StoreCheck { damaged_pages, entries })
    })
}

/// Opens the store if all pages that opening reads are intact.
fn open_if_safe(dir: &Path, env: &Env, pages: &PageCheck<'_>) -> Result<Store, OpenError> {
    let corrupt = || OpenError::Lmdb(heed::Error::Mdb(heed::MdbError::Corrupted));
    if !pages.is_intact() {
        return Err(corrupt());
    }
    let (env, tables) = existing_tables(dir, env.clone())?;
    let meta = Meta::read(&tables, &*env.read_txn()?)?;
    if !pages.is_log_intact_from(tail_start(&tables, &meta)) {
        return Err(corrupt());
    }
    Store::read_only(dir, (env, tables))
}
