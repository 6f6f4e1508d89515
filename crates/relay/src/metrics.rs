//! The metrics at `/metrics`, in Prometheus' text format.
//!
//! The table below declares each series once: its help text, field, type and name. A test compares
//! the table with `docs/reference/metrics.md`. All series exist from the start, with labels from a fixed
//! set, so no client can create one.

pub(crate) mod activity;
pub(crate) mod problems;
mod process;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use metrics::{Counter, Gauge, Histogram, Key, Label, Level, Metadata, Recorder};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusRecorder};
use zeolite_proto::{Kind, KindClass, Outcome, Prefix, PrivateKinds};

use self::activity::{Activity, Receipt};
use self::problems::{Condition, Problems};
use crate::system::{clock, log};

macro_rules! series {
    ($($(#[doc = $help:literal])+ $field:ident: $series:ty = $name:literal,)+) => {
        /// The relay's series, which all of its parts share.
        pub struct Metrics {
            recorder: Arc<PrometheusRecorder>,
            pub(crate) started: Instant,
            pub(crate) activity: Activity,
            pub(crate) problems: Problems,
            /// Tells eviction that events need space. The recorder's counters cannot be read.
            pub(crate) rejected_as_full: AtomicU64,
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
                    rejected_as_full: AtomicU64::new(0),
                }
            }
        }

        /// Names and help texts.
        const TABLE: &[(&str, &str)] = &[$(($name, concat!($($help),+))),+];
    };
}

series! {
    /// 1 while `/health` answers 200, 0 while it answers 503
    healthy: Gauge = "zeolite_healthy",
    /// 1 while the relay has this problem. By `condition`, and by `severity`: `error`
    /// (users are affected) or `warning`
    problem: Configured = "zeolite_problem",
    /// always 1. By `version`
    build_info: Configured = "zeolite_build_info",
    /// when the relay started, in seconds since 1970
    start_time: Gauge = "process_start_time_seconds",
    /// CPU time of all threads
    cpu_seconds: Gauge = "process_cpu_seconds_total",
    /// open files and sockets
    open_fds: Gauge = "process_open_fds",
    /// the limit on open files and sockets
    max_fds: Gauge = "process_max_fds",
    /// events that came over sockets, whatever became of them
    events_received: Counter = "zeolite_events_received_total",
    /// what became of events, counted when the publisher gets its answer. By `verdict`: `stored`,
    /// `ephemeral`, `duplicate`, `superseded` (a newer version is stored), `deleted`, `expired`,
    /// `invalid` (malformed, forged or over a limit), `rejected` (against a policy), `shadowed`
    /// (dropped by the policy program, which the publisher does not learn), `full` (the store has
    /// no room), `failed` (the store failed)
    events: EventCounters = "zeolite_events_total",
    /// new events. By `class` of their kind (NIP-01): `regular`, `replaceable`, `addressable`,
    /// `ephemeral`
    events_accepted: ClassCounters = "zeolite_events_accepted_total",
    /// refused events. By `reason`, the prefix in their `OK`: `invalid`, `blocked`, `restricted`,
    /// `rate_limited`, `auth_required`, `pow`, `duplicate` (a newer version is stored), `error`,
    /// `other`
    events_refused: RefusalCounters = "zeolite_events_refused_total",
    /// time from the receipt of a client's event to its `OK`, with the commit. Without events that
    /// are refused before their signature is verified
    publish_seconds: Histogram = "zeolite_publish_seconds",
    /// time from the receipt of a client's new event until it is in the socket or outbox of every
    /// subscriber that does not lag
    delivery_seconds: Histogram = "zeolite_delivery_seconds",
    /// time from a `REQ` to its `EOSE`, with waits for a client that reads slowly
    query_seconds: Histogram = "zeolite_query_seconds",
    /// open WebSocket connections
    connections: Gauge = "zeolite_connections",
    /// the limit on connections: `server.connections_max`, or what the limit on open files allows
    connections_max: Gauge = "zeolite_connections_max",
    /// 1 for those who may do an `action`, `read` or `write`. By `who`: `everyone`, `logged_in`, `members`
    access: Configured = "zeolite_access",
    /// members, by the configuration, by administrators, by invitations and by follows
    members: Gauge = "zeolite_members",
    /// invitations by which somebody can still join
    invitations_open: Gauge = "zeolite_invitations_open",
    /// connections that were refused: beyond a limit, or from a blocked address
    connections_refused: Counter = "zeolite_connections_refused_total",
    /// log lines that could not be written in time, or at all
    log_lines_lost: Counter = "zeolite_log_lines_lost_total",
    /// memory that clients take, which `server.client_memory_bytes_max` bounds
    client_memory_bytes: Gauge = "zeolite_client_memory_bytes",
    /// memory for messages that wait for the sockets of clients
    outbox_bytes: Gauge = "zeolite_outbox_bytes",
    /// clients that were closed because of the memory that they took
    clients_shed: Counter = "zeolite_clients_shed_total",
    /// keys that clients logged in with
    logins: Counter = "zeolite_logins_total",
    /// open subscriptions
    subscriptions: Gauge = "zeolite_subscriptions",
    /// open subscriptions that have got their `EOSE`; up to a second old
    live_subscriptions: Gauge = "zeolite_live_subscriptions",
    /// subscriptions that wait for their client to read
    lagging_subscriptions: Gauge = "zeolite_lagging_subscriptions",
    /// events that were stored since the slowest subscription fell behind, which
    /// `live.lag_events_max` bounds
    lag_events: Gauge = "zeolite_lag_events",
    /// bytes of WebSocket frames from clients
    received_bytes: Counter = "zeolite_received_bytes_total",
    /// bytes of WebSocket frames to clients
    sent_bytes: Counter = "zeolite_sent_bytes_total",
    /// reads of the store for clients. By `kind`: `query` (REQ), `count`, `replay` (what a
    /// subscription missed), `reconcile` (messages of NIP-77)
    jobs: JobCounters = "zeolite_jobs_total",
    /// how long one slice of a read of the store took; others wait meanwhile
    query_slice_seconds: Histogram = "zeolite_query_slice_seconds",
    /// work for `REQ`, `COUNT`, searches and NIP-77: index groups opened, entries walked over and
    /// events looked up, removed ones included
    query_steps: Counter = "zeolite_query_steps_total",
    /// requests above a rate limit (`clients.*`). By `what`: `events` and `queries` that were
    /// refused, times that reading paused for `bytes`, times that writing paused for `sent_bytes`
    over_budget: OverBudgetCounters = "zeolite_over_budget_total",
    /// live delivery. By `outcome`: `delivered`, `lagged` (times a subscription fell behind its
    /// outbox), `held_back` (times one got an event a second later, as its connection had many
    /// copies of it already), `ended` (closed as too slow), `ephemeral_dropped` (ephemeral events
    /// for subscriptions that lag or are held back, or that a busy mirror did not take)
    live: LiveCounters = "zeolite_live_total",
    /// how long a commit of new events took
    commit_seconds: Histogram = "zeolite_commit_seconds",
    /// how many events a commit held
    commit_events: Histogram = "zeolite_commit_events",
    /// 1 while the store accepts events, 0 while it is full, damaged or its disk fails, and without a store
    store_writable: Gauge = "zeolite_store_writable",
    /// size of the store's file, with free pages
    store_file_bytes: Gauge = "zeolite_store_file_bytes",
    /// size to which the store's file can grow: `store.map_bytes`, or less if the disk ends before
    store_capacity_bytes: Gauge = "zeolite_store_capacity_bytes",
    /// what new events can take before the store is full: with the free pages of its file, and without
    /// the reserve for deletions
    store_room_bytes: Gauge = "zeolite_store_room_bytes",
    /// events in the search index
    search_events: Gauge = "zeolite_search_events",
    /// events that the search index has still to read; above 5,000 searches miss some
    search_lag_events: Gauge = "zeolite_search_lag_events",
    /// approximate size of the stored events
    stored_bytes: Gauge = "zeolite_stored_bytes",
    /// size of the events that retention never removes, at its last pass; 0 without
    /// `store.events_bytes_max`, which bounds the rest
    exempt_bytes: Gauge = "zeolite_exempt_bytes",
    /// `store.events_bytes_max`, or 0 without it
    events_bytes_max: Gauge = "zeolite_events_bytes_max",
    /// size of the events that were removed for `store.events_bytes_max`
    evicted_bytes: Counter = "zeolite_evicted_bytes_total",
    /// size of the stored events of non-members, which `policy.stranger_events_bytes_max` bounds
    stranger_bytes: Gauge = "zeolite_stranger_bytes",
    /// events in the archive of what was replaced or deleted
    archived_events: Gauge = "zeolite_archived_events",
    /// events that retention removed. By `rule`: its number in the file, from 1, `size` for the
    /// store's size, `archive`, or `strangers` for the quota of non-members
    retention_removed: Configured = "zeolite_retention_removed_total",
    /// memory that only this process uses: what to watch, and to size a machine or a container by
    memory_private_bytes: Gauge = "zeolite_memory_private_bytes",
    /// the part of the system's file cache that this process has mapped, nearly all of it the
    /// store's file. The system takes it back when it needs memory
    memory_file_bytes: Gauge = "zeolite_memory_file_bytes",
    /// how long the policy program took for one event
    policy_seconds: Histogram = "zeolite_policy_seconds",
    /// what went wrong with the policy program. By `fault`: `late`, `died`, `garbage` (a line that
    /// is no answer, and is skipped), `unasked` (an answer for an event that the program was not sent)
    policy_faults: PolicyFaultCounters = "zeolite_policy_faults_total",
    /// open reconciliations (NIP-77)
    reconciliations: Gauge = "zeolite_reconciliations",
    /// memory of the sets that were built for reconciliations
    reconcile_set_bytes: Gauge = "zeolite_reconcile_set_bytes",
    /// ids listed in answers of reconciliations
    reconcile_items: Counter = "zeolite_reconcile_items_total",
    /// how long one answer of a reconciliation took, once its set was there
    reconcile_seconds: Histogram = "zeolite_reconcile_seconds",
    /// reconciliations that the relay ended. By `reason`: `too_many` (more events than
    /// `negentropy.items_max`), `memory` (`negentropy.memory_bytes_max` is used up), `unsettled`
    /// (over a million events wait to be removed), `idle`, `invalid` (malformed message),
    /// `failed` (the store could not be read)
    reconcile_errors: ReconcileErrorCounters = "zeolite_reconcile_errors_total",
    /// 1 while the connection to the upstream is open. By `mirror`, as the others: its name in the
    /// configuration
    mirror_connected: Configured = "zeolite_mirror_connected",
    /// 1 while both sides are equal and new events are passed on
    mirror_live: Configured = "zeolite_mirror_live",
    /// events or places that a mirror could not copy or cannot vouch for, as of its latest catch-up.
    /// By `cause`, as in `zeolite-mirror --json`, and by `severity`: a `failure` makes it incomplete,
    /// a `note` explains a difference. A series appears with its first finding
    mirror_findings: Configured = "zeolite_mirror_findings",
    /// ids known to be missing on one side. By `direction`: they wait to go `down` or `up`
    mirror_waiting: Configured = "zeolite_mirror_waiting",
    /// connections to the upstream
    mirror_connections: Configured = "zeolite_mirror_connections_total",
    /// answers of reconciliations with the upstream
    mirror_rounds: Configured = "zeolite_mirror_rounds_total",
    /// events that a mirror moved. By `outcome`: `received`, and what became of them (`stored`,
    /// `duplicate`, `ephemeral`, `outdated`, `blocked`, `invalid`, `failed`), `gone` (listed and
    /// then not given), `unasked` (not asked for, dropped), `sent`, and what the upstream said
    /// (`accepted`, `refused`), `ephemeral_dropped` (not sent, as the upstream was unreachable or
    /// too slow)
    mirror_events: Configured = "zeolite_mirror_events_total",
    /// the upstreams of a collector. By `state`: `complete`, `live`, `behind`, `refused`, `dead`
    mirror_upstreams: Configured = "zeolite_mirror_upstreams",
    /// the people whom a collector collects, with their follows
    mirror_people: Configured = "zeolite_mirror_people",
    /// the people who cannot be read from any of their relays. By `who`: those that are `named`, and
    /// their `follows`
    mirror_people_unread: Configured = "zeolite_mirror_people_unread",
    /// 1 while a collector cannot read an `upstream` that its settings name. A series appears when
    /// that first happens
    mirror_upstream_unread: Configured = "zeolite_mirror_upstream_unread",
    /// upstreams of a collector that are connected or being dialled
    mirror_sockets: Configured = "zeolite_mirror_sockets",
    /// bytes on the sockets of a collector. By `direction`: `down` from its upstreams, `up` to them
    mirror_bytes: Configured = "zeolite_mirror_bytes_total",
    /// 1 while this node of a cluster catches up or NATS is unreachable; `/health` says which
    cluster_not_ready: Gauge = "zeolite_cluster_not_ready",
    /// other nodes that do not answer
    cluster_unreachable: Gauge = "zeolite_cluster_unreachable_nodes",
    /// new events that came from other nodes by a mirror, not by the stream
    cluster_mirrored: Counter = "zeolite_cluster_mirrored_total",
    /// events that are stored here and were answered with `error: not replicated yet`
    cluster_unreplicated: Counter = "zeolite_cluster_unreplicated_total",
}

const SECONDS_BUCKETS: [f64; 16] = [
    1e-4, 2.5e-4, 5e-4, 1e-3, 2.5e-3, 5e-3, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
];

const EVENTS_BUCKETS: [f64; 7] = [1.0, 4.0, 16.0, 64.0, 256.0, 1024.0, 4096.0];

/// The series are not global, so that several relays can live in one process.
impl Default for Metrics {
    fn default() -> Self {
        let builder = PrometheusBuilder::new().set_buckets(&SECONDS_BUCKETS).and_then(|builder| {
            builder.set_buckets_for_metric(Matcher::Suffix("_events".into()), &EVENTS_BUCKETS)
        });
        let recorder = builder.expect("there are buckets").build_recorder();
        for (name, help) in TABLE {
            // The recorder keeps one description for a name, whatever its type.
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

/// The name of series whose labels come from the configuration, so that they are as many as the
/// operator asked for.
pub(crate) struct Configured(&'static str);

impl Series for Configured {
    fn new(_: &PrometheusRecorder, name: &'static str) -> Self {
        Self(name)
    }
}

pub(crate) struct GaugeMaker {
    recorder: Arc<PrometheusRecorder>,
    name: Configured,
}

impl GaugeMaker {
    pub(crate) fn make(&self, labels: &[(&'static str, &str)]) -> Gauge {
        self.recorder.register_gauge(&self.name.key(labels), &METADATA)
    }
}

impl Configured {
    fn key(&self, labels: &[(&'static str, &str)]) -> Key {
        let labels = labels.iter().map(|(label, value)| Label::new(*label, (*value).to_owned()));
        Key::from_parts(self.0, labels.collect::<Vec<_>>())
    }
}

/// One counter for each value of a label.
macro_rules! counters {
    ($name:ident by $label:literal: $($value:ident),+) => {
        pub(crate) struct $name {
            $(pub(crate) $value: Counter,)+
        }

        impl Series for $name {
            fn new(recorder: &PrometheusRecorder, name: &'static str) -> Self {
                let key = |value| Configured(name).key(&[($label, value)]);
                Self { $($value: recorder.register_counter(&key(stringify!($value)), &METADATA),)+ }
            }
        }
    };
}

counters!(EventCounters by "verdict": stored, ephemeral, duplicate, superseded, deleted, expired,
    invalid, rejected, shadowed, full, failed);
counters!(ClassCounters by "class": regular, replaceable, addressable, ephemeral);
counters!(RefusalCounters by "reason": invalid, blocked, restricted, rate_limited, auth_required,
    pow, duplicate, error, other);
counters!(JobCounters by "kind": query, count, replay, reconcile);
counters!(OverBudgetCounters by "what": events, queries, bytes, sent_bytes);
counters!(LiveCounters by "outcome": delivered, lagged, held_back, ended, ephemeral_dropped);
counters!(PolicyFaultCounters by "fault": late, died, garbage, unasked);
counters!(ReconcileErrorCounters by "reason": too_many, memory, unsettled, idle, invalid, failed);

impl Metrics {
    pub(crate) fn counter(&self, name: &Configured, labels: &[(&'static str, &str)]) -> Counter {
        self.recorder.register_counter(&name.key(labels), &METADATA)
    }

    pub(crate) fn gauge(&self, name: &Configured, labels: &[(&'static str, &str)]) -> Gauge {
        self.recorder.register_gauge(&name.key(labels), &METADATA)
    }

    /// Makes gauges of this name when their labels are known.
    pub(crate) fn gauges(&self, name: &Configured) -> GaugeMaker {
        GaugeMaker { recorder: Arc::clone(&self.recorder), name: Configured(name.0) }
    }

    /// Counts an event that has passed the ingest queue and is answered at `now`.
    pub(crate) fn answered(&self, receipt: Receipt, outcome: &Outcome, now: Instant) {
        self.outcome(outcome).increment(1);
        if matches!(outcome, Outcome::Stored | Outcome::Ephemeral) {
            self.class(receipt.kind).increment(1);
        } else if let Err(reason) = outcome.clone().to_ok() {
            self.refusal(reason.prefix).increment(1);
            self.rejected_as_full.fetch_add((*outcome == Outcome::Full).into(), Ordering::Relaxed);
        }
        if let Some(at) = receipt.at {
            self.publish_seconds.record(now - at);
        }
    }

    /// Counts new events that the fan-out has just delivered.
    pub(crate) fn delivered(&self, receipts: &[Receipt], private_kinds: &PrivateKinds) {
        let now = Instant::now();
        for at in receipts.iter().filter_map(|receipt| receipt.at) {
            self.delivery_seconds.record(now - at);
        }
        self.activity.count(receipts, private_kinds, now);
    }

    fn class(&self, kind: Kind) -> &Counter {
        let counters = &self.events_accepted;
        match kind.class() {
            KindClass::Regular => &counters.regular,
            KindClass::Replaceable => &counters.replaceable,
            KindClass::Addressable => &counters.addressable,
            KindClass::Ephemeral => &counters.ephemeral,
        }
    }

    fn refusal(&self, prefix: Prefix) -> &Counter {
        let counters = &self.events_refused;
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

    fn outcome(&self, outcome: &Outcome) -> &Counter {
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

    /// Counts an event that the session refused.
    pub(crate) fn refused(&self, prefix: Prefix) {
        self.events_received.increment(1);
        self.refusal(prefix).increment(1);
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
        // The recorder's counters are integers, so processor time is kept in a gauge.
        self.recorder.handle().render().replace("_total gauge\n", "_total counter\n")
    }

    /// Aggregates the samples of histograms. To be called from time to time, else they pile up.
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
                assert!(TABLE.iter().any(|(name, _)| *name == used), "there is no {used}");
            }
        }
    }

    #[test]
    fn dashboard_begins_with_the_health_and_describes_each_panel() {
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
            TABLE.iter().map(|(name, help)| format!("| `{name}` |{help} |\n")).collect();
        let table = format!("| metric | meaning |\n|---|---|\n{rows}");
        zeolite_testkit::check_tables("docs/reference/metrics.md", &[table]);
    }
}
