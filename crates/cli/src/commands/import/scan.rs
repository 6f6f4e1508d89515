//! Extracts events from arbitrary text, such as JSON, CSV, SQL dumps and logs.
//!
//! Every `{` outside an event is a candidate:
//!
//! | found there | action |
//! |---|---|
//! | an event | parse it. Ignore events embedded in its strings, as in a repost |
//! | another object, or a protocol message | extract the events inside it |
//! | an object inside a string or CSV field | unquote the field and scan it |
//! | a malformed event | reject it, and resume right after the `{` |
//!
//! Parsing never depends on the brackets and quotes before a `{`, so corruption loses only the
//! events it touches. A wrong guess about quoting or encoding is harmless: the id check fails.

mod json_context;
mod json_probe;
mod quoting;
#[cfg(test)]
mod tests;

use std::io::{self, BufRead};

use zeolite_proto::{Event, EventError, EventParser, InvalidEvent, Reason};

use self::json_context::JsonContext;
use self::json_probe::{End, Probe};
use self::quoting::{FieldReader, Quoting};
use super::lookahead::Lookahead;

/// Recursion limit for nested objects and strings: a probe's maximum depth, plus some quoting.
const NESTING_MAX: usize = json_probe::DEPTH_MAX + 8;

/// Allowance for indentation and escapes in a value, on top of twice the event size limit.
const FORMATTING_BYTES_MAX: usize = 4 << 20;

/// Above this size, stop re-probing a value after every read, which would take quadratic time.
const EAGER_PROBE_BYTES_MAX: usize = 512 << 10;

/// Lookahead used to detect an object's quoting style, or that an array is a protocol message.
const HEAD_BYTES: usize = 256;

/// A BOM can also appear mid-stream, if files were concatenated.
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

const TRUNCATED: &str = "the event is cut off";
const MALFORMED: &str = "the event is not valid JSON";

pub(super) enum ScanItem<'a> {
    /// An event, and the length of its JSON.
    Event(Event, usize),
    /// An unparsed line that looks like one JSON value. Pass it to [`Scanner::scan_line`].
    Line(&'a [u8]),
    /// An event that [can never be valid](InvalidEvent).
    Invalid(Reason),
    /// Other text that looks like an event, but cannot be parsed as one.
    Malformed(Reason),
    /// A line or value that doesn't resemble an event.
    Other(Reason),
}

/// Receives each item with its line number. Returning an error stops the scan.
pub(super) type Sink<'a> = dyn FnMut(u64, ScanItem<'_>) -> io::Result<()> + 'a;

pub(super) struct ScanSummary {
    /// False if the input held only whitespace and empty arrays.
    pub(super) has_content: bool,
    /// The last line number, if the input ended inside an array of events.
    pub(super) truncated_at: Option<u64>,
}

pub(super) struct Scanner {
    parser: EventParser,
    event_bytes_max: usize,
}

impl Scanner {
    pub(super) fn new(event_bytes_max: usize) -> Self {
        Self { parser: EventParser::new(), event_bytes_max }
    }

    /// Scans the whole input. After the first event, plain NDJSON lines are emitted unparsed, so
    /// that the workers can parse them in parallel.
    pub(super) fn scan(
        &mut self,
        input: &mut Lookahead<'_>,
        sink: &mut Sink<'_>,
    ) -> io::Result<ScanSummary> {
        Scan::new(self, input, sink, 0).run()
    }

    /// Parses the contents of a [`ScanItem::Line`]. Never emits another `ScanItem::Line`.
    pub(super) fn scan_line(&mut self, line: &[u8], mut emit: impl FnMut(ScanItem<'_>)) {
        if let Ok(text) = simdutf8::basic::from_utf8(line)
            && let Ok(event) = self.parser.parse(text)
        {
            return emit(ScanItem::Event(event, line.len()));
        }
        let mut sink = |_, found: ScanItem<'_>| {
            emit(found);
            Ok(())
        };
        self.scan(&mut Lookahead::new(line), &mut sink).expect("the sink does not fail");
    }

    /// Scans nested text, emitting only valid and malformed events. Returns whether it found any.
    fn scan_nested_text(
        &mut self,
        mut part: Lookahead<'_>,
        nesting: usize,
        sink: &mut Sink<'_>,
    ) -> io::Result<bool> {
        let mut has_any = false;
        let mut sink = |line, found: ScanItem<'_>| {
            if matches!(found, ScanItem::Other(_)) {
                return Ok(());
            }
            has_any = true;
            sink(line, found)
        };
        Scan::new(self, &mut part, &mut sink, nesting + 1).run()?;
        Ok(has_any)
    }

    fn parse(&mut self, json: &[u8]) -> Result<Event, Reason> {
        let text = simdutf8::basic::from_utf8(json)
            .map_err(|_| Reason::invalid("line is not UTF-8; convert the file with iconv"))?;
        let parsed = self.parser.parse(text);
        let is_too_long = |json: &[u8]| json.len() > self.event_bytes_max;
        match parsed {
            // The size limit applies to the compact JSON, so indentation doesn't count.
            Ok(event) if !is_too_long(json) || !is_too_long(event.json()) => Ok(event),
            Err(error) if !is_too_long(json) => Err(reason(error)),
            _ => Err(self.too_long_reason()),
        }
    }

    fn too_long_reason(&self) -> Reason {
        Reason::invalid(format!("event is longer than {} bytes", self.event_bytes_max))
    }

    /// How many bytes to wait for if a value is unfinished after `length`. The input may pause at the
    /// end of an event, so waiting for more than one further byte could hold that event back.
    fn next_probe_bytes(&self, length: usize) -> usize {
        if length < self.event_bytes_max.min(EAGER_PROBE_BYTES_MAX) {
            length + 1
        } else {
            self.value_bytes_max().min(2 * length)
        }
    }

    /// Maximum number of bytes to buffer for one JSON value.
    fn value_bytes_max(&self) -> usize {
        2 * self.event_bytes_max + FORMATTING_BYTES_MAX
    }
}

/// Strips the quoted input from a parse error, so that errors with one cause are tallied together.
fn reason(error: EventError) -> Reason {
    let EventError::Json(text) = &error else { return error.into() };
    match text.rsplit_once(", expected ") {
        Some((_, expected)) => Reason::invalid(format!("expected {expected}")),
        None => Reason::invalid(MALFORMED),
    }
}

/// The state of one pass over the input.
struct Scan<'a, 'input, 'sink> {
    scanner: &'a mut Scanner,
    input: &'a mut Lookahead<'input>,
    sink: &'a mut Sink<'sink>,
    nesting: usize,
    line: u64,
    context: JsonContext,
    has_event: bool,
    /// Last line of the latest malformed event. Strings up to here aren't searched for events.
    malformed_through: u64,
}

impl<'a, 'input, 'sink> Scan<'a, 'input, 'sink> {
    fn new(
        scanner: &'a mut Scanner,
        input: &'a mut Lookahead<'input>,
        sink: &'a mut Sink<'sink>,
        nesting: usize,
    ) -> Self {
        let context = JsonContext::default();
        Self {
            scanner,
            input,
            sink,
            nesting,
            line: 1,
            context,
            has_event: false,
            malformed_through: 0,
        }
    }

    fn run(mut self) -> io::Result<ScanSummary> {
        loop {
            match self.input.peek("false".len()) {
                [] => break,
                [b'\r', b'\n', ..] => self.input.consume(1),
                [b'\n' | b'\r', ..] => {
                    self.input.consume(1);
                    self.end_line()?;
                    self.line += 1;
                    self.emit_plain_line()?;
                }
                [b'{', ..] => self.read_object()?,
                [b'[', ..] => self.read_array()?,
                [b't', b'r', b'u', b'e', ..] | [b'n', b'u', b'l', b'l', ..] => self.skip_word(4),
                [b'f', b'a', b'l', b's', b'e', ..] => self.skip_word(5),
                text if text.starts_with(BYTE_ORDER_MARK) => {
                    self.input.consume(BYTE_ORDER_MARK.len());
                }
                [_, ..] => self.skip_byte(),
            }
        }
        self.end_line()?;
        let truncated_at = self.context.is_in_list().then_some(self.line);
        Ok(ScanSummary { has_content: self.context.had_content(), truncated_at })
    }

    fn skip_byte(&mut self) {
        self.context.on_byte(self.input.peek(1)[0]);
        self.input.consume(1);
    }

    /// Skips `true`, `false` or `null`, reporting it to the context tracker as a number.
    fn skip_word(&mut self, length: usize) {
        self.context.on_byte(b'0');
        self.input.consume(length);
    }

    fn skip_value(&mut self, length: usize) {
        self.line += count_line_breaks(&self.input.peek(length)[..length]);
        self.input.consume(length);
    }

    fn end_line(&mut self) -> io::Result<()> {
        if self.context.end_line() && self.line > self.malformed_through {
            (self.sink)(self.line, ScanItem::Other(Reason::invalid("the line has no event")))?;
        }
        Ok(())
    }

    /// NDJSON fast path: emits the next line unparsed if it starts and ends like a JSON value.
    fn emit_plain_line(&mut self) -> io::Result<()> {
        if self.nesting > 0 || !self.has_event || !self.context.is_outside_brackets() {
            return Ok(());
        }
        let Some(length) = self.line_length() else { return Ok(()) };
        let line = &self.input.peek(length)[..length];
        if let [b'{', b'"', .., b'}'] | [b'[', b'"', .., b']'] = line {
            (self.sink)(self.line, ScanItem::Line(line))?;
            self.context.on_reported_value();
            self.input.consume(length);
        }
        Ok(())
    }

    /// Returns the next line's length, or `None` if it is unterminated or too long for an event.
    fn line_length(&mut self) -> Option<usize> {
        let bytes_max = self.scanner.event_bytes_max;
        let mut searched = 0;
        while searched <= bytes_max {
            let text = self.input.peek(searched + 1);
            match memchr::memchr2(b'\n', b'\r', &text[searched..]) {
                Some(at) => return Some(searched + at).filter(|length| *length <= bytes_max),
                None if text.len() == searched => break,
                None => searched = text.len(),
            }
        }
        None
    }

    /// Probes the next value, reading input as needed. The flag is true if it's too long to buffer.
    fn probe(&mut self) -> (Probe, bool) {
        let bytes_max = self.scanner.value_bytes_max();
        let mut wanted = HEAD_BYTES;
        loop {
            let text = self.input.peek(wanted);
            let probe = Probe::of(&text[..text.len().min(bytes_max)]);
            if probe.end != End::Unfinished || text.len() < wanted {
                return (probe, false);
            }
            if text.len() >= bytes_max {
                return (probe, true);
            }
            wanted = self.scanner.next_probe_bytes(text.len());
        }
    }

    fn head(&mut self) -> &[u8] {
        let text = self.input.peek(HEAD_BYTES);
        &text[..text.len().min(HEAD_BYTES)]
    }

    /// Buffers and scans a protocol message. Other arrays are unbounded, so they are streamed.
    fn read_array(&mut self) -> io::Result<()> {
        let Some(is_event) = message_type(self.head()).map(|name| name == b"EVENT") else {
            self.skip_byte();
            return Ok(());
        };
        let (probe, _) = self.probe();
        if probe.end != End::Complete {
            // Don't track the `[` as an open array, so a truncated message affects only itself.
            self.input.consume(1);
            return Ok(());
        }
        if !self.scan_inside_value(probe.length)? && is_event {
            (self.sink)(
                self.line,
                ScanItem::Malformed(Reason::invalid("the message has no event")),
            )?;
        }
        self.context.on_reported_value();
        self.skip_value(probe.length);
        Ok(())
    }

    fn read_object(&mut self) -> io::Result<()> {
        if let Some(quoting) = Quoting::detect(self.head()) {
            return self.read_field(quoting);
        }
        let (probe, is_too_long) = self.probe();
        if probe.end != End::Complete {
            return self.read_incomplete(&probe, is_too_long);
        }
        let reason = match self.scanner.parse(&self.input.peek(probe.length)[..probe.length]) {
            Ok(event) => return self.emit_event(event, probe.length),
            Err(reason) => reason,
        };
        if let Some((event, length)) = self.parse_as_quoted(&probe) {
            return self.emit_event(event, length);
        }
        if !probe.is_event() && self.scan_inside_value(probe.length)? {
            self.context.on_reported_value();
        } else if probe.event_field_count() >= 3 {
            let item = match InvalidEvent::from_json(&self.input.peek(probe.length)[..probe.length])
            {
                Some(_) => ScanItem::Invalid(reason),
                None => ScanItem::Malformed(reason),
            };
            (self.sink)(self.line, item)?;
            self.context.on_reported_value();
        } else if self.context.expects_event() {
            (self.sink)(self.line, ScanItem::Other(reason))?;
            self.context.on_reported_value();
        } else {
            self.context.on_value();
        }
        self.skip_value(probe.length);
        Ok(())
    }

    fn emit_event(&mut self, event: Event, length: usize) -> io::Result<()> {
        (self.sink)(self.line, ScanItem::Event(event, length))?;
        self.has_event = true;
        self.malformed_through = 0;
        self.context.on_reported_value();
        self.skip_value(length);
        Ok(())
    }

    fn read_incomplete(&mut self, probe: &Probe, is_too_long: bool) -> io::Result<()> {
        if let Some((event, length)) = self.parse_as_quoted(probe) {
            return self.emit_event(event, length);
        }
        if probe.is_start_of_event() {
            let reason = match probe.end {
                _ if is_too_long => self.scanner.too_long_reason(),
                End::Malformed => Reason::invalid(MALFORMED),
                _ => Reason::invalid(TRUNCATED),
            };
            (self.sink)(self.line, ScanItem::Malformed(reason))?;
            let text = &self.input.peek(probe.length)[..probe.length];
            self.malformed_through = self.line + count_line_breaks(text);
            self.context.on_malformed_event();
        } else if probe.end != End::Unfinished && !probe.has_inner_object {
            self.context.on_non_json();
        }
        self.skip_byte();
        Ok(())
    }

    /// Retries the parse with `COPY` and SQL unquoting, which can't be detected from an object's
    /// keys. Returns the event and its length in the input.
    fn parse_as_quoted(&mut self, probe: &Probe) -> Option<(Event, usize)> {
        if probe.event_field_count() == 0 {
            return None;
        }
        let quotings = [(Quoting::Copy, b"\\\\"), (Quoting::Sql, b"''")];
        quotings.into_iter().find_map(|(quoting, sign)| {
            memchr::memmem::find(&self.input.peek(probe.length)[..probe.length], sign)?;
            self.parse_unquoted(quoting)
        })
    }

    fn parse_unquoted(&mut self, quoting: Quoting) -> Option<(Event, usize)> {
        let mut wanted = HEAD_BYTES;
        loop {
            let raw = self.input.peek(wanted);
            let raw = &raw[..raw.len().min(2 * wanted)];
            let (text, used) = quoting.unquote(raw, usize::MAX);
            let probe = Probe::of(&text);
            if probe.end == End::Complete {
                let event = self.scanner.parse(&text[..probe.length]).ok()?;
                return Some((event, quoting.unquote(raw, probe.length).1));
            }
            // The last byte may be half of an escape.
            let needs_more = probe.end == End::Unfinished && used + 1 >= raw.len();
            if !needs_more || raw.len() < wanted || raw.len() >= self.scanner.value_bytes_max() {
                return None;
            }
            wanted = self.scanner.next_probe_bytes(raw.len());
        }
    }

    /// Scans inside the next value, which must be complete. Returns whether it emitted anything.
    fn scan_inside_value(&mut self, length: usize) -> io::Result<bool> {
        let inside = &self.input.peek(length)[1..length];
        if self.nesting >= NESTING_MAX || !inside.contains(&b'{') {
            return Ok(false);
        }
        let mut sink = |line, found: ScanItem<'_>| (self.sink)(self.line + line - 1, found);
        self.scanner.scan_nested_text(Lookahead::new(inside), self.nesting, &mut sink)
    }

    fn read_field(&mut self, quoting: Quoting) -> io::Result<()> {
        if self.nesting >= NESTING_MAX || self.line <= self.malformed_through {
            self.skip_byte();
            return Ok(());
        }
        let mut field = FieldReader::new(self.input, quoting);
        let mut sink = |_, found: ScanItem<'_>| (self.sink)(self.line, found);
        let has_any =
            self.scanner.scan_nested_text(Lookahead::new(&mut field), self.nesting, &mut sink)?;
        self.line += field.lines;
        if has_any {
            self.context.on_reported_value();
        } else {
            self.context.on_value();
        }
        if quoting != Quoting::Copy {
            self.context.enter_string();
        }
        Ok(())
    }
}

/// Returns the type of the protocol message that starts `text`, such as `EVENT` or `NEG-MSG`.
fn message_type(text: &[u8]) -> Option<&[u8]> {
    let rest = text[1..].trim_ascii_start().strip_prefix(b"\"")?;
    let length = rest.iter().position(|byte| !byte.is_ascii_uppercase() && *byte != b'-')?;
    (length >= 2 && rest[length] == b'"').then(|| &rest[..length])
}

/// Counts LF, CR LF and CR.
fn count_line_breaks(text: &[u8]) -> u64 {
    let is_last = |at: &usize| !text[*at..].starts_with(b"\r\n");
    memchr::memchr2_iter(b'\n', b'\r', text).filter(is_last).count() as u64
}
