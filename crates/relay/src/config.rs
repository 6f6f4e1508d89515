//! The configuration. `Config` mirrors the file: the setting `store.archive` is
//! `config.store.archive`.

pub(crate) mod host_limits;
mod ineffective_settings;
mod resolve;
mod tables;
#[cfg(test)]
mod tests;
mod unknown_keys;
pub(crate) mod usable_memory;
mod value_parsers;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde_json::json;
use sha2::{Digest, Sha256};
use zeolite_policy::{KindRule, Retention, RetentionRule, Rules};
use zeolite_proto::PrivateKinds;
use zeolite_session::{LoginTerms, SessionLimits};
use zeolite_settings::secrets::{hide_password, hide_possible_secrets};
use zeolite_settings::{Setting, Table, Value, non_default, parse_bytes, text};

pub(crate) use resolve::UPGRADE_VARIABLE;
pub use resolve::{file_bytes, load, load_without_environment};
pub use tables::*;

/// The TOML arrays of tables, such as `[[mirror]]`.
const TABLE_ARRAYS: [&str; 4] = ["mirror", "kind", "retention", "fee"];

/// Pairs of settings in which the first must not exceed the second.
const UPPER_BOUNDS: [(&str, &str); 8] = [
    ("query.default_limit", "query.max_limit"),
    ("limits.content_chars_max", "limits.message_bytes_max"),
    ("limits.message_bytes_max", "live.outbox_bytes_max"),
    ("store.head_bytes_max", "store.map_bytes"),
    ("store.events_bytes_max", "store.map_bytes"),
    ("clients.connection_events_per_s", "clients.events_per_s"),
    ("clients.connection_queries_per_s", "clients.queries_per_s"),
    ("clients.connection_bytes_per_s", "clients.bytes_per_s"),
];

/// The digest of the default rules in saved sync states. Another value would cause a resync.
const DEFAULT_RULES_DIGEST: u128 = 0xe5f9abcf_bf56637e_735828e7_9678c5a7;

/// A configuration, and where its values came from.
#[derive(Debug)]
pub struct Resolved {
    pub config: Config,
    pub warnings: Vec<String>,
    /// The unparsed value of each setting, by key.
    values: BTreeMap<String, Value>,
    /// Where each setting or table was set, such as `relay.toml:3`. Defaults have no entry.
    sources: BTreeMap<String, String>,
    file: Option<PathBuf>,
}

/// A hash of the settings that reject or remove events.
pub(crate) struct RulesDigest {
    pub(crate) digest: u128,
    /// Whether a size limit or retention rule can remove stored events.
    pub(crate) evicts: bool,
    pub(crate) retention: Arc<Retention>,
}

/// A `[[mirror]]` table as the operator wrote it, for detecting edits on reload. Unlike the
/// resolved settings, it doesn't depend on the current time or on the table's position in the file.
pub(crate) type RawMirrorTable = BTreeMap<String, Value>;

impl Resolved {
    /// Formats the effective configuration as TOML, with the source of each value. Secrets are
    /// redacted, and redacted values cannot be loaded again.
    pub fn to_toml(&self) -> String {
        self.config.clone().print(|Setting { name, key, .. }| match self.values.get(&key) {
            Some(value) => {
                format!("{name} = {} # {}\n", without_secrets(name, value), self.source(&[&key]))
            }
            None => format!("# {name} is not set\n"),
        })
    }

    /// Returns the changed keys, except `listen` and `db`. An added or removed table is listed
    /// once. Values are omitted because a mirror's URL may contain a secret.
    pub(crate) fn changed_since<'a>(&'a self, old: &'a Self) -> Vec<&'a str> {
        let keys = self.values.keys().chain(old.values.keys()).map(String::as_str);
        let changed = keys.filter(|key| match *key {
            "listen" | "db" => false,
            // Unless these are set, what the store remembers applies instead of their defaults.
            "auth.private_kinds" | "store.archive" if self.is_given(key) != old.is_given(key) => {
                true
            }
            _ => self.values.get(*key) != old.values.get(*key),
        });
        let is_in_one = |table: &str| {
            table.contains('.')
                && self.sources.contains_key(table) != old.sources.contains_key(table)
        };
        let names = changed.map(|key| match key.rsplit_once('.') {
            Some((table, _)) if is_in_one(table) => table,
            _ => key,
        });
        names.collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Returns the keys whose values differ from the running relay's, including `listen` and `db`.
    pub(crate) fn differences_from(&self, running: &Self) -> Vec<String> {
        let fixed =
            self.config.changed_restart_only_keys(running.config.listen, &running.config.db);
        fixed.into_iter().chain(self.changed_since(running)).map(str::to_owned).collect()
    }

    /// The file that `--config` or `ZEOLITE_CONFIG` named.
    pub fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// Whether the source is a regular (or since deleted) file, not a pipe that can't be reread.
    pub(crate) fn is_from_file(&self) -> bool {
        self.file.as_ref().is_some_and(|file| file.is_file() || !file.exists())
    }

    pub(crate) fn raw_mirror_table(&self, at: usize) -> RawMirrorTable {
        let prefix = format!("mirror.{at}.");
        let in_table = |(key, value): (&String, &Value)| {
            Some((key.strip_prefix(&prefix)?.to_owned(), value.clone()))
        };
        self.values.iter().filter_map(in_table).collect()
    }

    /// Whether the file, a variable or a flag sets this key, even to its default.
    pub fn is_given(&self, key: &str) -> bool {
        self.sources.contains_key(key)
    }

    /// Returns where the first explicitly set key in `keys` was set, or "default".
    fn source(&self, keys: &[&str]) -> &str {
        keys.iter().find_map(|key| self.sources.get(*key)).map_or("default", String::as_str)
    }

    /// Reads a numeric setting. Unlimited is `usize::MAX` for `query.*` keys, and otherwise `None`.
    fn number(&self, key: &str) -> Option<usize> {
        let number = parse_bytes(&text(self.values.get(key)?)?);
        if key.starts_with("query.") { number.or(Some(usize::MAX)) } else { number }
    }

    /// Turns `store.archive` on if it is unset, and the store remembers that it archives.
    fn adopt_remembered_archive(&mut self) {
        if !self.is_given("store.archive") && zeolite_store::is_archiving(&self.config.db) {
            self.config.store.archive = true;
            self.values.insert("store.archive".to_owned(), true.into());
            self.sources.insert("store.archive".to_owned(), "remembered by the store".to_owned());
        }
    }

    /// Fills in derived mirror settings, and returns an error for each conflict between settings.
    fn derive_and_validate(&mut self) -> Vec<String> {
        let mut errors = Vec::new();
        for (one, other) in UPPER_BOUNDS {
            let values = self.number(one).zip(self.number(other));
            if values.is_some_and(|(value, bound)| value > bound) {
                errors.push(format!("{}: {one} is above {other}", self.source(&[one, other])));
            }
        }
        let (one, other) = ("tls.certificate_file", "tls.key_file");
        if self.values.contains_key(one) != self.values.contains_key(other) {
            errors.push(format!("{}: set both {one} and {other}", self.source(&[one, other])));
        }
        let Rules { authors_only, follows_of, accept_mentions, .. } = &self.config.policy;
        for (one, is_set) in [
            ("policy.follows_of", !follows_of.is_empty()),
            ("policy.accept_mentions", *accept_mentions),
            ("auth.members_only", self.config.auth.members_only),
            ("invites.enabled", self.config.invites.enabled),
        ] {
            // Without `authors_only`, the relay would silently be open to everyone.
            if is_set && !authors_only {
                errors.push(format!(
                    "{}: {one} needs policy.authors_only = true",
                    self.source(&[one])
                ));
            }
        }
        if self.config.search.enabled && !cfg!(feature = "search") {
            let source = self.source(&["search.enabled"]);
            errors
                .push(format!("{source}: search.enabled needs a build with the feature `search`"));
        }
        let cluster = &self.config.cluster;
        let source = self.source(&["cluster", "cluster.node", "cluster.nodes", "cluster.nats"]);
        errors.extend(cluster.check().err().map(|why| format!("{source}: {why}")));
        if cluster.is_on() && !self.config.negentropy.enabled {
            errors.push(format!("{source}: a cluster needs negentropy.enabled = true"));
        }
        errors.extend(self.empty_mirror_lists());
        let Config { mirror, kind, retention, fee, .. } = &mut self.config;
        let mirrors = (0..mirror.len()).map(|at| {
            let (earlier, later) = mirror.split_at_mut(at);
            ("mirror", at, later[0].complete(earlier))
        });
        let kinds = kind.iter().enumerate().map(|(at, KindRule { kind: number, .. })| {
            let is_first = kind[..at].iter().all(|other| other.kind != *number);
            let twice = || format!("kind {number} is configured twice");
            ("kind", at, is_first.then_some(()).ok_or_else(twice))
        });
        let rules = retention.iter().enumerate().map(|(at, rule)| ("retention", at, rule.check()));
        let fees = fee.iter().enumerate().map(|(at, fee)| ("fee", at, fee.check()));
        for (array, at, checked) in mirrors.chain(kinds).chain(rules).chain(fees) {
            if let Err(why) = checked {
                let table = format!("{array}.{at}");
                errors.push(format!("{}: {table}: {why}", self.sources[&table]));
            }
        }
        errors
    }

    /// Returns an error for each explicitly empty `urls` or `people` list. It would be treated as
    /// unset, so the mirror would connect to the default `url`, or copy all authors.
    fn empty_mirror_lists(&self) -> Vec<String> {
        let mut errors = Vec::new();
        for (at, mirror) in self.config.mirror.iter().enumerate() {
            for (name, is_empty, next_step) in [
                ("urls", mirror.urls.is_empty(), "name at least one upstream"),
                (
                    "people",
                    mirror.people.is_empty(),
                    "add a public key, or remove the setting to copy all authors",
                ),
            ] {
                let key = format!("mirror.{at}.{name}");
                if is_empty && let Some(source) = self.sources.get(&key) {
                    errors.push(format!("{source}: {key} is empty; {next_step}"));
                }
            }
        }
        errors
    }
}

/// Whether `path` looks like a secret key that was pasted in place of a file name.
pub(crate) fn looks_like_secret_key(path: &Path) -> bool {
    let name = path.to_string_lossy();
    !name.contains(['/', '.']) && hide_possible_secrets(&name) != name && !path.exists()
}

fn without_secrets(name: &str, value: &Value) -> Value {
    match value.as_str() {
        Some(url) if name == "proxy" => hide_password(url).into(),
        Some(command) if name.ends_with("plugin") => hide_possible_secrets(command).into(),
        _ => value.clone(),
    }
}

/// A configuration file with every setting: its explanation, and its default commented out.
pub fn example() -> String {
    let text = Config::with_table_arrays(|_| 1).print(
        |Setting { name, help, accepts, default, .. }| {
            let value = default.map_or_else(|| format!("<{accepts}>"), |value| value.to_string());
            format!("\n# {help}\n#{name} = {value}\n")
        },
    );
    format!(
        "# To change a setting, uncomment it by removing the leading #.\n{}",
        text.replace("\n[[", "\n#[[")
    )
}

impl Config {
    /// Returns the relay URL for the listen address, plus its localhost aliases.
    pub(crate) fn local_urls(&self, addr: std::net::SocketAddr) -> Vec<String> {
        let scheme = self.tls.scheme();
        let mut names = vec![format!("{scheme}://{addr}")];
        if addr.ip().is_loopback() || addr.ip().is_unspecified() {
            let port = addr.port();
            names.extend(
                ["localhost", "127.0.0.1", "[::1]"].map(|host| format!("{scheme}://{host}:{port}")),
            );
        }
        names
    }

    /// Returns the default configuration, with `entries(name)` tables in each of [`TABLE_ARRAYS`].
    fn with_table_arrays(entries: impl Fn(&str) -> usize) -> Self {
        Self {
            mirror: vec![Default::default(); entries("mirror")],
            kind: vec![KindRule::default(); entries("kind")],
            retention: vec![RetentionRule::default(); entries("retention")],
            fee: vec![Fee::default(); entries("fee")],
            ..Self::default()
        }
    }

    fn print(&mut self, line: impl Fn(Setting<'_>) -> String) -> String {
        let (mut out, mut table) = (String::new(), String::new());
        for setting in self.settings("") {
            if setting.table != table {
                table.clone_from(&setting.table);
                out += &match table.split_once('.') {
                    Some((array, _)) => format!("\n[[{array}]]\n"),
                    None => format!("\n[{table}]\n"),
                };
            }
            out += &line(setting);
        }
        out
    }

    /// Resets `listen` and `db` to their running values, since changing them needs a restart.
    /// Returns a warning for each one that differed.
    pub(crate) fn keep_restart_only_settings(
        &mut self,
        listen: SocketAddr,
        db: &Path,
    ) -> Vec<String> {
        let changed = self.changed_restart_only_keys(listen, db);
        (self.listen, self.db) = (listen, db.into());
        changed.iter().map(|key| format!("the change of {key} needs a restart")).collect()
    }

    fn changed_restart_only_keys(&self, listen: SocketAddr, db: &Path) -> Vec<&'static str> {
        let differs = [("listen", self.listen != listen), ("db", self.db != db)];
        differs.into_iter().filter_map(|(key, differs)| differs.then_some(key)).collect()
    }

    /// Whether the store in `dir` archives under this configuration, given what it remembers.
    pub fn archives(&self, dir: &Path) -> bool {
        self.store.archive || (!self.store.is_archive_set && zeolite_store::is_archiving(dir))
    }

    /// The rules for events, from `policy`, `[[kind]]`, `[[retention]]` and `store`.
    pub fn rules(&self) -> Rules {
        let retention = Retention {
            rules: self.retention.clone(),
            bytes_max: self.store.events_bytes_max.map(|bytes| bytes as u64),
            archive_age_s_max: self.store.archive_age_s_max,
        };
        let own_urls = self.relay.urls.clone();
        Rules { of_kinds: self.kind.clone(), retention, own_urls, ..self.policy.clone() }
    }

    pub(crate) fn rules_digest(&self) -> RulesDigest {
        let rules = self.rules();
        let evicts = rules.retention.bytes_max.is_some() || !rules.retention.rules.is_empty();
        let fingerprint = self.rules_fingerprint();
        let digest = if fingerprint == Self::default().rules_fingerprint() {
            DEFAULT_RULES_DIGEST
        } else {
            u128::from_be_bytes(
                *Sha256::digest(fingerprint).first_chunk().expect("a hash is longer"),
            )
        };
        RulesDigest { digest, evicts, retention: Arc::new(rules.retention) }
    }

    /// The non-default settings that reject, leave out or remove events. Mirrors save its hash with
    /// their sync state, and resync if it changes.
    fn rules_fingerprint(&self) -> String {
        let StoreConfig { events_bytes_max, archive_age_s_max, .. } = &self.store;
        let kinds: Vec<_> = self.kind.iter().map(non_default).collect();
        let retention: Vec<_> = self.retention.iter().map(non_default).collect();
        let parts = json!([
            ["policy", non_default(&self.policy)],
            ["limits", non_default(&self.limits)],
            ["kind", kinds],
            ["retention", retention],
            ["store.events_bytes_max", events_bytes_max],
            ["store.archive_age_s_max", archive_age_s_max],
            ["relay.urls", self.relay.urls],
            ["auth.republish", self.auth.republish],
        ]);
        parts.to_string()
    }

    pub(crate) fn session_limits(&self) -> SessionLimits {
        let NegentropyConfig { enabled, sessions_max, .. } = self.negentropy;
        let reconciliations_max = if enabled { sessions_max } else { 0 };
        SessionLimits {
            reconciliations_max,
            offers_search: self.search.enabled,
            ..self.limits.clone()
        }
    }

    /// The kinds that only their parties may read, and the keys that are exempt from that rule.
    pub fn private_kinds(&self) -> Arc<PrivateKinds> {
        let LoginTerms { private_kinds, privileged_pubkeys, .. } = &self.auth;
        let (kinds, pubkeys) = (private_kinds.iter().copied(), privileged_pubkeys.iter().copied());
        Arc::new(PrivateKinds::new(kinds, pubkeys))
    }
}
