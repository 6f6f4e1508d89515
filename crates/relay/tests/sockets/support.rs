//! An in-process test relay, and helpers that several tests share.

use std::ops::Deref;
use std::path::Path;

use serde_json::{Value, json};
use tempfile::TempDir;
use zeolite_proto::PubKey;
use zeolite_relay::config::Config;
use zeolite_relay::server::Core;
use zeolite_relay::start;
use zeolite_testkit::{Factory, RelayEndpoint, WsClient, temp_dir};

/// The base `created_at` for test events.
pub(crate) const TIME: u64 = 1_700_000_000;

/// An in-process relay that stops on drop.
pub(crate) struct TestRelay {
    endpoint: RelayEndpoint,
    relay: Core,
    _dir: Option<TempDir>,
}

/// Starts a relay with an empty store and with changes to the default configuration.
pub(crate) fn relay(configure: impl FnOnce(&mut Config)) -> TestRelay {
    let dir = temp_dir();
    let relay = relay_in(dir.path(), configure);
    TestRelay { _dir: Some(dir), ..relay }
}

/// Starts a relay with its store in `dir/store`, which persists for restart tests.
pub(crate) fn relay_in(dir: &Path, configure: impl FnOnce(&mut Config)) -> TestRelay {
    let mut config = Config::default();
    config.listen.set_port(0);
    config.metrics.listen = Some(config.listen);
    config.db = dir.join("store");
    config.store.map_bytes = 1 << 30;
    configure(&mut config);
    let (addr, relay) = start(config).unwrap();
    TestRelay { endpoint: RelayEndpoint::new(addr), relay, _dir: None }
}

impl TestRelay {
    /// Connects a client, and authenticates it as each of these authors.
    pub(crate) fn client_as(&self, factory: &mut Factory, authors: &[usize]) -> WsClient {
        let mut client = self.client();
        if !authors.is_empty() {
            let challenge = client.challenge();
            authors.iter().for_each(|author| client.login(factory, *author, &challenge));
        }
        client
    }

    pub(crate) fn core(&self) -> &Core {
        &self.relay
    }

    /// Shuts the relay down gracefully.
    pub(crate) fn stop(mut self) {
        self.relay.stop();
    }
}

impl Deref for TestRelay {
    type Target = RelayEndpoint;

    fn deref(&self) -> &RelayEndpoint {
        &self.endpoint
    }
}

/// Returns the pubkey of this author in `Factory::new(1)`.
pub(crate) fn pubkey(author: usize) -> PubKey {
    PubKey::from_hex(&Factory::new(1).pubkey(author)).unwrap()
}

#[track_caller]
pub(crate) fn assert_rejected(client: &mut WsClient, event: &Value, reason: &str) {
    assert_eq!(client.try_publish(event).unwrap(), (false, reason.to_owned()), "{event}");
}

pub(crate) fn count(client: &mut WsClient, filter: &Value) -> u64 {
    client.send(&json!(["COUNT", "count", filter]));
    client.recv()[2]["count"].as_u64().unwrap()
}
