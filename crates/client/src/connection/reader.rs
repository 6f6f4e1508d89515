//! The reader task, which decodes a socket's bytes into batches of parsed messages.

mod parsed;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::mem;
use std::ops::Range;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout, timeout_at};
use zeolite_proto::EventParser;
use zeolite_websocket::{Decoder, Inflater, Message, Role};

use self::parsed::{Parsed, check_ids, parse};
use super::buffer_limits::{BufferLimits, LargeMessagePermit};
use super::{CloseReason, Outgoing, sanitise};
use crate::connector::BandwidthMeter;
use crate::incoming::Incoming;

/// A relay that is silent for this long is pinged. Proxies often close a connection after 30 idle seconds.
const PING_AFTER: Duration = Duration::from_secs(25);

/// A relay that is silent for this long, despite the ping, is disconnected.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// A pooled connection shrinks its buffers after being idle for this long.
const SHRINK_BUFFERS_AFTER: Duration = Duration::from_secs(1);

/// A batch in this size range waits briefly for more events if ids are hashed with SIMD. Filling
/// all SIMD lanes takes several large events, such as follow lists of up to 200 kB.
const LINGER_BATCH_BYTES: Range<usize> = 16 << 10..1 << 20;
const BATCH_LINGER: Duration = Duration::from_millis(20);

pub(super) struct Reader {
    pub stream: Box<dyn AsyncRead + Send + Unpin>,
    /// Holds the relay's sliding window. Present if the relay may compress.
    pub inflater: Option<Inflater>,
    pub meter: Option<BandwidthMeter>,
    pub buffer_limits: BufferLimits,
    pub incoming: mpsc::Sender<Vec<Incoming>>,
    pub pings: mpsc::UnboundedSender<Outgoing>,
    /// The payload of the relay's latest ping.
    pub latest_ping: watch::Sender<Vec<u8>>,
}

/// A message queued for decompression, or behind one that is. One read can inflate a thousandfold,
/// so messages stay compressed until the consumer has capacity.
enum DeferredMessage {
    Plain(Parsed),
    Compressed { is_text: bool, payload: Vec<u8> },
}

impl Reader {
    pub(super) async fn run(mut self) -> CloseReason {
        let Err(close_reason) = self.read_all().await;
        close_reason
    }

    async fn read_all(&mut self) -> Result<Infallible, CloseReason> {
        let decoder = Decoder::new(Role::Client, self.buffer_limits.message_bytes_max());
        let mut decoder = decoder.with_compression(self.inflater.is_some());
        let mut buffer = vec![0; self.buffer_limits.initial_read_bytes()];
        let mut parser = EventParser::new();
        let mut permit = None;
        let mut batch = Vec::new();
        let mut batch_bytes = 0;
        let mut due_at = Instant::now();
        loop {
            self.wait_for_capacity(decoder.buffered_bytes(), &mut permit).await?;
            let start = Instant::now();
            let read = match &mut permit {
                Some(permit) => permit.enforce_min_rate(self.read(&mut buffer)).await,
                None if batch.is_empty() => {
                    self.read_or_shrink_buffers(&mut buffer, &mut parser).await
                }
                None => self.read_or_flush_batch(&mut buffer, &mut batch, due_at).await,
            }?;
            let waited =
                if decoder.buffered_bytes() > 0 { start.elapsed() } else { Duration::ZERO };

            if batch.is_empty() {
                batch_bytes = 0;
                due_at = Instant::now() + BATCH_LINGER;
            }
            batch_bytes += read;
            let mut deferred = Vec::new();
            let mut closed = None;
            let decoded = decoder.decode(&mut buffer[..read], |message| match message {
                Message::Text(text) if deferred.is_empty() => batch.push(parse(text, &mut parser)),
                Message::Text(text) => {
                    deferred.push(DeferredMessage::Plain(parse(text, &mut parser)))
                }
                Message::Compressed { is_text, payload } => {
                    deferred
                        .push(DeferredMessage::Compressed { is_text, payload: payload.to_vec() });
                }
                Message::Ping(payload) => _ = self.latest_ping.send_replace(payload.to_vec()),
                Message::Close(code, reason) => {
                    closed = Some(CloseReason::CloseFrame(
                        code,
                        sanitise(&String::from_utf8_lossy(reason)),
                    ));
                }
                Message::Binary(_) | Message::Pong => {}
            });
            // Release the permit before delivering, which may block on a slow consumer.
            if !LargeMessagePermit::is_needed(decoder.buffered_bytes()) {
                permit = None;
            }
            let is_slow = self.meter.as_mut().is_some_and(|meter| meter.record_read(read, waited));
            let broken = decoded.err().map(CloseReason::Protocol);
            let close_reason = closed.or(broken).or(is_slow.then_some(CloseReason::LowBandwidth));
            let should_linger = matches!(self.buffer_limits, BufferLimits::Standalone)
                && LINGER_BATCH_BYTES.contains(&batch_bytes)
                && deferred.is_empty()
                && batch.last().is_some_and(Parsed::can_be_delayed);
            if !should_linger || close_reason.is_some() {
                self.deliver(mem::take(&mut batch), deferred, &mut parser).await?;
            }
            if let Some(close_reason) = close_reason {
                return Err(close_reason);
            }
            if read == buffer.len() {
                buffer.resize(self.buffer_limits.read_bytes_max(), 0);
            }
        }
    }

    /// Waits for space in the batch queue, then for a large-message permit if one is needed. This
    /// order ensures that a permit holder only ever waits for its relay.
    async fn wait_for_capacity(
        &mut self,
        buffered_bytes: usize,
        permit: &mut Option<LargeMessagePermit>,
    ) -> Result<(), CloseReason> {
        drop(self.incoming.reserve().await.map_err(|_| CloseReason::Closed)?);
        let BufferLimits::Pooled { permits, .. } = &self.buffer_limits else { return Ok(()) };
        if permit.is_none() && LargeMessagePermit::is_needed(buffered_bytes) {
            *permit = Some(permits.acquire().await);
        }
        Ok(())
    }

    /// Like [`Self::read`], but an idle pooled connection shrinks its buffers.
    async fn read_or_shrink_buffers(
        &mut self,
        buffer: &mut Vec<u8>,
        parser: &mut EventParser,
    ) -> Result<usize, CloseReason> {
        let initial_read_bytes = self.buffer_limits.initial_read_bytes();
        if matches!(self.buffer_limits, BufferLimits::Pooled { .. })
            && buffer.len() > initial_read_bytes
        {
            if let Ok(read) = timeout(SHRINK_BUFFERS_AFTER, self.read(buffer)).await {
                return read;
            }
            *buffer = vec![0; initial_read_bytes];
            *parser = EventParser::new();
        }
        self.read(buffer).await
    }

    /// Like [`Self::read`], but flushes `batch` if nothing has been read by `due_at`.
    async fn read_or_flush_batch(
        &mut self,
        buffer: &mut [u8],
        batch: &mut Vec<Parsed>,
        due_at: Instant,
    ) -> Result<usize, CloseReason> {
        let in_time = timeout_at(due_at, self.read(buffer)).await;
        if !matches!(in_time, Ok(Ok(_))) {
            self.send(mem::take(batch)).await?;
        }
        if let Ok(read) = in_time { read } else { self.read(buffer).await }
    }

    /// Reads at least one byte.
    async fn read(&mut self, buffer: &mut [u8]) -> Result<usize, CloseReason> {
        self.read_or_ping(buffer, PING_AFTER).await
    }

    async fn read_or_ping(
        &mut self,
        buffer: &mut [u8],
        ping_after: Duration,
    ) -> Result<usize, CloseReason> {
        let mut result = timeout(ping_after, self.stream.read(buffer)).await;
        if result.is_err() {
            _ = self.pings.send(Outgoing::Ping);
            result = timeout(READ_TIMEOUT - ping_after, self.stream.read(buffer)).await;
        }
        match result {
            Ok(Ok(0)) => Err(CloseReason::HungUp),
            Ok(Ok(read)) => Ok(read),
            Ok(Err(error)) => Err(error.into()),
            Err(_) => Err(CloseReason::ReadTimeout),
        }
    }

    /// Delivers `batch`, then decompresses and delivers the deferred messages.
    async fn deliver(
        &mut self,
        mut batch: Vec<Parsed>,
        deferred: Vec<DeferredMessage>,
        parser: &mut EventParser,
    ) -> Result<(), CloseReason> {
        let mut inflated_bytes = 0;
        for message in deferred {
            match message {
                DeferredMessage::Plain(input) => batch.push(input),
                DeferredMessage::Compressed { is_text, payload } => {
                    let inflater = self.inflater.as_mut().expect("compression has been negotiated");
                    let text =
                        match inflater.inflate(&payload, self.buffer_limits.message_bytes_max()) {
                            Ok(text) => text,
                            Err(error) => {
                                self.send(batch).await?;
                                return Err(CloseReason::Protocol(error));
                            }
                        };
                    inflated_bytes += text.len();
                    // Binary messages are inflated only to keep the sliding window in sync.
                    if is_text {
                        batch.push(parse(&text, parser));
                    }
                }
            }
            if inflated_bytes >= self.buffer_limits.read_bytes_max() {
                inflated_bytes = 0;
                self.send(mem::take(&mut batch)).await?;
                // Inflating a whole read can take a second, and other tasks share the thread.
                tokio::task::yield_now().await;
            }
        }
        self.send(batch).await
    }

    async fn send(&mut self, batch: Vec<Parsed>) -> Result<(), CloseReason> {
        if batch.is_empty() {
            return Ok(());
        }
        self.incoming.send(check_ids(batch)).await.map_err(|_| CloseReason::Closed)
    }
}
