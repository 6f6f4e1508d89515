//! Counters by event kind. The labels are fixed, because clients choose the kinds.

use metrics::{Counter, Recorder};
use metrics_exporter_prometheus::PrometheusRecorder;
use zeolite_proto::Kind;

use super::{LabelledMetric, METADATA, Series};

/// The kinds that have a series of their own, in ascending order.
const KINDS: [u16; 30] = [
    0, 1, 3, 4, 5, 6, 7, 9, 11, 16, 20, 21, 22, 42, 62, 445, 1059, 1063, 1111, 1311, 1984, 1985,
    9735, 10_000, 10_002, 10_050, 30_000, 30_023, 30_078, 30_311,
];

pub(crate) struct KindCounters {
    listed: [Counter; KINDS.len()],
    other: Counter,
}

impl KindCounters {
    pub(super) fn of(&self, kind: Kind) -> &Counter {
        KINDS.binary_search(&kind.0).map_or(&self.other, |at| &self.listed[at])
    }
}

impl Series for KindCounters {
    fn new(recorder: &PrometheusRecorder, name: &'static str) -> Self {
        let register = |kind: &str| {
            recorder.register_counter(&LabelledMetric(name).key(&[("kind", kind)]), &METADATA)
        };
        Self { listed: KINDS.map(|kind| register(&kind.to_string())), other: register("other") }
    }
}
