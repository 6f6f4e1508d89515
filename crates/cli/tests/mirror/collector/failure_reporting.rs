//! How unread people and configured relays affect the exit code, the summary and the metrics.

use serde_json::{Value, json};
use zeolite_testkit::{eventually, ids_of};

use crate::collector::harness::{Collector, from, upstream_report};
use crate::collector::people::{ALICE, BOB, People, STRANGER};
use crate::collector::upstream::{Fault, Upstream, bad_gateway, dead_server};
use crate::fake_relay::{Behaviour, FakeRelay};
use crate::support::finding;

/// A relay that takes a payment before it lets anybody read.
fn paid_relay() -> FakeRelay {
    let why = Some("restricted: this is a paid relay");
    FakeRelay::start(Behaviour { closed: why, neg_error: why, ..Behaviour::default() })
}

fn unread_follows(summary: &Value) -> Vec<&Value> {
    let follows = summary["unread_follows"].as_array().expect("the summary lists them");
    follows.iter().map(|follow| &follow["name"]).collect()
}

#[test]
fn sole_write_relay_that_is_down_is_retried_and_fails_every_run() {
    let mut people = People::new();
    let home = bad_gateway();
    let index =
        Upstream::with_events(&[people.relay_list(ALICE, &[home.url()]), people.note(ALICE)]);
    let collector = Collector::new();
    for _ in 0..2 {
        let before = home.log().len();
        let flags = format!("{} --timeout 2", people.alice_flags(&index.url));
        let summary = collector.fail(&flags, "person_unread");
        assert!(home.log().len() > before, "{summary}");
        let alice = &summary["named_people"][0];
        assert!(
            alice["state"] == "unread" && alice["reason"].to_string().contains("502"),
            "{alice}"
        );
    }
}

#[test]
fn key_that_no_relay_knows_fails_the_run() {
    let mut people = People::new();
    let index = Upstream::with_events(&[people.note(BOB)]);
    let ran =
        Collector::new().run_args(&format!("--db db --once {}", people.alice_flags(&index.url)));
    assert_eq!(ran.code, 1, "{}", ran.stderr);
    assert!(ran.stderr.contains("You: 0 events, and no relay list\n"), "{}", ran.stderr);
    assert!(ran.stderr.contains("next: check the key"), "{}", ran.stderr);
}

#[test]
fn configured_relay_that_is_down_fails_the_run_with_and_without_people() {
    let mut people = People::new();
    let note = people.note(ALICE);
    let [good, bad] = [Upstream::start(), Upstream::start()];
    good.add_events([&note, &people.relay_list(ALICE, &[&good])]);
    bad.go_down();
    for flags in [from(&[&good]), people.alice_flags(&good.url)] {
        let collector = Collector::new();
        let summary = collector.fail(&format!("{flags} --from {}", bad.url), "relay_unread");
        assert_eq!(collector.has([&note]), [true]);
        assert_eq!(
            [&good, &bad].map(|relay| &upstream_report(&summary, &relay.url)["unread"]),
            [false, true]
        );
    }
}

#[test]
fn configured_relay_is_queried_even_if_absent_from_the_relay_list() {
    let mut people = People::new();
    let notes = people.notes(ALICE, 6);
    let home = Upstream::with_events(&notes[..1]);
    let former = Upstream::with_events(&notes[1..]);
    let index = Upstream::with_events(&[people.relay_list(ALICE, &[&home])]);
    let collector = Collector::new();
    collector.collect(&format!("{} --from {}", people.alice_flags(&index.url), former.url));
    assert!(collector.ids().is_superset(&ids_of(&notes)));
}

#[test]
fn sync_completes_even_if_a_newer_list_drops_the_relay() {
    let mut people = People::new();
    let notes = people.notes(ALICE, 3000);
    let old_home = Upstream::with(Fault::Slow, "[negentropy]\nenabled = false");
    let new_home = Upstream::start();
    old_home.add_events(&notes);
    let index = Upstream::with_events(&[people.relay_list(ALICE, &[&old_home])]);
    old_home.add_events([&people.relay_list(ALICE, &[&new_home])]);
    let collector = Collector::new();
    let summary = collector.collect(&people.alice_flags(&index.url));
    assert!(collector.ids().is_superset(&ids_of(&notes)), "{summary}");
}

#[test]
fn unreadable_follows_are_listed_without_failing_the_run() {
    let mut people = People::new();
    let [spare_is_paid, only_paid, only_dead, without_list, unknown] = [3, 4, 5, 6, 7];
    let home = Upstream::with_events(&[people.note(ALICE), people.note(spare_is_paid)]);
    let paid = paid_relay();
    let dead = dead_server();
    let index = Upstream::with_events(&[
        people.relay_list(ALICE, &[&*home.url, &dead.url()]),
        people.contact_list(ALICE, &[spare_is_paid, only_paid, only_dead, without_list, unknown]),
        people.relay_list(spare_is_paid, &[&paid.url, &home.url]),
        people.relay_list(only_paid, &[&paid.url]),
        people.relay_list(only_dead, &[dead.url()]),
        people.note(without_list),
        people.profile(only_paid, "Paula\n\u{1b}[2J"),
        people.profile(only_dead, "Dan"),
    ]);
    let collector = Collector::new();
    let flags = format!("{} --follows", people.alice_flags(&index.url));
    let summary = collector.collect(&flags);
    assert_eq!(unread_follows(&summary), [&json!("Dan"), &json!("Paula [2J"), &Value::Null]);
    assert_eq!(summary["unread_follows"][2]["pubkey"], people.key(unknown));
    assert_eq!(finding(&summary, "follows_unread").expect("a note")["failure"], false);

    let ran = collector.run_args(&format!("--db db --once {flags}"));
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    let (_, text) = ran.stderr.split_once("You: ").expect(&ran.stderr);
    let beginning = "3 events, from 1 of 2 relays\nFollows: 2 of 5 read\n  not read: Dan (npub1";
    assert!(text.starts_with(beginning), "{text}");
    assert!(text.lines().count() <= 12 && text.matches("next: ").count() <= 2, "{text}");
    let verbose = collector.run_args(&format!("--db db --once --verbose {flags}")).stderr;
    assert!(verbose.contains("this is a paid relay") && verbose.contains("dead:\n"), "{verbose}");
}

#[test]
fn person_is_read_from_a_relay_that_rejects_only_mentions() {
    let mut people = People::new();
    let notes = people.notes(ALICE, 3);
    let home = Upstream::with(Fault::RejectsMentions, "");
    home.add_events(&notes);
    let index = Upstream::with_events(&[people.relay_list(ALICE, &[&home])]);
    let collector = Collector::new();
    let summary = collector.collect(&people.alice_flags(&index.url));
    assert!(collector.ids().is_superset(&ids_of(&notes)), "{summary}");
    assert_ne!(upstream_report(&summary, &home.url)["state"], "complete", "{summary}");
}

#[test]
fn indexer_that_requires_kinds_does_not_fail_the_run() {
    let mut people = People::new();
    let home = Upstream::with_events(&[people.note(ALICE)]);
    let index = Upstream::with(Fault::NeedsKinds, "[negentropy]\nenabled = false");
    index.add_events([
        &people.relay_list(ALICE, &[&home]),
        &people.contact_list(ALICE, &[STRANGER]),
    ]);
    let summary =
        Collector::new().collect(&format!("{} --follows", people.alice_flags(&index.url)));
    assert_eq!(summary["named_people"][0]["events"], 3, "{summary}");
}

#[test]
fn metrics_name_the_unread_upstream_and_count_the_unread_people() {
    let mut people = People::new();
    let [index, other, home] = [(); 3].map(|()| Upstream::start());
    index.add_events([&people.relay_list(ALICE, &[&home])]);
    other.go_down();
    home.go_down();
    let flags = format!("{} --from {} --name me", people.alice_flags(&index.url), other.url);
    let collector = Collector::new();
    let running = collector.start_live(&flags);
    let upstream = |relay: &Upstream| {
        format!(r#"zeolite_mirror_upstream_unread{{mirror="me",upstream="{}"}}"#, relay.url)
    };
    running.await_metric(&upstream(&other), 1);
    assert_eq!(running.find_metric(&upstream(&index)), None);
    running.await_metric(r#"zeolite_mirror_people_unread{mirror="me",who="named"}"#, 1);
    running.await_metric(r#"zeolite_mirror_live{mirror="me"}"#, 0);
    eventually("the log names the person", || running.log().contains("person_unread"));
    assert!(!running.metrics().contains(&format!("{}\"", home.url)));
}
