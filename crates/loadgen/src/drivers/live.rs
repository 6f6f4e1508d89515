//! The `live` scenario: measures delivery latency, with and without misbehaving clients present.

mod misbehaving_clients;

use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::ensure;
use clap::Args;
use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use rustc_hash::FxHashMap;
use tokio::task::unconstrained;
use tokio::time::sleep;
use zeolite_proto::{Event, EventId};

use self::misbehaving_clients::MisbehavingClients;
use super::publish::{OkTracker, Schedule, publish_open_loop};
use super::{author_of, block_on, generate_notes, note_authors, wait_for_count};
use crate::message::Message;
use crate::report::Report;
use crate::result_row::{LatencyHistogram, Row, process_cost};
use crate::socket::{Socket, Target};

/// Maximum connections per loopback source IP. Each IP has 28,232 ephemeral ports, and the previous
/// measurement's ports stay in TIME-WAIT for a minute.
const SOCKETS_PER_SOURCE: usize = 8_000;

/// Index of the first loopback source IP for publishers, and for misbehaving clients.
const PUBLISHER_IP_OFFSET: usize = 10;
const MISBEHAVING_IP_OFFSET: usize = 1_000;

/// Maximum concurrent connection attempts. Relays have a listen backlog of at least 128.
const CONNECTING_MAX: usize = 64;

/// How long to watch for unexpected deliveries after the last expected one.
const SETTLE_TIME: Duration = Duration::from_millis(250);

const ALL_NOTES_FILTER: &str = r#"{"kinds":[1],"limit":1}"#;

#[derive(Args, Clone, Debug, Default)]
pub struct Live {
    /// Numbers of subscribers, one after the other
    #[arg(long, value_name = "N,..", value_delimiter = ',', default_values_t = [1_000])]
    pub subscribers: Vec<usize>,
    /// All subscribers want all events, instead of those of one author each
    #[arg(long)]
    pub broadcast: bool,
    /// Connections that publish in turn, each from its own address
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub publishers: usize,
    /// Events to publish
    #[arg(long, value_name = "N", default_value_t = 5_000)]
    pub events: usize,
    /// Events a second, whatever the relay does
    #[arg(long, value_name = "N", default_value_t = 500.0)]
    pub rate: f64,
    /// Bytes of content of each event
    #[arg(long, value_name = "BYTES", default_value_t = 200)]
    pub content_bytes: usize,
    /// Seconds without any traffic before the first event
    #[arg(long, value_name = "S", default_value_t = 0.0)]
    pub idle_s: f64,
    /// Disturb by clients that open and close subscriptions as fast as they can
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub churners: usize,
    /// Disturb by clients that want every event and stop reading until all are published
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub stalled: usize,
    /// Disturb by clients that send more than the relay allows, each from its own address
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub abusers: usize,
}

/// Emits a row per subscriber count (`n=1000`), plus `n=1000 disturbed` if any clients misbehave.
pub(crate) fn run(target: &Target, load: &Live, emit: &mut dyn FnMut(Report)) {
    let can_disturb = load.churners + load.stalled + load.abusers > 0;
    for &subscribers in &load.subscribers {
        let mut baseline_p99_us = None;
        for suffix in ["", " disturbed"].into_iter().take(1 + usize::from(can_disturb)) {
            let mut row = Row::new("live", format!("n={subscribers}{suffix}"), target);
            row.param("subscribers", subscribers)
                .param("events", load.events)
                .param("rate_per_s", load.rate);
            let is_disturbed = !suffix.is_empty();
            let measured = block_on(measure(target, load, subscribers, is_disturbed, &mut row));
            let outcome = measured.map(|p99_us| {
                if let Some(baseline) = baseline_p99_us.replace(p99_us) {
                    row.figure("p99_ratio", p99_us / baseline);
                }
            });
            emit(row.close(outcome));
        }
    }
}

/// Runs one measurement, and returns the p99 delivery latency in microseconds.
pub(super) async fn measure(
    target: &Target,
    load: &Live,
    subscribers: usize,
    is_disturbed: bool,
    row: &mut Row,
) -> anyhow::Result<f64> {
    ensure!(subscribers > 0 && load.publishers > 0 && load.rate > 0.0, "nothing would be measured");
    let authors = note_authors(if load.broadcast { 1 } else { subscribers });
    let filter_of = |number: usize| match load.broadcast {
        true => ALL_NOTES_FILTER.to_owned(),
        false => format!(r#"{{"authors":["{}"],"kinds":[1],"limit":1}}"#, authors[number].pubkey),
    };
    let events = Arc::new(generate_notes(&authors, load.events, load.content_bytes));
    let before = target.pid.and_then(process_cost);
    let mut sockets = subscribe(target, subscribers, filter_of, row).await?;
    sleep(Duration::from_secs_f64(load.idle_s)).await;
    if let (Some(before), Some(after)) = (before, target.pid.and_then(process_cost)) {
        let grown = after.rss_bytes.saturating_sub(before.rss_bytes) as f64;
        row.figure("rss_per_connection_bytes", grown / subscribers as f64);
    }
    let mut publishers = Vec::new();
    for number in 0..load.publishers {
        publishers.push(Socket::connect(target, PUBLISHER_IP_OFFSET + number).await?);
    }
    let mut misbehaving_clients = MisbehavingClients::prepare(target, load, is_disturbed).await?;

    let begin = row.begin_phase();
    let schedule = Schedule { start: begin + Duration::from_millis(20), rate_per_s: load.rate };
    let oks = RefCell::<OkTracker>::default();
    let deliveries =
        RefCell::new(DeliveryCheck::new(&events, schedule, subscribers, load.broadcast));
    let (problems, samples) = (RefCell::default(), RefCell::default());
    let senders = publishers.iter().map(|socket| socket.sender().clone()).collect();
    let _publishing = publish_open_loop(senders, events.clone(), schedule, &oks);
    let finished = async {
        let expected = deliveries.borrow().expected() + load.events as u64;
        let count = || deliveries.borrow().delivered + oks.borrow().count();
        wait_for_count(expected, target.silence, count).await;
        let elapsed_s = row.end_phase(deliveries.borrow().delivered);
        sleep(SETTLE_TIME).await;
        elapsed_s
    };
    let background = async {
        tokio::join!(
            listen(&mut sockets, &problems, |number, message, now| {
                deliveries.borrow_mut().on_message(number, message, now, &problems);
            }),
            listen(&mut publishers, &problems, |_, message, now| {
                oks.borrow_mut().on_message(message, now);
            }),
            misbehaving_clients.churn_subscriptions(&problems),
            sample_memory(target, begin, &samples),
        )
    };
    let elapsed_s = tokio::select! {
        elapsed_s = finished => elapsed_s,
        // One task reads all sockets, so opt out of tokio's forced yield every 128 reads.
        _ = unconstrained(background) => unreachable!("memory sampling never ends"),
    };
    deliveries.borrow().report(elapsed_s, row);
    oks.borrow().report(load.events, row);
    row.check("accepted", load.events, oks.borrow().accepted.len());
    report_memory(&samples.take(), row);
    misbehaving_clients.finish(&events, schedule, elapsed_s, row).await;
    row.check_empty("problems", &problems.take());
    Ok(deliveries.borrow().times.quantile_us(0.99))
}

/// Opens `count` connections, subscribes on each, and waits for every `EOSE`.
async fn subscribe(
    target: &Target,
    count: usize,
    filter_of: impl Fn(usize) -> String,
    row: &mut Row,
) -> anyhow::Result<Vec<Socket>> {
    let begin = Instant::now();
    let connecting = stream::iter(0..count).map(|number| {
        let filter = filter_of(number);
        async move {
            let begin = Instant::now();
            let mut socket = Socket::connect(target, number / SOCKETS_PER_SOURCE).await?;
            let elapsed = begin.elapsed();
            socket.subscribe(&filter, |_, _| {}).await?;
            anyhow::Ok((socket, elapsed))
        }
    });
    let connected: Vec<_> = connecting.buffered(CONNECTING_MAX).try_collect().await?;
    let mut times = LatencyHistogram::default();
    connected.iter().for_each(|(_, elapsed)| times.record(*elapsed));
    row.latency("connect", &times)
        .figure("connects_per_s", count as f64 / begin.elapsed().as_secs_f64());
    Ok(connected.into_iter().map(|(socket, _)| socket).collect())
}

/// Reads all sockets concurrently, calling `on` with the socket index, message and arrival time.
async fn listen(
    sockets: &mut [Socket],
    problems: &RefCell<Vec<String>>,
    on: impl Fn(usize, Message<'_>, Instant),
) {
    let on = &on;
    let reading = sockets.iter_mut().enumerate().map(|(number, socket)| async move {
        loop {
            if let Err(error) = socket.read(|message, now| on(number, message, now)).await {
                problems.borrow_mut().push(format!("socket {number}: {error:#}"));
                return;
            }
        }
    });
    join_all(reading).await;
}

/// Samples the relay's anonymous memory once a second, as (seconds since `begin`, bytes).
async fn sample_memory(target: &Target, begin: Instant, samples: &RefCell<Vec<(f64, f64)>>) {
    loop {
        if let Some(cost) = target.pid.and_then(process_cost) {
            let sample = (begin.elapsed().as_secs_f64(), cost.anonymous_bytes as f64);
            samples.borrow_mut().push(sample);
        }
        sleep(Duration::from_secs(1)).await;
    }
}

/// Reports the memory growth rate, skipping the first quarter of the run while caches warm up.
fn report_memory(samples: &[(f64, f64)], row: &mut Row) {
    if let (Some(quarter), Some(last)) = (samples.get(samples.len() / 4), samples.last())
        && last.0 > quarter.0
    {
        row.figure("private_growth_bytes_per_s", (last.1 - quarter.1) / (last.0 - quarter.0));
    }
}

/// Checks that every subscriber gets each matching event once, and nothing else.
struct DeliveryCheck {
    index_by_id: FxHashMap<EventId, usize>,
    schedule: Schedule,
    subscribers: usize,
    is_broadcast: bool,
    /// One flag per expected (event, subscriber) delivery, set when the event arrives.
    seen: Vec<bool>,
    /// Number of subscribers that have received each event.
    delivery_counts: Vec<usize>,
    delivered: u64,
    unexpected: u64,
    times: LatencyHistogram,
    first: LatencyHistogram,
    last: LatencyHistogram,
}

impl DeliveryCheck {
    fn new(events: &[Event], schedule: Schedule, subscribers: usize, is_broadcast: bool) -> Self {
        Self {
            index_by_id: events
                .iter()
                .enumerate()
                .map(|(at, event)| (event.view().id(), at))
                .collect(),
            schedule,
            subscribers,
            is_broadcast,
            seen: vec![false; events.len() * if is_broadcast { subscribers } else { 1 }],
            delivery_counts: vec![0; events.len()],
            delivered: 0,
            unexpected: 0,
            times: LatencyHistogram::default(),
            first: LatencyHistogram::default(),
            last: LatencyHistogram::default(),
        }
    }

    fn expected(&self) -> u64 {
        self.seen.len() as u64
    }

    fn on_message(
        &mut self,
        subscriber: usize,
        message: Message<'_>,
        now: Instant,
        problems: &RefCell<Vec<String>>,
    ) {
        let id = match message {
            Message::Event(_, id, _) => id,
            Message::Closed(_, reason) => return problems.borrow_mut().push(reason),
            _ => return,
        };
        let wants = |index| self.is_broadcast || author_of(index, self.subscribers) == subscriber;
        let Some(index) = self.index_by_id.get(&id).copied().filter(|index| wants(*index)) else {
            self.unexpected += 1;
            return;
        };
        let delivery =
            if self.is_broadcast { index * self.subscribers + subscriber } else { index };
        if std::mem::replace(&mut self.seen[delivery], true) {
            self.unexpected += 1;
            return;
        }
        let time = now.saturating_duration_since(self.schedule.due(index));
        self.delivered += 1;
        self.times.record(time);
        self.delivery_counts[index] += 1;
        if self.delivery_counts[index] == 1 {
            self.first.record(time);
        }
        if self.delivery_counts[index] == self.subscribers {
            self.last.record(time);
        }
    }

    fn report(&self, elapsed_s: f64, row: &mut Row) {
        row.figure("deliveries_per_s", self.delivered as f64 / elapsed_s)
            .latency("delivery", &self.times)
            .check("deliveries", self.expected(), self.delivered)
            .check("unexpected_deliveries", 0, self.unexpected);
        if self.is_broadcast {
            row.latency("first", &self.first).latency("last", &self.last);
        }
    }
}
