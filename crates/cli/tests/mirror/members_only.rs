//! A publicly readable relay collects nothing that an upstream serves only to its members.

use serde_json::{Value, json};
use zeolite_relay::config;
use zeolite_testkit::{CommandOutput, RelayProcess, eventually, ids_of};

use crate::collector::harness::Collector;
use crate::collector::people::{ALICE, BOB, People};
use crate::support::{Relay, finding, ids_at, publish};

const RELAY: &str = env!("CARGO_BIN_EXE_zeolite-relay");
const MIRROR: &str = env!("CARGO_BIN_EXE_zeolite-mirror");

/// Alice's store and key, and a members-only relay that she shares with Bob.
struct Fixture {
    people: People,
    store: Collector,
    private_relay: Relay,
    /// The settings that make a relay members-only.
    private: String,
}

impl Fixture {
    fn new() -> Self {
        let mut people = People::new();
        let store = Collector::new();
        store.write("key", &people.secret_key(ALICE));
        let members = [people.key(ALICE), people.key(BOB)];
        let private = format!(
            "[auth]\nmembers_only = true\nprompted = true\nhold_ms_max = 0\n\
             [policy]\nauthors_only = true\nauthors = {members:?}\n"
        );
        Self { people, store, private_relay: Relay::start(&private), private }
    }

    /// Publishes posts and then direct messages to the members-only relay. Returns both.
    fn post(&mut self) -> (Vec<Value>, Vec<Value>) {
        let people = &mut self.people;
        let to_alice = json!([["p", people.key(ALICE)]]);
        let to_bob = json!([["p", people.key(BOB)]]);
        let posts = vec![
            people.note(ALICE),
            people.event(BOB, 1, to_alice.clone()),
            people.event(ALICE, 5, json!([["e", "ab".repeat(32)]])),
        ];
        let messages = vec![
            people.event(ALICE, 4, to_bob),
            people.event(BOB, 4, to_alice.clone()),
            people.event(BOB, 1059, to_alice),
        ];
        people
            .log_in(ALICE, &self.private_relay.url)
            .publish_all(&[&posts[..], &messages].concat());
        (posts, messages)
    }

    fn serve(&self, config: &str) -> RelayProcess {
        self.store.write("a.toml", config);
        let line = "--db db --config a.toml --listen 127.0.0.1:0";
        RelayProcess::start(&mut self.store.0.command_of(RELAY, line))
    }

    fn reload(&self, config: &str) {
        self.store.write("a.toml", config);
        self.store.relay("reload --db db");
    }

    /// Publishes posts and direct messages, and checks that only the messages are copied.
    #[track_caller]
    fn check_only_messages_arrive(&mut self) -> Vec<Value> {
        let (posts, messages) = self.post();
        self.store.await_events(&messages);
        assert!(self.store.ids().is_disjoint(&ids_of(&posts)));
        posts
    }

    #[track_caller]
    fn await_status(&self, words: &str) {
        eventually(words, || self.store.relay("status --db db").stdout.contains(words));
    }
}

fn table(url: &str, more: &str) -> String {
    format!("[[mirror]]\nname = 'm'\nurl = '{url}'\nauth_key_file = 'key'\n{more}\n")
}

#[test]
fn collector_copies_members_only_posts_only_once_its_relay_is_private() {
    for auth_at in ["people", "all"] {
        let mut fixture = Fixture::new();
        let home = Relay::start("");
        let urls = [&home.url, &fixture.private_relay.url];
        let mut public = vec![
            fixture.people.relay_list(ALICE, &urls),
            fixture.people.relay_list(BOB, &urls),
            fixture.people.contact_list(ALICE, &[BOB]),
            fixture.people.note(BOB),
        ];
        publish(&home.url, &public);
        let (old_posts, old_messages) = fixture.post();
        let more = format!(
            "people = ['{}']\nfollows = true\ncontext = true\ninboxes = 'people'\n\
             allow_private = true\nauth_at = '{auth_at}'",
            fixture.people.key(ALICE)
        );
        let table = table(&home.url, &more);
        let relay = fixture.serve(&table);
        relay.await_metric("zeolite_mirror_live{mirror=\"m\"}", 1);
        fixture.store.await_events(&old_messages);
        let new_posts = fixture.check_only_messages_arrive();
        public.push(fixture.people.note(ALICE));
        publish(&home.url, &public[4..]);
        fixture.store.await_events(&public);
        assert_eq!(ids_at(&relay.url), ids_of(&public));
        fixture.await_status(&format!(
            "{}: events that the upstream serves",
            fixture.private_relay.url
        ));

        fixture.reload(&format!("{}{table}", fixture.private));
        fixture.store.await_events(&[old_posts, new_posts].concat());
    }
}

#[test]
fn two_way_mirror_copies_members_only_posts_only_while_republish_is_set() {
    let mut fixture = Fixture::new();
    let table = table(&fixture.private_relay.url, "dir = 'both'");
    let relay = fixture.serve(&table);
    let posts = fixture.check_only_messages_arrive();
    fixture.await_status("missing: events that the upstream serves only after authentication");
    let own = fixture.people.note(ALICE);
    relay.client().publish(&own);
    eventually("the note is uploaded", || {
        let mut member = fixture.people.log_in(ALICE, &fixture.private_relay.url);
        !member.query("own", &json!({"ids": [own["id"]]})).is_empty()
    });

    fixture.reload(&format!("auth.make_public = true\n{table}"));
    fixture.check_only_messages_arrive();
    fixture.reload(&format!("auth.republish = true\n{table}"));
    fixture.store.await_events(&posts);
    fixture.reload(&table);
    fixture.check_only_messages_arrive();
}

#[test]
fn republishing_relay_keeps_messages_private_despite_a_mistake_in_private_kinds() {
    let mut fixture = Fixture::new();
    let config = format!("auth.republish = true\n{}", table(&fixture.private_relay.url, ""));
    let relay = fixture.serve(&config);
    let (posts, messages) = fixture.post();
    fixture.store.await_events(&[posts.clone(), messages].concat());
    fixture.store.write("a.toml", &format!("auth.private_kinds = [78]\n{config}"));
    let reload = CommandOutput::of(&mut fixture.store.0.command_of(RELAY, "reload --db db"));
    assert!(reload.code == 1 && reload.stderr.contains("[4, 1059] private"), "{reload:?}");
    assert_eq!(ids_at(&relay.url), ids_of(&posts));

    fixture.store.write("a.toml", &config.replace("republish", "make_public"));
    let warnings = fixture.store.relay("config --config a.toml").stderr;
    assert!(warnings.contains("replace it with auth.republish"), "{warnings}");
}

#[test]
fn standalone_mirror_republishes_into_a_public_store_if_told_to() {
    let mut fixture = Fixture::new();
    let (posts, messages) = fixture.post();
    drop(fixture.serve(""));
    let url = &fixture.private_relay.url;
    fixture.store.collect(&format!("--from {url} --auth-key-file key --set auth.republish=true"));
    assert_eq!(fixture.store.ids(), ids_of(&[posts, messages].concat()));
}

#[test]
fn embedded_relay_republishes_if_told_to() {
    let mut fixture = Fixture::new();
    let (posts, _) = fixture.post();
    let path = |name| fixture.store.0.path(name);
    let table =
        table(&fixture.private_relay.url, "").replace("'key'", &format!("{:?}", path("key")));
    fixture.store.write("a.toml", &format!("auth.republish = true\n{table}"));
    let mut loaded = config::load_without_environment(Some(&path("a.toml")), &[], &[]).unwrap();
    loaded.config.db = path("db");
    loaded.config.listen.set_port(0);
    let (addr, _relay) = zeolite_relay::start(loaded.config).unwrap();
    eventually("the posts are public", || ids_at(&format!("ws://{addr}")) == ids_of(&posts));
}

#[test]
fn standalone_mirror_copies_members_only_posts_unless_the_store_is_served_publicly() {
    let mut fixture = Fixture::new();
    let flags = format!("--from {} --auth-key-file key", fixture.private_relay.url);
    let (posts, messages) = fixture.post();
    drop(fixture.serve(""));
    for mode in ["req", "auto"] {
        fixture.store.fail(&format!("{flags} --mode {mode}"), "members_only");
        assert_eq!(fixture.store.ids(), ids_of(&messages));
    }
    drop(fixture.serve(&fixture.private));
    fixture.store.collect(&format!("{flags} --config a.toml"));
    assert_eq!(fixture.store.ids(), ids_of(&[posts, messages].concat()));
}

#[test]
fn backup_of_members_only_posts_is_neither_served_publicly_nor_uploaded() {
    for is_collector in [false, true] {
        let mut fixture = Fixture::new();
        let (posts, _) = fixture.post();
        let mut flags = format!("--from {} --auth-key-file key", fixture.private_relay.url);
        if is_collector {
            flags += &format!(" --people {}", fixture.people.key(ALICE));
        }
        let mirror = |line: &str| {
            CommandOutput::of(&mut fixture.store.0.command_of(MIRROR, &format!("--db db {line}")))
        };
        let copied = mirror(&format!("--once {flags}"));
        assert!(copied.stderr.contains("is now for members only"), "{copied:?}");
        assert_eq!(fixture.store.has([&posts[0]]), [true]);

        let public = Relay::start("");
        let uploaded = mirror(&format!("--once --dir up --from {}", public.url));
        assert!(uploaded.stderr.contains("only members"), "{uploaded:?}");
        assert!(ids_at(&public.url).is_empty());
        let mut relay = fixture.store.0.command_of(RELAY, "--db db --listen 127.0.0.1:0");
        let started = CommandOutput::of(&mut relay);
        assert!(started.stderr.contains("is for members only"), "{started:?}");
        drop(fixture.serve(&fixture.private));
    }
}

#[test]
fn backup_made_with_a_key_from_a_public_relay_can_be_served_publicly() {
    let mut fixture = Fixture::new();
    let upstream = Relay::start("[auth]\nprompted = true");
    let to_alice = json!([["p", fixture.people.key(ALICE)]]);
    let events = [fixture.people.note(ALICE), fixture.people.event(BOB, 4, to_alice)];
    fixture.people.log_in(ALICE, &upstream.url).publish_all(&events);
    fixture.store.collect(&format!("--from {} --auth-key-file key", upstream.url));
    assert_eq!(fixture.store.ids(), ids_of(&events));
    assert_eq!(ids_at(&fixture.serve("").url), ids_of(&events[..1]));
}

#[test]
fn kind_that_is_private_upstream_is_copied_only_if_it_is_private_here() {
    let Fixture { mut people, store, .. } = Fixture::new();
    let private_drafts = "[auth]\nprompted = true\nprivate_kinds = [4, 1059, 21059, 30024]";
    let upstream = Relay::start(private_drafts);
    let events = [people.note(ALICE), people.event(ALICE, 30_024, json!([["d", "draft"]]))];
    people.log_in(ALICE, &upstream.url).publish_all(&events);
    for (auth, has_draft) in [("", false), (private_drafts, true)] {
        let table = table(&upstream.url, "");
        store.write("a.toml", &format!("relay.urls = ['wss://relay.example']\n{auth}\n{table}"));
        let summary = store.collect("--config a.toml");
        assert_eq!(store.has(events.each_ref()), [true, has_draft]);
        assert!(finding(&summary, "public_only").is_some(), "{summary}");
    }
}

#[test]
fn members_only_store_keeps_protected_posts_by_every_route() {
    for route in ["backup", "table", "job", "stopped"] {
        let mut fixture = Fixture::new();
        let url = fixture.private_relay.url.clone();
        let posts = [fixture.people.note(BOB), fixture.people.event(BOB, 9, json!([["-"]]))];
        fixture.people.log_in(BOB, &url).publish_all(&posts);
        let flags = format!("--from {url} --auth-key-file key");
        let tables = if route == "table" { table(&url, "") } else { String::new() };
        let config = format!("{}{tables}", fixture.private);
        let _relay = ["table", "job"].contains(&route).then(|| fixture.serve(&config));
        fixture.store.write("a.toml", &config);
        match route {
            "table" => {}
            "stopped" => _ = fixture.store.collect(&format!("{flags} --config a.toml")),
            _ => _ = fixture.store.collect(&flags),
        }
        fixture.store.await_events(&posts);
    }
}

#[test]
fn protected_posts_are_fetched_again_once_the_store_is_members_only() {
    let mut fixture = Fixture::new();
    let upstream = Relay::start("");
    let posts = [fixture.people.publish_protected(BOB, &upstream.url)];
    let flags = format!("--from {}", upstream.url);
    fixture.store.write("a.toml", &fixture.private.replace("members_only = true", ""));
    fixture.store.collect(&format!("{flags} --config a.toml"));
    assert!(fixture.store.ids().is_empty());
    fixture.store.write("a.toml", &fixture.private);
    fixture.store.collect(&format!("{flags} --config a.toml"));
    assert_eq!(fixture.store.ids(), ids_of(&posts));
}
