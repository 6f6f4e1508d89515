//! A collector keeps the named people's protected events (NIP-70), for their authors alone.

use serde_json::{Value, json};
use zeolite_testkit::{RelayProcess, WsClient, id_of, ids_of};

use super::harness::Collector;
use super::people::{ALICE, BOB, People};
use super::upstream::Upstream;
use crate::fake_relay::{Behaviour, FakeRelay};

fn serve(collector: &Collector, config: &str) -> RelayProcess {
    collector.write("a.toml", &format!("auth.prompted = true\n{config}"));
    let line = "--db db --config a.toml --listen 127.0.0.1:0";
    RelayProcess::start(&mut collector.0.command_of(env!("CARGO_BIN_EXE_zeolite-relay"), line))
}

/// Connects, and ignores the challenge.
fn anonymous(relay: &RelayProcess) -> WsClient {
    let mut client = relay.client();
    client.challenge();
    client
}

/// Checks that queries, counts and NIP-77 sets show the client `public` and no other event.
#[track_caller]
fn assert_sees_only(client: &mut WsClient, public: &Value, hidden: &Value) {
    for filter in [
        json!({}),
        json!({"kinds": [1]}),
        json!({"authors": [hidden["pubkey"]]}),
        json!({"ids": ids_of([public, hidden])}),
    ] {
        assert_eq!(ids_of(&client.query("q", &filter)), ids_of([public]), "{filter}");
        client.send(&json!(["COUNT", "c", filter]));
        assert_eq!(client.answer()[2]["count"], 1, "{filter}");
        // Reconcile against an empty set, so that the relay lists all of its ids.
        client.send(&json!(["NEG-OPEN", "n", filter, "6100000200"]));
        assert_eq!(client.answer()[2], format!("6100000201{}", id_of(public)), "{filter}");
        client.send(&json!(["NEG-CLOSE", "n"]));
    }
}

#[test]
fn only_the_named_peoples_protected_events_are_kept_and_they_are_verified() {
    let mut people = People::new();
    let protected = |people: &mut People, author| people.event(author, 1, json!([["-"]]));
    let (own, of_follow) = (protected(&mut people, ALICE), protected(&mut people, BOB));
    let mut forged = protected(&mut people, ALICE);
    forged["sig"] = own["sig"].clone();
    let home = FakeRelay::start(Behaviour::default());
    home.add_events(&[own.clone(), of_follow.clone(), forged.clone()]);
    home.add_events(&[people.contact_list(ALICE, &[BOB])]);
    let collector = Collector::new();
    let flags = people.alice_flags(&home.url);
    let ran = collector.run_args(&format!("--db db --once --verbose --follows {flags}"));
    assert_eq!(collector.has([&own, &of_follow, &forged]), [true, false, false], "{ran:?}");
    assert!(!ran.stderr.contains("--trust"), "{ran:?}");
}

#[test]
fn kept_protected_event_is_served_to_its_author_alone_even_from_a_backup() {
    let mut people = People::new();
    let home = Upstream::start();
    let (public, protected) = (people.note(ALICE), people.publish_protected(ALICE, &home.url));
    home.add_events([&public]);
    let collector = Collector::new();
    collector.collect(&people.alice_flags(&home.url));
    collector.relay("backup --db db copy");
    std::fs::remove_dir_all(collector.0.path("db")).expect("the store is there");
    collector.relay("restore --db db copy");
    collector.relay("repair --db db --in-place");

    let relay = serve(&collector, &format!("auth.privileged_pubkeys = ['{}']", people.key(BOB)));
    assert_sees_only(&mut anonymous(&relay), &public, &protected);
    assert_sees_only(&mut people.log_in(BOB, &relay.url), &public, &protected);
    let own = people.log_in(ALICE, &relay.url).query("q", &json!({}));
    assert_eq!(ids_of(&own), ids_of([&public, &protected]));
    drop(relay);

    let replica = Upstream::start();
    collector.collect(&format!("--from {} --dir up --private", replica.url));
    assert_eq!(replica.ids(), ids_of([&public]));
    assert!(!replica.seen().requests.contains(&id_of(&protected)));
}

#[test]
fn running_relay_does_not_deliver_a_collected_protected_event_live() {
    let mut people = People::new();
    let home = Upstream::start();
    home.add_events([&people.relay_list(ALICE, &[&home])]);
    let (alice, url) = (people.key(ALICE), &home.url);
    let table = format!("name = 'm'\nurl = '{url}'\npeople = ['{alice}']\nallow_private = true");
    let collector = Collector::new();
    let relay = serve(&collector, &format!("[[mirror]]\n{table}"));
    relay.await_metric("zeolite_mirror_live{mirror=\"m\"}", 1);
    let (mut stranger, mut author) = (anonymous(&relay), people.log_in(ALICE, &relay.url));
    for client in [&mut stranger, &mut author] {
        assert!(client.query("live", &json!({"kinds": [1]})).is_empty());
    }

    let protected = people.publish_protected(ALICE, url);
    assert_eq!(author.answer()[2], protected);
    let public = people.note(ALICE);
    home.add_events([&public]);
    assert_eq!(stranger.answer()[2], public);
    stranger.send(&json!(["COUNT", "c", {"kinds": [1]}]));
    assert_eq!(stranger.answer()[2]["count"], 1);
}

#[test]
fn kept_protected_event_becomes_public_when_its_author_publishes_it() {
    let mut people = People::new();
    let protected = [1, 10_000].map(|kind| people.event(ALICE, kind, json!([["-"]])));
    let home = FakeRelay::start(Behaviour::default());
    home.add_events(&protected);
    let collector = Collector::new();
    let flags = people.alice_flags(&home.url);
    collector.collect(&flags);
    let relay = serve(&collector, "");
    people.log_in(ALICE, &relay.url).publish_all(&protected);
    assert_eq!(ids_of(&anonymous(&relay).query("q", &json!({}))), ids_of(&protected));
    drop(relay);

    // Collecting them again does not hide them.
    collector.collect(&format!("{flags} --full --mode req"));
    assert_eq!(collector.relay("export --db db").json_lines().len(), 2);
    collector.relay("check --db db");
    let relay = serve(&collector, "");
    assert_eq!(ids_of(&anonymous(&relay).query("q", &json!({}))), ids_of(&protected));
}
