//! Batches the reader's output into chunks for the workers. Buffers at most one chunk.

use std::io::{self, ErrorKind};
use std::mem;
use std::ops::Range;
use std::time::{Duration, Instant};

use zeolite_proto::{Event, Reason};

use super::tally::{Location, Tally};

/// Maximum events per chunk. Each chunk is parsed, verified and admitted as one batch, which
/// amortises the cost of signatures, index keys and commits.
const CHUNK_EVENTS_MAX: usize = 4096;

/// Size at which a chunk is flushed: about 1,900 typical public events.
const CHUNK_BYTES_MAX: usize = 4 << 20;

/// How long a partial chunk may wait for more input. A slow stream causes up to ten commits a second.
const CHUNK_WAIT_MAX: Duration = Duration::from_millis(100);

/// A batch of lines and events from one input.
#[derive(Default)]
pub(super) struct Chunk {
    pub(super) text: Vec<u8>,
    pub(super) items: Vec<(Location, Item)>,
    /// Total input bytes that the items came from.
    pub(super) bytes: usize,
    /// Lines that the reader rejected, and its read errors.
    pub(super) tally: Tally,
}

pub(super) enum Item {
    /// The range of an unparsed line in `Chunk::text`.
    Line(Range<usize>),
    Event(Event),
}

/// Builds chunks and passes them to a sink. Methods fail with `BrokenPipe` once the sink closes.
pub(crate) struct Chunker {
    sink: Box<dyn FnMut(Chunk) -> bool + Send>,
    bytes_max: usize,
    chunk: Chunk,
    /// When the first item or rejection was added to the chunk.
    started_at: Option<Instant>,
    /// Number of items and rejections in the chunk.
    count: usize,
    is_open: bool,
}

impl Chunker {
    /// `sink` receives each chunk, and returns false to stop reading.
    pub(super) fn new(bytes_max: usize, sink: impl FnMut(Chunk) -> bool + Send + 'static) -> Self {
        let bytes_max = bytes_max.min(CHUNK_BYTES_MAX);
        Self {
            sink: Box::new(sink),
            bytes_max,
            chunk: Chunk::default(),
            started_at: None,
            count: 0,
            is_open: true,
        }
    }

    pub(super) fn push_line(&mut self, location: Location, line: &[u8]) -> io::Result<()> {
        let start = self.chunk.text.len();
        self.chunk.text.extend_from_slice(line);
        self.chunk.items.push((location, Item::Line(start..self.chunk.text.len())));
        self.record_item(line.len())
    }

    /// Adds a parsed event. `bytes` is the length of its JSON in the input.
    pub(super) fn push_event(
        &mut self,
        location: Location,
        event: Event,
        bytes: usize,
    ) -> io::Result<()> {
        self.chunk.items.push((location, Item::Event(event)));
        self.record_item(bytes)
    }

    pub(super) fn reject(&mut self, location: Location, reason: &Reason) -> io::Result<()> {
        self.chunk.tally.reject(reason, location);
        self.record_item(0)
    }

    pub(super) fn tally(&mut self) -> &mut Tally {
        &mut self.chunk.tally
    }

    fn record_item(&mut self, bytes: usize) -> io::Result<()> {
        self.started_at.get_or_insert_with(Instant::now);
        self.chunk.bytes += bytes;
        self.count += 1;
        if self.count >= CHUNK_EVENTS_MAX || self.chunk.bytes >= self.bytes_max {
            let capacity = self.chunk.text.capacity();
            self.flush()?;
            self.chunk.text.reserve_exact(capacity);
        }
        Ok(())
    }

    pub(super) fn flush_if_overdue(&mut self) -> io::Result<()> {
        if self.started_at.is_some_and(|start| start.elapsed() >= CHUNK_WAIT_MAX) {
            self.flush()?;
        }
        Ok(())
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        let chunk = mem::take(&mut self.chunk);
        self.started_at = None;
        self.count = 0;
        if !chunk.items.is_empty() || chunk.tally != Tally::default() {
            self.is_open = self.is_open && (self.sink)(chunk);
        }
        self.check_open()
    }

    pub(super) fn check_open(&self) -> io::Result<()> {
        if self.is_open { Ok(()) } else { Err(ErrorKind::BrokenPipe.into()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn push_fails_once_sink_closes() {
        let mut chunks = 0;
        let sink = move |_| {
            chunks += 1;
            chunks < 3
        };
        let mut chunker = Chunker::new(usize::MAX, sink);
        let location = Location { line: 1, ..Location::default() };
        let taken =
            (0..).take_while(|_| chunker.push_line(location.clone(), b"{}").is_ok()).count();
        assert_eq!(taken, 3 * CHUNK_EVENTS_MAX - 1);
    }
}
