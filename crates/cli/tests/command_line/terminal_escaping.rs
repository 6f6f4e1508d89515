//! Control characters in untrusted input are escaped before they reach a terminal.

use std::io::{BufRead, BufReader};

use serde_json::json;
use zeolite_testkit::{Factory, eventually};

use crate::support::{TIME, test_dir};
use crate::terminal::open_terminal;

const HOSTILE_TEXT: &str = "a\u{9b}2J\u{202e}\u{2066}\u{7f}\u{1b}[Hé";
const ESCAPED_TEXT: &str = r"a\u009b2J\u202e\u2066\u007f\u001b[Hé";

#[test]
fn control_characters_are_escaped_everywhere_except_in_piped_export() {
    let dir = test_dir();
    let relay = dir.serve("db");
    let mut factory = Factory::new(1);
    let note = factory.note(0, TIME, HOSTILE_TEXT);
    let id = note["id"].as_str().unwrap();
    let report = factory.draft(1).kind(1984).tag(&["e", id, HOSTILE_TEXT]).build();
    relay.client().publish_all(&[note.clone(), report]);

    let scan = dir.ok(r#"scan {"kinds":[1]} --db db"#);
    assert!(scan.stdout.contains(ESCAPED_TEXT), "{scan:?}");
    assert_eq!(scan.json(), note);
    let reports = dir.ok("admin listeventsneedingmoderation --db db");
    assert!(reports.stdout.contains(ESCAPED_TEXT), "{reports:?}");
    assert_eq!(reports.json()["reason"], json!(HOSTILE_TEXT));
    let failed = dir.run(&format!("scan {HOSTILE_TEXT} --db db"));
    assert!(failed.stderr.contains(ESCAPED_TEXT), "{failed:?}");
    dir.ok(&format!("admin banpubkey {} {HOSTILE_TEXT} --db db", factory.pubkey(2)));
    eventually("the log has the request", || relay.log().contains(ESCAPED_TEXT));

    assert!(dir.export("db")[0].contains("a\u{9b}2J\u{202e}"));
}

#[test]
fn export_to_terminal_escapes_control_characters() {
    let dir = test_dir();
    dir.write_lines("events", &[Factory::new(1).note(0, TIME, HOSTILE_TEXT)]);
    dir.ok("import events --db db");
    let (terminal, output) = open_terminal();
    let mut export = dir.command("export --db db").stdout(output).spawn().unwrap();
    let shown = BufReader::new(&terminal).lines().next().unwrap().unwrap();
    assert!(export.wait().unwrap().success() && shown.contains(ESCAPED_TEXT), "{shown:?}");
}
