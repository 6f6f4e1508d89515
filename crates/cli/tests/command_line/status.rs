//! `status` says how a relay is doing, and `admin` what a ban removes.

use std::net::TcpListener;

use zeolite_testkit::{Factory, RelayProcess, eventually, id_of};

use crate::support::{PUBLIC, TIME, admin, test_dir};

#[test]
fn status_shows_the_relay_its_store_and_the_trouble_of_a_mirror() {
    let dir = test_dir();
    // It never answers.
    let upstream = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("ws://{}", upstream.local_addr().expect("an address"));
    dir.write("a.toml", format!("[[mirror]]\nname = 'mute'\nurl = '{url}'\ntimeout_s = 1"));
    let relay = dir.serve("store --config a.toml");
    let mut client = relay.client();
    client.publish(&Factory::new(1).note(0, TIME, "one"));
    eventually("the mirror has trouble", || dir.ok("status --db store").stdout.contains("trouble"));
    let shown = dir.ok("status --db store").stdout;
    for words in [
        &format!("process {}", relay.pid()),
        &format!("address  ws://{}", relay.addr),
        "clients  1 of",
        "health   ok",
        "events   1\n",
        "B in store",
        &format!("mirror   mute, from {}", &url["ws://".len()..]),
    ] {
        assert!(shown.contains(words), "no {words:?} in {shown}");
    }
    let json = dir.ok("status --db store --json").json();
    assert!(json["healthy"] == true && json["events"] == 1, "{json}");
    assert!(json["relay"]["mirrors"][0]["last_trouble"].is_string(), "{json}");
}

#[test]
fn status_of_a_stopped_relay_is_a_finding_and_of_no_store_a_failure() {
    let dir = test_dir();
    drop(dir.serve("store"));
    let stopped = dir.run("status --db store");
    assert!(stopped.code == 3 && stopped.stdout.contains("not running"), "{stopped:?}");
    assert!(stopped.stdout.contains("events   0"), "{stopped:?}");
    let missing = dir.run("status --db typo");
    assert!(missing.code == 1 && missing.stderr.contains("there is no store"), "{missing:?}");
    assert!(!dir.path("typo").exists());
}

#[test]
fn status_says_when_the_file_differs_from_what_is_in_force() {
    let dir = test_dir();
    dir.write("a.toml", "db = 'store'");
    let _relay = RelayProcess::start(&mut dir.command("--config a.toml --listen 127.0.0.1:0"));
    let json = || dir.ok("status --db store --json").json();
    let assert_says = |flags: &str, words: &str| {
        for format in ["", "--json"] {
            let shown = dir.ok(&format!("status --db store {flags} {format}")).stdout;
            assert!(shown.contains(words), "no {words:?} in {shown}");
        }
    };
    dir.write("a.toml", "# Only a comment is new.\ndb = 'store'");
    assert!(json()["config_differs"].is_null());
    dir.write("other.toml", "policy.authors_only = true");
    assert_says("--config other.toml", "everybody can write");

    dir.write("a.toml", "db = 'store'\npolicy.authors_only = true");
    assert_says("", "run `reload`: policy.authors_only");
    assert_eq!(json()["relay"]["unapplied_settings"][0], "policy.authors_only");
    dir.ok("reload --db store");
    assert!(json()["config_differs"].is_null());

    dir.write("a.toml", "db = 'moved'\npolicy.authors_only = true");
    dir.ok("reload --db store");
    assert_says("", "restart the relay: db");
    std::fs::remove_file(dir.path("a.toml")).expect("our file");
    assert_says("", "cannot read a.toml");
}

#[test]
fn ban_says_how_many_events_it_removes_and_its_dry_run_changes_nothing() {
    let dir = test_dir();
    let relay = dir.serve(&format!("store --set admin.pubkeys={PUBLIC}"));
    let mut factory = Factory::new(2);
    let notes: Vec<_> = (0..5).map(|at| factory.note(at as usize % 2, TIME + at, "")).collect();
    let mut client = relay.client();
    client.publish_all(&notes);
    let key = factory.pubkey(0);
    for (order, said) in [
        (format!("banpubkey {key}"), "3 events would be removed\n"),
        (format!("banevent {}", id_of(&notes[1])), "1 events would be removed\n"),
        ("disallowkind 1".to_owned(), "0 events would be removed\n"),
    ] {
        assert_eq!(dir.ok(&format!("admin --db store --dry-run {order}")).stdout, said);
        let words: Vec<_> = order.split(' ').chain(["--dry-run"]).collect();
        assert_eq!(admin(&dir, &relay.url, &words).stdout, said);
    }
    let blocking = dir.ok("admin --db store --dry-run blockip 127.0.0.1");
    assert_eq!(blocking.count("connections would be closed"), 1);
    assert_eq!(dir.run("admin --db store --dry-run banpubkey nobody").code, 1);
    assert!(!dir.path("store/moderation.json").exists());
    assert_eq!(dir.export("store").len(), 5);

    let ban = dir.ok(&format!("admin --db store banpubkey {key}"));
    assert_eq!((ban.stdout.as_str(), ban.count("events are being removed")), ("done\n", 3));
    let ban = admin(&dir, &relay.url, &["banpubkey", &factory.pubkey(1)]);
    assert_eq!((ban.stdout.as_str(), ban.count("events are being removed")), ("done\n", 2));
    eventually("the events are removed", || dir.export("store").is_empty());
}
