//! Uses of archived event versions: finding former relays, and detecting lists that have shrunk.

use serde_json::{Value, json};
use zeolite_testkit::{Ids, id_of, ids_of};

use crate::collector::harness::{Collector, upstream_report};
use crate::collector::people::{ALICE, BOB, People};
use crate::collector::upstream::Upstream;
use crate::support::finding;

fn archived(collector: &Collector) -> Ids {
    ids_of(&collector.relay("export --db db --archived").json_lines())
}

fn long_contact_list(people: &mut People) -> Value {
    people.contact_list(ALICE, &Vec::from_iter(1..=30))
}

#[test]
fn replaced_versions_of_configured_people_are_archived_and_those_of_follows_are_not() {
    let mut people = People::new();
    let home = Upstream::start();
    let [hers, his] = [ALICE, BOB].map(|person| people.profile(person, "old"));
    home.add_events([&hers, &his, &people.contact_list(ALICE, &[BOB]), &people.note(ALICE)]);
    let collector = Collector::new();
    let flags = format!("{} --follows", people.alice_flags(&home.url));
    collector.collect(&flags);
    home.add_events(&[ALICE, BOB].map(|person| people.profile(person, "new")));
    collector.collect(&flags);
    assert_eq!(collector.has([&hers, &his]), [false, false]);
    assert_eq!(archived(&collector), ids_of([&hers]));
}

#[test]
fn relay_of_an_older_list_is_read_again_only_after_a_removal_or_in_a_full_run() {
    let mut people = People::new();
    let notes = people.notes(ALICE, 5);
    let former = Upstream::with_events(&notes);
    let old_list = people.relay_list(ALICE, &[&former]);
    let home = Upstream::with_events(&[old_list]);
    let index = Upstream::with_events(&[people.relay_list(ALICE, &[&home])]);
    let collector = Collector::new();
    let flags = people.alice_flags(&index.url);
    collector.collect(&flags);
    assert!(collector.ids().is_superset(&ids_of(&notes)));
    let connections = former.seen().connections.len();
    collector.collect(&flags);
    assert_eq!(former.seen().connections.len(), connections);
    collector.collect(&format!("{flags} --full"));
    assert!(former.seen().connections.len() > connections);

    collector.relay(r#"delete --db db {"kinds":[1]}"#);
    assert!(collector.ids().is_disjoint(&ids_of(&notes)));
    collector.collect(&flags);
    assert!(collector.ids().is_superset(&ids_of(&notes)));
}

#[test]
fn shrunk_list_is_restored_only_with_restore_anyway() {
    for was_collected_before in [true, false] {
        let mut people = People::new();
        let [spoiled, good] = [(); 2].map(|()| Upstream::start());
        let long = long_contact_list(&mut people);
        let relays = people.relay_list(ALICE, &[&spoiled, &good]);
        spoiled.add_events([&long, &relays]);
        good.add_events([&long, &relays]);
        let collector = Collector::new();
        let flags = people.alice_flags(&spoiled.url);
        if was_collected_before {
            collector.collect(&flags);
        }
        let short = people.contact_list(ALICE, &[BOB]);
        spoiled.add_events([&short]);

        let summary = collector.collect(&format!("{flags} --restore"));
        let note = finding(&summary, "shrunk_list").expect("the run has the note");
        assert!(note["what"].to_string().contains("from 30 entries to 1"), "{note}");
        assert_eq!((&summary["held_back"], good.seen().published.len()), (&1.into(), 0));
        assert_eq!(archived(&collector), ids_of([&long]));

        collector.collect(&format!("{flags} --restore --restore-anyway=shrunk"));
        assert_eq!(good.seen().published, ids_of([&short]));
    }
}

#[test]
fn dry_run_detects_a_shrunk_list_from_the_archived_version() {
    let mut people = People::new();
    let [home, empty] = [(); 2].map(|()| Upstream::start());
    let relays = people.relay_list(ALICE, &[&home, &empty]);
    home.add_events([&long_contact_list(&mut people), &relays]);
    let collector = Collector::new();
    let flags = people.alice_flags(&home.url);
    collector.collect(&flags);
    let short = people.contact_list(ALICE, &[BOB]);
    home.add_events([&short]);
    collector.collect(&flags);
    let summary = collector.collect(&format!("{flags} --restore --dry-run"));
    assert_eq!(summary["held_back_ids"], json!([id_of(&short)]));
    assert_eq!(upstream_report(&summary, &empty.url)["would_send"], json!([id_of(&relays)]));
}

#[test]
fn list_that_has_lost_a_few_entries_is_restored() {
    let mut people = People::new();
    let [home, stale] = [(); 2].map(|()| Upstream::start());
    stale.add_events([&long_contact_list(&mut people)]);
    let tidied = people.contact_list(ALICE, &Vec::from_iter(1..=15));
    home.add_events([&tidied, &people.relay_list(ALICE, &[&home, &stale])]);
    let summary = Collector::new().collect(&format!("{} --restore", people.alice_flags(&home.url)));
    assert!(stale.ids().contains(&id_of(&tidied)) && finding(&summary, "shrunk_list").is_none());
}
