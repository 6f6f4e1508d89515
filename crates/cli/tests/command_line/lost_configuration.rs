//! A private store, and each copy of it, stays private without its configuration.

use std::fs;
use std::process::Stdio;

use serde_json::json;
use zeolite_proto::Kind;
use zeolite_testkit::{CommandOutput, Factory, RelayProcess, TestDir, eventually};

use crate::released_stores::unpack;
use crate::support::{PUBKEY, TIME, test_dir};

const PRIVATE_SETTINGS: &str = "auth.members_only = true\npolicy.authors_only = true\n";

/// Creates a public `store` containing one note, and writes `configuration` to `a.toml`.
fn dir_with_store(configuration: &str) -> TestDir {
    let dir = test_dir();
    dir.write("a.toml", configuration);
    dir.write_lines("notes", &[Factory::new(1).note(0, TIME, "among us")]);
    dir.ok("import notes --db store");
    dir
}

fn dir_with_served_store(configuration: &str) -> TestDir {
    let dir = dir_with_store(configuration);
    drop(dir.serve("store --config a.toml"));
    dir
}

/// Asserts that the relay won't start, and exits with code 2 so that systemd doesn't retry.
#[track_caller]
fn assert_start_fails(dir: &TestDir, db: &str) -> String {
    let mut command = dir.command(&format!("serve --listen 127.0.0.1:0 --db {db}"));
    let mut relay = command.stderr(Stdio::piped()).spawn().expect("the program runs");
    eventually("it ends or serves", || {
        relay.try_wait().expect("a child").is_some()
            || dir.run(&format!("status --db {db}")).code == 0
    });
    relay.kill().expect("a child");
    let output = relay.wait_with_output().expect("a child");
    assert_eq!(output.status.code(), Some(2), "{db}: {output:?}");
    let said = CommandOutput::from(output).stderr;
    assert!(said.contains("auth.make_public = true"), "{said}");
    said
}

fn anonymous_can_read(relay: &RelayProcess) -> bool {
    let mut stranger = relay.client();
    stranger.send(&json!(["REQ", "all", {"kinds": [1]}]));
    stranger.answer()[0] == "EVENT"
}

fn warnings(dir: &TestDir) -> String {
    dir.ok("status --json --db store").json()["relay"]["warnings"].to_string()
}

#[test]
fn private_store_and_copies_are_not_served_publicly_even_without_access_json() {
    let dir = dir_with_served_store(PRIVATE_SETTINGS);
    dir.ok("import notes --db store");
    assert_start_fails(&dir, "store");
    assert_start_fails(&dir, "store --set auth.members_only=false --set auth.required=true");
    for command in ["backup", "compact", "repair"] {
        dir.ok(&format!("{command} {command} --db store"));
        fs::remove_file(dir.path(&format!("{command}/access.json"))).unwrap();
        assert_start_fails(&dir, command);
    }
    assert!(!anonymous_can_read(&dir.serve("backup --config a.toml")));
}

#[test]
fn store_stays_private_if_access_json_or_data_file_is_corrupt() {
    let dir = dir_with_served_store(PRIVATE_SETTINGS);
    let mut events = fs::read(dir.path("store/data.mdb")).unwrap();
    dir.write("store/access.json", "{");
    assert_start_fails(&dir, "store");
    events[..8192].fill(0);
    dir.write("store/data.mdb", events);
    dir.run("repair repaired --db store");
    assert_start_fails(&dir, "repaired");
}

#[test]
fn commands_with_private_config_mark_unserved_store_as_private() {
    let dir = dir_with_store(PRIVATE_SETTINGS);
    for (command, db) in [("backup a", "a"), ("repair b", "b"), ("import notes", "store")] {
        dir.ok(&format!("{command} --config a.toml --db store"));
        assert_start_fails(&dir, db);
    }
}

#[test]
fn import_with_private_config_into_public_relay_fails() {
    let dir = dir_with_store(PRIVATE_SETTINGS);
    let _relay = dir.serve("open");
    let ran = dir.run("import notes --config a.toml --db open");
    assert!(ran.code == 1 && ran.stderr.contains("everybody can read"), "{ran:?}");
    assert!(dir.export("open").is_empty());
}

#[test]
fn embedded_relay_refuses_a_private_store() {
    let dir = dir_with_served_store(PRIVATE_SETTINGS);
    let mut config = zeolite_relay::config::Config { db: dir.path("store"), ..Default::default() };
    config.listen.set_port(0);
    let error = zeolite_relay::start(config).err().expect("it is refused");
    assert!(zeolite_relay::cli::data_dir::is_exposure(&error), "{error:#}");
}

#[test]
fn reload_and_upgrade_open_a_private_relay_only_with_make_public() {
    let dir = dir_with_store("");
    let relay = dir.serve("store --config a.toml");
    dir.write("a.toml", PRIVATE_SETTINGS);
    dir.ok("reload --db store");
    dir.write("a.toml", "");
    for command in ["reload", "upgrade"] {
        let ran = dir.run(&format!("{command} --db store"));
        assert!(ran.code == 1 && ran.stderr.contains("auth.make_public"), "{ran:?}");
        assert!(!anonymous_can_read(&relay));
    }
    dir.write("a.toml", "auth.make_public = true");
    dir.ok("reload --db store");
    assert!(anonymous_can_read(&relay));
    drop(relay);
    assert!(anonymous_can_read(&dir.serve("store")));
}

#[test]
fn failed_start_with_make_public_leaves_the_store_private() {
    let dir = dir_with_served_store(PRIVATE_SETTINGS);
    let other = dir.serve("other");
    let flags = format!("--set auth.make_public=true --set metrics.listen={}", other.addr);
    assert_eq!(dir.run(&format!("serve --listen 127.0.0.1:0 --db store {flags}")).code, 1);
    assert_start_fails(&dir, "store");
}

#[test]
fn custom_private_kinds_become_public_only_with_make_public() {
    let dir = dir_with_served_store("auth.private_kinds = [1, 4]");
    assert!(assert_start_fails(&dir, "store").contains("the kinds [1]"));
    assert!(assert_start_fails(&dir, "store --set auth.private_kinds=4").contains("the kinds [1]"));
    assert!(anonymous_can_read(&dir.serve("store --set auth.make_public=true")));
}

/// A typical mistake: meant to add two private kinds, but replaces the default list.
const REPLACE_KINDS: &str = "--set auth.private_kinds=78,30078";

const PUBLIC_DMS_WARNING: &str = "auth.private_kinds lacks [4, 1059]";

/// Starts a relay with `configuration` as `a.toml`, and publishes a direct message to it.
fn serve_with_dm(configuration: &str) -> (TestDir, RelayProcess) {
    let dir = dir_with_store(configuration);
    let relay = dir.serve("store --config a.toml");
    relay.client().publish(&Factory::new(1).draft(0).kind(4).tag(&["p", PUBKEY]).build());
    (dir, relay)
}

fn anonymous_can_read_dms(relay: &RelayProcess) -> bool {
    let mut stranger = relay.client();
    stranger.send(&json!(["REQ", "messages", {"kinds": [4]}]));
    stranger.answer()[0] == "EVENT"
}

#[test]
fn reload_and_upgrade_publish_stored_messages_only_with_make_public() {
    let (dir, relay) = serve_with_dm("");
    dir.write("a.toml", "auth.private_kinds = [78, 30078]");
    for command in ["reload", "upgrade"] {
        let ran = dir.run(&format!("{command} --db store"));
        assert!(
            ran.code == 1 && ran.stderr.contains("= [4, 78, 1059, 1234, 21059, 30078, 31234]"),
            "{ran:?}"
        );
        assert!(!anonymous_can_read_dms(&relay));
    }
    dir.write("a.toml", "auth.private_kinds = [78, 30078]\nauth.make_public = true");
    assert!(dir.ok("reload --db store").stdout.contains(PUBLIC_DMS_WARNING));
    drop(relay);
    assert!(anonymous_can_read_dms(&dir.serve(&format!("store {REPLACE_KINDS}"))));
}

/// Commands or a mirror run with [`REPLACE_KINDS`] must not erase the recorded private kinds.
fn assert_replacing_private_kinds_fails(dir: &TestDir) {
    let upstream = dir.serve("upstream");
    for command in ["backup", "repair", "compact"] {
        dir.ok(&format!("{command} {command} --db store {REPLACE_KINDS}"));
    }
    dir.ok(&format!("import --db store {REPLACE_KINDS}"));
    let line = format!("--from {} --once --db store {REPLACE_KINDS}", upstream.url);
    let mirror =
        CommandOutput::of(&mut dir.command_of(env!("CARGO_BIN_EXE_zeolite-mirror"), &line));
    assert_eq!(mirror.code, 0, "{mirror:?}");
    for db in ["store", "backup", "repair", "compact"] {
        assert_start_fails(dir, &format!("{db} {REPLACE_KINDS}"));
        fs::remove_file(dir.path(&format!("{db}/access.json"))).expect("it is there");
        assert_start_fails(dir, &format!("{db} {REPLACE_KINDS}"));
    }
}

#[test]
fn dropping_private_kinds_fails_on_store_and_its_copies() {
    let (dir, relay) = serve_with_dm("");
    drop(relay);
    assert_replacing_private_kinds_fails(&dir);
    let relay = dir.serve("store --set auth.private_kinds=4,78,30078");
    assert!(!anonymous_can_read_dms(&relay));
}

#[test]
fn dropping_private_kinds_fails_on_stores_from_older_releases() {
    assert_replacing_private_kinds_fails(&unpack("9-8f24512"));
    for name in ["8", "9-76b645e"] {
        let dir = unpack(name);
        assert!(
            assert_start_fails(&dir, &format!("store {REPLACE_KINDS}"))
                .contains("the kinds [4, 1059]")
        );
    }
}

#[test]
fn first_start_after_import_may_set_any_private_kinds() {
    let dir = test_dir();
    dir.write_lines("messages", &[Factory::new(1).draft(0).kind(4).build()]);
    dir.ok("import messages --db store");
    assert!(dir.serve(&format!("store {REPLACE_KINDS}")).log().contains(PUBLIC_DMS_WARNING));
    drop(dir.serve("store --set auth.private_kinds=4,78,30078"));
    fs::remove_file(dir.path("store/access.json")).unwrap();
    assert_start_fails(&dir, &format!("store {REPLACE_KINDS}"));
}

#[test]
fn empty_list_of_private_kinds_works_with_a_warning() {
    let (dir, relay) = serve_with_dm("");
    dir.write("a.toml", "auth.private_kinds = []");
    dir.ok("reload --db store");
    assert!(anonymous_can_read_dms(&relay) && warnings(&dir).contains(PUBLIC_DMS_WARNING));
}

#[test]
fn relay_that_already_serves_messages_openly_keeps_working_with_a_warning() {
    for is_of_a_release in [false, true] {
        let (dir, relay) = serve_with_dm("auth.private_kinds = [78, 30078]");
        drop(relay);
        if is_of_a_release {
            let private_kinds = vec![Kind(78), Kind(30_078)];
            let options = zeolite_store::Options { private_kinds, ..Default::default() };
            let (store, ..) = zeolite_store::open(&dir.path("store"), options).unwrap();
            let note = r#"{"members_only":false,"authors_only":false,"private_kinds":[78,30078]}"#;
            store.set_access_note(note.as_bytes()).unwrap();
            dir.write("store/access.json", note);
        }
        // Without `--config`, this import runs with the default private kinds.
        dir.ok("import notes --db store");
        let relay = dir.serve("store --config a.toml");
        assert!(anonymous_can_read_dms(&relay) && relay.log().contains(PUBLIC_DMS_WARNING));
    }
}

#[test]
fn formerly_allowlisted_store_warns_until_make_public_is_set() {
    let older = test_dir();
    zeolite_store::open(&older.path("store"), Default::default()).unwrap();
    let relay = older.serve("other");
    older.ok(&format!("admin --db other allowpubkey {PUBKEY}"));
    drop(relay);
    assert!(!older.serve("other").log().contains("has members"), "it was open from the start");
    fs::copy(older.path("other/moderation.json"), older.path("store/moderation.json")).unwrap();
    // This is what release 0.2.4 records, whether or not its last run had the restriction.
    let personal = dir_with_served_store("");
    let saved = r#"{"members_only":false,"authors_only":true,"private_kinds":[]}"#;
    personal.write("store/access.json", saved);
    for (dir, words) in [(older, "has members"), (personal, "lets everybody write")] {
        for _ in 0..2 {
            let relay = dir.serve("store");
            assert!(relay.log().contains(words) && warnings(&dir).contains(words));
        }
        drop(dir.serve("store --set auth.make_public=true"));
        let _relay = dir.serve("store");
        assert_eq!(warnings(&dir), "[]");
    }
}

#[test]
fn personal_relay_hides_its_activity_and_stays_closed_without_its_configuration() {
    let dir = test_dir();
    let flags = format!("--domain a.example --owner {PUBKEY} --from ws://127.0.0.1:1 --db store");
    dir.ok(&format!("init personal {flags}"));
    let relay = dir.serve("store --config relay.toml");
    assert!(!relay.get("/?activity", "").contains("Connections"));
    dir.ok("backup copy --db store");
    let configuration = fs::read_to_string(dir.path("relay.toml")).unwrap();
    dir.write("relay.toml", configuration.replace("authors_only = true", ""));
    for command in ["reload", "upgrade"] {
        let ran = dir.run(&format!("{command} --db store"));
        assert!(ran.code == 1 && ran.stderr.contains("let everybody write"), "{ran:?}");
    }
    drop(relay);
    fs::remove_file(dir.path("relay.toml")).unwrap();
    fs::remove_file(dir.path("copy/access.json")).unwrap();
    for db in ["store", "copy"] {
        assert!(assert_start_fails(&dir, db).contains("policy.authors_only = true"));
    }

    drop(dir.serve("store --set auth.make_public=true"));
    let relay = dir.serve("store");
    relay.client().publish(&Factory::new(1).note(5, TIME, "from a stranger"));
    assert!(relay.get("/?activity", "").contains("Connections"));
}

const WEB_OF_TRUST_WARNING: &str = "read all that its members wrote";

fn web_of_trust(steps: u32) -> String {
    format!("{PRIVATE_SETTINGS}policy.follows_of = ['{PUBKEY}']\npolicy.follow_steps = {steps}\n")
}

#[test]
fn private_store_that_gains_or_deepens_a_web_of_trust_warns_until_it_is_confirmed() {
    let dir = dir_with_served_store(PRIVATE_SETTINGS);
    dir.write("a.toml", web_of_trust(1));
    dir.ok("import notes --db store --config a.toml");
    let _relay = dir.serve("store --config a.toml");
    let confirmed = |steps| web_of_trust(steps) + "auth.make_public = true";
    for (command, configuration, warns) in [
        ("reload", web_of_trust(1), true),
        ("reload", PRIVATE_SETTINGS.to_owned(), false),
        ("reload", web_of_trust(2), true),
        ("reload", confirmed(1), false),
        ("upgrade", web_of_trust(1), false),
        ("reload", web_of_trust(2), true),
        ("reload", web_of_trust(1), false),
        ("reload", confirmed(2), false),
        ("reload", web_of_trust(2), false),
        ("reload", web_of_trust(1), false),
        ("reload", web_of_trust(2), true),
    ] {
        dir.write("a.toml", &configuration);
        dir.ok(&format!("{command} --db store"));
        let problems = dir.ok("status --json --db store").json()["problems"].to_string();
        assert_eq!(problems.contains("access_widened"), warns, "{configuration}: {problems}");
        assert_eq!(problems.contains(WEB_OF_TRUST_WARNING), warns, "{configuration}: {problems}");
    }
}

#[test]
fn web_of_trust_causes_no_warning_unless_the_store_was_private_without_it() {
    let public = web_of_trust(2).replace("auth.members_only = true", "");
    for (before, after) in [("policy.authors_only = true", &public), ("", &web_of_trust(2))] {
        let dir = dir_with_served_store(before);
        dir.write("a.toml", after);
        dir.ok("import notes --db store --config a.toml");
        let _relay = dir.serve("store --config a.toml");
        assert!(!warnings(&dir).contains(WEB_OF_TRUST_WARNING), "{after}");
    }
}
