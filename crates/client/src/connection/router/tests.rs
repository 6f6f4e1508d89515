use zeolite_proto::EventParser;

use super::*;

const NOW: Timestamp = Timestamp(1);
const NO_MESSAGES: [&str; 0] = [];

fn limits(subscriptions_max: u64) -> RelayLimits {
    RelayLimits { subscriptions_max: Some(subscriptions_max), ..RelayLimits::default() }
}

/// A connected router whose channels, numbered from 0, have empty receive queues.
fn router(channels: u64, subscriptions_max: u64) -> Router {
    let mut router = Router::default();
    for id in 0..channels {
        assert_eq!(router.join(Sharing::Shared, NOW), Some(id));
    }
    router.connect(NOW, limits(subscriptions_max));
    for id in 0..channels {
        assert_eq!(received(&mut router, id), ["connected"]);
    }
    router
}

fn relay_sends(router: &mut Router, text: &str) {
    let message = FromRelay::parse(text, &mut EventParser::new()).unwrap();
    router.receive(vec![Incoming::Received(message)]);
}

fn received(router: &mut Router, id: ChannelId) -> Vec<String> {
    let show = |input| match input {
        Incoming::Connected { .. } => "connected".to_owned(),
        Incoming::Disconnected { .. } => "disconnected".to_owned(),
        Incoming::Received(FromRelay::Eose { sub, .. }) => format!("eose {sub}"),
        Incoming::Received(FromRelay::NegMsg { sub, .. }) => format!("neg {sub}"),
        Incoming::Received(FromRelay::Closed { sub, .. }) => format!("closed {sub}"),
        Incoming::Received(FromRelay::Notice { .. }) => "notice".to_owned(),
        Incoming::Received(FromRelay::Auth { challenge }) => format!("auth {challenge}"),
        Incoming::Received(FromRelay::Ok { id, accepted, .. }) => {
            format!("ok {} {accepted}", id.0[0])
        }
        Incoming::AuthHint(sub) => format!("auth hint {sub}"),
        other => format!("{other:?}"),
    };
    router.take_received(id).batch.into_iter().map(show).collect()
}

fn req(sub: &str) -> String {
    format!(r#"["REQ","{sub}",{{}}]"#)
}

fn close(sub: &str) -> String {
    format!(r#"["CLOSE","{sub}"]"#)
}

fn neg_open(sub: &str) -> String {
    format!(r#"["NEG-OPEN","{sub}",{{}},"61"]"#)
}

fn event(number: u8) -> String {
    format!(r#"["EVENT",{{"content":"\"id\":\"","id":"{}"}}]"#, EventId([number; 32]))
}

fn auth(number: u8, challenge: &str) -> String {
    let id = EventId([number; 32]);
    format!(r#"["AUTH",{{"id":"{id}","tags":[["relay","r"],["challenge","{challenge}"]]}}]"#)
}

fn ok(number: u8, accepted: bool) -> String {
    format!(r#"["OK","{}",{accepted},""]"#, EventId([number; 32]))
}

#[test]
fn channels_can_use_the_same_subscription_id() {
    let mut router = router(2, 20);
    router.send(0, req("f1"));
    router.send(1, req("f1"));
    assert_eq!(router.take_writes(), [req("f1"), req("1:f1")]);
    relay_sends(&mut router, r#"["EOSE","1:f1"]"#);
    relay_sends(&mut router, r#"["CLOSED","f1","blocked: no"]"#);
    assert_eq!(received(&mut router, 0), ["closed f1"]);
    assert_eq!(received(&mut router, 1), ["eose f1"]);
}

#[test]
fn ok_is_routed_to_channels_that_sent_the_event() {
    let mut router = router(3, 20);
    router.send(0, event(7));
    router.send(1, event(8));
    router.send(2, event(7));
    relay_sends(&mut router, &ok(7, true));
    relay_sends(&mut router, &ok(7, true));
    assert_eq!(received(&mut router, 0), ["ok 7 true"]);
    assert_eq!(received(&mut router, 1), NO_MESSAGES);
    assert_eq!(received(&mut router, 2), ["ok 7 true"]);
}

#[test]
fn notice_is_routed_to_channels_awaiting_a_response() {
    let mut router = router(3, 20);
    router.send(0, req("t1"));
    relay_sends(&mut router, r#"["EOSE","t1"]"#);
    router.send(1, req("f1"));
    router.send(2, event(1));
    relay_sends(&mut router, r#"["NOTICE","slow down"]"#);
    assert_eq!(received(&mut router, 0), ["eose t1"]);
    assert_eq!(received(&mut router, 1), ["notice"]);
    assert_eq!(received(&mut router, 2), ["notice"]);
}

#[test]
fn nip77_unsupported_notice_is_routed_to_oldest_neg_open() {
    let mut router = router(3, 20);
    router.send(2, neg_open("n1"));
    router.send(1, neg_open("n1"));
    router.send(0, req("p1"));
    for denied in [2, 1] {
        relay_sends(&mut router, r#"["NOTICE","unknown message type NEG-OPEN"]"#);
        let told: Vec<_> = (0..3).filter(|id| !received(&mut router, *id).is_empty()).collect();
        assert_eq!(told, [denied]);
        router.send(denied, req("p2"));
    }
}

#[test]
fn one_auth_event_covers_current_and_later_channels() {
    for accepted in [true, false] {
        let mut router = router(2, 20);
        relay_sends(&mut router, r#"["AUTH","c"]"#);
        router.send(1, auth(1, "c"));
        router.send(0, auth(2, "c"));
        relay_sends(&mut router, &ok(1, accepted));
        assert_eq!(received(&mut router, 0), ["auth c", &format!("ok 2 {accepted}")]);
        assert_eq!(received(&mut router, 1), ["auth c", &format!("ok 1 {accepted}")]);

        let late = router.join(Sharing::Shared, NOW).unwrap();
        assert_eq!(received(&mut router, late), ["connected", "auth c"]);
        router.send(late, auth(3, "c"));
        assert_eq!(received(&mut router, late), [format!("ok 3 {accepted}")]);
        assert_eq!(router.take_writes(), [auth(1, "c")]);
        assert_eq!(router.needs_new_socket(late), !accepted);
    }
}

#[test]
fn repeated_auth_challenge_is_delivered_once() {
    let mut router = router(2, 20);
    for _ in 0..10 {
        relay_sends(&mut router, r#"["AUTH","c"]"#);
    }
    assert_eq!(received(&mut router, 1), ["auth c"]);
}

#[test]
fn auth_for_stale_challenge_is_not_sent() {
    let mut router = router(2, 20);
    relay_sends(&mut router, r#"["AUTH","old"]"#);
    relay_sends(&mut router, r#"["AUTH","new"]"#);
    router.send(0, auth(1, "old"));
    router.send(1, auth(2, "new"));
    assert_eq!(router.take_writes(), [auth(2, "new")]);
}

#[test]
fn leaving_closes_subscriptions_and_drops_late_responses() {
    let mut router = router(2, 20);
    router.send(1, req("t1"));
    router.send(1, neg_open("n2"));
    router.take_writes();
    router.leave(1);
    assert_eq!(router.take_writes(), [&close("1:t1"), r#"["NEG-CLOSE","1:n2"]"#]);
    let again = router.join(Sharing::Shared, NOW).unwrap();
    relay_sends(&mut router, r#"["EOSE","1:t1"]"#);
    assert_eq!(received(&mut router, again), ["connected"]);
    assert_eq!(received(&mut router, 0), NO_MESSAGES);
}

#[test]
fn requests_over_subscription_limit_are_queued_and_sent_round_robin() {
    let mut router = router(2, 5);
    for number in 1..=8 {
        router.send(0, req(&format!("f{number}")));
    }
    router.send(1, req("f1"));
    assert_eq!(router.take_writes().len(), 5);
    router.send(0, close("f6"));
    assert_eq!(router.take_writes(), NO_MESSAGES);
    router.send(0, close("f1"));
    assert_eq!(router.take_writes(), [close("f1"), req("1:f1")]);
    relay_sends(&mut router, r#"["CLOSED","f2","blocked: no"]"#);
    assert_eq!(router.take_writes(), [req("f7")]);
}

#[test]
fn default_subscription_limit_allows_nine_channels() {
    let mut router = Router::default();
    let ids: Vec<_> = (0..11).map(|_| router.join(Sharing::Shared, NOW).unwrap()).collect();
    router.connect(NOW, RelayLimits::default());
    for id in ids {
        let ReceivedBatch { batch, detached } = router.take_received(id);
        let expected = if id < 9 { (1, None) } else { (0, Some(DetachReason::SocketFull)) };
        assert_eq!((batch.len(), detached), expected);
    }
    assert_eq!(router.join(Sharing::Shared, NOW), None);
    router.leave(3);
    assert_eq!(router.join(Sharing::Exclusive, NOW), None);
    assert!(router.join(Sharing::Shared, NOW).is_some());
}

#[test]
fn channel_with_too_many_live_subscriptions_is_detached() {
    let mut router = router(2, 6);
    for sub in ["t1", "t2", "t3"] {
        router.send(1, req(sub));
    }
    assert_eq!(router.take_writes(), [req("1:t1"), req("1:t2"), close("1:t1"), close("1:t2")]);
    assert_eq!(router.take_received(1).detached, Some(DetachReason::NeedsOwnSocket));
    // The router does not limit a sole channel.
    for number in 0..10 {
        router.send(0, req(&format!("t{number}")));
    }
    assert_eq!(router.take_writes().len(), 10);
}

#[test]
fn observed_subscription_limit_overrides_advertised_limit() {
    let mut router = router(3, 20);
    for sub in ["t1", "f2"] {
        (0..3).for_each(|id| router.send(id, req(sub)));
    }
    relay_sends(&mut router, r#"["CLOSED","2:f2","blocked: too many subscriptions"]"#);
    assert_eq!(received(&mut router, 2), ["closed f2", "disconnected"]);
    assert_eq!(received(&mut router, 1), NO_MESSAGES);
    assert_eq!(router.join(Sharing::Shared, NOW), None);
}

#[test]
fn slow_channel_is_detached_only_if_it_blocks_another() {
    let long = |sub: &str| format!(r#"["NEG-MSG","{sub}","{}"]"#, "a".repeat(40_000));
    let mut router = router(2, 20);
    relay_sends(&mut router, &long("n1"));
    relay_sends(&mut router, &long("1:n1"));
    router.detach_slow_channels();
    assert_eq!(received(&mut router, 0), ["neg n1"]);
    assert!(router.is_congested());
    router.detach_slow_channels();
    assert!(!router.is_congested());
    relay_sends(&mut router, &long("1:n1"));
    assert_eq!(received(&mut router, 1), ["neg n1", "disconnected"]);
}

#[test]
fn new_socket_is_needed_only_if_relay_responds_to_no_channel() {
    let mut router = router(2, 20);
    router.send(0, req("f1"));
    router.send(1, req("f1"));
    assert!(router.needs_new_socket(0));
    relay_sends(&mut router, r#"["EOSE","1:f1"]"#);
    assert!(!router.needs_new_socket(0));
}

#[test]
fn ok_without_id_is_delivered_only_if_one_channel_is_uploading() {
    for (senders, expected) in [(1, "ok 0 false"), (2, "disconnected")] {
        let mut router = router(3, 20);
        (0..senders).for_each(|channel| router.send(channel, event(7)));
        relay_sends(&mut router, r#"["OK","",false,"no"]"#);
        assert_eq!(received(&mut router, 0), [expected]);
        assert_eq!(received(&mut router, 2), NO_MESSAGES);
    }
}

#[test]
fn auth_hint_reaches_only_the_channel_of_its_subscription() {
    let mut router = router(2, 20);
    (0..2).for_each(|id| router.send(id, req("f1")));
    let opened: serde_json::Value = serde_json::from_str(&router.take_writes()[1]).unwrap();
    router.receive(vec![Incoming::AuthHint(opened[1].as_str().unwrap().into())]);
    assert_eq!(received(&mut router, 0), NO_MESSAGES);
    assert_eq!(received(&mut router, 1), ["auth hint f1"]);
}
