//! Bech32 encodings of keys and event ids, such as `npub1...` and `note1...` (NIP-19).

use std::str::FromStr;

use bech32::primitives::decode::CheckedHrpstring;
use bech32::{Bech32, Hrp};

use crate::ids::{EventId, HexError, PubKey};

/// Decodes 32 bytes of bech32. `None` if the prefix (such as `npub`), checksum or length is wrong.
pub fn decode_bech32(prefix: &str, text: &str) -> Option<[u8; 32]> {
    decode_bytes(prefix, text)?.try_into().ok()
}

/// Decodes the TLV entry of type 0: the id in an `nevent`, or the key in an `nprofile`.
pub fn decode_bech32_tlv(prefix: &str, text: &str) -> Option<[u8; 32]> {
    bech32_tlv_values(prefix, text, 0).first()?[..].try_into().ok()
}

/// Decodes the TLV entries of one type, in order. Empty if the prefix or checksum is wrong.
pub fn bech32_tlv_values(prefix: &str, text: &str, wanted: u8) -> Vec<Vec<u8>> {
    let mut entries = &decode_bytes(prefix, text).unwrap_or_default()[..];
    let mut values = Vec::new();
    while let Some(([entry_type, length], rest)) = entries.split_first_chunk()
        && let Some((value, rest)) = rest.split_at_checked(usize::from(*length))
    {
        if *entry_type == wanted {
            values.push(value.to_vec());
        }
        entries = rest;
    }
    values
}

fn decode_bytes(prefix: &str, text: &str) -> Option<Vec<u8>> {
    let decoded = CheckedHrpstring::new::<Bech32>(text).ok()?;
    let has_prefix = Hrp::parse(prefix).is_ok_and(|prefix| decoded.hrp() == prefix);
    has_prefix.then(|| decoded.byte_iter().collect())
}

impl PubKey {
    /// Encodes the key as `npub1...` (NIP-19).
    pub fn to_npub(self) -> String {
        let mut npub = String::new();
        bech32::encode_to_fmt::<Bech32, _>(&mut npub, Hrp::parse_unchecked("npub"), &self.0)
            .expect("32 bytes are not too long");
        npub
    }
}

/// Reads lower-case hex, or `npub1...`.
impl FromStr for PubKey {
    type Err = HexError;

    fn from_str(text: &str) -> Result<Self, HexError> {
        decode_bech32("npub", text).map_or_else(|| Self::from_hex(text), |key| Ok(Self(key)))
    }
}

/// Reads lower-case hex, or `note1...`.
impl FromStr for EventId {
    type Err = HexError;

    fn from_str(text: &str) -> Result<Self, HexError> {
        decode_bech32("note", text).map_or_else(|| Self::from_hex(text), |id| Ok(Self(id)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of NIP-19.
    const HEX: &str = "7e7e9c42a91bfef19fa929e5fda1b72e0ebc1a4c1141673e2794234d86addf4e";
    const NPUB: &str = "npub10elfcs4fr0l0r8af98jlmgdh9c8tcxjvz9qkw038js35mp4dma8qzvjptg";

    #[test]
    fn pubkey_parses_from_hex_or_npub() {
        let key = PubKey::from_hex(HEX);
        for text in [HEX, NPUB, &NPUB.to_uppercase()] {
            assert_eq!(text.parse(), key, "{text}");
        }
        assert_eq!(key.unwrap().to_npub(), NPUB);
        let mistyped = NPUB.replace('v', "w");
        for text in ["", &HEX[1..], &HEX.to_uppercase(), &NPUB[..60], &mistyped] {
            assert!(text.parse::<PubKey>().is_err(), "{text}");
        }
        assert!(NPUB.parse::<EventId>().is_err(), "a key is no event");
    }
}
