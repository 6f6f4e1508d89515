//! Feeds the fan-out its messages: on its own thread, or on the admitter's if an event has only a
//! few subscribers.

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Instant;

use tokio::sync::{mpsc, watch};
use zeolite_proto::Seq;

use super::deferred_attach::DeferredChanges;
use super::fanout::{Fanout, FanoutInput, FanoutSender, FanoutStats, Replay};
use super::fanout_inbox::Inbox;
use crate::limits::FANOUT_CONTROL_TIME_MAX;
use crate::metrics::Metrics;
use crate::system::stage::{Shortcut, Stage};

pub(crate) struct FanoutStage {
    fanout: Fanout,
    waiting: Arc<DeferredChanges>,
    newest: watch::Sender<Seq>,
    start_replay: Box<dyn Fn(Replay) + Send>,
    metrics: Arc<Metrics>,
    started: Instant,
    /// How many of the admitter's messages have been handled.
    handled: u64,
}

/// Where the admitter sends its messages for the fan-out.
pub(crate) struct AdmitterOutput {
    inbox: FanoutSender,
    fanout: Shortcut<FanoutStage>,
    sent: u64,
}

impl AdmitterOutput {
    pub(crate) fn new(inbox: FanoutSender, fanout: &Stage<FanoutStage>) -> Self {
        Self { inbox, fanout: fanout.shortcut(), sent: 0 }
    }

    /// Delivers the message on this thread if that is quick and overtakes no earlier one. Neither
    /// the commit nor the next event should wait for a broadcast.
    pub(crate) fn send(&mut self, message: FanoutInput) {
        let delivered = self.fanout.try_run(message, |stage, message| {
            if stage.handled != self.sent || !stage.fanout.is_quick(&message) {
                return Err(message);
            }
            stage.run_until_idle(message, &mut Inbox::default());
            Ok(())
        });
        self.sent += 1;
        if let Err(message) = delivered {
            let _stopping = self.inbox.blocking_send(message);
        }
    }
}

/// Runs the fan-out's thread until its inbox closes.
pub(crate) fn run(stage: Stage<FanoutStage>, inbox: mpsc::Receiver<FanoutInput>) {
    let mut inbox = Inbox::new(inbox);
    while let Some(message) = inbox.wait() {
        stage.lock().run_until_idle(message, &mut inbox);
    }
    let mut stage = stage.into_inner();
    stage.wake(&mut inbox);
    stage.fanout.save_positions();
}

impl FanoutStage {
    /// The stage publishes the last delivered `Seq` on `newest`, and calls `start_replay` to hand
    /// replays to the query workers.
    pub(crate) fn new(
        fanout: Fanout,
        waiting: Arc<DeferredChanges>,
        newest: watch::Sender<Seq>,
        start_replay: impl Fn(Replay) + Send + 'static,
        metrics: Arc<Metrics>,
    ) -> Self {
        // Reset the gauges, which survive a reload.
        metrics.lagging_subscriptions.set(0.0);
        metrics.lag_events.set(0.0);
        newest.send_replace(fanout.cursor());
        waiting.sleep(fanout.handled_position());
        let start_replay = Box::new(start_replay);
        Self { fanout, waiting, newest, start_replay, metrics, started: Instant::now(), handled: 0 }
    }

    fn run_until_idle(&mut self, first: FanoutInput, inbox: &mut Inbox) {
        self.wake(inbox);
        let mut next = Some(first);
        while let Some(message) = next {
            self.handle(message, inbox);
            let start = Instant::now();
            while let Some(other) =
                inbox.control.pop_front_if(|_| start.elapsed() < FANOUT_CONTROL_TIME_MAX)
            {
                self.handle(other, inbox);
            }
            let disconnects = self.fanout.pending_disconnects.drain(..);
            inbox.control.extend(disconnects.map(FanoutInput::Disconnect));
            next = inbox.try_next();
        }
        self.waiting.sleep(self.fanout.handled_position());
    }

    /// Takes the changes that were deferred while the fan-out slept.
    fn wake(&mut self, inbox: &mut Inbox) {
        for change in self.waiting.wake() {
            match change {
                FanoutInput::Attach { .. } => self.handle(change, inbox),
                _ => inbox.control.push_back(change),
            }
        }
    }

    fn handle(&mut self, mut message: FanoutInput, inbox: &mut Inbox) {
        let Self { fanout, newest, metrics, .. } = self;
        self.handled += u64::from(message.is_from_admitter());
        let receipts = match &mut message {
            FanoutInput::Admitted(_, receipts) | FanoutInput::Ephemeral { receipts, .. } => {
                std::mem::take(receipts)
            }
            _ => Vec::new(),
        };
        fanout.handle(message, || inbox.has_event());
        fanout.replays.drain(..).for_each(&self.start_replay);
        newest.send_if_modified(|seq| std::mem::replace(seq, fanout.cursor()) != fanout.cursor());
        fanout.write_deferred(self.started.elapsed(), || inbox.has_event());
        if !receipts.is_empty() {
            metrics.record_deliveries(&receipts, &fanout.private_kinds);
        }
        record_stats(std::mem::take(&mut fanout.stats), metrics);
        metrics.live_subscriptions.set(fanout.subscriptions() as f64);
    }
}

fn record_stats(stats: FanoutStats, metrics: &Metrics) {
    let FanoutStats { delivered, sent_bytes, lagged, held_back, ended, ephemeral_dropped, lag } =
        stats;
    metrics.sent_bytes.increment(sent_bytes);
    metrics.live.delivered.increment(delivered);
    metrics.live.lagged.increment(lagged);
    metrics.live.held_back.increment(held_back);
    metrics.live.ended.increment(ended);
    metrics.live.ephemeral_dropped.increment(ephemeral_dropped);
    if let Some(lag) = lag {
        metrics.lagging_subscriptions.set(lag.subscriptions as f64);
        metrics.lag_events.set(lag.events as f64);
    }
}
