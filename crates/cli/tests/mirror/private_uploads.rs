//! An upload sends only what an anonymous client may read here, unless `private` is set.

use serde_json::{Value, json};
use zeolite_testkit::{RelayProcess, eventually, id_of, ids_of, now};

use crate::collector::harness::Collector;
use crate::collector::people::{ALICE, BOB, People};
use crate::collector::upstream::Upstream;
use crate::support::{Relay, finding, ids_at, publish};

/// A relay that shows everything to everyone, as most implementations do.
const OPEN: &str = "[auth]\nprivate_kinds = []\n";

/// A store and its configuration file, `a.toml`.
struct Fixture {
    people: People,
    store: Collector,
    notes: Vec<Value>,
    messages: Vec<Value>,
}

impl Fixture {
    /// The store has three notes and two messages.
    fn new(config: &str) -> Self {
        let mut people = People::new();
        let notes = people.notes(ALICE, 3);
        let messages = [4, 1059].map(|kind| people.addressed_to(BOB, kind)).to_vec();
        let fixture = Self { people, store: Collector::new(), notes, messages };
        fixture.store.write("a.toml", config);
        fixture.import(&fixture.all());
        fixture
    }

    fn import(&self, events: &[Value]) {
        self.store.0.write_lines("events.ndjson", events);
        self.store.relay("import events.ndjson --db db --config a.toml");
    }

    fn all(&self) -> Vec<Value> {
        [&self.notes[..], &self.messages].concat()
    }

    fn serve(&self, config: &str) -> RelayProcess {
        self.store.write("a.toml", config);
        let line = "--db db --config a.toml --listen 127.0.0.1:0";
        RelayProcess::start(&mut self.store.0.command_of(env!("CARGO_BIN_EXE_zeolite-relay"), line))
    }

    fn reload(&self, config: &str) {
        self.store.write("a.toml", config);
        self.store.relay("reload --db db");
    }

    fn has_warning(&self) -> bool {
        self.store.relay("status --json --db db").stdout.contains("private_events_held_back")
    }
}

fn members_only() -> String {
    let member = People::new().key(ALICE);
    format!(
        "[auth]\nmembers_only = true\nprompted = true\n\
         [policy]\nauthors_only = true\nauthors = ['{member}']\n"
    )
}

fn table(url: &str, more: &str) -> String {
    format!("[[mirror]]\nname = 'm'\nurl = '{url}'\n{more}\n")
}

#[track_caller]
fn assert_no_id_sent(upstream: &Upstream, events: &[Value]) {
    let requests = &upstream.seen().requests;
    assert!(!events.iter().any(|event| requests.contains(&id_of(event))), "{requests}");
}

#[test]
fn upload_holds_back_private_kinds_until_the_switch_sends_the_backlog() {
    for flags in ["--dir up", "--dir both", "--dir up --mode req", "--dir both --mode req"] {
        let fixture = Fixture::new("");
        let upstream = Upstream::start();
        let flags = format!("--from {} {flags}", upstream.url);
        // The second run resumes from saved sync state.
        for _ in 0..2 {
            let summary = fixture.store.collect(&flags);
            assert_eq!(upstream.ids(), ids_of(&fixture.notes), "{flags}");
            assert_eq!(summary["held_back"], 2, "{flags}: {summary}");
            let note = finding(&summary, "private_held_back").expect("the summary has a note");
            assert!(note["advice"].to_string().contains("--private"), "{note}");
            assert_eq!(note["what"], "held back 2 private events of kinds 4, 1059");
        }
        assert_no_id_sent(&upstream, &fixture.messages);

        let summary = fixture.store.collect(&format!("{flags} --private"));
        assert_eq!(upstream.ids(), ids_of(&fixture.all()), "{flags}");
        assert_eq!(summary["held_back"], 0, "{flags}: {summary}");
    }
}

#[test]
fn text_summary_and_dry_run_count_what_is_held_back() {
    let fixture = Fixture::new("");
    let upstream = Relay::start(OPEN);
    let only_wraps = r#"--once --filter {"kinds":[1059]}"#;
    for (flags, counts) in [
        ("--dry-run", "3 to upload, 2 held back"),
        ("--once", "3 uploaded, 0 rejected, 0 unavailable, 2 held back"),
        (only_wraps, "0 uploaded, 0 rejected, 0 unavailable, 1 held back"),
    ] {
        let line = format!("--db db --dir up --from {} {flags}", upstream.url);
        let ran = fixture.store.run_args(&line);
        let is_explained = ran.stderr.contains(counts) && ran.stderr.contains("add --private");
        assert!(ran.code == 0 && is_explained && !ran.stderr.contains("converged"), "{ran:?}");
    }
}

#[test]
fn two_way_mirror_downloads_each_private_event_once() {
    let mut fixture = Fixture::new("");
    let upstream = Relay::start(OPEN);
    let theirs = fixture.people.addressed_to(ALICE, 4);
    publish(&upstream.url, &[fixture.messages[0].clone(), theirs]);
    let flags = format!("--from {} --dir both", upstream.url);
    assert_eq!(fixture.store.collect(&flags)["received"], 1);
    assert_eq!(fixture.store.collect(&format!("{flags} --dry-run"))["offered_down"], 0);
    assert_eq!(fixture.store.collect(&format!("{flags} --full"))["received"], 0);
}

#[test]
fn store_keeps_its_own_private_kinds_without_the_configuration() {
    let mut fixture = Fixture::new("auth.private_kinds = [4, 1059, 21059, 30024]");
    let draft = fixture.people.event(ALICE, 30_024, json!([["d", "draft"]]));
    fixture.import(&[draft]);
    let upstream = Relay::start(OPEN);
    let summary = fixture.store.collect(&format!("--from {} --dir up", upstream.url));
    assert_eq!((ids_at(&upstream.url), &summary["held_back"]), (ids_of(&fixture.notes), &json!(3)));
}

#[test]
fn command_refuses_to_upload_a_store_that_anonymous_clients_may_not_read() {
    let upstream = Upstream::start();
    let (private, public) = (Fixture::new(&members_only()), Fixture::new(""));
    for (fixture, flags) in [
        (&private, "--dir up"),
        (&private, "--dir up --config a.toml"),
        (&private, "--dir up --private=false"),
        (&private, "--dir up --dry-run"),
        (&private, "--dir both"),
        (&public, "--dir up --set auth.required=true"),
    ] {
        let ran = fixture.store.once(&format!("--from {} {flags}", upstream.url));
        assert!(ran.code == 1 && ran.stderr.contains("add --private"), "{flags}: {ran:?}");
    }
    assert!(!upstream.was_contacted());

    private.store.collect(&format!("--from {} --dir up --private", upstream.url));
    assert_eq!(upstream.ids(), ids_of(&private.all()));
}

#[test]
fn relay_forwards_no_private_event_and_warns_until_the_table_decides() {
    let mut fixture = Fixture::new("");
    let upstream = Upstream::start();
    let relay = fixture.serve(&table(&upstream.url, "dir = 'up'"));
    relay.await_metric("zeolite_mirror_live{mirror=\"m\"}", 1);
    let people = &mut fixture.people;
    people.skip_to(now());
    let secrets = [people.addressed_to(BOB, 4), people.addressed_to(BOB, 21_059)];
    let public = [people.event(ALICE, 20_001, json!([])), people.note(ALICE)];
    publish(&relay.url, &[&secrets[..], &public].concat());
    eventually("the public events are forwarded", || {
        public.iter().all(|event| upstream.seen().requests.contains(&id_of(event)))
    });
    assert_no_id_sent(&upstream, &[&secrets[..], &fixture.messages].concat());
    assert!(fixture.has_warning());

    fixture.reload(&table(&upstream.url, "dir = 'up'\nprivate = false"));
    assert!(!fixture.has_warning());
    fixture.reload(&table(&upstream.url, "dir = 'up'\nprivate = true"));
    assert!(!fixture.has_warning());
    eventually("the backlog is sent", || upstream.ids() == fixture.store.ids());
}

#[test]
fn relay_that_becomes_members_only_stops_uploading_and_keeps_downloading() {
    let mut fixture = Fixture::new("");
    let upstream = Upstream::start();
    let both_ways = table(&upstream.url, "dir = 'both'");
    let relay = fixture.serve(&both_ways);
    eventually("the notes are sent", || upstream.ids() == ids_of(&fixture.notes));

    fixture.reload(&(members_only() + &both_ways));
    let secret = [fixture.people.note(ALICE)];
    fixture.people.log_in(ALICE, &relay.url).publish_all(&secret);
    drop(relay);
    let theirs = [fixture.people.note(ALICE)];
    upstream.add_events(&theirs);
    let relay = fixture.serve(&(members_only() + &both_ways));
    fixture.store.await_events(&theirs);
    relay.await_metric("zeolite_mirror_live{mirror=\"m\"}", 1);
    assert_no_id_sent(&upstream, &secret);
    assert!(fixture.has_warning());

    fixture.reload(&format!("{}{both_ways}private = true", members_only()));
    eventually("the backlog is sent", || upstream.ids().is_superset(&ids_of(&secret)));
}

#[test]
fn relay_to_relay_mirror_holds_back_private_kinds_in_either_direction() {
    let fixture = Fixture::new("");
    let source = Relay::start(OPEN);
    publish(&source.url, &fixture.all());
    for mode in ["negentropy", "req"] {
        for dir in ["down", "up", "both"] {
            let copy = Relay::start(OPEN);
            let (from, into) = if dir == "down" { (&source, &copy) } else { (&copy, &source) };
            let (from, into) = (&from.url, &into.url);
            let line =
                format!("--json --once --from {from} --into {into} --dir {dir} --mode {mode}");
            let summary = fixture.store.0.ok(&line).json();
            assert_eq!(ids_at(&copy.url), ids_of(&fixture.notes), "{line}");
            assert_eq!(summary["held_back"], 2, "{line}: {summary}");
            fixture.store.0.ok(&format!("{line} --private"));
            assert_eq!(ids_at(&copy.url), ids_of(&fixture.all()), "{line}");
        }
    }
}

#[test]
fn relay_to_relay_mirror_uses_its_key_to_read_only_with_the_switch() {
    let mut fixture = Fixture::new("");
    fixture.store.write("key", &fixture.people.secret_key(ALICE));
    let private = Relay::start(&members_only());
    fixture.people.log_in(ALICE, &private.url).publish_all(&fixture.notes);
    let copy = Relay::start(OPEN);
    let run = |from: &Relay, into: &Relay, flags: &str| {
        let (from, into) = (&from.url, &into.url);
        let line = format!("--once --auth-key-file key --from {from} --into {into} {flags}");
        fixture.store.run_args(&line)
    };
    for ran in [run(&private, &copy, ""), run(&copy, &private, "--dir up")] {
        assert!(ran.code == 1 && ran.stderr.contains("add --private"), "{ran:?}");
        assert!(ids_at(&copy.url).is_empty());
    }
    // A member's key reads the posts, but not other people's messages.
    let ran = run(&private, &copy, "--private");
    assert!(ran.code == 1 && ran.stderr.contains("auth.privileged_pubkeys"), "{ran:?}");
    assert_eq!(ids_at(&copy.url), ids_of(&fixture.notes));

    // Writing to a members-only relay needs the key, but not the switch.
    let other = Relay::start(&members_only());
    let ran = run(&copy, &other, "");
    assert!(ran.code == 0 && ran.stderr.contains("3 downloaded"), "{ran:?}");
}

#[test]
fn import_to_a_relay_sends_private_kinds_only_with_the_switch() {
    let fixture = Fixture::new("");
    let relay = Relay::start(OPEN);
    let line = format!("import events.ndjson --to {}", relay.url);
    let ran = fixture.store.try_relay(&line);
    assert!(
        ran.stderr.contains("1 held back: kind 1059 is private")
            && ran.stderr.contains("add --private"),
        "{ran:?}"
    );
    assert_eq!(ids_at(&relay.url), ids_of(&fixture.notes));
    fixture.store.relay(&format!("{line} --private"));
    assert_eq!(ids_at(&relay.url), ids_of(&fixture.all()));
}

#[test]
fn import_to_a_relay_with_a_private_configuration_needs_the_switch() {
    for config in ["auth.members_only = true\npolicy.authors_only = true", "auth.required = true"] {
        let fixture = Fixture::new(config);
        let relay = Relay::start(OPEN);
        let line = format!("import events.ndjson --config a.toml --to {}", relay.url);
        let ran = fixture.store.try_relay(&line);
        assert!(ran.code == 1 && ran.stderr.contains("add --private"), "{ran:?}");
        assert!(ids_at(&relay.url).is_empty());
        fixture.store.relay(&format!("{line} --private"));
        assert_eq!(ids_at(&relay.url), ids_of(&fixture.all()));
    }
}

#[test]
fn upload_with_the_switch_fails_while_the_replica_lacks_protected_events() {
    let mut people = People::new();
    let (source, replica) = (Relay::start(OPEN), Relay::start(""));
    let protected = people.publish_protected(ALICE, &source.url);
    let store = Collector::new();
    store.collect(&format!("--from {} --trust", source.url));
    let upload = format!("--from {} --dir up", replica.url);
    assert!(finding(&store.collect(&upload), "protected_there").is_some());
    for mode in ["auto", "auto", "req", "req"] {
        store.fail(&format!("{upload} --private --mode {mode}"), "protected_there");
    }
    let between = |flags| crate::support::mirror_between(&source.url, &replica.url, flags).code;
    assert_eq!([between("--once"), between("--once --private")], [0, 1]);

    people.log_in(ALICE, &replica.url).publish(&protected);
    assert_eq!(between("--once --private"), 0);
    store.collect(&format!("{upload} --private"));
}

#[test]
fn replica_is_complete_without_the_announcements_of_the_original() {
    let mut fixture = Fixture::new("");
    let mut announce = |kind, tags| fixture.people.event(BOB, kind, tags);
    let announcements = [
        announce(13_534, json!([["-"]])),
        announce(8_000, json!([["-"]])),
        announce(0, json!([["-"], ["client", "zeolite"]])),
    ];
    fixture.store.0.write_lines("announcements", &announcements);
    fixture.store.relay("import announcements --protected --db db --config a.toml");
    let replica = Relay::start(OPEN);
    let upload = fixture.store.collect(&format!("--from {} --dir up --private", replica.url));
    assert!(finding(&upload, "protected_there").is_none());
    assert_eq!(ids_at(&replica.url), ids_of(&fixture.all()));
}
