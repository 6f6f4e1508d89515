//! Cuts an input into events. Holds one chunk in memory at most.

use std::io::{self, BufRead, Read};
use std::ops::Range;

use serde_json::Deserializer;
use serde_json::value::RawValue;

use super::tally::Place;

/// Events in a chunk. A chunk is what one worker parses and verifies in one go, and what the
/// admitter takes in one step: signatures, index keys and commits all cost less in large batches.
const CHUNK_EVENTS_MAX: usize = 4096;

/// Bytes in a chunk, one more line aside: 1,900 events as on public relays.
const CHUNK_BYTES_MAX: usize = 4 << 20;

/// An array ends the import if one of its events is larger: it must be parsed to find its end.
const ARRAY_EVENT_BYTES_MAX: u64 = 16 << 20;

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Consecutive lines of one input, each with an event or a message, or events of an array.
#[derive(Debug, Default)]
pub(crate) struct Chunk {
    text: Vec<u8>,
    lines: Vec<(Place, Range<usize>)>,
    /// Why the input ends here too early.
    pub(crate) unread: Option<(usize, String)>,
}

impl Chunk {
    pub(crate) fn unread(file: usize, error: &io::Error) -> Self {
        Self { unread: Some((file, error.to_string())), ..Self::default() }
    }

    pub(crate) fn lines(&self) -> impl Iterator<Item = (Place, &[u8])> {
        self.lines.iter().map(|(place, range)| (*place, &self.text[range.clone()]))
    }

    fn is_full(&self, bytes_max: usize) -> bool {
        self.lines.len() >= CHUNK_EVENTS_MAX || self.text.len() >= bytes_max.min(CHUNK_BYTES_MAX)
    }
}

/// Reads one input to its end. `sink` takes each chunk and answers whether it wants more.
///
/// Each line holds an event or a message such as `["EVENT",{...}]`, or an array of events begins there,
/// which may have any number of lines. Of a longer line only the first `line_bytes_max` bytes are kept.
/// A damaged array is an error, since nobody knows where its next event begins.
pub(crate) fn read(
    input: &mut dyn BufRead,
    file: usize,
    line_bytes_max: usize,
    chunk_bytes_max: usize,
    sink: &mut dyn FnMut(Chunk) -> bool,
) -> io::Result<()> {
    let (place, chunk) = (Place { file, line: 1 }, Chunk::default());
    let mut reader = Reader { input, line_bytes_max, place, chunk, is_in_array: false };
    let result = loop {
        match reader.read_next() {
            Ok(true) => {}
            ended => break ended.map(drop),
        }
        if reader.chunk.is_full(chunk_bytes_max) {
            let bytes = reader.chunk.text.capacity();
            if !sink(std::mem::take(&mut reader.chunk)) {
                return Ok(());
            }
            reader.chunk.text.reserve_exact(bytes);
        }
    };
    if !reader.chunk.lines.is_empty() {
        sink(reader.chunk);
    }
    result
}

struct Reader<'a> {
    input: &'a mut dyn BufRead,
    line_bytes_max: usize,
    /// The next line.
    place: Place,
    chunk: Chunk,
    is_in_array: bool,
}

impl Reader<'_> {
    /// Reads a line, or the next part of an array. False at the end of the input.
    fn read_next(&mut self) -> io::Result<bool> {
        match (self.is_in_array, self.next_byte()?) {
            (false, None) => return Ok(false),
            (false, Some(b'[')) => {
                self.input.consume(1);
                // A message begins with its name.
                self.is_in_array = self.next_byte()? != Some(b'"');
                if !self.is_in_array {
                    self.read_line("[")?;
                }
            }
            (false, Some(_)) => self.read_line("")?,
            (true, Some(b'{')) => self.read_event_of_array()?,
            (true, Some(byte @ (b',' | b']'))) => {
                self.input.consume(1);
                self.is_in_array = byte == b',';
            }
            (true, _) => return Err(self.damaged_array()),
        }
        Ok(true)
    }

    /// Skips blank characters and byte order marks, which files have in the middle if they were put one
    /// behind the other. The next byte stays in the input.
    fn next_byte(&mut self) -> io::Result<Option<u8>> {
        loop {
            let Some(&byte) = self.input.fill_buf()?.first() else { return Ok(None) };
            if !byte.is_ascii_whitespace() && !BYTE_ORDER_MARK.contains(&byte) {
                return Ok(Some(byte));
            }
            self.place.line += u64::from(byte == b'\n');
            self.input.consume(1);
        }
    }

    /// Reads the rest of a line that begins with `head`.
    fn read_line(&mut self, head: &str) -> io::Result<()> {
        let (start, text) = (self.chunk.text.len(), &mut self.chunk.text);
        text.extend_from_slice(head.as_bytes());
        // `read_until` is slower to find the end.
        let end_max = text.len() + self.line_bytes_max;
        loop {
            let bytes = self.input.fill_buf()?;
            let line_end = memchr::memchr(b'\n', bytes);
            let length = line_end.map_or(bytes.len(), |at| at + 1);
            text.extend_from_slice(&bytes[..length.min(end_max - text.len())]);
            self.input.consume(length);
            if line_end.is_some() || length == 0 {
                break;
            }
        }
        let end = start + text[start..].trim_ascii_end().len();
        self.chunk.lines.push((self.place, start..end));
        self.place.line += 1;
        Ok(())
    }

    fn read_event_of_array(&mut self) -> io::Result<()> {
        let input = Read::take(&mut *self.input, ARRAY_EVENT_BYTES_MAX);
        let next = Deserializer::from_reader(input).into_iter::<Box<RawValue>>().next();
        let event = match next {
            Some(Ok(event)) => event,
            Some(Err(error)) if error.is_io() => return Err(error.into()),
            Some(Err(error)) => {
                self.place.line += error.line() as u64 - 1;
                return Err(self.damaged_array());
            }
            None => return Err(self.damaged_array()),
        };
        let (start, event) = (self.chunk.text.len(), event.get().as_bytes());
        self.chunk.text.extend_from_slice(&event[..event.len().min(self.line_bytes_max)]);
        self.chunk.lines.push((self.place, start..self.chunk.text.len()));
        self.place.line += event.iter().filter(|byte| **byte == b'\n').count() as u64;
        Ok(())
    }

    fn damaged_array(&self) -> io::Error {
        let line = self.place.line;
        io::Error::other(format!(
            "the array is damaged or cut off at line {line}; the rest is not read"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: usize = 20;

    /// An input gives these lines, and then perhaps an error. Read through buffers of every small size,
    /// since a cut may fall anywhere.
    fn check(text: &str, expected: &[(u64, &str)], error: Option<&str>) {
        for capacity in [1, 2, 3, 7, 4096] {
            let mut found = Vec::new();
            let mut input = io::BufReader::with_capacity(capacity, text.as_bytes());
            let mut sink = |chunk: Chunk| {
                let text = |line: &[u8]| String::from_utf8_lossy(line).into_owned();
                found.extend(chunk.lines().map(|(place, line)| (place.line, text(line))));
                true
            };
            let result =
                read(&mut input, 0, MAX, usize::MAX, &mut sink).map_err(|error| error.to_string());
            let found: Vec<_> = found.iter().map(|(line, text)| (*line, text.as_str())).collect();
            assert_eq!(found, expected, "{text:?} by {capacity}");
            let is_expected = |found: &String| error.is_some_and(|error| found.contains(error));
            assert!(result.as_ref().err().map_or(error.is_none(), is_expected), "{result:?}");
        }
    }

    #[test]
    fn lines_are_cut_at_their_bound() {
        check("", &[], None);
        check("{}\n{\"a\":1}", &[(1, "{}"), (2, "{\"a\":1}")], None);
        check("\u{feff}{}\r\n\r\n  \n\u{feff}{}\r\n", &[(1, "{}"), (4, "{}")], None);
        check("[\"EVENT\",{}]\n{}\n", &[(1, "[\"EVENT\",{}]"), (2, "{}")], None);
        let edge = "x".repeat(MAX);
        check(&format!("{edge}\n{edge}yz\n{{}}"), &[(1, &edge), (2, &edge), (3, "{}")], None);
    }

    #[test]
    fn arrays_are_read_up_to_their_first_damage() {
        check("[]", &[], None);
        check(
            "[{},\n{\"a\":\"}\\\"{\"}]\n{}",
            &[(1, "{}"), (2, "{\"a\":\"}\\\"{\"}"), (3, "{}")],
            None,
        );
        let pretty = "{\n  \"a\": [\n1]\n}";
        check(&format!("[\n{pretty},\n{pretty}\n]"), &[(2, pretty), (6, pretty)], None);
        let long = format!("[{{\"a\":\"{}\"}},\n{{}}]", "x".repeat(100));
        check(&long, &[(1, &long[1..=MAX]), (2, "{}")], None);
        for damaged in ["[{},\n17, {}]", "[{},\n{\"a\":", "[{},\n{\"a\" 1}]", "[{},{\nx}]", "[{}\n"]
        {
            check(damaged, &[(1, "{}")], Some("at line 2;"));
        }
    }

    #[test]
    fn reading_ends_when_nothing_more_is_wanted() {
        let mut chunks = 0;
        let text = "{}\n".repeat(10 * CHUNK_EVENTS_MAX);
        let mut sink = |_| {
            chunks += 1;
            chunks < 3
        };
        read(&mut text.as_bytes(), 0, MAX, usize::MAX, &mut sink).expect("memory can be read");
        assert_eq!(chunks, 3);
    }
}
