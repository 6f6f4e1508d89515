//! A restore brings back nothing that was deleted or superseded.

use serde_json::json;
use zeolite_testkit::{Ids, eventually, id_of, ids_of};

use super::{assert_id_not_leaked, private_relay};
use crate::collector::harness::Collector;
use crate::collector::people::{ALICE, BOB, People};
use crate::collector::upstream::{Fault, Upstream, dead_server};
use crate::support::finding;

#[test]
fn nothing_is_sent_while_the_relay_with_the_deletion_is_down() {
    let mut people = People::new();
    let (mut home, other) = (Upstream::start(), Upstream::start());
    let [kept, deleted] = [people.note(ALICE), people.note(ALICE)];
    let list = people.relay_list(ALICE, &[&home, &other]);
    home.add_events([&list, &kept, &deleted]);
    let collector = Collector::new();
    let flags = people.alice_flags(&home.url);
    collector.collect(&flags);
    let deletion = people.event(ALICE, 5, json!([["e", id_of(&deleted)]]));
    other.add_events([&deletion]);
    other.go_down();
    home.wipe();

    let ran = collector.once(&format!("{flags} --restore"));
    assert_eq!((ran.code, home.ids()), (1, Ids::new()), "{ran:?}");
    let failure = finding(&ran.json(), "not_restored").expect("a failure").to_string();
    assert!(failure.contains(&other.url) && failure.contains("--restore-anyway=unread"));

    // The next restore retries the relay immediately, despite the backoff for dead relays.
    other.come_back();
    collector.collect(&format!("{flags} --restore"));
    assert_eq!(home.seen().published, ids_of([&list, &kept, &deletion]));
}

#[test]
fn unreachable_relay_blocks_only_its_users_restores_unless_overridden() {
    let mut people = People::new();
    let (home, dead) = (Upstream::start(), dead_server());
    let of_alice = [people.relay_list(ALICE, &[&home.url, &dead.url()]), people.note(ALICE)];
    let of_bob = [people.relay_list(BOB, &[&home]), people.note(BOB)];
    let index = Upstream::with_events(&[&of_alice[..], &of_bob].concat());
    let collector = Collector::new();
    let flags =
        format!("{} --people {} --restore", people.alice_flags(&index.url), people.key(BOB));
    for flag in ["", "--restore-anyway=unconfirmed"] {
        let ran = collector.once(&format!("{flags} {flag}"));
        assert_eq!((ran.code, home.ids()), (1, ids_of(&of_bob)), "{ran:?}");
    }
    collector.collect(&format!("{flags} --restore-anyway unread"));
    assert_eq!(home.ids(), ids_of(of_alice.iter().chain(&of_bob)));
}

#[test]
fn dead_configured_relay_or_unreadable_write_relay_blocks_the_restore() {
    let mut people = People::new();
    let (private_relay, dead) = (private_relay(&mut people, &[]), dead_server());
    for (unread, is_named) in [(dead.url(), true), (private_relay.url.clone(), false)] {
        let home = Upstream::start();
        let urls = if is_named { vec![&home.url] } else { vec![&home.url, &unread] };
        let index = Upstream::with_events(&[people.relay_list(ALICE, &urls)]);
        let from = if is_named { format!("--from {unread}") } else { String::new() };
        let flags = format!("{} {from} --restore", people.alice_flags(&index.url));
        let ran = Collector::new().once(&flags);
        assert_eq!((ran.code, home.ids()), (1, Ids::new()), "{ran:?}");
        let failure = finding(&ran.json(), "not_restored").expect("a failure").to_string();
        assert!(failure.contains(&unread), "{failure}");
    }
}

#[test]
fn newer_versions_that_only_a_configured_relay_has_are_restored_in_place_of_the_old() {
    let mut people = People::new();
    let mut versions =
        || [people.event(ALICE, 0, json!([])), people.event(ALICE, 30_023, json!([["d", "a"]]))];
    let (old, new) = (versions(), versions());
    let homes = [Upstream::with_events(&old), Upstream::start()];
    let list = people.relay_list(ALICE, &homes);
    let index = Upstream::with_events(&new);
    index.add_events([&list]);
    Collector::new().collect(&format!("{} --restore", people.alice_flags(&index.url)));
    assert_eq!(homes[1].seen().published, ids_of(new.iter().chain([&list])));
}

#[test]
fn indexer_that_requires_kinds_is_queried_for_profiles_lists_and_deletions() {
    for is_live in [false, true] {
        let mut people = People::new();
        let [kept, deleted] = [people.note(ALICE), people.note(ALICE)];
        let old = people.event(ALICE, 0, json!([]));
        let homes =
            [Upstream::with_events(&[kept.clone(), deleted.clone(), old]), Upstream::start()];
        let of_index = [
            people.relay_list(ALICE, &homes),
            people.event(ALICE, 0, json!([])),
            people.event(ALICE, 5, json!([["e", id_of(&deleted)]])),
        ];
        let index = Upstream::with(Fault::NeedsKinds, "[negentropy]\nenabled = false");
        index.add_events(&of_index);
        let collector = Collector::new();
        let flags = format!("{} --restore", people.alice_flags(&index.url));
        let expected = ids_of(of_index.iter().chain([&kept]));
        if is_live {
            let _running = collector.start_live(&flags);
            eventually("the events are restored", || homes[1].ids() == expected);
        } else {
            collector.collect(&flags);
        }
        assert_eq!(homes[1].seen().published, expected);
    }
}

/// The filter hides the newer version from the collector.
#[test]
fn replaceable_event_is_held_back_if_the_filter_could_hide_a_newer_one() {
    let mut people = People::new();
    let note = people.note(ALICE);
    let old = people.event(ALICE, 10_000, json!([]));
    let homes = [Upstream::with_events(&[note.clone(), old.clone()]), Upstream::start()];
    let new = people.event(ALICE, 10_000, json!([]));
    let index = Upstream::with_events(&[new, people.relay_list(ALICE, &homes)]);
    let flags =
        format!("{} --restore --until {}", people.alice_flags(&index.url), old["created_at"]);
    let summary = Collector::new().collect(&flags);
    assert_eq!(homes[1].seen().published, ids_of([&note]));
    assert_eq!(summary["held_back"], 1);
}

#[test]
fn request_to_vanish_keeps_older_events_from_the_relays_that_it_names() {
    for is_from_all in [false, true] {
        let mut people = People::new();
        let old = people.note(ALICE);
        let [source, left] = [Upstream::with_events(std::slice::from_ref(&old)), Upstream::start()];
        let named = if is_from_all { "ALL_RELAYS" } else { &left.url };
        let index = Upstream::start();
        let request = people.event(ALICE, 62, json!([["relay", named], ["relay", index.url]]));
        let list = people.relay_list(ALICE, &[&source, &left]);
        index.add_events([&request, &list]);
        let collector = Collector::new();
        collector.write("a.toml", "relay.urls = ['wss://copy.example']");
        let flags = people.alice_flags(&index.url);
        collector.collect(&format!("--config a.toml {flags} --restore"));
        assert!(left.ids().contains(&id_of(&list)));
        assert_id_not_leaked(&left, &old);
    }
}

#[test]
fn restore_anyway_fails_without_a_reachable_write_relay() {
    let mut people = People::new();
    let dead = dead_server();
    for events in [vec![people.note(ALICE)], vec![people.relay_list(ALICE, &[dead.url()])]] {
        let index = Upstream::with_events(&events);
        let flags = format!("{} --restore", people.alice_flags(&index.url));
        for flag in ["", "--restore-anyway"] {
            let ran = Collector::new().once(&format!("{flags} {flag}"));
            assert_eq!(ran.code, 1, "{ran:?}");
            assert!(finding(&ran.json(), "not_restored").is_some(), "{ran:?}");
        }
    }
}

#[test]
fn live_collector_restores_once_the_unreachable_relay_recovers() {
    let mut people = People::new();
    let [home, other] = [Upstream::start(), Upstream::start()];
    let events = [people.relay_list(ALICE, &[&home]), people.note(ALICE)];
    let index = Upstream::with_events(&events);
    other.go_down();
    let collector = Collector::new();
    let flags = format!("{} --from {} --restore", people.alice_flags(&index.url), other.url);
    let running = collector.start_live(&flags);
    assert_eq!(home.ids(), Ids::new());
    eventually("the log says why", || running.log().contains("--restore-anyway=unread"));
    other.come_back();
    eventually("the events are restored", || home.ids() == ids_of(&events));
}

#[test]
fn deletion_that_reached_a_relay_without_negentropy_late_is_obeyed() {
    for fault in [Fault::None, Fault::RejectsDeletions] {
        let mut people = People::new();
        let mut home = Upstream::start();
        let other = Upstream::with(fault, "[negentropy]\nenabled = false");
        let deleted = people.note(ALICE);
        let deletion = people.event(ALICE, 5, json!([["e", id_of(&deleted)]]));
        let mut kept = people.notes(ALICE, 40);
        kept.push(people.relay_list(ALICE, &[&home, &other]));
        home.add_events(kept.iter().chain([&deleted]));
        other.add_events(&kept);
        let collector = Collector::new();
        let flags = people.alice_flags(&home.url);
        collector.collect(&flags);
        other.add_events([&deletion]);
        home.wipe();

        collector.collect(&format!("{flags} --restore"));
        assert_eq!(home.seen().published, ids_of(kept.iter().chain([&deletion])));
    }
}

#[test]
fn newer_version_that_reached_a_relay_without_negentropy_late_is_restored() {
    for (kind, tags) in [(0, json!([])), (30_023, json!([["d", "a"]]))] {
        let mut people = People::new();
        let mut home = Upstream::start();
        let other = Upstream::without_negentropy();
        let [old, new] = [(); 2].map(|()| people.event(ALICE, kind, tags.clone()));
        let mut kept = people.notes(ALICE, 40);
        kept.push(people.relay_list(ALICE, &[&home, &other]));
        home.add_events(kept.iter().chain([&old]));
        other.add_events(&kept);
        let collector = Collector::new();
        let flags = people.alice_flags(&home.url);
        collector.collect(&flags);
        other.add_events([&new]);
        home.wipe();

        collector.collect(&format!("{flags} --restore"));
        assert_eq!(home.seen().published, ids_of(kept.iter().chain([&new])), "kind {kind}");
    }
}
