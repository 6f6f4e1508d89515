//! The thread that submits events to the write policy plugin, between the verifiers and the admitter.
//!
//! ```text
//! batches -> a lane for each sender --requests--> plugin
//!                 |        ^------verdicts----------+
//!                 +--decided events, as new batches--> admitter
//! ```
//!
//! The plugin is often the slowest stage, so senders take turns here as they do in the queue. An
//! event waits only for its sender's earlier events, and for the few requests that the plugin
//! already has. `recall` empties the lanes when the relay stops or reloads.

mod per_mirror;
mod recall;
mod rejection_counts;
mod scheduler;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::anyhow;
use crossbeam_channel::{Receiver, Sender};
use rustc_hash::FxBuildHasher;
use zeolite_plugin::{Decision, PluginFault, Runner, push_question, try_command};
use zeolite_policy::{FailMode, Rules};
use zeolite_proto::{Kind, Outcome};

pub(crate) use self::per_mirror::MirrorPlugin;
pub(crate) use self::recall::{RECALLED, Recall, RecallCause};
pub use self::rejection_counts::PolicyRefusal;
pub(crate) use self::rejection_counts::PolicyRefusals;
use self::scheduler::{Lanes, Ticket};
use super::admit::{AdmitterInput, ReorderBuffer};
use super::verify::{CheckedBatch, VerifyOutcome};
use crate::data_dir::policy::PolicyState;
use crate::ingest::checks::recheck::recheck;
use crate::ingest::origin::{Origin, SenderId, Source};
use crate::limits::VERIFY_BATCH_EVENTS_MAX;
use crate::metrics::Metrics;
use crate::metrics::problems::Condition;
use crate::system::clock;

/// `status` reports a backlog if a client's event waits this long. Apps give up at about this time.
const BACKLOG_WAIT_THRESHOLD: Duration = Duration::from_secs(5);

/// How long a backlog stays reported, unless the queue empties first.
const BACKLOG_WARNING_DURATION: Duration = Duration::from_secs(30);

/// Test-runs `policy.plugin` for a second, and fails if it cannot start.
pub(crate) fn probe_plugin(rules: &Rules) -> anyhow::Result<()> {
    let tried = rules.plugin.as_deref().map_or(Ok(()), try_command);
    tried.map_err(|why| anyhow!("policy.plugin cannot be started: {why}"))
}

/// The shared relay state that the plugin thread uses.
pub(crate) struct PluginContext {
    pub(crate) admitter: Sender<AdmitterInput>,
    pub(crate) policy: Arc<PolicyState>,
    pub(crate) recall: Arc<Recall>,
    pub(crate) metrics: Arc<Metrics>,
    /// Set while all events are rejected because the plugin is failing.
    pub(crate) rejects_all: Arc<AtomicBool>,
    pub(crate) refusals: Arc<PolicyRefusals>,
}

pub(crate) struct PluginThread {
    plugin: Runner,
    fail_mode: FailMode,
    context: PluginContext,
    verified: ReorderBuffer,
    lanes: Lanes<SenderId, QueuedEvent>,
    /// Requests awaiting the plugin's response, keyed by token.
    pending: HashMap<u64, PendingRequest, FxBuildHasher>,
    next_token: u64,
    next_batch: u64,
    /// The time and length of the last wait of at least [`BACKLOG_WAIT_THRESHOLD`].
    long_wait: Option<(Instant, Duration)>,
}

struct QueuedEvent {
    origin: Origin,
    checked: VerifyOutcome,
    recalled: Option<RecallCause>,
}

struct PendingRequest {
    ticket: Ticket<SenderId>,
    since: Instant,
}

impl PluginThread {
    pub(crate) fn new(command: &str, rules: Rules, context: PluginContext) -> Self {
        let metrics = Arc::clone(&context.metrics);
        let count_fault = move |fault| match fault {
            PluginFault::Late => metrics.policy_faults.late.increment(1),
            PluginFault::Died => metrics.policy_faults.died.increment(1),
            PluginFault::Unasked => metrics.policy_faults.unasked.increment(1),
            PluginFault::Garbage => metrics.policy_faults.garbage.increment(1),
        };
        Self {
            fail_mode: rules.plugin_fail,
            verified: ReorderBuffer::default(),
            lanes: Lanes::new(rules.plugin_pending_max),
            plugin: Runner::new(command, rules, count_fault),
            pending: HashMap::default(),
            next_token: 0,
            next_batch: 0,
            long_wait: None,
            context,
        }
    }

    /// Runs until every verifier is gone. Events without a decision by then are rejected.
    pub(crate) fn run(mut self, inbox: &Receiver<AdmitterInput>) {
        loop {
            match self.plugin.wait(inbox) {
                Some(Ok(AdmitterInput::Checked(batch))) => self.add(batch),
                Some(Ok(message)) => _ = self.context.admitter.send(message),
                Some(Err(_)) => break,
                None => {}
            }
            self.advance();
        }
        self.recall(RecallCause::Stop);
        self.forward_decided();
        self.plugin.stop();
    }

    /// Queues a batch. Invalid events, requests to vanish and exempt senders skip the plugin.
    fn add(&mut self, batch: CheckedBatch) {
        self.verified.insert(batch);
        while let Some(batch) = self.verified.next() {
            for (mut origin, checked) in batch.events {
                let uses_plugin = origin.plugin_source().is_some();
                if uses_plugin {
                    // Release the in-flight budget, so a plugin backlog can't block other senders.
                    origin.in_flight = None;
                    // A mirrored event may wait here for a long time, so force a policy recheck.
                    origin.policy_version.get_or_insert_default();
                }
                let needs_plugin = uses_plugin
                    && matches!(&checked, VerifyOutcome::Valid(event) if event.view().kind() != Kind::VANISH);
                self.lanes.push(
                    origin.sender(),
                    QueuedEvent { origin, checked, recalled: None },
                    needs_plugin,
                );
            }
        }
    }

    fn advance(&mut self) {
        // Update this before responding, so that `/health` agrees with what clients have seen.
        let rejects_all = self.fail_mode == FailMode::Closed && self.plugin.is_failing();
        self.context.rejects_all.store(rejects_all, Ordering::Relaxed);
        if let Some(cause) = self.context.recall.due(self.plugin.is_failing()) {
            self.recall(cause);
        }
        self.apply_verdicts();
        self.send_requests();
        self.forward_decided();
        self.report_backlog();
    }

    /// Withdraws undecided events from the plugin. Late verdicts on them are ignored.
    fn recall(&mut self, cause: RecallCause) {
        let mark = |queued: &mut QueuedEvent| queued.recalled = Some(cause);
        let open = self.pending.extract_if(|_, open| cause.applies_to(open.ticket.sender()));
        for (_, request) in open {
            self.lanes.decide(request.ticket, None, mark);
        }
        self.lanes.withdraw(|sender| cause.applies_to(sender), mark);
    }

    /// Sends decided events to the admitter. On suspend, recalled client events become unread
    /// input.
    fn forward_decided(&mut self) {
        while let Some(decided) = self.lanes.take_decided(VERIFY_BATCH_EVENTS_MAX) {
            let mut events = Vec::with_capacity(decided.len());
            for QueuedEvent { origin, checked, recalled } in decided {
                if recalled == Some(RecallCause::Suspend)
                    && let Source::Client { conn, cost_bytes, .. } = &origin.source
                    && let VerifyOutcome::Valid(event) = &checked
                {
                    self.context.recall.carry_over(conn.id, event.view());
                    conn.send_buffer.on_ingest_finished(*cost_bytes);
                } else if recalled.is_some() {
                    events.push((origin, VerifyOutcome::Rejected(RECALLED)));
                } else {
                    events.push((origin, checked));
                }
            }
            let batch = CheckedBatch { number: self.next_batch, events };
            self.next_batch += 1;
            let _stopping = self.context.admitter.send(AdmitterInput::Checked(batch));
        }
    }

    fn report_backlog(&mut self) {
        self.long_wait
            .take_if(|(at, _)| at.elapsed() > BACKLOG_WARNING_DURATION || self.lanes.is_empty());
        let cause = self.long_wait.map(|(_, wait)| {
            format!("events wait {} s for the write policy plugin", wait.as_secs())
        });
        self.context.metrics.problems.set(Condition::PluginBacklog, cause);
    }

    fn apply_verdicts(&mut self) {
        for Decision { token, verdict, .. } in self.plugin.take_decisions() {
            let Some(PendingRequest { ticket, since }) = self.pending.remove(&token) else {
                continue;
            };
            let time = since.elapsed();
            self.context.metrics.policy_seconds.record(time.as_secs_f64());
            let response_time = (!self.plugin.is_failing()).then_some(time);
            self.lanes.decide(ticket, response_time, |QueuedEvent { origin, checked, .. }| {
                let refusals = &self.context.refusals;
                if let Some(refusal) = refusals.count(origin.mirror_name(), origin.id, verdict) {
                    *checked = VerifyOutcome::Rejected(refusal);
                }
            });
        }
    }

    fn send_requests(&mut self) {
        let policy = self.context.policy.current();
        while let Some((ticket, QueuedEvent { origin, checked, .. })) = self.lanes.next_request() {
            let (VerifyOutcome::Valid(event), Some(source)) = (checked, origin.plugin_source())
            else {
                unreachable!("only valid events with a source are queued");
            };
            // The admitter would reject it too, but the plugin's time is scarce.
            if let Err(reason) = recheck(origin, event.view(), &policy) {
                let refused = VerifyOutcome::Rejected(Outcome::refused(reason));
                self.lanes.decide(ticket, None, |queued| queued.checked = refused);
                continue;
            }
            let now = Instant::now();
            let wait = origin.receipt.at.map_or(Duration::ZERO, |at| now.duration_since(at));
            if wait >= BACKLOG_WAIT_THRESHOLD {
                self.long_wait = Some((now, wait));
            }
            let mut line = Vec::new();
            let login = origin.login(&origin.author);
            push_question(&mut line, event, clock::now(), source, login.as_ref());
            self.plugin.ask(self.next_token, origin.id, line);
            self.pending.insert(self.next_token, PendingRequest { ticket, since: now });
            self.next_token += 1;
        }
    }
}
