//! Follows the text between events, to tell the JSON that wraps them from lines that are something else.
//!
//! It decides which lines count as refused, and whether a list of events was left open. It never hides an
//! event, so a stray bracket or quote does no harm.

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Token {
    /// The start of the text, a comma, or `[`.
    #[default]
    Separator,
    ObjectStart,
    Colon,
    /// As in `window.data = [`.
    Assignment,
    Value,
}

#[derive(Clone, Copy, Default)]
struct Position {
    /// The brackets that are open.
    depth: u64,
    last: Token,
}

#[derive(Default)]
struct Line {
    start: Position,
    is_in_string: bool,
    is_after_backslash: bool,
    /// Whether it has more than blanks and empty arrays.
    has_content: bool,
    /// Whether it has something that JSON does not allow.
    has_noise: bool,
    /// Whether an event or a refusal stands for it.
    is_counted: bool,
}

#[derive(Default)]
pub(super) struct Surroundings {
    position: Position,
    line: Line,
    /// Whether a bracket around the latest event is still open.
    is_in_list: bool,
    /// The depth at a damaged event, whose own brackets may never close.
    depth_at_damage: Option<u64>,
    had_content: bool,
}

impl Surroundings {
    /// Takes a byte that is no line break and no part of an event.
    pub(super) fn take(&mut self, byte: u8) {
        if self.line.is_in_string {
            return self.take_in_string(byte);
        }
        match byte {
            // RFC 7464 puts 0x1e before each value, and DOS 0x1a at the end of a file.
            b' ' | b'\t' | 0x1e | 0x1a => return,
            b'[' => return self.open(Token::Separator),
            b']' | b'}' if self.position.depth > 0 => return self.close(),
            b';' => return,
            b'{' => self.open(Token::ObjectStart),
            b'"' => self.line.is_in_string = true,
            b',' => self.position.last = Token::Separator,
            b':' => self.position.last = Token::Colon,
            b'0'..=b'9' | b'+' | b'-' | b'.' | b'e' | b'E' => self.take_value(),
            b'=' => {
                self.take_noise();
                self.position.last = Token::Assignment;
            }
            _ => self.take_noise(),
        }
        self.line.has_content = true;
    }

    fn take_in_string(&mut self, byte: u8) {
        if byte == b'"' && !self.line.is_after_backslash {
            self.line.is_in_string = false;
            self.take_value();
        }
        self.line.is_after_backslash = byte == b'\\' && !self.line.is_after_backslash;
    }

    fn open(&mut self, token: Token) {
        if !self.line.has_noise || self.position.last == Token::Assignment {
            self.position = Position { depth: self.position.depth + 1, last: token };
        }
    }

    fn close(&mut self) {
        self.position = Position { depth: self.position.depth - 1, last: Token::Value };
        self.is_in_list &= self.position.depth > 0;
    }

    /// Takes a whole value that holds no event.
    pub(super) fn take_value(&mut self) {
        self.line.has_content = true;
        if !self.line.has_noise || self.line.is_counted {
            self.position.last = Token::Value;
        }
    }

    /// Takes something that is no JSON. The brackets before it in a line of a log mean nothing.
    pub(super) fn take_noise(&mut self) {
        if self.line.is_in_string {
            return;
        }
        self.line.has_content = true;
        self.line.has_noise = true;
        if !self.line.is_counted {
            self.position = self.line.start;
        }
    }

    /// Takes a whole value that is counted, as events or as refused, or that needs no count.
    pub(super) fn take_counted(&mut self) {
        if let Some(depth) = self.depth_at_damage.take() {
            self.position.depth = self.position.depth.min(depth);
        }
        // No list has two values without a comma.
        if matches!(self.position.last, Token::Value | Token::ObjectStart) {
            self.position.depth = 0;
        }
        self.is_in_list = self.position.depth > 0;
        self.line.is_counted = true;
        self.take_value();
    }

    /// Notes a damaged event, whose bytes follow.
    pub(super) fn begin_damaged(&mut self) {
        self.take_counted();
        self.depth_at_damage = Some(self.position.depth);
    }

    /// Notes that the next quote ends a string.
    pub(super) fn enter_string(&mut self) {
        self.line.is_in_string = true;
        self.line.is_after_backslash = false;
    }

    /// Returns whether the line is to be refused.
    pub(super) fn end_line(&mut self) -> bool {
        if self.line.is_in_string {
            self.line.is_in_string = false;
            self.take_noise();
        }
        let Line { start, has_content, has_noise, is_counted, .. } = self.line;
        let opens_list = self.position.depth > start.depth;
        let is_in_json = start.depth > 0 && !has_noise;
        self.had_content |= has_content;
        self.line = Line { start: self.position, ..Line::default() };
        has_content && !is_counted && !opens_list && !is_in_json
    }

    /// Whether a value that begins here stands where an event would: alone, or in an array.
    pub(super) fn expects_event(&self) -> bool {
        !self.line.is_in_string && !self.line.has_noise && self.position.last != Token::Colon
    }

    pub(super) fn is_outside_brackets(&self) -> bool {
        self.position.depth == 0
    }

    pub(super) fn is_in_list(&self) -> bool {
        self.is_in_list
    }

    pub(super) fn had_content(&self) -> bool {
        self.had_content || self.position.depth > 0
    }
}
