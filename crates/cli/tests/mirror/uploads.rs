//! Uploads to relays that limit the rate or the age of events.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::sleep;
use std::time::Duration;

use serde_json::{Value, json};
use zeolite_testkit::{Factory, eventually, ids_of};

use crate::fake_relay::{Behaviour, FakeRelay};
use crate::support::{BASE, Mirror, Relay, mirror_between, notes, publish};

#[test]
fn age_limit_for_one_author_does_not_hold_back_the_others() {
    let refuse = |event: &Value| (event["content"] == "0").then_some("invalid: event too old");
    let mut factory = Factory::new(110);
    let note = |at: u64| factory.note(at as usize % 3, BASE + at, &(at % 3).to_string());
    let events: Vec<_> = (0..600).map(note).collect();
    let acceptable: Vec<_> = events.iter().filter(|it| refuse(it).is_none()).cloned().collect();
    let mirror = Mirror::new();
    mirror.0.write_lines("notes", &events);
    mirror.relay("import --db db notes");
    let source = FakeRelay::start(Behaviour::default());
    source.add_events(&events);
    for way in ["--dir up", "--into", "import --to"] {
        let relay = FakeRelay::start(Behaviour { refuse: Some(refuse), ..Behaviour::default() });
        match way {
            "--dir up" => assert_eq!(mirror.ok(&relay.url, "--once --dir up")["refused"], 200),
            "--into" => {
                assert_eq!(mirror_between(&source.url, &relay.url, "--once").json()["blocked"], 200)
            }
            _ => {
                let ran = mirror.try_relay(&format!("import --to {} notes", relay.url));
                assert!(ran.stderr.contains("200 invalid: event too old"), "{ran:?}");
            }
        }
        assert_eq!(relay.ids(), ids_of(&acceptable), "{way}");
    }
}

/// Some relays ban an IP address at its tenth rejection in a row.
#[test]
fn tables_that_upload_to_one_relay_share_its_rate_limit() {
    const ALLOWED: usize = 40;
    static RECEIVED: AtomicUsize = AtomicUsize::new(0);
    let refuse = |_: &Value| {
        // The delay lets each table fill its window.
        sleep(Duration::from_millis(10));
        (RECEIVED.fetch_add(1, Ordering::Relaxed) >= ALLOWED).then_some("rate-limited: slow down")
    };
    let upstream = FakeRelay::start(Behaviour { refuse: Some(refuse), ..Behaviour::default() });
    let table = |kind| {
        format!(
            "[[mirror]]\nurl = '{}/?table={kind}'\ndir = 'up'\nfilter = '{}'\n",
            upstream.url,
            json!({"kinds": [kind]})
        )
    };
    let relay = Relay::start("");
    let mut factory = Factory::new(111);
    let event = |at: u64| factory.draft(0).kind([1, 6, 7][at as usize % 3]).at(BASE + at).build();
    publish(&relay.url, &(0..150).map(event).collect::<Vec<_>>());
    relay.reload_with(&[1, 6, 7].map(table).concat());
    eventually("the limit is reached", || RECEIVED.load(Ordering::Relaxed) > ALLOWED);
    // The first two retries come within this time, and the third after a minute.
    sleep(Duration::from_secs(6));
    let rejections = RECEIVED.load(Ordering::Relaxed) - ALLOWED;
    assert!(rejections < 10, "{rejections} rejections in a row");
}

#[test]
fn verbose_summary_tells_deleted_events_from_duplicates() {
    let refuse = |_: &Value| Some("deleted: user requested deletion");
    let upstream = FakeRelay::start(Behaviour { refuse: Some(refuse), ..Behaviour::default() });
    let mirror = Mirror::new();
    mirror.0.write_lines("notes", &notes(112, BASE, 3));
    mirror.relay("import --db db notes");
    let flags = format!("--once --verbose --dir up --db db --from {}", upstream.url);
    let summary = mirror.0.ok(&flags).stderr;
    assert!(summary.contains("3 not uploaded: deleted"), "{summary}");
    assert!(!summary.contains("duplicate") && !summary.contains("already"), "{summary}");
}
