//! What only the mirror's key could read is never served or uploaded publicly.

use serde_json::{Value, json};
use zeolite_testkit::{RelayProcess, ids_of};

use crate::collector::harness::Collector;
use crate::collector::people::{ALICE, BOB, People};
use crate::fake_relay::{Behaviour, FakeRelay};
use crate::fake_relay_auth::AuthPolicy;
use crate::support::{Relay, ids_at};

const RELAY: &str = env!("CARGO_BIN_EXE_zeolite-relay");

const MARKED: &str = "is now for members only";

fn store_with_key(people: &mut People) -> Collector {
    let store = Collector::new();
    store.write("key", &people.secret_key(ALICE));
    store
}

fn serve(store: &Collector) -> Result<RelayProcess, String> {
    RelayProcess::try_start(&mut store.0.command_of(RELAY, "--db db --listen 127.0.0.1:0"))
}

fn upstream(view: fn(&[Value]) -> Vec<Value>, events: &[Value]) -> FakeRelay {
    let policy = Some(AuthPolicy::ACCEPTS);
    let relay =
        FakeRelay::start(Behaviour { policy, anonymous_view: Some(view), ..Behaviour::default() });
    relay.add_events(events);
    relay
}

/// Hides the events of relay-based groups (NIP-29), whatever their kind.
fn without_group(events: &[Value]) -> Vec<Value> {
    events.iter().filter(|event| event["tags"][0][0] != "h").cloned().collect()
}

fn group_post(people: &mut People, kind: u16) -> Value {
    people.event(BOB, kind, json!([["h", "private"]]))
}

#[test]
fn one_private_post_among_public_notes_makes_the_copy_members_only() {
    for (kind, mode) in [(9, "auto"), (1, "req")] {
        let mut people = People::new();
        let mut events = people.notes(BOB, 300);
        events.push(group_post(&mut people, kind));
        events.extend(people.notes(BOB, 300));
        let (upstream, store) = (upstream(without_group, &events), store_with_key(&mut people));
        let ran = store.once(&format!("--from {} --auth-key-file key --mode {mode}", upstream.url));
        assert!(ran.code == 0 && ran.stderr.contains(MARKED), "{ran:?}");
        assert_eq!(store.ids(), ids_of(&events));

        let public = Relay::start("");
        assert_eq!(store.once(&format!("--dir up --from {}", public.url)).code, 1);
        assert!(ids_at(&public.url).is_empty());
        assert!(serve(&store).is_err_and(|log| log.contains("is for members only")));
    }
}

#[test]
fn private_post_that_arrives_live_makes_the_copy_members_only() {
    let mut people = People::new();
    let upstream = Relay::start("[auth]\nprompted = true\nprivate_kinds = [4, 9, 1059]");
    let store = store_with_key(&mut people);
    let mirror = store.start(&format!("--from {} --auth-key-file key", upstream.url));
    for event in [people.note(ALICE), people.event(ALICE, 9, json!([]))] {
        people.log_in(ALICE, &upstream.url).publish(&event);
        store.await_events(&[event]);
    }
    drop(mirror);
    assert!(serve(&store).is_err_and(|log| log.contains("is for members only")));
}

#[test]
fn repeat_of_a_public_copy_requests_no_event_again() {
    let mut people = People::new();
    let upstream = upstream(without_group, &people.notes(BOB, 600));
    let store = store_with_key(&mut people);
    let flags = format!("--from {} --auth-key-file key", upstream.url);
    store.collect(&flags);
    let before = upstream.received_bytes();
    store.collect(&flags);
    assert!(upstream.received_bytes() - before < 100 * 64);
    assert!(serve(&store).is_ok());
}

#[test]
fn event_that_is_replaced_or_deleted_during_the_copy_leaves_it_public() {
    let mut people = People::new();
    let stays = people.note(BOB);
    let [profile, note] = [0, 1].map(|kind| group_post(&mut people, kind));
    let removals = [people.profile(BOB, "new"), people.event(BOB, 5, json!([["e", note["id"]]]))];
    let upstream =
        upstream(without_group, &[&[stays.clone(), profile, note], &removals[..]].concat());
    let store = store_with_key(&mut people);
    let ran = store.once(&format!("--from {} --auth-key-file key", upstream.url));
    assert!(ran.code == 0 && !ran.stderr.contains(MARKED), "{ran:?}");
    assert_eq!(store.ids(), ids_of(removals.iter().chain([&stays])));
}

#[test]
fn private_app_data_stays_private_in_a_copy_that_is_served_publicly() {
    let mut people = People::new();
    let upstream = Relay::start("[auth]\nprompted = true\nprivate_kinds = [4, 78, 1059, 30078]");
    let events = [people.note(ALICE), people.event(ALICE, 30_078, json!([["d", "settings"]]))];
    people.log_in(ALICE, &upstream.url).publish_all(&events);
    let store = store_with_key(&mut people);
    store.collect(&format!("--from {} --auth-key-file key --trust", upstream.url));
    assert_eq!(store.ids(), ids_of(&events));

    let public = Relay::start("");
    store.collect(&format!("--dir up --from {}", public.url));
    assert_eq!(ids_at(&public.url), ids_of(&events[..1]));
    assert_eq!(ids_at(&serve(&store).expect("it is public").url), ids_of(&events[..1]));
}

#[test]
fn second_mirror_of_the_same_process_uploads_no_private_post() {
    let mut people = People::new();
    let events = [people.note(BOB), group_post(&mut people, 9)];
    let (upstream, public) = (upstream(without_group, &events), Relay::start(""));
    let store = store_with_key(&mut people);
    store.write("a.toml", &format!("[[mirror]]\nurl = '{}'\ndir = 'up'", public.url));
    store.once(&format!("--config a.toml --from {} --auth-key-file key", upstream.url));
    assert_eq!(store.ids(), ids_of(&events[..1]));
    assert!(ids_at(&public.url).is_subset(&ids_of(&events[..1])));
}
