//! Runs the embedded database guide, using the examples that `cargo test --workspace` builds.

use std::fs;

use zeolite_testkit::{Factory, now};

use super::runner::{Guide, examples};
use crate::support::{Relay, publish};

#[test]
fn database_guide_works() {
    if !examples().join("download").is_file() {
        return zeolite_testkit::skip("the examples are not built: run `cargo test --workspace`");
    }
    let mut factory = Factory::new(1);
    let relay = Relay::start("");
    publish(&relay.url, &[factory.note(0, now(), "Good morning")]);
    let values = [("wss://relay.example", &*relay.url), ("HEX_KEY", &factory.pubkey(0))];
    let mut guide = Guide::new(include_str!("../../../../docs/database.md"), &values);
    fs::create_dir(guide.dir.path("corpus")).expect("a directory");
    guide.dir.write("corpus/sample.ndjson", include_str!("../../../../corpus/sample.ndjson"));
    guide.run_remaining();
    guide.dir.write_lines("ours", &[factory.draft(1).kind(7).at(now()).build()]);
    guide.dir.ok("import --db copy ours");
    let two_way = format!("cargo run -p zeolite-relay --example two_way -- {} ./copy", relay.url);
    guide.run(&two_way, &["0 downloaded, 1 uploaded"]);

    publish(&relay.url, &[factory.note(0, now(), "Good night")]);
    guide.printed.clear();
    let again = format!("cargo run -p zeolite-db --example download -- {} ./downloads", relay.url);
    guide.run(&again, &[]);
    assert_eq!(guide.printed, "\"Good night\"\n");
}
