//! Simulates months of relay operation. `just simulate-life` runs thousands of new seeds.

use zeolite_testkit::scaled;

/// Every seed that has failed in the past.
const REGRESSION_SEEDS: [u64; 62] = [
    40,
    39_555_266,
    200_550_122,
    567_281_215,
    700_513_972,
    736_265_638,
    797_530_201,
    798_705_068,
    1_181_447_536,
    1_373_832_536,
    1_384_276_445,
    1_436_583_684,
    1_678_235_070,
    1_776_947_667,
    1_792_764_501,
    1_799_852_282,
    1_974_966_531,
    2_013_302_126,
    2_098_746_098,
    2_140_472_891,
    2_216_703_539,
    2_255_379_708,
    2_264_300_531,
    2_267_737_673,
    2_334_878_841,
    2_338_456_931,
    2_471_626_938,
    2_583_945_868,
    2_809_689_863,
    2_933_933_660,
    3_230_685_697,
    3_451_681_908,
    3_474_465_535,
    3_633_725_777,
    3_635_063_191,
    3_741_058_123,
    3_789_544_262,
    3_881_284_578,
    3_892_627_082,
    3_957_771_798,
    4_014_977_892,
    4_240_573_492,
    4_790_412_385,
    4_823_235_003,
    5_148_408_004,
    5_157_182_127,
    5_308_786_135,
    5_677_420_192,
    5_722_320_447,
    5_928_533_965,
    6_162_355_679,
    6_293_872_952,
    7_474_955_394,
    7_543_449_090,
    8_489_266_152,
    8_584_982_977,
    9_939_424_579,
    10_782_477_887,
    11_052_358_025,
    11_789_835_617,
    12_331_455_632,
    17_313_538_000,
];

fn seeds() -> impl Iterator<Item = u64> {
    let count = (scaled(48 + REGRESSION_SEEDS.len() as u64) as usize).max(REGRESSION_SEEDS.len());
    REGRESSION_SEEDS.into_iter().chain(0..).take(count)
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn simulate(seeds: impl Iterator<Item = u64>) {
    let lives = zeolite_testkit::Lives::of(env!("CARGO_BIN_EXE_zeolite-relay"));
    // Run three at a time, because each simulation needs about 80 MB.
    let failed = lives.run_at_once(&Vec::from_iter(seeds), 3);
    assert!(failed.is_empty(), "the lives of these seeds have failed: {failed:?}");
}

#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
fn simulate(_seeds: impl Iterator<Item = u64>) {
    zeolite_testkit::skip("the simulation needs Linux with the GNU C library");
}

#[test]
fn combined_features_never_lose_or_expose_events() {
    simulate(seeds().filter(|seed| seed.is_multiple_of(2)));
}

#[test]
fn documented_guarantees_hold_with_configs_from_init() {
    simulate(seeds().filter(|seed| !seed.is_multiple_of(2)));
}

/// Seven consecutive seeds cover the seven scenarios, so run at least seven at any `TEST_DEPTH`.
#[test]
fn eviction_protects_events_of_regular_users() {
    simulate((0..scaled(7).max(7)).map(|nth| (1 << 32) + 2 * nth + 1));
}

/// Five consecutive seeds cover the five scenarios.
#[test]
fn floods_are_rejected_but_growth_and_catch_ups_are_not() {
    simulate((0..scaled(5).max(5)).map(|nth| (1 << 33) + 2 * nth + 1));
}

/// Seven consecutive seeds cover the scenarios.
#[test]
fn imports_and_mirrors_displace_little_and_lock_nobody_out() {
    simulate((0..scaled(7).max(7)).map(|nth| (1 << 34) + 2 * nth + 1));
}
