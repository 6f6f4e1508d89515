//! Parses pubkeys, event ids and event addresses in the formats clients show (NIP-19, NIP-21).

use zeolite_proto::{
    Address, EventId, PubKey, bech32_tlv_values, decode_bech32, decode_bech32_tlv,
};

use super::{ValueError, tidy};
use crate::secrets::{SECRET_KEY, has_secret};

const NIP19_PREFIXES: [&str; 5] = ["npub", "nprofile", "note", "nevent", "naddr"];

/// The prefixes allowed before a NIP-19 code that is not embedded in a URL.
const SCHEMES: [&str; 6] = ["", "@", "nostr:", "nostr://", "web+nostr:", "web+nostr://"];

/// NIP-19 TLV types, as used in `naddr`, `nevent` and `nprofile`.
const TLV_IDENTIFIER: u8 = 0;
const TLV_RELAY: u8 = 1;
const TLV_AUTHOR: u8 = 2;
const TLV_KIND: u8 = 3;

pub(super) enum Entity {
    /// Raw hex, which could be either a pubkey or an event id.
    Hex([u8; 32]),
    Key(PubKey),
    Event(EventId),
    /// As in an `a` tag: `kind:author:identifier`.
    Address(String),
}

/// Parses a pubkey from hex, or from an `npub` or `nprofile`: bare, after `nostr:` or in a URL.
pub fn pubkey(text: &str) -> Result<PubKey, ValueError> {
    match parse_entity(text)? {
        Entity::Hex(key) => Ok(PubKey(key)),
        Entity::Key(key) => Ok(key),
        Entity::Event(_) | Entity::Address(_) => {
            Err(ValueError::new("it names an event, not a person; copy the author's npub"))
        }
    }
}

/// Parses an event id from hex, or from a `note` or `nevent`: bare, after `nostr:` or in a URL.
pub fn event_id(text: &str) -> Result<EventId, ValueError> {
    match parse_entity(text)? {
        Entity::Hex(id) => Ok(EventId(id)),
        Entity::Event(id) => Ok(id),
        Entity::Key(_) => Err(ValueError::new(
            "it names a person, not an event; copy the event's id, note or nevent",
        )),
        Entity::Address(_) => Err(ValueError::new(
            "an naddr names whichever version of an event is the newest, and holds no id; copy \
             the event's id or nevent",
        )),
    }
}

/// Parses an event address from an `naddr`, or from `kind:pubkey:d`. Returns `None` if the text is
/// not meant as either.
pub fn event_address(text: &str) -> Option<Result<Address, ValueError>> {
    // Don't tidy this form: `d` may be any text, even a link with a NIP-19 code.
    if let Ok(address) = text.parse() {
        return Some(Ok(address));
    }
    match parse_entity(text) {
        Ok(Entity::Address(address)) => Some(address.parse().map_err(ValueError::new)),
        Err(error) if text.to_ascii_lowercase().contains("naddr1") => Some(Err(error)),
        _ => None,
    }
}

/// Extracts the relay hints, unvalidated, from every `nprofile`, `nevent` and `naddr` in `text`.
pub fn relay_hints(text: &str) -> Vec<String> {
    let text = text.to_ascii_lowercase();
    let words = text.split(|c: char| !c.is_ascii_alphanumeric());
    let codes = words.filter_map(|word| Some((prefix_of(word)?, word)));
    let codes = codes.filter(|(prefix, _)| matches!(*prefix, "nprofile" | "nevent" | "naddr"));
    let urls = codes.flat_map(|(prefix, code)| bech32_tlv_values(prefix, code, TLV_RELAY));
    urls.filter_map(|url| String::from_utf8(url).ok()).collect()
}

pub(super) fn parse_entity(text: &str) -> Result<Entity, ValueError> {
    if has_secret(text) {
        return Err(ValueError::new(SECRET_KEY));
    }
    let text = tidy(tidy(text).trim_end_matches([',', ';'])).to_ascii_lowercase();
    let digits = text.strip_prefix("0x").unwrap_or(&text);
    if !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        let wrong_length = format!("it has {} hex digits instead of 64", digits.len());
        let key = PubKey::from_hex(digits).map_err(|_| ValueError::new(wrong_length))?;
        return Ok(Entity::Hex(key.0));
    }
    let words = text.split(|c: char| !c.is_ascii_alphanumeric());
    let mut codes: Vec<_> = words.filter_map(|word| Some((prefix_of(word)?, word))).collect();
    codes.dedup();
    let cause = match codes[..] {
        [(prefix, code)] => {
            let is_link = text.contains('/') && !text.contains(char::is_whitespace);
            let is_alone = text.strip_suffix(code).is_some_and(|it| SCHEMES.contains(&it));
            match decode(prefix, code) {
                Some(entity) if is_link || is_alone => return Ok(entity),
                Some(_) => "there is extra text around the code; remove it",
                None => "its checksum is wrong, so it is mistyped or cut short; copy it again",
            }
        }
        [] if text.contains('/') => "the link holds no npub, nprofile, note or nevent; copy one",
        [] if text.contains('@') => "names (NIP-05) are not looked up; copy the npub",
        [] => "it is neither 64 hex digits nor an npub, nprofile, note or nevent",
        _ => "it holds several keys or ids; give them one by one",
    };
    Err(ValueError::new(cause))
}

fn prefix_of(word: &str) -> Option<&str> {
    word.split_once('1').map(|(prefix, _)| prefix).filter(|prefix| NIP19_PREFIXES.contains(prefix))
}

fn decode(prefix: &str, code: &str) -> Option<Entity> {
    Some(match prefix {
        "npub" => Entity::Key(PubKey(decode_bech32(prefix, code)?)),
        "nprofile" => Entity::Key(PubKey(decode_bech32_tlv(prefix, code)?)),
        "note" => Entity::Event(EventId(decode_bech32(prefix, code)?)),
        "nevent" => Entity::Event(EventId(decode_bech32_tlv(prefix, code)?)),
        _ => Entity::Address(decode_address(code)?),
    })
}

fn decode_address(code: &str) -> Option<String> {
    let first = |wanted| bech32_tlv_values("naddr", code, wanted).into_iter().next();
    let kind = u32::from_be_bytes(first(TLV_KIND)?.try_into().ok()?);
    let author = PubKey(first(TLV_AUTHOR)?.try_into().ok()?);
    let identifier = String::from_utf8(first(TLV_IDENTIFIER)?).ok()?;
    Some(format!("{kind}:{author}:{identifier}"))
}
