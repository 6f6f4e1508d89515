//! Finds the quotes and spaces of a text. They are too close together for a search of each.

const BLOCK_BYTES: usize = 64;

/// The places of quotes and spaces, in order.
pub(super) struct WordStarts<'a> {
    text: &'a [u8],
    /// The end of the current block.
    block_end: usize,
    /// A bit for each place of the current block that is still to come.
    places: u64,
}

impl<'a> WordStarts<'a> {
    pub(super) fn new(text: &'a [u8]) -> Self {
        Self { text, block_end: 0, places: 0 }
    }
}

impl Iterator for WordStarts<'_> {
    type Item = usize;

    #[inline]
    fn next(&mut self) -> Option<usize> {
        while self.places == 0 {
            let rest = self.text.get(self.block_end..)?;
            self.places = match rest.first_chunk() {
                Some(block) => places_in(block),
                None => {
                    let mut block = [0; BLOCK_BYTES];
                    block[..rest.len()].copy_from_slice(rest);
                    places_in(&block)
                }
            };
            self.block_end += BLOCK_BYTES;
        }
        let place = self.block_end - BLOCK_BYTES + self.places.trailing_zeros() as usize;
        self.places &= self.places - 1;
        Some(place)
    }
}

/// The compiler compares 16 bytes at once, unless it sees the caller.
#[inline(never)]
fn places_in(block: &[u8; BLOCK_BYTES]) -> u64 {
    let mut flags = [0; BLOCK_BYTES];
    for (flag, byte) in flags.iter_mut().zip(block) {
        *flag = u8::from(matches!(byte, b'"' | b' '));
    }
    // The product has the lowest bits of all eight bytes in its highest byte.
    let gather =
        |flags: &[u8; 8]| u64::from_le_bytes(*flags).wrapping_mul(0x0102_0408_1020_4080) >> 56;
    flags.as_chunks().0.iter().rev().fold(0, |places, flags| places << 8 | gather(flags))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn places_are_those_of_a_plain_search(text in "[ \"!#a\u{a0}\u{a2}]{0,200}") {
            let expected = text.match_indices([' ', '"']).map(|(at, _)| at);
            prop_assert!(WordStarts::new(text.as_bytes()).eq(expected));
        }
    }
}
