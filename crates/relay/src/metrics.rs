//! The metrics at `/metrics`, in Prometheus' text format.
//!
//! The table below declares each series once: its help text, field, type and name. A test compares
//! the table with `docs/reference/metrics.md`. All series exist from the start, with labels from a fixed
//! set, so no client can create one.

pub(crate) mod activity;
mod kinds;
pub(crate) mod problems;
mod process;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Instant;

use metrics::{Counter, Gauge, Histogram, Key, Label, Level, Metadata, Recorder};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusRecorder};
use zeolite_proto::{Kind, KindClass, Outcome, Prefix, PrivateKinds};

use self::activity::{Activity, EventArrival};
use self::kinds::KindCounters;
use self::problems::{Condition, Problems};
use crate::system::{clock, log};

macro_rules! series {
    ($($(#[doc = $help:literal])+ $field:ident: $series:ty = $name:literal,)+) => {
        /// All of the relay's metrics, shared by every component.
        pub struct Metrics {
            recorder: Arc<PrometheusRecorder>,
            pub(crate) started: Instant,
            pub(crate) activity: Activity,
            pub(crate) problems: Problems,
            /// A readable copy of `evicted_bytes`, which is raised before the events are removed.
            pub(crate) bytes_sent_to_eviction: AtomicU64,
            $($(#[doc = $help])+ pub(crate) $field: $series,)+
        }

        impl Metrics {
            fn register(recorder: PrometheusRecorder) -> Self {
                let (started, activity) = (Instant::now(), Activity::default());
                Self {
                    $($field: Series::new(&recorder, $name),)+
                    recorder: Arc::new(recorder),
                    started,
                    activity,
                    problems: Problems::default(),
                    bytes_sent_to_eviction: AtomicU64::new(0),
                }
            }
        }

        /// The name and help text of every metric.
        const DESCRIPTIONS: &[(&str, &str)] = &[$(($name, concat!($($help),+))),+];
    };
}

series! {
    /// 1 while `/health` returns 200, 0 while it returns 503
    healthy: Gauge = "zeolite_healthy",
    /// 1 while the relay has this problem. Labels: `condition`, and `severity`, which is `error`
    /// (users are affected) or `warning`
    problem: LabelledMetric = "zeolite_problem",
    /// Always 1. Label: `version`
    build_info: LabelledMetric = "zeolite_build_info",
    /// Start time of the relay, as a Unix timestamp
    start_time: Gauge = "process_start_time_seconds",
    /// CPU time used by all threads
    cpu_seconds: Gauge = "process_cpu_seconds_total",
    /// Open file descriptors, including sockets
    open_fds: Gauge = "process_open_fds",
    /// Times that a thread had to wait for a page to be read from disk (major page faults)
    major_faults: Counter = "process_major_page_faults_total",
    /// Limit on open file descriptors
    max_fds: Gauge = "process_max_fds",
    /// Events received from clients, regardless of the outcome
    events_received: Counter = "zeolite_events_received_total",
    /// Events by outcome, counted when the publisher is answered. Label `verdict`: `stored`,
    /// `ephemeral`, `duplicate`, `superseded` (a newer version is stored), `deleted`, `expired`,
    /// `invalid` (malformed, forged or over a limit), `rejected` (by a policy), `shadowed` (silently
    /// dropped by the write policy plugin), `full` (the store is out of space), `failed` (store
    /// error)
    events: EventCounters = "zeolite_events_total",
    /// New events accepted. Label `class`, the NIP-01 class of the kind: `regular`, `replaceable`,
    /// `addressable`, `ephemeral`
    events_accepted: ClassCounters = "zeolite_events_accepted_total",
    /// New events stored, from any source. Label `kind`: the number of one of 30 common kinds, or
    /// `other`
    events_stored: KindCounters = "zeolite_events_stored_total",
    /// Events rejected. Label `reason`, the prefix in the `OK` message: `invalid`, `blocked`,
    /// `restricted`, `rate_limited`, `auth_required`, `pow`, `duplicate` (a newer version is stored),
    /// `error`, `other`
    events_rejected: RejectionCounters = "zeolite_events_refused_total",
    /// Write latency: time from receiving a client's event to its `OK`, including the commit.
    /// Excludes events rejected before signature verification
    publish_seconds: Histogram = "zeolite_publish_seconds",
    /// Delivery latency: time from receiving a client's new event until it is in the socket or send
    /// buffer of every subscriber that is not lagging
    delivery_seconds: Histogram = "zeolite_delivery_seconds",
    /// Query latency: time from a `REQ` to its `EOSE`, including time spent waiting for a slow client
    query_seconds: Histogram = "zeolite_query_seconds",
    /// Open WebSocket connections
    connections: Gauge = "zeolite_connections",
    /// Effective connection limit: `server.connections_max`, or less if the open file limit requires
    /// it
    connections_max: Gauge = "zeolite_connections_max",
    /// 1 for the group that is allowed to perform an action. Labels: `action` (`read`, `write`) and
    /// `who` (`everyone`, `logged_in`, `members`)
    access: LabelledMetric = "zeolite_access",
    /// Number of members, whether configured, allowed by an administrator, invited or followed
    members: Gauge = "zeolite_members",
    /// Invitations that can still be used
    invitations_open: Gauge = "zeolite_invitations_open",
    /// Connections rejected because of a limit or a blocked IP address
    connections_rejected: Counter = "zeolite_connections_refused_total",
    /// Log lines dropped because writing them failed or took too long
    log_lines_lost: Counter = "zeolite_log_lines_lost_total",
    /// Memory used by clients, limited by `server.client_memory_bytes_max`
    client_memory_bytes: Gauge = "zeolite_client_memory_bytes",
    /// Memory used by messages in clients' send buffers
    send_buffer_bytes: Gauge = "zeolite_outbox_bytes",
    /// Clients disconnected for using too much memory
    clients_shed: Counter = "zeolite_clients_shed_total",
    /// Keys that clients have authenticated with (NIP-42)
    logins: Counter = "zeolite_logins_total",
    /// Open subscriptions
    subscriptions: Gauge = "zeolite_subscriptions",
    /// Open subscriptions that have received their `EOSE`. The value can be up to a second old
    live_subscriptions: Gauge = "zeolite_live_subscriptions",
    /// Subscriptions that are waiting for a slow client to read
    lagging_subscriptions: Gauge = "zeolite_lagging_subscriptions",
    /// Events stored since the slowest subscription fell behind, limited by `live.lag_events_max`
    lag_events: Gauge = "zeolite_lag_events",
    /// Bytes received from clients in WebSocket frames
    received_bytes: Counter = "zeolite_received_bytes_total",
    /// Bytes sent to clients in WebSocket frames
    sent_bytes: Counter = "zeolite_sent_bytes_total",
    /// Store reads performed for clients. Label `kind`: `query` (REQ), `count`, `replay` (events that
    /// a subscription missed), `reconcile` (NIP-77 messages)
    jobs: JobCounters = "zeolite_jobs_total",
    /// Duration of one time slice of a store read, during which other reads wait
    query_slice_seconds: Histogram = "zeolite_query_slice_seconds",
    /// Units of work done for `REQ`, `COUNT`, search and NIP-77: index groups opened, entries scanned
    /// and events looked up, including removed events
    query_steps: Counter = "zeolite_query_steps_total",
    /// Times a rate limit (`clients.*`) was exceeded. Label `what`: `events` and `queries`
    /// (rejected), `bytes` (reading was paused), `sent_bytes` (writing was paused)
    over_budget: OverBudgetCounters = "zeolite_over_budget_total",
    /// Live delivery to subscriptions. Label `outcome`: `delivered`, `lagged` (a subscription fell
    /// behind because its send buffer was full), `held_back` (an event was delayed by a second
    /// because the connection already had many copies of it), `ended` (closed for being too slow),
    /// `ephemeral_dropped` (an ephemeral event was dropped for a lagging or held-back subscription,
    /// or a busy mirror)
    live: LiveCounters = "zeolite_live_total",
    /// Time taken to commit a batch of new events
    commit_seconds: Histogram = "zeolite_commit_seconds",
    /// Number of events per commit
    commit_events: Histogram = "zeolite_commit_events",
    /// 1 while the store accepts events; 0 if it is full or corrupt, its disk is failing, or there is
    /// no store
    store_writable: Gauge = "zeolite_store_writable",
    /// Size of the store's file, including free pages
    store_file_bytes: Gauge = "zeolite_store_file_bytes",
    /// Maximum size that the store's file can reach: `store.map_bytes`, or less if disk space runs
    /// out first
    store_capacity_bytes: Gauge = "zeolite_store_capacity_bytes",
    /// Space left for new events, including free pages in the file and excluding the reserve for
    /// deletions
    store_room_bytes: Gauge = "zeolite_store_room_bytes",
    /// Events in the search index
    search_events: Gauge = "zeolite_search_events",
    /// Events waiting to be indexed for search. Above 7,000, searches miss some events
    search_lag_events: Gauge = "zeolite_search_lag_events",
    /// Number of stored events
    stored_events: Gauge = "zeolite_stored_events",
    /// Approximate size of the stored events
    stored_bytes: Gauge = "zeolite_stored_bytes",
    /// Size of the events that retention never removes, as of its last pass. They do not count
    /// towards `store.events_bytes_max`; 0 if that limit is not set
    exempt_bytes: Gauge = "zeolite_exempt_bytes",
    /// Value of `store.events_bytes_max`, or 0 if it is not set
    events_bytes_max: Gauge = "zeolite_events_bytes_max",
    /// Size of the events evicted to stay within `store.events_bytes_max`
    evicted_bytes: Counter = "zeolite_evicted_bytes_total",
    /// What is left of the write budget, which holds 3/8 of `store.events_bytes_max`. Its last
    /// quarter is rationed
    write_budget_bytes: Gauge = "zeolite_write_budget_bytes",
    /// Events that the write budget has rejected
    write_budget_rejected: Counter = "zeolite_write_budget_rejected_total",
    /// Size of the events stored by non-members, limited by `policy.stranger_events_bytes_max`
    stranger_bytes: Gauge = "zeolite_stranger_bytes",
    /// Replaced and deleted events in the archive
    archived_events: Gauge = "zeolite_archived_events",
    /// Events removed by retention. Label `rule`: the rule's position in the configuration file
    /// (starting at 1), `size` (the size limit), `archive`, or `strangers` (`admin freenonmemberquota`)
    retention_removed: LabelledMetric = "zeolite_retention_removed_total",
    /// Memory private to this process. Use this value for monitoring and for sizing a machine or
    /// container
    memory_private_bytes: Gauge = "zeolite_memory_private_bytes",
    /// Page cache mapped by this process, almost all of it for the store's file. The kernel reclaims
    /// it when memory is needed
    memory_file_bytes: Gauge = "zeolite_memory_file_bytes",
    /// Time the write policy plugin took per event
    policy_seconds: Histogram = "zeolite_policy_seconds",
    /// Write policy plugin faults. Label `fault`: `late`, `died`, `garbage` (an output line that is
    /// not a response, which is skipped), `unasked` (a response for an event that the plugin was not
    /// sent)
    policy_faults: PolicyFaultCounters = "zeolite_policy_faults_total",
    /// Open sync sessions (NIP-77)
    reconciliations: Gauge = "zeolite_reconciliations",
    /// Memory used by the event sets built for sync sessions
    reconcile_set_bytes: Gauge = "zeolite_reconcile_set_bytes",
    /// Event ids listed in NIP-77 responses
    reconcile_items: Counter = "zeolite_reconcile_items_total",
    /// Time taken to compute one NIP-77 response, excluding the time to build its event set
    reconcile_seconds: Histogram = "zeolite_reconcile_seconds",
    /// Sync sessions terminated by the relay. Label `reason`: `too_many` (more events than
    /// `negentropy.items_max`), `memory` (`negentropy.memory_bytes_max` is exhausted), `unsettled`
    /// (over a million events are awaiting removal), `idle`, `invalid` (malformed message), `failed`
    /// (the store could not be read)
    reconcile_errors: ReconcileErrorCounters = "zeolite_reconcile_errors_total",
    /// 1 while the mirror is connected to its upstream. Like all mirror metrics, it has the label
    /// `mirror`: the mirror's name in the configuration
    mirror_connected: LabelledMetric = "zeolite_mirror_connected",
    /// 1 while both sides are in sync and new events are being forwarded
    mirror_live: LabelledMetric = "zeolite_mirror_live",
    /// Events or ranges that a mirror could not copy or verify, as of its latest catch-up. Labels:
    /// `cause`, as in `zeolite-mirror --json`, and `severity`: `failure` (the copy is incomplete) or
    /// `note` (explains a difference). Each series appears with its first finding
    mirror_findings: LabelledMetric = "zeolite_mirror_findings",
    /// Events known to be missing on one side and waiting to be transferred. Label `direction`:
    /// `down`, `up`
    mirror_waiting: LabelledMetric = "zeolite_mirror_waiting",
    /// Connections made to the upstream
    mirror_connections: LabelledMetric = "zeolite_mirror_connections_total",
    /// NIP-77 responses received from the upstream
    mirror_rounds: LabelledMetric = "zeolite_mirror_rounds_total",
    /// Events transferred by a mirror. Label `outcome`: `received` and its results (`stored`,
    /// `duplicate`, `ephemeral`, `outdated`, `blocked`, `invalid`, `failed`), `gone` (listed by the
    /// upstream but not delivered), `unasked` (unsolicited and dropped), `sent` and the upstream's
    /// responses (`accepted`, `refused`), `ephemeral_dropped` (not sent because the upstream was
    /// unreachable or too slow)
    mirror_events: LabelledMetric = "zeolite_mirror_events_total",
    /// Upstreams of a collector. Label `state`: `complete`, `live`, `behind`, `refused`, `dead`
    mirror_upstreams: LabelledMetric = "zeolite_mirror_upstreams",
    /// People whose events a collector collects, including their follows
    mirror_people: LabelledMetric = "zeolite_mirror_people",
    /// People whose events cannot be read from any of their relays. Label `who`: `named` (in the
    /// configuration), `follows`
    mirror_people_unread: LabelledMetric = "zeolite_mirror_people_unread",
    /// 1 while a collector cannot read one of its configured upstreams. Label: `upstream`. Each
    /// series appears on the first failure
    mirror_upstream_unread: LabelledMetric = "zeolite_mirror_upstream_unread",
    /// Upstreams that a collector is connected or connecting to
    mirror_sockets: LabelledMetric = "zeolite_mirror_sockets",
    /// Network traffic of a collector, in bytes. Label `direction`: `down` (from its upstreams), `up`
    /// (to them)
    mirror_bytes: LabelledMetric = "zeolite_mirror_bytes_total",
    /// 1 while this cluster node is catching up or NATS is unreachable; `/health` says which
    cluster_not_ready: Gauge = "zeolite_cluster_not_ready",
    /// Other cluster nodes that are not responding
    cluster_unreachable: Gauge = "zeolite_cluster_unreachable_nodes",
    /// New events received from other nodes by mirroring rather than through the NATS stream
    cluster_mirrored: Counter = "zeolite_cluster_mirrored_total",
    /// Events that were stored on this node but answered with `error: not replicated yet`
    cluster_unreplicated: Counter = "zeolite_cluster_unreplicated_total",
}

const SECONDS_BUCKETS: [f64; 16] = [
    1e-4, 2.5e-4, 5e-4, 1e-3, 2.5e-3, 5e-3, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
];

const EVENTS_BUCKETS: [f64; 7] = [1.0, 4.0, 16.0, 64.0, 256.0, 1024.0, 4096.0];

/// Each instance has its own recorder, so that several relays can run in one process.
impl Default for Metrics {
    fn default() -> Self {
        let builder = PrometheusBuilder::new().set_buckets(&SECONDS_BUCKETS).and_then(|builder| {
            builder.set_buckets_for_metric(Matcher::Suffix("_events".into()), &EVENTS_BUCKETS)
        });
        let recorder = builder.expect("there are buckets").build_recorder();
        for (name, help) in DESCRIPTIONS {
            // Descriptions are keyed by name alone, so this works for gauges and histograms too.
            recorder.describe_counter((*name).into(), None, help.trim_start().into());
        }
        let metrics = Self::register(recorder);
        metrics.gauge(&metrics.build_info, &[("version", env!("CARGO_PKG_VERSION"))]).set(1.0);
        metrics.start_time.set(clock::now().0 as f64);
        metrics
    }
}

const METADATA: Metadata<'static> =
    Metadata::new("zeolite_relay", Level::INFO, Some(module_path!()));

trait Series {
    fn new(recorder: &PrometheusRecorder, name: &'static str) -> Self;
}

impl Series for Counter {
    fn new(recorder: &PrometheusRecorder, name: &'static str) -> Self {
        recorder.register_counter(&Key::from_static_name(name), &METADATA)
    }
}

impl Series for Gauge {
    fn new(recorder: &PrometheusRecorder, name: &'static str) -> Self {
        recorder.register_gauge(&Key::from_static_name(name), &METADATA)
    }
}

impl Series for Histogram {
    fn new(recorder: &PrometheusRecorder, name: &'static str) -> Self {
        recorder.register_histogram(&Key::from_static_name(name), &METADATA)
    }
}

/// A metric whose labelled series are created at run time. Label values come from the
/// configuration, so the operator controls the cardinality.
pub(crate) struct LabelledMetric(&'static str);

impl Series for LabelledMetric {
    fn new(_: &PrometheusRecorder, name: &'static str) -> Self {
        Self(name)
    }
}

/// A gauge that is set to NaN on drop. Series can't be deleted, and NaN fires no alert.
pub(crate) struct ScopedGauge(Gauge);

impl ScopedGauge {
    pub(crate) fn set(&self, value: f64) {
        self.0.set(value);
    }
}

impl Drop for ScopedGauge {
    fn drop(&mut self) {
        self.set(f64::NAN);
    }
}

impl LabelledMetric {
    fn key(&self, labels: &[(&'static str, &str)]) -> Key {
        let labels = labels.iter().map(|(label, value)| Label::new(*label, (*value).to_owned()));
        Key::from_parts(self.0, labels.collect::<Vec<_>>())
    }
}

/// Defines a struct with one counter for each value of a label.
macro_rules! counters {
    ($name:ident by $label:literal: $($value:ident),+) => {
        pub(crate) struct $name {
            $(pub(crate) $value: Counter,)+
        }

        impl Series for $name {
            fn new(recorder: &PrometheusRecorder, name: &'static str) -> Self {
                let key = |value| LabelledMetric(name).key(&[($label, value)]);
                Self { $($value: recorder.register_counter(&key(stringify!($value)), &METADATA),)+ }
            }
        }
    };
}

counters!(EventCounters by "verdict": stored, ephemeral, duplicate, superseded, deleted, expired,
    invalid, rejected, shadowed, full, failed);
counters!(ClassCounters by "class": regular, replaceable, addressable, ephemeral);
counters!(RejectionCounters by "reason": invalid, blocked, restricted, rate_limited, auth_required,
    pow, duplicate, error, other);
counters!(JobCounters by "kind": query, count, replay, reconcile);
counters!(OverBudgetCounters by "what": events, queries, bytes, sent_bytes);
counters!(LiveCounters by "outcome": delivered, lagged, held_back, ended, ephemeral_dropped);
counters!(PolicyFaultCounters by "fault": late, died, garbage, unasked);
counters!(ReconcileErrorCounters by "reason": too_many, memory, unsettled, idle, invalid, failed);

impl Metrics {
    pub(crate) fn counter(
        &self,
        name: &LabelledMetric,
        labels: &[(&'static str, &str)],
    ) -> Counter {
        self.recorder.register_counter(&name.key(labels), &METADATA)
    }

    pub(crate) fn gauge(&self, name: &LabelledMetric, labels: &[(&'static str, &str)]) -> Gauge {
        self.recorder.register_gauge(&name.key(labels), &METADATA)
    }

    pub(crate) fn scoped_gauge(
        &self,
        name: &LabelledMetric,
        labels: &[(&'static str, &str)],
    ) -> ScopedGauge {
        ScopedGauge(self.gauge(name, labels))
    }

    /// Records the outcome and write latency of an event that went through the ingest queue.
    pub(crate) fn record_outcome(&self, receipt: EventArrival, outcome: &Outcome, now: Instant) {
        self.outcome_counter(outcome).increment(1);
        if matches!(outcome, Outcome::Stored | Outcome::Ephemeral) {
            self.class_counter(receipt.kind).increment(1);
            if matches!(outcome, Outcome::Stored) {
                self.events_stored.of(receipt.kind).increment(1);
            }
        } else if let Err(reason) = outcome.clone().to_ok() {
            self.rejection_counter(reason.prefix).increment(1);
        }
        if let Some(at) = receipt.at {
            self.publish_seconds.record(now - at);
        }
    }

    /// Counts new events that the fan-out has just delivered.
    pub(crate) fn record_deliveries(
        &self,
        receipts: &[EventArrival],
        private_kinds: &PrivateKinds,
    ) {
        let now = Instant::now();
        for at in receipts.iter().filter_map(|receipt| receipt.at) {
            self.delivery_seconds.record(now - at);
        }
        self.activity.count(receipts, private_kinds, now);
    }

    fn class_counter(&self, kind: Kind) -> &Counter {
        let counters = &self.events_accepted;
        match kind.class() {
            KindClass::Regular => &counters.regular,
            KindClass::Replaceable => &counters.replaceable,
            KindClass::Addressable => &counters.addressable,
            KindClass::Ephemeral => &counters.ephemeral,
        }
    }

    fn rejection_counter(&self, prefix: Prefix) -> &Counter {
        let counters = &self.events_rejected;
        match prefix {
            Prefix::Invalid => &counters.invalid,
            Prefix::Blocked => &counters.blocked,
            Prefix::Restricted => &counters.restricted,
            Prefix::RateLimited => &counters.rate_limited,
            Prefix::AuthRequired => &counters.auth_required,
            Prefix::Pow => &counters.pow,
            Prefix::Duplicate => &counters.duplicate,
            Prefix::Error => &counters.error,
            Prefix::Mute | Prefix::Unsupported | Prefix::Closed => &counters.other,
        }
    }

    fn outcome_counter(&self, outcome: &Outcome) -> &Counter {
        let counters = &self.events;
        match outcome {
            Outcome::Stored => &counters.stored,
            Outcome::Ephemeral => &counters.ephemeral,
            Outcome::Duplicate => &counters.duplicate,
            Outcome::Superseded => &counters.superseded,
            Outcome::Deleted | Outcome::Vanished => &counters.deleted,
            Outcome::Expired => &counters.expired,
            Outcome::Invalid(_) => &counters.invalid,
            Outcome::Blocked(_) => &counters.rejected,
            Outcome::ShadowBlocked => &counters.shadowed,
            Outcome::Full => &counters.full,
            Outcome::Failed => &counters.failed,
        }
    }

    /// Counts an event that the session rejected before it reached the ingest queue.
    pub(crate) fn record_early_rejection(&self, prefix: Prefix) {
        self.events_received.increment(1);
        self.rejection_counter(prefix).increment(1);
        match prefix {
            Prefix::Invalid => self.events.invalid.increment(1),
            _ => self.events.rejected.increment(1),
        }
    }

    pub(crate) fn render(&self) -> String {
        self.log_lines_lost.absolute(log::lost_lines());
        process::measure(self);
        for &condition in Condition::ALL {
            let labels =
                [("condition", condition.name()), ("severity", condition.severity().name())];
            self.gauge(&self.problem, &labels).set(f64::from(self.problems.is_raised(condition)));
        }
        // Counters are integers, so CPU time is stored in a gauge and relabelled as a counter.
        self.recorder.handle().render().replace("_total gauge\n", "_total counter\n")
    }

    /// Aggregates buffered histogram samples. Call it periodically, or they accumulate.
    pub(crate) fn run_upkeep(&self) {
        self.recorder.handle().run_upkeep();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dashboard_and_alerts_use_only_series_that_exist() {
        for file in [
            include_str!("../../../scripts/deploy/monitoring/dashboard.json"),
            include_str!("../../../scripts/deploy/monitoring/alerts.yml"),
        ] {
            let words = file.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            let used =
                words.filter(|word| word.starts_with("zeolite_") || word.starts_with("process_"));
            for used in used.map(|word| word.trim_end_matches("_bucket").trim_end_matches("_count"))
            {
                assert!(DESCRIPTIONS.iter().any(|(name, _)| *name == used), "there is no {used}");
            }
        }
    }

    #[test]
    fn dashboard_starts_with_health_panel_and_describes_each_panel() {
        let dashboard = include_str!("../../../scripts/deploy/monitoring/dashboard.json");
        let dashboard: serde_json::Value = serde_json::from_str(dashboard).unwrap();
        let panels = dashboard["panels"].as_array().unwrap();
        assert!(panels[0]["targets"][0]["expr"].as_str().unwrap().starts_with("zeolite_healthy"));
        for panel in panels.iter().filter(|panel| panel["type"] != "row") {
            assert!(panel["description"].is_string(), "{}", panel["title"]);
        }
    }

    #[test]
    fn reference_lists_every_metric() {
        let rows: String =
            DESCRIPTIONS.iter().map(|(name, help)| format!("| `{name}` |{help} |\n")).collect();
        let table = format!("| metric | meaning |\n|---|---|\n{rows}");
        zeolite_testkit::check_tables("docs/reference/metrics.md", &[table]);
    }
}
