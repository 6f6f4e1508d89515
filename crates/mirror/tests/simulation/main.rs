//! Tests the sync state machine against simulated relays and stores, on a virtual clock.
//!
//! Every run is generated from a seed, and a failure prints a replay command. Set `ZEOLITE_SEEDS=n`
//! to run more seeds.

#![allow(missing_docs, reason = "a test crate has no callers")]

mod age_limits;
mod bare_eose;
mod convergence;
mod coverage;
mod floods;
mod forwarding;
mod incomplete_responses;
mod khatru;
mod limits;
mod local_side;
mod other_relays;
mod quiet_weeks;
mod random_faults;
mod real_relays;
mod rejected_kinds;
mod rejections;
mod relay_mesh;
mod relay_to_relay;
mod sampling_checks;
mod scenarios;
mod self_healing;
mod simulator;
mod store;
mod support;
mod synced_feeds;
mod traffic_budgets;
mod uploads;
mod upstream;
mod upstream_behaviour;
