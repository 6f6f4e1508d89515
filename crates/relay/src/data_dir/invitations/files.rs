//! Reads and writes `members.jsonl` and its identical [backup copy](crate::data_dir::backup_copies).
//!
//! Changes commute, so the ledger is the union of both files, and each can restore the other.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use zeolite_proto::PubKey;

use super::FILE;
use super::ledger::{Change, Ledger};
use crate::data_dir::line_log::{Flush, HEADER, LineLog};
use crate::data_dir::{backup_copies, replace_file};

/// Writes `members.jsonl` and its backup copy.
pub(super) struct LedgerFiles {
    dir: PathBuf,
    /// The backup copy. `None` before [`Self::repair`], and after a failed write to it.
    backup_log: Option<LineLog>,
    /// The state of the files when they were opened. Cleared by [`Self::repair`].
    found: Option<StateAtOpen>,
}

/// Any inconsistencies that [`LedgerFiles::open`] found in the two files.
#[derive(Default)]
struct StateAtOpen {
    ending: FileTail,
    /// Changes that are in the backup copy but missing from the main file.
    only_in_backup: Vec<Change>,
    /// Former members, according to the backup copy, whom the main file lets back in.
    readmitted_keys: Vec<PubKey>,
    is_backup_identical: bool,
}

/// What follows the last newline of a file.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum FileTail {
    #[default]
    Nothing,
    /// A complete line whose trailing newline was dropped by an editor or script.
    WholeLine,
    /// A partial line left by a crash. That change was never acknowledged.
    TornLine,
}

impl LedgerFiles {
    /// Loads both files without writing. An unparsable line is an error, as it may remove a member.
    pub(super) fn open(dir: &Path) -> anyhow::Result<(Self, LineLog, Ledger)> {
        let path = dir.join(FILE);
        let bytes = read(&path)?;
        let spare_bytes = read(&dir.join(backup_copies::DIR).join(FILE))?;
        let mut ledger = Ledger::default();
        let ending = match parse(&bytes, |change| _ = ledger.apply(&change)) {
            Ok(ending) => ending,
            Err(number) => {
                let has_spare = !spare_bytes.is_empty() && parse(&spare_bytes, drop).is_ok();
                let advice = if has_spare {
                    backup_copies::restore_advice(FILE)
                } else {
                    "Repair the line, and do not delete it: it may be the one that removed a member"
                        .to_owned()
                };
                // Don't quote the line, which may contain an invite code.
                bail!(
                    "line {number} of {} cannot be read. {advice}. If a later version wrote it, use \
                     that version instead",
                    path.display()
                );
            }
        };
        let mut found = StateAtOpen {
            ending,
            is_backup_identical: bytes == spare_bytes,
            ..StateAtOpen::default()
        };
        if !found.is_backup_identical
            && let Err(number) = found.merge_backup(&spare_bytes, &mut ledger)
        {
            let corruption =
                format!("line {number} of {}/{FILE} cannot be read", backup_copies::DIR);
            // Use the main file alone only if it has all the backup's lines before the corrupt one.
            if !found.only_in_backup.is_empty() || bytes.is_empty() {
                bail!(
                    "{} is missing or incomplete, and {corruption}. Repair that line, and do not delete \
                     it: it may be the one that removed a member",
                    path.display()
                );
            }
            tracing::warn!("{corruption}; using only {FILE}");
        }
        let log = LineLog::with_end(&path, whole_lines(&bytes).len() as u64);
        Ok((Self { dir: dir.into(), backup_log: None, found: Some(found) }, log, ledger))
    }

    /// Fails if an outside change to the main file would restore a former member's access.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        let Some(found) = &self.found else { return Ok(()) };
        backup_copies::reject_readmitted_keys(&self.dir, FILE, &found.readmitted_keys)
    }

    /// Repairs both files so that each holds the complete ledger. Later calls do nothing.
    pub(super) fn repair(&mut self, log: &LineLog) -> io::Result<()> {
        let Some(StateAtOpen { ending, only_in_backup, is_backup_identical, .. }) = &self.found
        else {
            return Ok(());
        };
        let is_file_whole = *ending == FileTail::Nothing && only_in_backup.is_empty();
        if !is_file_whole {
            let mut text = fs::read(self.dir.join(FILE)).or_else(empty_if_missing)?;
            match ending {
                FileTail::WholeLine => text.push(b'\n'),
                _ => text.truncate(whole_lines(&text).len()),
            }
            let mut text = String::from_utf8(text).map_err(io::Error::other)?;
            if text.is_empty() {
                text = format!("{HEADER}\n");
            }
            for change in only_in_backup {
                text += &serde_json::to_string(change)?;
                text.push('\n');
            }
            replace_file(&self.dir, FILE, &text)?;
            log.set_end(text.len() as u64);
        }
        if !only_in_backup.is_empty() {
            tracing::warn!(
                lines = only_in_backup.len(),
                "{FILE} was missing or incomplete, and is restored from {}/{FILE}",
                backup_copies::DIR
            );
        } else if *ending == FileTail::TornLine {
            tracing::warn!(
                "{FILE} ended with an incomplete line, which was dropped. Unless the relay has \
                 crashed, check `zeolite-relay admin listmembers`: the line may have removed a member"
            );
        }
        let is_copied = is_file_whole && *is_backup_identical;
        self.found = None;
        match if is_copied { Ok(()) } else { self.write_backup() } {
            Ok(()) => {
                let path = self.dir.join(backup_copies::DIR).join(FILE);
                self.backup_log = Some(LineLog::with_end(&path, log.end().offset));
            }
            Err(error) => self.discard_backup(&error),
        }
        Ok(())
    }

    /// Appends the lines to both files. On error, neither file keeps them.
    pub(super) fn append(&mut self, log: &LineLog, lines: &[String]) -> io::Result<()> {
        if lines.is_empty() {
            return Ok(());
        }
        self.repair(log)?;
        // Write the backup first: a rejoin found only in the main file would fail the next start.
        if let Some(backup_log) = &self.backup_log {
            let appended = backup_copies::create_dir(&self.dir);
            if let Err(error) = appended.and_then(|_| backup_log.append(lines, Flush::ToDisk)) {
                self.discard_backup(&error);
            }
        }
        let appended = log.append(lines, Flush::ToDisk);
        if appended.is_err()
            && let Some(backup_log) = &self.backup_log
            && let Err(error) = backup_log.truncate(log.end().offset)
        {
            self.discard_backup(&error);
        }
        appended
    }

    fn write_backup(&self) -> io::Result<()> {
        let text = fs::read_to_string(self.dir.join(FILE))?;
        replace_file(&backup_copies::create_dir(&self.dir)?, FILE, &text)
    }

    /// Deletes the backup copy so that it cannot go stale. The next start or reload recreates it.
    fn discard_backup(&mut self, error: &io::Error) {
        backup_copies::log_failure(FILE, error);
        self.backup_log = None;
        let _logged = backup_copies::remove(&self.dir, FILE);
    }
}

impl StateAtOpen {
    /// Merges the backup copy into `ledger`. The error is the number of an unparsable line.
    fn merge_backup(&mut self, bytes: &[u8], ledger: &mut Ledger) -> Result<(), usize> {
        let mut of_spare = Ledger::default();
        parse(bytes, |change| {
            of_spare.apply(&change);
            if ledger.is_new(&change) {
                ledger.apply(&change);
                self.only_in_backup.push(change);
            }
        })?;
        let former = of_spare.people().filter(|key| of_spare.guest(key).is_none());
        self.readmitted_keys = former.filter(|key| ledger.guest(key).is_some()).collect();
        self.readmitted_keys.sort_unstable();
        Ok(())
    }
}

/// Returns the changes in both files, without duplicates. Fails if a relay would not start with them.
pub(super) fn read_changes(dir: &Path) -> anyhow::Result<(Ledger, Vec<Change>)> {
    LedgerFiles::open(dir)?.0.check()?;
    let (mut ledger, mut changes) = (Ledger::default(), Vec::new());
    for path in [dir.join(FILE), dir.join(backup_copies::DIR).join(FILE)] {
        let _open_has_accepted_it = parse(&read(&path)?, |change| {
            if ledger.is_new(&change) {
                ledger.apply(&change);
                changes.push(change);
            }
        });
    }
    Ok((ledger, changes))
}

/// Visits the changes of a file. The error is the number of a line that cannot be read.
fn parse(bytes: &[u8], mut visit: impl FnMut(Change)) -> Result<FileTail, usize> {
    let mut ending = FileTail::Nothing;
    for (number, line) in (1..).zip(bytes.split_inclusive(|byte| *byte == b'\n')) {
        let has_newline = line.ends_with(b"\n");
        // Some editors begin a file with a byte order mark.
        let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line).trim_ascii();
        match serde_json::from_slice(line) {
            Ok(change) => visit(change),
            Err(_) if line.is_empty() || line == HEADER.as_bytes() => {}
            Err(_) if has_newline || has_mangled_newlines(line) => return Err(number),
            Err(_) => return Ok(FileTail::TornLine),
        }
        if !has_newline {
            ending = FileTail::WholeLine;
        }
    }
    Ok(ending)
}

/// Whether `text` is a complete line followed by more data, which means mangled newlines rather
/// than a torn write. Trailing zeros don't count, because a power loss can leave them.
fn has_mangled_newlines(text: &[u8]) -> bool {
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
