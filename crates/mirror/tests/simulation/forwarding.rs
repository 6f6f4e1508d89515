//! A `live_only` mirror's positions, at the relay implementations that the simulation models.

use std::time::Duration;

use rand::SeedableRng;
use zeolite_mirror::{Direction, Flow, Settings};
use zeolite_proto::Filter;
use zeolite_testkit::{Factory, TestRng};

use crate::floods::stored_of;
use crate::simulator::START_TIME;
use crate::store::parse;
use crate::support::{HOUR, history, mirror, note};
use crate::upstream::Profile;
use crate::upstream_behaviour::{Behaviour, RejectionStyle};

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

#[test]
fn filtered_upload_forwards_a_deletion_although_the_peer_fails_for_hours() {
    let styles = [RejectionStyle::Closed, RejectionStyle::NoticeAndEose, RejectionStyle::Notice];
    for (style, restarts) in styles.into_iter().flat_map(|style| [(style, false), (style, true)]) {
        let rng = &mut TestRng::seed_from_u64(1);
        let filter = Filter::new().kinds([1, 5]).tag('t', ["news"]);
        let settings =
            Settings { dir: Direction::Up, live_only: true, filter, ..Settings::default() };
        let behaviour = Behaviour { outage: HOUR..HOUR * 4, style, ..Behaviour::default() };
        let mut factory = Factory::unsigned(1);
        let note = parse(&factory.draft(0).kind(1).at(START_TIME).tag(&["t", "news"]).build());
        let target = note.id().to_string();
        let request = parse(&factory.draft(0).kind(5).at(START_TIME).tag(&["e", &target]).build());

        let mut simulator = mirror(settings, behaviour, &[], rng);
        simulator.add_live_table(0);
        simulator.publish_local_at(HOUR / 2, note.clone());
        simulator.publish_local_at(HOUR * 2, request.clone());
        simulator.run(HOUR * 3);
        assert_eq!(stored_of(&[note], &simulator.upstream.store), 1, "{style:?}");
        if restarts {
            simulator.save_positions();
            simulator.restart_live_table(Duration::ZERO, 2);
        }
        simulator.run(HOUR * 6);
        assert_eq!(stored_of(&[request], &simulator.upstream.store), 1, "{style:?} {restarts}");
        assert!(!simulator.machine.progress().is_incomplete(), "{style:?} {restarts}");
    }
}
