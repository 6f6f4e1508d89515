//! Stores the events of standard input, one JSON on each line, while a feed follows the newest notes.
//! It needs no network and no feature.
//!
//!     zstd -dc corpus/network-v2-2k.ndjson.zst | cargo run -p zeolite-db --example notes -- ./cache

#![allow(clippy::print_stdout, reason = "the example shows its results")]

use std::{env, io};

use futures_util::StreamExt;
use zeolite_db::{Db, Filter, Options, Outcome};

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let Some(dir) = env::args().nth(1) else { anyhow::bail!("usage: notes DIRECTORY < EVENTS") };
    let options = Options::new().bytes_max(500 << 20).keep(Filter::new().kinds([0, 3]));
    let db = Db::open_with(dir, options)?;
    let mut feed = db.live(Filter::new().kinds([1]).limit(5))?;
    // Writes block, so they get a thread. When it drops the database, the feed ends.
    let writer = tokio::task::spawn_blocking(move || store_input(&db));
    let mut rows = Vec::new(); // newest first
    while let Some(diff) = feed.next().await {
        diff.apply(&mut rows);
        println!("{} edits, {} rows", diff.edits.len(), rows.len());
    }
    for note in rows {
        println!("{} {:?}", note.created_at(), note.content());
    }
    writer.await?
}

fn store_input(db: &Db) -> anyhow::Result<()> {
    for line in io::stdin().lines() {
        if let Outcome::Invalid(reason) = db.insert(line?)? {
            println!("{reason}");
        }
    }
    Ok(())
}
