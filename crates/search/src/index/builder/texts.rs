//! The texts of a new segment as lists of term numbers, which a counting sort turns into postings.

use std::io;
use std::ops::Range;

use tantivy::DocId;
use tantivy::fieldnorm::FieldNormReader;
use tantivy::postings::{FieldSerializer, InvertedIndexSerializer};

use super::vocabulary::Vocabulary;
use crate::index::schema::{Length, TEXT, code_prefix};
use crate::text::Text;

/// Fills the positions at which a text has no term.
const NO_TERM: u32 = u32::MAX;

/// The sort handles a part of the terms at a time, so that its buffer is smaller than the texts.
const PASSES: usize = 4;

#[derive(Default)]
pub(super) struct Texts {
    vocabulary: Vocabulary,
    /// The term at each position of each text.
    words: Vec<u32>,
    /// By entry: its part of `words`.
    texts: Vec<(Range<usize>, Length)>,
}

#[derive(Clone, Copy, Default)]
struct Occurrence {
    doc: DocId,
    position: u32,
}

impl Texts {
    /// Returns the number of terms in the text.
    pub(super) fn add(&mut self, text: &Text) -> u32 {
        let terms = text.term_count() as u32;
        let (start, length) = (self.words.len(), Length::of(terms));
        for (position, term) in text.terms() {
            while self.words.len() < start + position as usize {
                self.words.push(NO_TERM);
            }
            self.words.push(self.vocabulary.number(code_prefix(term).unwrap_or(term), length));
        }
        self.texts.push((start..self.words.len(), length));
        terms
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let word_bytes = size_of::<u32>() + size_of::<Occurrence>() / PASSES;
        self.vocabulary.memory_bytes() + self.words.len() * word_bytes + size_of_val(&*self.texts)
    }

    pub(super) fn write(
        mut self,
        postings: &mut InvertedIndexSerializer,
        lengths: FieldNormReader,
    ) -> io::Result<()> {
        let terms = self.vocabulary.sorted();
        if terms.is_empty() {
            return Ok(());
        }
        let starts = renumber(&mut self.words, &terms);
        let total = starts[terms.len()];
        let mut field = postings.new_field(TEXT, total.into(), Some(lengths))?;
        let (mut occurrences, mut positions) = (Vec::new(), Vec::new());
        let mut first = 0;
        while first < terms.len() {
            let base = starts[first];
            let pass_end = total.min(base + total.div_ceil(PASSES as u32));
            let end = starts.partition_point(|start| *start < pass_end);
            self.sort(first..end, &starts, &mut occurrences);
            for ((term, _), bounds) in terms[first..end].iter().zip(starts[first..].array_windows())
            {
                let [from, to] = bounds.map(|bound| (bound - base) as usize);
                write_term(&mut field, term, &occurrences[from..to], &mut positions)?;
            }
            first = end;
        }
        field.close()
    }

    /// Fills `sorted` with the occurrences of these terms, by term and then by entry.
    fn sort(&self, terms: Range<usize>, starts: &[u32], sorted: &mut Vec<Occurrence>) {
        let base = starts[terms.start];
        sorted.resize((starts[terms.end] - base) as usize, Occurrence::default());
        let mut slots: Vec<_> = starts[terms.clone()].iter().map(|start| start - base).collect();
        for (doc, (words, length)) in (0..).zip(&self.texts) {
            for (position, term) in (0..).zip(&self.words[words.clone()]) {
                if let Some(slot) = slots.get_mut((*term as usize).wrapping_sub(terms.start)) {
                    let position = length.stored_position(position);
                    sorted[*slot as usize] = Occurrence { doc, position };
                    *slot += 1;
                }
            }
        }
    }
}

/// Replaces each term's number with its rank among the sorted `terms`. Returns how many words precede
/// each term in that order, followed by the total.
fn renumber(words: &mut [u32], terms: &[(&[u8], u32)]) -> Vec<u32> {
    let mut ranks = vec![0; terms.len()];
    for (rank, (_, number)) in (0..).zip(terms) {
        ranks[*number as usize] = rank;
    }
    let mut starts = vec![0; terms.len() + 1];
    for word in words.iter_mut().filter(|word| **word != NO_TERM) {
        *word = ranks[*word as usize];
        starts[*word as usize + 1] += 1;
    }
    for at in 1..starts.len() {
        starts[at] += starts[at - 1];
    }
    starts
}

/// `positions` is scratch space.
fn write_term(
    field: &mut FieldSerializer<'_>,
    term: &[u8],
    occurrences: &[Occurrence],
    positions: &mut Vec<u32>,
) -> io::Result<()> {
    let docs = 1 + occurrences.array_windows().filter(|[one, next]| one.doc != next.doc).count();
    field.new_term(term, docs as u32, true)?;
    for in_doc in occurrences.chunk_by(|one, next| one.doc == next.doc) {
        positions.clear();
        positions.extend(in_doc.iter().map(|occurrence| occurrence.position));
        // Positions in short texts wrap around, and tantivy takes the differences of ascending ones.
        positions.sort_unstable();
        for at in (1..positions.len()).rev() {
            positions[at] -= positions[at - 1];
        }
        field.write_doc(in_doc[0].doc, positions.len() as u32, positions);
    }
    field.close_term()
}
