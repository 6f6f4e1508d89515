//! Generates a run's configuration from its seed: an `init` preset plus random features.

use std::fs;

use rand::RngExt;
use serde_json::{Value, json};

use super::authors::{MEMBERS, OWNER, PRIVILEGED};
use super::events::Event;
use super::relay::Role;
use super::{DAY, HOUR, Simulation, pick};
use crate::{TestRng, empty_file};

/// The relay URL used in `AUTH` events.
pub(super) const PUBLIC_URL: &str = "wss://relay.example";
pub(super) const CLIENT_MEMORY_BYTES: u64 = 8 << 20;
/// The audit (periodic resync) interval of mirrors and cluster nodes.
pub(super) const AUDIT_PERIOD_S: u64 = 600;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Public,
    Private,
    Personal,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    Down,
    Up,
    Both,
}

/// The settings that are fixed for a whole simulation run.
#[derive(Debug)]
pub(super) struct Setup {
    pub(super) purpose: Purpose,
    /// Only members may write.
    pub(super) has_members: bool,
    pub(super) has_archive: bool,
    pub(super) has_program: bool,
    pub(super) mirror: Option<Direction>,
    /// The mirror's `private` setting.
    pub(super) uploads_private: bool,
    /// Whether the mirror uses paginated `REQ`s instead of NIP-77.
    pub(super) reads_pages: bool,
    pub(super) has_collector: bool,
    pub(super) has_second_node: bool,
    /// The LMDB page size of the main relay's store.
    pub(super) page_bytes: usize,
}

/// The settings that a reload may change.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Limits {
    pub(super) bytes_max: Option<u64>,
    /// Retention rules, appended after the `init` rule that keeps the owner's events.
    pub(super) rules: Vec<Rule>,
    pub(super) retention_s: u64,
    pub(super) archive_age_s: Option<u64>,
    pub(super) has_search: bool,
    /// The memtable size. A low value makes even a small store flush and merge sorted runs.
    pub(super) head_events: u64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Rule {
    pub(super) kinds: &'static [u64],
    pub(super) author: Option<usize>,
    pub(super) age_s: Option<u64>,
}

impl Setup {
    pub(super) fn random(rng: &mut TestRng) -> Self {
        let purpose =
            pick(rng, &[Purpose::Public, Purpose::Public, Purpose::Private, Purpose::Personal]);
        let direction =
            pick(rng, &[Direction::Down, Direction::Down, Direction::Up, Direction::Both]);
        Self {
            purpose,
            has_members: purpose != Purpose::Public || rng.random_ratio(1, 4),
            has_archive: rng.random_ratio(1, 3),
            has_program: rng.random_ratio(1, 4),
            mirror: rng.random_ratio(2, 5).then_some(direction),
            has_collector: purpose == Purpose::Personal || rng.random_ratio(1, 8),
            has_second_node: rng.random_ratio(1, 5),
            reads_pages: rng.random_ratio(1, 4),
            page_bytes: pick(rng, &[4 << 10, 4 << 10, 4 << 10, 16 << 10]),
            // Draw from a copy, so that a seed's later choices do not depend on this one.
            uploads_private: rng.clone().random(),
        }
    }

    /// The collector of `init personal` also stores the events of non-members.
    pub(super) fn restricts_all_sources(&self) -> bool {
        self.has_members && self.purpose != Purpose::Personal
    }

    pub(super) fn pulls(&self) -> bool {
        matches!(self.mirror, Some(Direction::Down | Direction::Both))
    }

    /// Whether the mirror uploads this event. The upstream must never get any other from the nodes.
    pub(super) fn pushes(&self, event: &Event) -> bool {
        let is_public = self.purpose != Purpose::Private && !event.is_private();
        matches!(self.mirror, Some(Direction::Up | Direction::Both))
            && (is_public || self.uploads_private)
    }

    /// The relays in this run, in startup order.
    pub(super) fn roles(&self) -> Vec<Role> {
        let upstream = (self.mirror.is_some() || self.has_collector).then_some(Role::Upstream);
        let second = self.has_second_node.then_some(Role::Second);
        [upstream, second, Some(Role::Main)].into_iter().flatten().collect()
    }

    /// Whether the event can replicate from `from` to `to` by any route, including a round trip.
    pub(super) fn replicates(&self, event: &Event, from: Role, to: Role) -> bool {
        let fetches = self.pulls() || self.has_collector;
        match (from, to) {
            (Role::Upstream, Role::Upstream) => false,
            (Role::Upstream, _) => fetches,
            (_, Role::Upstream) => self.pushes(event),
            _ => self.has_second_node || (self.pushes(event) && fetches),
        }
    }
}

impl Limits {
    pub(super) fn random(rng: &mut TestRng) -> Self {
        let mut rules = vec![
            Rule { kinds: &[], author: Some(1), age_s: None },
            Rule { kinds: &[0, 7], author: None, age_s: Some(pick(rng, &[HOUR, 7 * DAY])) },
            Rule { kinds: &[], author: None, age_s: Some(pick(rng, &[30 * DAY, 365 * DAY])) },
        ];
        rules.retain(|_| rng.random_ratio(1, 4));
        Self {
            bytes_max: pick(rng, &[None, Some(1 << 20), Some(1 << 20), Some(3 << 19)]),
            rules,
            retention_s: pick(rng, &[1, 1, 60]),
            archive_age_s: pick(rng, &[None, Some(20 * DAY)]),
            has_search: rng.random(),
            head_events: pick(rng, &[64, 512, 262_144]),
        }
    }
}

impl Simulation {
    pub(super) fn init(&mut self) {
        let purpose = format!("{:?}", self.setup.purpose).to_lowercase();
        let owner = self.authors.factory.pubkey(OWNER);
        let mut line =
            format!("init {purpose} --config init.toml --domain {PUBLIC_URL} --owner {owner}");
        if self.setup.purpose == Purpose::Personal {
            line += &format!(" --from {}", self.relay(Role::Upstream).endpoint.url);
        }
        self.machine.dir.ok(&line);
        let store = self.machine.dir.path(Role::Main.name());
        fs::create_dir(&store).expect("a directory can be made");
        empty_file::create(&store, self.setup.page_bytes);
        self.machine.dir.write_private("mirror.key", self.authors.factory.secret_key(PRIVILEGED));
        self.machine.dir.write_private("cluster.key", "17".repeat(32));
    }

    pub(super) fn write_config(&mut self, role: Role) {
        let endpoint = self.relay(role).endpoint.clone();
        let mut config = match role {
            Role::Main | Role::Second => self.config_of_node(role),
            Role::Upstream | Role::Fresh => json!({
                "relay": {"urls": [PUBLIC_URL, endpoint.url]},
                "search": {"enabled": role == Role::Fresh && self.limits.has_search},
            }),
        };
        config["db"] = role.name().into();
        config["log"] = "info,zeolite_relay::conn::log=warn".into();
        config["listen"] = endpoint.addr.to_string().into();
        config["auth"]["prompted"] = true.into();
        config["auth"]["hold_ms_max"] = 0.into();
        config["auth"]["privileged_pubkeys"] = json!([self.authors.factory.pubkey(PRIVILEGED)]);
        // Raise the time limit, or searches on a slow machine would return partial results.
        if config["search"]["enabled"] == true {
            config["search"]["time_ms_max"] = 600_000.into();
        }
        let text = toml::to_string(&config).expect("the configuration has no null");
        self.machine.dir.write(&format!("{}.toml", role.name()), text);
    }

    fn config_of_node(&mut self, role: Role) -> Value {
        let text = fs::read_to_string(self.machine.dir.path("init.toml")).expect("init wrote it");
        let mut config: Value = toml::from_str(&text).expect("init writes TOML");
        // Keep only the `init` retention rule that is modelled.
        config["retention"] = json!([{"authors": [self.authors.factory.pubkey(OWNER)]}]);
        self.add_limits(&mut config);
        self.add_mirrors(&mut config, role);
        if self.setup.has_members {
            config["policy"]["authors_only"] = true.into();
            config["policy"]["authors"] =
                MEMBERS.map(|key| self.authors.factory.pubkey(key)).collect();
        }
        if self.setup.has_program {
            config["policy"]["plugin"] = self.machine.plugin_path().into();
        }
        if self.setup.has_second_node {
            let nodes = [Role::Main, Role::Second].map(|role| &self.relay(role).endpoint.url);
            config["cluster"] =
                json!({"nodes": nodes, "key_file": "cluster.key", "audit_s": AUDIT_PERIOD_S});
        }
        config
    }

    fn add_limits(&mut self, config: &mut Value) {
        let limits = &self.limits;
        let or_any = |limit: Option<u64>| limit.map_or(json!("any"), Value::from);
        config["store"]["events_bytes_max"] = or_any(limits.bytes_max);
        config["store"]["retention_s"] = limits.retention_s.into();
        config["store"]["head_events_max"] = limits.head_events.into();
        if self.setup.has_archive {
            config["store"]["archive"] = true.into();
            config["store"]["archive_age_s_max"] = or_any(limits.archive_age_s);
        }
        config["search"]["enabled"] = limits.has_search.into();
        config["server"]["client_memory_bytes_max"] = CLIENT_MEMORY_BYTES.into();
        for rule in &limits.rules {
            let authors = Vec::from_iter(rule.author.map(|key| self.authors.factory.pubkey(key)));
            let mut table = json!({"kinds": rule.kinds, "authors": authors});
            if let Some(age_s) = rule.age_s {
                table["age_s_max"] = age_s.into();
            }
            append(&mut config["retention"], table);
        }
    }

    fn add_mirrors(&mut self, config: &mut Value, role: Role) {
        let url = self.relay(Role::Upstream).endpoint.url.clone();
        if self.setup.has_collector {
            if self.setup.purpose != Purpose::Personal {
                let people = [self.authors.factory.pubkey(OWNER)];
                append(
                    &mut config["mirror"],
                    json!({"urls": [url], "people": people, "follows": true}),
                );
            }
            config["mirror"][0]["allow_private"] = true.into();
            config["mirror"][0]["audit_s"] = AUDIT_PERIOD_S.into();
        }
        if let Some(direction) = self.setup.mirror.filter(|_| role == Role::Main) {
            let dir = format!("{direction:?}").to_lowercase();
            let mode = if self.setup.reads_pages { "req" } else { "auto" };
            let mut mirror = json!({
                "name": "mirror", "url": url, "dir": dir, "mode": mode, "audit_s": AUDIT_PERIOD_S,
                "auth_key_file": "mirror.key", "private": self.setup.uploads_private,
            });
            // Reloads randomise `has_search`, so this switches the mirror's own plugin on and off.
            if self.setup.has_program && dir != "up" && self.limits.has_search {
                mirror["down_plugin"] = self.machine.plugin_path().into();
            }
            append(&mut config["mirror"], mirror);
        }
    }
}

fn append(tables: &mut Value, table: Value) {
    match tables {
        Value::Array(tables) => tables.push(table),
        none => *none = json!([table]),
    }
}
