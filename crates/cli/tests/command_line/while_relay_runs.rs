//! Commands run on a store that a relay is using.

use serde_json::json;
use zeolite_testkit::{CommandOutput, Factory};

use crate::round_trip::history;
use crate::support::{PUBKEY, TIME, sorted, test_dir};

/// Commands that need exclusive access must name the running process and suggest an alternative.
#[test]
fn running_relay_allows_reads_and_blocks_exclusive_commands() {
    let dir = test_dir();
    let mut factory = Factory::new(71);
    let notes: Vec<_> = (0..300).map(|at| factory.note(at % 5, TIME + at as u64, "x")).collect();
    dir.write_lines("first.ndjson", &notes[..200]);
    dir.write_lines("all.ndjson", &notes);
    dir.ok("import first.ndjson --db store");
    let relay = dir.serve("store");

    let send = format!("import all.ndjson --to {}", relay.url);
    dir.ok(&send).assert_counts(&[("read", 300), ("stored", 100), ("duplicate", 200)]);

    let expected = sorted(notes.iter().map(ToString::to_string).map(canonical).collect());
    assert_eq!(sorted(dir.export("store").into_iter().map(canonical).collect()), expected);
    assert_eq!(dir.ok("scan {\"kinds\":[1]} --count --db store").stdout, "300\n");
    assert!(dir.ok("stats --db store").stdout.starts_with("events 300\n"));
    assert_eq!(dir.ok("check --db store").count("problems"), 0);
    assert_eq!(dir.ok("delete {} --dry-run --db store").count("of kind 1"), 300);
    dir.ok("backup copy --db store");
    assert_eq!(sorted(dir.export("copy")), sorted(dir.export("store")));
    assert_eq!(dir.ok("check --db copy").count("problems"), 0);

    for (line, advice) in [("compact out", "backup works"), ("serve --listen 127.0.0.1:0", "--db")]
    {
        let ran = dir.run(&format!("{line} --db store"));
        assert_eq!(ran.code, 1, "{line}");
        let holder = format!("in use by process {}", relay.pid());
        assert!(ran.stderr.contains(&holder), "{line}: no {holder:?} in {}", ran.stderr);
        assert!(ran.stderr.contains(advice), "{line}: no {advice:?} in {}", ran.stderr);
    }
    drop(relay);
    dir.ok("import all.ndjson --db store").assert_counts(&[("read", 300), ("duplicate", 300)]);
}

/// Outcomes and messages must match, except that a remote relay reports vanished as deleted.
#[test]
fn import_through_relay_has_same_outcomes_as_direct_import() {
    let dir = test_dir();
    let mut events = history().events;
    let mut forged = Factory::new(72).note(0, TIME, "forged");
    forged["sig"] = events[0]["sig"].clone();
    events.push(forged);
    let mut altered = Factory::new(72).note(0, TIME, "altered");
    altered["created_at"] = 5.into();
    events.push(altered);
    events.push(Factory::new(72).note(0, 4_000_000_000, "from the future"));
    dir.write_lines("all.ndjson", &events);
    let local = dir.run("import all.ndjson --db local");
    let relay = dir.serve("remote");
    let remote = dir.run(&format!("import all.ndjson --to {}", relay.url));
    remote.assert_counts(&[
        ("read", 20),
        ("stored", 11),
        ("duplicate", 1),
        ("superseded", 1),
        ("deleted", 2),
        ("expired", 1),
        ("ephemeral", 1),
        ("refused", 3),
    ]);
    let refusals = |ran: &CommandOutput| -> Vec<String> {
        let lines = ran.stderr.lines().filter(|line| line.contains("(line "));
        lines.map(str::to_owned).collect()
    };
    assert_eq!(refusals(&remote), refusals(&local));
    assert_eq!(refusals(&remote).len(), 3);
    assert_eq!(sorted(dir.export("remote")), sorted(dir.export("local")));

    // The import must bypass the write policy plugin, which here would reject everything.
    let _relay = dir.serve("running --set policy.plugin=cat");
    let running = dir.run("import all.ndjson --db running");
    assert_eq!([local.code, remote.code, running.code], [3; 3]);
    let summary =
        |ran: &CommandOutput| ran.stderr.trim_end().rsplit_once('\n').unwrap().0.to_owned();
    assert_eq!(summary(&running), summary(&local));
    assert_eq!(sorted(dir.export("running")), sorted(dir.export("local")));
}

/// Uses a store path that exceeds the length limit for Unix socket paths.
#[test]
fn import_delete_and_admin_go_through_the_running_relay() {
    let dir = test_dir();
    let db = "x".repeat(if cfg!(target_os = "linux") { 120 } else { 1 });
    let run = |line: &str| dir.ok(&format!("{line} --db {db}"));
    let relay = dir.serve(&format!("{db} --set store.archive=true"));
    let (mut factory, mut client) = (Factory::new(1), relay.client());
    client.query("live", &json!({"kinds": [0, 1]}));
    let events = [(1, 0), (0, 1), (0, 2)]
        .map(|(kind, at)| factory.draft(0).kind(kind).at(TIME + at).build());
    for event in &events {
        dir.write("event.json", event.to_string());
        run("import event.json").assert_counts(&[("read", 1), ("stored", 1)]);
        client.expect(json!(["EVENT", "live", event]));
    }
    assert_eq!(run(r#"delete {"kinds":[1]}"#).count("events removed"), 1);
    assert_eq!(client.query("rest", &json!({"kinds": [0, 1]})), events[2..]);
    assert_eq!(run("delete {} --all --archived").count("events removed"), 1);
    assert_eq!(run("export --archived").stdout, "");
    run("admin banpubkey npub10elfcs4fr0l0r8af98jlmgdh9c8tcxjvz9qkw038js35mp4dma8qzvjptg");
    assert_eq!(run("admin listbannedpubkeys").json()["pubkey"], PUBKEY);
    drop(relay);
    let ran = dir.run(&format!("admin listbannedpubkeys --db {db}"));
    assert!(ran.code == 1 && ran.stderr.contains("no relay is running"), "{ran:?}");
}

/// Re-serialises the JSON with a consistent field order.
fn canonical(line: String) -> String {
    let event: serde_json::Value = serde_json::from_str(&line).expect("an event");
    event.to_string()
}
