//! Integration tests of the store. Tests that spawn processes, interpose system calls or need the
//! CPU cores to themselves are separate test binaries.

mod archive;
mod arrival_order;
mod backup_and_stats;
mod check;
mod check_store;
#[cfg(target_os = "linux")]
mod cold_cache;
mod counts;
#[path = "../support/fake_id_events.rs"]
mod fake_id_events;
mod journal;
mod lookups;
mod map_full;
mod model;
mod oldest_first;
mod opening;
mod query_plans;
mod reconcile_sets;
mod reconcile_snapshots;
mod removal;
mod scan;
mod stale_entries;
#[path = "../test_store/mod.rs"]
mod test_store;
mod tombstones;
mod verify;
mod writer;
