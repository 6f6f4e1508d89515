//! The `apps` scenario: individual requests and whole sessions, modelled on real Nostr apps.
//!
//! ```text
//! corpus --> index --> population --+--> request types --+--> requests with --> client --> check
//!                                   +--> scripts --------+    their matches
//! ```

mod check;
mod client;
mod corpus_index;
mod filters;
mod plan_cache;
mod population;
mod request;
mod request_types;
mod scripts;
mod simple_queries;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use clap::Args;
use clap::builder::PossibleValuesParser;
use serde::{Deserialize, Serialize};

use self::client::{Reply, send_requests, send_requests_for};
use self::corpus_index::Index;
use self::population::Population;
use self::request::Request;
use self::request_types::REQUEST_TYPES;
use self::scripts::SESSION_SCRIPTS;
use self::simple_queries::SIMPLE_QUERIES;
use super::block_on;
use super::query::warn_if_uncompressed;
use super::query_series::{self, QuerySeries};
use crate::corpus::Manifest;
use crate::report::{Report, Status};
use crate::result_row::Row;
use crate::socket::{Socket, Target};

/// Ratio of measured requests (or sessions) to warm-up ones.
const MEASURED_PER_WARM_UP: usize = 2;

/// Maximum `--scale`. All requests are held in memory, and serialise to 200 MB at scale 1.
const SCALE_MAX: f64 = 20.0;

#[derive(Args, Clone, Debug)]
pub struct Apps {
    /// The corpus that the relay holds; everyone must be allowed to read its gift wraps
    #[arg(long, value_name = "FILE")]
    corpus: PathBuf,
    /// Only these cases
    #[arg(long, value_name = "CASE,..", value_delimiter = ',', value_parser = case_names())]
    only: Vec<String>,
    /// Multiplies the number of requests or visits of each case, and of its warm-up
    #[arg(long, value_name = "FACTOR", default_value_t = 1.0)]
    scale: f64,
    /// Keep the requests and their answers in this file, which spares the next run reading the corpus
    #[arg(long, value_name = "FILE")]
    keep: Option<PathBuf>,
    /// How much of the corpus the relay holds, from its beginning
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u64).range(1..100))]
    held: Option<u64>,
    /// Measure the single requests only
    #[arg(long)]
    no_visits: bool,
    /// Measure twelve plain filters instead, such as by kind, by id and by time
    #[arg(long)]
    simple: bool,
    /// Time limit in seconds for each single-request case
    #[arg(long, value_name = "S")]
    stop_after_s: Option<u64>,
}

fn case_names() -> PossibleValuesParser {
    let singles = REQUEST_TYPES.iter().chain(&SIMPLE_QUERIES).map(|request_type| request_type.name);
    PossibleValuesParser::new(singles.chain(SESSION_SCRIPTS.iter().map(|script| script.name)))
}

#[derive(Deserialize, Serialize)]
struct Plan {
    singles: Vec<Case<Request>>,
    visits: Vec<Case<Vec<Request>>>,
}

#[derive(Deserialize, Serialize)]
struct Case<T> {
    name: String,
    /// Number of requests or sessions to measure with `--scale 1`.
    count: usize,
    draws: Vec<T>,
}

impl<T> Case<T> {
    fn new(name: &str, count: usize, scale: f64, generate: impl FnOnce(usize) -> Vec<T>) -> Self {
        Self { name: name.to_owned(), count, draws: generate(with_warm_up(scaled(count, scale))) }
    }

    fn measured(&self, scale: f64) -> &[T] {
        &self.draws[..scaled(self.count, scale).min(self.draws.len())]
    }

    fn warm_up(&self, scale: f64) -> &[T] {
        let measured = self.measured(scale).len();
        &self.draws[measured..with_warm_up(measured).min(self.draws.len())]
    }
}

fn scaled(count: usize, scale: f64) -> usize {
    (count as f64 * scale).ceil() as usize
}

fn with_warm_up(measured: usize) -> usize {
    measured + measured / MEASURED_PER_WARM_UP
}

/// Emits a result row per request type (such as `feed` or `feed deflate`), one for their geometric
/// mean, and one per session script. A warm-up is reported only if it fails.
pub(crate) fn run(target: &Target, args: &Apps, emit: &mut dyn FnMut(Report)) {
    let target = &target.in_browser_mode();
    let plan = match prepare(args) {
        Ok(plan) => plan,
        Err(error) => return emit(Row::new("apps", "corpus", target).close(Err(error))),
    };
    let time_max = args.stop_after_s.map_or(Duration::MAX, Duration::from_secs);
    let measure = async |target: &Target, requests: &[Request], row: &mut Row| {
        measure_requests(target, requests, time_max, row).await
    };
    let reports = run_cases(target, args, &plan.singles, measure, emit);
    if !reports.is_empty() {
        emit(query_series::geometric_mean("apps", target, &reports));
    }
    if !args.no_visits {
        run_cases(target, args, &plan.visits, measure_sessions, emit);
    }
}

fn prepare(args: &Apps) -> anyhow::Result<Plan> {
    let scale = args.scale;
    for name in &args.only {
        let is_simple = SIMPLE_QUERIES.iter().any(|query| query.name == name);
        let remedy = if is_simple { "add" } else { "remove" };
        ensure!(is_simple == args.simple, "to measure {name}, {remedy} --simple");
    }
    ensure!(scale > 0.0 && scale <= SCALE_MAX, "--scale must be above 0 and at most {SCALE_MAX}");
    let Some(file) = &args.keep else { return generate(args, scale) };
    // Always cache a plan of at least full size, so that scaled-down runs can share its file.
    let scale = scale.max(1.0);
    let cases = if args.simple { "simple queries" } else { "apps" };
    let description = format!("{cases} at scale {scale} on {} %", args.held.unwrap_or(100));
    plan_cache::load_or_generate(file, &args.corpus, &description, || generate(args, scale))
}

fn generate(args: &Apps, scale: f64) -> anyhow::Result<Plan> {
    let events = match args.held {
        Some(percent) => (Manifest::beside(&args.corpus)?.events * percent / 100) as usize,
        None => usize::MAX,
    };
    let index = Index::read_first(&args.corpus, events)?;
    let population = Population::new(&index)?;
    let (request_types, scripts) = match args.simple {
        true => (&SIMPLE_QUERIES, &[][..]),
        false => (&REQUEST_TYPES, &SESSION_SCRIPTS[..]),
    };
    let singles = request_types.iter().map(|request_type| {
        Case::new(request_type.name, request_type.count, scale, |count| {
            request_type.generate(&population, count)
        })
    });
    let visits = scripts.iter().map(|script| {
        let generate =
            |count| (0..count).map(|number| script.generate(&population, number)).collect();
        Case::new(script.name, script.count, scale, generate)
    });
    Ok(Plan { singles: singles.collect(), visits: visits.collect() })
}

/// Warms the relay up with all chosen cases, then measures each.
fn run_cases<T>(
    target: &Target,
    args: &Apps,
    cases: &[Case<T>],
    measure: impl AsyncFn(&Target, &[T], &mut Row) -> anyhow::Result<()>,
    emit: &mut dyn FnMut(Report),
) -> Vec<Report> {
    let report_of = |name: &str, draws: &[T]| {
        let mut row = Row::new("apps", target.case_name(name), target);
        let outcome = block_on(measure(target, draws, &mut row));
        row.close(outcome)
    };
    let chosen = cases.iter().filter(|case| args.only.is_empty() || args.only.contains(&case.name));
    for case in chosen.clone().filter(|case| !case.warm_up(args.scale).is_empty()) {
        let report = report_of(&format!("warm-up of {}", case.name), case.warm_up(args.scale));
        if report.status != Status::Passed {
            emit(report);
        }
    }
    let mut reports = Vec::new();
    for case in chosen {
        let report = report_of(&case.name, case.measured(args.scale));
        emit(report.clone());
        reports.push(report);
    }
    reports
}

/// Measures requests over a single connection, excluding the cost of opening it.
async fn measure_requests(
    target: &Target,
    requests: &[Request],
    time_max: Duration,
    row: &mut Row,
) -> anyhow::Result<()> {
    let mut socket = Socket::connect(target, 0).await?;
    warn_if_uncompressed(&socket, row);
    let series = QuerySeries::begin(target, row).await?;
    let replies = send_requests_for(&mut socket, requests, target.silence, time_max).await?;
    if replies.len() < requests.len() {
        row.warn(format!("cut off after {} of {} requests", replies.len(), requests.len()));
    }
    report(series, requests, &replies, row).await
}

/// Measures app sessions with one connection each, including connection setup and teardown.
async fn measure_sessions(
    target: &Target,
    visits: &[Vec<Request>],
    row: &mut Row,
) -> anyhow::Result<()> {
    let series = QuerySeries::begin(target, row).await?;
    let mut replies = Vec::new();
    for requests in visits {
        let mut socket = Socket::connect(target, 0).await?;
        if replies.is_empty() {
            warn_if_uncompressed(&socket, row);
        }
        replies.extend(send_requests(&mut socket, requests, target.silence).await?);
    }
    report(series, visits.iter().flatten(), &replies, row).await?;
    let queries = replies.len() as f64 / visits.len() as f64;
    row.param("visits", visits.len())
        .figure("queries_per_visit", queries)
        .scaled_figure("cpu_us_per_visit", query_series::CPU_METRIC, queries)
        .scaled_figure("floor_us_per_visit", query_series::BASELINE_METRIC, queries)
        .scaled_figure("bytes_per_visit", query_series::BYTES_METRIC, queries);
    Ok(())
}

async fn report(
    mut series: QuerySeries,
    requests: impl IntoIterator<Item = &Request>,
    replies: &[Reply],
    row: &mut Row,
) -> anyhow::Result<()> {
    for reply in replies {
        series.record(reply.time, reply.ids.len(), &reply.exchanges);
    }
    series.report_costs(row).await?;
    let exchanges = replies.iter().flat_map(|reply| &reply.exchanges);
    let sent: usize = exchanges.map(|exchange| exchange.sent).sum();
    let empty = replies.iter().filter(|reply| reply.ids.is_empty()).count();
    let wrong = check::incorrect_replies(requests, replies);
    row.figure("bytes_per_request", sent as f64 / replies.len() as f64)
        .figure("empty_share", empty as f64 / replies.len() as f64)
        .check_empty("wrong_answers", &wrong);
    Ok(())
}
