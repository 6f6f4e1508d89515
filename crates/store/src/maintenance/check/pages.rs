//! The pages of all trees, without LMDB: what it would trust, and might crash on.

use std::fmt;
use std::ops::ControlFlow;
use std::path::Path;

use super::CheckProgress;
use crate::error::OpenError;
use crate::limits::{CHECK_PROGRESS_PAGES, PROBLEMS_MAX, UNWRITTEN_BYTES_MAX};
use crate::tables::data_file::{DataFile, PageSet, TreeRoot, WalkStep, are_consecutive};
use crate::tables::env::open_env_to_read;
use crate::tables::map::data_file;
use crate::tables::page::Node;

/// Pages 0 and 1 describe the last two commits.
const META_PAGES: u64 = 2;

/// A page of the data file that is not what the page above it refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DamagedPage {
    pub number: u64,
    /// What the page belongs to, such as `table log`.
    pub part: String,
}

impl fmt::Display for DamagedPage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "page {} of data.mdb is damaged, in {}", self.number, self.part)
    }
}

/// Finds damaged pages, at most 100, while another process may write to the store. Unlike
/// [`Store::check`](crate::Store::check) it crashes on none, so call it first. It fails if the store is
/// open in this process.
pub fn check_pages(
    dir: &Path,
    progress: &mut dyn FnMut(CheckProgress),
) -> Result<Vec<DamagedPage>, OpenError> {
    let env = open_env_to_read(dir)?;
    // No page of this commit or a later one is overwritten while the transaction lives.
    let _txn = env.read_txn()?;
    let Some(file) = data_file(&env)? else { return Ok(Vec::new()) };
    let commits = file.commits();
    let Some(&commit) = commits.first().filter(|_| are_consecutive(&commits)) else {
        return Ok(vec![DamagedPage { number: 0, part: "the two meta pages".to_owned() }]);
    };
    const CATALOG: &str = "the list of tables";
    let catalog = match file.catalog(commit) {
        Ok(catalog) => catalog,
        Err(number) => return Ok(vec![DamagedPage { number, part: CATALOG.to_owned() }]),
    };
    let mut check = PageCheck {
        file: &file,
        last_page: commit.last_page,
        // A writer may have made the file longer since it was opened.
        seen: PageSet::new(commit.last_page.min(file.pages + UNWRITTEN_BYTES_MAX) + 1),
        done: 0,
        damaged: Vec::new(),
        progress,
    };
    check.tree(commit.catalog, CATALOG, |_, _| true);
    for (name, root) in &catalog.tables {
        check.tree(*root, &format!("table {name}"), |_, _| true);
    }
    check.tree(commit.free_pages, "the list of free pages", |check, node| {
        let pages = check.file.free_pages_in(node);
        pages.is_some_and(|pages| pages.into_iter().all(|page| check.claim(page)))
    });
    Ok(check.damaged)
}

struct PageCheck<'a> {
    file: &'a DataFile,
    last_page: u64,
    seen: PageSet,
    /// The number of pages in `seen`.
    done: u64,
    damaged: Vec<DamagedPage>,
    progress: &'a mut dyn FnMut(CheckProgress),
}

impl PageCheck<'_> {
    fn tree(&mut self, root: TreeRoot, part: &str, is_sound_row: fn(&mut Self, &Node<'_>) -> bool) {
        let damaged_before = self.damaged.len();
        let mut rows = 0;
        let mut leaf = root.page;
        let file = self.file;
        let _has_found_enough = file.walk(root, &mut |step| {
            let damaged = match step {
                WalkStep::Damaged { page, .. } => Some(page),
                WalkStep::Page(page) => {
                    leaf = page;
                    (!self.claim(page)).then_some(page)
                }
                WalkStep::Row(node) => {
                    rows += 1;
                    match node.long_page() {
                        Some(page) if !self.claim_long_value(page, node) => Some(page),
                        _ => (!is_sound_row(self, node)).then_some(leaf),
                    }
                }
            };
            damaged.map_or(ControlFlow::Continue(()), |page| self.add(page, part))
        });
        if self.damaged.len() == damaged_before && rows != root.rows {
            let _is_the_last_step = self.add(root.page, part);
        }
    }

    fn add(&mut self, number: u64, part: &str) -> ControlFlow<()> {
        if self.damaged.len() == PROBLEMS_MAX {
            return ControlFlow::Break(());
        }
        self.damaged.push(DamagedPage { number, part: part.to_owned() });
        ControlFlow::Continue(())
    }

    /// False if there is no such page, or if it has a use already.
    fn claim(&mut self, page: u64) -> bool {
        self.done += 1;
        if self.done.is_multiple_of(CHECK_PROGRESS_PAGES) {
            let total = self.last_page.max(self.done);
            (self.progress)(CheckProgress { table: "pages", done: self.done, total });
        }
        (META_PAGES..=self.last_page).contains(&page) && self.seen.insert(page)
    }

    fn claim_long_value(&mut self, first: u64, node: &Node<'_>) -> bool {
        let Some((pages, bytes)) = self.file.long_value_room(first) else { return false };
        node.value_bytes() <= bytes && (first..first + pages).all(|page| self.claim(page))
    }
}
