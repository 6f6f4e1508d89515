//! Events out of a damaged data file, without LMDB, which trusts what it reads.
//!
//! The tree of the log is walked as far as it is sound. For other parts every page of the file is looked at,
//! as `docs/store-format.md` says. That may bring back events that were removed.

use std::borrow::Cow;
use std::fs;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::Path;

use rustc_hash::FxHashSet;
use zeolite_proto::EventRef;

use crate::limits::SALVAGED_BYTES_MAX;
use crate::tables::env::DATA_FILE;
use crate::tables::log::Stored;
use crate::tables::page::{BRANCH, HEADER_BYTES, LEAF, LONG, Node, u16_at, u64_at};

/// The root of an empty tree.
const NO_PAGE: u64 = u64::MAX;
/// LMDB's own bound.
const DEPTH_MAX: u32 = 32;

/// Passes on the events of the store that can still be read, until `give` returns false. True if
/// nothing of the log is damaged.
pub fn salvage(dir: &Path, give: &mut dyn FnMut(EventRef<'_>) -> bool) -> io::Result<bool> {
    let file = DataFile::open(&dir.join(DATA_FILE))?;
    let mut salvage =
        Salvage { file, give, is_over: false, lost: Vec::new(), long: FxHashSet::default() };
    match salvage.file.root_of_log() {
        Some(NO_PAGE) => {}
        Some(root) => salvage.walk(root, 0..u64::MAX, 0),
        None => salvage.lost.push(0..u64::MAX),
    }
    let is_whole = salvage.lost.is_empty();
    if !is_whole {
        salvage.search();
    }
    Ok(is_whole)
}

struct Salvage<'g> {
    file: DataFile,
    give: &'g mut dyn FnMut(EventRef<'_>) -> bool,
    /// `give` returned false.
    is_over: bool,
    /// Ranges of seqs whose events were not all found in the tree, in order.
    lost: Vec<Range<u64>>,
    /// Pages of long records that were given.
    long: FxHashSet<u64>,
}

impl Salvage<'_> {
    /// Passes on the events below a page. All its seqs must lie in `seqs`.
    fn walk(&mut self, number: u64, seqs: Range<u64>, depth: u32) {
        if self.is_over {
            return;
        }
        let page = self.file.page(number).filter(|_| depth < DEPTH_MAX).unwrap_or_default();
        let Some((flags, nodes)) = sound_nodes(&page, number, &seqs) else {
            return self.lost.push(seqs);
        };
        for (at, (seq, node)) in nodes.iter().enumerate() {
            if flags == BRANCH {
                let end = nodes.get(at + 1).map_or(seqs.end, |(next, _)| *next);
                self.walk(node.page_below(), *seq..end, depth + 1);
            } else if !self.give(node) {
                self.lost.push(*seq..*seq + 1);
            }
        }
    }

    /// Passes on the event of a node of the log; false if there is none.
    fn give(&mut self, node: &Node<'_>) -> bool {
        let value = self.file.value(node);
        let event = value.as_deref().and_then(sound_event);
        if let Some(event) = event.filter(|_| !self.is_over) {
            self.is_over = !(self.give)(event);
            self.long.extend(node.long_page());
        }
        event.is_some()
    }

    /// Looks at every page for events that were lost.
    fn search(&mut self) {
        let mut found = FxHashSet::default();
        for number in 0..self.file.pages {
            let Some(page) = self.file.page(number).filter(|_| !self.is_over) else { continue };
            for node in (0..).map_while(|at| offset(&page, at)).filter_map(|at| Node::at(&page, at))
            {
                let is_lost = |seq: &u64| {
                    let before = self.lost.partition_point(|lost| lost.end <= *seq);
                    self.lost.get(before).is_some_and(|lost| lost.contains(seq))
                };
                let seq = node.seq().filter(is_lost).filter(|seq| !found.contains(seq));
                if let Some(seq) = seq
                    && self.give(&node)
                {
                    found.insert(seq);
                }
            }
        }
        // Behind the others, so that it is known which long records have a node.
        for number in 0..self.file.pages {
            if !self.is_over
                && !self.long.contains(&number)
                && let Some(page) = self.file.page(number)
                && let Some(value) = self.file.long_record(&page, number)
                && let Some(event) = sound_event(&value)
            {
                self.is_over = !(self.give)(event);
            }
        }
    }
}

/// The nodes of a page of the log's tree with the seqs that they begin at, if all of it fits
/// together.
fn sound_nodes<'p>(
    page: &'p [u8],
    number: u64,
    seqs: &Range<u64>,
) -> Option<(u16, Vec<(u64, Node<'p>)>)> {
    let (flags, end, lowest) = (u16_at(page, 10)?, u16_at(page, 12)?, u16_at(page, 14)?);
    let offsets: Vec<_> =
        (HEADER_BYTES..end.into()).step_by(2).map_while(|at| u16_at(page, at)).collect();
    let is_page = u64_at(page, 0)? == number
        && (flags == BRANCH || flags == LEAF)
        && offsets.iter().min() == Some(&lowest);
    let mut nodes = Vec::with_capacity(offsets.len());
    for offset in offsets.into_iter().filter(|_| is_page) {
        let node = Node::at(page, offset.into())?;
        // The first node of a branch stands for everything below the second, whatever its key.
        let is_first = flags == BRANCH && nodes.is_empty();
        nodes.push((if is_first { seqs.start } else { node.seq()? }, node));
    }
    let is_in_order = nodes.is_sorted_by(|(a, _), (b, _)| a < b)
        && nodes.first()?.0 >= seqs.start
        && nodes.last()?.0 < seqs.end;
    is_in_order.then_some((flags, nodes))
}

/// The event that was written as this value of the log, by this version or an earlier one.
fn sound_event(value: &[u8]) -> Option<EventRef<'_>> {
    let read = |has_checksum| Stored::read(value, has_checksum).and_then(Stored::verified).ok();
    [read(true), read(false)].into_iter().flatten().find(|event| event.check().is_ok())
}

/// The offset of a node, as far as a page that may be damaged has any: the list ends where the
/// first node begins.
fn offset(page: &[u8], at: usize) -> Option<usize> {
    let entry = HEADER_BYTES + 2 * at;
    u16_at(page, entry).map(usize::from).filter(|offset| *offset > entry)
}

struct DataFile {
    file: fs::File,
    page_bytes: usize,
    pages: u64,
}

impl DataFile {
    fn open(path: &Path) -> io::Result<Self> {
        let file = fs::File::open(path)?;
        let bytes = file.metadata()?.len();
        // Pages know their numbers, so those of the right size are the ones that do.
        let with_number = |page_bytes: usize| {
            let is_right = |number: &u64| {
                let mut found = [0; 8];
                let is_read = read_at(&file, &mut found, number * page_bytes as u64).is_ok();
                is_read && u64::from_le_bytes(found) == *number
            };
            (1..64).filter(is_right).count()
        };
        let sizes = (12..=16).rev().map(|bits| 1 << bits);
        let page_bytes = sizes.max_by_key(|size| with_number(*size)).expect("there are sizes");
        Ok(Self { file, page_bytes, pages: bytes.div_ceil(page_bytes as u64) })
    }

    /// `None` beyond the end, and where the disk fails.
    fn read(&self, number: u64, skip: usize, bytes: usize) -> Option<Vec<u8>> {
        if number >= self.pages || bytes > SALVAGED_BYTES_MAX {
            return None;
        }
        let mut read = vec![0; bytes];
        let at = number * self.page_bytes as u64 + skip as u64;
        read_at(&self.file, &mut read, at).ok().map(|()| read)
    }

    fn page(&self, number: u64) -> Option<Vec<u8>> {
        self.read(number, 0, self.page_bytes)
    }

    fn value<'p>(&self, node: &Node<'p>) -> Option<Cow<'p, [u8]>> {
        match node.long_page() {
            Some(page) => self.read(page, HEADER_BYTES, node.value_bytes()).map(Cow::Owned),
            None => node.rest.get(..node.value_bytes()).map(Cow::Borrowed),
        }
    }

    /// A long record of which no node tells the length: its checksum does.
    fn long_record(&self, page: &[u8], number: u64) -> Option<Vec<u8>> {
        if u64_at(page, 0)? != number || u16_at(page, 10)? != LONG {
            return None;
        }
        let pages = u32::from_le_bytes(*page.get(12..)?.first_chunk()?) as usize;
        let bytes = (pages.max(1) * self.page_bytes).checked_sub(HEADER_BYTES)?;
        let mut value = self.read(number, HEADER_BYTES, bytes)?;
        // It ends on the last page.
        let least = bytes.saturating_sub(self.page_bytes);
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&value[..least]);
        let end = (least..bytes).find(|end| {
            let is_end = value[*end..].starts_with(&hasher.clone().finalize().to_le_bytes());
            hasher.update(&value[*end..=*end]);
            is_end
        })?;
        value.truncate(end + 4);
        Some(value)
    }

    /// Where the tree of the log begins, by the newer one of the two meta pages.
    fn root_of_log(&self) -> Option<u64> {
        const MAGIC: [u8; 4] = 0xbeef_c0de_u32.to_le_bytes();
        let metas = [0, 1].into_iter().filter_map(|number| self.page(number));
        let newest = metas.filter(|meta| meta[HEADER_BYTES..].starts_with(&MAGIC));
        let newest = newest.max_by_key(|meta| u64_at(meta, 144))?;
        let tables = self.page(u64_at(&newest, 128)?)?;
        let mut nodes =
            (0..).map_while(|at| offset(&tables, at)).filter_map(|at| Node::at(&tables, at));
        u64_at(nodes.find(|node| node.key == b"log")?.rest, 40)
    }
}

fn read_at(mut file: &fs::File, bytes: &mut [u8], at: u64) -> io::Result<()> {
    file.seek(SeekFrom::Start(at))?;
    file.read_exact(bytes)
}
