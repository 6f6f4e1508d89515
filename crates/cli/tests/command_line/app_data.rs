//! Application data (NIP-78) and drafts (NIP-37) are private unless the operator opts out.

use std::fs;

use serde_json::{Value, json};
use zeolite_testkit::{Factory, RelayProcess, TestDir, WsClient};

use crate::support::{TIME, test_dir};

const KINDS: [u16; 4] = [78, 1234, 30_078, 31_234];

/// The default of release 0.2.4.
const ONLY_MESSAGES: &str = "auth.private_kinds = [4, 1059, 21059]";

/// Starts a relay, and publishes one event of each kind by author 0 that mentions author 1.
fn serve_with_app_data(configuration: &str) -> (TestDir, RelayProcess) {
    let dir = test_dir();
    dir.write("a.toml", configuration);
    let relay = dir.serve("db --config a.toml");
    let mut factory = Factory::new(1);
    let tags = json!([["d", "mine"], ["p", factory.pubkey(1)]]);
    let events = KINDS.map(|kind| factory.draft(0).kind(kind).at(TIME).tags(tags.clone()).build());
    relay.client().publish_all(&events);
    (dir, relay)
}

fn readable_kinds(mut client: WsClient) -> Vec<u16> {
    let events = client.query("all", &json!({}));
    KINDS.into_iter().filter(|kind| events.iter().any(|event| event["kind"] == *kind)).collect()
}

fn client_as(relay: &RelayProcess, author: usize) -> WsClient {
    let mut client = relay.client();
    let challenge = client.challenge();
    client.login(&mut Factory::new(1), author, &challenge);
    client
}

#[test]
fn store_that_served_them_openly_converts_and_serves_them_only_to_their_author() {
    let (dir, relay) = serve_with_app_data(ONLY_MESSAGES);
    drop(relay);
    let relay = dir.serve("db");
    assert!(readable_kinds(relay.client()).is_empty());
    assert!(readable_kinds(client_as(&relay, 1)).is_empty());
    assert_eq!(readable_kinds(client_as(&relay, 0)), KINDS);
    dir.ok("check --db db");
}

#[test]
fn opting_out_needs_no_make_public_and_raises_no_warning() {
    let (dir, relay) = serve_with_app_data("");
    assert!(readable_kinds(relay.client()).is_empty());
    dir.write("a.toml", "auth.private_kinds = [4, 78, 1059, 1234, 21059, 31234]");
    dir.ok("reload --db db");
    assert_eq!(readable_kinds(relay.client()), [30_078]);
    drop(relay);
    dir.write("a.toml", ONLY_MESSAGES);
    let relay = dir.serve("db --config a.toml");
    assert_eq!(readable_kinds(relay.client()), KINDS);
    assert_eq!(dir.ok("status --json --db db").json()["relay"]["warnings"], json!([]));
}

#[test]
fn list_that_adds_a_kind_and_forgets_them_is_refused_with_advice_that_works() {
    let (dir, relay) = serve_with_app_data("");
    dir.write("a.toml", "auth.private_kinds = [4, 1059, 21059, 30024]");
    let ran = dir.run("reload --db db");
    let advised = "auth.private_kinds = [4, 78, 1059, 1234, 21059, 30024, 30078, 31234]";
    assert!(ran.code == 1 && ran.stderr.contains(advised), "{ran:?}");
    drop(relay);
    assert_eq!(dir.run("serve --listen 127.0.0.1:0 --db db --config a.toml").code, 2);

    dir.write("a.toml", advised);
    let relay = dir.serve("db --config a.toml");
    dir.write("a.toml", "auth.private_kinds = [4, 1059, 21059, 30024]");
    dir.ok("reload --db db");
    assert_eq!(readable_kinds(relay.client()), KINDS);
}

/// Release 0.2.4 refuses a store if either field lists a kind that its default lacks.
#[test]
fn recorded_restrictions_let_the_previous_release_start() {
    let (dir, _relay) = serve_with_app_data("");
    let saved: Value =
        serde_json::from_slice(&fs::read(dir.path("db/access.json")).unwrap()).unwrap();
    assert_eq!(saved["served_kinds"], json!([4, 1059, 21_059]));
    assert_eq!(saved["private_kinds"], json!([]));
}
