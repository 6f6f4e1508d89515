//! Invitations (NIP-43): codes, joining and leaving, and the lists that the relay signs.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use zeolite_relay::config::Config;
use zeolite_testkit::{Factory, WsClient, canonical_id, eventually, now, temp_dir};

use crate::admin::{self, ADMIN, command, command_error};
use crate::members_only::{NOT_A_MEMBER, client_as};
use crate::support::{TIME, TestRelay, assert_rejected, pubkey, relay, relay_in};

/// Alice is on the configured allowlist. The others need an invitation.
const ALICE: usize = 11;
const BOB: usize = 12;
const CAROL: usize = 13;
const DAVE: usize = 14;

const INVALID_CODE: &str = "restricted: that is an invalid invite code";
const ALREADY_MEMBER: &str = "duplicate: you are already a member of this relay";

pub(crate) fn configure(config: &mut Config) {
    admin::configure(config);
    config.auth.members_only = true;
    config.auth.hold_ms_max = 0;
    config.policy.authors_only = true;
    config.policy.authors = [pubkey(ALICE)].into();
    config.invites.enabled = true;
    config.invites.wrong_codes_per_min = 1_000;
}

fn request(author: usize, kind: u16, tags: Value) -> Value {
    Factory::new(1).draft(author).kind(kind).at(now()).tags(tags).build()
}

pub(crate) fn join_request(author: usize, code: &str) -> Value {
    request(author, 28_934, json!([["claim", code]]))
}

/// Sends a join request without authenticating, and returns the `OK` message.
fn join(relay: &TestRelay, author: usize, code: &str) -> String {
    let (is_accepted, text) =
        client_as(relay, &[]).try_publish(&join_request(author, code)).unwrap();
    assert_eq!(is_accepted, text.starts_with("info:") || text.starts_with("duplicate:"), "{text}");
    text
}

#[track_caller]
fn assert_joins(relay: &TestRelay, author: usize, code: &str) {
    assert_eq!(join(relay, author, code), format!("info: welcome to ws://{}", relay.addr));
}

fn leave(client: &mut WsClient, author: usize) -> (bool, String) {
    client.try_publish(&request(author, 28_936, json!([["-"]]))).unwrap()
}

fn new_code(relay: &TestRelay) -> String {
    command(relay, "createclaim", json!([])).as_str().unwrap().to_owned()
}

fn requested_code(relay: &TestRelay, author: usize) -> String {
    let events = client_as(relay, &[author]).query("invite", &json!({"kinds": [28_935]}));
    let [event] = &events[..] else { panic!("{events:?}") };
    assert_signed_by(relay, event);
    assert_eq!(event["tags"][1][0], "claim");
    event["tags"][1][1].as_str().unwrap().to_owned()
}

fn is_member(relay: &TestRelay, author: usize) -> bool {
    command(relay, "listmembers", json!([pubkey(author)])) != json!([])
}

/// Asserts that the event is protected (NIP-70) and signed by the relay's NIP-11 `self` key.
#[track_caller]
pub(crate) fn assert_signed_by(relay: &TestRelay, event: &Value) {
    assert_eq!((&event["pubkey"], &event["tags"][0]), (&relay.document()["self"], &json!(["-"])));
    assert_eq!(event["id"], canonical_id(event));
    let bytes = |name: &str| {
        let hex = event[name].as_str().unwrap();
        let mut bytes = vec![0; hex.len() / 2];
        faster_hex::hex_decode(hex.as_bytes(), &mut bytes).unwrap();
        bytes
    };
    let key = k256::schnorr::VerifyingKey::from_slice(&bytes("pubkey")).unwrap();
    key.verify_raw(&bytes("id"), &bytes("sig")[..].try_into().unwrap()).unwrap();
}

fn stored(relay: &TestRelay, filter: &Value) -> Vec<Value> {
    client_as(relay, &[ALICE]).query("stored", filter)
}

/// Waits until the relay's member list (kind 13534) has exactly these authors, and returns it.
fn await_member_list(relay: &TestRelay, authors: impl IntoIterator<Item = usize>) -> Value {
    let expected: BTreeSet<_> = authors.into_iter().map(|it| pubkey(it).to_string()).collect();
    let mut list = Value::Null;
    eventually("the signed list has the members", || {
        list = stored(relay, &json!({"kinds": [13_534]})).pop().unwrap_or_default();
        let tags = list["tags"].as_array().into_iter().flatten();
        let members = tags.filter(|tag| tag[0] == "member").map(|tag| tag[1].as_str().unwrap());
        members.map(str::to_owned).collect::<BTreeSet<_>>() == expected
    });
    assert_signed_by(relay, &list);
    list
}

/// Waits for the join and leave events about `author` to match `kinds`, at increasing timestamps.
fn await_announcements(relay: &TestRelay, author: usize, kinds: &[u16]) {
    let mut notices = Vec::new();
    eventually("the notices are signed", || {
        notices = stored(relay, &json!({"kinds": [8_000, 8_001], "#p": [pubkey(author)]}));
        notices.len() >= kinds.len()
    });
    notices.dedup_by_key(|notice| notice["created_at"].clone());
    assert_eq!(json!(notices.iter().rev().map(|it| &it["kind"]).collect::<Vec<_>>()), json!(kinds));
    notices.iter().for_each(|notice| assert_signed_by(relay, notice));
}

#[test]
fn invited_person_joins_writes_reads_and_leaves() {
    let relay = relay(configure);
    let mut bob = client_as(&relay, &[BOB]);
    let note = Factory::new(1).note(BOB, TIME, "hello");
    assert_rejected(&mut bob, &note, "restricted: only members may write here");
    assert_rejected(
        &mut bob,
        &join_request(BOB, ""),
        "restricted: you need an invite code to join",
    );

    let code = new_code(&relay);
    let protected = request(BOB, 28_934, json!([["-"], ["claim", format!(" {code}\n")]]));
    assert!(bob.try_publish(&protected).unwrap().1.starts_with("info: welcome"));
    bob.publish(&note);
    assert_eq!(bob.query("notes", &json!({"kinds": [1]})), [note]);
    for code in [code.as_str(), "", "wrong"] {
        assert_eq!(join(&relay, BOB, code), ALREADY_MEMBER);
    }
    let entry = &command(&relay, "listmembers", json!([pubkey(BOB)]))[0];
    assert_eq!((&entry["invited_by"], &entry["claim"]), (&json!(pubkey(ADMIN)), &json!(code)));
    await_member_list(&relay, [ALICE, BOB]);

    let mut other_device = client_as(&relay, &[BOB]);
    assert_eq!(leave(&mut other_device, BOB), (true, "info: you have left this relay".into()));
    bob.expect(json!(["CLOSED", "notes", NOT_A_MEMBER]));
    assert!(leave(&mut bob, BOB).1.starts_with("duplicate:"));
    await_member_list(&relay, [ALICE]);
    await_announcements(&relay, BOB, &[8_000, 8_001]);
    assert_joins(&relay, BOB, &code);
    await_announcements(&relay, BOB, &[8_000, 8_001, 8_000]);
}

#[test]
fn invalid_join_requests_are_rejected() {
    let relay = relay(configure);
    let code = new_code(&relay);
    let at = |time| Factory::new(1).draft(BOB).kind(28_934).at(time).tag(&["claim", &code]).build();
    let mut forged = join_request(BOB, &code);
    forged["sig"] = join_request(CAROL, &code)["sig"].take();
    for (event, words) in [
        (join_request(BOB, &code[1..]), INVALID_CODE),
        (join_request(BOB, &"ab".repeat(32)), INVALID_CODE),
        (request(BOB, 28_934, json!([])), "restricted: you need an invite code"),
        (request(BOB, 28_934, json!([["claim"]])), "restricted: you need an invite code"),
        (at(now() - 600), "restricted: created_at"),
        (at(now() + 3_600), "restricted: created_at"),
        (at(TIME), "restricted: created_at"),
        (forged, "invalid: the signature"),
        (request(BOB, 28_934, json!([["-"], ["claim", code]])), "auth-required:"),
    ] {
        let (is_accepted, text) = client_as(&relay, &[]).try_publish(&event).unwrap();
        assert!(!is_accepted && text.starts_with(words), "{event}: {text}");
    }
    assert!(!is_member(&relay, BOB));
}

#[test]
fn leave_request_needs_auth_and_cannot_remove_a_configured_member() {
    let relay = relay(configure);
    assert_joins(&relay, BOB, &new_code(&relay));
    let plain = request(BOB, 28_936, json!([]));
    for logins in [&[][..], &[CAROL], &[ALICE]] {
        assert!(!client_as(&relay, logins).try_publish(&plain).unwrap().0);
    }
    assert!(is_member(&relay, BOB));
    assert!(client_as(&relay, &[BOB]).try_publish(&plain).unwrap().0);

    command(&relay, "allowpubkey", json!([pubkey(CAROL)]));
    assert!(leave(&mut client_as(&relay, &[CAROL]), CAROL).0);
    assert!(leave(&mut client_as(&relay, &[ALICE]), ALICE).1.starts_with("restricted:"));
    assert_eq!([ALICE, BOB, CAROL].map(|it| is_member(&relay, it)), [true, false, false]);
}

#[test]
fn deleted_used_and_expired_codes_are_rejected() {
    let relay = relay(configure);
    assert_eq!(command(&relay, "createclaim", json!(["chosen by a client"])), true);
    command(&relay, "createclaim", json!(["for one person", "any", 1]));
    command(&relay, "createclaim", json!(["for one second", 1]));
    assert_joins(&relay, BOB, "chosen by a client");
    assert_joins(&relay, CAROL, "for one person");
    eventually("a code expires", || {
        command(&relay, "listclaims", json!([])) == json!(["chosen by a client"])
    });
    assert_eq!(command(&relay, "deleteclaim", json!(["chosen by a client"])), true);
    for (code, text, state) in [
        ("chosen by a client", INVALID_CODE, "deleted"),
        ("for one person", "restricted: that invite code is used up", "used"),
        ("for one second", "restricted: that invite code is expired", "expired"),
    ] {
        assert_eq!(join(&relay, DAVE, code), text);
        let entry = &command(&relay, "listinvitations", json!([code]))[0];
        let link = format!(
            "http://{}/?r=ws%3A%2F%2F127.0.0.1%3A{}&c={}",
            relay.addr,
            relay.addr.port(),
            code.replace(' ', "%20")
        );
        assert_eq!((&entry["state"], &entry["link"]), (&json!(state), &json!(link)));
    }
    assert!(is_member(&relay, BOB));
}

#[test]
fn invalid_parameters_are_rejected_without_echoing_the_code() {
    let relay = relay(configure);
    command(&relay, "createclaim", json!(["secret that exists"]));
    for (method, params, words) in [
        ("createclaim", json!(["secret"]), "cannot be guessed"),
        ("createclaim", json!(["secret that exists"]), "choose another"),
        ("createclaim", json!(["", "secret"]), "lifetime"),
        ("createclaim", json!(["", 0]), "lifetime"),
        ("createclaim", json!(["", null, 0]), "number of uses"),
        ("deleteclaim", json!(["secret unknown"]), "no such invite code"),
        ("revokeclaim", json!([]), "must be an invite code"),
    ] {
        let error = command_error(&relay, method, params);
        assert!(error.contains(words) && !error.contains("secret"), "{error}");
    }
    assert_eq!(command(&relay, "listclaims", json!([])), json!(["secret that exists"]));
}

#[test]
fn wrong_codes_are_rate_limited_per_ip_but_empty_codes_are_not() {
    let relay = relay(|config| {
        configure(config);
        config.invites.wrong_codes_per_min = 1;
    });
    let code = new_code(&relay);
    for _ in 0..3 {
        assert!(join(&relay, BOB, "").starts_with("restricted:"));
    }
    assert_joins(&relay, BOB, &code);
    assert_eq!(join(&relay, CAROL, "a guess"), INVALID_CODE);
    for code in ["another guess", &code] {
        assert!(join(&relay, DAVE, code).starts_with("rate-limited:"));
    }
    assert_eq!(join(&relay, BOB, ""), ALREADY_MEMBER);
}

#[test]
fn only_those_who_may_invite_get_a_code_by_req() {
    let relay = relay(|config| {
        configure(config);
        config.invites.inviters = [pubkey(BOB)].into();
    });
    let filter = json!({"kinds": [28_935]});
    for (logins, prefix) in
        [(&[][..], "auth-required:"), (&[DAVE], "restricted:"), (&[ALICE], "restricted:")]
    {
        let mut client = client_as(&relay, logins);
        client.send(&json!(["REQ", "invite", filter]));
        let closed = client.recv();
        assert!(
            closed[0] == "CLOSED" && closed[2].as_str().unwrap().starts_with(prefix),
            "{closed}"
        );
    }
    assert!(client_as(&relay, &[ALICE]).query("mixed", &json!({"kinds": [1, 28_935]})).is_empty());
    for filter in [json!({"since": now() + 900}), json!({"kinds": [28_935], "limit": 0})] {
        assert!(client_as(&relay, &[ADMIN]).query("none", &filter).is_empty());
    }
    assert_eq!(command(&relay, "listclaims", json!([])), json!([]));

    let code = requested_code(&relay, ADMIN);
    assert_eq!(requested_code(&relay, ADMIN), code);
    assert_joins(&relay, BOB, &code);
    assert_ne!(requested_code(&relay, BOB), code);
    command(&relay, "deleteclaim", json!([code]));
    assert_ne!(requested_code(&relay, ADMIN), code);
}

#[test]
fn revoking_a_code_removes_its_invitees_transitively() {
    let relay = relay(|config| {
        configure(config);
        config.invites.by_members = true;
    });
    let leaked = new_code(&relay);
    assert_joins(&relay, BOB, &leaked);
    let of_bob = requested_code(&relay, BOB);
    assert_joins(&relay, CAROL, &of_bob);
    assert_joins(&relay, DAVE, &requested_code(&relay, ALICE));
    let mut carol = client_as(&relay, &[CAROL]);
    carol.query("notes", &json!({"kinds": [1]}));

    assert_eq!(command(&relay, "dryrun", json!(["revokeclaim", leaked]))["members"], 2);
    assert!(is_member(&relay, CAROL));
    assert_eq!(command(&relay, "revokeclaim", json!([leaked])), json!({"claims": 2, "members": 2}));
    carol.expect(json!(["CLOSED", "notes", NOT_A_MEMBER]));
    await_member_list(&relay, [ALICE, DAVE]);
    for code in [&leaked, &of_bob] {
        assert_eq!(join(&relay, CAROL, code), INVALID_CODE);
    }
}

#[test]
fn banned_member_cannot_return_and_its_codes_stop_working() {
    let relay = relay(|config| {
        configure(config);
        config.invites.by_members = true;
    });
    let code = new_code(&relay);
    assert_joins(&relay, BOB, &code);
    let of_bob = requested_code(&relay, BOB);
    await_announcements(&relay, BOB, &[8_000]);
    command(&relay, "banpubkey", json!([pubkey(BOB)]));
    assert_eq!(join(&relay, BOB, &code), "restricted: this key is banned here");
    assert_eq!(join(&relay, CAROL, &of_bob), INVALID_CODE);
    await_announcements(&relay, BOB, &[8_000, 8_001]);
    command(&relay, "unbanpubkey", json!([pubkey(BOB)]));
    assert!(!is_member(&relay, BOB));
    assert_eq!(join(&relay, BOB, &code), INVALID_CODE);
    assert_joins(&relay, BOB, &new_code(&relay));
    command(&relay, "unallowpubkey", json!([pubkey(BOB)]));
    assert!(!is_member(&relay, BOB));
}

#[test]
fn removal_closes_the_code_from_an_administrators_app_and_the_app_gets_a_new_one() {
    for method in ["unallowpubkey", "banpubkey"] {
        let relay = relay(configure);
        let code = requested_code(&relay, ADMIN);
        assert_joins(&relay, BOB, &code);
        command(&relay, method, json!([pubkey(BOB)]));
        assert_eq!(join(&relay, CAROL, &code), INVALID_CODE, "{method}");
        assert_joins(&relay, CAROL, &requested_code(&relay, ADMIN));
    }
}

#[test]
fn app_gets_a_code_that_can_bring_a_removed_member_back() {
    let relay = relay(configure);
    let older = requested_code(&relay, ADMIN);
    assert_joins(&relay, BOB, &new_code(&relay));
    command(&relay, "unallowpubkey", json!([pubkey(BOB)]));
    assert!(join(&relay, BOB, &older).ends_with("ask for a new one"));
    assert_joins(&relay, BOB, &requested_code(&relay, ADMIN));
    assert_joins(&relay, CAROL, &older);
}

#[test]
fn member_who_left_can_return_with_an_older_code() {
    let relay = relay(configure);
    let older = new_code(&relay);
    assert_joins(&relay, BOB, &new_code(&relay));
    assert!(leave(&mut client_as(&relay, &[BOB]), BOB).0);
    assert_joins(&relay, BOB, &older);
}

#[test]
fn leaving_closes_no_code_but_a_later_ban_closes_every_code_that_the_key_used() {
    let relay = relay(configure);
    let codes = [new_code(&relay), new_code(&relay)];
    for code in &codes {
        assert_joins(&relay, BOB, code);
        assert!(leave(&mut client_as(&relay, &[BOB]), BOB).0);
    }
    assert_joins(&relay, CAROL, &codes[0]);
    command(&relay, "banpubkey", json!([pubkey(BOB)]));
    codes.iter().for_each(|code| assert_eq!(join(&relay, DAVE, code), INVALID_CODE));
    assert!(is_member(&relay, CAROL));
}

#[test]
fn join_leave_and_invite_events_never_reach_subscribers() {
    for is_enabled in [true, false] {
        let relay = relay(|config| {
            configure(config);
            config.invites.enabled = is_enabled;
            config.live.ephemeral_keep_s = 60;
        });
        let code = if is_enabled { new_code(&relay) } else { "none".to_owned() };
        let filter = json!({"authors": [pubkey(ALICE), pubkey(BOB)]});
        let mut listener = client_as(&relay, &[ALICE]);
        listener.query("all", &filter);
        let mut sender = client_as(&relay, &[ALICE, BOB]);
        // Send enough duplicates to put this client on the duplicate fast path.
        let note = Factory::new(1).note(ALICE, TIME, "first");
        (0..200).for_each(|_| assert!(sender.try_publish(&note).unwrap().0));
        listener.expect(json!(["EVENT", "all", note]));
        for (author, kind) in [(BOB, 28_934), (ALICE, 28_934), (ALICE, 28_935), (BOB, 28_936)] {
            sender.try_publish(&request(author, kind, json!([["claim", code]]))).unwrap();
        }
        let last = request(ALICE, 20_001, json!([]));
        sender.publish(&last);
        listener.expect(json!(["EVENT", "all", last]));
        assert_eq!(stored(&relay, &filter), [last, note]);
    }
}

#[test]
fn members_cannot_publish_relay_signed_kinds() {
    let relay = relay(configure);
    let mut alice = client_as(&relay, &[ALICE]);
    for kind in [8_000, 8_001, 13_534, 33_534] {
        let reason = "restricted: only the relay signs events of this kind";
        assert_rejected(&mut alice, &request(ALICE, kind, json!([])), reason);
    }
}

#[test]
fn invitations_are_advertised_and_offered_only_when_they_are_on() {
    let is_offered = |relay: &TestRelay| {
        let document = relay.document();
        let methods = command(relay, "supportedmethods", json!([]));
        [
            document["supported_nips"].as_array().unwrap().contains(&json!(43)),
            document["self"].is_string(),
            methods.as_array().unwrap().contains(&json!("createclaim")),
        ]
    };
    let inviting = relay(configure);
    assert_eq!(is_offered(&inviting), [true; 3]);
    assert!(inviting.document()["description"].as_str().unwrap().ends_with("for an invitation"));

    let open = relay(admin::configure);
    assert_eq!(is_offered(&open), [false; 3]);
    assert!(command_error(&open, "createclaim", json!([])).contains("invites.enabled"));
    let mut client = open.client();
    assert_rejected(
        &mut client,
        &join_request(BOB, "a"),
        "restricted: this relay does not accept invite codes",
    );
    assert!(client.try_publish(&join_request(BOB, "")).unwrap().0, "Flotilla probes every relay");
}

#[test]
fn member_list_is_truncated_to_event_limits_keeping_the_earliest_invitees() {
    for (bytes_max, tags_max, listed) in [(1_024, 100, 4), (1 << 19, 3, 2)] {
        let relay = relay(|config| {
            configure(config);
            config.limits.message_bytes_max = bytes_max;
            config.limits.event_tags_max = tags_max;
        });
        let code = new_code(&relay);
        for author in 20..30 {
            assert_joins(&relay, author, &code);
            // Members who join within the same millisecond would be sorted by pubkey instead.
            std::thread::sleep(std::time::Duration::from_millis(2));
        }
        assert!(leave(&mut client_as(&relay, &[20]), 20).0);
        let list = await_member_list(&relay, [ALICE].into_iter().chain(21..20 + listed));
        assert!(json!(["EVENT", "x".repeat(64), list]).to_string().len() <= bytes_max);
        await_announcements(&relay, 29, &[8_000]);
    }
}

#[test]
fn restart_keeps_members_codes_and_relay_key_and_updates_the_member_list() {
    let dir = temp_dir();
    let relay = relay_in(dir.path(), configure);
    let code = new_code(&relay);
    let key = relay.document()["self"].take();
    assert_joins(&relay, BOB, &code);
    await_announcements(&relay, BOB, &[8_000]);
    relay.stop();

    let relay = relay_in(dir.path(), |config| {
        configure(config);
        config.policy.authors.insert(pubkey(DAVE));
    });
    assert_eq!(relay.document()["self"], key);
    assert_joins(&relay, CAROL, &code);
    await_member_list(&relay, [ALICE, BOB, CAROL, DAVE]);
    [DAVE, CAROL, BOB].into_iter().for_each(|author| await_announcements(&relay, author, &[8_000]));
}

#[test]
fn restart_does_not_republish_an_evicted_join_announcement() {
    let dir = temp_dir();
    let limited = |config: &mut Config| {
        configure(config);
        config.store.events_bytes_max = Some(1 << 20);
        config.store.retention_s = 1;
    };
    let notices = json!({"kinds": [8_000], "#p": [pubkey(ALICE)]});
    let relay = relay_in(dir.path(), limited);
    await_announcements(&relay, ALICE, &[8_000]);
    let mut alice = client_as(&relay, &[ALICE]);
    let mut factory = Factory::new(1);
    let mut notes = (0..).map(|at| {
        factory.draft(ALICE).at(now()).content(&at.to_string()).padded_to(50_000).build()
    });
    eventually("the notice is evicted", || {
        alice.try_publish(&notes.next().unwrap()).unwrap();
        stored(&relay, &notices).is_empty()
    });
    relay.stop();

    let relay = relay_in(dir.path(), |config| {
        limited(config);
        config.policy.authors.insert(pubkey(DAVE));
    });
    await_announcements(&relay, DAVE, &[8_000]);
    assert_eq!(stored(&relay, &notices), [] as [Value; 0]);
}

#[test]
fn member_list_includes_roles_until_the_member_leaves() {
    let relay = relay(configure);
    assert_joins(&relay, BOB, &new_code(&relay));
    command(&relay, "createrole", json!(["mod"]));
    command(&relay, "assignrole", json!([pubkey(BOB), "mod"]));
    assert_eq!(
        await_member_list(&relay, [ALICE, BOB])["tags"][1],
        json!(["member", pubkey(BOB), "mod"])
    );
    assert!(leave(&mut client_as(&relay, &[BOB]), BOB).0);
    await_member_list(&relay, [ALICE]);
}

/// Waits until the profile of the NIP-11 `pubkey` has this name, and returns its `about` field.
fn await_owner_profile(relay: &TestRelay, name: &str) -> String {
    let filter = json!({"kinds": [0], "authors": [relay.document()["pubkey"]]});
    let mut content = Value::Null;
    eventually(name, || {
        let Some(profile) = stored(relay, &filter).pop() else { return false };
        assert_signed_by(relay, &profile);
        content = serde_json::from_str(profile["content"].as_str().unwrap()).unwrap();
        content["name"] == name
    });
    content["about"].as_str().unwrap().to_owned()
}

#[test]
fn relay_profile_tracks_the_relay_name_and_owner_name() {
    let relay = relay(|config| {
        configure(config);
        config.relay.name = Some("The Club".to_owned());
        config.relay.contact = Some(pubkey(ALICE).to_npub());
    });
    assert!(await_owner_profile(&relay, "Owner of The Club").ends_with(&pubkey(ALICE).to_npub()));
    let profile = Factory::new(1).draft(ALICE).kind(0).content(r#"{"name":"Alice"}"#).build();
    client_as(&relay, &[ALICE]).publish(&profile);
    command(&relay, "changerelayname", json!(["The \"Café\""]));
    await_owner_profile(&relay, "Alice (owner of The \"Café\")");
}

#[test]
fn relay_profile_reveals_the_admin_only_on_a_private_relay() {
    for members_only in [true, false] {
        let relay = relay(|config| {
            configure(config);
            config.relay.name = Some("The Club".to_owned());
            config.auth.members_only = members_only;
            config.auth.prompted = true;
        });
        let about = await_owner_profile(&relay, "Owner of The Club");
        assert_eq!(about.contains(&pubkey(ADMIN).to_npub()), members_only);
    }
}
