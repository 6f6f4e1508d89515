//! Each admin method reports what it changed, or why nothing changed. No method can lock out the
//! relay or its administrators.

use std::fs;

use serde_json::{Value, json};
use zeolite_testkit::eventually;

use super::fixture::{
    ALLOWED, CODE, DENIED, FOLLOWED, INVITED, LISTED, NON_MEMBER, PRIVILEGED, PrivateRelay,
    TRUST_ROOT, key,
};
use crate::support::{PUBKEY, admin};

/// Sends a request over HTTP or the control socket. Returns the exit code and stderr.
fn send(fixture: &PrivateRelay, words: &str, is_remote: bool) -> (i32, String) {
    let ran = if is_remote {
        admin(&fixture.dir, &fixture.relay().url, &Vec::from_iter(words.split(' ')))
    } else {
        fixture.run(words)
    };
    assert_eq!(ran.stdout.is_empty(), ran.code != 0, "{words}: {ran:?}");
    (ran.code, ran.stderr)
}

/// Each row is (request, expected exit code, expected substring of stderr).
#[track_caller]
fn check_responses(rows: &[(String, i32, &str)]) {
    for is_remote in [false, true] {
        let fixture = PrivateRelay::start();
        let mut wrong = Vec::new();
        for (request, expected_code, words) in rows {
            let (code, said) = send(&fixture, request, is_remote);
            if code != *expected_code || !said.contains(words) {
                wrong.push(format!("{request}: {code} {said}"));
            }
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
    }
}

fn request_for(method: &str, person: usize) -> String {
    format!("{method} {}", key(person))
}

#[test]
fn overridden_request_fails_and_names_the_overriding_rule() {
    check_responses(&[
        (
            request_for("unallowpubkey", LISTED),
            1,
            "since it is listed in policy.authors; remove it",
        ),
        (request_for("unallowpubkey", TRUST_ROOT), 1, "since it is listed in policy.follows_of"),
        (request_for("unallowpubkey", FOLLOWED), 1, "nothing changed: the key stays a member"),
        (request_for("allowpubkey", FOLLOWED), 0, "the key is a member"),
        (
            request_for("unallowpubkey", FOLLOWED),
            1,
            "off the list of allowed keys, but the key stays",
        ),
        (request_for("allowpubkey", DENIED), 1, "policy.authors_denied keeps it out"),
        (request_for("unbanpubkey", DENIED), 1, "policy.authors_denied keeps it out"),
        (request_for("unallowpubkey", PRIVILEGED), 1, "it is in auth.privileged_pubkeys"),
        (request_for("banpubkey", PRIVILEGED), 1, "it is in auth.privileged_pubkeys"),
        ("allowkind 6".into(), 1, "policy.kinds_denied keeps it out"),
        ("disallowkind 28934".into(), 1, "invites.enabled = false"),
        ("blockip 192.0.2.0/25".into(), 0, "192.0.2.0/25 is blocked"),
        ("unblockip 192.0.2.7".into(), 1, "as a part of 192.0.2.0/25"),
        ("unblockip 192.0.2.0/24".into(), 1, "but 192.0.2.0/25 in it is"),
    ]);
}

#[test]
fn each_method_reports_its_change_and_is_idempotent() {
    let id = "ab".repeat(32);
    let mut rows = vec![("createrole mod".to_owned(), 0, "gives no rights")];
    for (request, words) in [
        (
            request_for("unallowpubkey", ALLOWED),
            "off the list of allowed keys, so it is no longer a",
        ),
        (format!("deleteclaim {CODE}"), "nobody else can join"),
        (request_for("unallowpubkey", INVITED), "invitation has ended"),
        (request_for("allowpubkey", NON_MEMBER), "the key is a member"),
        ("editrole mod Moderator".into(), "are replaced"),
        (format!("assignrole {} mod", key(INVITED)), "gives no rights: it is not a member"),
        (format!("unassignrole {} mod", key(INVITED)), "has lost the role"),
        (request_for("banpubkey", NON_MEMBER), "it is no longer a member"),
        (request_for("unbanpubkey", NON_MEMBER), "not a member until it is allowed or invited"),
        (request_for("banpubkey", TRUST_ROOT), "only through its follow list loses access"),
        (format!("banevent {id}"), "the event is banned"),
        (format!("allowevent {id}"), "the ban is lifted"),
        (format!("unallowevent {id}"), "off the list of allowed events"),
        (format!("banevent {id}"), "the event is banned"),
        (format!("unbanevent {id}"), "the ban is lifted"),
        ("disallowkind 62".into(), "requests to vanish from this relay are still accepted"),
        ("allowkind 62".into(), "other kinds are accepted too"),
        ("blockip 192.0.2.7".into(), "192.0.2.7 is blocked"),
        ("unblockip 192.0.2.7".into(), "192.0.2.7 is unblocked"),
        ("changerelayname ours".into(), "overrides relay.name"),
        ("changerelaydescription ours".into(), "overrides relay.description"),
        ("changerelayicon https://relay.example/icon.png".into(), "overrides relay.icon"),
        (format!("revokeclaim {CODE}"), "codes revoked: 1; members removed: 0"),
    ] {
        rows.push((request.clone(), 0, words));
        rows.push((request, 0, "nothing changed"));
    }
    rows.push(("deleterole mod".into(), 0, "keys that held it: 0"));
    check_responses(&rows);
}

#[test]
fn administrator_is_neither_banned_nor_removed() {
    let fixture = PrivateRelay::start();
    fixture.ok(&format!("allowpubkey {PUBKEY}"));
    for (is_remote, whose) in [(false, "the only administrator"), (true, "your own key")] {
        for method in ["banpubkey", "--dry-run banpubkey", "unallowpubkey"] {
            let (code, said) = send(&fixture, &format!("{method} {PUBKEY}"), is_remote);
            assert!(code == 1 && said.contains(whose), "{method}: {code} {said}");
            assert!(said.contains("remove it from admin.pubkeys"), "{said}");
        }
    }
    assert_eq!(fixture.ok(&format!("listmembers {PUBKEY}")).json()["pubkey"], PUBKEY);
}

#[test]
fn blocking_own_ip_or_a_trusted_proxy_is_rejected() {
    let fixture = PrivateRelay::start();
    let (code, said) = send(&fixture, "blockip 127.0.0.0/8", true);
    assert!(code == 1 && said.contains("comes from 127.0.0.1"), "{code} {said}");

    let config = fs::read_to_string(fixture.dir.path("a.toml")).expect("the file is ours");
    fixture.dir.write("a.toml", format!("clients.trusted_proxies = ['127.0.0.1']\n{config}"));
    fixture.dir.ok("reload --db db");
    let (code, said) = send(&fixture, "blockip 0.0.0.0/0", false);
    assert!(code == 1 && said.contains("the proxy 127.0.0.1"), "{code} {said}");
    assert!(fixture.can_read(LISTED));
}

fn lists_member(person: usize) -> impl Fn(&Value) -> bool {
    move |list| list["tags"].to_string().contains(&key(person))
}

#[test]
fn admin_requests_cannot_suppress_relay_signed_lists() {
    let fixture = PrivateRelay::start();
    let list = fixture.await_member_list(lists_member(INVITED));
    let id_of = |event: &Value| event["id"].as_str().expect("an id").to_owned();
    let own_key = list["pubkey"].as_str().expect("a key");
    let mut notices = Vec::new();
    eventually("a notice is signed", || {
        notices = fixture.dir.ok(r#"scan {"kinds":[8000]} --db db"#).json_lines();
        !notices.is_empty()
    });
    for is_remote in [false, true] {
        for request in [format!("banpubkey {own_key}"), format!("banevent {}", id_of(&notices[0]))]
        {
            let (code, said) = send(&fixture, &request, is_remote);
            assert!(code == 1 && said.contains("the relay"), "{request}: {code} {said}");
        }
    }
    assert!(fixture.ok("disallowkind 13534").stderr.contains("still publishes its own"));
    assert!(fixture.ok(&format!("banevent {}", id_of(&list))).stderr.contains("an equivalent one"));
    fixture.await_member_list(|newer| newer["id"] != list["id"] && lists_member(INVITED)(newer));
}

#[test]
fn relay_whose_key_is_banned_lifts_the_ban_and_signs_its_lists_again() {
    let mut fixture = PrivateRelay::start();
    let own_key = fixture.await_member_list(lists_member(INVITED))["pubkey"].take();
    fixture.kill();
    fixture.dir.ok(&format!("delete {} --db db", json!({"authors": [own_key]})));
    let bans = json!({"banned_pubkeys": [{"what": own_key}, {"what": key(LISTED)}]});
    fixture.dir.write("db/moderation.json", bans.to_string());
    fixture.serve();
    assert_eq!(fixture.ok("listbannedpubkeys").json_lines(), [json!({"pubkey": key(LISTED)})]);
    fixture.await_member_list(lists_member(INVITED));
    fixture.kill();
    fixture.serve();
}
