//! Runs the guides on installation, mirroring, moderation, monitoring and backups.

use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use zeolite_proto::PubKey;
use zeolite_testkit::{Factory, WsClient, eventually, ids_of, now};

use super::runner::{Guide, INSTALL_GUIDE, section};
use crate::support::{Relay, ids_at, publish};

/// NIP-19's example of a secret key, and its public key.
const NSEC: &str = "nsec1vl029mgpspedva04g90vltkh6fvh240zqtv9k0t9af8935ke9laqsnlfe5";
pub(crate) const NPUB: &str = "npub10elfcs4fr0l0r8af98jlmgdh9c8tcxjvz9qkw038js35mp4dma8qzvjptg";

/// Returns 20 notes by `author`, with the current timestamp.
pub(crate) fn notes(author: usize, text: &str) -> Vec<Value> {
    let mut factory = Factory::new(1);
    (0..20).map(|number| factory.note(author, now(), &format!("{text} {number}"))).collect()
}

fn npub(author: usize) -> String {
    PubKey::from_hex(&Factory::new(1).pubkey(author)).expect("a key").to_npub()
}

/// Runs the public relay walkthrough, which other guides build on. The relay has no events yet.
pub(crate) fn with_public_relay(upstream: &Relay) -> Guide {
    let page = section(INSTALL_GUIDE, "Set up a public relay");
    let values = [("npub1..", NPUB), ("wss://upstream.example", &upstream.url)];
    let mut guide = Guide::new(page, &values).after_installation();
    guide.run_until("Mirror another relay");
    guide.assert_config_applied();
    guide.run_remaining();
    guide
}

#[test]
fn public_relay_guide_works() {
    let mut factory = Factory::new(1);
    let profile = factory.draft(2).kind(0).build();
    let upstream = Relay::start("");
    publish(&upstream.url, std::slice::from_ref(&profile));
    let guide = with_public_relay(&upstream);
    guide.assert_config_applied();
    eventually("the profile is here", || ids_at(&guide.servers[0].url) == ids_of([&profile]));
}

#[test]
fn mirroring_guide_works() {
    let privileged = format!("[auth]\nprompted = true\nprivileged_pubkeys = ['{NPUB}']");
    let [source, other, old] = ["", "", &privileged].map(Relay::start);
    let events = notes(0, "hello");
    publish(&source.url, &events);
    let wrap = Factory::new(1).draft(0).kind(1059).tags(json!([["p", "ab".repeat(32)]])).build();
    publish(&old.url, std::slice::from_ref(&wrap));
    let values = [
        ("wss://relay.example", &*source.url),
        ("wss://other.example", &other.url),
        ("wss://old.example", &old.url),
    ];
    let mut guide = Guide::new(include_str!("../../../../docs/mirroring.md"), &values);
    guide.dir.write_private("mirror.key", NSEC);
    guide.run_remaining();
    let stored = |db: &str| ids_of(&guide.dir.ok(&format!("export --db {db}")).json_lines());
    assert_eq!(
        [stored("copy"), stored("recent"), ids_at(&other.url)],
        [(); 3].map(|()| ids_of(&events))
    );
    assert_eq!(stored("new"), ids_of([&wrap]));
}

#[test]
fn moderation_guide_works() {
    let upstream = Relay::start("");
    let mut guide = with_public_relay(&upstream);
    let article = Factory::new(1).draft(4).at(now()).kind(30_023).tag(&["d", "post"]).build();
    let address = format!("30023:{}:post", Factory::new(1).pubkey(4));
    let values =
        [("npub1..", &*npub(1)), ("naddr1..", &address), ("wss://indexer.example", &upstream.url)];
    guide.load_page(include_str!("../../../../docs/moderation.md"), &values);
    let url = guide.servers[0].url.clone();
    let kept = notes(0, "hello");
    publish(&url, &[kept.clone(), notes(1, "buy"), notes(2, "visit spam.example")].concat());
    let mut factory = Factory::new(1);
    let picture = r#"{"picture":"https://faces.example/1.jpg"}"#;
    publish(&url, &[factory.draft(3).at(now()).kind(0).content(picture).build(), article]);
    for key in 10..20 {
        let mut request = url.as_str().into_client_request().expect("a URL");
        request.headers_mut().insert("x-forwarded-for", "203.0.113.7".parse().expect("a header"));
        let mut spammer = WsClient::upgrade(request, guide.servers[0].raw()).expect("it is let in");
        spammer.publish(&factory.note(key, now(), &key.to_string()));
    }
    guide.run_remaining();
    eventually("only the good notes are left", || ids_at(&url) == ids_of(&kept));
    let late = factory.note(0, now(), "the relay is read-only now");
    let (is_accepted, reason) = guide.servers[0].client().try_publish(&late).expect("an answer");
    assert!(!is_accepted && reason.starts_with("blocked: events of kind 1"), "{reason}");
}

#[test]
fn monitoring_guide_works() {
    let upstream = Relay::start("");
    let mut guide = with_public_relay(&upstream);
    guide.load_page(include_str!("../../../../docs/monitoring.md"), &[]);
    guide.run_remaining();
    assert_eq!(guide.printed, "ok\n");
    guide.run(
        &format!("curl -sS http://127.0.0.1:{}/metrics", guide.metrics_port),
        &["zeolite_mirror_live"],
    );
}

#[test]
fn backup_and_repair_guide_works() {
    let upstream = Relay::start("");
    let mut guide = with_public_relay(&upstream);
    guide.load_page(include_str!("../../../../docs/backup.md"), &[]);
    let [early, late] = [notes(0, "before the backup"), notes(0, "after it")];
    publish(&guide.servers[0].url, &early);
    guide.run_until("Restore");
    publish(&guide.servers[0].url, &late);
    guide.run_remaining();
    assert_eq!(ids_at(&guide.servers[0].url), ids_of(early.iter().chain(&late)));
}
