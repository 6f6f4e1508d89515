//! Finds where a JSON object or array ends, and whether it looks like an event.

/// Maximum nesting depth of a probe. This also bounds how many probes can scan the same byte.
pub(super) const DEPTH_MAX: usize = 16;

const EVENT_FIELDS: [&[u8]; 7] =
    [b"tags", b"content", b"id", b"pubkey", b"created_at", b"kind", b"sig"];

/// Bitmask for `tags` and `content` in `Probe::fields`.
const TAGS_AND_CONTENT_MASK: u8 = 0b11;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum End {
    #[default]
    Complete,
    /// The available input ends inside the value.
    Unfinished,
    /// A line ends within the value, and the next does not continue it.
    Truncated,
    Malformed,
}

#[derive(Default)]
pub(super) struct Probe {
    pub(super) end: End,
    /// Offset of the end of the last valid token.
    pub(super) length: usize,
    pub(super) has_inner_object: bool,
    /// Bitmask of the [`EVENT_FIELDS`] present in the outermost object.
    fields: u8,
    /// Whether the outermost object's most recent key is an event field.
    ends_in_event_field: bool,
}

/// The kind of token that the JSON grammar allows next.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Expected {
    Value,
    Key,
    Colon,
    Comma,
}

impl Probe {
    /// Probes the value at the start of `text`. Leaves validating numbers, escapes and trailing
    /// commas to the parser.
    pub(super) fn of(text: &[u8]) -> Self {
        let mut probe = Self::default();
        if let Err(end) = probe.read(text) {
            probe.end = end;
        }
        probe
    }

    pub(super) fn event_field_count(&self) -> u32 {
        self.fields.count_ones()
    }

    /// Whether a complete object looks like an event, so that its strings must not be searched.
    pub(super) fn is_event(&self) -> bool {
        let has_most_fields = self.fields & TAGS_AND_CONTENT_MASK == TAGS_AND_CONTENT_MASK
            && self.event_field_count() >= 5;
        self.event_field_count() == 7 || (has_most_fields && !self.has_inner_object)
    }

    /// Whether an incomplete object looks like the start of an event.
    pub(super) fn is_start_of_event(&self) -> bool {
        if self.has_inner_object {
            // Distinguish a truncated event, followed by another, from a wrapper like
            // `{"content":[{`.
            self.ends_in_event_field
                && (self.event_field_count() >= 2 || self.end == End::Truncated)
        } else {
            self.ends_in_event_field || self.event_field_count() >= 3
        }
    }

    fn read(&mut self, text: &[u8]) -> Result<(), End> {
        let mut closers = Vec::new();
        let mut next = Expected::Value;
        loop {
            let rest = text[self.length..].trim_ascii_start();
            let start = text.len() - rest.len();
            let mut length = 1;
            next = match (next, *rest.first().ok_or(End::Unfinished)?) {
                (Expected::Key, b'"') => {
                    length = string_length(rest)?;
                    if closers.len() == 1 {
                        self.record_field(&rest[1..length - 1]);
                    }
                    Expected::Colon
                }
                (Expected::Colon, b':') => Expected::Value,
                (Expected::Comma, b',') if closers.last() == Some(&b'}') => Expected::Key,
                (Expected::Comma, b',') => Expected::Value,
                (_, byte) if closers.last() == Some(&byte) => {
                    closers.pop();
                    Expected::Comma
                }
                (Expected::Value, b'{') if closers.len() < DEPTH_MAX => {
                    self.has_inner_object |= !closers.is_empty();
                    closers.push(b'}');
                    Expected::Key
                }
                (Expected::Value, b'[') if closers.len() < DEPTH_MAX => {
                    closers.push(b']');
                    Expected::Value
                }
                (Expected::Value, b'"') => {
                    length = string_length(rest)?;
                    Expected::Comma
                }
                (Expected::Value, b'-' | b'0'..=b'9' | b't' | b'f' | b'n') => {
                    let is_end =
                        |byte: &u8| !byte.is_ascii_alphanumeric() && !b"+-.".contains(byte);
                    length = rest.iter().position(is_end).ok_or(End::Unfinished)?;
                    Expected::Comma
                }
                _ if has_line_break(&text[self.length..start]) => return Err(End::Truncated),
                _ => return Err(End::Malformed),
            };
            self.length = start + length;
            if closers.is_empty() {
                return Ok(());
            }
        }
    }

    fn record_field(&mut self, name: &[u8]) {
        let index = EVENT_FIELDS.iter().position(|field| *field == name);
        self.ends_in_event_field = index.is_some();
        self.fields |= index.map_or(0, |index| 1 << index);
    }
}

/// The length of the string at the start of `text`, with its quotes.
fn string_length(text: &[u8]) -> Result<usize, End> {
    let mut at = 1;
    loop {
        let special = memchr::memchr3(b'"', b'\n', b'\r', &text[at..]).ok_or(End::Unfinished)?;
        at += special + 1;
        if text[at - 1] != b'"' {
            return Err(End::Truncated);
        }
        let backslashes = text[..at - 1].iter().rev().take_while(|byte| **byte == b'\\').count();
        if backslashes.is_multiple_of(2) {
            return Ok(at);
        }
    }
}

fn has_line_break(text: &[u8]) -> bool {
    memchr::memchr2(b'\n', b'\r', text).is_some()
}
