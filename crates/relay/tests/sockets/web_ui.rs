//! The web UI's server-rendered text and statistics. Browser tests are in `scripts/page`.

use serde_json::{Value, json};
use zeolite_relay::config::{self, Config};
use zeolite_testkit::{Factory, eventually, now};

use crate::support::{TestRelay, count, pubkey, relay};

fn relay_with(settings: &str) -> TestRelay {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, settings).unwrap();
    let read = config::load(Some(file.path()), &[], &[]).unwrap().config;
    relay(|config| *config = Config { listen: config.listen, db: config.db.clone(), ..read })
}

fn activity(relay: &TestRelay) -> Value {
    let response = relay.get("/?activity", "");
    serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
}

#[track_caller]
fn assert_page_contains(relay: &TestRelay, parts: &[&str]) {
    let page = relay.get("/", "");
    for part in parts {
        assert!(page.contains(part), "no {part:?} in {page}");
    }
}

#[test]
fn web_ui_describes_the_access_and_retention_rules() {
    let retention = format!(
        "retention = [{{ authors = ['{}'] }}, {{ kinds = [7], age_s_max = 604800 }}]",
        pubkey(0)
    );
    for (settings, sentences) in [
        (
            "",
            &[
                "Everyone.",
                "No time limit.",
                "(kinds 4, 1059, 1234, 21059, 31234): only their authors",
            ][..],
        ),
        ("policy.authors_only = true\nauth.required = true", &["Members, after logging in."]),
        ("policy = { kinds = [1, 7], kinds_denied = [7] }", &["Accepted: kind 1."]),
        ("policy = { kinds_denied = [7], work_bits_min = 9 }", &["Refused: kind 7.", "9 bits"]),
        ("store = { archive = true, events_bytes_max = '1 GiB' }", &["archive.", "space runs"]),
        (&retention, &["Events by some authors: no time limit.", "Events of kind 7: 7 days."]),
    ] {
        assert_page_contains(&relay_with(settings), sentences);
    }
}

#[test]
fn retention_rules_without_an_effect_are_left_out() {
    let kept = format!("retention = [{{ authors = ['{}'] }}]", pubkey(0));
    let others = "Others: until space runs out; the oldest are removed first.";
    for (settings, expected) in [
        (kept.clone(), json!(["No time limit."])),
        (
            format!("{kept}\nstore.events_bytes_max = '1 GiB'"),
            json!(["Events by some authors: no time limit.", others]),
        ),
        (
            "retention = [{ kinds = [7], age_s_max = '1d' }, { kinds = [1] }]".to_owned(),
            json!(["Events of kind 7: 1 day.", "Others: no time limit."]),
        ),
    ] {
        let response = relay_with(&settings).get("/?about", "");
        let about: Value =
            serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap();
        assert_eq!(about["terms"][2]["lines"], expected, "{settings}");
    }
}

#[test]
fn project_is_linked_only_if_the_manifest_names_a_repository() {
    let relay = relay(|_| {});
    let (software, footer) = match env!("CARGO_PKG_REPOSITORY") {
        "" => (None, "zeolite".to_owned()),
        url => (Some(url), format!("<a href=\"{url}\">zeolite</a>")),
    };
    assert_eq!(relay.document()["software"].as_str(), software);
    assert_page_contains(&relay, &[&format!("\">{footer} {}</footer>", env!("CARGO_PKG_VERSION"))]);
}

#[test]
fn links_and_fees_appear_in_nip11_and_the_web_ui() {
    let relay = relay_with(
        "relay.icon = 'https://pictures.example/icon.png'
         relay.banner = 'https://a.example/banner'
         relay.terms_of_service = 'https://a.example/terms_of_service'
         relay.payments_url = 'https://a.example/payments_url'
         fee = [{ purpose = 'admission', amount = 1000000 },
                { purpose = 'subscription', amount = 5, unit = 'EUR', period_s = 2592000 },
                { purpose = 'publication', amount = 100, kinds = [4] }]",
    );
    let document = relay.document();
    for field in ["banner", "terms_of_service", "payments_url"] {
        assert_eq!(document[field], format!("https://a.example/{field}"));
    }
    let fees = json!({
        "admission": [{ "amount": 1_000_000, "unit": "msats" }],
        "subscription": [{ "amount": 5, "unit": "EUR", "period": 2_592_000 }],
        "publication": [{ "amount": 100, "unit": "msats", "kinds": [4] }],
    });
    assert_eq!(document["fees"], fees);
    assert_eq!(document["limitation"]["payment_required"], true);
    assert_page_contains(
        &relay,
        &["1,000 sats once", "5 EUR for 30 days", "msats for each event of kind 4"],
    );
    assert_page_contains(
        &relay,
        &["/terms_of_service\">", "; img-src https://pictures.example\r\n"],
    );
}

#[test]
fn statistics_count_only_public_events() {
    let relay = relay(|_| {});
    let (mut client, mut factory) = (relay.client(), Factory::new(1));
    let recipient = factory.pubkey(1);
    let events = [4, 1059, 21_059, 1]
        .map(|kind| factory.draft(0).kind(kind).at(now()).tag(&["p", &recipient]).build());
    events.iter().for_each(|event| client.publish(event));
    eventually("there is a latency", || activity(&relay)["figures"][2]["plot"] != "");
    assert_eq!(activity(&relay)["figures"][0]["peak"], "peak 0.5/s");
}

#[test]
fn statistics_are_hidden_if_disabled_or_auth_is_required() {
    for setting in ["relay.show_activity = false", "auth.required = true"] {
        let activity =
            activity(&relay_with(&format!("{setting}\n[[mirror]]\nurl = 'ws://127.0.0.1:1'")));
        assert_eq!([&activity["figures"], &activity["mirrors"]], [&json!([]); 2], "{setting}");
    }
}

/// Publishes one event of each kind, all addressed to the same key.
fn publish_kinds(relay: &TestRelay, kinds: &[u16]) {
    let mut client = relay.client();
    let mut factory = Factory::new(1);
    let recipient = factory.pubkey(1);
    for kind in kinds {
        client.publish(&factory.draft(0).kind(*kind).at(now()).tag(&["p", &recipient]).build());
    }
}

#[test]
fn stored_event_count_excludes_private_events() {
    for (settings, expected) in [("", 3), ("auth.private_kinds = [4, 7, 1059]", 2)] {
        let relay = relay_with(settings);
        publish_kinds(&relay, &[0, 1, 4, 7, 1059, 20_001]);
        assert_page_contains(&relay, &[&format!("<strong id=\"stored\">{expected}</strong>")]);
        assert_eq!(activity(&relay)["stored"], expected.to_string());
        assert_eq!(count(&mut relay.client(), &json!({})), expected);
    }
}

#[test]
fn stored_event_count_updates_after_publishing() {
    let relay = relay(|_| {});
    assert_eq!(activity(&relay)["stored"], "0");
    publish_kinds(&relay, &[1, 7]);
    eventually("the events are counted", || activity(&relay)["stored"] == "2");
}

#[test]
fn relay_with_only_private_events_looks_empty() {
    let relay = relay(|_| {});
    publish_kinds(&relay, &[4, 1059]);
    assert_page_contains(&relay, &["<strong id=\"stored\">0</strong>", "<div id=\"no-notes\" >"]);
}

#[test]
fn settings_control_whether_the_event_count_and_notes_are_shown() {
    const NUMBER: &str = "id=\"stored\"";
    const NOTES: &str = "id=\"notes\"";
    const LOGIN: &str = "You must log in to read this relay";
    const PRIVATE: &str = "Notes are private on this relay";
    for (settings, expected) in [
        ("", &[NUMBER, NOTES][..]),
        ("relay.show_notes = false", &[NUMBER]),
        ("relay.show_activity = false", &[]),
        ("auth.required = true", &[LOGIN]),
        ("auth.private_kinds = [1]", &[NUMBER, PRIVATE]),
    ] {
        let relay = relay_with(settings);
        let page = relay.get("/", "");
        let mut parts = vec![NUMBER, NOTES, LOGIN, PRIVATE];
        parts.retain(|part| page.contains(part));
        assert_eq!(parts, expected, "{settings}");
        let stored = if expected.contains(&NUMBER) { "0" } else { "–" };
        assert_eq!(activity(&relay)["stored"], stored, "{settings}");
    }
}
