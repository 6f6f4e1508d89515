//! Builds a temporary relay's configuration from the command line only. Environment variables are
//! ignored, because they may point to a real relay's store, port and mirrors.

use std::net::Ipv4Addr;

use anyhow::ensure;
use zeolite_proto::CpuFeature;
use zeolite_relay::config::{self, Resolved};
use zeolite_store::Durability;

use crate::args::{ServeArgs, Settings};

/// Size of the socket and query thread pools. Small, since dozens of relays may run at once.
const WORKER_THREADS: usize = 2;

/// A generous timeout, so that searches on a busy machine don't fail tests with partial results.
const SEARCH_MS_MAX: u64 = 10_000;

/// Loads the configuration. The caller must then point `db` at the temporary store.
pub(super) fn load(args: &ServeArgs, settings: &Settings) -> anyhow::Result<Resolved> {
    let Settings { db, config: file, set } = settings;
    let is_set = |key: &str| settings.set_keys().any(|set| set == key);
    ensure!(
        db.is_none() && !is_set("db"),
        "--temporary creates its own store, so it cannot be used with --db or --set db; fill that \
         store with --seed FILE, or omit --temporary"
    );
    let flags = [("listen", args.listen.as_ref())];
    let mut resolved = config::load_without_environment(file.as_deref(), set, &flags)?;
    if resolved.is_given("db") {
        resolved.warnings.push("--temporary ignores db in the configuration".to_owned());
    }
    if args.listen.is_none() && !is_set("listen") {
        if resolved.is_given("listen") {
            let warning = "--temporary ignores listen in the configuration; use --listen";
            resolved.warnings.push(warning.to_owned());
        }
        resolved.config.listen = (Ipv4Addr::LOCALHOST, 0).into();
    }
    resolved.warnings.extend(ignored_variables());
    apply_test_defaults(&mut resolved);
    Ok(resolved)
}

/// Returns a warning that lists the ignored `ZEOLITE_*` variables, if any are set.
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

/// Tunes only defaults that clients can't observe, so that tests see a real relay's behaviour.
fn apply_test_defaults(resolved: &mut Resolved) {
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
