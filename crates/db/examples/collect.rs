//! Collects the events of a person and their follows once, and prints what each relay had.
//!
//!     cargo run -p zeolite-db --example collect -- ws://127.0.0.1:7447 HEX_KEY ./cache

#![allow(clippy::print_stdout, reason = "the example shows its results")]

use zeolite_db::{CollectOptions, Db, PubKey};

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let args: Vec<_> = std::env::args().collect();
    let [_, url, person, dir] = &args[..] else {
        anyhow::bail!("usage: collect RELAY_URL HEX_KEY DIRECTORY")
    };
    let person: PubKey = person.parse()?;
    let db = Db::open(dir)?;

    let options = CollectOptions::new([url]).people([person]).follows(true).once(true);
    let collect = db.collect(options)?; // ends when it is dropped
    let result = collect.wait_until_done().await;
    for relay in &collect.progress().collection.unwrap_or_default().upstreams {
        println!("{}: {}, {} new events", relay.url, relay.state.name(), relay.stored);
    }
    Ok(result?)
}
