//! Locates LMDB's memory map, and records whether a corrupt page has been found in it.
//!
//! LMDB trusts the page number in a page's header. On copy-on-write it frees that number, even if
//! it belongs to a page with other events. A single wrong number therefore stops all writes.
//!
//! Index scans, lookups and log scans compare that number with the page's position, and so does
//! opening the store for the page that lists the tables. Writers and scans of the time index go
//! through LMDB, and don't detect a wrong number.

use std::sync::OnceLock;

use heed::MdbError;

use super::Tables;
use super::data_file::DataFile;
use super::env::{Env, page_bytes};
use super::page::u64_at;
use super::residency::ColdCacheDetector;
use crate::error::OpenError;
use crate::limits::PAGE_BYTES;

/// Attempts to find a transaction's meta page, which two concurrent commits can overwrite.
const META_PAGE_ATTEMPTS_MAX: usize = 4;

#[derive(Default)]
pub(crate) struct Map {
    /// The map's base address. If it is unknown, all lookups go through LMDB.
    pub(super) address: Option<usize>,
    pub(crate) page_bytes: usize,
    /// The operator-facing error message for the first corrupt page found.
    corruption: OnceLock<String>,
    pub(super) residency: ColdCacheDetector,
}

impl Map {
    /// Derives the map's base address, which LMDB doesn't expose, from a pointer into the catalog's
    /// only page. That page's header must agree with the meta page about its number.
    pub(crate) fn locate(env: &Env, tables: &Tables) -> Result<Self, OpenError> {
        let mut map = Self { page_bytes: page_bytes(env), ..Self::default() };
        let (Some(catalog), Some(file)) = (tables.catalog, data_file(env)?) else { return Ok(map) };
        for _ in 0..META_PAGE_ATTEMPTS_MAX {
            let txn = env.read_txn()?;
            let commit = file.commits().into_iter().find(|commit| commit.id == txn.id() as u64);
            let description = catalog.get(&txn, tables.meta.name.as_bytes())?;
            let (Some(commit), Some(description)) = (commit, description) else { continue };
            let number = commit.catalog.page;
            let Some(page) = file.page(number) else { break };
            if u64_at(&page, 0) != Some(number) {
                map.record_corruption(number);
            } else if let Some(offset) = offset_of_meta(&page) {
                // The map is aligned to the system's pages, which may be smaller than those of the file.
                let in_file = number as usize * map.page_bytes + offset;
                let address = description.as_ptr().expose_provenance().checked_sub(in_file);
                map.address = address.filter(|address| address.is_multiple_of(PAGE_BYTES));
            }
            break;
        }
        Ok(map)
    }

    /// Records that this page's header has the wrong page number, which stops all writes.
    #[cold]
    pub(super) fn record_corruption(&self, page: u64) {
        self.corruption.get_or_init(|| {
            let corruption = format!(
                "page {page} of data.mdb is damaged, so nothing is written; stop the relay, and run \
                 `zeolite-relay repair --in-place`"
            );
            tracing::error!("{corruption}");
            corruption
        });
    }

    /// The error message if a corrupt page has been found, in which case nothing may be written.
    pub(crate) fn corruption(&self) -> Option<&String> {
        self.corruption.get()
    }
}

/// Fails if the catalog page has been overwritten by another page. A writer would otherwise find no
/// tables, and create an empty store in the same file.
pub(super) fn check_catalog(env: &Env) -> Result<(), OpenError> {
    if let Some(file) = data_file(env)?
        && let Some(commit) = file.commits().first()
        && let Some(page) = file.page(commit.catalog.page)
        && u64_at(&page, 0) != Some(commit.catalog.page)
        && offset_of_meta(&page).is_none()
    {
        return Err(OpenError::Lmdb(heed::Error::Mdb(MdbError::Corrupted)));
    }
    Ok(())
}

/// Opens the data file for direct reads. `None` on 32-bit targets, whose page layout differs.
pub(crate) fn data_file(env: &Env) -> Result<Option<DataFile>, OpenError> {
    if usize::BITS != 64 {
        return Ok(None);
    }
    let file = DataFile::with_page_bytes(env.path(), page_bytes(env));
    file.map(Some).map_err(|source| OpenError::Io { path: env.path().into(), source })
}

/// The offset in a catalog page of the descriptor for `meta`, a table that every format has.
fn offset_of_meta(page: &[u8]) -> Option<usize> {
    let node = DataFile::best_effort_nodes(page).find(|node| node.key == b"meta")?;
    Some(page.len() - node.rest.len())
}
