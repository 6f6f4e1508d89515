//! Reads one input: detects and unwraps each layer of packaging, then scans the text for events.
//!
//! | layer | supported formats |
//! |---|---|
//! | compression | gzip, zstd, xz, bzip2 and lz4, including concatenated and zero-padded streams, with window sizes up to 128 MiB |
//! | archive | zip and tar, including concatenated archives and duplicate file names. Up to six layers can be nested, such as a `.tar.gz` inside a zip. The import fails if a zip contains data that its directory does not list |
//! | encoding | UTF-8, and UTF-16 with a byte order mark; LF, CR LF or CR line endings |
//! | JSON | one event per line (NDJSON, JSONL), pretty-printed or concatenated events, and RFC 7464 sequences; events inside arrays, protocol messages (`["EVENT","sub",{..}]`), objects (`{"events":[..]}`), strings, or `window.data = [..]` |
//! | tables | a column of complete events in CSV, `psql` or `sqlite3` output, PostgreSQL `COPY` text, or `INSERT` statements |
//! | logs | lines with other text before the event. A line with no event is counted as `refused` |
//!
//! - A truncated line loses only the event on that line.
//! - An event embedded in another one, as in a repost, is not imported separately.
//! - When a stream pauses, the events on its complete lines are passed on. Events inside an unfinished
//!   object, compressed block or zip archive wait for its end.

mod archive;
mod decompress;
mod file;
mod format;
mod private_files;
mod reader;

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, ErrorKind, Read, Seek};
use std::mem;
use std::path::Path;

use encoding_rs_io::DecodeReaderBytesBuilder;

use self::archive::Content;
use self::file::UncachedFile;
use self::format::{Format, NO_EVENT_ADVICE, advice_without_events, peek_head};
pub(super) use self::reader::Reader;
use super::entry_stats::{ArchiveEntry, EntryOutcome};
use super::lookahead::Lookahead;
use super::scan::{ScanItem, Scanner};
use super::tally::{InputProblem, Location, Tally, printable};

pub(crate) const STDIN: &str = "-";

/// Maximum nesting of compression, archive and encoding layers. Each may use 128 MiB of memory.
const NESTED_FORMATS_MAX: usize = 6;

/// Maximum distinct errors reported for archive entries. Needed because errors may quote the input.
const DISTINCT_ERRORS_MAX: usize = 8;

/// Whether to import files that the exporting relay kept private, such as haven's `chat.jsonl`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PrivateFiles {
    Skip,
    Read,
}

/// Reads input number `file` to the end. Read errors are recorded in the tally of its last chunk,
/// so this fails only if the chunker does.
pub(super) fn read(
    path: &Path,
    file: usize,
    private_files: PrivateFiles,
    scanner: &mut Scanner,
    reader: &Reader,
) -> io::Result<()> {
    let mut input = Input {
        file,
        private_files,
        scanner,
        reader,
        has_events: false,
        advice: None,
        entry_count: 0,
        without_events: 0,
        private: BTreeMap::new(),
        read_errors: BTreeMap::new(),
    };
    let result = input.read_file(path);
    input.finish(result)
}

struct Input<'a> {
    file: usize,
    private_files: PrivateFiles,
    scanner: &'a mut Scanner,
    reader: &'a Reader,
    has_events: bool,
    /// Advice for the user about the first non-empty file that contained no events.
    advice: Option<&'static str>,
    /// Number of archive entries seen so far.
    entry_count: usize,
    /// Number of non-empty files that contained no events, such as a README.
    without_events: usize,
    /// Skipped private entries, grouped by reason.
    private: BTreeMap<&'static str, EntryGroup>,
    /// Unreadable entries, grouped by error message.
    read_errors: BTreeMap<String, EntryGroup>,
}

/// The archive entry, if any, that a stream comes from, and its nesting depth.
#[derive(Clone, Default)]
struct StreamOrigin {
    entry: Option<ArchiveEntry>,
    layers: usize,
}

impl Input<'_> {
    fn read_file(&mut self, path: &Path) -> io::Result<()> {
        let file = file::open(path)?;
        let mut stream = Lookahead::new(UncachedFile::new(&file, self.reader));
        if self.private_files == PrivateFiles::Skip
            && !stream.peek(1).is_empty()
            && let Some(reason) = private_files::file_skip_reason(path)
        {
            let problem = (self.file, InputProblem::Private, format!("skipped, {reason}"));
            self.reader.chunker().tally().problems.push(problem);
        } else if Format::of(peek_head(&mut stream)) == Format::Zip && file.metadata()?.is_file() {
            self.read_zip(
                UncachedFile::new(&file, self.reader),
                &StreamOrigin { entry: None, layers: 1 },
            )?;
        } else {
            self.read_stream(stream, &StreamOrigin::default())?;
        }
        // haven's upload list is unsigned, so finding no events in it is not an error.
        if self.advice.is_some() && private_files::file_skip_reason(path).is_some() {
            self.advice = None;
        }
        Ok(())
    }

    fn read_stream(
        &mut self,
        mut stream: Lookahead<'_>,
        origin: &StreamOrigin,
    ) -> io::Result<EntryOutcome> {
        let inner = StreamOrigin { layers: origin.layers + 1, ..origin.clone() };
        match Format::detect(&mut stream) {
            Format::Text => self.read_text(stream, origin),
            Format::Unsupported(advice) => Err(user_error(advice)),
            _ if inner.layers > NESTED_FORMATS_MAX => Err(user_error(format!(
                "has more than {NESTED_FORMATS_MAX} layers of archives and compression; unpack the outer ones"
            ))),
            Format::Utf16(encoding) => {
                let text = DecodeReaderBytesBuilder::new().encoding(Some(encoding)).build(stream);
                self.read_text(Lookahead::new(text), &inner)
            }
            Format::Compressed(compression) => {
                let result = self.read_stream(compression.decompress(stream)?, &inner);
                result.map_err(|error| decode_error(compression.name(), error))
            }
            Format::Zip => self.read_zip(archive::spool_to_temp_file(stream)?, &inner),
            Format::Tar => {
                let result = archive::visit_tar(stream, &mut |name, content| {
                    self.read_entry("tar", name, content, &inner)
                });
                result.map(|()| EntryOutcome::Unpacked).map_err(|error| decode_error("tar", error))
            }
        }
    }

    fn read_zip(
        &mut self,
        file: impl Read + Seek,
        origin: &StreamOrigin,
    ) -> io::Result<EntryOutcome> {
        archive::visit_zip(file, &mut |name, content| {
            self.read_entry("zip", name, content, origin)
        })?;
        Ok(EntryOutcome::Unpacked)
    }

    /// Reads one archive entry. Records its errors, so that the remaining entries are still read.
    fn read_entry(
        &mut self,
        format: &str,
        path: &str,
        content: Content<'_>,
        archive: &StreamOrigin,
    ) -> io::Result<()> {
        let name = match &archive.entry {
            Some(outer) => format!("{}/{}", outer.name, printable(path)),
            None => printable(path),
        };
        let entry = ArchiveEntry { name: name.as_str().into(), number: self.entry_count };
        self.entry_count += 1;
        let origin = StreamOrigin { entry: Some(entry.clone()), layers: archive.layers };
        let result = match content {
            Content::File(content) => {
                let mut stream = Lookahead::new(content);
                if self.private_files == PrivateFiles::Skip
                    && !stream.peek(1).is_empty()
                    && let Some(reason) = private_files::entry_skip_reason(path)
                {
                    self.private.entry(reason).or_default().add(&name);
                    Ok(EntryOutcome::Skipped(reason))
                } else {
                    self.read_stream(stream, &origin)
                }
            }
            Content::Skipped(reason) => Ok(EntryOutcome::Skipped(reason)),
            Content::Unreadable(error) => Err(error),
        };
        if result.is_err() && self.reader.is_interrupted() {
            return result.map(drop);
        }
        let outcome = result.as_ref().copied().unwrap_or(EntryOutcome::Failed);
        self.reader.chunker().tally().entries.add(self.file, &entry, outcome);
        if let Err(error) = result {
            let mut cause = decode_error(format, error).to_string();
            if self.read_errors.len() >= DISTINCT_ERRORS_MAX
                && !self.read_errors.contains_key(&cause)
            {
                cause = "cannot be read for other reasons".to_owned();
            }
            self.read_errors.entry(cause).or_default().add(&name);
        }
        self.reader.chunker().check_open()
    }

    fn read_text(
        &mut self,
        mut text: Lookahead<'_>,
        origin: &StreamOrigin,
    ) -> io::Result<EntryOutcome> {
        let advice = advice_without_events(peek_head(&mut text));
        // In an archive entry, count rejected lines only once it turns out to contain events.
        let mut is_counted = origin.entry.is_none();
        let mut held_back = Tally::default();
        let mut has_events = false;
        let scanned = self.scanner.scan(&mut text, &mut |line, found| {
            let location = Location {
                file: self.file,
                entry: origin.entry.clone(),
                line,
                ..Location::default()
            };
            if !is_counted && !matches!(found, ScanItem::Other(_)) {
                is_counted = true;
                self.reader.chunker().tally().merge(mem::take(&mut held_back));
            }
            match found {
                ScanItem::Line(line) => self.reader.chunker().push_line(location, line),
                ScanItem::Event(event, bytes) => {
                    has_events = true;
                    self.reader.chunker().push_event(location, event, bytes)
                }
                ScanItem::Invalid(reason) => {
                    has_events = true;
                    self.reader.chunker().tally().skip_invalid(&reason, location);
                    Ok(())
                }
                ScanItem::Malformed(_) | ScanItem::Other(_) if self.reader.is_interrupted() => {
                    Ok(())
                }
                ScanItem::Other(reason) if !is_counted => {
                    held_back.reject(&reason, location);
                    Ok(())
                }
                ScanItem::Malformed(reason) | ScanItem::Other(reason) => {
                    self.reader.chunker().reject(location, &reason)
                }
            }
        })?;
        self.has_events |= has_events;
        text.take_error()?;
        if Format::of(text.tail()) == Format::Zip {
            return Err(user_error(
                "has a zip archive behind other data; unpack that: `unzip FILE`",
            ));
        }
        if !has_events && scanned.has_content {
            self.advice.get_or_insert(advice);
            self.without_events += 1;
        }
        match scanned.truncated_at {
            Some(line) if has_events => Err(user_error(format!(
                "the array is damaged or cut off at line {line}; the events before that are read"
            ))),
            _ if is_counted => Ok(EntryOutcome::Read),
            _ if scanned.has_content => Ok(EntryOutcome::Skipped("since it holds no event")),
            _ => Ok(EntryOutcome::Skipped("since it is empty")),
        }
    }

    fn finish(self, result: io::Result<()>) -> io::Result<()> {
        let mut problems = Vec::new();
        for (reason, entries) in &self.private {
            problems.push((InputProblem::Private, format!("{entries}: skipped, {reason}")));
        }
        let is_interrupted = self.reader.is_interrupted();
        let is_complete = !is_interrupted && result.is_ok() && self.read_errors.is_empty();
        for (cause, entries) in self.read_errors {
            problems.push((InputProblem::ReadFailed, format!("{entries}: {cause}")));
        }
        if !is_interrupted && let Err(error) = result {
            problems.push((InputProblem::ReadFailed, error.to_string()));
        }
        if is_complete
            && !self.has_events
            && self.private.is_empty()
            && let Some(advice) = self.advice
        {
            let advice = if self.without_events > 1 { NO_EVENT_ADVICE } else { advice };
            problems.push((InputProblem::NoEvent, format!("no event was found; {advice}")));
        }
        let problems = problems.into_iter().map(|(problem, text)| (self.file, problem, text));
        self.reader.chunker().tally().problems.extend(problems);
        self.reader.chunker().flush()
    }
}

/// A group of archive entries, displayed as "NAME and N more".
#[derive(Default)]
struct EntryGroup {
    first: String,
    count: u64,
}

impl EntryGroup {
    fn add(&mut self, name: &str) {
        if self.count == 0 {
            name.clone_into(&mut self.first);
        }
        self.count += 1;
    }
}

impl fmt::Display for EntryGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.count {
            0 | 1 => f.write_str(&self.first),
            count => write!(f, "{} and {} more", self.first, count - 1),
        }
    }
}

/// An error that already gives the cause and the fix. Outer layers pass it through unchanged.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct UserFacingError(String);

fn user_error(text: impl Into<String>) -> io::Error {
    io::Error::other(UserFacingError(text.into()))
}

/// Converts an error from the decoder for `format` into a user-facing message with advice.
fn decode_error(format: &str, error: io::Error) -> io::Error {
    let is_explained = error.get_ref().is_some_and(|inner| inner.is::<UserFacingError>());
    if is_explained || error.raw_os_error().is_some() {
        return error;
    }
    let cause = printable(&error.to_string());
    user_error(if error.kind() == ErrorKind::OutOfMemory {
        format!("needs too much memory; unpack it: `{format} -dc FILE | zeolite-relay import`")
    } else if cause.contains("requires too much memory") {
        "needs too much memory; unpack it: `zstd -dc --long=31 FILE | zeolite-relay import`".into()
    } else {
        format!("the {format} data is damaged or cut off ({cause}); copy the file again")
    })
}
