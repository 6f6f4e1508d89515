//! The removal journal: one `since until` line per time range from which events were removed. It is
//! append-only, so a command can write it while mirrors read it. The writer is in `zeolite_store`,
//! because binaries without a mirror also remove events.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use zeolite_store::inherit_owner;

use crate::machine::Span;

const FILE: &str = "removed";

pub(super) fn exists(dir: &Path) -> bool {
    dir.join(FILE).exists()
}

pub(super) fn create(dir: &Path) -> io::Result<()> {
    let path = dir.join(FILE);
    OpenOptions::new().append(true).create(true).mode(0o600).open(&path)?;
    inherit_owner(&path);
    Ok(())
}

pub(super) fn copy(from: &Path, to: &Path, open: fn(&Path) -> io::Result<File>) -> io::Result<()> {
    let mut journal = match open(&from.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        journal => journal?,
    };
    create(to)?;
    let mut copy = File::create(to.join(FILE))?;
    io::copy(&mut journal, &mut copy)?;
    copy.sync_all()
}

/// Returns the time ranges after offset `bytes`, and the journal's length. A corrupt line or a
/// truncated journal yields `Span::ALL`.
pub(super) fn read_after(dir: &Path, bytes: u64) -> io::Result<(Vec<Span>, u64)> {
    let path = dir.join(FILE);
    let len = path.metadata()?.len();
    if len <= bytes {
        return Ok((if len < bytes { vec![Span::ALL] } else { Vec::new() }, len));
    }
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(bytes))?;
    let mut text = Vec::new();
    let read = file.read_to_end(&mut text)?;
    Ok((parse(&text), bytes + read as u64))
}

fn parse(text: &[u8]) -> Vec<Span> {
    let span = |line: &[u8]| {
        let (since, until) = str::from_utf8(line).ok()?.strip_suffix('\n')?.split_once(' ')?;
        let span = Span { since: since.parse().ok()?, until: until.parse().ok()? };
        (span.since <= span.until && span.until <= Span::ALL.until).then_some(span)
    };
    let lines = text.split_inclusive(|byte| *byte == b'\n');
    lines.map(|line| span(line).unwrap_or(Span::ALL)).collect()
}

#[cfg(test)]
mod tests {
    use rand::RngExt;
    use zeolite_proto::Timestamp;
    use zeolite_store::note_removal;
    use zeolite_testkit::for_seeds;

    use super::*;
    use crate::net::records::DIR;

    #[test]
    fn incremental_journal_reads_cover_every_removed_timestamp() {
        for_seeds(20, |rng| {
            let store = tempfile::tempdir().expect("a directory");
            let dir = store.path().join(DIR);
            std::fs::create_dir(&dir).expect("a directory");
            create(&dir).expect("a journal");
            let mut read = 0;
            for _ in 0..4 {
                let count = rng.random_range(0..128);
                let times: Vec<_> =
                    (0..count).map(|_| Timestamp(rng.random_range(0..1 << 32))).collect();
                note_removal(store.path(), &times).expect("a note");
                let (spans, len) = read_after(&dir, read).expect("the journal");
                let is_in = |time: &Timestamp| {
                    spans.iter().any(|it| (it.since..=it.until).contains(&time.0))
                };
                assert!(times.iter().all(is_in) && !spans.contains(&Span::ALL));
                read = len;
            }
            assert_eq!(read_after(&dir, read + 1).expect("the journal").0, [Span::ALL]);
        });
    }

    #[test]
    fn corrupt_journal_line_invalidates_the_whole_time_range() {
        for text in [&b"5 17"[..], b"9 5\n", b"5\n", b"\0\0\0\n", b"1 99999999999999999\n"] {
            assert_eq!(parse(text), [Span::ALL], "{text:?}");
        }
    }
}
