//! Configuration files from the last release must still start the current relay.

use std::net::TcpListener;

use crate::CURRENT;
use crate::observe::settings::with_address;

/// Asserts that the relay starts and stops cleanly with this configuration.
fn check_starts(configuration: &str) {
    // Point the upstreams and NATS at a socket that never responds.
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let dir = CURRENT.dir();
    dir.write("old.toml", with_address(configuration, silent.local_addr().expect("an address")));
    let mut relay = dir.serve("db --config old.toml");
    relay.signal("TERM");
    assert!(relay.wait().success(), "{}", relay.log());
}

#[test]
fn printed_defaults_start_the_relay() {
    check_starts(include_str!("frozen/default.toml"));
}

#[test]
fn configuration_with_every_setting_starts_the_relay() {
    check_starts(include_str!("frozen/full.toml"));
}

#[test]
fn example_starts_the_relay_also_with_its_defaults_uncommented() {
    let example = include_str!("frozen/example.toml");
    check_starts(example);
    let (tables, _arrays) = example.split_once("#[[").expect("arrays of tables");
    let lines = tables.lines().filter(|line| !line.starts_with("# ") && !line.ends_with('>'));
    check_starts(&lines.collect::<Vec<_>>().join("\n").replace('#', ""));
}

#[test]
fn size_limited_store_starts_without_a_limit_on_future_dates() {
    check_starts("store.events_bytes_max = \"1 GiB\"\nlimits.created_at_future_s_max = \"any\"");
}

#[test]
fn unusual_spellings_of_the_first_release_are_accepted() {
    let dir = CURRENT.dir();
    for file in [
        // The first release accepted any number for `until`, even an implausible timestamp.
        "[[mirror]]\nurl = \"ws://a\"\nuntil = 9999999999999",
        "[[kind]]\nkind = \"30_023\"",
        "[[mirror]]\nurl = \"ws://a\"\nsince = \"1_700_000_000\"\nuntil = \"1_800_000_000\"",
    ] {
        dir.write("old.toml", file);
        dir.ok("config --config old.toml");
    }
}

#[test]
fn hints_never_suggest_a_setting_that_removes_data() {
    let dir = CURRENT.dir();
    for file in [
        "live.events_bytes_max = 1",
        "store.event_bytes_max = 1",
        "live.recent_byte_max = 1",
        "store.archive_age_max = 1",
        "limits.age_s_max = 1\n[[retention]]\nkinds = [1]",
        "policy.except_kinds = [1]\n[[retention]]\nkinds = [1]",
        "live.stream_bytes_max = 1",
    ] {
        dir.write("typo.toml", file);
        let output = dir.run("config --config typo.toml");
        assert_eq!(output.code, 2, "{output:?}");
        for removing in
            ["store.events_bytes_max", "store.archive_age_s_max", "retention", "cluster.stream"]
        {
            assert!(!output.stderr.contains(&format!("did you mean {removing}")), "{output:?}");
        }
    }
    assert!(
        dir.run("config --set store.map_byte=1").stderr.contains("did you mean store.map_bytes?")
    );
}
