//! Mirrors that upload from inside a relay.

use zeolite_testkit::{TestDir, eventually, ids_of};

use super::{assert_id_not_leaked, import, members_only};
use crate::collector::harness::Collector;
use crate::collector::people::{ALICE, People};
use crate::collector::upstream::Upstream;

const RELAY: &str = env!("CARGO_BIN_EXE_zeolite-relay");

#[test]
fn members_only_relay_restores_public_events_and_keeps_its_own() {
    let mut people = People::new();
    let [secret, open] = [people.note(ALICE), people.note(ALICE)];
    let homes = [Upstream::start(), Upstream::start()];
    let list = people.relay_list(ALICE, &homes);
    homes[0].add_events([&list, &open]);
    let collector = Collector::new();
    import(&collector, std::slice::from_ref(&secret));
    let config = members_only(&mut people);
    let (url, alice) = (&homes[0].url, people.key(ALICE));
    let table =
        format!("url = '{url}'\npeople = ['{alice}']\nallow_private = true\nrestore = true");
    collector.write("a.toml", &format!("{config}[[mirror]]\n{table}"));
    let mut serve = collector.0.command_of(RELAY, "--db db --config a.toml --listen 127.0.0.1:0");
    let relay = zeolite_testkit::RelayProcess::start(&mut serve);
    relay.await_metric("zeolite_mirror_live{mirror=\"people\"}", 1);
    assert_eq!(homes[1].ids(), ids_of([&list, &open]));
    homes.iter().for_each(|home| assert_id_not_leaked(home, &secret));
    let status = collector.relay("status --db db").stdout;
    assert!(status.contains("restore holds back 1 event"), "{status}");
    assert!(status.contains(&format!("Restore: {url} has 2 of 2 events")), "{status}");

    // The note stays private even when the store is used without the members-only configuration.
    drop(relay);
    let summary =
        collector.collect(&format!("{} --restore --all-authors", people.alice_flags(url)));
    assert_eq!(summary["held_back"], 1);
    homes.iter().for_each(|home| assert_id_not_leaked(home, &secret));
}

#[test]
fn members_only_relay_warns_of_each_mirror_that_restores() {
    let mut people = People::new();
    let upstream = Upstream::start();
    let restores = format!("people = ['{}']\nrestore = true", people.key(ALICE));
    let tables = [
        ("down", String::new()),
        ("careful", restores.clone()),
        ("forced", format!("{restores}\nrestore_anyway = 'unconfirmed'")),
    ];
    let table =
        |(name, more)| format!("[[mirror]]\nname = '{name}'\nurl = '{}'\n{more}\n", upstream.url);
    let tables = tables.map(table).concat();
    let dir = TestDir::new(RELAY);
    dir.write("a.toml", members_only(&mut people) + &tables);
    let relay = dir.serve("db --config a.toml");
    eventually("the start is logged", || relay.log().contains("mirror forced "));
    for text in [relay.log(), dir.ok("status --db db").stdout] {
        let warning = |name: &str| {
            let words = format!("only members may read this relay, and mirror {name} ");
            text.lines().find(|line| line.contains(&words)).unwrap_or_default()
        };
        assert_eq!(warning("down"), "");
        assert!(warning("careful").contains("without a login"), "{text}");
        assert!(warning("forced").contains("members published only here"), "{text}");
    }

    dir.write("a.toml", format!("auth.make_public = true\n{tables}"));
    dir.ok("reload --db db");
    assert!(!dir.ok("status --db db").stdout.contains("only members"));
}
