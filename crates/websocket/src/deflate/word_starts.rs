//! Finds the quotes and spaces of a text. They are too close together for a search of each.

const BLOCK_BYTES: usize = 64;

/// The places of quotes and spaces, in order.
pub(super) struct WordStarts<'a> {
    text: &'a [u8],
    end: usize,
    block_start: usize,
    /// A bit for each place of the current block that is still to come.
    places: u64,
}

impl<'a> WordStarts<'a> {
    /// Searches `text[start..end]`, which a block of zeros must follow.
    pub(super) fn new(text: &'a [u8], start: usize, end: usize) -> Self {
        let mut starts = Self { text, end, block_start: start, places: 0 };
        starts.read_block(start);
        starts
    }

    /// Leaves out the places before `place`, which is after the last one and not after the end.
    #[inline]
    pub(super) fn skip_to(&mut self, place: usize) {
        match place - self.block_start {
            skipped @ ..BLOCK_BYTES => self.places &= u64::MAX << skipped,
            _ => self.read_block(place),
        }
    }

    #[inline]
    fn read_block(&mut self, start: usize) {
        self.block_start = start;
        self.places = places_in(self.text[start..].first_chunk().expect("zeros follow the end"));
    }
}

impl Iterator for WordStarts<'_> {
    type Item = usize;

    #[inline]
    fn next(&mut self) -> Option<usize> {
        while self.places == 0 {
            if self.block_start + BLOCK_BYTES >= self.end {
                return None;
            }
            self.read_block(self.block_start + BLOCK_BYTES);
        }
        let place = self.block_start + self.places.trailing_zeros() as usize;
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
            let padded = [text.as_bytes(), &[0; BLOCK_BYTES]].concat();
            prop_assert!(WordStarts::new(&padded, 0, text.len()).eq(expected));
        }
    }
}
