//! Times nostr-lmdb on the events and filters of `just bench-live CORPUS`.
//!
//! The database is filled once and stays in `CORPUS.nostr-lmdb`.

use std::error::Error;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::time::Instant;

use futures_util::future::try_join_all;
use nostr_database::NostrDatabase;
use nostr_database::nostr::{Event, Filter, JsonUtil};
use nostr_lmdb::NostrLMDB;

fn main() -> Result<(), Box<dyn Error>> {
    let corpus = std::env::args().nth(1).ok_or("usage: compare-nostr-lmdb CORPUS")?;
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let db = NostrLMDB::open(format!("{corpus}.nostr-lmdb"))?;
    let filled = format!("{corpus}.nostr-lmdb/filled");
    if !fs::exists(&filled)? {
        let mut lines = BufReader::new(File::open(&corpus)?).lines().peekable();
        while lines.peek().is_some() {
            let batch = lines.by_ref().take(50_000).map(|line| Ok(Event::from_json(line?)?));
            let batch = batch.collect::<Result<Vec<_>, Box<dyn Error>>>()?;
            runtime.block_on(try_join_all(batch.iter().map(|event| db.save_event(event))))?;
            eprint!(".");
        }
        File::create(filled)?;
    }
    let cases = fs::read_to_string(format!("{corpus}.filters"));
    for case in cases.map_err(|_| "run `just bench-live CORPUS` first")?.lines() {
        let (name, filters) = case.split_once('\t').ok_or("a line without filters")?;
        let (mut times, mut rows) = (Vec::new(), 0);
        for filter in [filters; 3].iter().flat_map(|filters| filters.split('\t')) {
            let filter = Filter::from_json(filter)?;
            let start = Instant::now();
            rows += runtime.block_on(db.query(filter))?.len();
            times.push(start.elapsed());
        }
        times.sort();
        println!("{name}: {:.2?} for {} rows", times[times.len() / 2], rows / times.len());
    }
    Ok(())
}
