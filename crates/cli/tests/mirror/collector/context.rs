//! `--context`: parents, reposted and quoted notes, and the profiles of their authors.

use serde_json::json;
use zeolite_testkit::{id_of, now};

use crate::collector::harness::Collector;
use crate::collector::people::{ALICE, BOB, People, STRANGER};
use crate::collector::upstream::Upstream;

#[test]
fn context_is_one_step_deep_and_comes_from_hints_and_from_the_authors_relays() {
    let mut people = People::new();
    let [home, hinted, theirs] = [(); 3].map(|()| Upstream::start());
    let grandparent = people.note(BOB);
    let parent = people.event(BOB, 1, json!([["e", id_of(&grandparent), hinted.url, "root"]]));
    let [reposted, unrelated] = [(); 2].map(|()| people.note(STRANGER));
    let quoted = people.note(3);
    let profiles = [BOB, STRANGER, 3].map(|person| people.profile(person, "somebody"));
    hinted.add_events([&grandparent, &parent, &profiles[0]]);
    theirs.add_events([&reposted, &unrelated, &profiles[1]]);
    let stranger = people.key(STRANGER);
    let thread = json!([
        ["e", id_of(&grandparent), hinted.url, "root"],
        ["e", id_of(&parent), hinted.url, "reply"]
    ]);
    home.add_events([
        &quoted,
        &people.event(ALICE, 1, thread),
        &people.event(ALICE, 6, json!([["e", id_of(&reposted)], ["p", stranger]])),
        &people.event(ALICE, 1, json!([["q", id_of(&quoted)], ["q", "ab".repeat(32)]])),
    ]);
    let index = Upstream::with_events(&[
        people.relay_list(ALICE, &[&home]),
        people.relay_list(STRANGER, &[&theirs]),
    ]);
    index.add_events([&profiles[2]]);
    let flags = people.alice_flags(&index.url);
    let collector = Collector::new();
    collector.collect(&flags);
    assert!(!hinted.was_contacted() && !theirs.was_contacted());

    let summary = collector.collect(&format!("{flags} --context"));
    assert_eq!(collector.has([&parent, &reposted, &quoted]), [true; 3], "{summary}");
    assert_eq!(collector.has(profiles.each_ref()), [true; 3], "{summary}");
    assert_eq!(collector.has([&grandparent, &unrelated]), [false; 2]);
    assert_eq!(summary["context_missing"], 1, "{summary}");
    assert_eq!(collector.collect(&format!("{flags} --context"))["stored"], 0);
}

#[test]
fn private_or_blocked_relay_hint_is_not_contacted() {
    let mut people = People::new();
    let parent = people.note(BOB);
    let hinted = Upstream::with_events(std::slice::from_ref(&parent));
    let index = Upstream::with_events(&[people.event(
        ALICE,
        1,
        json!([["e", id_of(&parent), hinted.url]]),
    )]);
    let flags = format!("--people {} --from {} --context", people.key(ALICE), index.url);
    for more in [String::new(), format!("--allow-private --blocked-relays {}", hinted.url)] {
        let summary = Collector::new().collect(&format!("{flags} {more}"));
        assert!(!hinted.was_contacted() && summary["context_missing"] == 1, "{summary}");
    }
}

#[test]
fn live_collector_fetches_the_parent_of_a_new_reply() {
    let mut people = People::new();
    let parent = people.note(BOB);
    let hinted = Upstream::with_events(std::slice::from_ref(&parent));
    let home = Upstream::start();
    home.add_events([&people.relay_list(ALICE, &[&home])]);
    let collector = Collector::new();
    let _running = collector.start_live(&format!("{} --context", people.alice_flags(&home.url)));
    people.skip_to(now());
    home.add_events([&people.event(ALICE, 1, json!([["e", id_of(&parent), hinted.url, "root"]]))]);
    collector.await_events(&[parent]);
}

#[test]
fn context_that_its_author_removes_is_removed_by_a_full_run() {
    let mut people = People::new();
    let [kept, deleted, vanished] = [BOB, BOB, STRANGER].map(|author| people.note(author));
    let hinted = Upstream::with_events(&[kept.clone(), deleted.clone(), vanished.clone()]);
    let home = Upstream::start();
    home.add_events([&people.relay_list(ALICE, &[&home])]);
    for parent in [&kept, &deleted, &vanished] {
        home.add_events([&people.event(ALICE, 1, json!([["e", id_of(parent), hinted.url]]))]);
    }
    let (collector, flags) =
        (Collector::new(), format!("{} --context", people.alice_flags(&home.url)));
    collector.collect(&flags);
    assert_eq!(collector.has([&kept, &deleted, &vanished]), [true; 3]);
    collector.collect(&flags);
    assert!(!hinted.seen().requests.contains("#e"), "a repeat does not search");

    let forged = people.event(3, 5, json!([["e", id_of(&kept)]]));
    let deletion = people.event(BOB, 5, json!([["e", id_of(&deleted)]]));
    hinted.add_events([
        &forged,
        &deletion,
        &people.event(STRANGER, 62, json!([["relay", "ALL_RELAYS"]])),
    ]);
    collector.collect(&format!("{flags} --full"));
    assert_eq!(collector.has([&kept, &deleted, &vanished, &forged]), [true, false, false, false]);
}
