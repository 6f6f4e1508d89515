//! A `live_only` mirror's positions, at the relay implementations that the simulation models.

use std::time::Duration;

use rand::SeedableRng;
use zeolite_mirror::{Direction, Flow, Settings};
use zeolite_testkit::TestRng;

use crate::floods::stored_of;
use crate::simulator::START_TIME;
use crate::support::{HOUR, history, mirror, note};
use crate::upstream::Profile;

#[test]
fn download_reads_a_gap_of_many_pages_and_then_only_the_next_gap() {
    for profile in [Profile::Zeolite, Profile::Strfry, Profile::Strfry111, Profile::Nostream] {
        let rng = &mut TestRng::seed_from_u64(1);
        let settings = Settings { dir: Direction::Down, live_only: true, ..Settings::default() };
        let mut simulator = mirror(settings, profile.behaviour(), &history(50, 10, &[1]), rng);
        simulator.add_live_table(0);
        simulator.run(HOUR);
        simulator.save_positions();
        let missed =
            Vec::from_iter((0..1_500).map(|at| note(START_TIME + 3_600 + at / 3, at as usize % 3)));
        missed.iter().for_each(|event| _ = simulator.upstream.store.publish(event));
        simulator.restart_live_table(HOUR * 2, 0);
        simulator.run(HOUR * 4);
        assert_eq!(
            (stored_of(&missed, &simulator.local.store), simulator.stored()),
            (1_500, 1_500),
            "{profile:?}"
        );
        assert!(
            simulator.machine.live_position(Flow::Download).time.0 > START_TIME + 7_000,
            "{profile:?}"
        );

        simulator.save_positions();
        simulator.restart_live_table(Duration::ZERO, 0);
        simulator.run(HOUR * 5);
        assert!(
            simulator.upstream.served <= 1 && !simulator.machine.progress().is_incomplete(),
            "{profile:?}"
        );
    }
}
