//! Simulated lives of the relay. `just simulate-life` runs thousands of new ones.

#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[test]
fn nothing_is_lost_or_opened_when_features_meet() {
    const LIVES: u64 = 24;

    let lives = zeolite_testkit::Lives::of(env!("CARGO_BIN_EXE_zeolite-relay"));
    let failed = lives.run(&Vec::from_iter((0..LIVES).map(|nth| 2 * nth)));
    assert!(failed.is_empty(), "the lives of these seeds have failed: {failed:?}");
}

#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
#[test]
fn nothing_is_lost_or_opened_when_features_meet() {
    zeolite_testkit::skip("the simulation needs Linux with the GNU C library");
}
