//! Feed benchmarks; all times are medians. `cargo bench -p zeolite-db` measures feeds without a
//! store. Add `-- CORPUS`, the absolute path of an event file, to also measure a real database.
#![allow(clippy::print_stdout, reason = "a benchmark reports")]
#![allow(clippy::unwrap_used, reason = "a benchmark may stop at the first surprise")]

mod database;
mod in_memory;

/// The database's private module, so that it can be timed without a store.
#[path = "../../src/live"]
#[allow(dead_code, unreachable_pub, unused_imports, reason = "the benchmark uses only a part")]
mod live {
    pub(crate) mod change;
    pub(crate) mod feeds;
    mod subscribers;
}

use std::time::{Duration, Instant};

fn main() {
    if let Some(corpus) = std::env::args().skip(1).find(|arg| !arg.starts_with('-')) {
        database::opening(&corpus);
        database::ingest(&corpus);
    }
    in_memory::changes();
    in_memory::registration();
}

fn time(work: impl FnOnce()) -> Duration {
    let start = Instant::now();
    work();
    start.elapsed()
}

fn median(times: impl IntoIterator<Item = Duration>) -> Duration {
    let mut times: Vec<_> = times.into_iter().collect();
    times.sort();
    times[times.len() / 2]
}
