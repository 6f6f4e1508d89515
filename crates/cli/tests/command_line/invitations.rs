//! Invitations as an operator meets them: the command, the log, kills, reloads and copies.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::json;
use zeolite_testkit::{Factory, RelayProcess, TestDir, eventually, now};

use crate::released_stores::released;
use crate::support::test_dir;

const CONFIG: &str = "log = 'debug'\npolicy.authors_only = true\ninvites.enabled = true\n";

fn join(relay: &RelayProcess, author: usize, code: &str) -> String {
    let request =
        Factory::new(1).draft(author).kind(28_934).at(now()).tag(&["claim", code]).build();
    relay.client().try_publish(&request).expect("an answer").1
}

fn serve(dir: &TestDir, db: &str) -> RelayProcess {
    dir.write("a.toml", CONFIG);
    dir.serve(&format!("{db} --config a.toml"))
}

#[test]
fn command_prints_the_code_and_its_link_and_the_log_has_no_code() {
    let dir = test_dir();
    let relay = serve(&dir, "db");
    let made = dir.ok("admin --db db createclaim");
    let code = made.stdout.trim();
    assert!(made.stderr.contains(&format!("http://{}/#invite={code}", relay.addr)), "{made:?}");
    assert!(join(&relay, 1, code).starts_with("info: welcome"));
    assert!(join(&relay, 2, &format!("{code}x")).starts_with("restricted:"));
    let chosen = dir.ok("admin --db db createclaim chosen-for-one 2d 1");
    assert!(chosen.stdout == "chosen-for-one\n" && chosen.stderr.contains("one person"));

    let revoke = format!("admin --db db revokeclaim {code}");
    assert_eq!(dir.ok(&format!("{revoke} --dry-run")).stdout, "1 members would be removed\n");
    assert_eq!(dir.ok(&revoke).json()["members"], 1);
    dir.ok("admin --db db deleteclaim chosen-for-one");
    eventually("the log has the last request", || relay.log().contains("deleteclaim"));
    let log = relay.log();
    assert!(log.contains("a member has joined") && !log.contains(code) && !log.contains("chosen-"));
}

#[test]
fn members_codes_and_key_outlive_a_reload_a_kill_and_copies() {
    let dir = test_dir();
    let mut relay = serve(&dir, "db");
    let code = dir.ok("admin --db db createclaim").stdout.trim().to_owned();
    let key = relay.document()["self"].take();
    assert!(join(&relay, 1, &code).starts_with("info:"));
    dir.ok("reload --db db");
    assert!(join(&relay, 2, &code).starts_with("info:"));
    dir.ok("backup --db db backup");
    relay.signal("KILL");
    relay.wait();
    dir.ok("compact --db db compact");
    for db in ["db", "backup", "compact"] {
        let relay = serve(&dir, db);
        assert_eq!(relay.document()["self"], key, "{db}");
        for (author, prefix) in [(1, "duplicate:"), (2, "duplicate:"), (3, "info:")] {
            assert!(join(&relay, author, &code).starts_with(prefix), "{db}: {author}");
        }
        for name in ["relay.key", "members.jsonl"] {
            let mode = dir.path(db).join(name).metadata().expect("a file").permissions().mode();
            assert_eq!(mode & 0o077, 0, "{db}/{name}");
        }
    }
}

#[test]
fn invitations_without_authors_only_or_with_a_damaged_key_are_refused_with_the_cause() {
    let dir = test_dir();
    dir.write("open.toml", "invites.enabled = true");
    let refused = dir.run("serve --listen 127.0.0.1:0 --db db --config open.toml");
    assert!(refused.stderr.contains("invites.enabled needs policy.authors_only"), "{refused:?}");

    let relay = serve(&dir, "db");
    let key = relay.document()["self"].take();
    fs::write(dir.path("db/relay.key"), "damaged").expect("the file is ours");
    let refused = dir.run("reload --db db");
    assert!(refused.code == 1 && refused.stderr.contains("relay.key"), "{refused:?}");
    assert_eq!(relay.document()["self"], key);
}

#[test]
fn roles_and_key_of_release_a30e3b8_are_in_force() {
    let dir = released(3);
    let relay = dir.serve("store");
    let own = |kind: u16| relay.client().query("own", &json!({"kinds": [kind]})).remove(0);
    let list = own(13_534);
    assert_eq!(relay.document()["self"], list["pubkey"]);
    let holder = list["tags"][1][1].as_str().expect("a key");

    assert!(dir.run("admin --db store createrole mod").stderr.contains("already"));
    dir.ok("admin --db store createrole cook Cook Cooks 120 -1");
    assert_eq!(own(13_534), list, "what the release has signed is still true");
    dir.ok(&format!("admin --db store assignrole {holder} cook"));
    assert_eq!(own(13_534)["tags"], json!([["-"], ["member", holder, "cook", "mod"]]));
}
