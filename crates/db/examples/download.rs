//! Downloads the newest notes of a relay, and prints those that no earlier run has printed.
//!
//!     cargo run -p zeolite-db --example download -- ws://127.0.0.1:7447 ./cache

#![allow(clippy::print_stdout, reason = "the example shows its results")]

use std::time::Duration;

use anyhow::Context;
use tokio::time::timeout;
use zeolite_db::{Db, Filter};

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let args: Vec<_> = std::env::args().collect();
    let [_, url, dir] = &args[..] else { anyhow::bail!("usage: download RELAY_URL DIRECTORY") };
    let db = Db::open(dir)?;

    let sync = db.sync(url, Filter::new().kinds([1]).limit(100))?; // ends when it is dropped
    let waited = timeout(Duration::from_secs(30), sync.wait_until_live()).await;
    waited.with_context(|| sync.progress().remove(0).trouble.unwrap_or("too slow".into()))??;

    let mut unread = db.consumer("printed", Filter::new().kinds([1]))?;
    while let Some(note) = unread.poll()? {
        println!("{:?}", note.content());
        unread.done(&note)?;
    }
    Ok(())
}
