//! The `query` scenario: repeats typical client queries, and checks the results against the corpus.

mod filters;
mod oracle;

use std::cell::RefCell;
use std::path::PathBuf;
use std::time::Instant;

use anyhow::Context;
use clap::Args;
use futures_util::future::try_join_all;
use tokio::time::timeout;
use zeolite_proto::{EventId, EventParser, Filter};

use self::filters::benchmark_filters;
use self::oracle::StoredEvents;
use super::publish::{OkTracker, publish_closed_loop};
use super::{block_on, generate_notes, note_authors};
use crate::report::Report;
use crate::result_row::{LatencyHistogram, PhaseStart, Row};
use crate::socket::{QueryResponse, Socket, Target};

#[derive(Args, Clone, Debug)]
pub struct Query {
    /// The corpus that the relay holds
    #[arg(long, value_name = "FILE")]
    pub corpus: PathBuf,
    /// Only these questions
    #[arg(long, value_name = "NAME,..", value_delimiter = ',')]
    pub only: Vec<String>,
    /// Seconds of each question on one socket, and again on several
    #[arg(long, value_name = "S", default_value_t = 1.0)]
    pub seconds: f64,
    /// Sockets of the second half
    #[arg(long, value_name = "N", default_value_t = 8)]
    pub sockets: usize,
    /// Leave out the COUNT of each question, which can take minutes in a store on disk
    #[arg(long)]
    pub no_count: bool,
    /// Finally publish so many events and poll for each: a row `visible`
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub visible_events: usize,
}

pub(crate) fn run(target: &Target, args: &Query, emit: &mut dyn FnMut(Report)) {
    let corpus = match StoredEvents::read(&args.corpus) {
        Ok(corpus) => corpus,
        Err(error) => return emit(Row::new("query", "corpus", target).close(Err(error))),
    };
    for (name, filter) in benchmark_filters(&corpus) {
        if !args.only.is_empty() && !args.only.iter().any(|only| only == name) {
            continue;
        }
        let mut row = Row::new("query", name, target);
        row.param("filter", filter.chars().take(400).collect::<String>());
        let outcome = block_on(measure(target, args, &corpus, &filter, &mut row));
        emit(row.close(outcome));
    }
    if args.visible_events > 0 {
        let mut row = Row::new("query", "visible", target);
        row.param("events", args.visible_events);
        let outcome = block_on(measure_visibility(target, args.visible_events, &mut row));
        emit(row.close(outcome));
    }
}

async fn measure(
    target: &Target,
    args: &Query,
    corpus: &StoredEvents,
    filter_json: &str,
    row: &mut Row,
) -> anyhow::Result<()> {
    let filter = Filter::from_json(filter_json)?;
    let mut socket = Socket::connect(target, 0).await?;
    warn_if_uncompressed(&socket, row);
    let mut wrong = Vec::new();
    let ids = fetch_and_verify(&mut socket, filter_json, &mut wrong).await?.ids;
    corpus.check(&filter, &ids, row);
    row.check_empty("wrong_events", &wrong).figure("events", ids.len() as f64);

    row.begin_phase();
    let alone = repeat_query(target, args, 1, filter_json, &ids).await?;
    row.end_phase(alone.eose.count());
    let phase = row.start_phase();
    let together = repeat_query(target, args, args.sockets, filter_json, &ids).await?;
    together.report_rates(&phase, row);
    row.latency("eose", &alone.eose).latency("first_event", &alone.first).check(
        "answers_that_differ",
        0,
        alone.mismatches + together.mismatches,
    );
    if args.no_count { Ok(()) } else { measure_count(&mut socket, corpus, filter, row).await }
}

pub(super) fn warn_if_uncompressed(socket: &Socket, row: &mut Row) {
    if socket.was_compression_declined {
        row.warn("the relay declined permessage-deflate: these answers are not compressed");
    }
}

/// Runs a query and parses every returned event. Appends to `wrong` the ids of any events that are
/// corrupt or don't match the filter.
pub(super) async fn fetch_and_verify(
    socket: &mut Socket,
    filter_json: &str,
    wrong: &mut Vec<EventId>,
) -> anyhow::Result<QueryResponse> {
    let filter = Filter::from_json(filter_json)?;
    let mut parser = EventParser::new();
    let pending_response = socket.subscribe(filter_json, |id, json| {
        if !is_valid_match(&mut parser, &filter, id, json) {
            wrong.push(id);
        }
    });
    let response = pending_response.await?;
    socket.close().await?;
    Ok(response)
}

/// Whether an event has the id that it claims, and matches the filter.
pub(super) fn is_valid_match(
    parser: &mut EventParser,
    filter: &Filter,
    id: EventId,
    json: &str,
) -> bool {
    parser.parse(json).is_ok_and(|event| event.view().id() == id && filter.matches(event.view()))
}

/// Response statistics for one measurement phase.
#[derive(Default)]
pub(super) struct ResponseStats {
    pub(super) first: LatencyHistogram,
    pub(super) eose: LatencyHistogram,
    pub(super) events: u64,
    pub(super) bytes: u64,
    /// Number of responses that differed from the expected result.
    pub(super) mismatches: u64,
}

impl ResponseStats {
    pub(super) fn record(&mut self, response: &QueryResponse, is_correct: bool) {
        self.eose.record(response.latency);
        if let Some(time) = response.first_event_latency {
            self.first.record(time);
        }
        self.events += response.ids.len() as u64;
        self.bytes += response.bytes as u64;
        self.mismatches += u64::from(!is_correct);
    }

    /// Reports the throughput since `phase` started. Call this as soon as the phase ends.
    pub(super) fn report_rates(&self, phase: &PhaseStart, row: &mut Row) {
        let responses = self.eose.count();
        let elapsed_s = row.report_response_rates(phase, responses);
        row.figure("events_per_s", self.events as f64 / elapsed_s)
            .figure("bytes_per_answer", self.bytes as f64 / responses.max(1) as f64);
    }
}

/// Repeats a query on concurrent connections for `args.seconds`, and at least once on each.
async fn repeat_query(
    target: &Target,
    args: &Query,
    sockets: usize,
    filter: &str,
    ids: &[EventId],
) -> anyhow::Result<ResponseStats> {
    let mut sockets = try_join_all((0..sockets).map(|_| Socket::connect(target, 0))).await?;
    let (begin, stats) = (Instant::now(), RefCell::<ResponseStats>::default());
    let pending_response = sockets.iter_mut().map(async |socket| {
        loop {
            let response = socket.fetch(filter).await?;
            stats.borrow_mut().record(&response, response.ids == ids);
            if begin.elapsed().as_secs_f64() >= args.seconds {
                return anyhow::Ok(());
            }
        }
    });
    try_join_all(pending_response).await?;
    Ok(stats.take())
}

/// Measures `COUNT` for the filter without its limit. Missing NIP-45 support is only a warning.
async fn measure_count(
    socket: &mut Socket,
    corpus: &StoredEvents,
    filter: Filter,
    row: &mut Row,
) -> anyhow::Result<()> {
    let filter = Filter { limit: None, ..filter };
    let counted = match socket.count(&filter.to_string()).await {
        Ok(counted) => counted,
        Err(error) => {
            row.warn(format!("no COUNT: {error}"));
            return Ok(());
        }
    };
    let found = counted.events as usize;
    let mut times = LatencyHistogram::default();
    times.record(counted.latency);
    let matching = corpus.matching(&filter);
    let least = matching.iter().filter(|event| event.is_certain).count();
    let expected = format!("{least} to {}", matching.len());
    row.latency("count", &times).require(
        "count",
        &expected,
        found,
        (least..=matching.len()).contains(&found),
    );
    Ok(())
}

/// Measures the delay between publishing an event and being able to query it.
async fn measure_visibility(target: &Target, events: usize, row: &mut Row) -> anyhow::Result<()> {
    let mut publisher = Socket::connect(target, 0).await?;
    let mut socket = Socket::connect(target, 0).await?;
    let oks = RefCell::<OkTracker>::default();
    let (mut visible, mut wrong) = (LatencyHistogram::default(), Vec::new());
    let notes = generate_notes(&note_authors(1), events, 200);
    row.begin_phase();
    for note in notes {
        let id = note.view().id();
        let filter = format!(r#"{{"ids":["{id}"]}}"#);
        let begin = Instant::now();
        let polling = async {
            loop {
                let ids = socket.fetch(&filter).await?.ids;
                if !ids.is_empty() {
                    return anyhow::Ok((ids, begin.elapsed()));
                }
            }
        };
        let polling = async {
            timeout(target.silence, polling)
                .await
                .context("a published event never became queryable")?
        };
        let mut note = Some(note);
        let publishing =
            publish_closed_loop(&mut publisher, 1, target.silence, &oks, || note.take());
        let (_, (ids, elapsed)) = tokio::try_join!(publishing, polling)?;
        visible.record(elapsed);
        if ids != [id] {
            wrong.push(id);
        }
    }
    row.end_phase(events as u64);
    oks.borrow().report(events, row);
    row.latency("visible", &visible).check_empty("wrong_answers", &wrong);
    Ok(())
}
