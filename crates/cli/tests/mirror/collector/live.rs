//! Collectors that keep running and stream new events.

use zeolite_testkit::{eventually, ids_of, now};

use crate::collector::harness::Collector;
use crate::collector::people::{ALICE, BOB, People};
use crate::collector::upstream::Upstream;

#[test]
fn author_is_followed_live_on_two_relays_and_read_on_all() {
    let mut people = People::new();
    let notes = people.notes(ALICE, 4);
    let homes: Vec<Upstream> = notes.chunks(1).map(Upstream::with_events).collect();
    let index = Upstream::with_events(&[people.relay_list(ALICE, &homes)]);
    let collector = Collector::new();
    let _running =
        collector.start_live(&format!("{} --inboxes none", people.alice_flags(&index.url)));
    collector.await_events(&notes);
    let connected = || homes.iter().filter(|home| home.seen().open > 0).collect::<Vec<_>>();
    eventually("two relays stay connected", || connected().len() == 2);
    for home in connected() {
        let note = [people.note_at(ALICE, now())];
        home.add_events(&note);
        collector.await_events(&note);
    }
    assert_eq!(connected().len(), 2);
}

/// Adds a relay to Alice's list, and checks that the old relay's 600 notes aren't downloaded again.
fn changed_list_reads_only_the_new_relay(old_home: &Upstream) {
    let mut people = People::new();
    let old_notes = people.notes(ALICE, 600);
    let new_notes = people.notes(ALICE, 5);
    old_home.add_events(&old_notes);
    let new_home = Upstream::with_events(&new_notes);
    let index = Upstream::with_events(&[people.relay_list(ALICE, &[old_home])]);
    let collector = Collector::new();
    let _running = collector.start_live(&people.alice_flags(&index.url));
    collector.await_events(&old_notes);
    old_home.take_served();
    people.skip_to(now());
    index.add_events([&people.relay_list(ALICE, &[old_home, &new_home])]);
    collector.await_events(&new_notes);
    for home in [old_home, &new_home] {
        let note = [people.note_at(ALICE, now())];
        home.add_events(&note);
        collector.await_events(&note);
    }
    let served = old_home.take_served().len();
    assert!(served < 60, "{served}");
}

#[test]
fn adding_a_relay_does_not_resync_a_nip77_relay() {
    changed_list_reads_only_the_new_relay(&Upstream::start());
}

#[test]
fn adding_a_relay_does_not_resync_a_paginated_relay() {
    changed_list_reads_only_the_new_relay(&Upstream::without_negentropy());
}

#[test]
fn one_more_follow_while_live_reads_only_that_person() {
    let mut people = People::new();
    let hers = people.notes(ALICE, 600);
    let his = people.notes(BOB, 20);
    let home = Upstream::without_negentropy();
    home.add_events(hers.iter().chain(&his));
    let index =
        Upstream::with_events(&[ALICE, BOB].map(|person| people.relay_list(person, &[&home])));
    let collector = Collector::new();
    let _running = collector.start_live(&format!("{} --follows", people.alice_flags(&index.url)));
    collector.await_events(&hers);
    assert!(collector.ids().is_disjoint(&ids_of(&his)));
    home.take_served();
    people.skip_to(now());
    home.add_events([&people.contact_list(ALICE, &[BOB])]);
    collector.await_events(&his);
    let notes = [ALICE, BOB].map(|person| people.note_at(person, now()));
    home.add_events(&notes);
    collector.await_events(&notes);
    let hers = ids_of(&hers);
    let again = home.take_served().iter().filter(|id| hers.contains(*id)).count();
    assert!(again < 60, "{again}");
}

#[test]
fn metrics_omit_discovered_relays_and_sigint_prints_the_summary() {
    let mut people = People::new();
    let home = Upstream::with_events(&people.notes(ALICE, 7));
    let index = Upstream::with_events(&[people.relay_list(ALICE, &[&home])]);
    let collector = Collector::new();
    let mut running = collector.start_live(&people.alice_flags(&index.url));
    running.await_metric(r#"zeolite_mirror_events_total{mirror="people",outcome="stored"}"#, 8);
    running.await_metric(r#"zeolite_mirror_live{mirror="people"}"#, 1);
    assert!(!running.metrics().contains(home.url.trim_start_matches("ws://")));
    assert!(running.get("/health", "").starts_with("HTTP/1.1 200 "));
    running.signal("INT");
    assert_eq!(running.wait().code(), Some(130), "{}", running.log());
    eventually("the summary is printed", || running.log().contains("people: stopped\n"));
}
