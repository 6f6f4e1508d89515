//! Authors without write permission may still send deletion and vanish requests.

use serde_json::{Value, json};
use zeolite_testkit::{Factory, id_of, temp_dir};

use crate::support::{TIME, TestRelay, assert_rejected, count, pubkey, relay_in};

const FORMER_MEMBER: usize = 1;
const ONLY_MEMBERS: &str = "restricted: only members may write here";

/// Publishes `stored` to an open relay, then restarts it with only author 0 on the allowlist.
fn allowlist_relay(dir: &tempfile::TempDir, stored: &[Value]) -> TestRelay {
    let open = relay_in(dir.path(), |_| {});
    open.client().publish_all(stored);
    open.stop();
    relay_in(dir.path(), |config| {
        config.relay.urls = vec!["wss://relay.example".to_owned()];
        config.policy.authors_only = true;
        config.policy.authors = [pubkey(0)].into();
        config.policy.authors_denied = [pubkey(2)].into();
    })
}

#[test]
fn denied_author_can_vanish_but_not_spam_through_vanish_requests() {
    let (dir, mut factory) = (temp_dir(), Factory::new(1));
    let relay = allowlist_relay(&dir, &[factory.note(2, TIME, "old")]);
    let mut client = relay.client();
    let mut request = |url, content: &str| {
        factory.draft(2).kind(62).at(TIME + 1).tag(&["relay", url]).content(content).build()
    };
    let long = "buy now ".repeat(30_000);
    for refused in [request("wss://other.example", "buy"), request("ALL_RELAYS", &long)] {
        let (is_accepted, reason) = client.try_publish(&refused).unwrap();
        assert!(!is_accepted && reason.starts_with("blocked: "), "{reason}");
    }
    assert_eq!(count(&mut client, &json!({"kinds": [1]})), 1);
    let real = request("wss://relay.example/", "Please erase my data.");
    client.publish(&real);
    assert_eq!(client.query("all", &json!({})), [real]);
}

#[test]
fn former_member_can_delete_only_what_is_stored() {
    let (dir, mut factory) = (temp_dir(), Factory::new(1));
    let note = factory.note(FORMER_MEMBER, TIME, "old");
    let article = factory.draft(FORMER_MEMBER).kind(30_023).at(TIME).tag(&["d", "x"]).build();
    let of_member = factory.note(0, TIME, "stays");
    let relay = allowlist_relay(&dir, &[note.clone(), article, of_member.clone()]);
    let mut client = relay.client();
    let address = |d| format!("30023:{}:{d}", pubkey(FORMER_MEMBER));
    let mut deletion = |tag: &[&str], content: &str| {
        factory.draft(FORMER_MEMBER).kind(5).at(TIME + 1).tag(tag).content(content).build()
    };
    for tag in
        [["e", &id_of(&of_member)], ["e", &"ab".repeat(32)], ["a", &address("y")], ["t", "x"]]
    {
        assert_rejected(&mut client, &deletion(&tag, "buy"), ONLY_MEMBERS);
    }
    let long = deletion(&["e", &id_of(&note)], &"buy now ".repeat(30_000));
    assert!(!client.try_publish(&long).unwrap().0);
    client.publish(&deletion(&["e", &id_of(&note)], "a mistake"));
    client.publish(&deletion(&["a", &address("x")], ""));
    assert_eq!(client.query("rest", &json!({"kinds": [1, 30_023]})), [of_member]);
}

#[test]
fn former_member_can_delete_a_private_event_but_a_forgery_reveals_nothing() {
    let (dir, mut factory) = (temp_dir(), Factory::new(1));
    let to = pubkey(0).to_string();
    let message = factory.draft(FORMER_MEMBER).kind(4).at(TIME).tag(&["p", &to]).build();
    let deletion = factory.draft(FORMER_MEMBER).kind(5).tag(&["e", &id_of(&message)]).build();
    let relay = allowlist_relay(&dir, &[message]);
    let mut client = relay.client();
    let of_nothing = factory.draft(FORMER_MEMBER).kind(5).tag(&["e", &"ab".repeat(32)]).build();
    assert_rejected(&mut client, &of_nothing, ONLY_MEMBERS);
    let [with_target, without] =
        [(&deletion, &of_nothing), (&of_nothing, &deletion)].map(|(request, other)| {
            let mut forged = request.clone();
            forged["sig"] = other["sig"].clone();
            client.try_publish(&forged).unwrap()
        });
    assert!(!with_target.0 && with_target == without, "{with_target:?}");
    client.publish(&deletion);
}
