//! The `admin` command, over the control socket and over HTTP with a signing key.

mod addresses;
mod audit;
mod fixture;
mod lists;
mod rejections;
mod reposts;
mod responses;
mod state_files;

use std::os::unix::fs::PermissionsExt;

use serde_json::json;
use zeolite_testkit::{CommandOutput, WsClient, eventually};

use crate::policy_plugin::write_with_mode;
use crate::support::{NSEC, PUBKEY, admin, test_dir};

/// Each NIP-98 token is single-use, so repeating a request must sign a new one. A key file that
/// others can read is rejected, and no error message may echo the key.
#[test]
fn signed_admin_requests_succeed_only_with_a_protected_admin_key() {
    let dir = test_dir();
    dir.write("zeolite.toml", format!("[admin]\npubkeys = [\"{PUBKEY}\"]\n").as_bytes());
    dir.write("admin.key", NSEC.as_bytes());
    let set_mode = |mode| {
        let permissions = std::fs::Permissions::from_mode(mode);
        std::fs::set_permissions(dir.path("admin.key"), permissions).expect("it is ours");
    };
    let relay = dir.serve("db --config zeolite.toml");
    let request = |method: &str| format!("admin --url {} --key admin.key {method}", relay.url);
    set_mode(0o600);
    let banned = "aa".repeat(32);
    for _ in 0..2 {
        assert_eq!(dir.ok(&request(&format!("banpubkey {banned} spam"))).stdout, "done\n");
    }
    let listed = dir.ok(&request("listbannedpubkeys")).stdout;
    assert!(listed.contains(&banned) && listed.contains("spam"), "{listed}");
    let refused = |ran: CommandOutput, why: &str| {
        assert_eq!(ran.code, 1, "{}", ran.stderr);
        assert!(ran.stderr.contains(why) && !ran.stderr.contains(NSEC), "{}", ran.stderr);
    };
    set_mode(0o640);
    refused(dir.run(&request("listbannedpubkeys")), "chmod 600");
    let bare = format!("admin --url {} listbannedpubkeys", relay.url);
    refused(dir.run(&bare), "ZEOLITE_ADMIN_KEY");
    assert_eq!(admin(&dir, &relay.url, &["listbannedpubkeys"]).stdout, listed);
    let stranger = CommandOutput::of(dir.command(&bare).env("ZEOLITE_ADMIN_KEY", "11".repeat(32)));
    refused(stranger, "not an administrator");
}

#[test]
fn key_without_url_reaches_the_local_relay() {
    let dir = test_dir();
    write_with_mode(&dir, "admin.key", NSEC, 0o600);
    let relay = dir.serve(&format!("db --set admin.pubkeys={PUBKEY}"));
    // No relay is running on the default store, so `admin` falls back to the listen address.
    let line = format!("admin --set listen={}", relay.addr);
    let banned = "aa".repeat(32);
    assert_eq!(dir.ok(&format!("{line} --key admin.key banpubkey {banned}")).stdout, "done\n");
    let mut by_variable = dir.command(&format!("{line} listbannedpubkeys"));
    assert!(CommandOutput::of(by_variable.env("ZEOLITE_ADMIN_KEY", NSEC)).stdout.contains(&banned));
    let by_store = dir.ok(&format!("{line} --db db --key admin.key listbannedpubkeys"));
    assert!(by_store.stdout.contains(&banned) && by_store.stderr.is_empty(), "{by_store:?}");
    assert_eq!(dir.run(&format!("{line} listbannedpubkeys")).code, 1);
}

#[test]
fn javascript_icon_url_is_hidden_and_overridden_name_is_logged() {
    let dir = test_dir();
    dir.ok("import --db store");
    dir.write("store/moderation.json", r#"{"relay_icon":"javascript:a()","relay_name":"ours"}"#);
    let relay = dir.serve("store --set relay.name=theirs");
    assert!(relay.document()["icon"].is_null());
    assert!(relay.log().contains("relay.name has no effect"), "{}", relay.log());
}

#[test]
fn ip_block_in_moderation_file_closes_connections_on_reload_or_upgrade() {
    for command in ["reload --db db", "upgrade --db db"] {
        let dir = test_dir();
        let relay = dir.serve("db");
        let mut client = relay.client();
        client.query("open", &json!({}));
        dir.write("db/moderation.json", r#"{"blocked_networks":[{"what":"192.0.2.1"}]}"#);
        dir.ok(command);
        client.query("still open", &json!({}));
        dir.write("db/moderation.json", r#"{"blocked_networks":[{"what":"127.0.0.1"}]}"#);
        dir.ok(command);
        assert_eq!(client.close_code(), 1008, "{command}");
    }
}

#[test]
fn socket_that_was_accepted_before_a_block_is_closed_after_its_handshake() {
    let dir = test_dir();
    let relay = dir.serve("db --set server.handshake_s_max=60");
    let socket = relay.raw();
    // Sockets are accepted in order, so connecting again proves that `socket` was accepted.
    relay.client();
    dir.ok("admin --db db blockip 127.0.0.1");
    let mut client = WsClient::upgrade(&relay.url, socket).unwrap();
    assert_eq!(client.close_code(), 1008);
    let read = std::io::Read::read(&mut relay.raw(), &mut [0]);
    assert!(!matches!(read, Ok(1..)), "a later socket is not served");
}

#[test]
fn admin_log_keeps_full_ban_reason_but_truncates_long_requests() {
    let dir = test_dir();
    let relay = dir.serve(&format!("db --set admin.pubkeys={PUBKEY}"));
    let key = "aa".repeat(32);
    let reason = "x".repeat(256);
    let description = "y".repeat(1_000);
    for words in [&["changerelaydescription", &description][..], &["banpubkey", &key, &reason]] {
        dir.ok(&format!("admin --db db {}", words.join(" ")));
        assert_eq!(admin(&dir, &relay.url, words).code, 0);
    }
    let logged = |method: &str| relay.log().matches(&format!(r#""method":"{method}""#)).count();
    eventually("both bans are logged", || logged("banpubkey") == 2);
    let log = relay.log();
    assert_eq!(log.matches(&format!(r#"{reason}"]}}"#)).count(), 4, "with the dry runs: {log}");
    assert_eq!(logged("changerelaydescription"), 2);
    assert!(!log.contains(&description), "{log}");
}

#[test]
fn all_keys_of_a_list_are_banned_or_the_command_fails() {
    let dir = test_dir();
    let _relay = dir.serve(&format!("db --set admin.pubkeys={PUBKEY}"));
    let [a, b, c] = ["aa", "bb", "cc"].map(|digits| digits.repeat(32));
    for (params, code, said, banned) in [
        (format!("{a} {}", &b[1..]), 1, "entry 2 of 2 is wrong", 0),
        (format!("{a} spam bot"), 1, "in quotes", 0),
        (format!("{a} {b} --dry-run"), 0, "", 0),
        (format!("{a} {PUBKEY} {b}"), 1, "stopped at entry 2 of 3", 1),
        (format!("{a} {b} {c}"), 0, "", 3),
    ] {
        let ran = dir.run(&format!("admin --db db banpubkey {params}"));
        assert!(ran.code == code && ran.stderr.contains(said), "{ran:?}");
        let listed = dir.ok("admin --db db listbannedpubkeys").stdout;
        assert_eq!(listed.matches("pubkey").count(), banned, "{params}");
    }
}

#[test]
fn reload_warns_that_set_flags_have_no_effect() {
    let dir = test_dir();
    let _relay = dir.serve("db");
    for (flags, warns) in [("--set db=db", false), ("--db db --set relay.name=new", true)] {
        assert_eq!(dir.ok(&format!("reload {flags}")).stderr.contains("has no effect"), warns);
    }
}
