//! Finds where the latest burst of non-members' events began, with two leaky buckets.
//!
//! The first leaks at twice the average rate, so steady traffic never fills it. The second leaks at
//! the burst's own rate, which separates the burst from the messages that came shortly before it.

use zeolite_proto::Timestamp;

/// A burst exceeds twice the average rate by 1/N of the quota.
const BURST_DIVISOR: u64 = 8;

/// Within a burst, the first wave exceeds its rate by 1/N of the quota.
const WAVE_DIVISOR: u64 = 32;

/// An event's arrival time and size.
pub(super) type Arrival = (Timestamp, u64);

/// Returns when the latest burst began. `arrivals` must be in order.
pub(super) fn latest_burst(arrivals: &[Arrival], quota_bytes: u64) -> Option<Timestamp> {
    let burst = *excesses(arrivals, 2, quota_bytes / BURST_DIVISOR).last()?;
    let wave = *excesses(burst, 1, quota_bytes / WAVE_DIVISOR).first().unwrap_or(&burst);
    let (start, _) = *wave.first()?;
    // An old burst is not why the quota is full, if most of what followed it was ordinary traffic.
    let since_start = &arrivals[arrivals.partition_point(|(time, _)| *time < start)..];
    (2 * bytes(burst) >= bytes(since_start)).then_some(start)
}

/// The runs of arrivals that fill a bucket with `bytes_min`. It leaks at `factor` times their
/// average rate, and a run ends when it is empty.
fn excesses(arrivals: &[Arrival], factor: u64, bytes_min: u64) -> Vec<&[Arrival]> {
    let Some(((first, _), (last, _))) = arrivals.first().zip(arrivals.last()) else {
        return Vec::new();
    };
    // Times are whole seconds, so the last second counts in full.
    let leak_per_s = (factor * bytes(arrivals)) as f64 / (last.0 - first.0 + 1) as f64;
    let mut runs = Vec::new();
    let (mut start, mut level, mut peak) = (0, 0.0, 0.0);
    for (at, (time, size)) in arrivals.iter().enumerate() {
        level += *size as f64;
        peak = f64::max(peak, level);
        let gap_s =
            arrivals.get(at + 1).map_or(f64::INFINITY, |(next, _)| (next.0 - time.0) as f64);
        // Arrivals in consecutive seconds may have had no gap at all.
        level -= leak_per_s * if gap_s > 1.0 { gap_s } else { 0.0 };
        if level <= 0.0 {
            runs.extend((peak >= bytes_min as f64).then_some(&arrivals[start..=at]));
            (start, level, peak) = (at + 1, 0.0, 0.0);
        }
    }
    runs
}

fn bytes(arrivals: &[Arrival]) -> u64 {
    arrivals.iter().map(|(_, bytes)| bytes).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUOTA: u64 = 1_000_000;
    const HOUR: u64 = 3_600;
    const DAY: u64 = 24 * HOUR;

    /// `count` events from `start`, `gap_s` apart, that total `percent` of the quota.
    fn traffic(start: u64, count: u64, gap_s: u64, percent: u64) -> Vec<Arrival> {
        (0..count)
            .map(|nth| (Timestamp(start + nth * gap_s), QUOTA * percent / 100 / count))
            .collect()
    }

    #[test]
    fn burst_starts_with_the_spam_and_steady_traffic_has_none() {
        let friend = || traffic(0, 600, 2 * HOUR, 30);
        let spam_at = 1_201 * HOUR;
        let waves = (0..6).flat_map(|nth| traffic(spam_at + nth * 4 * HOUR, 50, 1, 8)).collect();
        let chats = (0..30).flat_map(|day| traffic(day * DAY, 20, 30, 2)).collect();
        for (what, parts, expected) in [
            ("nothing", vec![], None),
            ("a friend", vec![friend()], None),
            ("a chat every day", vec![chats], None),
            ("a busy relay", vec![traffic(0, 5_000, 60, 90)], None),
            ("spam at once", vec![friend(), traffic(spam_at, 500, 0, 50)], Some(spam_at)),
            ("spam for two days", vec![friend(), traffic(spam_at, 500, 345, 50)], Some(spam_at)),
            ("spam in waves", vec![friend(), waves], Some(spam_at)),
            ("only spam", vec![traffic(5, 500, 0, 60)], Some(5)),
            ("seconds apart", vec![traffic(0, 600, 0, 30), traffic(3, 500, 0, 50)], Some(3)),
            (
                "a chat just before the spam",
                vec![friend(), traffic(spam_at, 20, 30, 2), traffic(spam_at + HOUR, 500, 1, 50)],
                Some(spam_at + HOUR),
            ),
            (
                "two bursts",
                vec![traffic(0, 200, 1, 20), traffic(30 * DAY, 300, 1, 40)],
                Some(30 * DAY),
            ),
            (
                "an old, small burst",
                vec![traffic(0, 100, 1, 15), traffic(DAY, 600, HOUR, 50)],
                None,
            ),
        ] {
            assert_eq!(latest_burst(&parts.concat(), QUOTA), expected.map(Timestamp), "{what}");
        }
    }
}
