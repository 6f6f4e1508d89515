//! Runs the guides on backing up people, personal relays and private relays.

use serde_json::{Value, json};
use zeolite_proto::PubKey;
use zeolite_testkit::{eventually, id_of, ids_of, now};

use super::runner::{Guide, section};
use crate::collector::people::{ALICE, BOB, People, STRANGER};
use crate::collector::upstream::{Upstream, dead_server};
use crate::support::ids_at;
use crate::tcp_server::TcpServer;

const COLLECTING_GUIDE: &str = include_str!("../../../../docs/collecting.md");
const PERSONAL_RELAY: &str = "Run a personal relay";

/// Test relays for Alice and her follows. She replied to an outsider; two follows use a dead relay.
struct Network {
    people: People,
    npub: String,
    index: Upstream,
    home: Upstream,
    /// The notes that a collector with `context` enabled must fetch.
    notes: Vec<Value>,
    old_contacts: Value,
    _dead: TcpServer,
}

impl Network {
    fn new() -> Self {
        let mut people = People::new();
        let [index, home] = [(); 2].map(|()| Upstream::start());
        let dead = dead_server();
        let parent = people.note(STRANGER);
        let reply = people.event(ALICE, 1, json!([["e", id_of(&parent), "", "root"]]));
        let notes = vec![parent, reply, people.note(BOB), people.addressed_to(ALICE, 1)];
        home.add_events(&notes);
        let old_contacts = people.contact_list(ALICE, &[BOB]);
        home.add_events([&old_contacts]);
        index.add_events(&[
            people.contact_list(ALICE, &[BOB, 3, 4]),
            people.relay_list(ALICE, &[&*home.url, &index.url]),
            people.relay_list(BOB, &[&home]),
        ]);
        for (follow, name) in [(3, "Dan"), (4, "Paula")] {
            index.add_events(&[
                people.relay_list(follow, &[dead.url()]),
                people.profile(follow, name),
            ]);
        }
        let npub = PubKey::from_hex(&people.key(ALICE)).expect("a key").to_npub();
        Self { people, npub, index, home, notes, old_contacts, _dead: dead }
    }
}

#[test]
fn personal_backup_guide_works() {
    let network = Network::new();
    let (backing_up, _) = COLLECTING_GUIDE.split_once(PERSONAL_RELAY).expect("it has the section");
    let mut guide = Guide::new(
        backing_up,
        &[
            ("--people npub1..", &format!("--people {}", network.npub)),
            ("\"npub1..\"", &format!("\"{}\"", network.npub)),
            ("wss://indexer.example", &format!("{} --allow-private", network.index.url)),
        ],
    );
    guide.run_remaining();
    let stored = ids_of(&guide.dir.ok("export --db copy").json_lines());
    assert!(stored.is_superset(&ids_of(&network.notes)));
    let old_lists = std::fs::read_to_string(guide.dir.path("old-lists.jsonl")).expect("the file");
    assert!(old_lists.contains(&id_of(&network.old_contacts)), "{old_lists}");
    assert!(network.index.ids().contains(&id_of(&network.notes[1])), "her reply is restored");
}

#[test]
fn personal_relay_collects_events_and_accepts_only_owner_writes() {
    let Network { mut people, npub, index, home, notes, _dead, .. } = Network::new();
    let mut guide = Guide::new(
        section(COLLECTING_GUIDE, PERSONAL_RELAY),
        &[("npub1..", &npub), ("wss://indexer.example", &index.url)],
    );
    guide.run_until("Start it");
    // The test relays are on loopback, which the collector would otherwise skip.
    guide.run("echo allow_private = true >> relay.toml", &[]);
    guide.run_until("With the Debian package");
    let relay = &guide.servers[0];
    // Ignore the open-file limit warning, which depends on the host rather than the guide.
    let is_warning = |line: &str| line.contains("WARN") && !line.contains("limit on open files");
    assert!(!relay.log().lines().any(is_warning), "{}", relay.log());
    people.skip_to(now());
    let new = people.note(BOB);
    home.add_events([&new]);
    eventually("an app reads all", || {
        ids_at(&relay.url).is_superset(&ids_of(notes.iter().chain([&new])))
    });

    let mut app = relay.client();
    app.publish(&people.note(ALICE));
    let others = [
        people.note(BOB),
        people.relay_list(STRANGER, &[&home]),
        people.addressed_to(ALICE, 1),
        people.addressed_to(ALICE, 1059),
    ];
    for event in others {
        let (is_accepted, _) = app.try_publish(&event).expect("the relay answers");
        assert!(!is_accepted, "{event}");
    }
    let before = ids_at(&relay.url);
    guide.servers.clear();
    assert!(ids_at(&guide.dir.serve("zeolite-data --config relay.toml").url).is_superset(&before));
}

#[test]
fn private_relay_guide_works() {
    let mut people = People::new();
    let [owner, guest] =
        [ALICE, BOB].map(|person| PubKey::from_hex(&people.key(person)).expect("a key").to_npub());
    let page = include_str!("../../../../docs/private-relay.md");
    let mut guide =
        Guide::new(page, &[("npub1..", &owner), ("GUEST_NPUB", &guest), ("'LINK'", "$link")])
            .after_installation();
    guide.run_until("Invite people");
    guide.assert_config_applied();
    let link = guide.printed.lines().last().expect("invite prints the link");
    people.skip_to(now());
    let join = people.event(BOB, 28_934, json!([["claim", link]]));
    let mut app = guide.servers[0].client();
    assert!(app.try_publish(&join).expect("an answer").0);
    guide.dir.write_lines(
        "profiles.jsonl",
        &[people.profile(ALICE, "Ada"), people.profile(BOB, "Grace")],
    );
    guide.run("zeolitectl import profiles.jsonl", &[]);

    guide.run_until("End an invitation");
    let link = guide.printed.lines().last().expect("invite prints the link").to_owned();
    guide.run(&format!("link='{link}'"), &[]);
    guide.run_remaining();
    guide.run("zeolitectl admin listinvitations $link", &["deleted"]);
    guide.run("zeolitectl status | grep '^members  1;'", &[]);

    guide.load_page(include_str!("../../../../docs/backup.md"), &[]);
    guide.run_remaining();
    guide.run("test -s var/backups/zeolite/backup-*/members.jsonl", &[]);
    guide.run("zeolitectl status", &["read only members"]);
}

#[test]
fn personal_relay_guide_works_with_debian_package() {
    let owner = PubKey::from_hex(&People::new().key(ALICE)).expect("a key").to_npub();
    let indexer = crate::support::Relay::start("");
    let page = section(COLLECTING_GUIDE, PERSONAL_RELAY);
    let (_, section) = page.split_once("## With the Debian package").expect("it has the section");
    let values = [("npub1..", &*owner), ("wss://indexer.example", &indexer.url)];
    let mut guide = Guide::new(section, &values).after_installation();
    guide.run_remaining();
    guide.assert_config_applied();
}
