//! Lenient parsers for values that users type or paste. They are not used for protocol messages.
//!
//! Each parser accepts any unambiguous spelling, and rejects ambiguous input. Errors never echo
//! input that could be a secret.

mod addresses;
mod durations;
mod files;
mod filters;
mod keys;
mod numbers;
mod paths;
mod times;

pub use addresses::{relay_url, socket_address};
pub use durations::{age, duration};
pub use files::text_file;
pub use filters::filter;
pub use keys::{event_address, event_id, pubkey, relay_hints};
pub(crate) use numbers::normalise_integer;
pub use numbers::{kind, size};
pub use paths::path;
pub use times::{date, time};

/// Explains why a value was rejected, and what to write instead.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ValueError(String);

impl ValueError {
    pub fn new(cause: impl Into<String>) -> Self {
        Self(cause.into())
    }
}

const QUOTES: [(char, char); 8] = [
    ('"', '"'),
    ('\'', '\''),
    ('`', '`'),
    ('“', '”'),
    ('„', '“'),
    ('‘', '’'),
    ('«', '»'),
    ('<', '>'),
];

/// Trims copy-and-paste debris: whitespace, invisible characters and one pair of quotes.
pub fn tidy(text: &str) -> &str {
    let text = text.trim_matches(is_blank);
    let unquoted = QUOTES.iter().find_map(|&(open, close)| {
        let inner = text.strip_prefix(open)?.strip_suffix(close)?;
        // Don't strip the outer quotes of `"a", "b"`, which is two quoted values.
        (!inner.contains(close)).then_some(inner)
    });
    unquoted.map_or(text, |inner| inner.trim_matches(is_blank))
}

/// Matches whitespace, zero-width characters, bidirectional marks and the byte order mark.
fn is_blank(c: char) -> bool {
    c.is_whitespace()
        || matches!(c, '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}')
        || matches!(c, '\u{2060}'..='\u{2069}' | '\u{feff}')
}

pub fn switch(text: &str) -> Result<bool, ValueError> {
    match &*tidy(text).to_ascii_lowercase() {
        "true" | "yes" | "y" | "on" | "1" | "enable" | "enabled" => Ok(true),
        "false" | "no" | "n" | "off" | "0" | "disable" | "disabled" => Ok(false),
        _ => Err(ValueError::new("write true or false")),
    }
}
