//! Taking an article down by its `naddr`.

use serde_json::{Value, json};
use zeolite_testkit::{Factory, TestDir, eventually, ids_of};

use crate::support::{TIME, test_dir};

/// Encodes an event's address (NIP-19).
pub(super) fn naddr(event: &Value) -> String {
    let d = event["tags"][0][1].as_str().unwrap_or_default().as_bytes();
    let author: zeolite_proto::PubKey =
        event["pubkey"].as_str().expect("a key").parse().expect("a key");
    let kind = (event["kind"].as_u64().expect("a kind") as u32).to_be_bytes();
    let bytes = [&[0, d.len() as u8], d, &[2, 32], &author.0, &[3, 4], &kind].concat();
    bech32::encode::<bech32::Bech32>(bech32::Hrp::parse_unchecked("naddr"), &bytes)
        .expect("it is short")
}

pub(super) fn article(author: usize, d: &str, version: u64) -> Value {
    let mut factory = Factory::new(1);
    factory.draft(author).kind(30_023).at(TIME + version).tag(&["d", d]).content("text").build()
}

fn archived(dir: &TestDir) -> Vec<Value> {
    dir.ok("export --archived --db db").json_lines()
}

#[test]
fn scan_and_delete_select_the_event_at_an_naddr() {
    let dir = test_dir();
    let mut factory = Factory::new(1);
    let mut events = ["a", "a b:c ", "", &"ab".repeat(32)].map(|d| article(0, d, 0)).to_vec();
    events.extend([0, 30_001].map(|kind| factory.draft(0).kind(kind).build()));
    events.push(article(1, "a", 0));
    dir.write_lines("events", &events);
    dir.ok("import events --db db");
    for event in &events {
        let code = naddr(event);
        for typed in [format!("nostr:{code}"), format!("https://app.example/a/{code}")] {
            assert_eq!(dir.ok(&format!("scan {typed} --db db")).json(), *event);
        }
        let cut = dir.run(&format!("delete {} --db db", &code[..code.len() - 1]));
        assert!(cut.code == 1 && cut.stderr.contains("checksum"), "{cut:?}");
        assert_eq!(dir.ok(&format!("delete {code} --db db")).count("events removed"), 1);
    }
    assert!(dir.export("db").is_empty());

    let second_d = factory.draft(0).kind(30_023).tags(json!([["d", "x"], ["d", "a"]])).build();
    dir.write_lines("events", &[second_d]);
    dir.ok("import events --db db");
    assert_eq!(dir.ok(&format!("delete {} --db db", naddr(&events[0]))).count("events removed"), 0);
}

#[test]
fn banned_address_stays_empty_through_new_versions_a_restart_and_a_restore() {
    // An identifier may look like a reference to another event.
    let other_code = naddr(&article(0, "other", 0));
    for d in ["post".to_owned(), format!("https://app.example/{other_code} ")] {
        let dir = test_dir();
        let serve = || dir.serve("db --set store.archive=true");
        let relay = serve();
        let [first, second, third] = [0, 1, 2].map(|version| article(0, &d, version));
        let mut factory = Factory::new(1);
        let repost = factory.draft(2).kind(16).content(&first.to_string()).build();
        let second_d = factory.draft(0).kind(30_023).tags(json!([["d", "x"], ["d", d]])).build();
        let (replaced, code) = (article(0, "other", 0), naddr(&first));
        let kept = [article(0, "other", 1), article(1, &d, 0), second_d];
        for event in [&first, &second, &repost, &replaced].into_iter().chain(&kept) {
            relay.client().publish(event);
        }
        dir.ok("backup copy --db db");
        let dry_run = dir.ok(&format!("admin --db db banevent {code} --dry-run"));
        assert_eq!(dry_run.count("events would be removed"), 2);
        dir.ok(&format!("admin --db db banevent {code} notice"));
        let is_gone = || {
            ids_of(&dir.ok("export --db db").json_lines()) == ids_of(&kept)
                && ids_of(&archived(&dir)) == ids_of([&replaced])
        };
        eventually("every version and the repost are gone", is_gone);
        drop(relay);
        dir.ok("restore copy --db db --set store.archive=true");
        assert!(is_gone());

        let relay = serve();
        let (_, reason) = relay.client().try_publish(&third).unwrap();
        assert_eq!(reason, "blocked: this event is banned here");
        dir.write_lines("again", &[third.clone(), repost]);
        assert_eq!(dir.run("import again --db db").count("stored"), 0);
        let listed = dir.ok("admin --db db listbannedevents");
        let address = format!("30023:{}:{d}", factory.pubkey(0));
        assert_eq!(listed.json(), json!({"id": address, "reason": "notice"}));
        dir.write("list", listed.stdout);
        let list = std::fs::File::open(dir.path("list")).unwrap();
        assert!(
            dir.command("admin --db db unbanevent -")
                .stdin(list)
                .output()
                .unwrap()
                .status
                .success()
        );
        relay.client().publish(&third);
    }
}
