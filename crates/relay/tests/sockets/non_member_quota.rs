//! Non-members' events on an allowlist relay share one storage quota. A size limit evicts them first.

use serde_json::{Value, json};
use zeolite_relay::config::Config;
use zeolite_testkit::{
    Factory, WsClient, eventually, id_of, now, skips_without_loopback_range, temp_dir,
};

use crate::members_only::{self, BOB, client_as};
use crate::support::{TIME, TestRelay, assert_rejected, count, pubkey, relay, relay_in};

const NON_MEMBER: usize = 30;
/// The first author index used for one-time keys, which sign one event each.
const ONE_TIME_KEYS: usize = 1_000;

const QUOTA: usize = 1 << 20;
const QUOTA_FULL: &str = "rate-limited: this relay has no room for more events from non-members";

fn configure_private(config: &mut Config) {
    members_only::configure(config);
    config.policy.stranger_events_bytes_max = Some(QUOTA);
}

/// Lets anyone read, and lets non-members publish events that mention a member.
fn accept_mentions(config: &mut Config) {
    configure_private(config);
    config.auth.members_only = false;
    config.policy.accept_mentions = true;
}

/// Gift wraps to Bob, of 60 kB each in the store.
fn gift_wraps(numbers: std::ops::Range<usize>) -> Vec<Value> {
    let mut factory = Factory::new(1);
    let content = "QUJD".repeat(20_000);
    let wrap = |number: usize| {
        let draft = factory.draft(ONE_TIME_KEYS + number).kind(1059).at(now() - 60);
        draft.tags(json!([["p", pubkey(BOB)]])).content(&content).build()
    };
    numbers.map(wrap).collect()
}

fn mention(number: u64, created_at: u64) -> Value {
    let mut factory = Factory::new(1);
    let draft = factory.draft(NON_MEMBER).at(created_at).tags(json!([["p", pubkey(BOB)]]));
    draft.content(&number.to_string()).padded_to(8_000).build()
}

fn notes_of_bob(count: u64, bytes: usize) -> Vec<Value> {
    let mut factory = Factory::new(1);
    (0..count).map(|at| factory.draft(BOB).at(TIME + at).padded_to(bytes).build()).collect()
}

fn stored_bytes(relay: &TestRelay) -> usize {
    relay.core().store().stored_bytes().unwrap() as usize
}

fn is_stored(client: &mut WsClient, event: &Value) -> bool {
    count(client, &json!({"ids": [id_of(event)]})) == 1
}

/// Returns the events that were accepted. The others must be rate-limited.
fn accepted_of(client: &mut WsClient, events: Vec<Value>) -> Vec<Value> {
    let is_accepted = |event: &Value| {
        let (is_accepted, text) = client.try_publish(event).unwrap();
        assert!(is_accepted || text.starts_with("rate-limited:"), "{text}");
        is_accepted
    };
    events.into_iter().filter(is_accepted).collect()
}

#[test]
fn gift_wrap_flood_displaces_at_most_a_tenth_of_a_full_store() {
    let bytes_max = 2 << 20;
    let relay = relay(|config| {
        configure_private(config);
        config.store.events_bytes_max = Some(bytes_max);
        config.store.retention_s = 1;
    });
    let mut bob = client_as(&relay, &[BOB]);
    let own_wrap = gift_wraps(500..501).remove(0);
    bob.publish(&own_wrap);
    let mut notes = 0;
    for note in notes_of_bob(100, 20_000) {
        if stored_bytes(&relay) < bytes_max - 50_000 {
            bob.publish(&note);
            notes += 1;
        }
    }
    assert!(stored_bytes(&relay) > bytes_max - bytes_max / 16);

    accepted_of(&mut client_as(&relay, &[NON_MEMBER]), gift_wraps(0..60));
    eventually("the store fits", || stored_bytes(&relay) <= bytes_max);
    // A tenth of the limit holds ten notes, or three wraps.
    assert!(count(&mut bob, &json!({"kinds": [1]})) >= notes - 10);
    assert!(is_stored(&mut bob, &own_wrap));
    assert_eq!(count(&mut bob, &json!({"kinds": [1059]})), 1 + 3);
}

#[test]
fn non_member_events_are_evicted_before_older_member_events() {
    let relay = relay(|config| {
        configure_private(config);
        config.store.events_bytes_max = Some(2 << 20);
        config.store.retention_s = 1;
    });
    client_as(&relay, &[NON_MEMBER]).publish_all(&gift_wraps(0..9));
    let mut bob = client_as(&relay, &[BOB]);
    bob.publish_all(&notes_of_bob(85, 20_000));
    eventually("the store fits", || stored_bytes(&relay) <= 2 << 20);
    assert_eq!(count(&mut bob, &json!({"kinds": [1]})), 85);
    assert!((1..9).contains(&count(&mut bob, &json!({"kinds": [1059]}))));
}

#[test]
fn wraps_mentions_and_open_kinds_share_one_quota_without_a_size_limit() {
    let relay = relay(accept_mentions);
    let mut factory = Factory::new(1);
    let mut relay_list =
        |number| factory.draft(ONE_TIME_KEYS + number).kind(10_002).padded_to(8_000).build();
    let relay_lists: Vec<_> = (0..200).map(&mut relay_list).collect();
    let mentions: Vec<_> = (0..200).map(|number| mention(number, TIME + number)).collect();
    let mut client = relay.client();
    let all = [gift_wraps(0..3), relay_lists[..20].to_vec(), mentions, relay_lists[20..].to_vec()];
    let accepted = accepted_of(&mut client, all.concat());
    assert!((QUOTA / 2..QUOTA * 6 / 10).contains(&stored_bytes(&relay)));
    assert!(accepted[3..].iter().all(|event| is_stored(&mut client, event)));
    eventually("the metric tells", || {
        relay.metric("zeolite_stranger_bytes") == stored_bytes(&relay) as u64
    });
}

#[test]
fn flood_from_one_ip_evicts_nothing_and_leaves_space_for_others() {
    if skips_without_loopback_range() {
        return;
    }
    let relay = relay(accept_mentions);
    let mut friend = relay.client_at("127.0.0.2").unwrap();
    let messages: Vec<_> = (0..4).map(|number| mention(number, TIME)).collect();
    friend.publish_all(&messages[..2]);
    let spam = accepted_of(&mut relay.client_at("127.0.0.3").unwrap(), gift_wraps(0..50));
    assert!(spam.len() < 10);
    friend.publish_all(&messages[2..]);
    assert!(messages.iter().all(|message| is_stored(&mut friend, message)));
}

#[test]
fn flood_from_many_ips_never_exceeds_the_quota() {
    if skips_without_loopback_range() {
        return;
    }
    let relay = relay(accept_mentions);
    for (host, wrap) in (2..).zip(gift_wraps(0..30)) {
        accepted_of(&mut relay.client_at(&format!("127.0.0.{host}")).unwrap(), vec![wrap]);
    }
    assert!((QUOTA * 9 / 10..=QUOTA).contains(&stored_bytes(&relay)));
}

#[test]
fn mirror_obeys_the_quota() {
    let upstream = relay(|_| {});
    let mentions: Vec<_> = (0..200).map(|number| mention(number, TIME + number)).collect();
    upstream.client().publish_all(&mentions);
    let relay = relay(|config| {
        accept_mentions(config);
        let url = zeolite_mirror::RelayAddress::parse(&upstream.url).unwrap();
        config.mirror = vec![zeolite_mirror::Settings { url, audit_s: 1, ..Default::default() }];
    });
    eventually("its share is copied", || stored_bytes(&relay) > QUOTA / 2);
    // Any NIP-77 job from now on comes from one of the mirror's periodic resyncs.
    let comparisons = || upstream.metric("zeolite_jobs_total{kind=\"reconcile\"}");
    let before = comparisons();
    eventually("the mirror compares again", || comparisons() >= before + 3);
    assert!(stored_bytes(&relay) < QUOTA * 6 / 10);
    assert_eq!(relay.core().store().last_seq().0, count(&mut relay.client(), &json!({})));
}

#[test]
fn quota_survives_restarts_and_exempts_events_that_predate_it() {
    let dir = temp_dir();
    let open = relay_in(dir.path(), |_| {});
    let earlier = gift_wraps(100..130);
    open.client().publish_all(&earlier);
    let earlier_bytes = stored_bytes(&open);
    open.stop();

    for first in [0, 12, 24] {
        let relay = relay_in(dir.path(), configure_private);
        let mut non_member = client_as(&relay, &[NON_MEMBER]);
        // Resending a stored event must not charge it to the non-member quota.
        accepted_of(&mut non_member, earlier[..10].to_vec());
        let accepted = accepted_of(&mut non_member, gift_wraps(first..first + 12));
        assert_eq!(accepted.is_empty(), first > 0);
        assert!(stored_bytes(&relay) <= earlier_bytes + QUOTA);
        let mut bob = client_as(&relay, &[BOB]);
        assert!(earlier.iter().all(|wrap| is_stored(&mut bob, wrap)));
        relay.stop();
    }
}

#[test]
fn events_stop_counting_towards_the_quota_when_their_author_joins() {
    let relay = relay(accept_mentions);
    accepted_of(&mut relay.client(), (0..100).map(|number| mention(number, TIME)).collect());
    let wrap = gift_wraps(0..1).remove(0);
    assert_rejected(&mut relay.client(), &wrap, QUOTA_FULL);
    crate::admin::command(&relay, "allowpubkey", json!([pubkey(NON_MEMBER)]));
    relay.client().publish(&mention(100, TIME));
    eventually("the quota is free", || relay.client().try_publish(&wrap).unwrap().0);
}

#[test]
fn requests_to_vanish_by_fresh_keys_are_bounded_and_a_former_member_can_still_vanish() {
    let relay = relay(accept_mentions);
    let mut factory = Factory::new(1);
    crate::admin::command(&relay, "allowpubkey", json!([pubkey(NON_MEMBER)]));
    let note = factory.note(NON_MEMBER, TIME, "of a member");
    let mut client = relay.client();
    client.publish(&note);
    crate::admin::command(&relay, "unallowpubkey", json!([pubkey(NON_MEMBER)]));

    let mut request = |author: usize| {
        let draft = factory.draft(author).kind(62).at(TIME + 1).tag(&["relay", "ALL_RELAYS"]);
        draft.padded_to(4_000).build()
    };
    let refusal = (0..200).find_map(|number| {
        let (is_accepted, text) = client.try_publish(&request(ONE_TIME_KEYS + number)).unwrap();
        (!is_accepted).then_some(text)
    });
    assert_eq!(refusal.unwrap(), QUOTA_FULL);
    assert!(stored_bytes(&relay) <= QUOTA / 2 + 10_000);
    client.publish(&request(NON_MEMBER));
    assert!(!is_stored(&mut client, &note));
    if !skips_without_loopback_range() {
        relay.client_at("127.0.0.2").unwrap().publish(&mention(0, TIME + 2));
    }
}

#[test]
fn replaced_lists_of_a_non_member_do_not_fill_the_archive() {
    let relay = relay(|config| {
        accept_mentions(config);
        config.store.archive = true;
    });
    let mut factory = Factory::new(1);
    let mut versions = |author, count| -> Vec<_> {
        let version =
            |at| factory.draft(author).kind(10_002).at(TIME + at).padded_to(8_000).build();
        (0..count).map(version).collect()
    };
    relay.client().publish_all(&versions(BOB, 3));
    accepted_of(&mut relay.client(), versions(NON_MEMBER, 400));
    let archived = || relay.metric("zeolite_archived_events") as usize;
    eventually("the archive is bounded", || (2..2 + QUOTA / 2 / 8_000).contains(&archived()));
}

#[test]
fn zero_quota_rejects_non_members_but_accepts_gift_wraps_sent_by_members() {
    let relay = relay(|config| {
        configure_private(config);
        config.policy.stranger_events_bytes_max = Some(0);
    });
    let mut factory = Factory::new(1);
    let wrap = gift_wraps(0..1).remove(0);
    let to_bob = json!([["p", pubkey(BOB)]]);
    let mut non_member = client_as(&relay, &[NON_MEMBER]);
    for event in [
        wrap.clone(),
        factory.draft(ONE_TIME_KEYS).kind(21_059).at(now()).tags(to_bob).build(),
        factory.draft(NON_MEMBER).kind(10_002).build(),
    ] {
        assert_rejected(&mut non_member, &event, "restricted: only members may write here");
    }
    let vanish = factory.draft(NON_MEMBER).kind(62).tag(&["relay", "ALL_RELAYS"]).build();
    assert!(!non_member.try_publish(&vanish).unwrap().0);
    assert_eq!(stored_bytes(&relay), 0);
    client_as(&relay, &[BOB]).publish(&wrap);
}

#[test]
fn ephemeral_flood_does_not_evict_a_members_buffered_event() {
    let relay = relay(|config| {
        configure_private(config);
        config.live.ephemeral_keep_s = 600;
        config.live.ephemeral_bytes_max = 1 << 20;
    });
    let mut factory = Factory::new(1);
    let mut bob = client_as(&relay, &[BOB]);
    let typing = factory.draft(BOB).kind(20_001).at(now()).build();
    bob.publish(&typing);
    let content = "QUJD".repeat(20_000);
    let mut non_member = client_as(&relay, &[NON_MEMBER]);
    for number in 0..30 {
        let draft = factory.draft(ONE_TIME_KEYS + number).kind(21_059).at(now());
        non_member.publish(&draft.tags(json!([["p", pubkey(BOB)]])).content(&content).build());
    }
    assert_eq!(bob.query("kept", &json!({"kinds": [20_001]})), [typing]);
}
