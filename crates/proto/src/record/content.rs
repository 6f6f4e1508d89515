//! The content section of a record. Base64 content, such as NIP-04 and NIP-44 ciphertext, is
//! *packed*: stored decoded, which saves a quarter of its size.
//!
//! The last 32 characters stay as text. They cover any padding and NIP-04's `?iv=`, so the rest is
//! whole four-digit groups, which re-encode losslessly and need no search for their end.

use std::borrow::Cow;
use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::NO_PAD;

/// Number of trailing characters that are stored verbatim rather than base64-decoded.
const TAIL_BYTES: usize = 32;

/// Minimum content length for packing. Shorter content would save less than 8 bytes.
const PACKED_BYTES_MIN: usize = 2 * TAIL_BYTES;

#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
static BASE64: LazyLock<base64::engine::Simd> =
    LazyLock::new(|| base64::engine::Simd::standard(NO_PAD));
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
static BASE64: LazyLock<base64::engine::GeneralPurpose> =
    LazyLock::new(|| base64::engine::GeneralPurpose::new(&base64::alphabet::STANDARD, NO_PAD));

/// The content of an event: the base64 of `bytes`, followed by `text`.
#[derive(Clone, Copy)]
pub(crate) struct Content<'a> {
    bytes: &'a [u8],
    pub(crate) text: &'a [u8],
}

impl<'a> Content<'a> {
    pub(super) fn new(stored: &'a [u8], is_packed: bool) -> Self {
        let text_at = if is_packed { stored.len().saturating_sub(TAIL_BYTES) } else { 0 };
        let (bytes, text) = stored.split_at(text_at);
        Self { bytes, text }
    }

    pub(super) fn len(self) -> usize {
        self.digits() + self.text.len()
    }

    /// The length of the packed bytes in base64.
    pub(crate) fn digits(self) -> usize {
        (4 * self.bytes.len()).div_ceil(3)
    }

    /// Fills `out` with the [digits](Self::digits) of the packed bytes, which need no JSON escaping.
    #[inline]
    pub(crate) fn write_base64(self, out: &mut [u8]) {
        if !self.bytes.is_empty() {
            BASE64.encode_slice(self.bytes, out).expect("there is room");
        }
    }

    /// Borrows the whole content, or returns `None` if it is packed and must be re-encoded.
    pub(crate) fn as_text(self) -> Option<&'a [u8]> {
        self.bytes.is_empty().then_some(self.text)
    }

    pub(super) fn unpack(self) -> Cow<'a, [u8]> {
        if let Some(text) = self.as_text() {
            return Cow::Borrowed(text);
        }
        let mut content = Vec::with_capacity(self.len());
        content.resize(self.digits(), 0);
        self.write_base64(&mut content);
        content.extend_from_slice(self.text);
        Cow::Owned(content)
    }
}

/// The packed form of `content`, written to `out`. `None` unless it is base64.
pub(super) fn pack<'o>(content: &[u8], out: &'o mut Vec<u8>) -> Option<&'o [u8]> {
    let is_digit = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/');
    let (digits, tail) = content.split_last_chunk::<TAIL_BYTES>()?;
    // Checking the first eight characters rules out most prose and JSON cheaply.
    if content.len() < PACKED_BYTES_MIN
        || !digits.len().is_multiple_of(4)
        || !digits[..8].iter().all(is_digit)
    {
        return None;
    }
    out.clear();
    BASE64.decode_vec(digits, out).ok()?;
    out.extend_from_slice(tail);
    Some(out)
}
