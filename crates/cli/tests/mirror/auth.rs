//! Mirroring with `--auth-key-file` from upstreams that require authentication (NIP-42).

use std::os::unix::fs::PermissionsExt;

use zeolite_testkit::{CommandOutput, Factory, ids_of};

use crate::fake_relay::{Behaviour, FakeRelay};
use crate::fake_relay_auth::AuthPolicy;
use crate::support::{BASE, Mirror, Relay, mirror_between, notes, publish};

/// NIP-19's own example of a secret key.
pub(crate) const NSEC: &str = "nsec1vl029mgpspedva04g90vltkh6fvh240zqtv9k0t9af8935ke9laqsnlfe5";

/// The public key for `NSEC`.
pub(crate) const PUBKEY: &str = "7e7e9c42a91bfef19fa929e5fda1b72e0ebc1a4c1141673e2794234d86addf4e";

/// More requests than this indicate a retry storm.
const REQUESTS_MAX: usize = 20;

fn relay_with_auth(policy: AuthPolicy) -> FakeRelay {
    FakeRelay::start(Behaviour { policy: Some(policy), ..Behaviour::default() })
}

/// Writes a key file with permissions `mode` to the mirror's directory, and returns its path.
pub(crate) fn key_file(mirror: &Mirror, mode: u32) -> String {
    let path = mirror.0.path("login.key");
    std::fs::write(&path, format!("{NSEC}\n")).expect("a file can be written");
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).expect("it is ours");
    path.to_str().expect("a plain path").to_owned()
}

fn run(mirror: &Mirror, upstream: &FakeRelay, flags: &str) -> CommandOutput {
    let key = key_file(mirror, 0o600);
    mirror.run(&upstream.url, &format!("--once --auth-key-file {key} {flags}"))
}

/// Covers challenges sent on connect and on rejection, both directions, and both sync modes.
#[test]
fn rejected_requests_are_retried_after_auth() {
    for challenges_on_connect in [true, false] {
        for mode in ["negentropy", "req"] {
            let case = format!("asks first: {challenges_on_connect}, {mode}");
            let upstream =
                relay_with_auth(AuthPolicy { challenges_on_connect, ..AuthPolicy::ACCEPTS });
            let (theirs, ours) = (notes(31, BASE, 40), notes(32, BASE, 30));
            upstream.add_events(&theirs);
            let source = FakeRelay::start(Behaviour::default());
            source.add_events(&ours);
            let mirror = Mirror::new();
            mirror.ok(&source.url, "--once");
            let ran = run(&mirror, &upstream, &format!("--dir both --mode {mode}"));
            assert_eq!(ran.code, 0, "{case}: {ran:?}");
            let all = ids_of(&[theirs, ours].concat());
            assert_eq!((mirror.ids(), upstream.ids()), (all.clone(), all), "{case}: {ran:?}");
            assert!((1..=3).contains(&upstream.message_count("AUTH")), "{case}");
            let asked = upstream.message_count("REQ") + upstream.message_count("NEG-OPEN");
            assert!(asked <= REQUESTS_MAX, "{case}: a storm of {asked}");
        }
    }
}

/// The upstream rejects either the `AUTH` or the later requests. Neither causes a retry storm.
#[test]
fn rejected_key_ends_the_mirror() {
    let auth_error =
        AuthPolicy { auth_error: Some("restricted: not on the list"), ..AuthPolicy::ACCEPTS };
    let request_error =
        AuthPolicy { request_error: Some("restricted: members only"), ..AuthPolicy::ACCEPTS };
    for (policy, reason) in [(auth_error, "not on the list"), (request_error, "members only")] {
        let upstream = relay_with_auth(policy);
        upstream.add_events(&notes(34, BASE, 10));
        let mirror = Mirror::new();
        let ran = run(&mirror, &upstream, "");
        assert_eq!(ran.code, 1, "{ran:?}");
        assert!(ran.stderr.contains("refuses the mirror's key"), "{ran:?}");
        assert!(ran.stderr.contains(reason) && !ran.stderr.contains(NSEC), "{ran:?}");
        let asked = upstream.message_count("REQ")
            + upstream.message_count("NEG-OPEN")
            + upstream.message_count("AUTH");
        assert!(asked <= REQUESTS_MAX, "a storm of {asked}");
    }
}

#[test]
fn mirror_between_two_relays_authenticates_at_both() {
    let (from, into) = (
        relay_with_auth(AuthPolicy::ACCEPTS),
        relay_with_auth(AuthPolicy { challenges_on_connect: false, ..AuthPolicy::ACCEPTS }),
    );
    let events = notes(35, BASE, 40);
    from.add_events(&events);
    let keys = Mirror::new();
    let key = key_file(&keys, 0o600);
    let flags = format!("--once --auth-key-file {key}");
    let ran = mirror_between(&from.url, &into.url, &flags);
    assert!(ran.code == 1 && ran.stdout.contains("add --private"), "{ran:?}");
    assert!(into.ids().is_empty());
    let ran = mirror_between(&from.url, &into.url, &format!("{flags} --private"));
    assert_eq!(ran.code, 0, "{ran:?}");
    assert_eq!(into.ids(), ids_of(&events));
}

#[test]
fn key_file_that_others_may_read_is_rejected() {
    let upstream = relay_with_auth(AuthPolicy::ACCEPTS);
    let mirror = Mirror::new();
    let key = key_file(&mirror, 0o644);
    let ran = mirror.run(&upstream.url, &format!("--once --auth-key-file {key}"));
    assert_eq!(ran.code, 1, "{ran:?}");
    assert!(ran.stderr.contains("chmod 600") && !ran.stderr.contains(NSEC), "{ran:?}");
    assert_eq!(upstream.message_count("AUTH"), 0);
}

/// NIP-59: without a key that may read everything a mirror gets public events only.
#[test]
fn private_events_are_mirrored_with_a_privileged_key() {
    let upstream =
        Relay::start(&format!("[auth]\nprompted = true\nprivileged_pubkeys = [\"{PUBKEY}\"]\n"));
    let mut factory = Factory::new(36);
    let mut private = |kind: u16, at: u64| {
        let recipient = factory.pubkey(9);
        factory.draft(0).kind(kind).at(BASE + at).tag(&["p", &recipient]).build()
    };
    let open = notes(37, BASE, 20);
    let private: Vec<_> =
        (0..20).map(|at| private(if at % 2 == 0 { 4 } else { 1059 }, at)).collect();
    publish(&upstream.url, &open);
    publish(&upstream.url, &private);
    let all = ids_of(&[open.clone(), private].concat());
    for mode in ["negentropy", "req"] {
        let stranger = Mirror::new();
        stranger.ok(&upstream.url, &format!("--once --mode {mode}"));
        assert_eq!(stranger.ids(), ids_of(&open), "{mode}");
        let privileged = Mirror::new();
        let key = key_file(&privileged, 0o600);
        privileged.ok(&upstream.url, &format!("--once --mode {mode} --auth-key-file {key}"));
        assert_eq!(privileged.ids(), all, "{mode}");
    }
}
