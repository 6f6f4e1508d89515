//! The metrics that only a collector has. No label names an upstream, since strangers choose those.

use metrics::{Counter, Gauge};
use zeolite_mirror::{Collection, UpstreamState};

use crate::metrics::Metrics;

pub(super) struct CollectorSeries {
    upstreams: Vec<(UpstreamState, Gauge)>,
    people: Gauge,
    sockets: Gauge,
    bytes_down: Counter,
    bytes_up: Counter,
    /// The bytes that the counters hold of this collector. They outlive it at a reload.
    counted_down: u64,
    counted_up: u64,
}

impl CollectorSeries {
    /// `counted` is what the collector has reported under a former name.
    pub(super) fn new(metrics: &Metrics, name: &str, counted: Option<&Collection>) -> Self {
        let mirror = ("mirror", name);
        let by_state = |state: &UpstreamState| {
            (*state, metrics.gauge(&metrics.mirror_upstreams, &[mirror, ("state", state.name())]))
        };
        let bytes = |way| metrics.counter(&metrics.mirror_bytes, &[mirror, ("direction", way)]);
        Self {
            upstreams: UpstreamState::ALL.iter().map(by_state).collect(),
            people: metrics.gauge(&metrics.mirror_people, &[mirror]),
            sockets: metrics.gauge(&metrics.mirror_sockets, &[mirror]),
            bytes_down: bytes("down"),
            bytes_up: bytes("up"),
            counted_down: counted.map_or(0, |collection| collection.bytes_received),
            counted_up: counted.map_or(0, |collection| collection.bytes_sent),
        }
    }

    pub(super) fn show(&mut self, collection: &Collection) {
        for (state, gauge) in &self.upstreams {
            gauge.set(collection.count(*state) as f64);
        }
        self.people.set(collection.people as f64);
        self.sockets.set(collection.sockets as f64);
        self.bytes_down.increment(collection.bytes_received.saturating_sub(self.counted_down));
        self.bytes_up.increment(collection.bytes_sent.saturating_sub(self.counted_up));
        self.counted_down = collection.bytes_received;
        self.counted_up = collection.bytes_sent;
    }
}

/// A series cannot be removed, so the gauges become NaN, as those of any mirror do.
impl Drop for CollectorSeries {
    fn drop(&mut self) {
        let by_state = self.upstreams.iter().map(|(_, gauge)| gauge);
        for gauge in by_state.chain([&self.people, &self.sockets]) {
            gauge.set(f64::NAN);
        }
    }
}
