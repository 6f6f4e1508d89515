//! A mirror into the store of a stopped relay does not bypass its allowlist or size limit.

use zeolite_testkit::{RelayProcess, ids_of};

use crate::collector::harness::Collector;
use crate::collector::people::{ALICE, BOB, People};
use crate::support::{Relay, publish};

const RELAY: &str = env!("CARGO_BIN_EXE_zeolite-relay");

const SIZE_LIMIT: &str = "store.events_bytes_max = '1 GiB'";

fn run_relay(store: &Collector, config: &str) {
    store.write("a.toml", config);
    let line = "--db db --config a.toml --listen 127.0.0.1:0";
    let mut relay = RelayProcess::start(&mut store.0.command_of(RELAY, line));
    relay.signal("TERM");
    relay.wait();
}

#[track_caller]
fn assert_refused(store: &Collector, flags: &str) {
    let ran = store.once(flags);
    assert!(ran.code == 1 && ran.stderr.contains("zeolitectl mirror"), "{ran:?}");
    assert!(store.ids().is_empty());
}

#[test]
fn download_needs_the_rules_that_the_relay_last_ran_with() {
    let mut people = People::new();
    let notes = [people.note(ALICE), people.note(BOB)];
    let upstream = Relay::start("");
    publish(&upstream.url, &notes);
    let flags = format!("--from {}", upstream.url);
    let allowlist =
        format!("policy.authors_only = true\npolicy.authors = ['{}']", people.key(ALICE));
    for (config, kept) in [(allowlist.as_str(), 1), (SIZE_LIMIT, 2)] {
        let store = Collector::new();
        run_relay(&store, config);
        let before = store.ids();
        let ran = store.once(&flags);
        assert!(ran.code == 1 && ran.stderr.contains("zeolitectl mirror"), "{ran:?}");
        assert_eq!(store.ids(), before);
        let replica = Relay::start("");
        store.collect(&format!("--from {} --dir up", replica.url));
        store.relay(&format!("mirror --once {flags} --db db --config a.toml"));
        store.collect(&format!("{flags} --config a.toml"));
        assert_eq!(&store.ids() - &before, ids_of(&notes[..kept]));
    }
}

#[test]
fn size_limit_counts_until_the_relay_has_run_without_it() {
    let upstream = Relay::start("");
    let flags = format!("--from {}", upstream.url);
    let store = Collector::new();
    run_relay(&store, SIZE_LIMIT);
    assert_refused(&store, &flags);
    // This is what release 0.3.0 records.
    let saved = r#"{"members_only":false,"authors_only":false,"private_kinds":[],"served_kinds":[4,1059,21059],"version":1}"#;
    store.write("db/access.json", saved);
    assert_refused(&store, &flags);
    run_relay(&store, "");
    store.collect(&flags);
}

#[test]
fn size_limit_of_an_earlier_mirror_binds_no_later_one() {
    let upstream = Relay::start("");
    let store = Collector::new();
    store.collect(&format!("--from {} --set store.events_bytes_max=1GiB", upstream.url));
    store.collect(&format!("--from {}", upstream.url));
}
