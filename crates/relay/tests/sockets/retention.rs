//! Retention in a running relay.

use std::path::Path;

use serde_json::{Value, json};
use zeolite_policy::RetentionRule;
use zeolite_proto::{EventParser, Timestamp, Verified};
use zeolite_relay::config::Config;
use zeolite_store::{Options, Store, event_bytes, open};
use zeolite_testkit::{Factory, WsClient, eventually, now, temp_dir};

use crate::reconcile::reconcile;
use crate::support::{TestRelay, assert_rejected, count, pubkey, relay, relay_in};

const DAY: u64 = 86_400;

/// Removes reactions (kind 7) after a day, except for author 0's.
fn set_age_limit(config: &mut Config) {
    let kept = RetentionRule { authors: [pubkey(0)].into(), ..RetentionRule::default() };
    let reactions = RetentionRule {
        kinds: ["7".parse().unwrap()].into_iter().collect(),
        age_s_max: Some(DAY),
        ..RetentionRule::default()
    };
    config.retention = vec![kept, reactions];
    config.store.retention_s = 1;
}

/// Fills a store with `count` reactions each of two authors, half of them two days old, and a few
/// notes.
fn populate_store(dir: &Path, count: u64) -> Vec<Value> {
    let relay = relay_in(dir, |_| {});
    let (mut client, mut factory) = (relay.client(), Factory::new(1));
    let mut events = Vec::new();
    for at in 0..count {
        let time = now() - at % 2 * 2 * DAY - 60 - at;
        for author in [0, 1] {
            events.push(factory.draft(author).kind(7).at(time).build());
        }
    }
    let long_ago = now() - 10 * DAY;
    events.extend((0..10).map(|at| factory.note(1, long_ago - at, "old")));
    client.publish_all(&events);
    relay.stop();
    events
}

fn removed_count(relay: &TestRelay, rule: &str) -> u64 {
    relay.metric(&format!("zeolite_retention_removed_total{{rule=\"{rule}\"}}"))
}

/// `REQ`, `COUNT` and NIP-77 agree on the removals, removed events cannot be published again, and a
/// restart during the retention pass is harmless.
#[test]
fn events_past_the_age_limit_are_removed_and_rejected() {
    let dir = temp_dir();
    let events = populate_store(dir.path(), 1_500);
    // Stop as soon as removal starts, which may interrupt the retention pass.
    let relay = relay_in(dir.path(), set_age_limit);
    eventually("retention begins", || removed_count(&relay, "2") > 0);
    relay.stop();
    let relay = relay_in(dir.path(), set_age_limit);
    let mut client = relay.client();
    eventually("750 are removed", || count(&mut client, &json!({"kinds": [7]})) == 2_250);
    let of = |author: usize| json!({"kinds": [7], "authors": [pubkey(author).to_string()]});
    assert_eq!([0, 1].map(|author| count(&mut client, &of(author))), [1_500, 750]);
    assert_eq!(client.query("all", &json!({"kinds": [1]})).len(), 10, "no rule is about notes");
    assert_eq!(reconcile(&mut client, &json!({}), [], 0).1.len(), 2_260);
    assert_eq!(removed_count(&relay, "1") + removed_count(&relay, "size"), 0);
    // Resend an old event, a recent one, and an old one that is exempt from retention.
    let old = |event: &Value| event["created_at"].as_u64().unwrap() < now() - DAY;
    let is_of = |event: &Value, author: usize| event["pubkey"] == pubkey(author).to_string();
    let pick = |author, is_old| {
        events.iter().find(|event| is_of(event, author) && old(event) == is_old).unwrap()
    };
    for (event, accepted, text) in [
        (pick(1, true), false, "blocked: older than this relay keeps"),
        (pick(1, false), true, "duplicate: already have this event"),
        (pick(0, true), true, "duplicate: already have this event"),
    ] {
        client.send(&json!(["EVENT", event]));
        client.expect(json!(["OK", event["id"], accepted, text]));
    }
    relay.stop();
    let store = Store::open_read_only(&dir.path().join("store")).unwrap();
    let report = store.check(&mut |_| {}).unwrap();
    assert!(report.is_clean() && report.events == 2_260, "{report:?}");
}

/// Events older than the eviction watermark are then rejected, even after a restart.
#[test]
fn oldest_events_are_evicted_above_the_size_limit() {
    let dir = temp_dir();
    let relay = relay_in(dir.path(), set_size_limit);
    let (mut client, mut factory) = (relay.client(), Factory::new(1));
    let start = now() - 100_000;
    let mut send = |client: &mut WsClient, from: u64| {
        let notes: Vec<_> = (from..from + 1_000)
            .map(|at| factory.draft(0).at(start + at).padded_to(1_000).build())
            .collect();
        client.publish_all(&notes);
        notes
    };
    let first = send(&mut client, 0);
    let second = send(&mut client, 1_000);
    // The metric is updated shortly after the events are removed.
    eventually("it fits", || {
        relay.metric("zeolite_stored_bytes") <= 1 << 20
            && removed_count(&relay, "size") == 2_000 - count(&mut client, &json!({}))
    });
    let bytes = relay.metric("zeolite_stored_bytes");
    assert!(bytes > (1 << 20) - (1 << 16) - 3_000, "not more than needed: {bytes}");
    let newest = second.last().unwrap();
    let check = |client: &mut WsClient| {
        assert_rejected(client, &first[0], "blocked: older than this relay keeps");
        assert_eq!(client.query("new", &json!({"ids": [newest["id"]]})).len(), 1);
    };
    check(&mut client);
    relay.stop();
    let relay = relay_in(dir.path(), set_size_limit);
    check(&mut relay.client());
    relay.stop();
    // With four times the size limit, old events are accepted again.
    let relay = relay_in(dir.path(), |config| {
        config.store.events_bytes_max = Some(4 << 20);
    });
    relay.client().publish(&first[0]);
}

/// Limits the store to 1 MiB, and runs retention every second. The write budget doesn't apply.
fn set_size_limit(config: &mut Config) {
    config.clients.exempt = vec!["127.0.0.1".parse().unwrap()];
    config.store.events_bytes_max = Some(1 << 20);
    config.store.retention_s = 1;
}

/// Publishes 1 kB notes dated `at`, and waits for eviction to bring the store under its limit.
fn flood(relay: &TestRelay, client: &mut WsClient, notes: std::ops::Range<u64>, at: u64) {
    let (before, mut factory) = (removed_count(relay, "size"), Factory::new(1));
    let mut note = |number: u64| {
        factory.draft(0).at(at).tag(&["n", &number.to_string()]).padded_to(1_000).build()
    };
    let notes: Vec<_> = notes.map(&mut note).collect();
    client.publish_all(&notes);
    eventually("it fits", || {
        removed_count(relay, "size") > before && relay.metric("zeolite_stored_bytes") <= 1 << 20
    });
}

/// Future-dated events must neither outlast other events nor cause current events to be rejected.
#[test]
fn future_dated_events_are_evicted_in_arrival_order() {
    let dir = temp_dir();
    let relay = relay_in(dir.path(), set_size_limit);
    let (mut client, mut factory) = (relay.client(), Factory::new(1));
    let first = factory.note(2, now() + 700, "dated ahead");
    client.publish(&first);
    flood(&relay, &mut client, 0..1_500, now() + 700);
    let note = factory.note(1, now(), "of this moment");
    client.publish(&note);
    flood(&relay, &mut client, 1_500..1_700, now() + 700);
    assert_eq!(count(&mut client, &json!({"ids": [first["id"]]})), 0, "it came first");
    assert_eq!(count(&mut client, &json!({"ids": [note["id"]]})), 1, "it came later");
    relay.stop();
    let relay = relay_in(dir.path(), set_size_limit);
    relay.client().publish(&factory.note(1, now(), "after a restart"));
    let recipient = factory.pubkey(2);
    let wrap = factory.draft(1).kind(1059).at(now() - 2 * DAY).tag(&["p", &recipient]);
    relay.client().publish(&wrap.build());
}

#[test]
fn exempt_events_do_not_count_towards_the_size_limit() {
    let relay = relay(set_size_limit);
    let (mut client, mut factory) = (relay.client(), Factory::new(1));
    (0..50).for_each(|at| client.publish(&factory.note(0, now() - at * 3600, "stays")));
    for kind in 10_000..10_020 {
        client.publish(&factory.draft(1).kind(kind).at(now()).padded_to(100_000).build());
    }
    eventually("they are counted", || relay.metric("zeolite_exempt_bytes") >= 2_000_000);
    assert_eq!(count(&mut client, &json!({"kinds": [1]})), 50);
    assert_eq!(removed_count(&relay, "size"), 0);
}

/// The system clock may be wrong, so for the first hour expiry follows the newest event's time.
#[test]
fn expiry_is_deferred_if_the_startup_clock_is_far_past_the_newest_event() {
    let dir = temp_dir();
    let newest = now() - 30 * DAY;
    let expiring = |hours: u64| {
        let at = (newest + hours * 3600).to_string();
        let note = Factory::new(1).draft(0).at(newest).tag(&["expiration", &at]).build();
        Verified::trusted(EventParser::new().parse(&note.to_string()).unwrap())
    };
    let (gone, kept) = (expiring(12), expiring(240));
    let (id, bytes) = (kept.view().id(), event_bytes(kept.view()));
    let path = dir.path().join("store");
    let (store, mut admitter, mut committer) = open(&path, Options::default()).unwrap();
    let admitted = admitter.admit(vec![gone, kept], Timestamp(newest)).unwrap();
    committer.commit(vec![admitted.pending]).unwrap();
    drop((store, admitter, committer));
    let relay = relay_in(dir.path(), |_| {});
    eventually("one expires", || relay.metric("zeolite_stored_bytes") <= bytes);
    assert_eq!(count(&mut relay.client(), &json!({})), 0, "readers go by the system clock");
    relay.stop();
    assert!(Store::open_read_only(&path).unwrap().contains(&id).unwrap());
}

#[test]
fn everything_is_kept_by_default() {
    let relay = relay(|_| {});
    let mut client = relay.client();
    let note = Factory::new(1).note(0, 1, "from the first day");
    client.publish(&note);
    assert_eq!(client.query("q", &json!({})), [note]);
}

/// Notes of 100 kB, a second apart. Ten fit into 1 MiB.
fn large_notes(from: u64, count: u64) -> Vec<Value> {
    let mut factory = Factory::new(1);
    (from..from + count).map(|at| factory.draft(0).at(at).padded_to(100_000).build()).collect()
}

fn await_size(relay: &TestRelay, bytes_max: u64) {
    eventually("it fits", || relay.metric("zeolite_stored_bytes") <= bytes_max);
}

#[test]
fn eviction_starts_immediately_when_far_above_the_size_limit() {
    let relay = relay(|config| {
        set_size_limit(config);
        config.store.retention_s = DAY;
    });
    for from in [now() - 2 * DAY, now() - DAY] {
        relay.client().publish_all(&large_notes(from, 20));
        await_size(&relay, (1 << 20) + (1 << 16));
    }
    eventually("it is counted", || relay.metric("zeolite_evicted_bytes_total") >= 3_000_000);
    assert_eq!(relay.metric("zeolite_events_bytes_max"), 1 << 20);
}

/// For the first hour, the removal clock follows the old store's newest event, not the system time.
#[test]
fn oldest_events_are_evicted_first_after_a_long_downtime() {
    let dir = temp_dir();
    let relay = relay_in(dir.path(), set_size_limit);
    relay.client().publish_all(&large_notes(now() - 100 * DAY, 8));
    relay.stop();
    let relay = relay_in(dir.path(), set_size_limit);
    relay.client().publish_all(&large_notes(now() - 10, 8));
    await_size(&relay, 1 << 20);
    assert_eq!(count(&mut relay.client(), &json!({"since": now() - DAY})), 8);
}

#[test]
fn removing_the_size_limit_clears_the_eviction_watermark() {
    let dir = temp_dir();
    let notes = large_notes(now() - DAY, 11);
    let relay = relay_in(dir.path(), set_size_limit);
    relay.client().publish_all(&notes);
    await_size(&relay, 1 << 20);
    relay.stop();
    relay_in(dir.path(), |_| {}).stop();
    relay_in(dir.path(), set_size_limit).client().publish(&notes[0]);
}
