//! Where LMDB has mapped its file, and whether a page in it was found damaged.
//!
//! LMDB never checks the number at the start of a page. When it changes the page, it frees the one with
//! that number, which may hold other events. So one wrong number stops all writes to a store.

use std::sync::OnceLock;

use heed::MdbError;

use super::Tables;
use super::data_file::DataFile;
use super::env::{Env, page_bytes};
use super::page::u64_at;
use super::residency::Residency;
use crate::error::OpenError;
use crate::limits::PAGE_BYTES;

/// How often a reader begins again because a writer has made two commits meanwhile.
const ATTEMPTS: usize = 4;

#[derive(Default)]
pub(crate) struct Map {
    /// `None` if it is not known. Then LMDB does every search.
    pub(super) address: Option<usize>,
    pub(crate) page_bytes: usize,
    /// What the first damaged page means to an operator.
    damage: OnceLock<String>,
    pub(super) residency: Residency,
}

impl Map {
    /// LMDB does not tell the address. It follows from that of the catalog's one page, whose number
    /// both the meta page and the page itself must give.
    pub(crate) fn locate(env: &Env, tables: &Tables) -> Result<Self, OpenError> {
        let mut map = Self { page_bytes: page_bytes(env), ..Self::default() };
        let (Some(catalog), Some(file)) = (tables.catalog, data_file(env)?) else { return Ok(map) };
        for _ in 0..ATTEMPTS {
            let txn = env.read_txn()?;
            let commit = file.commits().into_iter().find(|commit| commit.id == txn.id() as u64);
            let description = catalog.get(&txn, tables.meta.name.as_bytes())?;
            let (Some(commit), Some(description)) = (commit, description) else { continue };
            let number = commit.catalog.page;
            let Some(page) = file.page(number) else { break };
            if u64_at(&page, 0) != Some(number) {
                map.note_damage(number);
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

    /// Notes that the page with this number has another one.
    #[cold]
    pub(super) fn note_damage(&self, page: u64) {
        self.damage.get_or_init(|| {
            let damage = format!(
                "page {page} of data.mdb is damaged, so nothing is written; stop the relay, and run \
                 `zeolite-relay repair OUT`"
            );
            tracing::error!("{damage}");
            damage
        });
    }

    /// Why the store must not be changed.
    pub(crate) fn damage(&self) -> Option<&String> {
        self.damage.get()
    }
}

/// Fails if another page has taken the place of the catalog. A writer would find no tables, and begin
/// an empty store in the same file.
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

/// The file of an open store. `None` where words have 32 bits, and so pages have other fields.
pub(crate) fn data_file(env: &Env) -> Result<Option<DataFile>, OpenError> {
    if usize::BITS != 64 {
        return Ok(None);
    }
    let file = DataFile::with_page_bytes(env.path(), page_bytes(env));
    file.map(Some).map_err(|source| OpenError::Io { path: env.path().into(), source })
}

/// Where the page has the description of `meta`, a table of every format.
fn offset_of_meta(page: &[u8]) -> Option<usize> {
    let node = DataFile::likely_nodes(page).find(|node| node.key == b"meta")?;
    Some(page.len() - node.rest.len())
}
