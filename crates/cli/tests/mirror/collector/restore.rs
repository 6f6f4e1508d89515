//! Tests `--restore`, which uploads people's events back to their write relays.

mod dry_run;
mod in_relay;
mod outdated_events;
mod privacy;
mod verification;
mod withdrawn;

use serde_json::{Value, json};
use zeolite_testkit::{Ids, id_of, ids_of};

use crate::collector::harness::{Collector, upstream_report};
use crate::collector::people::{ALICE, BOB, People};
use crate::collector::upstream::Upstream;
use crate::support::Relay;

/// NIP-19's example of a secret key, and its public key.
const NSEC: &str = "nsec1vl029mgpspedva04g90vltkh6fvh240zqtv9k0t9af8935ke9laqsnlfe5";
const PUBKEY: &str = "7e7e9c42a91bfef19fa929e5fda1b72e0ebc1a4c1141673e2794234d86addf4e";

const AUTH_FLAGS: &str = "--auth-key-file key --auth-at people";

fn collector_with_key() -> Collector {
    let collector = Collector::new();
    collector.write("key", NSEC);
    collector
}

/// The configuration of a relay that only Alice and the mirror's key may read.
fn members_only(people: &mut People) -> String {
    let alice = people.key(ALICE);
    format!(
        "[auth]\nmembers_only = true\nprompted = true\n\
         [policy]\nauthors_only = true\nauthors = ['{alice}', '{PUBKEY}']\n"
    )
}

/// Starts a members-only relay, and publishes `events` to it as Alice.
fn private_relay(people: &mut People, events: &[Value]) -> Relay {
    let relay = Relay::start(&members_only(people));
    people.log_in(ALICE, &relay.url).publish_all(events);
    relay
}

fn import(collector: &Collector, events: &[Value]) {
    collector.0.write_lines("events.ndjson", events);
    collector.relay("import --protected --db db events.ndjson");
}

/// Asserts that the event's id appears in no message to the relay, including NIP-77 messages.
#[track_caller]
fn assert_id_not_leaked(upstream: &Upstream, event: &Value) {
    assert!(!upstream.seen().requests.contains(&id_of(event)), "{} saw {event}", upstream.url);
}

#[test]
fn restore_anyway_uploads_only_own_public_events_to_write_relays() {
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
    others.extend([4, 13, 14, 1059, 37_375].map(|kind| people.event(ALICE, kind, to_bob.clone())));
    let all = [&public[..], &others].concat();
    let collector = Collector::new();
    import(&collector, &all);
    assert_eq!(collector.ids(), ids_of(&all));
    let index = Upstream::with_events(&public[..1]);
    let flags = format!("{} --follows", people.alice_flags(&index.url));
    assert_eq!(collector.collect(&flags)["sent"], 0);
    let flags = format!("{flags} --restore --restore-anyway");
    let summary = collector.collect(&flags);
    for home in &homes {
        assert_eq!(home.seen().published, ids_of(&public));
        assert_eq!(home.ids(), ids_of(&public));
        assert_eq!(upstream_report(&summary, &home.url)["sent"], 3, "{summary}");
    }
    for other in [&inbox, &index] {
        assert_eq!(other.seen().published, Ids::new());
    }
    assert_eq!(collector.collect(&flags)["sent"], 0);
}

/// The result must not depend on which relay is synced first.
#[test]
fn one_run_gives_each_write_relay_what_only_the_other_had() {
    let mut people = People::new();
    let mut events = people.notes(ALICE, 20);
    let homes = [Upstream::with_events(&events[..10]), Upstream::with_events(&events[10..])];
    events.push(people.relay_list(ALICE, &homes));
    let index = Upstream::with_events(&events[20..]);
    let line = format!("--db db --once --restore {}", people.alice_flags(&index.url));
    let ran = Collector::new().run_args(&line);
    for home in &homes {
        assert_eq!(home.ids(), ids_of(&events), "{}", ran.stderr);
    }
    assert!(ran.code == 0 && ran.stderr.contains(", 22 uploaded, "), "{}", ran.stderr);
}
