//! `--restore`.

use serde_json::json;
use zeolite_testkit::{Ids, ids_of};

use crate::collector::{Collector, entry};
use crate::people::{ALICE, BOB, People};
use crate::upstream::Upstream;

#[test]
fn only_own_public_events_go_back_to_write_relays() {
    let mut people = People::new();
    let homes = [Upstream::start(), Upstream::without_negentropy()];
    let inbox = Upstream::start();
    let list = json!([["r", homes[0].url, "write"], ["r", homes[1].url], ["r", inbox.url, "read"]]);
    let public =
        [people.event(ALICE, 10_002, list), people.contact_list(ALICE, &[BOB]), people.note(ALICE)];
    let mut others = vec![
        people.relay_list(BOB, &homes),
        people.note(BOB),
        people.addressed_to(ALICE, 1),
        people.event(ALICE, 1, json!([["-"]])),
    ];
    let to_bob = json!([["p", people.key(BOB)]]);
    others.extend([4, 13, 14, 1059].map(|kind| people.event(ALICE, kind, to_bob.clone())));
    let all = [&public[..], &others].concat();
    let collector = Collector::new();
    collector.0.write_lines("events.ndjson", &all);
    collector.relay("import --protected --db db events.ndjson");
    assert_eq!(collector.ids(), ids_of(&all));
    let index = Upstream::holding(&public[..1]);
    let flags = format!("{} --follows", people.alice_from(&index.url));
    assert_eq!(collector.collect(&flags)["sent"], 0);
    let summary = collector.collect(&format!("{flags} --restore"));
    for home in &homes {
        assert_eq!(home.seen().published, ids_of(&public));
        assert_eq!(home.ids(), ids_of(&public));
        assert_eq!(entry(&summary, &home.url)["sent"], 3, "{summary}");
    }
    for other in [&inbox, &index] {
        assert_eq!(other.seen().published, Ids::new());
    }
    assert_eq!(collector.collect(&format!("{flags} --restore"))["sent"], 0);
}

/// Whichever relay has its turn first.
#[test]
fn one_run_gives_each_write_relay_what_only_the_other_had() {
    let mut people = People::new();
    let mut events = people.notes(ALICE, 20);
    let homes = [Upstream::holding(&events[..10]), Upstream::holding(&events[10..])];
    events.push(people.relay_list(ALICE, &homes));
    let index = Upstream::holding(&events[20..]);
    let line = format!("--db db --once --restore {}", people.alice_from(&index.url));
    let ran = Collector::new().line(&line);
    for home in &homes {
        assert_eq!(home.ids(), ids_of(&events), "{}", ran.stderr);
    }
    assert_eq!((ran.code, ran.count("restored")), (0, 22), "{}", ran.stderr);
}
