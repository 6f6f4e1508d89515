//! Limits the free-form text in events that are accepted or retained only through an exemption.
//!
//! | exemption | for | text |
//! |---|---|---|
//! | from all rules | requests to vanish that name this relay | `REQUEST_TEXT_BYTES_MAX` |
//! | from retention | deletions, requests to vanish | the same |
//! | from membership | deletions of stored events | the same |
//! | from membership | open kinds, mentions, gift wraps | `policy.stranger_bytes_max` |
//!
//! All content and tags count as text, except for the kind's essential payload: a deletion's
//! targets, a contact list's keys, or an encrypted message.

use std::collections::HashSet;

use zeolite_proto::{
    Address, EventId, EventRef, Filter, Kind, TagRef, TagStr, normalise_relay_url,
};

use crate::limits::{
    DELETION_LOOKUPS_MAX, ENCRYPTED_BYTES_MAX, IDENTIFIER_BYTES_MAX, IDENTIFIER_TOTAL_BYTES_MAX,
    RELAY_HINT_BYTES_MAX,
};
use crate::members::CONTACTS;

/// Whether a request to vanish is addressed to the relay with these URLs (NIP-62).
pub(crate) fn targets_this_relay(request: EventRef<'_>, own_urls: &[String]) -> bool {
    let own_urls: Vec<_> = own_urls.iter().filter_map(|url| normalise_relay_url(url)).collect();
    request.tags_named(b"relay").any(|tag| match tag.value() {
        Some(TagStr::Text(b"ALL_RELAYS")) => true,
        Some(TagStr::Text(url)) => {
            let url = std::str::from_utf8(url).ok().and_then(normalise_relay_url);
            url.is_some_and(|url| own_urls.contains(&url))
        }
        _ => false,
    })
}

/// Builds filters for a deletion's first targets, restricted to its author's own events (NIP-09).
pub(crate) fn target_filters(deletion: EventRef<'_>) -> Vec<Filter> {
    let mut ids = Vec::new();
    let mut filters = Vec::new();
    let targets = deletion.letter_tags().filter(|(letter, _)| matches!(letter, b'e' | b'a'));
    for (letter, value) in targets.take(DELETION_LOOKUPS_MAX) {
        if let (b'e', TagStr::Hex(id)) = (letter, value) {
            ids.push(EventId(*id));
        } else if letter == b'a' {
            filters.extend(own_address_filter(deletion, value));
        }
    }
    if !ids.is_empty() {
        filters.push(Filter::new().authors([deletion.pubkey()]).ids(ids));
    }
    filters
}

/// A filter for what a deletion's `a` tag removes. `None` unless the address is its author's.
fn own_address_filter(request: EventRef<'_>, tag: TagStr<'_>) -> Option<Filter> {
    let address = Address::parse(tag).filter(|address| address.author == request.pubkey())?;
    let mut filter = Filter::new().authors([address.author]).kinds([address.kind.0]);
    if !address.d.is_empty() {
        filter = filter.tag('d', [String::from_utf8_lossy(&address.d)]);
    }
    Some(filter.until(request.created_at()).limit(1))
}

/// The content bytes that count as text. Ciphertext is exempt up to `ENCRYPTED_BYTES_MAX`.
pub(crate) fn content_text_bytes(event: EventRef<'_>) -> usize {
    let free_bytes = if is_ciphertext(event) { ENCRYPTED_BYTES_MAX } else { 0 };
    event.content_bytes().saturating_sub(free_bytes)
}

/// Whether the event has an encrypted kind and base64 content.
pub(crate) fn is_ciphertext(event: EventRef<'_>) -> bool {
    // NIP-04 appends "?iv=" and more base64.
    let is_base64 = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/=?".contains(byte);
    event.kind().is_encrypted() && event.content().iter().all(is_base64)
}

/// The tag bytes that count as text. Each tag and each string costs one extra byte, so that empty
/// ones count too.
pub(crate) fn tags_text_bytes(event: EventRef<'_>) -> usize {
    let mut references = ExemptTags {
        event,
        hints: HashSet::new(),
        identifier_bytes_left: IDENTIFIER_TOTAL_BYTES_MAX,
    };
    let mut bytes = 0;
    for tag in event.tags() {
        if references.includes(tag) {
            bytes += references.text_bytes(tag);
        } else {
            bytes += 1 + tag.strings().map(string_bytes).sum::<usize>();
        }
    }
    bytes
}

fn string_bytes(string: TagStr<'_>) -> usize {
    match string {
        TagStr::Hex(bytes) => 1 + 2 * bytes.len(),
        TagStr::Text(text) => 1 + text.len(),
    }
}

/// Recognises the tags that don't count as text: a deletion's targets and a contact list's keys.
struct ExemptTags<'a> {
    event: EventRef<'a>,
    hints: HashSet<&'a [u8]>,
    /// Remaining byte allowance for the `d` identifiers in `a` tags.
    identifier_bytes_left: usize,
}

impl<'a> ExemptTags<'a> {
    fn includes(&mut self, tag: TagRef<'_>) -> bool {
        let (Some(TagStr::Text(name)), Some(value)) = (tag.name(), tag.value()) else {
            return false;
        };
        match (self.event.kind(), name, value) {
            (CONTACTS, b"p", TagStr::Hex(_)) | (Kind::DELETION, b"e" | b"p", TagStr::Hex(_)) => {
                true
            }
            (Kind::DELETION, b"k", TagStr::Text(kind)) => {
                kind.len() <= "65535".len() && kind.iter().all(u8::is_ascii_digit)
            }
            (Kind::DELETION, b"a", TagStr::Text(address)) => self.includes_address(address),
            _ => false,
        }
    }

    /// Whether an `a` tag is exempt. Its `d` identifier is arbitrary text, so it has a size limit.
    fn includes_address(&mut self, text: &[u8]) -> bool {
        let address = Address::parse(TagStr::Text(text));
        if address.is_none_or(|address| address.author != self.event.pubkey()) {
            return false;
        }
        // Subtract the `kind:pubkey:` prefix.
        let bytes = text.len().saturating_sub(5 + 64 + 2);
        let is_free = bytes <= IDENTIFIER_BYTES_MAX.min(self.identifier_bytes_left);
        if is_free {
            self.identifier_bytes_left -= bytes;
        }
        is_free
    }

    /// Counts the text bytes after a tag's value. A repeated relay hint counts only once.
    fn text_bytes(&mut self, tag: TagRef<'a>) -> usize {
        let mut bytes = 0;
        for (at, string) in tag.strings().enumerate().skip(2) {
            let is_free = match (at, string) {
                (2..=4, TagStr::Text(b"")) => true,
                (2, TagStr::Text(hint)) => is_relay_hint(hint) && !self.hints.insert(hint),
                (3..=4, TagStr::Hex(key)) => *key == self.event.pubkey().0,
                _ => false,
            };
            if !is_free {
                bytes += string_bytes(string);
            }
        }
        bytes
    }
}

fn is_relay_hint(text: &[u8]) -> bool {
    (text.starts_with(b"wss://") || text.starts_with(b"ws://"))
        && text.len() <= RELAY_HINT_BYTES_MAX
        && text.iter().all(u8::is_ascii_graphic)
}

#[cfg(test)]
mod tests;
