//! Uploads on a virtual clock, to a relay with a token bucket that refills in a minute.

use zeolite_proto::EventParser;
use zeolite_testkit::Factory;

use super::*;
use crate::limits::RelayLimits;

const ROUND_TRIP: Duration = Duration::from_millis(100);
const MINUTE: Duration = Duration::from_secs(60);

struct Fixture {
    upload: Upload,
    client: Client,
    factory: Factory,
    events: u64,
    quota: f64,
    tokens: f64,
    rejections: u32,
    /// Whether every second event fails validation, and never reaches the bucket.
    has_invalid: bool,
    /// Events up to this timestamp fail validation too.
    too_old_until: u64,
    invalid: u64,
}

impl Fixture {
    fn new(quota: u32) -> Self {
        let limits =
            UploadLimits { waiting_ids_max: 0, send_events_max: 2048, send_bytes_max: 8 << 20 };
        let mut client = Client::new(MINUTE, false, 0.0);
        client.connect(RelayLimits::default());
        Self {
            upload: Upload::new(limits, 0.0),
            client,
            factory: Factory::unsigned(1),
            events: 0,
            quota: quota.into(),
            tokens: quota.into(),
            rejections: 0,
            has_invalid: false,
            too_old_until: 0,
            invalid: 0,
        }
    }

    fn wait(&mut self, time: Duration) {
        self.client.set_now(self.client.now() + time);
        let refill = self.quota * time.div_duration_f64(MINUTE);
        self.tokens = self.quota.min(self.tokens + refill);
    }

    fn push(&mut self, count: u32) {
        let mut parser = EventParser::new();
        for _ in 0..count {
            self.events += 1;
            let json = self.factory.draft(0).at(self.events).json();
            self.upload.push_event(parser.parse(&json).unwrap());
        }
    }

    /// Returns the number of messages sent since the previous call.
    fn pump(&mut self) -> usize {
        self.upload.pump(&mut self.client);
        std::iter::from_fn(|| self.client.next_action()).count()
    }

    /// Sends events, and rate-limits one of them. The others get no response.
    fn start_backoff(&mut self, count: u32) {
        self.push(count);
        self.pump();
        let id = *self.upload.in_flight.keys().min().unwrap();
        self.upload.take_answer(&id, false, "rate-limited: slow down", &mut self.client);
    }

    /// Uploads a burst, and returns the number of events that were sent in each round trip.
    fn burst(&mut self, count: u32) -> Vec<usize> {
        self.push(count);
        let mut flights = Vec::new();
        while !self.upload.pending_ids.is_empty() {
            self.upload.pump(&mut self.client);
            let mut ids: Vec<EventId> = self.upload.in_flight.keys().copied().collect();
            ids.sort();
            flights.push(ids.len());
            self.wait(ROUND_TRIP);
            ids.iter().for_each(|id| self.respond(id));
        }
        assert_eq!(self.upload.accepted_count + self.invalid, self.events);
        flights
    }

    fn respond(&mut self, id: &EventId) {
        let created_at = self.upload.in_flight[id].event.created_at().0;
        if created_at <= self.too_old_until || (self.has_invalid && created_at.is_multiple_of(2)) {
            self.invalid += 1;
            self.upload.take_answer(id, false, "invalid: not allowed", &mut self.client);
        } else if self.tokens >= 1.0 {
            self.tokens -= 1.0;
            self.rejections = 0;
            self.upload.take_answer(id, true, "", &mut self.client);
        } else {
            self.rejections += 1;
            assert!(self.rejections < 10, "banned at {} events a minute", self.quota);
            self.upload.take_answer(id, false, "rate-limited: slow down", &mut self.client);
        }
    }
}

#[test]
fn upload_uses_rate_quota_without_ten_consecutive_rejections() {
    for quota in [1, 2, 5, 8, 12, 13, 20, 30, 60, 100, 120] {
        let mut fixture = Fixture::new(quota);
        for _ in 0..2 {
            fixture.burst(5 * quota);
        }
        assert!(fixture.client.now() < 12 * MINUTE, "{quota}: {:?}", fixture.client.now());
    }
}

#[test]
fn invalid_events_between_rejections_do_not_shorten_backoff() {
    for quota in [1, 8, 30] {
        Fixture { has_invalid: true, ..Fixture::new(quota) }.burst(100);
    }
}

#[test]
fn burst_after_a_trickle_starts_with_one_event() {
    let mut fixture = Fixture::new(60);
    for _ in 0..200 {
        fixture.burst(1);
        fixture.wait(MINUTE / 60);
    }
    assert_eq!(fixture.burst(200)[0], 1);
}

#[test]
fn bulk_upload_repeats_slow_start_only_after_idling() {
    let mut fixture = Fixture::new(u32::MAX);
    let flights = fixture.burst(5_000);
    // Doubling from eight events would take ten round trips.
    assert!(flights.len() <= 10 + 18 && flights.contains(&2048), "{flights:?}");
    fixture.wait(ROUND_TRIP);
    assert_eq!(fixture.burst(500), [500]);
    fixture.wait(MINUTE);
    assert_eq!(fixture.burst(10)[0], 1);
}

#[test]
fn unacknowledged_events_are_resent_at_the_throttled_rate() {
    let mut fixture = Fixture::new(u32::MAX);
    fixture.burst(200);
    fixture.start_backoff(200);
    let now = fixture.client.now();
    fixture.upload.throttle.on_rate_limited(now + MINUTE, now, Some(MINUTE));
    fixture.wait(RESEND_TIMEOUT);
    assert_eq!(fixture.pump(), 0);
    fixture.wait(MINUTE);
    assert_eq!(fixture.pump(), 1);
    fixture.burst(0);
}

#[test]
fn ephemeral_events_are_dropped_during_a_backoff() {
    let mut fixture = Fixture::new(u32::MAX);
    let json = fixture.factory.draft(0).kind(20_001).json();
    let event = EventParser::new().parse(&json).unwrap();
    fixture.start_backoff(1);
    assert!(!fixture.upload.send_ephemeral(&event, &mut fixture.client));
    fixture.wait(MINUTE);
    assert!(fixture.upload.send_ephemeral(&event, &mut fixture.client));
}

#[test]
fn upload_that_starts_with_old_events_is_not_banned() {
    Fixture { too_old_until: 200, ..Fixture::new(8) }.burst(240);
}

/// Uploads to one relay, of which each has this many events. The first fixture's bucket applies to all.
fn sharing(host: &str, quota: u32, counts: &[u32]) -> Vec<Fixture> {
    let fixture = |(at, count): (usize, &u32)| {
        let mut fixture = Fixture::new(quota);
        let url = format!("wss://{host}{}", ["", "/", ":443", "/?token=a"][at % 4]);
        fixture.upload.share_throttle(&RelayAddress::parse(&url).unwrap());
        fixture.push(*count);
        fixture
    };
    counts.iter().enumerate().map(fixture).collect()
}

fn shared_round_trip(fixtures: &mut [Fixture]) {
    fixtures.iter_mut().for_each(|fixture| _ = fixture.pump());
    fixtures.iter_mut().for_each(|fixture| fixture.wait(ROUND_TRIP));
    let mut bucket = (fixtures[0].tokens, fixtures[0].rejections);
    for fixture in fixtures.iter_mut() {
        (fixture.tokens, fixture.rejections) = bucket;
        let ids: Vec<EventId> = fixture.upload.in_flight.keys().copied().collect();
        ids.iter().for_each(|id| fixture.respond(id));
        bucket = (fixture.tokens, fixture.rejections);
    }
    (fixtures[0].tokens, fixtures[0].rejections) = bucket;
}

#[test]
fn uploads_to_one_relay_use_its_quota_without_ten_consecutive_rejections() {
    for quota in [1, 8, 13, 30, 100] {
        for uploads in [2, 3, 12] {
            let mut fixtures = sharing("quota.example", quota, &vec![quota; uploads]);
            while fixtures.iter().any(|fixture| !fixture.upload.pending_ids.is_empty()) {
                shared_round_trip(&mut fixtures);
                assert!(
                    fixtures[0].client.now() < 2 * uploads as u32 * MINUTE,
                    "{quota}, {uploads}"
                );
            }
            assert!(
                fixtures.iter().all(|fixture| fixture.upload.accepted_count == u64::from(quota))
            );
        }
    }
}

#[test]
fn responses_of_another_relay_on_the_host_do_not_reset_the_backoff() {
    for other in ["two.example/free", "two.example:444"] {
        let mut strict = sharing("two.example", 8, &[40]);
        let mut free = sharing(other, u32::MAX, &[2_000]);
        while !strict[0].upload.pending_ids.is_empty() {
            shared_round_trip(&mut strict);
            shared_round_trip(&mut free);
        }
        assert_eq!((strict[0].upload.accepted_count, free[0].upload.accepted_count), (40, 2_000));
    }
}

#[test]
fn upload_gets_its_turn_during_the_backlog_of_another() {
    let mut fixtures = sharing("turns.example", 8, &[500, 0]);
    (0..1_000).for_each(|_| shared_round_trip(&mut fixtures));
    fixtures[1].push(1);
    (0..700).for_each(|_| shared_round_trip(&mut fixtures));
    assert_eq!(fixtures[1].upload.accepted_count, 1);
}

#[test]
fn upload_without_responses_holds_up_the_others_only_briefly() {
    let mut fixtures = sharing("silent.example", u32::MAX, &[10, 10]);
    assert_eq!([fixtures[0].pump(), fixtures[1].pump()], [1, 0]);
    assert!(fixtures[1].upload.deadline().is_some());
    fixtures[1].wait(MINUTE / 10);
    assert_eq!(fixtures[1].pump(), 1);
}

#[test]
fn upload_starts_slowly_even_if_another_is_at_full_speed() {
    let mut fixtures = sharing("fast.example", u32::MAX, &[1_000, 0]);
    fixtures[0].burst(0);
    fixtures[1].push(100);
    assert_eq!(fixtures[1].pump(), 1);
}
