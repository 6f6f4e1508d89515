//! `members.jsonl` and its [spare copy](crate::data_dir::spare), which has the same bytes.
//!
//! Changes hold in any order, so the ledger is that of both files together. Whatever one has lost, the
//! other gives back.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use zeolite_proto::PubKey;

use super::FILE;
use super::ledger::{Change, Ledger};
use crate::data_dir::line_log::{Flush, HEADER, LineLog};
use crate::data_dir::{replace_file, spare};

/// The writer of both files.
pub(super) struct LedgerFiles {
    dir: PathBuf,
    /// `None` until [`Self::settle`], and after the copy could not be written.
    spare: Option<LineLog>,
    /// `None` once [`Self::settle`] has dealt with it.
    found: Option<Found>,
}

/// What [`LedgerFiles::open`] has found.
#[derive(Default)]
struct Found {
    ending: Ending,
    /// The changes that only the spare copy has.
    lost: Vec<Change>,
    /// The guests who are former ones by the spare copy.
    regained: Vec<PubKey>,
    is_spare_equal: bool,
}

/// What follows the last newline of a file.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Ending {
    #[default]
    Nothing,
    /// Editors and scripts drop the last newline.
    WholeLine,
    /// A crash has cut a write short, which was not answered then.
    TornLine,
}

impl LedgerFiles {
    /// Writes nothing. A line that cannot be read fails it: it may be one that removed somebody.
    pub(super) fn open(dir: &Path) -> anyhow::Result<(Self, LineLog, Ledger)> {
        let path = dir.join(FILE);
        let bytes = read(&path)?;
        let spare_bytes = read(&dir.join(spare::DIR).join(FILE))?;
        let mut ledger = Ledger::default();
        let ending = match parse(&bytes, |change| _ = ledger.apply(&change)) {
            Ok(ending) => ending,
            Err(number) => {
                let has_spare = !spare_bytes.is_empty() && parse(&spare_bytes, drop).is_ok();
                let advice = if has_spare {
                    spare::restore_advice(FILE)
                } else {
                    "Repair the line, and do not delete it: it may be the one that removed a member"
                        .to_owned()
                };
                // The line may hold a code, so it is not shown.
                bail!(
                    "line {number} of {} cannot be read. {advice}. If a later version wrote it, use \
                     that version instead",
                    path.display()
                );
            }
        };
        let mut found = Found { ending, is_spare_equal: bytes == spare_bytes, ..Found::default() };
        if !found.is_spare_equal
            && let Err(number) = found.merge_spare(&spare_bytes, &mut ledger)
        {
            let damage = format!("line {number} of {}/{FILE} cannot be read", spare::DIR);
            // The file can stand alone only if it has all lines before the damaged one.
            if !found.lost.is_empty() || bytes.is_empty() {
                bail!(
                    "{} is missing or incomplete, and {damage}. Repair that line, and do not delete \
                     it: it may be the one that removed a member",
                    path.display()
                );
            }
            tracing::warn!("{damage}; {FILE} is used alone");
        }
        let log = LineLog::with_end(&path, whole_lines(&bytes).len() as u64);
        Ok((Self { dir: dir.into(), spare: None, found: Some(found) }, log, ledger))
    }

    /// Fails if the file makes a former member one again, and the relay has not written that.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        let Some(found) = &self.found else { return Ok(()) };
        spare::refuse_regained(&self.dir, FILE, &found.regained)
    }

    /// Makes both files hold the whole ledger, in whole lines. Later calls do nothing.
    pub(super) fn settle(&mut self, log: &LineLog) -> io::Result<()> {
        let Some(Found { ending, lost, is_spare_equal, .. }) = &self.found else { return Ok(()) };
        let is_file_whole = *ending == Ending::Nothing && lost.is_empty();
        if !is_file_whole {
            let mut text = fs::read(self.dir.join(FILE)).or_else(empty_if_missing)?;
            match ending {
                Ending::WholeLine => text.push(b'\n'),
                _ => text.truncate(whole_lines(&text).len()),
            }
            let mut text = String::from_utf8(text).map_err(io::Error::other)?;
            if text.is_empty() {
                text = format!("{HEADER}\n");
            }
            for change in lost {
                text += &serde_json::to_string(change)?;
                text.push('\n');
            }
            replace_file(&self.dir, FILE, &text)?;
            log.set_end(text.len() as u64);
        }
        if !lost.is_empty() {
            tracing::warn!(
                lines = lost.len(),
                "{FILE} was missing or incomplete, and is restored from {}/{FILE}",
                spare::DIR
            );
        } else if *ending == Ending::TornLine {
            tracing::warn!(
                "{FILE} ended with an incomplete line, which was dropped. Unless the relay has \
                 crashed, check `zeolite-relay admin listmembers`: the line may have removed a member"
            );
        }
        let is_copied = is_file_whole && *is_spare_equal;
        self.found = None;
        match if is_copied { Ok(()) } else { self.copy_to_spare() } {
            Ok(()) => {
                let path = self.dir.join(spare::DIR).join(FILE);
                self.spare = Some(LineLog::with_end(&path, log.end().offset));
            }
            Err(error) => self.give_up_spare(&error),
        }
        Ok(())
    }

    /// After an error neither file has the lines.
    pub(super) fn append(&mut self, log: &LineLog, lines: &[String]) -> io::Result<()> {
        if lines.is_empty() {
            return Ok(());
        }
        self.settle(log)?;
        // The spare copy goes first. A join that only the file has could stop the next start.
        if let Some(spare) = &self.spare {
            let appended = spare::create_dir(&self.dir);
            if let Err(error) = appended.and_then(|_| spare.append(lines, Flush::ToDisk)) {
                self.give_up_spare(&error);
            }
        }
        let appended = log.append(lines, Flush::ToDisk);
        if appended.is_err()
            && let Some(spare) = &self.spare
            && let Err(error) = spare.truncate(log.end().offset)
        {
            self.give_up_spare(&error);
        }
        appended
    }

    fn copy_to_spare(&self) -> io::Result<()> {
        let text = fs::read_to_string(self.dir.join(FILE))?;
        replace_file(&spare::create_dir(&self.dir)?, FILE, &text)
    }

    /// A copy that falls behind would disagree with the file. The next start or reload makes a new one.
    fn give_up_spare(&mut self, error: &io::Error) {
        spare::log_failure(FILE, error);
        self.spare = None;
        let _logged = spare::remove(&self.dir, FILE);
    }
}

impl Found {
    /// Adds the changes of the spare copy to the ledger of the file. The error is that of [`parse`].
    fn merge_spare(&mut self, bytes: &[u8], ledger: &mut Ledger) -> Result<(), usize> {
        let mut of_spare = Ledger::default();
        parse(bytes, |change| {
            of_spare.apply(&change);
            if ledger.is_new(&change) {
                ledger.apply(&change);
                self.lost.push(change);
            }
        })?;
        let former = of_spare.people().filter(|key| of_spare.guest(key).is_none());
        self.regained = former.filter(|key| ledger.guest(key).is_some()).collect();
        self.regained.sort_unstable();
        Ok(())
    }
}

/// Visits the changes of a file. The error is the number of a line that cannot be read.
fn parse(bytes: &[u8], mut visit: impl FnMut(Change)) -> Result<Ending, usize> {
    let mut ending = Ending::Nothing;
    for (number, line) in (1..).zip(bytes.split_inclusive(|byte| *byte == b'\n')) {
        let has_newline = line.ends_with(b"\n");
        // Some editors begin a file with a byte order mark.
        let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line).trim_ascii();
        match serde_json::from_slice(line) {
            Ok(change) => visit(change),
            Err(_) if line.is_empty() || line == HEADER.as_bytes() => {}
            Err(_) if has_newline || has_joined_lines(line) => return Err(number),
            Err(_) => return Ok(Ending::TornLine),
        }
        if !has_newline {
            ending = Ending::WholeLine;
        }
    }
    Ok(ending)
}

/// Whether a whole line is followed by more, as when the newlines of a file are damaged or have become
/// carriage returns. No crash does that, but a power cut may leave zeros in place of a write's end.
fn has_joined_lines(text: &[u8]) -> bool {
    let mut changes = serde_json::Deserializer::from_slice(text).into_iter::<Change>();
    let rest = match text.strip_prefix(HEADER.as_bytes()) {
        Some(rest) => rest,
        None if matches!(changes.next(), Some(Ok(_))) => &text[changes.byte_offset()..],
        None => return false,
    };
    rest.iter().any(|byte| *byte != 0)
}

fn whole_lines(bytes: &[u8]) -> &[u8] {
    &bytes[..bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1)]
}

fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    fs::read(path).or_else(empty_if_missing).with_context(|| format!("read {}", path.display()))
}

fn empty_if_missing(error: io::Error) -> io::Result<Vec<u8>> {
    match error.kind() {
        ErrorKind::NotFound | ErrorKind::NotADirectory => Ok(Vec::new()),
        _ => Err(error),
    }
}
