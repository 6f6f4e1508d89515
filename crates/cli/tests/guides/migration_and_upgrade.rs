//! Runs the migration and upgrade guides.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::symlink;

use serde_json::json;
use zeolite_testkit::{Factory, ids_of, now};
use zip::write::SimpleFileOptions;

use super::public_relay::{notes, with_public_relay};
use super::runner::RELAY;
use crate::support::{Relay, ids_at, publish};

#[test]
fn migration_guide_works() {
    let upstream = Relay::start("");
    let mut guide = with_public_relay(&upstream);
    let policies = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/policies");
    let other = Relay::start("");
    let values = [
        ("/usr/share/zeolite/policies", policies),
        ("wss://one.example", &upstream.url),
        ("wss://two.example", &other.url),
    ];
    guide.load_page(include_str!("../../../../docs/migration.md"), &values);

    let [strfry, haven, sqlite] = ["strfry", "haven", "sqlite"].map(|text| notes(0, text));
    guide.dir.write_lines("strfry.jsonl", &strfry);
    let lost = strfry[0]["id"].clone();
    guide.mock_command(
        "bin/strfry",
        r#"[ "$1" = export ] && cat strfry.jsonl || wc -l < strfry.jsonl"#,
    );
    guide.dir.write_lines("sqlite.jsonl", &sqlite);
    guide.mock_command("bin/sqlite3", "cat sqlite.jsonl");
    let mut backup = zip::ZipWriter::new(File::create(guide.dir.path("a.zip")).expect("a file"));
    for (name, events) in [("outbox.jsonl", &haven), ("private.jsonl", &notes(0, "a draft"))] {
        backup.start_file(name, SimpleFileOptions::default()).expect("a member");
        events.iter().for_each(|event| writeln!(backup, "{event}").expect("a line"));
    }
    backup.finish().expect("an archive");
    guide.mock_command("haven", "cp a.zip haven_backup.zip");

    guide.run_remaining();
    guide.assert_config_applied();
    assert_eq!(ids_at(&guide.servers[0].url), ids_of(&[strfry, haven, sqlite].concat()));

    // The check notices a lost event, and an export that was cut short.
    let page = include_str!("../../../../docs/migration.md");
    let mut blocks = page.split("```sh\n").filter_map(|block| block.split("\n#>").next());
    let check = blocks.find(|block| block.starts_with("strfry") && block.contains("check.txt"));
    let check = check.expect("the page has a check").replace('\n', " ");
    guide.run(&format!(r#"zeolitectl delete '{{"ids":[{lost}]}}'"#), &[]);
    guide.run(&format!("! ({check})"), &[]);
    guide.run(&check, &[]);
    guide.mock_command("bin/strfry", r#"[ "$1" = export ] && head -1 strfry.jsonl || echo 9"#);
    guide.run(&format!("! ({check})"), &[]);

    let unlisted = Factory::new(1).note(0, now(), "the policy program does not know me");
    assert!(!guide.servers[0].client().try_publish(&unlisted).expect("an answer").0);
}

#[test]
fn upgrade_guide_works() {
    let upstream = Relay::start("");
    let mut guide = with_public_relay(&upstream);
    guide.load_page(include_str!("../../../../docs/upgrade.md"), &[("/usr/bin/", "bin/")]);
    std::fs::create_dir(guide.dir.path("old")).expect("a directory");
    for version in ["zeolite-relay", "old/zeolite-relay"] {
        symlink(RELAY, guide.dir.path(version)).expect("a link");
    }
    let mut app = guide.servers[0].client();
    assert!(app.query("lists", &json!({"kinds": [0], "#d": [""]})).is_empty());

    guide.run("sed -i.old 's/My relay/Ours/; s/,10002//' etc/zeolite/relay.toml", &[]);
    guide.run_until("Convert a store");
    guide.assert_config_applied();
    let profile = Factory::new(1).draft(0).kind(0).build();
    publish(&guide.servers[0].url, std::slice::from_ref(&profile));
    app.expect(json!(["EVENT", "lists", profile]));
    drop(app);

    guide.run(&format!("zeolitectl admin banpubkey {} spam", Factory::new(1).pubkey(1)), &[]);
    guide.run("systemctl stop zeolite-relay", &[]);
    guide.run("mv var/lib/zeolite/relay converted", &[]);
    guide.run_remaining();
    assert_eq!(guide.dir.ok("export --db old-store").json_lines(), [profile]);
    guide.run("zeolite-relay --db old-store # keeps running", &[]);
    guide.run("zeolite-relay admin --db old-store listbannedpubkeys", &["spam"]);
}
