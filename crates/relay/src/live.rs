//! The live feed: the thread that gives each new event to the subscriptions that want it.

pub(crate) mod fanout;
pub(crate) mod kept;
pub(crate) mod recent;
pub(crate) mod subscription;

use std::collections::VecDeque;
use std::time::Instant;

use tokio::sync::{mpsc, watch};
use tokio::time::timeout_at;
use zeolite_proto::Seq;

use self::fanout::{Fanout, FanoutIn, FanoutStats, Replay};
use crate::limits::{FANOUT_INBOX_MESSAGES, FANOUT_OTHERS_MAX};
use crate::metrics::Metrics;

/// Runs until every sender is gone. `newest` receives the newest event that was fanned out, and
/// `start_replay` the work for the query workers.
pub(crate) fn run(
    mut fanout: Fanout,
    mut inbox: mpsc::Receiver<FanoutIn>,
    newest: &watch::Sender<Seq>,
    start_replay: impl Fn(Replay),
    metrics: &Metrics,
) {
    // The metrics outlive the fan-out at a reload.
    metrics.lagging_subscriptions.set(0.0);
    metrics.lag_events.set(0.0);
    let started = Instant::now();
    let timers = tokio::runtime::Builder::new_current_thread().enable_time().build();
    let timers = timers.expect("timers need nothing from the system");
    let handle = |fanout: &mut Fanout, mut message, waiting: usize, has_others: bool| {
        let receipts = match &mut message {
            FanoutIn::Admitted(_, receipts) | FanoutIn::Ephemeral { receipts, .. } => {
                std::mem::take(receipts)
            }
            _ => Vec::new(),
        };
        fanout.coalescer.prepare(started.elapsed(), waiting);
        fanout.handle(message, waiting == 0 && !has_others);
        fanout.flush_due(started.elapsed(), false);
        if !receipts.is_empty() {
            metrics.delivered(&receipts, &fanout.private_kinds);
        }
        fanout.replays.drain(..).for_each(&start_replay);
        newest.send_if_modified(|seq| std::mem::replace(seq, fanout.cursor()) != fanout.cursor());
        count(std::mem::take(&mut fanout.stats), metrics);
        metrics.live_subscriptions.set(fanout.subscriptions() as f64);
    };
    let mut others = VecDeque::new();
    loop {
        others.extend(fanout.leaving.drain(..).map(FanoutIn::Disconnect));
        if let Some(due) = fanout.next_flush().filter(|_| others.is_empty() && inbox.is_empty()) {
            let due = (started + due).into();
            match timers.block_on(async { timeout_at(due, inbox.recv()).await }) {
                Ok(Some(message)) => handle(&mut fanout, message, inbox.len(), false),
                Ok(None) => break,
                Err(_) => fanout.flush_due(started.elapsed(), true),
            }
            continue;
        }
        let Some(message) = next(&mut inbox, &mut others) else { break };
        handle(&mut fanout, message, inbox.len(), !others.is_empty());
        let start = Instant::now();
        while let Some(other) = others.pop_front_if(|_| start.elapsed() < FANOUT_OTHERS_MAX) {
            handle(&mut fanout, other, inbox.len(), true);
        }
    }
    fanout.save_positions();
}

fn count(stats: FanoutStats, metrics: &Metrics) {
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

/// The next event. `others` receives the messages before it, and is next if there is no event. So
/// an event does not wait behind a thousand clients that leave at once.
fn next(inbox: &mut mpsc::Receiver<FanoutIn>, others: &mut VecDeque<FanoutIn>) -> Option<FanoutIn> {
    while others.len() < FANOUT_INBOX_MESSAGES
        && let Ok(message) = inbox.try_recv()
    {
        if matches!(message, FanoutIn::Admitted(..) | FanoutIn::Ephemeral { .. }) {
            return Some(message);
        }
        others.push_back(message);
    }
    others.pop_front().or_else(|| inbox.blocking_recv())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conn::ConnId;

    #[test]
    fn events_overtake_disconnects() {
        let (sender, mut inbox) = mpsc::channel(9);
        let mut others = VecDeque::new();
        let events = FanoutIn::Admitted([].into(), Vec::new());
        for message in [FanoutIn::Disconnect(ConnId(1)), FanoutIn::Disconnect(ConnId(2)), events] {
            sender.try_send(message).unwrap();
        }
        drop(sender);
        let order = std::iter::from_fn(|| next(&mut inbox, &mut others));
        let order: Vec<_> = order.map(|message| format!("{message:?}")).collect();
        assert_eq!(order, ["Admitted([], [])", "Disconnect(ConnId(1))", "Disconnect(ConnId(2))"]);
    }
}
