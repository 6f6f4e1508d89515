//! The reader's part in suspending and resuming a connection; `server/suspend.rs` has the steps.

use std::mem;
use std::time::Duration;

use tokio::time::timeout;
use zeolite_proto::Seq;
use zeolite_session::{Effect, Input};
use zeolite_websocket::{Close, Opcode, push_masked};

use super::payload::{Decoded, Format};
use super::{ConnReader, End};
use crate::live::fanout::FanoutIn;
use crate::query::Job;
use crate::server::suspend::{OpenRequest, PendingInput, StoppedReader};
use crate::system::clock;

impl ConnReader<'_> {
    /// Sleeps, unless the connection is to be suspended. Boxed: a timer is large, and few connections
    /// need one.
    pub(super) async fn pause(&self, time: Duration) {
        let _elapsed = Box::pin(timeout(time, self.conn.outbox.suspending())).await;
    }

    /// `unhandled` comes from [`encode_unhandled`]. Returns when the writer is to stop as well.
    pub(super) async fn stop(&mut self, unhandled: Vec<u8>) -> Box<StoppedReader> {
        self.conn.outbox.mark_reader_stopped();
        self.app.registry.stop_writers.cancelled().await;
        // Held requests become messages that are not handled yet.
        let mut held = Vec::new();
        for text in self.held.iter().flat_map(|held| held.texts()) {
            push_masked(&mut held, Opcode::Text, text.as_bytes());
        }
        Box::new(StoppedReader {
            unread: [held, unhandled, self.decoder.unread()].concat(),
            subscriptions: self.subscriptions.values().cloned().collect(),
            reconciliations: mem::take(&mut self.reconciliations),
        })
    }

    /// Live subscriptions come first. Other requests can wait for this client, and must not hold the
    /// events of all clients back meanwhile.
    pub(super) async fn resume(&mut self, input: &mut PendingInput) -> Result<(), End> {
        let Some(permits) = input.ingest_permits.take() else { return Ok(()) };
        let requests = mem::take(&mut input.requests).into_iter();
        let (live, others) = requests.partition(|request| request.position.is_some());
        self.reopen(live).await?;
        self.app.tell_fanout(FanoutIn::Resumed(permits)).await;
        self.reopen(others).await?;
        self.apply_logins().await
    }

    /// Opens requests again. The client has paid for them before.
    async fn reopen(&mut self, requests: Vec<OpenRequest>) -> Result<(), End> {
        for OpenRequest { text, position, answered } in requests {
            self.session.handle(clock::now(), Input::Text(&text));
            while let Some(effect) = self.session.poll() {
                match effect {
                    Effect::Query { key, sub, filters } => {
                        // It is due every ephemeral event since this relay started.
                        let (subscription, ephemeral_seq) = (self.subscribe(key, sub, filters), 0);
                        let Some(position) = position else {
                            self.app
                                .scheduler
                                .push(self.conn, Job::query(subscription, ephemeral_seq));
                            continue;
                        };
                        // A failed commit may have taken back what was delivered.
                        let stored_seq = Seq(position).min(self.app.newest_at_start);
                        subscription.withheld.restore(answered, stored_seq);
                        self.app
                            .tell_fanout(FanoutIn::Attach {
                                subscription,
                                stored_seq,
                                ephemeral_seq,
                            })
                            .await;
                    }
                    // Its first message is answered, or follows as a `NEG-MSG`.
                    Effect::Reconcile { key, sub, filter, .. } => {
                        let all = &self.app.reconciliations;
                        self.reconciliations.push(all.open(self.conn, key, sub, *filter));
                    }
                    effect => self.apply(effect, Input::Text(&text)).await?,
                }
            }
        }
        Ok(())
    }
}

/// Turns decoded messages back into a client's frames.
pub(super) fn encode_unhandled(
    messages: impl Iterator<Item = Decoded>,
    read: &[u8],
    close: Option<Close>,
) -> Vec<u8> {
    let mut frames = Vec::new();
    for Decoded { format, is_compressed, payload } in messages {
        let opcode = match format {
            _ if is_compressed => Opcode::CompressedText,
            Format::Text => Opcode::Text,
            Format::Binary => Opcode::Binary,
        };
        push_masked(&mut frames, opcode, &payload.into_bytes(read));
    }
    match close {
        Some(Close(1005, _)) => push_masked(&mut frames, Opcode::Close, &[]),
        Some(Close(code, _)) => push_masked(&mut frames, Opcode::Close, &code.to_be_bytes()),
        None => {}
    }
    frames
}
