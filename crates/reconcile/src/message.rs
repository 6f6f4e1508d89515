//! Encodes and decodes negentropy messages, which are lists of ranges in ascending order.
//!
//! ```text
//! message = 0x61 | range ..
//! range   = time | len | prefix | 0                    skip: nothing more to do here
//!         | time | len | prefix | 1 | 16 bytes         the fingerprint of the sender's items
//!         | time | len | prefix | 2 | count | ids ..   the ids of the sender's items
//! ```
//!
//! Each range starts where the previous one ends. Its upper bound is a timestamp and a `len`-byte
//! id prefix, padded with zeros. `time` is 0 for infinity, or else 1 plus the delta from the
//! previous bound's timestamp. Numbers are big-endian base-128 varints, with the high bit set on
//! every byte except the last.

use crate::limits::VERSION;
use crate::set::{Bound, Fingerprint};

/// Why a negentropy message could not be parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// The message is empty, without even a version byte.
    #[error("message is empty")]
    Empty,
    /// The first byte is not a negentropy version byte.
    #[error("message starts with {0:#04x}, which is no version of this protocol")]
    NotThisProtocol(u8),
    /// The first byte is an unsupported negentropy version.
    #[error("message has version byte {0:#04x} instead of 0x61")]
    OtherVersion(u8),
    /// The message ends within a range.
    #[error("message ends within a range")]
    Truncated,
    /// A number is above 2^64 - 1.
    #[error("message has a number of more than 64 bits")]
    NumberTooLarge,
    /// The prefix of a bound is longer than an id.
    #[error("message has a bound with a prefix of {0} bytes")]
    PrefixTooLong(u64),
    /// A range's mode is not skip, fingerprint or id list.
    #[error("message has a range of unknown mode {0}")]
    UnknownMode(u64),
    /// A list claims more ids than follow.
    #[error("message has a list of {0} ids, more than it holds")]
    ListTooLong(u64),
}

/// Why a reconciliation step failed.
#[derive(Debug, thiserror::Error)]
pub enum ReconcileError<E> {
    /// The peer's message is malformed, or of another version of the protocol.
    #[error("{0}")]
    Message(#[from] MessageError),
    /// The set could not be read.
    #[error("cannot read the set: {0}")]
    Set(E),
    /// The session reached its round limit without converging.
    #[error("no end after {0} rounds")]
    Endless(u64),
}

/// One entry of a message, covering the items from `lower` (inclusive) to `upper` (exclusive).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range<'m> {
    /// The previous range's upper bound.
    pub lower: Bound,
    /// The exclusive upper bound, which is never below `lower`.
    pub upper: Bound,
    /// The range's mode and payload.
    pub body: Body<'m>,
}

/// The three modes of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Body<'m> {
    /// The range needs no further processing.
    Skip,
    /// The sender's items have this fingerprint.
    Fingerprint(Fingerprint),
    /// The sender's items have these ids.
    Ids(&'m [[u8; 32]]),
}

/// An iterator over the ranges of a fully validated message.
#[derive(Clone, Debug)]
pub struct Ranges<'m> {
    rest: &'m [u8],
    lower: Bound,
}

impl<'m> Ranges<'m> {
    /// Validates the whole message up front, without allocating.
    pub fn new(message: &'m [u8]) -> Result<Self, MessageError> {
        match message.split_first() {
            None => Err(MessageError::Empty),
            Some((&VERSION, rest)) => {
                let mut ranges = Self::resume(rest, Bound::ZERO);
                while !ranges.rest.is_empty() {
                    ranges.read_range()?;
                }
                Ok(Self::resume(rest, Bound::ZERO))
            }
            Some((&other @ 0x60..=0x6F, _)) => Err(MessageError::OtherVersion(other)),
            Some((&other, _)) => Err(MessageError::NotThisProtocol(other)),
        }
    }

    /// Resumes iterating over a validated message. `rest` starts with the range above `lower`.
    pub(crate) fn resume(rest: &'m [u8], lower: Bound) -> Self {
        Self { rest, lower }
    }

    /// Where the next range begins.
    pub(crate) fn lower(&self) -> Bound {
        self.lower
    }

    /// The unread bytes of the message.
    pub(crate) fn rest(&self) -> &'m [u8] {
        self.rest
    }

    #[inline(always)]
    fn read_range(&mut self) -> Result<Range<'m>, MessageError> {
        let (lower, upper) = (self.lower, self.read_bound()?);
        let body = match self.read_varint()? {
            0 => Body::Skip,
            1 => {
                let (fingerprint, rest) =
                    self.rest.split_first_chunk().ok_or(MessageError::Truncated)?;
                self.rest = rest;
                Body::Fingerprint(Fingerprint(*fingerprint))
            }
            2 => {
                let count = self.read_varint()?;
                let (held, _) = self.rest.as_chunks();
                let ids = usize::try_from(count).ok().and_then(|count| held.get(..count));
                let ids = ids.ok_or(MessageError::ListTooLong(count))?;
                self.rest = &self.rest[32 * ids.len()..];
                Body::Ids(ids)
            }
            mode => return Err(MessageError::UnknownMode(mode)),
        };
        Ok(Range { lower, upper, body })
    }

    /// Reads a bound. One below the previous bound is clamped to it, which gives an empty range.
    #[inline(always)]
    fn read_bound(&mut self) -> Result<Bound, MessageError> {
        let mut bound = Bound::at_time(match self.read_varint()? {
            0 => u64::MAX,
            delta => self.lower.timestamp.saturating_add(delta - 1),
        });
        let len = self.read_varint()?;
        if len > 32 {
            return Err(MessageError::PrefixTooLong(len));
        }
        let split = self.rest.split_at_checked(len as usize);
        let (prefix, rest) = split.ok_or(MessageError::Truncated)?;
        // Most bounds have no prefix, and need no call to `memcpy`.
        if !prefix.is_empty() {
            bound.id[..prefix.len()].copy_from_slice(prefix);
        }
        self.rest = rest;
        if bound > self.lower {
            self.lower = bound;
        }
        Ok(self.lower)
    }

    /// Reads a varint. Leading zeros are accepted, up to a total length of ten bytes.
    #[inline(always)]
    fn read_varint(&mut self) -> Result<u64, MessageError> {
        let mut value: u64 = 0;
        for (at, byte) in self.rest.iter().enumerate() {
            if at == VARINT_BYTES_MAX || value >> 57 != 0 {
                return Err(MessageError::NumberTooLarge);
            }
            value = value << 7 | u64::from(byte & 0x7F);
            if byte & 0x80 == 0 {
                self.rest = &self.rest[at + 1..];
                return Ok(value);
            }
        }
        Err(MessageError::Truncated)
    }
}

impl<'m> Iterator for Ranges<'m> {
    type Item = Range<'m>;

    #[inline]
    fn next(&mut self) -> Option<Range<'m>> {
        let has_more = !self.rest.is_empty();
        has_more.then(|| self.read_range().expect("the whole message was checked"))
    }
}

/// Encodes a message from ranges pushed in ascending order. Adjacent skips are merged, and a
/// trailing skip is omitted.
#[derive(Clone, Debug)]
pub struct Writer {
    bytes: Vec<u8>,
    /// The previous bound's timestamp, for delta encoding.
    timestamp: u64,
    /// The upper bound of a pending skip, which is written only if another range follows.
    pending_skip: Option<Bound>,
}

/// A saved [`Writer`] state to roll back to.
#[derive(Clone, Copy)]
pub(crate) struct Savepoint {
    len: usize,
    timestamp: u64,
    pending_skip: Option<Bound>,
}

impl Default for Writer {
    fn default() -> Self {
        Self { bytes: vec![VERSION], timestamp: 0, pending_skip: None }
    }
}

impl Writer {
    /// Appends a range that ends at `bound`, which must not be below the previous bound.
    pub fn push(&mut self, bound: &Bound, body: &Body<'_>) {
        match body {
            Body::Skip => self.pending_skip = Some(*bound),
            Body::Fingerprint(fingerprint) => {
                self.start_range(bound, 1);
                self.bytes.extend_from_slice(&fingerprint.0);
            }
            Body::Ids(ids) => {
                self.start_ids(bound, ids.len());
                self.bytes.extend_from_slice(ids.as_flattened());
            }
        }
    }

    /// Returns the encoded message. A lone version byte (`0x61`) means that nothing is left to do.
    pub fn finish(self) -> Vec<u8> {
        self.bytes
    }

    /// Starts an id list. Exactly `count` calls to [`push_id`](Self::push_id) must follow.
    pub(crate) fn start_ids(&mut self, bound: &Bound, count: usize) {
        self.start_range(bound, 2);
        self.push_varint(count as u64);
    }

    pub(crate) fn push_id(&mut self, id: &[u8; 32]) {
        self.bytes.extend_from_slice(id);
    }

    /// Discards the pending skip, if any.
    pub(crate) fn drop_skip(&mut self) {
        self.pending_skip = None;
    }

    /// The number of bytes written, excluding any pending skip.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes.capacity()
    }

    pub(crate) fn savepoint(&self) -> Savepoint {
        Savepoint {
            len: self.bytes.len(),
            timestamp: self.timestamp,
            pending_skip: self.pending_skip,
        }
    }

    pub(crate) fn roll_back(&mut self, savepoint: Savepoint) {
        self.bytes.truncate(savepoint.len);
        (self.timestamp, self.pending_skip) = (savepoint.timestamp, savepoint.pending_skip);
    }

    fn start_range(&mut self, bound: &Bound, mode: u8) {
        if let Some(pending_skip) = self.pending_skip.take() {
            self.start_range(&pending_skip, 0);
        }
        let delta = match bound.is_infinity() {
            true => 0,
            false => bound.timestamp.saturating_sub(self.timestamp) + 1,
        };
        self.timestamp = bound.timestamp;
        self.push_varint(delta);
        let prefix_len = bound.id.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        self.bytes.push(prefix_len as u8);
        self.bytes.extend_from_slice(&bound.id[..prefix_len]);
        self.bytes.push(mode);
    }

    fn push_varint(&mut self, value: u64) {
        let (digits, len) = encode_varint(value);
        self.bytes.extend_from_slice(&digits[..len]);
    }
}

/// The encoded length of `u64::MAX`.
pub(crate) const VARINT_BYTES_MAX: usize = 10;

/// Returns a buffer with the encoded `value`, and the number of bytes used.
pub(crate) fn encode_varint(value: u64) -> ([u8; VARINT_BYTES_MAX], usize) {
    let mut digits = [0; VARINT_BYTES_MAX];
    let len = (64 - (value | 1).leading_zeros() as usize).div_ceil(7);
    for (place, digit) in digits[..len].iter_mut().rev().enumerate() {
        let more = if place == 0 { 0 } else { 0x80 };
        *digit = (value >> (7 * place)) as u8 & 0x7F | more;
    }
    (digits, len)
}
