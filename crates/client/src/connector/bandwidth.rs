//! Whether compression pays on the line to a relay.
//!
//! Compression halves the bytes, and costs the relay 7 to 30 us for each event, more than reading it. So it
//! is left out where the line is known to be fast. The address does not tell: a tunnel may end on
//! loopback. Nor does the time of the TCP handshake, which such a tunnel answers itself. The time of an
//! HTTP request does.

use std::time::Duration;

/// A request within a machine or a building takes under 1 ms; one to another city 10 ms or more.
const NEAR_MAX: Duration = Duration::from_millis(5);

/// A busy machine seldom delays a request for longer than this.
const SCHEDULING_DELAY_MAX: Duration = Duration::from_millis(50);

/// 64 Mbit/s. zlib compresses events three times as fast, so below this every relay gains.
const LOW_BYTES_PER_S: f64 = 8e6;

/// How much waiting the bandwidth is judged by.
const SAMPLE: Duration = Duration::from_secs(2);

/// One wait counts for this much at most, so that a relay that pauses does not look like a slow line.
const WAIT_COUNTED_MAX: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Bandwidth {
    /// The shortest time of a request. Load makes a sample longer, never shorter.
    round_trip: Option<Duration>,
    has_low_bandwidth: bool,
}

impl Bandwidth {
    /// Forgets earlier round trips, since a name may lead to another machine by now.
    pub(super) fn begin_with(&mut self, round_trip: Duration) {
        self.round_trip = Some(round_trip);
    }

    pub(super) fn note_round_trip(&mut self, sample: Duration) {
        self.round_trip = Some(self.round_trip.map_or(sample, |known| known.min(sample)));
    }

    pub(super) fn note_low_bandwidth(&mut self) {
        self.has_low_bandwidth = true;
    }

    pub(super) fn is_worth_compressing(&self) -> bool {
        self.has_low_bandwidth || self.round_trip.is_none_or(|time| time > NEAR_MAX)
    }
}

/// Whether a slow request may be chance. A slow dial confirms it, so distant relays are asked once.
pub(super) fn needs_second_sample(dial_time: Duration, round_trip: Duration) -> bool {
    dial_time <= NEAR_MAX && round_trip > NEAR_MAX && round_trip <= SCHEDULING_DELAY_MAX
}

/// Finds a line that is short but has little bandwidth.
///
/// A relay writes whole messages. So a wait between two of them may be the relay's doing, and a wait
/// within one is the line's.
#[derive(Default)]
pub(crate) struct BandwidthMeter {
    bytes: usize,
    waited: Duration,
}

impl BandwidthMeter {
    /// Counts one read, and how long it waited for the rest of a message. True if the bandwidth is low.
    pub(crate) fn note_read(&mut self, bytes: usize, waited_within_message: Duration) -> bool {
        self.bytes = self.bytes.saturating_add(bytes);
        self.waited += waited_within_message.min(WAIT_COUNTED_MAX);
        if self.waited < SAMPLE {
            return false;
        }
        let sample = std::mem::take(self);
        sample.bytes as f64 / sample.waited.as_secs_f64() < LOW_BYTES_PER_S
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compression_is_left_out_only_after_a_short_round_trip() {
        for (samples_ms, expected) in
            [(&[][..], true), (&[1], false), (&[100, 90], true), (&[30, 1, 30], false)]
        {
            let mut line = Bandwidth::default();
            for sample in samples_ms {
                line.note_round_trip(Duration::from_millis(*sample));
            }
            assert_eq!(line.is_worth_compressing(), expected, "{samples_ms:?}");
            line.note_low_bandwidth();
            assert!(line.is_worth_compressing());
        }
    }

    #[test]
    fn only_a_doubtful_sample_is_repeated() {
        for (dial, request, expected) in
            [(0, 1, false), (0, 20, true), (20, 20, false), (0, 100, false)]
        {
            let found =
                needs_second_sample(Duration::from_millis(dial), Duration::from_millis(request));
            assert_eq!(found, expected, "{dial} ms, {request} ms");
        }
    }

    #[test]
    fn bandwidth_is_low_only_after_many_waits_for_few_bytes() {
        for (name, reads, bytes, wait_us, expected) in [
            ("20 Mbit/s", 1000, 16_000, 6400, true),
            ("1 Gbit/s", 100_000, 16_000, 128, false),
            ("a slow relay", 100_000, 800, 0, false),
            ("a relay that pauses", 5, 800, 20_000_000, false),
        ] {
            let mut meter = BandwidthMeter::default();
            let is_low = (0..reads).any(|_| meter.note_read(bytes, Duration::from_micros(wait_us)));
            assert_eq!(is_low, expected, "{name}");
        }
    }
}
