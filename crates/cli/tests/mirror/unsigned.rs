//! An application's database can hold unsigned, decrypted messages. Neither their ids nor their
//! count may leak over the network.

use serde_json::{Value, json};
use zeolite_proto::{EventParser, Timestamp, Verified};
use zeolite_store::{Options, Writer};
use zeolite_testkit::{Factory, RelayProcess, id_of, ids_of};

use crate::support::{BASE, Mirror, Relay, ids_at};

/// A directory whose `db` has a signed note and two unsigned events, all by one author.
fn application() -> (Mirror, Value, [Value; 2]) {
    let mut factory = Factory::new(1);
    let note = factory.note(0, BASE, "a public word");
    let unsigned = [1, 14].map(|kind| {
        let mut event = factory.draft(0).kind(kind).content("a secret word").build();
        event["sig"] = "00".repeat(64).into();
        event
    });
    let application = Mirror::new();
    let (_, admitter, committer) =
        zeolite_store::open(&application.0.path("db"), Options::default()).expect("a new store");
    let mut writer = Writer::new(admitter, committer);
    for event in [&note].into_iter().chain(&unsigned) {
        let event = EventParser::new().parse(&event.to_string()).expect("an event");
        writer.insert(vec![Verified::trusted(event)], Timestamp(BASE)).expect("it is stored");
    }
    (application, note, unsigned)
}

fn serve(application: &Mirror, flags: &str) -> RelayProcess {
    let line = format!("--listen 127.0.0.1:0 --db db {flags}");
    RelayProcess::start(&mut application.0.command_of(env!("CARGO_BIN_EXE_zeolite-relay"), &line))
}

#[test]
fn mirror_and_import_upload_only_signed_events() {
    for config in ["", "[negentropy]\nenabled = false"] {
        let (application, note, _) = application();
        let upstream = Relay::start(config);
        application.ok(&upstream.url, "--dir up --once");
        assert_eq!(ids_at(&upstream.url), ids_of([&note]));
        assert_eq!(upstream.metric("zeolite_events_received_total"), 1);

        application.relay("export --db db --out all.ndjson");
        let imported = application.try_relay(&format!("import all.ndjson --to {}", upstream.url));
        assert_eq!((imported.code, imported.count("refused")), (3, 2));
        assert_eq!(upstream.metric("zeolite_events_received_total"), 2);
    }
}

#[test]
fn relay_hides_unsigned_events_from_queries_counts_and_sets_of_any_reader() {
    let (application, note, unsigned) = application();
    let mut factory = Factory::new(1);
    let author = factory.pubkey(0);
    let privileged = format!("--set auth.privileged_pubkeys={author}");
    let relay = serve(&application, &privileged);
    for is_logged_in in [false, true] {
        let mut client = relay.client();
        let challenge = client.challenge();
        if is_logged_in {
            client.login(&mut factory, 0, &challenge);
        }
        let all_ids = ids_of([&note].into_iter().chain(&unsigned));
        for filter in [
            json!({}),
            json!({"kinds": [1, 14]}),
            json!({"authors": [author]}),
            json!({"ids": all_ids}),
        ] {
            assert_eq!(ids_of(&client.query("q", &filter)), ids_of([&note]), "{filter}");
            client.send(&json!(["COUNT", "c", filter]));
            assert_eq!(client.answer()[2]["count"], 1, "{filter}");
            // Reconcile against an empty set, so that the relay lists all of its ids.
            client.send(&json!(["NEG-OPEN", "n", filter, "6100000200"]));
            assert_eq!(client.answer()[2], format!("6100000201{}", id_of(&note)), "{filter}");
            client.send(&json!(["NEG-CLOSE", "n"]));
        }
        assert_eq!(ids_of(&client.query("q", &json!({"search": "word"}))), ids_of([&note]));
    }
    assert_eq!(application.ids().len(), 3, "the application keeps them");
}

#[test]
fn running_relay_admits_no_unsigned_event_from_a_trusted_source() {
    let (application, ..) = application();
    let other = Mirror::new();
    let path = other.0.path("all.ndjson");
    application.relay(&format!("export --db db --out {}", path.display()));
    let _relay = serve(&other, "");
    other.try_relay("import all.ndjson --no-verify --db db").assert_counts(&[
        ("read", 3),
        ("stored", 1),
        ("refused", 2),
    ]);
}
