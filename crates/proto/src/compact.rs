//! The fast path for events in compact JSON, as libraries write it: no whitespace, no unknown
//! fields, and only NIP-01's seven escapes.
//!
//! Such values are already canonical, so the id is hashed straight from slices of the input. Other
//! input, and all errors, fall back to [`parse`](crate::parse) and `serde_json`.
//! `just bench-compact` compares the two.

pub(crate) mod request;

use crate::canonical::find_escapable;
use crate::id_check::is_hash_of;
use crate::ids::{decode_hex, decode_hex_into};
use crate::limits::CREATED_AT_MAX;
use crate::parse::Field;
use crate::record::{RecordBuilder, TagsWriter};

/// Parses a compact event into `builder`. `None` if it isn't compact, or its id is wrong.
pub(crate) fn read(json: &str, builder: &mut RecordBuilder, scratch: &mut Vec<u8>) -> Option<()> {
    let [pubkey, created_at, kind, tags, content] = read_unhashed(json, builder, scratch)?;
    let preimage = [b"[0,", pubkey, b",", created_at, b",", kind, b",", tags, b",", content, b"]"];
    is_hash_of(&builder.id, &preimage).then_some(())
}

/// Parses a compact event without checking its id. Returns the raw values for the id preimage.
pub(crate) fn read_unhashed<'a>(
    json: &'a str,
    builder: &mut RecordBuilder,
    scratch: &mut Vec<u8>,
) -> Option<[&'a [u8]; 5]> {
    let mut reader = Reader { rest: json.as_bytes() };
    let mut values = [None; Field::NAMES.len()];
    for separator in *b"{,,,,,," {
        reader.expect(separator)?;
        let field = Field::new(reader.string(scratch)?);
        reader.expect(b':')?;
        let start = reader.rest;
        match field {
            Field::Id => reader.hex(&mut builder.id)?,
            Field::Pubkey => reader.hex(&mut builder.pubkey)?,
            Field::Sig => reader.hex(builder.sig.as_flattened_mut())?,
            Field::CreatedAt => builder.created_at = reader.number(CREATED_AT_MAX)?,
            Field::Kind => builder.kind = reader.number(u16::MAX.into())? as u16,
            Field::Tags => reader.tags(&mut builder.tags, scratch)?,
            Field::Content => reader.string(scratch)?.clone_into(&mut builder.content),
            Field::Other => return None,
        }
        values[field as usize] = Some(&start[..start.len() - reader.rest.len()]);
    }
    // Exactly seven fields were read, so a duplicate shows up as a missing field.
    let [Some(_), pubkey, created_at, kind, tags, content, Some(_)] = values else { return None };
    (reader.rest == b"}").then_some([pubkey?, created_at?, kind?, tags?, content?])
}

struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    fn expect(&mut self, byte: u8) -> Option<()> {
        self.rest = self.rest.strip_prefix(&[byte])?;
        Some(())
    }

    fn hex(&mut self, bytes: &mut [u8]) -> Option<()> {
        self.expect(b'"')?;
        decode_hex_into(self.rest.split_off(..2 * bytes.len())?, bytes).then_some(())?;
        self.expect(b'"')
    }

    fn number(&mut self, max: u64) -> Option<u64> {
        let length = self.rest.iter().position(|byte| !byte.is_ascii_digit())?;
        let digits @ ([_] | [b'1'..=b'9', ..]) = self.rest.split_off(..length)? else {
            return None;
        };
        digits.iter().try_fold(0, |value, digit| {
            Some(10 * value + u64::from(digit - b'0')).filter(|value| *value <= max)
        })
    }

    /// Reads and unescapes a string, copying it to `scratch` only if it contains escapes.
    fn string<'s>(&mut self, scratch: &'s mut Vec<u8>) -> Option<&'s [u8]>
    where
        'a: 's,
    {
        self.expect(b'"')?;
        scratch.clear();
        loop {
            let plain = self.rest.split_off(..find_escapable(self.rest)?)?;
            let is_end = self.expect(b'"').is_some();
            if is_end && scratch.is_empty() {
                return Some(plain);
            }
            scratch.extend_from_slice(plain);
            if is_end {
                return Some(scratch);
            }
            self.expect(b'\\')?;
            scratch.push(match self.rest.split_off_first()? {
                byte @ (b'"' | b'\\') => *byte,
                b'n' => b'\n',
                b'r' => b'\r',
                b't' => b'\t',
                b'b' => 0x08,
                b'f' => 0x0c,
                _ => return None,
            });
        }
    }

    fn list(&mut self, mut element: impl FnMut(&mut Self) -> Option<()>) -> Option<()> {
        self.expect(b'[')?;
        let mut has_more = !self.rest.starts_with(b"]");
        while has_more {
            element(self)?;
            has_more = self.expect(b',').is_some();
        }
        self.expect(b']')
    }

    fn tags(&mut self, tags: &mut TagsWriter, scratch: &mut Vec<u8>) -> Option<()> {
        tags.clear();
        self.list(|reader| {
            tags.start_tag();
            if let Some((letter, key)) = reader.hex_tag() {
                tags.push_letter(letter);
                tags.push_hex(&key);
            } else {
                reader.list(|reader| reader.tag_string(tags, scratch))?;
            }
            tags.end_tag();
            Some(())
        })
    }

    /// Fast path for `["p","<hex>"]`-style tags, as in contact lists. Consumes nothing on `None`.
    fn hex_tag(&mut self) -> Option<(u8, [u8; 32])> {
        let (tag, rest) = self.rest.split_first_chunk::<72>()?;
        let [b'[', b'"', letter @ b'a'..=b'z', b'"', b',', b'"', digits @ .., b'"', b']'] = tag
        else {
            return None;
        };
        let key = decode_hex(digits).ok()?;
        self.rest = rest;
        Some((*letter, key))
    }

    /// Reads one tag element, with fixed-length fast paths for a letter and for 64 hex digits.
    fn tag_string(&mut self, tags: &mut TagsWriter, scratch: &mut Vec<u8>) -> Option<()> {
        if let [b'"', letter @ b'a'..=b'z', b'"', rest @ ..] = self.rest {
            tags.push_letter(*letter);
            self.rest = rest;
        } else if let Some(([b'"', digits @ .., b'"'], rest)) = self.rest.split_first_chunk::<66>()
            && let Ok(bytes) = decode_hex(digits)
        {
            tags.push_hex(&bytes);
            self.rest = rest;
        } else {
            tags.push_string(self.string(scratch)?);
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use sha2::{Digest, Sha256};

    use super::*;
    use crate::parse::EventParser;
    use crate::unhashed_event::UnhashedEvent;

    /// Builds an event whose id hashes the raw `values`, even if they are not canonical JSON.
    fn event(values: &[String; 5]) -> String {
        let id = faster_hex::hex_string(&Sha256::digest(format!("[0,{}]", values.join(","))));
        let ([pubkey, time, kind, tags, content], sig) = (values, "5".repeat(128));
        format!(
            r#"{{"kind":{kind},"id":"{id}","content":{content},"tags":{tags},"sig":"{sig}","pubkey":{pubkey},"created_at":{time}}}"#
        )
    }

    /// Yields copies of `text` with one insertion, replacement or deletion, at every position.
    fn mutations(text: &str) -> impl Iterator<Item = String> {
        let pieces =
            "| |\"|\\|,|:|[|]|{|}|0|9|a|A|n|-|.0|e1|\n|\u{1}|\u{7f}|é|\\/|\\u0061|\\u000a|\\u0001";
        let positions =
            text.char_indices().flat_map(|(at, it)| [(at, at), (at, at + it.len_utf8())]);
        positions.chain([(text.len(), text.len())]).flat_map(move |(start, end)| {
            pieces.split('|').map(move |piece| [&text[..start], piece, &text[end..]].concat())
        })
    }

    #[test]
    fn fast_path_matches_general_parser_on_mutated_events() {
        let (key, long) = ("c4".repeat(32), "x".repeat(130));
        let values = [
            format!(r#""{key}""#),
            CREATED_AT_MAX.to_string(),
            "65535".to_owned(),
            format!(r#"[["p","{key}",""],["e","{key}"],[],["expiration","7"],["\"","{long}\n"]]"#),
            r#""é\"\\\n\r\t\b\f/""#.to_owned(),
        ];
        let valid = event(&values);
        let mut texts: Vec<_> = mutations(&valid).collect();
        texts.push(valid.replace(&format!(r#""sig":"{}""#, "5".repeat(128)), r#""kind":65535"#));
        for at in 0..values.len() {
            texts.extend(mutations(&values[at]).map(|value| {
                let mut values = values.clone();
                values[at] = value;
                event(&values)
            }));
        }
        let (mut builder, mut count) = (RecordBuilder::default(), 0);
        let mut wrong_ids = 0;
        for text in texts {
            let (message, mut parser) = (format!("[\"EVENT\",{text}]"), EventParser::new());
            if let Some(unhashed) = UnhashedEvent::from_message(&message, &mut parser) {
                let checked = UnhashedEvent::check_ids(vec![unhashed]).remove(0);
                assert_eq!(checked, parser.parse(&format!(" {text}")), "{text}");
                wrong_ids += usize::from(checked.is_err());
            }
            if read(&text, &mut builder, &mut Vec::new()).is_some() {
                // Leading whitespace forces the general parser.
                let general = EventParser::new().parse(&format!(" {text}")).expect(&text);
                assert_eq!(*builder.finish().unwrap(), *general.view().record(), "{text}");
                count += 1;
            }
        }
        assert!(count > 5_000, "only {count} were read");
        assert!(wrong_ids > 1_000, "only {wrong_ids} had a wrong id");
    }
}
