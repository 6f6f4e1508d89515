//! Each `server.signature_verifier` accepts the same events, whichever way they arrive.

use serde_json::{Value, json};
use zeolite_testkit::{Factory, eventually, ids_of, now};

use crate::fake_relay::{Behaviour, FakeRelay};
use crate::support::{Ids, Mirror, Relay, ids_at};

/// Notes of one author, the last of which has another note's signature, and the ids of the others.
fn events_with_a_forgery() -> (Vec<Value>, Ids) {
    let mut factory = Factory::new(7);
    let mut events = Vec::from_iter((0..40).map(|nth| factory.note(0, now() - nth, "x")));
    events[39]["sig"] = json!(events[0]["sig"]);
    let valid = ids_of(&events[..39]);
    (events, valid)
}

#[test]
fn both_verifiers_reject_only_the_forgery() {
    let (events, valid) = events_with_a_forgery();
    let upstream = FakeRelay::start(Behaviour::default());
    upstream.add_events(&events);
    for name in ["builtin", "k256"] {
        let setting = format!("[server]\nsignature_verifier = '{name}'");
        let flag = format!("--set server.signature_verifier={name}");

        let relay = Relay::start(&setting);
        let mut client = relay.client();
        events.iter().for_each(|event| _ = client.try_publish(event));
        assert_eq!(ids_at(&relay.url), valid, "{name}: from a client");

        let mirror = Mirror::new();
        let ran = mirror.run(&upstream.url, &format!("--once {flag}"));
        assert!(!ran.stderr.contains("signature_verifier"), "{ran:?}");
        assert_eq!(mirror.ids(), valid, "{name}: from an upstream");

        let importer = Mirror::new();
        importer.0.write_lines("events", &events);
        assert_eq!(importer.try_relay(&format!("import events --db db {flag}")).code, 3);
        assert_eq!(importer.ids(), valid, "{name}: from a file");

        let (url, person) = (&upstream.url, &events[0]["pubkey"]);
        let collector =
            Relay::start(&format!("{setting}\n[[mirror]]\nurl = '{url}'\npeople = [{person}]"));
        eventually("the notes are collected", || ids_at(&collector.url) == valid);
    }
}
