//! Reads a client's messages, and carries out what its session makes of them.

mod suspend;

use std::collections::HashMap;
use std::future::poll_fn;
use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use rustc_hash::FxBuildHasher;
use tokio::io::AsyncReadExt;
use tokio::net::tcp::OwnedReadHalf;
use tokio::time::{Instant, timeout};
use zeolite_policy::{RECONCILE_COST, count_cost, query_cost, ranges_cost};
use zeolite_proto::{
    Blame, ClientMsg, Event, EventParser, Filter, Kind, Prefix, PubKey, Reason, RelayMsg, SubId,
};
use zeolite_reconcile::Ranges;
use zeolite_session::{Effect, Input, NegKey, Session, SubKey};
use zeolite_websocket::{Close, Decoder, Inflater, Message, Role};

use super::rate_limiter::{LimiterState, RateLimiter};
use crate::conn::Conn;
use crate::ingest::SubmissionBatch;
use crate::limits::{
    CLOSE_DRAIN_BYTES_MAX, INFLATE_COST_BYTES_MIN, MESSAGE_BYTES_PER_S_MIN, MESSAGE_TIME_MIN,
    READ_BYTES, READ_TURN_BYTES,
};
use crate::live::fanout::FanoutIn;
use crate::live::subscription::Subscription;
use crate::query::reconcile::{ReconcileJob, Reconciliation};
use crate::query::{Job, JobOwner};
use crate::server::AppState;
use crate::server::suspend::{PendingInput, StoppedReader};
use crate::system::clock;

/// Why the relay reads no further message.
enum End {
    Gone,
    /// The client sent a close frame with this code, or broke the protocol: the code and reason to
    /// answer.
    Close(u16, &'static str),
    /// The relay closes the connection.
    Closing,
    /// The connection is to be suspended. These frames were decoded and not handled.
    Suspended(Vec<u8>),
}

impl From<Close> for End {
    fn from(Close(code, reason): Close) -> Self {
        Self::Close(code, reason)
    }
}

/// Reads until the connection ends, or is suspended: then it returns what it holds.
pub(super) async fn run(
    app: Arc<AppState>,
    conn: Arc<Conn>,
    mut socket: OwnedReadHalf,
    input: Box<PendingInput>,
) -> Option<(OwnedReadHalf, Box<StoppedReader>)> {
    let closes = CloseOnDrop(&conn);
    let batch = SubmissionBatch::default();
    let mut reader = ConnReader::new(&app, &conn, &batch);
    match reader.read_all(&mut socket, input).await {
        End::Suspended(unhandled) => {
            let stopped = Box::pin(reader.stop(unhandled)).await;
            mem::forget(closes);
            return Some((socket, stopped));
        }
        End::Gone => {
            conn.outbox.abandon();
            return None;
        }
        End::Close(code, reason) => {
            tracing::debug!(conn = %conn.id, code, reason, "closing");
            conn.outbox.close(code, reason);
        }
        End::Closing => {}
    }
    drop(reader);
    drain(&mut socket).await;
    None
}

async fn readable(conn: &Conn, socket: &OwnedReadHalf) -> Result<(), End> {
    tokio::select! {
        biased;
        ready = poll_fn(|cx| socket.as_ref().poll_read_ready(cx)) => ready.map_err(|_| End::Gone),
        () = conn.outbox.suspending() => Err(End::Suspended(Vec::new())),
    }
}

/// NIP-01.
fn too_fast() -> Reason {
    Reason::new(Prefix::RateLimited, "too much in too short a time; slow down")
}

/// Ends the writer however the reader ends, also by a panic.
struct CloseOnDrop<'a>(&'a Conn);

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        self.0.outbox.close(1011, "internal error");
    }
}

/// Reads what a client still sends while its connection closes. A socket that is dropped with
/// unread bytes is reset, and the close frame is lost.
async fn drain(socket: &mut OwnedReadHalf) {
    let mut scratch = vec![0; 4096];
    let mut bytes = 0;
    while bytes < CLOSE_DRAIN_BYTES_MAX {
        match socket.read(&mut scratch).await {
            Ok(0) | Err(_) => return,
            Ok(read) => bytes += read,
        }
    }
}

struct ConnReader<'a> {
    app: &'a AppState,
    conn: &'a Arc<Conn>,
    /// Events that are not in the ingest queue yet.
    batch: &'a SubmissionBatch,
    session: Session,
    decoder: Decoder,
    /// The size of the next read.
    read_bytes: usize,
    /// How long the relay has waited for the rest of the current message.
    message_time: Duration,
    state: LimiterState,
    subscriptions: HashMap<SubKey, Arc<Subscription>, FxBuildHasher>,
    /// A few at most.
    reconciliations: Vec<Arc<Reconciliation>>,
}

impl<'a> ConnReader<'a> {
    fn new(app: &'a AppState, conn: &'a Arc<Conn>, batch: &'a SubmissionBatch) -> Self {
        Self {
            session: Session::new(Arc::clone(&app.session), conn.login.logins()),
            decoder: Decoder::new(Role::Server, app.session.message_bytes_max)
                .with_compression(conn.compression.get().is_some()),
            read_bytes: READ_BYTES,
            message_time: Duration::ZERO,
            state: LimiterState::default(),
            subscriptions: HashMap::default(),
            reconciliations: Vec::new(),
            app,
            conn,
            batch,
        }
    }

    async fn read_all(&mut self, socket: &mut OwnedReadHalf, mut input: Box<PendingInput>) -> End {
        if let Err(end) = Box::pin(self.resume(mem::take(&mut input.requests))).await {
            return end;
        }
        loop {
            if input.unread.is_empty()
                && let Err(end) = self.wait(socket).await
            {
                return end;
            }
            let (app, batch) = (self.app, self.batch);
            // Boxed, so that a connection that waits for its client does not hold its place.
            let mut reading = Box::pin(self.read_once(socket, mem::take(&mut input.unread)));
            let read = poll_fn(move |cx| {
                let polled = reading.as_mut().poll(cx);
                // All is handled, or the reader waits for room or a permit.
                app.ingest.submit(batch);
                polled
            })
            .await;
            if let Err(end) = read {
                return end;
            }
            if let Some(pause) = self.state.pause(false) {
                self.pause(pause).await;
            }
        }
    }

    /// Waits for the client: for ever between messages, but not within one, which takes memory
    /// meanwhile.
    async fn wait(&mut self, socket: &OwnedReadHalf) -> Result<(), End> {
        let bytes = self.decoder.buffered_bytes();
        if bytes == 0 {
            readable(self.conn, socket).await
        } else {
            let start = Instant::now();
            let left = message_time_max(bytes).saturating_sub(self.message_time);
            let readable = Box::pin(timeout(left, readable(self.conn, socket))).await;
            self.message_time += start.elapsed();
            readable.map_err(|_| End::Close(1008, "the rest of a message did not come"))?
        }
    }

    /// Handles `bytes`, or one read if it is empty. An idle connection holds no buffer.
    async fn read_once(
        &mut self,
        socket: &mut OwnedReadHalf,
        mut bytes: Vec<u8>,
    ) -> Result<(), End> {
        if bytes.is_empty() {
            bytes.reserve_exact(self.read_bytes);
            let mut read = pin!(socket.read_buf(&mut bytes));
            match poll_fn(|cx| Poll::Ready(read.as_mut().poll(cx))).await {
                Poll::Pending => return Ok(()),
                Poll::Ready(Ok(0) | Err(_)) => return Err(End::Gone),
                Poll::Ready(Ok(_)) => {}
            }
        }
        let read = bytes.len();
        self.handle(&mut bytes).await?;
        if read >= self.read_bytes {
            self.read_bytes = READ_TURN_BYTES;
        } else if read < READ_BYTES {
            self.read_bytes = READ_BYTES;
        }
        if read >= READ_TURN_BYTES {
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    async fn handle(&mut self, bytes: &mut [u8]) -> Result<(), End> {
        self.conn.mark_alive();
        let unread_bytes = self.decoder.buffered_bytes() + bytes.len();
        self.conn.unread_bytes.store(unread_bytes, Ordering::Relaxed);
        self.conn.usage.received_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        self.app.metrics.received_bytes.increment(bytes.len() as u64);
        if let Some(wait) = self.limiter().charge_bytes(bytes.len()) {
            self.pause(wait).await;
        }
        let (mut messages, mut close) = (Vec::new(), None);
        let outbox = &self.conn.outbox;
        let decoded = self.decoder.decode(bytes, |message| match message {
            Message::Text(text) => messages.push((true, false, text.to_vec())),
            Message::Binary(bytes) => messages.push((false, false, bytes.to_vec())),
            Message::Compressed { is_text, payload } => {
                messages.push((is_text, true, payload.to_vec()))
            }
            Message::Ping(payload) => outbox.pong(payload),
            Message::Pong => {}
            Message::Close(code, reason) => close = close.or(Some(Close::answer(code, reason))),
        });
        if !messages.is_empty() || self.decoder.buffered_bytes() == 0 {
            self.message_time = Duration::ZERO;
        }
        let mut inflated_bytes = 0;
        let (mut messages, close) =
            (messages.into_iter(), close.or(decoded.err().map(Close::from)));
        loop {
            self.room().await?;
            if self.conn.outbox.is_suspending() {
                return Err(End::Suspended(suspend::encode_unhandled(messages, close)));
            }
            let Some((is_text, is_compressed, mut message)) = messages.next() else { break };
            if is_compressed {
                // A few bytes can inflate to much work, so other connections get their turns in between.
                if inflated_bytes >= READ_TURN_BYTES {
                    inflated_bytes = 0;
                    tokio::task::yield_now().await;
                }
                message = self.inflate(&message, unread_bytes).await?;
                inflated_bytes += message.len().max(INFLATE_COST_BYTES_MIN);
            }
            if is_text {
                let text = String::from_utf8(message).map_err(|_| Close::NOT_UTF8)?;
                self.message(Input::Text(&text)).await?;
            } else {
                self.message(Input::Binary(&message)).await?;
            }
            if let Some(pause) = self.state.pause(true) {
                self.pause(pause).await;
            }
        }
        self.conn.unread_bytes.store(self.decoder.buffered_bytes(), Ordering::Relaxed);
        match close {
            Some(close) => Err(close.into()),
            None => Ok(()),
        }
    }

    /// Decompresses a message. The limits for size, memory and rate apply to the result.
    async fn inflate(&mut self, payload: &[u8], unread_bytes: usize) -> Result<Vec<u8>, Close> {
        let message = Inflater::default().inflate(payload, self.decoder.message_bytes_max())?;
        self.conn.unread_bytes.store(unread_bytes + message.capacity(), Ordering::Relaxed);
        if let Some(wait) = self.limiter().charge_bytes(message.len().saturating_sub(payload.len()))
        {
            self.pause(wait).await;
        }
        Ok(message)
    }

    /// Waits until the client has read enough replies, and enough of its events are answered.
    async fn room(&self) -> Result<(), End> {
        self.conn.outbox.reader_room().await;
        match self.conn.outbox.is_closing() || self.app.registry.is_stopping() {
            true => Err(End::Closing),
            false => Ok(()),
        }
    }

    async fn message(&mut self, input: Input<'_>) -> Result<(), End> {
        let now = clock::now();
        for key in self.conn.outbox.take_ended() {
            self.forget(key);
            self.session.handle(now, Input::SubEnded(key));
        }
        for ended in self.reconciliations.extract_if(.., |one| !one.is_active()) {
            self.session.handle(now, Input::NegEnded(ended.key));
        }
        if self.is_refused_unread(input) {
            return Ok(());
        }
        self.session.handle(now, input);
        while let Some(effect) = self.session.poll() {
            self.count_usage(&effect);
            self.apply(effect, input).await?;
        }
        Ok(())
    }

    /// Charges for an event before it is parsed and hashed, so that too many events cost the relay
    /// little, and malformed ones cost the client as much as others.
    fn is_refused_unread(&mut self, input: Input<'_>) -> bool {
        self.state.is_event_paid = false;
        if !self.limiter().limits_events() {
            return false;
        }
        let Some(text) = text_of(input).filter(|text| is_event(text)) else { return false };
        self.state.is_event_paid = self.limiter().pay_event();
        if self.state.is_event_paid {
            return false;
        }
        let Blame::Event(id) = Blame::find(text) else { return false };
        self.conn.usage.events.fetch_add(1, Ordering::Relaxed);
        self.refuse(&id, too_fast(), input);
        true
    }

    fn count_usage(&self, effect: &Effect) {
        let usage = &self.conn.usage;
        let counter = match effect {
            Effect::Ingest(_) | Effect::Refuse { .. } => &usage.events,
            Effect::Query { .. } | Effect::Count { .. } | Effect::Reconcile { .. } => {
                &usage.queries
            }
            _ => return,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    async fn apply(&mut self, effect: Effect, input: Input<'_>) -> Result<(), End> {
        match effect {
            Effect::Reply(json) => {
                // It is answered in any case, but a client that cannot pay for it has to wait.
                self.limiter().pay_query(1);
                self.conn.outbox.reply_json(&json);
            }
            Effect::Demand(reply) => {
                self.limiter().pay_query(1);
                self.conn.require_login(&reply);
            }
            Effect::WrongLoginUrl { reply, url } => {
                self.limiter().pay_query(1);
                self.conn.warn_of_login_url(&url);
                self.conn.outbox.reply_json(&reply);
            }
            Effect::CheckLogin(event) => self.check_login(event),
            Effect::LoggedIn(viewer) => {
                self.app.metrics.logins.increment(1);
                self.conn.login.set_viewer(viewer);
            }
            Effect::Refuse { reply, reason } => {
                self.conn.log_refusal(&reason, || author_and_kind(input));
                self.app.metrics.refused(reason.prefix);
                match reason.prefix {
                    Prefix::AuthRequired => self.conn.require_login(&reply),
                    _ => self.conn.outbox.reply_json(&reply),
                }
            }
            Effect::Ingest(event) => {
                let is_paid = self.state.is_event_paid || self.limiter().pay_event();
                let judged = match is_paid {
                    true => self.app.policy.current().judge(event.view(), clock::steady()),
                    false => Err(too_fast()),
                };
                if let Err(reason) = judged {
                    self.refuse(&event.view().id().to_string(), reason, input);
                } else if self.batch.push(self.app.ingest.accept(self.conn, event).await) {
                    self.app.ingest.submit(self.batch);
                }
            }
            Effect::Query { key, sub, filters } => self.query(key, sub, filters),
            Effect::Count { sub, filters } => self.count(sub, filters).await,
            Effect::Unsubscribe(key) => self.unsubscribe(key).await,
            Effect::Reconcile { key, sub, filter, message } => {
                self.conn.offer_login(std::slice::from_ref(&*filter));
                let opened = self.app.reconciliations.open(self.conn, key, sub, *filter);
                self.reconciliations.push(opened);
                self.reconcile(key, message, RECONCILE_COST).await;
            }
            Effect::ReconcileMore { key, message } => self.reconcile(key, message, 0).await,
            Effect::ReconcileEnd(key) => self.end_reconciliation(key),
            Effect::Close { code, reason } => {
                self.conn.outbox.close(code, reason);
                return Err(End::Closing);
            }
        }
        Ok(())
    }

    /// A login costs what an event costs. Its signature takes a tenth of a millisecond of this
    /// task.
    fn check_login(&mut self, event: Event) {
        if !self.limiter().pay_event() {
            let id = event.view().id().to_string();
            return self.conn.outbox.reply(&RelayMsg::Ok(&id, Err(too_fast())));
        }
        let (id, key) = (event.view().id(), event.view().pubkey());
        let is_signed = self.conn.login.is_signed(&event);
        self.session.handle(clock::now(), Input::LoginChecked { id, key, is_signed });
    }

    fn limiter(&mut self) -> RateLimiter<'_> {
        RateLimiter {
            state: &mut self.state,
            quota: self.conn.client.quota.as_ref(),
            counters: &self.app.metrics.over_budget,
        }
    }

    fn refuse(&self, id: &str, reason: Reason, input: Input<'_>) {
        self.conn.log_refusal(&reason, || author_and_kind(input));
        self.app.metrics.refused(reason.prefix);
        self.conn.outbox.reply(&RelayMsg::Ok(id, Err(reason)));
    }

    fn subscribe(&mut self, key: SubKey, sub: SubId, filters: Arc<[Filter]>) -> Arc<Subscription> {
        let subscription = Subscription::new(Arc::clone(self.conn), key, sub, filters);
        self.subscriptions.insert(key, Arc::clone(&subscription));
        self.app.metrics.subscriptions.increment(1.0);
        subscription
    }

    fn query(&mut self, key: SubKey, sub: SubId, filters: Arc<[Filter]>) {
        let is_paid = self.limiter().pay_query(query_cost(&filters));
        let subscription = self.subscribe(key, sub, filters);
        if !is_paid {
            return subscription.end_with(too_fast());
        }
        self.conn.offer_login(&subscription.filters);
        self.app.metrics.jobs.query.increment(1);
        let ephemeral_seq = self.app.ephemerals.get();
        self.app.scheduler.push(self.conn, Job::query(subscription, ephemeral_seq));
    }

    async fn count(&mut self, sub: SubId, filters: Arc<[Filter]>) {
        if !self.limiter().pay_query(count_cost(&filters)) {
            return self.conn.outbox.reply(&RelayMsg::Closed(sub.as_str(), too_fast()));
        }
        self.app.metrics.jobs.count.increment(1);
        let job = Job::count(self.conn, sub, filters);
        self.app.scheduler.push_when_room(self.conn, job).await;
    }

    async fn unsubscribe(&mut self, key: SubKey) {
        let Some(subscription) = self.forget(key) else { return };
        subscription.end();
        self.app.scheduler.cancel(self.conn.id, JobOwner::Subscription(key));
        self.app.tell_fanout(FanoutIn::Detach(self.conn.id, key)).await;
    }

    /// Charges `cost` and the work that the message asks for.
    async fn reconcile(&mut self, key: NegKey, message: Vec<u8>, cost: u64) {
        let ranges = Ranges::new(&message).map_or(0, Iterator::count);
        let is_paid = self.limiter().pay_query(cost + ranges_cost(ranges));
        let Some(open) = self.reconciliations.iter().find(|one| one.key == key) else { return };
        if !is_paid {
            return open.end_with(too_fast(), None);
        }
        self.app.metrics.jobs.reconcile.increment(1);
        let job = Job::Reconcile(ReconcileJob::new(Arc::clone(open), message));
        self.app.scheduler.push_when_room(self.conn, job).await;
    }

    fn end_reconciliation(&mut self, key: NegKey) {
        let Some(at) = self.reconciliations.iter().position(|one| one.key == key) else { return };
        self.reconciliations.swap_remove(at).end();
        self.app.scheduler.cancel(self.conn.id, JobOwner::Reconciliation(key));
    }

    fn forget(&mut self, key: SubKey) -> Option<Arc<Subscription>> {
        let subscription = self.subscriptions.remove(&key)?;
        self.app.metrics.subscriptions.decrement(1.0);
        Some(subscription)
    }
}

impl Drop for ConnReader<'_> {
    fn drop(&mut self) {
        self.app.metrics.subscriptions.decrement(self.subscriptions.len() as f64);
        self.reconciliations.iter().for_each(|one| one.end());
    }
}

fn text_of(input: Input<'_>) -> Option<&str> {
    match input {
        Input::Text(text) => Some(text),
        Input::Binary(bytes) => std::str::from_utf8(bytes).ok(),
        _ => None,
    }
}

/// Parses a refused message for the log.
fn author_and_kind(input: Input<'_>) -> Option<(PubKey, Kind)> {
    match ClientMsg::parse(text_of(input)?, &mut EventParser::new()) {
        Ok(ClientMsg::Event(event)) => Some((event.view().pubkey(), event.view().kind())),
        _ => None,
    }
}

/// Whether a message is an `EVENT`, as far as its beginning tells.
fn is_event(text: &str) -> bool {
    let elements = text.trim_start().strip_prefix('[');
    elements.is_some_and(|elements| elements.trim_start().starts_with("\"EVENT\""))
}

/// How long a client may take for a message of which this many bytes have come. The time is for the
/// whole message: neither a fragment nor a byte starts it again.
fn message_time_max(bytes: usize) -> Duration {
    MESSAGE_TIME_MIN + Duration::from_millis(bytes as u64 * 1000 / MESSAGE_BYTES_PER_S_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_line_has_time_for_a_long_message() {
        let seconds = Duration::from_secs;
        let over_70_kbit = |second| (70_000 / 8 * second as usize).min(512 << 10);
        assert!((0..62).all(|at| message_time_max(over_70_kbit(at)) > seconds(at)));
        assert_eq!([1, 500_000].map(|bytes| message_time_max(bytes).as_secs()), [15, 77]);
    }
}
