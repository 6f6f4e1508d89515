//! Serialises events as NDJSON. A separate thread compresses and writes the output, so the store
//! scan and its read-ahead stall only if the output falls behind.

use std::panic::resume_unwind;
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use std::{mem, thread};

use anyhow::Context;
use zeolite_proto::EventRef;
use zeolite_relay::cli::crash::ExitLock;

use super::sink::Sink;
use crate::commands::terminal;

const CHUNK_BYTES: usize = 512 << 10;
const QUEUED_CHUNKS_MAX: usize = 8;

pub(super) struct NdjsonWriter {
    chunk: Vec<u8>,
    writer: SyncSender<Vec<u8>>,
    events: u64,
}

impl NdjsonWriter {
    /// Writes the events that `produce` pushes, and returns their count. The sink is finalised only
    /// on success.
    pub(super) fn write_to(
        mut sink: Sink,
        produce: impl FnOnce(&mut Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<u64> {
        let (writer, chunks) = sync_channel::<Vec<u8>>(QUEUED_CHUNKS_MAX);
        let write = || {
            chunks.into_iter().try_for_each(|chunk| {
                // If a corrupt page crashes the scanning thread, don't exit in mid-line.
                let _lock = ExitLock::acquire();
                sink.write_all(&chunk)
            })
        };
        let (events, written) = thread::scope(|scope| {
            let thread = thread::Builder::new().name("output".into()).spawn_scoped(scope, write)?;
            let mut lines = Self { chunk: Vec::new(), writer, events: 0 };
            produce(&mut lines)?;
            lines.flush();
            drop(lines.writer);
            anyhow::Ok((lines.events, thread.join().unwrap_or_else(|panic| resume_unwind(panic))))
        })?;
        terminal::ignore_broken_pipe(written.and_then(|()| sink.finish()))
            .context("cannot write")?;
        Ok(events)
    }

    /// Buffers an event without blocking. Returns false if the caller must [flush](Self::flush).
    pub(super) fn push(&mut self, event: EventRef<'_>) -> bool {
        if self.chunk.is_empty() {
            self.chunk.reserve(2 * CHUNK_BYTES);
        }
        event.push_json(&mut self.chunk);
        self.chunk.push(b'\n');
        self.events += 1;
        if self.chunk.len() >= CHUNK_BYTES
            && let Err(TrySendError::Full(chunk) | TrySendError::Disconnected(chunk)) =
                self.writer.try_send(mem::take(&mut self.chunk))
        {
            self.chunk = chunk;
            return false;
        }
        true
    }

    /// Blocks until the buffer is queued for output. Returns false if the output closed or failed.
    pub(super) fn flush(&mut self) -> bool {
        self.writer.send(mem::take(&mut self.chunk)).is_ok()
    }
}
