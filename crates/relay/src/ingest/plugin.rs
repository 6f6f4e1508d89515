//! The thread that asks the operator's policy program about events, between verifiers and admitter.
//!
//! ```text
//! slices --> a lane for each sender --turns--> program
//!                 |        ^------rulings--------+
//!                 +--decided events, as new slices--> admitter
//! ```
//!
//! The program is often the slowest stage, so senders take turns here as they do in the queue. An event
//! waits for the earlier ones of its own sender, and for the few questions that the program has already.

mod child;
mod lanes;
mod of_mirror;
mod program;
mod refusals;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use anyhow::anyhow;
use crossbeam_channel::{Receiver, Sender, never};
use rustc_hash::FxBuildHasher;
use zeolite_mirror::program::try_command;
use zeolite_policy::{FailMode, Rules, push_question};
use zeolite_proto::Kind;

use self::lanes::{Lanes, Ticket};
pub(crate) use self::of_mirror::MirrorProgram;
use self::program::Program;
pub use self::refusals::PolicyRefusal;
pub(crate) use self::refusals::PolicyRefusals;
use super::admit::{AdmitterIn, Slices};
use super::origin::{Origin, SenderId};
use super::verify::{Checked, CheckedSlice};
use crate::limits::VERIFY_SLICE_EVENTS_MAX;
use crate::metrics::Metrics;
use crate::system::clock;

/// Fails if the program of `policy.plugin` cannot run. It runs the program for a second.
pub(crate) fn try_program(rules: &Rules) -> anyhow::Result<()> {
    let tried = rules.plugin.as_deref().map_or(Ok(()), try_command);
    tried.map_err(|why| anyhow!("policy.plugin cannot be started: {why}"))
}

pub(crate) struct PluginThread {
    program: Program,
    fail_mode: FailMode,
    /// Whether events are refused because the program fails.
    refuses_all: Arc<AtomicBool>,
    refusals: Arc<PolicyRefusals>,
    verified: Slices,
    lanes: Lanes<SenderId, (Origin, Checked)>,
    /// By token.
    questions: HashMap<u64, Question, FxBuildHasher>,
    next_token: u64,
    next_slice: u64,
    admitter: Sender<AdmitterIn>,
    metrics: Arc<Metrics>,
}

struct Question {
    ticket: Ticket<SenderId>,
    since: Instant,
}

impl PluginThread {
    pub(crate) fn new(
        command: &str,
        rules: Rules,
        admitter: Sender<AdmitterIn>,
        metrics: Arc<Metrics>,
        refuses_all: Arc<AtomicBool>,
        refusals: Arc<PolicyRefusals>,
    ) -> Self {
        Self {
            fail_mode: rules.plugin_fail,
            refuses_all,
            refusals,
            verified: Slices::default(),
            lanes: Lanes::new(rules.plugin_pending_max),
            program: Program::new(command, rules, Some(Arc::clone(&metrics))),
            questions: HashMap::default(),
            next_token: 0,
            next_slice: 0,
            admitter,
            metrics,
        }
    }

    /// Runs until every verifier is gone. Events without an answer by then are decided without the
    /// program.
    pub(crate) fn run(mut self, inbox: &Receiver<AdmitterIn>) {
        loop {
            match self.program.wait(inbox) {
                Some(Ok(AdmitterIn::Checked(slice))) => self.add(slice),
                Some(Ok(message)) => _ = self.admitter.send(message),
                Some(Err(_)) => break,
                None => {}
            }
            self.advance();
        }
        self.program.stop();
        while !self.lanes.is_empty() {
            self.program.wait(&never::<()>());
            self.advance();
        }
    }

    /// The program judges valid events, except requests to vanish (NIP-62) and those of some senders.
    fn add(&mut self, slice: CheckedSlice) {
        self.verified.insert(slice);
        while let Some(slice) = self.verified.next() {
            for (mut origin, checked) in slice.events {
                let is_judged = origin.plugin_source().is_some();
                if is_judged {
                    // Or a backlog here would keep the events of others in the queue.
                    origin.in_flight = None;
                }
                let is_asked = is_judged
                    && matches!(&checked, Checked::Valid(event) if event.view().kind() != Kind::VANISH);
                self.lanes.push(origin.sender(), (origin, checked), is_asked);
            }
        }
    }

    fn advance(&mut self) {
        // Before the rulings, so that `/health` agrees with the answers that clients have.
        let refuses_all = self.fail_mode == FailMode::Closed && self.program.is_failing();
        self.refuses_all.store(refuses_all, Ordering::Relaxed);
        self.apply_rulings();
        self.ask();
        while let Some(events) = self.lanes.take_decided(VERIFY_SLICE_EVENTS_MAX) {
            let slice = CheckedSlice { number: self.next_slice, events };
            self.next_slice += 1;
            let _stopping = self.admitter.send(AdmitterIn::Checked(slice));
        }
    }

    fn apply_rulings(&mut self) {
        for (token, ruling) in self.program.take_rulings() {
            let Some(Question { ticket, since }) = self.questions.remove(&token) else { continue };
            let time = since.elapsed();
            self.metrics.policy_seconds.record(time.as_secs_f64());
            let answer_time = (!self.program.is_failing()).then_some(time);
            self.lanes.decide(ticket, answer_time, |(origin, checked)| {
                if let Some(refusal) = self.refusals.count(origin.mirror_name(), origin.id, ruling)
                {
                    *checked = Checked::Refused(refusal);
                }
            });
        }
    }

    fn ask(&mut self) {
        while let Some((ticket, (origin, checked))) = self.lanes.next_question() {
            let (Checked::Valid(event), Some(source)) = (checked, origin.plugin_source()) else {
                unreachable!("no other events wait for a question");
            };
            let mut line = Vec::new();
            let login = origin.login(&origin.author);
            push_question(&mut line, event, clock::now(), source, login.as_ref());
            self.program.ask(self.next_token, origin.id, line);
            self.questions.insert(self.next_token, Question { ticket, since: Instant::now() });
            self.next_token += 1;
        }
    }
}
