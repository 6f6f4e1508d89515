//! A relay that shares no code with this project.

use nostr_relay_builder::prelude::{LocalRelay, RateLimit, RelayBuilder};
use tokio::runtime::Runtime;
use zeolite_testkit::WsClient;

use crate::notes;

/// A relay with notes of the times 100 to 199, and its URL.
pub(crate) fn relay() -> (Runtime, LocalRelay, String) {
    let (runtime, relay, url) = empty_relay();
    WsClient::connect(&url).publish_all(&notes(100..200));
    (runtime, relay, url)
}

pub(crate) fn empty_relay() -> (Runtime, LocalRelay, String) {
    relay_of(RelayBuilder::default())
}

pub(crate) fn relay_of(builder: RelayBuilder) -> (Runtime, LocalRelay, String) {
    let runtime = Runtime::new().unwrap();
    let rate_limit = RateLimit { notes_per_minute: u32::MAX, ..RateLimit::default() };
    let relay = LocalRelay::new(builder.rate_limit(rate_limit));
    runtime.block_on(relay.run()).unwrap();
    let url = runtime.block_on(relay.url()).to_string().trim_end_matches('/').to_owned();
    (runtime, relay, url)
}
