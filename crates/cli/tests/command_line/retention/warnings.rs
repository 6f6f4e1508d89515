//! `import`, `reload` and `status` say when events are evicted or forwarded.

use serde_json::{Value, json};
use zeolite_proto::{EventParser, Timestamp, Verified};
use zeolite_store::{Options, Writer};
use zeolite_testkit::{CommandOutput, Factory, RelayProcess, TestDir, eventually, ids_of, now};

use super::DAY;
use crate::support::test_dir;

const MIB: u64 = 1 << 20;
const SMALL_LIMIT: &str = "store.events_bytes_max = '1 MiB'";
const ARGS: &str = "--config relay.toml --db db";

/// Returns notes that take 12 KiB each, so that 84 fit in 1 MiB. They are a minute apart, and the
/// first is `age_s` old.
fn notes(count: u64, age_s: u64) -> Vec<Value> {
    let (mut factory, start) = (Factory::new(1), now() - age_s);
    (0..count).map(|at| factory.draft(0).at(start + 60 * at).padded_to(10_000).build()).collect()
}

/// A store, with or without a relay running on it.
struct Site {
    relay: Option<RelayProcess>,
    dir: TestDir,
}

impl Site {
    fn new(config: &str, is_running: bool) -> Self {
        let dir = test_dir();
        let mut site = Self { relay: None, dir };
        site.configure(config);
        site.relay = is_running.then(|| site.dir.serve("db --config relay.toml"));
        site
    }

    /// Writes the configuration, and returns the report of the reload, if a relay is running.
    fn configure(&self, config: &str) -> String {
        self.dir.write("relay.toml", format!("store.retention_s = 1\n{config}"));
        let reload = |_| self.dir.ok(&format!("reload {ARGS}")).stdout;
        self.relay.as_ref().map(reload).unwrap_or_default()
    }

    fn import(&self, events: &[Value], flags: &str) -> CommandOutput {
        let lines: String = events.iter().map(|event| format!("{event}\n")).collect();
        self.dir.run_with(&format!("import - {ARGS} {flags}"), lines.as_bytes())
    }

    fn status(&self) -> Value {
        self.dir.run(&format!("status --json {ARGS}")).json()
    }

    /// Lets retention finish its work, and returns how many events are left.
    fn settle(&self) -> usize {
        if self.relay.is_none() {
            self.dir.ok(&format!("retention {ARGS}"));
        }
        eventually("the store fits", || {
            let status = self.status();
            status["limit_used_bytes"].as_u64() <= status["limit_bytes"].as_u64()
        });
        self.dir.export("db").len()
    }

    fn fill(&self) {
        self.import(&notes(100, 10 * DAY), "");
        assert!(self.settle() < 100);
    }
}

/// Returns the setting that a warning suggests.
#[track_caller]
fn suggested_limit(text: &str) -> &str {
    let start = text.find("store.events_bytes_max = \"").unwrap_or_else(|| panic!("{text}"));
    let length = text[start..].find("iB\"").expect("a size") + "iB\"".len();
    &text[start..start + length]
}

#[test]
fn oversized_import_exits_with_3_and_names_a_limit_that_keeps_everything() {
    for is_running in [false, true] {
        let site = Site::new(SMALL_LIMIT, is_running);
        let events = notes(300, 10 * DAY);
        let first = site.import(&events, "");
        assert_eq!((first.code, first.count("stored")), (3, 300), "{first:?}");
        assert_eq!(site.import(&events, "").code, 3, "a rerun does not fit either");
        assert!(site.settle() < 100);

        site.configure(suggested_limit(&first.stderr));
        let last = site.import(&events, "");
        assert_eq!(last.code, 0, "{last:?}");
        assert_eq!(site.settle(), 300);
    }
}

#[test]
fn recent_events_that_start_the_eviction_exit_with_3() {
    for is_running in [false, true] {
        let site = Site::new(SMALL_LIMIT, is_running);
        assert_eq!(site.import(&notes(82, 10 * DAY), "").code, 0);
        assert_eq!(site.import(&notes(4, 600), "").code, 3);
    }
}

#[test]
fn repeated_import_still_reports_the_eviction_that_it_will_start() {
    let site = Site::new(SMALL_LIMIT, false);
    assert_eq!(site.import(&notes(60, 10 * DAY), "").code, 0);
    let recent = notes(34, DAY);
    assert_eq!([(); 2].map(|()| site.import(&recent, "").code), [3, 3]);
}

#[test]
fn import_stops_before_it_evicts_a_quarter_and_is_whole_under_the_limit_that_it_names() {
    for is_running in [false, true] {
        let site = Site::new(SMALL_LIMIT, is_running);
        let (history, events) = (notes(40, 10 * DAY), notes(300, DAY));
        assert_eq!(site.import(&history, "").code, 0);
        let first = site.import(&events, "");
        assert!(first.code == 3 && first.stderr.contains("events were left out"), "{first:?}");
        assert_eq!(first.count("stored") + first.count("refused"), 300);
        site.settle();
        let kept = &ids_of(&site.dir.ok("export --db db").json_lines()) & &ids_of(&history);
        assert!((30..40).contains(&kept.len()), "{}", kept.len());

        site.configure(suggested_limit(&first.stderr));
        assert_eq!(site.import(&events, "").code, 0);
        assert_eq!(site.settle(), kept.len() + 300);
    }
}

#[test]
fn import_may_fill_the_space_of_expired_events() {
    let site = Site::new(SMALL_LIMIT, false);
    let (mut factory, stored_at) = (Factory::new(2), now() - 10 * DAY);
    let expiration = (stored_at + DAY).to_string();
    let expired = (0..40).map(|_| {
        let draft = factory.draft(0).at(stored_at).tag(&["expiration", &expiration]);
        let json = draft.padded_to(10_000).build().to_string();
        Verified::trusted(EventParser::new().parse(&json).unwrap())
    });
    let (_, admitter, committer) =
        zeolite_store::open(&site.dir.path("db"), Options::default()).unwrap();
    Writer::new(admitter, committer).insert(expired.collect(), Timestamp(stored_at)).unwrap();

    let imported = site.import(&notes(80, DAY), "");
    assert_eq!((imported.code, imported.count("stored")), (0, 80), "{imported:?}");
}

#[test]
fn import_may_fill_the_space_of_events_that_a_rule_will_remove() {
    let site = Site::new(SMALL_LIMIT, false);
    assert_eq!(site.import(&notes(40, 10 * DAY), "").code, 0);
    site.configure(&format!("{SMALL_LIMIT}\n[[retention]]\nage_s_max = '5d'"));
    let imported = site.import(&notes(80, DAY), "");
    assert_eq!((imported.code, imported.count("stored")), (0, 80), "{imported:?}");
    assert_eq!(site.settle(), 80);
}

#[test]
fn duplicates_versions_and_exempt_events_do_not_stop_an_import_into_a_store_in_use() {
    let mut factory = Factory::new(1);
    let config = format!("{SMALL_LIMIT}\n[[retention]]\nauthors = ['{}']", factory.pubkey(2));
    let recent = notes(30, DAY);
    let mut events = [&recent[..], &recent, &recent].concat();
    for at in 0..100 {
        let mut draft = |key, kind| {
            factory.draft(key).kind(kind).at(now() - DAY + at).padded_to(10_000).build()
        };
        events.extend([draft(1, 30_023), draft(2, 1), draft(10 + at as usize, 3)]);
    }
    for is_running in [false, true] {
        let site = Site::new(&config, is_running);
        site.import(&notes(40, 10 * DAY), "");
        let imported = site.import(&events, "");
        assert_eq!(imported.code, 0, "{imported:?}");
    }
}

#[test]
fn full_store_accepts_recent_events_quietly_but_reports_old_ones() {
    for is_running in [false, true] {
        let site = Site::new(SMALL_LIMIT, is_running);
        site.fill();
        for age_s in [DAY, 3_000] {
            let recent = site.import(&notes(15, age_s), "");
            assert!(recent.code == 0 && !recent.stderr.contains("warning"), "{recent:?}");
        }
        site.settle();
        for flags in ["--policy", ""] {
            let old = site.import(&notes(5, 100 * DAY), flags);
            assert!(old.code == 3 && old.stderr.contains("does not fit"), "{old:?}");
        }
    }
}

#[test]
fn import_uses_the_running_relays_limit_without_its_configuration() {
    let site = Site::new(SMALL_LIMIT, true);
    site.dir.write_lines("events", &notes(100, DAY));
    assert_eq!(site.dir.run("import events --db db").code, 3);
    assert_eq!(site.dir.ok("status --json --db db").json()["limit_bytes"], MIB);
}

#[test]
fn import_uses_the_retention_rules_in_force() {
    let owner = Factory::new(1).pubkey(1);
    let rule = |age| {
        format!("[[retention]]\nkinds = ['1-7']\nexcept_authors = ['{owner}']\nage_s_max = '{age}'")
    };
    let site = Site::new(&rule("30d"), true);
    let kept = Factory::new(1).draft(1).at(now() - 40 * DAY).build();
    site.dir.write_lines("events", &[notes(3, 40 * DAY), vec![kept]].concat());
    // The file allows these events, but the relay has not reloaded it.
    site.dir.write("relay.toml", rule("50d"));
    for args in ["--db db", ARGS] {
        let imported = site.dir.run(&format!("import events {args}"));
        assert!(imported.code == 3 && imported.stderr.contains(" 3 of these"), "{imported:?}");
    }
}

#[test]
fn exempt_and_replaced_events_do_not_count_against_an_import() {
    let mut factory = Factory::new(1);
    let config = format!("{SMALL_LIMIT}\n[[retention]]\nauthors = ['{}']", factory.pubkey(0));
    let mut events = notes(100, DAY);
    events.extend((0..100).map(|at| {
        let article = factory.draft(1).kind(30_023).tag(&["d", "a"]);
        article.at(now() - DAY + at).padded_to(10_000).build()
    }));
    for is_running in [false, true] {
        let imported = Site::new(&config, is_running).import(&events, "");
        assert_eq!(imported.code, 0, "{imported:?}");
    }
}

#[test]
fn events_past_an_age_limit_exit_with_3_and_name_an_age_that_keeps_them() {
    let events = [notes(100, 40 * DAY), notes(2, DAY)].concat();
    for (is_running, flags) in [(false, ""), (true, ""), (false, "--policy")] {
        let rule = |age| format!("[[retention]]\nage_s_max = '{age}'");
        let site = Site::new(&format!("{SMALL_LIMIT}\n{}", rule("30d")), is_running);
        let CommandOutput { code, stderr, .. } = site.import(&events, flags);
        assert!(code == 3 && stderr.contains("100 of these events"), "{stderr}");
        assert!(stderr.contains("\"41d\""), "{stderr}");
        assert!(!stderr.contains("does not fit"), "{stderr}");
        site.configure(&rule("41d"));
        assert_eq!(site.import(&events, flags).code, 0);
    }
}

#[test]
fn reload_warns_only_if_the_lower_limit_evicts() {
    let site = Site::new("", true);
    site.import(&notes(200, DAY), "");
    assert!(!site.configure("store.events_bytes_max = '3 MiB'").contains("evicted"));
    let report = site.configure(SMALL_LIMIT);
    assert_eq!(suggested_limit(&report), "store.events_bytes_max = \"3 MiB\"");
    eventually("status warns", || site.status().to_string().contains("size_limit_too_low"));
}

#[test]
fn status_shows_the_limit_its_use_and_the_history() {
    for is_running in [false, true] {
        let site = Site::new("", is_running);
        site.import(&notes(42, 10 * DAY), "");
        let text = || site.dir.run(&format!("status {ARGS}")).stdout;
        assert!(text().contains("limit    none\nhistory  reaches back 10.0 days"), "{}", text());
        assert_eq!(site.status()["limit_bytes"], json!(null));

        site.configure(SMALL_LIMIT);
        assert!(text().contains(" of 1.00 MiB used (49%)"), "{}", text());
        let status = site.status();
        let number = |field: &str| status[field].as_u64().expect(field);
        assert_eq!(number("limit_bytes"), MIB);
        assert_eq!(number("limit_used_bytes") * 100 / MIB, 49);
        assert_eq!(number("history_s") / DAY, 10);
    }
}

#[test]
fn init_prints_the_limit_that_it_wrote() {
    let dir = test_dir();
    let owner = Factory::new(1).pubkey(0);
    let printed = dir.ok(&format!("init public --domain relay.example --owner {owner}")).stdout;
    let file = std::fs::read_to_string(dir.path("relay.toml")).expect("it was written");
    let settings: toml::Table = file.parse().expect("TOML");
    let limit = settings["store"]["events_bytes_max"].as_str().expect("a size");
    assert!(printed.contains(&format!("(store.events_bytes_max) is {limit}.")), "{printed}");
}

#[test]
fn import_warns_first_if_a_live_only_mirror_will_forward_its_events() {
    let peer_dir = test_dir();
    let peer = peer_dir.serve("db");
    for (direction, is_running, warns) in
        [("up", true, true), ("both", true, true), ("down", true, false), ("up", false, false)]
    {
        let table = format!("name = 'peer'\nurl = '{}'\ndir = '{direction}'", peer.url);
        let site = Site::new(&format!("[[mirror]]\n{table}\nlive_only = true"), is_running);
        let CommandOutput { code, stderr, .. } = site.import(&notes(1, DAY), "");
        let is_warned = stderr.starts_with("warning: the live-only mirror peer will forward");
        assert_eq!((code, is_warned), (0, warns), "{direction}: {stderr}");
    }
}
