//! Store tests on a simulated disk, with power cuts, IO errors and limited space.
#![cfg(target_os = "linux")]

mod full;
mod io_errors;
mod journal;
mod low_space;
mod page_sizes;
mod power_cut;
mod simulated;
#[path = "../test_store/mod.rs"]
mod test_store;
mod write_amplification;
mod writer;

fn is_non_ephemeral(event: &serde_json::Value) -> bool {
    !(20_000..30_000).contains(&event["kind"].as_u64().expect("a kind"))
}
