//! End-to-end tests of `zeolite-relay`: its commands, exit codes and output, on real stores.

#[path = "../terminal/mod.rs"]
mod terminal;

mod admin;
mod app_data;
mod archive;
mod auth_across_reload;
mod backup_and_compact;
mod configuration;
#[cfg(target_os = "linux")]
mod connection_limits;
mod corpus;
mod corruption;
mod crash;
mod delete;
mod deployment_problems;
mod ephemeral_cache;
#[cfg(target_os = "linux")]
mod failing_disk;
mod feed;
mod file_formats;
mod foreign_database;
mod help;
mod import;
mod import_export_limits;
mod import_outcomes;
mod import_remote;
#[cfg(target_os = "linux")]
mod import_streams;
mod init;
mod input_values;
mod invalid_config;
mod invitations;
mod journal;
#[cfg(target_os = "linux")]
mod large_store;
mod lmdb_pages;
mod logs;
#[cfg(target_os = "linux")]
mod lone_events;
mod lost_configuration;
mod metrics_port;
mod ownership;
mod package;
mod policy_plugin;
mod postdated;
mod released_stores;
mod reload;
mod reload_rollback;
mod repair;
mod reported_sizes;
mod restore;
mod retention;
mod round_trip;
mod search;
mod shared_addresses;
mod shutdown;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod small_machine;
mod startup_wait;
mod status;
mod support;
mod systemd;
mod temporary;
mod terminal_escaping;
mod tls;
mod upgrade;
mod while_relay_runs;
