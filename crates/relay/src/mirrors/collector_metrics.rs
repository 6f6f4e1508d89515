//! Collector metrics. Discovered relays never appear in labels, as untrusted users choose them.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use metrics::Counter;
use zeolite_mirror::{Collection, PersonState, UpstreamState};

use crate::metrics::{Metrics, ScopedGauge};

pub(super) struct CollectorMetrics {
    upstreams: Vec<(UpstreamState, ScopedGauge)>,
    name: String,
    /// One gauge per configured upstream that has ever been unreadable, by URL.
    unreadable_upstreams: HashMap<String, ScopedGauge>,
    metrics: Arc<Metrics>,
    people: ScopedGauge,
    unreadable_people: ScopedGauge,
    unread_follows: ScopedGauge,
    sockets: ScopedGauge,
    bytes_down: Counter,
    bytes_up: Counter,
    /// Bytes already added to the counters. We add deltas, because counters survive reloads.
    reported_bytes_down: u64,
    reported_bytes_up: u64,
}

impl CollectorMetrics {
    /// `counted` holds the totals already reported under the collector's previous name, if any.
    pub(super) fn new(metrics: &Arc<Metrics>, name: &str, counted: Option<&Collection>) -> Self {
        let mirror = ("mirror", name);
        let by_state = |state: &UpstreamState| {
            let labels = [mirror, ("state", state.name())];
            (*state, metrics.scoped_gauge(&metrics.mirror_upstreams, &labels))
        };
        let bytes = |way| metrics.counter(&metrics.mirror_bytes, &[mirror, ("direction", way)]);
        let unread =
            |who| metrics.scoped_gauge(&metrics.mirror_people_unread, &[mirror, ("who", who)]);
        Self {
            name: name.to_owned(),
            unreadable_upstreams: HashMap::new(),
            metrics: Arc::clone(metrics),
            unreadable_people: unread("named"),
            unread_follows: unread("follows"),
            upstreams: UpstreamState::ALL.iter().map(by_state).collect(),
            people: metrics.scoped_gauge(&metrics.mirror_people, &[mirror]),
            sockets: metrics.scoped_gauge(&metrics.mirror_sockets, &[mirror]),
            bytes_down: bytes("down"),
            bytes_up: bytes("up"),
            reported_bytes_down: counted.map_or(0, |collection| collection.bytes_received),
            reported_bytes_up: counted.map_or(0, |collection| collection.bytes_sent),
        }
    }

    pub(super) fn report(&mut self, collection: &Collection) {
        for (state, gauge) in &self.upstreams {
            gauge.set(collection.count(*state) as f64);
        }
        self.report_unreadable_upstreams(collection);
        let named = collection.named_people.iter();
        self.unreadable_people
            .set(named.filter(|person| person.state == PersonState::Unread).count() as f64);
        self.unread_follows.set(collection.unread_follows.len() as f64);
        self.people.set(collection.people as f64);
        self.sockets.set(collection.sockets as f64);
        self.bytes_down
            .increment(collection.bytes_received.saturating_sub(self.reported_bytes_down));
        self.bytes_up.increment(collection.bytes_sent.saturating_sub(self.reported_bytes_up));
        self.reported_bytes_down = collection.bytes_received;
        self.reported_bytes_up = collection.bytes_sent;
    }

    fn report_unreadable_upstreams(&mut self, collection: &Collection) {
        let unread = collection.upstreams.iter().filter(|upstream| upstream.is_unread);
        let unread: HashSet<&str> = unread.map(|upstream| upstream.url.as_str()).collect();
        for url in &unread {
            let labels = [("mirror", self.name.as_str()), ("upstream", url)];
            let gauge = self.unreadable_upstreams.entry((*url).to_owned());
            let series = &self.metrics.mirror_upstream_unread;
            gauge.or_insert_with(|| self.metrics.scoped_gauge(series, &labels));
        }
        for (url, gauge) in &self.unreadable_upstreams {
            gauge.set(f64::from(unread.contains(url.as_str())));
        }
    }
}
