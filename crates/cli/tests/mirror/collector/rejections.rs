//! When a relay rejects some filters, a collector still fetches everything else.

use serde_json::Value;
use zeolite_testkit::{id_of, now};

use crate::collector::harness::{Collector, upstream_report};
use crate::collector::people::{ALICE, BOB, People};
use crate::collector::upstream::{Fault, Upstream};
use crate::support::finding;

const NOTES_ONLY_FLAG: &str = r#"--filter {"kinds":[1]}"#;

/// Starts an indexer with `note`, Alice's follow of Bob, and relay lists that point both to `home`.
fn start_indexer(home: &Upstream, note: &Value, people: &mut People) -> Upstream {
    Upstream::with_events(&[
        people.relay_list(ALICE, &[home]),
        people.relay_list(BOB, &[home]),
        people.contact_list(ALICE, &[BOB]),
        note.clone(),
    ])
}

/// Returns the relay's state after the restore.
fn check_restore_and_live_sync(fault: Fault) -> Value {
    let mut people = People::new();
    let home = Upstream::with(fault, "");
    let lost = people.note(ALICE);
    let index = start_indexer(&home, &lost, &mut people);
    let flags = format!("{} --follows --inboxes all", people.alice_flags(&index.url));
    let collector = Collector::new();
    let summary = collector.collect(&format!("{flags} --restore"));
    assert!(home.ids().contains(&id_of(&lost)), "{summary}");

    let _running = collector.start_live(&flags);
    // Publish several notes, as the first could arrive even if the collector then disconnects.
    for person in [ALICE, BOB, ALICE] {
        let note = [people.note_at(person, now())];
        home.add_events(&note);
        collector.await_events(&note);
    }
    upstream_report(&summary, &home.url)["state"].clone()
}

#[test]
fn restore_and_live_sync_work_if_the_relay_rejects_dm_filters() {
    assert_eq!(check_restore_and_live_sync(Fault::RejectsDms), "complete");
}

#[test]
fn restore_and_live_sync_work_if_the_relay_rejects_mention_filters() {
    assert_eq!(check_restore_and_live_sync(Fault::RejectsMentions), "refused");
}

#[test]
fn rejected_list_and_deletion_queries_fail_a_restore_but_not_a_backup() {
    let mut people = People::new();
    let home = Upstream::with(Fault::AllowsKinds(&[0, 1, 62, 10_002]), "");
    let note = people.note(ALICE);
    home.add_events([&note, &people.relay_list(ALICE, &[&home])]);
    let flags = people.alice_flags(&home.url);
    let collector = Collector::new();
    let summary = collector.collect(&format!("{flags} {NOTES_ONLY_FLAG}"));
    assert_eq!(collector.has([&note]), [true]);
    for cause in ["refused_kinds", "no_deletions"] {
        assert!(finding(&summary, cause).is_some(), "{cause}: {summary}");
    }
    collector.fail(&format!("{flags} {NOTES_ONLY_FLAG} --restore"), "not_restored");
    // Without `--filter`, the request has no kinds, so the relay serves the deletions too.
    collector.collect(&format!("{flags} --restore"));
}

#[test]
fn person_is_unread_if_each_kind_of_the_filter_is_rejected() {
    let mut people = People::new();
    let allowed = Fault::AllowsKinds(&[0, 5, 62, 10_002, 10_006, 10_050]);
    let home = Upstream::with(allowed, "[negentropy]\nenabled = false");
    let index = Upstream::with_events(&[people.relay_list(ALICE, &[&home])]);
    let flags = format!("{} {NOTES_ONLY_FLAG}", people.alice_flags(&index.url));
    Collector::new().fail(&flags, "person_unread");
}

#[test]
fn mentions_are_collected_from_a_relay_that_requires_kinds() {
    let mut people = People::new();
    let home = Upstream::with(Fault::NeedsKindsForMentions, "");
    let mentions = [1, 3, 7, 9735].map(|kind| people.addressed_to(ALICE, kind));
    home.add_events(mentions.iter().chain([&people.relay_list(ALICE, &[&home])]));
    let collector = Collector::new();
    collector.collect(&people.alice_flags(&home.url));
    assert_eq!(collector.has(mentions.each_ref()), [true; 4]);
}

#[test]
fn one_persons_notes_cost_at_most_twenty_filters_and_one_to_confirm_their_end() {
    for has_list in [true, false] {
        let mut people = People::new();
        let home = Upstream::without_negentropy();
        let notes = people.notes(ALICE, 20);
        home.add_events(
            notes.iter().chain(has_list.then(|| people.relay_list(ALICE, &[&home])).iter()),
        );
        let collector = Collector::new();
        collector.collect(&people.alice_flags(&home.url));
        collector.await_events(&notes);
        let seen = home.seen();
        assert!(seen.filters <= 20 + 1, "{} filters: {}", seen.filters, seen.requests);
    }
}
