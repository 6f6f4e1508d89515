//! Decodes small text files as common editors save them.

use encoding_rs::UTF_8;

use super::ValueError;

/// Decodes UTF-8, or UTF-16 with a byte order mark, and converts line endings to LF.
pub fn text_file(bytes: &[u8]) -> Result<String, ValueError> {
    let (text, _, has_errors) = UTF_8.decode(bytes);
    // UTF-32, and UTF-16 without the mark, decode without errors, but to text with NULs.
    if let Some(at) = text.find(|c| c == '\0' || (has_errors && c == char::REPLACEMENT_CHARACTER)) {
        let line = text[..at].matches('\n').count() + 1;
        return Err(ValueError::new(format!("line {line} is not UTF-8; save the file as UTF-8")));
    }
    // DOS ends a file with Ctrl-Z.
    Ok(text.trim_end_matches('\u{1a}').replace("\r\n", "\n").replace('\r', "\n"))
}
