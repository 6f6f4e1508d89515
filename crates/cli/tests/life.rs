//! Simulated lives of the relay. `just simulate-life` runs thousands of new ones.

#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn live(seeds: impl Iterator<Item = u64>) {
    let lives = zeolite_testkit::Lives::of(env!("CARGO_BIN_EXE_zeolite-relay"));
    let failed = lives.run(&Vec::from_iter(seeds));
    assert!(failed.is_empty(), "the lives of these seeds have failed: {failed:?}");
}

#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
fn live(_seeds: impl Iterator<Item = u64>) {
    zeolite_testkit::skip("the simulation needs Linux with the GNU C library");
}

#[test]
fn nothing_is_lost_or_opened_when_features_meet() {
    live((0..48).step_by(2));
}

#[test]
fn four_guarantees_hold_with_the_files_of_init() {
    live((1..48).step_by(2));
}
