//! The configuration of a temporary relay. It comes from the command line alone: the environment may be
//! that of a real relay, with its store, its port and its mirrors.

use std::net::Ipv4Addr;

use anyhow::ensure;
use zeolite_proto::CpuFeature;
use zeolite_relay::config::{self, Resolved};
use zeolite_store::Durability;

use crate::args::{Settings, TemporaryArgs};

/// Threads for sockets, and for queries. Dozens of relays may share the machine.
const WORKER_THREADS: usize = 2;

/// A search that runs out of time returns fewer events. On a loaded machine that would fail tests.
const SEARCH_MS_MAX: u64 = 10_000;

/// The caller must set `db`.
pub(super) fn load(args: &TemporaryArgs<'_>) -> anyhow::Result<Resolved> {
    let Settings { db, config: file, set } = args.settings;
    ensure!(
        db.is_none() && !has_key(set, "db"),
        "--temporary creates its own store, so it cannot be used with --db or --set db; fill that \
         store with --seed FILE, or omit --temporary"
    );
    let flags = [("listen", args.listen)];
    let mut resolved = config::load_without_environment(file.as_deref(), set, &flags)?;
    if resolved.is_given("db") {
        resolved.warnings.push("--temporary ignores db in the configuration".to_owned());
    }
    if args.listen.is_none() && !has_key(set, "listen") {
        if resolved.is_given("listen") {
            let warning = "--temporary ignores listen in the configuration; use --listen";
            resolved.warnings.push(warning.to_owned());
        }
        resolved.config.listen = (Ipv4Addr::LOCALHOST, 0).into();
    }
    resolved.warnings.extend(ignored_variables());
    change_defaults(&mut resolved);
    Ok(resolved)
}

/// Whether one of the texts of `--set` is for this key.
fn has_key(set: &[String], key: &str) -> bool {
    set.iter().any(|text| text.split_once('=').is_some_and(|(name, _)| name.trim() == key))
}

/// Returns a warning that names them, if there are any.
fn ignored_variables() -> Option<String> {
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let is_ignored =
        |name: &String| name.starts_with("ZEOLITE_") && name != CpuFeature::OFF_VARIABLE;
    let names: Vec<_> = names.filter(is_ignored).collect();
    if names.is_empty() {
        return None;
    }
    Some(format!("--temporary ignores {}; use --set or --config", names.join(", ")))
}

/// Changes only defaults that clients do not see, so that a test meets the rules of a real relay.
fn change_defaults(resolved: &mut Resolved) {
    if !resolved.is_given("store.durability") {
        resolved.config.store.durability = Durability::Fast;
    }
    if !resolved.is_given("server.worker_threads") {
        resolved.config.server.worker_threads = Some(WORKER_THREADS);
    }
    if !resolved.is_given("query.worker_threads") {
        resolved.config.query.worker_threads = Some(WORKER_THREADS);
    }
    if !resolved.is_given("search.time_ms_max") {
        resolved.config.search.time_ms_max = SEARCH_MS_MAX;
    }
}
