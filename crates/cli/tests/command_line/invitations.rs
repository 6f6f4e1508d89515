//! Invitation commands and logging, and persistence across kills, reloads and backups.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::json;
use zeolite_proto::PubKey;
use zeolite_testkit::{Factory, RelayProcess, TestDir, eventually, now};

use crate::released_stores::released_store;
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
fn createclaim_prints_code_and_link_but_code_is_never_logged() {
    let dir = test_dir();
    let relay = serve(&dir, "db");
    let made = dir.ok("admin --db db createclaim");
    let code = made.stdout.trim();
    assert!(made.stderr.contains(&format!("&c={code}\n")), "{made:?}");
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
fn invite_link_is_accepted_wherever_a_code_is() {
    let dir = test_dir();
    let relay = serve(&dir, "db");
    let made = dir.ok("invite --db db --expires 2d");
    assert!(made.stderr.contains('█') && made.stderr.contains("one person can join"), "{made:?}");
    let link = made.stdout.trim();
    let listed = dir.ok(&format!("admin --db db listinvitations {link}")).json();
    let lifetime = listed["expires_at"]
        .as_u64()
        .zip(listed["created_at"].as_u64())
        .map(|(end, start)| end - start);
    assert_eq!((&listed["link"], lifetime), (&json!(link), Some(2 * 86_400)));
    assert!(join(&relay, 1, link).starts_with("info: welcome"));
    assert!(join(&relay, 2, link).contains("used up"));
    assert_eq!(dir.ok(&format!("admin --db db revokeclaim {link}")).json()["members"], 1);

    let made = dir.ok("invite --db db --expires never --uses any");
    assert!(made.stderr.contains("anybody can join, until it is deleted"), "{made:?}");
    dir.ok(&format!("admin --db db deleteclaim {}", made.stdout));
    assert_eq!(dir.ok("admin --db db listclaims").stdout.trim(), "");
}

/// Creates a code without a limit on its uses, and lets these authors join with it.
fn admit(dir: &TestDir, relay: &RelayProcess, authors: &[usize]) -> String {
    let code = dir.ok("admin --db db createclaim").stdout.trim().to_owned();
    for author in authors {
        assert!(join(relay, *author, &code).starts_with("info: welcome"));
    }
    code
}

#[test]
fn removal_or_ban_closes_the_code_and_says_so() {
    let dir = test_dir();
    let mut relay = serve(&dir, "db");
    let untouched = admit(&dir, &relay, &[]);
    let key = |author| Factory::new(1).pubkey(author);
    let mut closed = Vec::new();
    for (removed, request) in [
        (1, format!("unallowpubkey {}", key(1))),
        (2, format!("banpubkey {}", key(2))),
        (3, format!("unallowpubkey {} {}", key(3), key(4))),
        (5, format!("banpubkey {} {}", key(5), key(6))),
    ] {
        let code = admit(&dir, &relay, &[removed]);
        let preview = dir.ok(&format!("admin --db db --dry-run {request}")).stdout;
        assert!(preview.contains("1 invite codes would be closed"), "{request}: {preview}");
        let said = dir.ok(&format!("admin --db db {request}")).stderr;
        assert!(said.contains("the invite code that it joined with is closed"), "{said}");
        assert!(!said.contains(&code), "{said}");
        closed.push((removed, code));
    }
    for _restart in 0..2 {
        for (removed, code) in &closed {
            assert!(join(&relay, *removed, code).starts_with("restricted:"));
            assert!(join(&relay, 9, code).contains("invalid invite code"));
        }
        drop(relay);
        relay = serve(&dir, "db");
    }
    assert_eq!(dir.ok("admin --db db listclaims").stdout.trim(), json!(untouched).to_string());
}

#[test]
fn removed_key_needs_a_code_from_after_its_removal() {
    let dir = test_dir();
    let mut relay = serve(&dir, "db");
    let key = |author| Factory::new(1).pubkey(author);
    let shared = admit(&dir, &relay, &[]);
    let codes = [1, 2, 3].map(|author| admit(&dir, &relay, &[author]));
    for request in [
        format!("unallowpubkey {}", key(1)),
        format!("banpubkey {}", key(2)),
        format!("revokeclaim {}", codes[2]),
        format!("allowpubkey {} {}", key(4), key(5)),
        format!("unallowpubkey {}", key(4)),
        format!("banpubkey {}", key(5)),
        format!("unbanpubkey {} {}", key(2), key(5)),
    ] {
        dir.ok(&format!("admin --db db {request}"));
    }
    for _restart in 0..2 {
        for removed in 1..=5 {
            let answer = join(&relay, removed, &shared);
            assert!(answer.ends_with("ask for a new one"), "{removed}: {answer}");
        }
        drop(relay);
        relay = serve(&dir, "db");
    }
    assert!(join(&relay, 6, &shared).starts_with("info: welcome"));
    admit(&dir, &relay, &[1, 2, 3, 4, 5]);
}

#[test]
fn key_denied_in_the_configuration_loses_its_code_for_good() {
    let dir = test_dir();
    let relay = serve(&dir, "db");
    let code = admit(&dir, &relay, &[1]);
    let denied = format!("{CONFIG}policy.authors_denied = ['{}']", Factory::new(1).pubkey(1));
    for config in [denied.as_str(), CONFIG] {
        dir.write("a.toml", config);
        dir.ok("reload --db db");
        assert!(join(&relay, 2, &code).contains("invalid invite code"));
    }
    eventually("the log says so", || relay.log().contains("closed the invite codes"));
}

#[test]
fn createclaim_takes_a_lifetime_without_a_code() {
    let dir = test_dir();
    let _relay = serve(&dir, "db");
    let made = dir.ok("admin --db db createclaim 2d 3");
    assert!(made.stdout.trim().len() > 20 && made.stderr.contains("3 people"), "{made:?}");
    assert!(dir.run("admin --db db createclaim 1234").stderr.contains("12 to 128 characters"));
}

#[test]
fn invite_failures_explain_their_cause() {
    let dir = test_dir();
    for (line, code, advice) in [
        ("invite --db db", 1, "start the relay"),
        ("invite --db db --expires 2", 2, "with a unit"),
        ("invite --db db --uses 0", 2, "1 or more"),
    ] {
        let ran = dir.run(line);
        assert!(ran.code == code && ran.stderr.contains(advice), "{line}: {ran:?}");
    }
    let _public = dir.serve("db");
    assert!(dir.run("invite --db db").stderr.contains("invitations are not enabled"));
}

#[test]
fn members_status_and_metrics_show_who_is_in_and_who_invited_whom() {
    let dir = test_dir();
    let mut factory = Factory::new(1);
    let ada = factory.pubkey(0);
    dir.write("a.toml", format!("{CONFIG}invites.by_members = true\npolicy.authors = ['{ada}']\nauth.members_only = true\nauth.prompted = true"));
    let relay = dir.serve("db --config a.toml");
    let authenticate = |factory: &mut Factory, author| {
        let mut client = relay.client();
        let challenge = client.challenge();
        client.login(factory, author, &challenge);
        client
    };
    let mut client = authenticate(&mut factory, 0);
    client.publish(&factory.draft(0).kind(0).content(r#"{"name":"Ada\n"}"#).build());
    // Request an invite code in the same way as the Jumble and fevela apps.
    let key = relay.document()["pubkey"].take();
    let invitation =
        client.query("code", &json!({"kinds": [28_935], "authors": [key], "limit": 1})).remove(0);
    let code = invitation["tags"][1][1].as_str().expect("a code");
    for guest in [1, 2] {
        assert!(join(&relay, guest, code).starts_with("info:"));
    }
    authenticate(&mut factory, 1)
        .publish(&factory.draft(1).kind(0).content(r#"{"name":"Grace"}"#).build());
    dir.ok(&format!("admin --db db banpubkey {}", factory.pubkey(2)));
    dir.ok("admin --db db createclaim");
    eventually("the signed list has the guest", || {
        let lists = authenticate(&mut factory, 1)
            .query("members", &json!({"kinds": [13_534], "authors": [key], "limit": 1}));
        json!(lists).to_string().contains(&factory.pubkey(1))
    });

    let table = dir.ok("members --db db").stdout;
    let rows: Vec<Vec<&str>> =
        table.lines().map(|line| line.split_whitespace().collect()).collect();
    let npub = PubKey::from_hex(&ada).expect("a key").to_npub();
    assert_eq!(rows.len(), 3, "{table}");
    assert_eq!(rows[1], ["Ada", &npub, "-", "listed", "in", "policy.authors"]);
    assert!(rows[2][0] == "Grace" && rows[2][2].starts_with("20"), "{table}");
    assert_eq!(rows[2][3..], ["invited", "by", "Ada", &format!("({}..)", &npub[..13])]);

    let status = dir.ok("status --db db").stdout;
    assert!(
        status.contains(
            "read     only members\nwrite    only members\nmembers  2; 1 open invitation\n"
        ),
        "{status}"
    );
    for (series, value) in [
        ("zeolite_members", 2),
        ("zeolite_invitations_open", 1),
        (r#"zeolite_access{action="read",who="members"}"#, 1),
        (r#"zeolite_access{action="write",who="everyone"}"#, 0),
    ] {
        assert_eq!(relay.metric(series), value, "{series}");
    }
}

#[test]
fn invite_preview_shares_the_rate_limit_of_joins() {
    let dir = test_dir();
    dir.write("a.toml", format!("{CONFIG}invites.wrong_codes_per_min = 2"));
    let relay = dir.serve("db --config a.toml");
    let code = dir.ok("admin --db db createclaim").stdout.trim().to_owned();
    let preview = |code: &str| relay.get("/?invitation", &format!("Invite-Code: {code}\r\n"));
    assert!(preview(&code).contains(r#""state":"open""#));
    for _ in 0..2 {
        assert!(preview("a-code-that-nobody-made").ends_with(r#"{"state":"invalid"}"#));
    }
    assert!(preview(&code).ends_with(r#"{"state":"unknown"}"#));
    assert!(join(&relay, 1, &code).starts_with("rate-limited:"));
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
fn invitations_require_authors_only_and_a_valid_relay_key() {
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
fn roles_and_relay_key_from_release_a30e3b8_still_work() {
    let dir = released_store(3);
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
