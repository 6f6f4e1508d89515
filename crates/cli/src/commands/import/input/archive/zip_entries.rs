//! Visits every entry of the zip archives in a file, and fails if it also holds unlisted data.

use std::cell::Cell;
use std::io::{self, Cursor, Read, Seek, SeekFrom};
use std::ops::Range;

use zip::ZipArchive;
use zip::result::ZipError;

use super::zip_directory::{Directory, is_padding};
use super::{Content, EntryVisitor, NOT_A_FILE, SKIPPED_METADATA, is_metadata};
use crate::commands::import::input::user_error;

/// Maximum size of the data descriptor after an entry. Too small to hide another entry's header.
const DESCRIPTOR_BYTES_MAX: u64 = 24;

pub(crate) fn visit_zip(
    mut file: impl Read + Seek,
    visit: &mut EntryVisitor<'_>,
) -> io::Result<()> {
    let directories = Directory::find_all(&mut file)?;
    if directories.is_empty() {
        return Err(corrupt_zip(io::Error::other("it has no central directory")));
    }
    let mut is_all_listed = true;
    let mut position = 0;
    for directory in directories {
        is_all_listed &= is_padding(&mut file, position..directory.archive.start)?;
        position = directory.archive.end;
        is_all_listed &= visit_directory(&mut file, directory, visit)?;
    }
    if is_all_listed && is_padding(&mut file, position..u64::MAX)? {
        Ok(())
    } else {
        Err(corrupt_zip(io::Error::other("it has data that no central directory lists")))
    }
}

/// Visits one archive's entries. Returns false if there is unlisted data between them.
fn visit_directory(
    file: &mut (impl Read + Seek),
    mut directory: Directory,
    visit: &mut EntryVisitor<'_>,
) -> io::Result<bool> {
    let start = directory.archive.start;
    let mut parts = vec![Some(directory.records.clone())];
    while !directory.records.is_empty() {
        let record = directory.take_record(file).map_err(corrupt_zip)?;
        parts.push(visit_entry(file, start, record, visit)?);
    }
    // Skip the gap check if an entry couldn't be located. That error was already reported.
    let Some(mut parts) = parts.into_iter().collect::<Option<Vec<_>>>() else { return Ok(true) };
    parts.sort_by_key(|part| part.start);
    let mut position = start;
    for part in parts {
        if position < part.start && !is_padding(file, position..part.start)? {
            return Ok(false);
        }
        position = position.max(part.end.saturating_add(DESCRIPTOR_BYTES_MAX));
    }
    Ok(true)
}

/// Visits one entry and returns its byte range, or `None` if its header is unreadable.
fn visit_entry(
    file: &mut (impl Read + Seek),
    start: u64,
    record: Vec<u8>,
    visit: &mut EntryVisitor<'_>,
) -> io::Result<Option<Range<u64>>> {
    let is_open = Cell::new(false);
    let view = SingleEntryView { directory: Cursor::new(record), file, start, is_open: &is_open };
    let mut archive = ZipArchive::new(view).map_err(|error| corrupt_zip(error.into()))?;
    is_open.set(true);
    let name = archive.name_for_index(0).and_then(Result::ok).unwrap_or_default().into_owned();
    let part = match archive.by_index_raw(0) {
        Ok(entry) => {
            let data_start = start + entry.data_start().unwrap_or_default();
            start + entry.header_start()..data_start.saturating_add(entry.compressed_size())
        }
        Err(error) => return visit(&name, Content::Unreadable(entry_error(error))).map(|()| None),
    };
    match archive.by_index(0) {
        Ok(entry) if entry.is_dir() && entry.size() == 0 => {}
        _ if is_metadata(&name) => visit(&name, SKIPPED_METADATA)?,
        Ok(entry) if entry.is_symlink() => visit(&name, NOT_A_FILE)?,
        Ok(mut entry) => visit(&name, Content::File(&mut entry))?,
        Err(error) => visit(&name, Content::Unreadable(entry_error(error)))?,
    }
    Ok(Some(part))
}

/// A reader that gives the `zip` crate a one-entry central directory while it opens the archive,
/// and the real file afterwards.
struct SingleEntryView<'a, R> {
    directory: Cursor<Vec<u8>>,
    file: &'a mut R,
    /// Where the archive begins in the file.
    start: u64,
    is_open: &'a Cell<bool>,
}

impl<R: Read> Read for SingleEntryView<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.is_open.get() { self.file.read(buffer) } else { self.directory.read(buffer) }
    }
}

impl<R: Seek> Seek for SingleEntryView<'_, R> {
    fn seek(&mut self, mut to: SeekFrom) -> io::Result<u64> {
        if !self.is_open.get() {
            return self.directory.seek(to);
        }
        if let SeekFrom::Start(position) = &mut to {
            *position = position.saturating_add(self.start);
        }
        Ok(self.file.seek(to)?.saturating_sub(self.start))
    }
}

fn corrupt_zip(error: io::Error) -> io::Error {
    user_error(format!(
        "the zip archive is damaged or cut off ({error}); copy it again, or save what is left: \
         `zip -FF FILE --out repaired.zip`"
    ))
}

fn entry_error(error: ZipError) -> io::Error {
    match error {
        ZipError::UnsupportedArchive(ZipError::PASSWORD_REQUIRED) => user_error(
            "is encrypted; unpack the zip archive with its password: `unzip FILE`, or `7z x FILE`",
        ),
        ZipError::Io(_) | ZipError::InvalidArchive(_) => error.into(),
        _ => user_error("uses unsupported compression; unpack the zip archive: `7z x FILE`"),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use rand::RngExt;
    use zeolite_testkit::{TestRng, for_seeds};
    use zip::write::SimpleFileOptions;
    use zip::{CompressionMethod, ZipWriter};

    use super::*;

    /// Builds a random, possibly nested archive, and appends each entry's data to `contents`.
    fn random_archive(rng: &mut TestRng, contents: &mut Vec<Vec<u8>>) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut out = ZipWriter::new_stream(&mut bytes);
        for number in 0..rng.random_range(0..4) {
            let content = match rng.random_range(0..5) {
                0 => random_archive(rng, &mut Vec::new()),
                _ => vec![rng.random(); rng.random_range(1..200)],
            };
            let options =
                SimpleFileOptions::default().compression_method(CompressionMethod::Stored);
            out.start_file(format!("member{number}"), options.large_file(rng.random())).unwrap();
            out.write_all(&content).unwrap();
            contents.push(content);
        }
        if rng.random() {
            out.set_raw_zip64_extensible_data_sector(Box::default());
        }
        out.finish().unwrap();
        for at in 0..bytes.len() {
            if bytes[..at].ends_with(b"member") {
                bytes[at] = b'0';
            }
        }
        bytes
    }

    fn read_all(file: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        let mut contents = Vec::new();
        visit_zip(Cursor::new(file), &mut |_, content| {
            let Content::File(content) = content else { return Err(io::Error::other("reported")) };
            let mut bytes = Vec::new();
            content.read_to_end(&mut bytes)?;
            contents.push(bytes);
            Ok(())
        })?;
        Ok(contents)
    }

    #[test]
    fn concatenated_archives_yield_every_entry_or_report_corruption() {
        for_seeds(300, |rng| {
            let mut contents = Vec::new();
            let mut file = Vec::new();
            for _ in 0..rng.random_range(1..4) {
                file.extend(random_archive(rng, &mut contents));
                if rng.random_bool(0.2) {
                    file.extend(vec![0; rng.random_range(4_000..4_200)]);
                }
            }
            assert_eq!(read_all(&file).unwrap(), contents);
            for _ in 0..10 {
                let mut corrupt_zip = file.clone();
                corrupt_zip[rng.random_range(0..file.len())] = rng.random();
                if let Ok(read) = read_all(&corrupt_zip) {
                    assert_eq!(read, contents);
                }
            }
        });
    }
}
