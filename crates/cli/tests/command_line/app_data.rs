//! Drafts (NIP-37) are private. Application data (NIP-78) is public, unless the store has kept it private.

use std::fs;

use serde_json::{Value, json};
use zeolite_testkit::{Factory, RelayProcess, TestDir, WsClient};

use crate::released_stores::unpack;
use crate::support::{TIME, test_dir};

const KINDS: [u16; 4] = [78, 1234, 30_078, 31_234];

/// The default of release 0.2.4.
const ONLY_MESSAGES: &str = "auth.private_kinds = [4, 1059, 21059]";

/// The default of release 0.3.0.
const ALL_PRIVATE: &str = "auth.private_kinds = [4, 78, 1059, 1234, 21059, 30078, 31234]";

const OPT_OUT: &str = "auth.private_kinds = [4, 1059, 1234, 21059, 31234]";

const APP_DATA: [u16; 2] = [78, 30_078];

/// One event of each kind by author 0 that mentions author 1.
fn events() -> [Value; 4] {
    let mut factory = Factory::new(1);
    let tags = json!([["d", "mine"], ["p", factory.pubkey(1)]]);
    KINDS.map(|kind| factory.draft(0).kind(kind).at(TIME).tags(tags.clone()).build())
}

/// A store that release 0.3.0 served with its defaults, with the events imported into it.
fn released_store_with_app_data() -> TestDir {
    let dir = unpack("9-9e10c1dd");
    dir.write_lines("events", &events());
    dir.ok("import events --db store");
    dir
}

fn warnings(dir: &TestDir, db: &str) -> String {
    dir.ok(&format!("status --db {db}")).stdout
}

fn serve_with_app_data(configuration: &str) -> (TestDir, RelayProcess) {
    let dir = test_dir();
    dir.write("a.toml", configuration);
    let relay = dir.serve("db --config a.toml");
    client_as(&relay, 0).publish_all(&events());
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
fn new_store_serves_app_data_to_everyone_and_drafts_to_their_author() {
    let dir = test_dir();
    let relay = dir.serve("db");
    relay.client().publish_all(&events());
    assert_eq!(readable_kinds(relay.client()), APP_DATA);
    assert_eq!(readable_kinds(client_as(&relay, 1)), APP_DATA);
    assert_eq!(readable_kinds(client_as(&relay, 0)), KINDS);
    assert!(!warnings(&dir, "db").contains("private_kinds"));
}

#[test]
fn released_store_keeps_app_data_private_until_the_operator_follows_status() {
    let dir = released_store_with_app_data();
    // Only `auth.private_kinds` opts out, since `auth.make_public` may be left over.
    dir.write("a.toml", "auth.make_public = true");
    let relay = dir.serve("store --config a.toml");
    for command in ["status", "reload", "upgrade"] {
        dir.ok(&format!("{command} --db store"));
        assert!(readable_kinds(relay.client()).is_empty(), "{command}");
        assert!(warnings(&dir, "store").contains(OPT_OUT), "{command}");
    }
    assert_eq!(readable_kinds(client_as(&relay, 0)), KINDS);

    dir.write("a.toml", ALL_PRIVATE);
    dir.ok("reload --db store");
    assert!(!warnings(&dir, "store").contains(OPT_OUT));
    dir.write("a.toml", "");
    dir.ok("reload --db store");
    assert!(readable_kinds(relay.client()).is_empty());

    for configuration in [OPT_OUT, ""] {
        dir.write("a.toml", configuration);
        dir.ok("reload --db store");
        assert_eq!(readable_kinds(relay.client()), APP_DATA);
        assert!(!warnings(&dir, "store").contains(OPT_OUT));
    }
}

#[test]
fn setting_that_overrides_the_store_with_its_default_value_counts_as_changed() {
    let dir = released_store_with_app_data();
    dir.write("a.toml", "");
    let _relay = dir.serve("store --config a.toml");
    dir.write("a.toml", format!("{OPT_OUT}\nstore.archive = false"));
    let report = dir.ok("reload --db store").stdout;
    assert!(report.contains("changed: auth.private_kinds, store.archive;"), "{report}");
}

#[test]
fn copies_of_a_released_store_keep_app_data_private_even_without_access_json() {
    let dir = released_store_with_app_data();
    for command in ["backup", "repair", "compact"] {
        dir.ok(&format!("{command} {command} --db store"));
    }
    dir.ok("restore backup --db fresh");
    for db in ["store", "backup", "repair", "compact", "fresh"] {
        fs::remove_file(dir.path(&format!("{db}/access.json"))).expect("it is there");
        assert!(readable_kinds(dir.serve(db).client()).is_empty(), "{db}");
    }
}

#[test]
fn unauthenticated_app_data_is_rejected_only_where_it_is_private() {
    let dir = test_dir();
    let relay = dir.serve("db --set auth.private_kinds=4,1059,1234,30078,31234");
    for event in events() {
        let (accepted, reason) = relay.client().try_publish(&event).expect("an answer");
        let is_private_app_data = event["kind"] == 30_078;
        assert_eq!(accepted, !is_private_app_data, "{reason}");
        assert_eq!(reason.starts_with("auth-required:"), is_private_app_data, "{reason}");
        if !accepted {
            client_as(&relay, 0).publish(&event);
        }
    }
}

#[test]
fn opting_out_needs_no_make_public_and_raises_no_warning() {
    let (dir, relay) = serve_with_app_data(ALL_PRIVATE);
    assert!(readable_kinds(relay.client()).is_empty());
    dir.write("a.toml", "auth.private_kinds = [4, 78, 1059, 1234, 21059, 31234]");
    dir.ok("reload --db db");
    assert_eq!(readable_kinds(relay.client()), [30_078]);
    drop(relay);
    dir.write("a.toml", ONLY_MESSAGES);
    let relay = dir.serve("db --config a.toml");
    assert_eq!(readable_kinds(relay.client()), KINDS);
    assert_eq!(dir.ok("status --json --db db").json()["relay"]["warnings"], json!([]));
    drop(relay);
    assert_eq!(readable_kinds(dir.serve("db").client()), APP_DATA);
    dir.ok("check --db db");
}

#[test]
fn list_that_adds_a_kind_and_forgets_them_is_refused_with_advice_that_works() {
    let (dir, relay) = serve_with_app_data(ALL_PRIVATE);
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
