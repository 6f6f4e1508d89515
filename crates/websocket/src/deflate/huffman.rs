//! Canonical Huffman codes, and the bit stream that they are written to (RFC 1951, 3.1.1 and 3.2.2).

/// A complete prefix code for some of `N` symbols.
pub(super) struct Code<const N: usize> {
    /// In bits; 0 for a symbol that does not occur.
    lengths: [u8; N],
    /// The first bit of each word is its lowest.
    words: [u16; N],
}

impl<const N: usize> Code<N> {
    /// Builds a code for symbols that occur `counts` times. `bits_max` is at most 15.
    pub(super) fn new(counts: &[u32; N], bits_max: u8) -> Self {
        // The count above the symbol, so that sorting compares one number.
        let mut leaves = [0; N];
        let mut used = 0;
        for (symbol, count) in counts.iter().enumerate() {
            leaves[used] = u64::from(*count) << 16 | symbol as u64;
            used += usize::from(*count > 0);
        }
        // A complete code has at least two words, and some decoders accept no other.
        for unused in (0..N).filter(|symbol| counts[*symbol] == 0).take(2 - used.min(2)) {
            leaves[used] = unused as u64;
            used += 1;
        }
        let leaves = &mut leaves[..used];
        leaves.sort_unstable();
        // Raising the smallest counts flattens the tree.
        let mut count_min = 1;
        loop {
            let lengths = leaf_depths(leaves, count_min);
            if lengths.iter().copied().max() <= Some(bits_max) {
                return Self::from_lengths(lengths);
            }
            count_min *= 2;
        }
    }

    fn from_lengths(lengths: [u8; N]) -> Self {
        let used = || lengths.iter().map(|l| usize::from(*l)).enumerate().filter(|(_, l)| *l > 0);
        let (mut counts, mut next) = ([0_u16; 16], [0_u16; 16]);
        used().for_each(|(_, length)| counts[length] += 1);
        for length in 1..16 {
            next[length] = (next[length - 1] + counts[length - 1]) << 1;
        }
        let mut words = [0; N];
        for (symbol, length) in used() {
            words[symbol] = next[length].reverse_bits() >> (16 - length);
            next[length] += 1;
        }
        Self { lengths, words }
    }

    /// The lengths of the words, up to the last symbol that has one.
    pub(super) fn lengths(&self) -> &[u8] {
        let unused = self.lengths.iter().rev().take_while(|length| **length == 0).count();
        &self.lengths[..N - unused]
    }

    /// The bits of a symbol, and their number.
    pub(super) fn word(&self, symbol: usize) -> (u64, u32) {
        (self.words[symbol].into(), self.lengths[symbol].into())
    }
}

/// Huffman's algorithm with two queues: the leaves are sorted, and inner nodes arise in order.
fn leaf_depths<const N: usize>(leaves: &[u64], count_min: u64) -> [u8; N] {
    let mut weights = [u64::MAX; N];
    let (mut leaf_parents, mut node_parents) = ([0_u16; N], [0_u16; N]);
    let (mut leaf, mut node) = (0, 0);
    let root = leaves.len() - 2;
    for parent in 0..=root {
        let mut weight = 0;
        for _child in 0..2 {
            let leaf_weight = leaves.get(leaf).map_or(u64::MAX, |leaf| count_min.max(leaf >> 16));
            weight += leaf_weight.min(weights[node]);
            if leaf_weight <= weights[node] {
                leaf_parents[leaf] = parent as u16;
                leaf += 1;
            } else {
                node_parents[node] = parent as u16;
                node += 1;
            }
        }
        weights[parent] = weight;
    }
    let (mut node_depths, mut depths) = ([0; N], [0; N]);
    for node in (0..root).rev() {
        node_depths[node] = node_depths[usize::from(node_parents[node])] + 1;
    }
    for (leaf, parent) in leaves.iter().zip(leaf_parents) {
        depths[usize::from(*leaf as u16)] = node_depths[usize::from(parent)] + 1;
    }
    depths
}

/// Fills each byte from its lowest bit.
pub(super) struct BitWriter<'a> {
    out: &'a mut [u8],
    full_bytes: usize,
    /// Fewer than eight bits that follow the full bytes.
    rest: u64,
    rest_bits: u32,
}

impl<'a> BitWriter<'a> {
    /// Overwrites `out`, which gets room for `bytes_max`.
    pub(super) fn new(out: &'a mut Vec<u8>, bytes_max: usize) -> Self {
        out.resize(bytes_max + size_of::<u64>(), 0);
        Self { out, full_bytes: 0, rest: 0, rest_bits: 0 }
    }

    /// Writes at most 56 bits.
    pub(super) fn write(&mut self, value: u64, bits: u32) {
        let (all, all_bits) = (self.rest | value << self.rest_bits, self.rest_bits + bits);
        self.out[self.full_bytes..][..8].copy_from_slice(&all.to_le_bytes());
        self.full_bytes += all_bits as usize / 8;
        self.rest_bits = all_bits % 8;
        self.rest = all >> (all_bits - self.rest_bits);
    }

    /// Writes the word of each byte, three at a time.
    #[inline(always)]
    pub(super) fn write_bytes<const N: usize>(&mut self, code: &Code<N>, bytes: &[u8]) {
        let join = |(value, bits): (u64, u32), byte: &u8| {
            let (word, length) = code.word(usize::from(*byte));
            (value | word << bits, bits + length)
        };
        let (triples, rest) = bytes.as_chunks::<3>();
        for triple in triples {
            let (value, bits) = triple.iter().fold((0, 0), join);
            self.write(value, bits);
        }
        let (value, bits) = rest.iter().fold((0, 0), join);
        self.write(value, bits);
    }

    /// Returns the number of bytes. The last is padded with zeros.
    pub(super) fn finish(self) -> usize {
        self.full_bytes + usize::from(self.rest_bits > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frequent_symbols_get_short_words() {
        assert_eq!(Code::new(&[1, 0, 9, 1, 3, 0], 15).lengths(), [3, 0, 1, 3, 2]);
    }

    #[test]
    fn code_is_complete_and_bounded_for_extreme_counts() {
        let doubling = std::array::from_fn(|symbol| 1 << symbol);
        let single = std::array::from_fn(|symbol| u32::from(symbol == 1));
        for counts in [[0; 30], [1; 30], single, doubling] {
            for bits_max in [7, 15] {
                let code = Code::new(&counts, bits_max);
                let used = code.lengths().iter().filter(|length| **length > 0);
                assert!(used.clone().all(|length| *length <= bits_max), "{counts:?}");
                assert_eq!(used.map(|length| 1 << (15 - length)).sum::<u32>(), 1 << 15);
            }
        }
    }
}
