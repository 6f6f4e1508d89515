//! The relay's heap usage stays within `server.client_memory_bytes_max` under heavy requests.

use rand::RngExt;
use serde_json::{Value, json};
use zeolite_relay::config::Config;
use zeolite_testkit::{RelayEndpoint, WsClient, eventually, for_seeds, temp_dir};

use crate::fixtures::{filled_store, filters};
use crate::heap::{HEAP_LOCK, peak_during};

const BYTES_MAX: usize = 32 << 20;
const MEMORY_METRIC: &str = "zeolite_client_memory_bytes";
const SHED_METRIC: &str = "zeolite_clients_shed_total";

/// Runs `test` against a populated relay, passing it the pubkeys of the stored events' authors.
fn with_relay(test: impl FnOnce(&RelayEndpoint, &[String])) {
    let _guard = HEAP_LOCK.lock();
    let dir = temp_dir();
    let (_, authors) = filled_store(dir.path());
    let mut config = Config { db: dir.path().into(), ..Config::default() };
    config.listen.set_port(0);
    config.metrics.listen = Some(config.listen);
    config.server.client_memory_bytes_max = BYTES_MAX;
    // Few workers, because a running scan's memory is accounted for only after its time slice.
    config.query.worker_threads = Some(2);
    let (addr, _core) = zeolite_relay::start(config).expect("a relay");
    let relay = RelayEndpoint::new(addr);
    #[cfg(feature = "search")]
    eventually("the notes are indexed", || relay.find_metric("zeolite_search_events") > Some(0));
    test(&relay, &authors);
    eventually("all memory is given back", || relay.metric(MEMORY_METRIC) == 0);
}

fn request(verb: &str, number: usize, filters: &[Value]) -> Value {
    [json!(verb), json!(number.to_string())].into_iter().chain(filters.iter().cloned()).collect()
}

/// Filters whose scan allocates 1.8 MB, thirty times the size of the subscription itself.
fn memory_heavy_filters(author: &str) -> Vec<Value> {
    vec![json!({"authors": [author], "kinds": [1_235]}); 200]
}

fn await_responses(client: &mut WsClient, mut requests: usize) {
    while requests > 0 {
        let text = client.recv_text();
        match text.split('"').nth(1) {
            Some("EOSE" | "COUNT" | "NEG-MSG") => requests -= 1,
            Some("EVENT" | "AUTH") => {}
            _ => panic!("{text}"),
        }
    }
}

#[test]
fn concurrent_heavy_requests_complete_within_the_memory_limit() {
    with_relay(|relay, authors| {
        let filters = memory_heavy_filters(&authors[0]);
        for (connections, requests) in [(1, 100), (50, 1)] {
            let mut clients: Vec<_> = (0..connections).map(|_| relay.client()).collect();
            let messages: Vec<_> =
                (0..requests).map(|number| request("REQ", number, &filters)).collect();
            let peak = peak_during(|| {
                clients.iter_mut().for_each(|client| client.send_all(&messages));
                clients.iter_mut().for_each(|client| await_responses(client, requests));
            });
            assert!(peak < BYTES_MAX, "{peak} bytes for {connections} connections");
        }
        assert_eq!(relay.metric(SHED_METRIC), 0);
    });
}

#[test]
fn random_requests_complete_within_the_memory_limit() {
    with_relay(|relay, authors| {
        for_seeds(4, |rng| {
            let mut messages = Vec::new();
            for number in 0..100 {
                let mut filters = filters(rng, authors);
                messages.push(match rng.random_range(0..5) {
                    _ if number % 10 == 0 => {
                        json!(["NEG-OPEN", number.to_string(), filters[0], "6100000200"])
                    }
                    0 => request("COUNT", number, &filters),
                    1 if cfg!(feature = "search") => {
                        filters[0]["search"] = "note word".into();
                        request("REQ", number, &filters)
                    }
                    _ => request("REQ", number, &filters),
                });
            }
            let mut sender = relay.client();
            let mut reader = reader_of(&sender);
            let peak = peak_during(|| {
                std::thread::scope(|scope| {
                    scope.spawn(|| sender.send_all(&messages));
                    await_responses(&mut reader, messages.len());
                });
            });
            assert!(peak < BYTES_MAX, "{peak} bytes");
        });
    });
}

/// Clones the socket for concurrent reading: the relay stops reading from a client that doesn't.
fn reader_of(client: &WsClient) -> WsClient {
    use tokio_tungstenite::tungstenite::protocol::{Role, WebSocket};
    let stream = client.socket.get_ref().try_clone().expect("a descriptor");
    WsClient { socket: WebSocket::from_raw_socket(stream, Role::Client, None) }
}

#[test]
fn clients_that_leave_heavy_scans_unread_are_closed() {
    with_relay(|relay, authors| {
        let mut filters = memory_heavy_filters(&authors[0]);
        filters[0] = json!({"limit": 1_000});
        let messages: Vec<_> = (0..3).map(|number| request("REQ", number, &filters)).collect();
        let mut clients: Vec<_> = (0..40).map(|_| relay.client()).collect();
        let peak = peak_during(|| {
            clients.iter_mut().for_each(|client| client.send_all(&messages));
            // At most 18 of the 40 clients' scans fit within the limit.
            eventually("most are closed", || relay.metric(SHED_METRIC) >= 22);
        });
        // Allow slack: a closing connection holds its memory while it waits for the client.
        assert!(peak < 2 * BYTES_MAX, "{peak} bytes");
        assert_eq!(relay.client().query("q", &json!({"limit": 1})).len(), 1);
    });
}
