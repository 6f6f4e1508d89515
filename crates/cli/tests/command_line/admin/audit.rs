//! The audit log of moderation changes and deletions.

use serde_json::{Value, json};
use zeolite_testkit::{Factory, TestDir, eventually, id_of, now};

use super::addresses::{article, naddr};
use crate::support::{PUBKEY, TIME, admin, test_dir};

/// The method, target, reason and number of events of each entry, oldest first.
fn entries(dir: &TestDir, search: &str) -> Value {
    let listed = dir.ok(&format!("admin --db db listauditlog {search}")).json_lines();
    let row = |it: &Value| json!([it["method"], it["target"], it["reason"], it["events"]]);
    listed.iter().rev().map(row).collect()
}

#[test]
fn every_change_is_recorded_once_with_its_key_target_reason_and_events() {
    let dir = test_dir();
    let open = "policy = { authors_only = true, kinds_open = [1, 30023] }";
    dir.write("a.toml", format!("admin.pubkeys = ['{PUBKEY}']\ninvites.enabled = true\n{open}"));
    let relay = dir.serve("db --config a.toml");
    let mut factory = Factory::new(1);
    let notes = [0, 0, 1, 2, 2, 2, 3, 4].into_iter().zip(TIME..);
    let notes: Vec<_> = notes.map(|(author, at)| factory.note(author, at, "x")).collect();
    let post = article(5, "post", 0);
    relay.client().publish_all(&[&notes[..], std::slice::from_ref(&post)].concat());
    let [a, b, c] = [0, 1, 2].map(|author| factory.pubkey(author));
    let id = id_of(&notes[6]);
    let started = now();
    assert_eq!(admin(&dir, &relay.url, &["banpubkey", &a, "spam\n{}"]).code, 0);
    for words in [
        format!("banpubkey {b} {c} {a} bots --dry-run"),
        format!("banpubkey {b} bots"),
        format!("banpubkey {c} {b} bots"),
        format!("banpubkey {b}"),
        format!("banpubkey {PUBKEY}"),
        format!("banevent {id}"),
        format!("unbanevent {id} appeal"),
        format!("unbanevent {id}"),
        "disallowkind 7".to_owned(),
        "changerelayname Ours".to_owned(),
        "createrole mod".to_owned(),
        "createclaim a-secret-invite-code".to_owned(),
        "listbannedpubkeys".to_owned(),
    ] {
        dir.run(&format!("admin --db db {words}"));
    }
    dir.ok(&format!("delete {} --dry-run --db db", naddr(&post)));
    dir.ok(&format!("delete {} --reason notice --db db", naddr(&post)));
    eventually("only one note is left", || {
        dir.ok(r#"scan {"kinds":[1]} --count --db db"#).stdout == "1\n"
    });
    dir.ok("admin --db db deleteeventsfrom 127.0.0.1 1h");

    let deletion = json!(["delete", format!("30023:{}:post", factory.pubkey(5)), "notice", 1]);
    let expected = json!([
        ["banpubkey", a, "spam\n{}", 2],
        ["banpubkey", b, "bots", 1],
        ["banpubkey", c, "bots", 3],
        ["banevent", id, null, 1],
        ["unbanevent", id, "appeal", null],
        ["disallowkind", "7", null, null],
        ["changerelayname", "Ours", null, null],
        ["createrole", "mod", null, null],
        ["createclaim", "a-se…", null, null],
        deletion,
        ["deleteeventsfrom", "127.0.0.1 1h", null, 1],
    ]);
    assert_eq!(entries(&dir, ""), expected);
    assert_eq!(entries(&dir, &naddr(&post)), json!([deletion]));
    let by_admin = admin(&dir, &relay.url, &["listauditlog", PUBKEY]).json();
    assert_eq!(json!([by_admin["by"], by_admin["target"]]), json!([PUBKEY, a]));
    assert!((started..=now()).contains(&(by_admin["at_ms"].as_u64().unwrap() / 1_000)));
    let newest = dir.ok("admin --db db listauditlog operator 1");
    assert!(newest.json()["method"] == "deleteeventsfrom" && newest.stderr.contains("newest 1"));
}

#[test]
fn long_deletion_is_one_entry_with_or_without_a_running_relay() {
    let dir = test_dir();
    let mut factory = Factory::new(1);
    let notes: Vec<_> = (0..4_200).map(|nth| factory.note(0, TIME + nth, "x")).collect();
    dir.write_lines("notes", &notes);
    let delete_all = || {
        dir.ok("import notes --db db");
        dir.ok(r#"delete {"kinds":[1]} --db db"#);
    };
    delete_all();
    let _relay = dir.serve("db");
    delete_all();
    let entry = json!(["delete", r#"[{"kinds":[1]}]"#, null, 4_200]);
    assert_eq!(entries(&dir, ""), json!([entry, entry]));
}

#[test]
fn log_survives_compaction_and_restores_and_records_an_edited_file() {
    let dir = test_dir();
    let relay = dir.serve("db");
    relay.client().publish(&Factory::new(1).note(0, TIME, "x"));
    dir.ok("admin --db db disallowkind 4");
    dir.ok("backup copy --db db");
    dir.write("db/moderation.json", "{}");
    dir.ok("reload --db db");
    drop(relay);
    let both = json!([["disallowkind", "4", null, null], ["edit", "moderation.json", null, null]]);
    for command in ["compact --in-place", "restore copy"] {
        dir.ok(&format!("{command} --db db"));
        let _relay = dir.serve("db");
        assert_eq!(entries(&dir, ""), both, "{command}");
    }
    std::fs::remove_dir_all(dir.path("db")).unwrap();
    dir.ok("restore copy --db db");
    let _relay = dir.serve("db");
    assert_eq!(entries(&dir, ""), json!([both[0]]));
}

#[test]
fn unwritable_log_is_reported_and_stops_no_ban_or_deletion() {
    let dir = test_dir();
    let relay = dir.serve("db");
    relay.client().publish(&Factory::new(1).note(0, TIME, "x"));
    std::fs::create_dir(dir.path("db/audit.jsonl")).unwrap();
    for command in ["admin disallowkind 4", r#"delete {"kinds":[1]}"#] {
        let ran = dir.ok(&format!("{command} --db db"));
        assert!(ran.stderr.contains("could not be written to the audit log"), "{ran:?}");
    }
    assert!(dir.export("db").is_empty());
}
