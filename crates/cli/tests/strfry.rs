//! The mirror against strfry, with the configuration that strfry ships.
//!
//! `cargo test` skips this target. Run `just check-strfry`, with `STRFRY_BIN` set to the binary.

#![allow(missing_docs, reason = "a test crate has no callers")]

#[allow(dead_code, unused_imports, reason = "the mirror's other tests use the rest")]
#[path = "mirror/support.rs"]
mod support;

use std::net::TcpStream;
use std::process::{Child, Stdio};

use serde_json::{Value, json};
use zeolite_testkit::{CommandOutput, Factory, TestDir, eventually, free_port, id_of, ids_of, now};

use crate::support::{Ids, Mirror, Relay, finding, ids_at, mirror_between, notes, publish};

const SECRET_KEY: &str = "0000000000000000000000000000000000000000000000000000000000000001";
const PUBLIC_KEY: &str = "79be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798";

struct Strfry {
    url: String,
    dir: TestDir,
    process: Child,
}

impl Strfry {
    /// Imports `events` into a new strfry database, and starts the relay.
    fn start(events: &[Value], enables_auth: bool) -> Self {
        let program =
            std::env::var("STRFRY_BIN").expect("set STRFRY_BIN to the absolute path of strfry");
        let dir = TestDir::new(program.leak());
        let port = free_port();
        let url = format!("ws://127.0.0.1:{port}");
        // strfry supports NIP-42 only if `serviceUrl` is set.
        let own = if enables_auth { &url } else { "" };
        let relay = format!("port = {port}\nnofiles = 0\nauth {{ serviceUrl = \"{own}\" }}");
        dir.write("strfry.conf", format!("db = \"./\"\nrelay {{\n{relay}\n}}\n"));
        dir.write_lines("events.ndjson", events);
        let input = std::fs::File::open(dir.path("events.ndjson")).expect("it was written");
        let imported = CommandOutput::of(dir.command("--config=strfry.conf import").stdin(input));
        assert_eq!(imported.code, 0, "{imported:?}");
        let mut command = dir.command("--config=strfry.conf relay");
        let process = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it runs");
        let strfry = Self { url, dir, process };
        eventually("strfry listens", || TcpStream::connect(("127.0.0.1", port)).is_ok());
        strfry
    }

    fn ids(&self) -> Ids {
        ids_of(&self.dir.ok("--config=strfry.conf export").json_lines())
    }
}

impl Drop for Strfry {
    fn drop(&mut self) {
        _ = self.process.kill();
        _ = self.process.wait();
    }
}

/// A recent timestamp, since strfry rejects events older than three years.
fn recent_timestamp() -> u64 {
    now() - 100_000
}

/// Gift wraps for [`PUBLIC_KEY`].
fn gift_wraps(count: u64) -> Vec<Value> {
    let mut factory = Factory::new(101);
    let wrap = |at| {
        factory
            .draft(0)
            .kind(1059)
            .at(recent_timestamp() - 5000 + at)
            .tag(&["p", PUBLIC_KEY])
            .build()
    };
    (0..count).map(wrap).collect()
}

/// Releases up to 1.1.4 serve gift wraps to everyone.
fn withholds_gift_wraps() -> bool {
    let strfry = Strfry::start(&gift_wraps(1), false);
    ids_at(&strfry.url).is_empty()
}

#[test]
fn gift_wraps_are_downloaded_after_auth_with_any_filter() {
    let (wraps, notes) = (gift_wraps(300), notes(102, recent_timestamp(), 700));
    let strfry = Strfry::start(&[&wraps[..], &notes].concat(), true);
    let own = json!({"kinds": [1059], "#p": [PUBLIC_KEY]});
    for (filter, expected) in [(own, 300), (json!({"kinds": [1, 1059]}), 1000), (json!({}), 1000)] {
        let mirror = Mirror::new();
        mirror.0.write_private("key", SECRET_KEY);
        let summary =
            mirror.ok(&strfry.url, &format!("--once --auth-key-file key --filter {filter}"));
        assert_eq!(mirror.ids().len(), expected, "{filter}: {summary}");
    }
}

#[test]
fn withheld_dms_are_reported_and_failed_auth_still_copies_public_events() {
    let notes = notes(103, recent_timestamp(), 700);
    let strfry = Strfry::start(&[gift_wraps(300), notes.clone()].concat(), false);
    let mirror = Mirror::new();
    if !withholds_gift_wraps() {
        let summary = mirror.ok(&strfry.url, "--once");
        assert_eq!((mirror.ids().len(), finding(&summary, "withheld")), (1000, None));
        return;
    }
    for offered in [1000, 0] {
        let summary = mirror.ok(&strfry.url, "--once");
        assert_eq!((&summary["offered_down"], &summary["gone"]), (&json!(offered), &json!(300)));
        assert!(finding(&summary, "withheld").is_some() && summary["pages"] == 0, "{summary}");
    }
    let mirror = Mirror::new();
    mirror.0.write_private("key", SECRET_KEY);
    let ran = mirror.run(&strfry.url, "--once --auth-key-file key");
    assert_eq!((ran.code, mirror.ids()), (1, ids_of(&notes)), "{ran:?}");
    assert!(ran.stderr.contains("serviceUrl"), "{ran:?}");
}

#[test]
fn oversized_event_is_skipped_with_dir_up_and_with_into() {
    let tags: Vec<Value> = (0..2100).map(|at| json!(["p", format!("{at:064x}")])).collect();
    let contacts =
        Factory::new(104).draft(0).kind(3).at(recent_timestamp() + 30).tags(tags.into()).build();
    let notes = notes(105, recent_timestamp(), 60);
    let ours = Relay::start("");
    publish(&ours.url, &[&notes[..], std::slice::from_ref(&contacts)].concat());
    for is_into in [false, true] {
        let strfry = Strfry::start(&[], false);
        let ran = if is_into {
            mirror_between(&ours.url, &strfry.url, "--once")
        } else {
            mirror_between(&strfry.url, &ours.url, "--once --dir up")
        };
        let summary = ran.json();
        assert_eq!((ran.code, &summary["connections"]), (0, &json!(1)), "{ran:?}");
        let named = finding(&summary, "too_large").and_then(|it| it["what"].as_str());
        assert!(named.is_some_and(|what| what.contains(&id_of(&contacts))), "{summary}");
        assert_eq!(strfry.ids(), ids_of(&notes));
    }
}

#[test]
fn ten_thousand_authors_are_copied_and_followed() {
    let (old, new) = (notes(106, recent_timestamp(), 50), notes(106, recent_timestamp() + 100, 50));
    let strfry = Strfry::start(&old, false);
    let mut factory = Factory::new(106);
    let authors: Vec<String> = (0..10_000).map(|at| factory.pubkey(at)).collect();
    let filter = json!({"kinds": [1], "authors": authors});
    let relay = Relay::start(&format!(
        "[[mirror]]\nname = \"m\"\nurl = \"{}\"\nfilter = '{filter}'\n",
        strfry.url
    ));
    relay.await_metric(r#"zeolite_mirror_live{mirror="m"}"#, 1);
    publish(&strfry.url, &new);
    eventually("all are there", || ids_at(&relay.url) == &ids_of(&old) | &ids_of(&new));
    assert_eq!(relay.metric(r#"zeolite_mirror_connections_total{mirror="m"}"#), 1);
}

#[test]
fn large_events_do_not_make_the_mirror_a_slow_client() {
    let mut factory = Factory::new(107);
    let start = recent_timestamp();
    let note = |at: u64| factory.note(0, start + at, &".".repeat(12_000 + 6 * at as usize));
    let events: Vec<Value> = (0..3000).map(note).collect();
    let strfry = Strfry::start(&events, false);
    for mode in ["auto", "req"] {
        let summary = Mirror::new().ok(&strfry.url, &format!("--once --mode {mode}"));
        assert_eq!(
            (&summary["stored"], &summary["connections"]),
            (&json!(3000), &json!(1)),
            "{summary}"
        );
    }
}
