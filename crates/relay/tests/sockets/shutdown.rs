//! Relay shutdown and connection teardown.

use std::io::Read;
use std::time::Instant;

use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::protocol::Message;
use zeolite_testkit::{Factory, PATIENCE};

use crate::support::{TIME, relay};

fn notes(factory: &mut Factory, count: u64) -> Vec<Value> {
    (0..count).map(|at| json!(["EVENT", factory.note(0, TIME + at, "x")])).collect()
}

/// Shutdown must not wait for a client that isn't reading.
#[test]
fn shutdown_closes_idle_and_publishing_connections_with_1001() {
    let relay = relay(|_| {});
    let mut factory = Factory::new(8);
    let mut idle = relay.client();
    assert!(idle.query("never", &json!({"kinds": [7]})).is_empty());
    let deaf = relay.raw_websocket();
    let mut publisher = relay.client();
    let notes = notes(&mut factory, 500);
    publisher.send_all(&notes);
    publisher.expect(json!(["OK", notes[0][1]["id"], true, ""]));
    std::thread::scope(|scope| {
        let stop = scope.spawn(|| relay.stop());
        assert_eq!(idle.close_code(), 1001);
        // The publisher gets `OK`s for some of its events, and then the close frame.
        assert_eq!(publisher.close_code(), 1001);
        drop(publisher);
        stop.join().unwrap();
    });
    drop(deaf);
}

/// Shutdown rejects the events that are still waiting for the plugin.
#[test]
fn unresponsive_plugin_does_not_delay_shutdown() {
    let relay = relay(|config| config.policy.plugin = Some("sleep 1000".to_owned()));
    let mut publisher = relay.client();
    publisher.send_all(&notes(&mut Factory::new(9), 2_000));
    relay.await_metric("zeolite_events_received_total", 2_000);
    let start = Instant::now();
    relay.stop();
    assert!(start.elapsed() < PATIENCE, "{:?}", start.elapsed());
}

/// Covers connections that lag behind live events, are blocked mid-query, or are idle.
#[test]
fn disconnect_releases_all_subscriptions() {
    let relay = relay(|config| {
        config.query.default_limit = None;
        config.live.outbox_bytes_max = 64 << 10;
        // The lagging clients neither read nor answer pings, however long the publishing takes.
        config.server.ping_s = 3_600;
        config.live.lag_s_max = 3_600;
    });
    let mut factory = Factory::new(14);
    let mut publisher = relay.client();
    let mut lagging: Vec<_> = (0..3).map(|_| relay.client()).collect();
    for client in &mut lagging {
        assert!(client.query("live", &json!({"kinds": [1]})).is_empty());
    }
    for at in 0..1_000 {
        publisher.publish(&factory.draft(0).at(TIME + at).padded_to(20_000).build());
    }
    let mut parked: Vec<_> = (0..3).map(|_| relay.client()).collect();
    for client in &mut parked {
        client.send_all(&[
            json!(["REQ", "a", {}]),
            json!(["REQ", "b", {}]),
            json!(["COUNT", "n", {}]),
        ]);
        assert_eq!(client.recv()[0], "EVENT");
    }
    let mut idle = relay.client();
    assert!(idle.query("never", &json!({"kinds": [7]})).is_empty());
    relay.await_metric("zeolite_subscriptions", 10);
    drop((lagging, parked, idle));
    relay.await_metric("zeolite_connections", 1);
    relay.await_metric("zeolite_subscriptions", 0);
    relay.await_metric("zeolite_live_subscriptions", 0);
}

#[test]
fn client_that_answers_no_pings_is_closed() {
    let relay = relay(|config| config.server.ping_s = 1);
    let mut dead = relay.raw_websocket();
    let mut alive = relay.client();
    // By the time `alive` gets its fourth ping, `dead` has missed three and been closed.
    for _ in 0..4 {
        assert!(matches!(alive.read().unwrap(), Message::Ping(_)));
        alive.socket.flush().unwrap();
    }
    let mut bytes = Vec::new();
    dead.read_to_end(&mut bytes).unwrap();
    let (pings, close) = bytes.split_at(6);
    assert_eq!(pings, [0x89, 0].repeat(3));
    assert_eq!(close[..4], [0x88, 20, 0x03, 0xe9]);
    assert!(alive.query("a", &json!({})).is_empty());
}
