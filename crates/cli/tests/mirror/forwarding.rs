//! A `live_only` table passes on every new event, and no history, whatever interrupts it.

use serde_json::Value;
use zeolite_testkit::{Factory, eventually, ids_of, now};

use crate::collector::upstream::Upstream;
use crate::running_relay::Site;
use crate::support::{BASE, Ids, notes, publish};

fn table(peer: &Upstream, dir: &str) -> String {
    format!("[[mirror]]\nurl = '{}'\ndir = '{dir}'\nlive_only = true\nprivate = false\n", peer.url)
}

fn new_notes(seed: u64, count: usize) -> Vec<Value> {
    let mut factory = Factory::new(seed);
    (0..count).map(|number| factory.note(0, now(), &number.to_string())).collect()
}

/// Publishes new notes at the site's relay, and returns their ids.
fn accept(site: &Site, seed: u64, count: usize) -> Ids {
    let notes = new_notes(seed, count);
    publish(&site.relay().url, &notes);
    ids_of(&notes)
}

fn import(site: &Site, seed: u64) {
    site.dir.write_lines("import.jsonl", &new_notes(seed, 5));
    site.control("import import.jsonl");
}

/// Waits until a last note has arrived behind all others, and checks that the peer has no more.
#[track_caller]
fn assert_forwarded(site: &Site, peer: &Upstream, expected: &Ids) {
    let expected = expected | &accept(site, 99, 1);
    eventually("the notes are forwarded", || peer.ids().is_superset(&expected));
    assert_eq!(peer.ids(), expected);
}

fn restart(site: &mut Site, signal: &str) {
    site.stop(signal);
    site.start();
}

#[test]
fn backlog_survives_kills_stops_upgrades_and_reloads_without_what_was_imported() {
    let (peer, other) = (Upstream::start(), Upstream::start());
    let urls = format!("urls = ['{}', '{}']", peer.url, other.url);
    let one = table(&peer, "up");
    for (config, peer) in
        [(one.replace(&format!("url = '{}'", peer.url), &urls), &other), (one, &peer)]
    {
        let mut expected = peer.ids();
        let seed = if config.contains("urls") { 0 } else { 20 };
        peer.go_down();
        let mut site = Site::stopped(&config);
        import(&site, seed + 1);
        for (seed, signal) in [(seed + 2, "KILL"), (seed + 4, "TERM")] {
            site.start();
            expected.extend(accept(&site, seed, 10));
            site.stop(signal);
            import(&site, seed + 1);
        }
        site.control("compact --in-place");
        site.start();
        expected.extend(accept(&site, seed + 6, 10));
        site.configure(&format!("{config}filter = '{{\"kinds\":[1,5,62]}}'"));
        site.control("reload");
        expected.extend(accept(&site, seed + 7, 10));
        peer.come_back();
        site.control("upgrade");
        assert_forwarded(&site, peer, &expected);
    }
}

#[test]
fn events_accepted_before_the_first_connection_are_forwarded_and_not_repeated() {
    let peer = Upstream::start();
    peer.pause();
    let mut site = Site::running(&table(&peer, "up"));
    let expected = accept(&site, 1, 50);
    peer.resume();
    eventually("the position is saved", || saved(&site)["links"][0]["position"]["seq"] == 50);
    restart(&mut site, "KILL");
    assert_forwarded(&site, &peer, &expected);
    assert_eq!(peer.seen().published_kinds.len(), 51);
}

fn saved(site: &Site) -> Value {
    let json = std::fs::read(site.dir.path("db/forwarding.json")).unwrap_or_default();
    serde_json::from_slice(&json).unwrap_or_default()
}

#[test]
fn table_starts_at_the_end_after_a_restore_and_after_it_was_removed() {
    for is_restored in [true, false] {
        let peer = Upstream::start();
        peer.go_down();
        let mut site = Site::running(&table(&peer, "up"));
        accept(&site, 1, 5);
        if is_restored {
            site.control("backup backup");
            site.stop("TERM");
            site.control("restore backup");
            peer.come_back();
            site.start();
        } else {
            site.configure("");
            site.control("reload");
            import(&site, 2);
            peer.come_back();
            site.configure(&table(&peer, "up"));
            site.control("reload");
        }
        assert_forwarded(&site, &peer, &Ids::new());
    }
}

#[test]
fn download_resumes_with_the_events_and_removals_of_an_outage_and_no_history() {
    let mut factory = Factory::new(1);
    let peer = Upstream::with_events(&notes(2, BASE, 5));
    let filter = r##"filter = '{"kinds":[1,5],"#t":["tea"]}'"##;
    let mut site = Site::running(&format!("{}{filter}", table(&peer, "down")));
    let mut tea = |text| factory.draft(0).at(now()).content(text).tag(&["t", "tea"]).build();
    let (first, second) = (tea("first"), tea("second"));
    peer.add_events([&first]);
    eventually("the first note is there", || site.ids() == ids_of([&first]));
    site.stop("KILL");
    let target = first["id"].as_str().expect("an id");
    let deletion = factory.draft(0).kind(5).at(now()).tag(&["e", target]).build();
    let history = factory.draft(0).at(now() - 600).tag(&["t", "tea"]).build();
    peer.add_events([&second, &deletion, &history]);
    site.start();
    eventually("the gap is read", || site.ids() == ids_of([&second, &deletion]));
}

#[test]
fn gap_of_more_than_a_week_is_cut_short_and_reported() {
    for dir in ["up", "down"] {
        let peer = Upstream::start();
        peer.go_down();
        let mut site = Site::running(&table(&peer, dir));
        let [old, recent] = [8, 6].map(|days| Factory::new(1).note(0, now() - days * 86_400, ""));
        if dir == "up" {
            publish(&site.relay().url, &[old, recent.clone()]);
        } else {
            peer.add_events([&old, &recent]);
        }
        site.stop("TERM");
        let mut file = saved(&site);
        file["links"][0]["position"]["time"] = (now() - 9 * 86_400).into();
        site.dir.write("db/forwarding.json", file.to_string());
        peer.come_back();
        site.start();
        let copy = || if dir == "up" { peer.ids() } else { site.ids() };
        eventually("the last week has arrived", || copy() == ids_of([&recent]));
        let status = || site.dir.run("--config relay.toml status").stdout;
        eventually("the gap is reported", || status().contains("a week at most"));
    }
}

#[test]
fn corrupt_position_file_is_reported_and_replaced() {
    let peer = Upstream::start();
    let mut site = Site::stopped(&table(&peer, "up"));
    import(&site, 1);
    site.dir.write("db/forwarding.json", "{\"links\":[");
    site.start();
    assert_forwarded(&site, &peer, &Ids::new());
    assert!(site.relay().log().contains("cannot read forwarding.json"));
}
