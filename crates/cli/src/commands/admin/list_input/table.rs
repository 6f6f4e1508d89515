//! Recognises the parts of a list that is a table, such as CSV: its header, and its further columns.

use zeolite_policy::{entry_field, may_be_entry};

use super::{is_gap, is_separator};

/// A header's first column has one of these words. Any other line could be a mistyped entry.
const COLUMN_WORDS: &str = "account address author cidr event eventid hex host id ip ipaddress ipv4 \
    ipv6 key kind network note npub pubkey publickey range spammer subnet user";

/// Half the length of a key in hex, which need not have a digit.
const NAME_BYTES_MAX: usize = 32;

/// Whether `text` starts with a line of column names, and goes on after it.
pub(super) fn is_header(method: &str, text: &str) -> bool {
    let Some((line, _)) = text.trim_end().split_once('\n') else { return false };
    let line = line.replace('"', "").to_lowercase();
    let first_column = line.split([',', ';', '\t']).next().unwrap_or_default();
    let is_known = |word: &str| {
        let singular = word.strip_suffix('s').unwrap_or(word);
        COLUMN_WORDS.split(' ').any(|known| known == word || known == singular)
    };
    let is_name = |word: &str| word.len() <= NAME_BYTES_MAX && !word.contains(char::is_numeric);
    let is_value = |word: &str| !is_name(word) && may_be_entry(method, word);
    first_column.split([' ', '_', '-', '\r']).any(is_known)
        && !line.contains(['[', '{'])
        && !line.split(is_separator).any(is_value)
}

/// Whether a word after an IP address is a count, a date or a time, and so no mistyped address.
pub(super) fn is_count_or_date(method: &str, word: &str) -> bool {
    if entry_field(method) != Some("ip") {
        return false;
    }
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let has_three = |separators: &[char], is_plausible: fn(&[&str]) -> bool| {
        let date = word.split_once('T').map_or(word, |(date, _)| date);
        let parts = Vec::from_iter(date.splitn(3, separators));
        parts.len() == 3 && parts.iter().all(|part| is_number(part)) && is_plausible(&parts)
    };
    is_number(word)
        || has_three(&['-', '/', '.'], |parts| parts.iter().any(|part| part.len() == 4))
        || has_three(&[':'], |parts| parts.iter().all(|part| part.len() <= 2))
}

/// Rejects a row with several entries, since a later column may name someone else, such as a reporter.
/// A line is a row if it has a reason, or if it is not the list's only line.
pub(super) struct Rows {
    /// What the entries are, as [`entry_field`] names it.
    field: &'static str,
    first_line: Option<usize>,
    /// The line of the previous entry, and whether anything but spaces separates it from the next.
    previous: Option<(usize, bool)>,
    /// The first line whose entries could be columns.
    doubtful_line: Option<usize>,
}

impl Rows {
    pub(super) fn new(method: &str) -> Self {
        let field = entry_field(method).unwrap_or_default();
        Self { field, first_line: None, previous: None, doubtful_line: None }
    }

    pub(super) fn add_header(&mut self, line: usize) {
        self.first_line = Some(line);
    }

    /// `after` is the text that follows the entry.
    pub(super) fn add_entry(
        &mut self,
        line: usize,
        after: &str,
        has_reason: bool,
    ) -> Result<(), String> {
        let has_delimiter = after.chars().take_while(|c| is_gap(*c)).any(|c| c != ' ');
        let previous = self.previous.replace((line, has_delimiter));
        let first_line = *self.first_line.get_or_insert(line);
        let could_be_column = |is_delimited| match self.field {
            "kind" => false,
            "ip" => is_delimited || has_reason,
            _ => true,
        };
        if previous.is_some_and(|(at, is_delimited)| at == line && could_be_column(is_delimited)) {
            self.doubtful_line.get_or_insert(line);
        }
        match self.doubtful_line {
            Some(doubtful) if has_reason || line != first_line => Err(format!(
                "line {doubtful} is ambiguous: it has several entries, and a later column may name \
                 someone else, such as a reporter. Remove that column, or put each entry on a line \
                 of its own"
            )),
            _ => Ok(()),
        }
    }
}
