//! Concord: the members of a channel sign gift wraps with one key, and log in with it.

use serde_json::{Value, json};
use zeolite_testkit::{Factory, now};

use crate::support::{TIME, count, relay};

const SHARED: usize = 0;
const STRANGER: usize = 1;

/// Its `p` tag has a key that is made for this message.
fn message(factory: &mut Factory, channel: usize, one_time: usize) -> Value {
    let key = factory.pubkey(one_time);
    factory.draft(channel).kind(1059).at(TIME - one_time as u64).tag(&["p", &key]).build()
}

#[test]
fn members_read_a_channel_and_cannot_erase_it() {
    let (relay, mut factory) = (relay(|_| {}), Factory::new(1));
    let messages: Vec<_> = (10..15).map(|key| message(&mut factory, SHARED, key)).collect();
    let channel = json!({"kinds": [1059], "authors": [factory.pubkey(SHARED)]});
    let mut member = relay.client_as(&mut factory, &[SHARED]);
    member.publish_all(&messages[..3]);
    let all: Vec<_> = messages.iter().map(|event| json!(["e", event["id"]])).collect();
    member.publish(&factory.draft(SHARED).kind(5).at(now()).tags(all.into()).build());
    member.publish(&factory.draft(SHARED).kind(62).at(now()).tag(&["relay", "ALL_RELAYS"]).build());
    member.publish_all(&messages[3..]);
    assert_eq!(member.query("channel", &channel), messages);

    let own = json!([["e", messages[0]["id"]]]);
    member.publish(&factory.draft(10).kind(5).at(now()).tags(own).build());
    assert_eq!(count(&mut member, &channel), 4);
    let mut stranger = relay.client_as(&mut factory, &[STRANGER]);
    assert_eq!(stranger.query("channel", &channel), [] as [Value; 0]);
    assert_eq!(count(&mut stranger, &channel), 0);
}

#[test]
fn client_with_300_channels_is_not_refused_by_a_tight_rate_limit() {
    let relay = relay(|config| {
        config.clients.connection_events_per_s = Some(10);
        config.clients.connection_events_burst = 3;
    });
    let mut factory = Factory::new(1);
    let messages = [0, 150, 299].map(|channel| message(&mut factory, channel, 1_000 + channel));
    relay.client().publish_all(&messages);
    let channels: Vec<_> = (0..300).collect();
    let mut client = relay.client_as(&mut factory, &channels);
    let keys: Vec<_> = channels.iter().map(|channel| factory.pubkey(*channel)).collect();
    assert_eq!(client.query("all", &json!({"kinds": [1059], "authors": keys})), messages);
}
