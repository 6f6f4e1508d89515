//! What an initial sync and an upload cost.

use rand::{RngExt, SeedableRng};
use zeolite_mirror::{Direction, End, Mode, Settings};
use zeolite_proto::{Event, Filter};
use zeolite_testkit::{Factory, TestRng, for_seeds};

use crate::simulator::WALL;
use crate::store::parse;
use crate::support::{history, mirror, once};
use crate::upstream::Profile;
use crate::upstream_behaviour::Behaviour;

#[test]
fn pages_with_hidden_events_take_little_longer_than_the_default_which_reads_none() {
    let events = history(12_000, 10, &[1, 1, 1, 1, 7, 7, 7, 4]);
    let [by_ids, by_pages] = [Mode::Auto, Mode::Req].map(|mode| {
        let rng = &mut TestRng::seed_from_u64(1);
        let behaviour = Behaviour { stated_results_max: Some(50), ..Profile::Strfry.behaviour() };
        let mut simulator = mirror(Settings { mode, ..once() }, behaviour, &events, rng);
        assert_eq!((simulator.end(), simulator.stored()), (End::Converged, 10_500), "{mode:?}");
        assert_eq!(simulator.counts().pages > 0, mode == Mode::Req);
        simulator.now()
    });
    assert!(by_pages < by_ids * 3 / 2, "{by_pages:?} and {by_ids:?} on the virtual clock");
}

#[test]
fn upload_of_few_events_downloads_few_ids() {
    let events = history(10_005, 10, &[1]);
    let (ours, theirs): (Vec<_>, Vec<_>) =
        events.into_iter().enumerate().partition(|(at, _)| at % 2_001 == 1_000);
    let theirs: Vec<_> = theirs.into_iter().map(|(_, event)| event).collect();
    let rng = &mut TestRng::seed_from_u64(3);
    let settings = Settings { dir: Direction::Up, ..once() };
    let mut simulator = mirror(settings, Profile::Strfry.behaviour(), &theirs, rng);
    ours.iter().for_each(|(_, event)| _ = simulator.local.store.publish(event));
    assert_eq!((simulator.end(), simulator.counts().accepted), (End::Converged, 5));
    assert!(simulator.upstream.neg_bytes < 40_000, "{} bytes", simulator.upstream.neg_bytes);
}

#[test]
fn upload_sends_exactly_what_the_relay_lacks() {
    for_seeds(30, |rng| {
        let events = history(rng.random_range(0..1_500), rng.random_range(0..3), &[1]);
        let [here, there]: [f64; 2] = [(); 2].map(|()| rng.random::<f64>().powi(3));
        let theirs: Vec<_> =
            events.iter().filter(|_| rng.random_bool(1.0 - there)).cloned().collect();
        let ours: Vec<_> = events.iter().filter(|_| rng.random_bool(here)).collect();
        let settings = Settings { dir: Direction::Up, mode: Mode::Negentropy, ..once() };
        let mut simulator = mirror(settings, Behaviour::default(), &theirs, rng);
        ours.iter().for_each(|event| _ = simulator.local.store.publish(event));
        let (_, lacking) = simulator.unexplained(&Filter::default());
        assert_eq!((simulator.end(), simulator.counts().sent), (End::Converged, lacking as u64));
        assert_eq!(simulator.unexplained(&Filter::default()).1, 0);
    });
}

#[test]
fn greeting_before_an_empty_page_of_deletions_does_not_shorten_the_lists() {
    for_seeds(2, |rng| {
        let mut factory = Factory::unsigned(33);
        let events: Vec<Event> =
            (0..24).map(|author| parse(&factory.draft(author).at(WALL - 500).build())).collect();
        let kinds = [1, 2, 3, 4, 6, 7, 8, 9, 10, 11, 12, 20];
        let filter = Filter::new().kinds(kinds).authors(events.iter().map(Event::pubkey));
        let behaviour =
            Behaviour { greets: true, kinds_max: 10, ..Behaviour::without_negentropy() };
        let mut simulator = mirror(Settings { filter, ..once() }, behaviour, &events, rng);
        assert_eq!((simulator.end(), simulator.stored()), (End::Converged, 24));
        assert!(simulator.upstream.asked.len() < 100, "{}", simulator.upstream.asked.len());
    });
}
