//! Runs a policy program. `policy::plugin` has the rules and the protocol; here are the process and the
//! clock. The process ends with the thread that has started it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvError, Sender, bounded};
use zeolite_mirror::program::{Process, ProgramFile, SkippedLines};
use zeolite_policy::{PluginEffect, PluginFault, PluginState, Rules, Ruling};
use zeolite_proto::EventId;

use super::child::{Child, FromChild};
use crate::limits::PLUGIN_ANSWERS_WAITING;
use crate::metrics::Metrics;

/// How often an idle thread checks whether the program must be started again.
const LOOK_EVERY: Duration = Duration::from_millis(250);

pub(super) struct Program {
    /// For the shell.
    command: String,
    pending_max: usize,
    state: PluginState,
    child: Option<Child>,
    /// The child before it, which may still be ending.
    terminated: Option<Process>,
    generation: u64,
    file: Option<ProgramFile>,
    skipped: SkippedLines,
    start: Instant,
    from_child: (Sender<FromChild>, Receiver<FromChild>),
    /// With their tokens.
    rulings: Vec<(u64, Ruling)>,
    /// `None` for a mirror's own program, whose faults do not affect clients.
    metrics: Option<Arc<Metrics>>,
}

impl Program {
    pub(super) fn new(command: &str, rules: Rules, metrics: Option<Arc<Metrics>>) -> Self {
        Self {
            command: command.to_owned(),
            pending_max: rules.plugin_pending_max,
            state: PluginState::new(rules),
            child: None,
            terminated: None,
            generation: 0,
            file: ProgramFile::of(command),
            skipped: SkippedLines::default(),
            start: Instant::now(),
            from_child: bounded(PLUGIN_ANSWERS_WAITING),
            rulings: Vec::new(),
            metrics,
        }
    }

    /// The question is written by the next [`Self::wait`].
    pub(super) fn ask(&mut self, token: u64, id: EventId, line: Vec<u8>) {
        self.state.ask(self.start.elapsed(), token, id, line);
    }

    /// Serves the program until there is a ruling or a message of `inbox`, or for a short time.
    pub(super) fn wait<T>(&mut self, inbox: &Receiver<T>) -> Option<Result<T, RecvError>> {
        self.state.start_if_due(self.start.elapsed());
        self.carry_out(&[]);
        let answers = self.from_child.1.clone();
        let mut message = None;
        crossbeam_channel::select! {
            recv(inbox) -> received => message = Some(received),
            recv(answers) -> answer => {
                if let Ok(answer) = answer {
                    self.receive(&answer);
                }
            }
            default(self.time_left()) => {}
        }
        // Answers that waited for this thread are not late. A program may write without end.
        let now = self.start.elapsed();
        for answer in answers.try_iter().take(PLUGIN_ANSWERS_WAITING) {
            self.receive(&answer);
        }
        self.state.tick(now);
        self.reload_if_changed();
        self.carry_out(&[]);
        message
    }

    pub(super) fn take_rulings(&mut self) -> Vec<(u64, Ruling)> {
        std::mem::take(&mut self.rulings)
    }

    pub(super) fn is_paused(&self) -> bool {
        self.state.is_paused(self.start.elapsed())
    }

    pub(super) fn is_failing(&self) -> bool {
        self.state.is_failing()
    }

    /// Ends the process. Open and later questions are decided without it.
    pub(super) fn stop(&mut self) {
        self.file = None;
        self.state.stop();
        self.carry_out(&[]);
    }

    fn time_left(&self) -> Duration {
        if !self.rulings.is_empty() {
            return Duration::ZERO;
        }
        let deadline = self.state.deadline().unwrap_or(Duration::MAX);
        deadline.saturating_sub(self.start.elapsed()).min(LOOK_EVERY)
    }

    fn receive(&mut self, answer: &FromChild) {
        let now = self.start.elapsed();
        let generation = self.generation;
        match answer {
            FromChild::Line(from, line) if *from == generation => {
                self.state.answered(now, line);
                self.carry_out(line);
            }
            FromChild::Gone(from) if *from == generation => {
                self.state.died(now);
                self.carry_out(&[]);
            }
            FromChild::Line(..) | FromChild::Gone(_) => {}
        }
    }

    /// `line` is the line of the program that has caused the effects, if there is one.
    fn carry_out(&mut self, line: &[u8]) {
        while let Some(effect) = self.state.poll() {
            match effect {
                PluginEffect::Start => self.start_child(),
                PluginEffect::Write(lines) => {
                    if !self.child.as_ref().is_some_and(|child| child.write(lines)) {
                        self.state.died(self.start.elapsed());
                    }
                }
                PluginEffect::Kill => {
                    if let Some(child) = self.child.take() {
                        self.terminated = Some(child.terminate());
                    }
                }
                PluginEffect::Ruled { token, ruling } => self.rulings.push((token, ruling)),
                PluginEffect::Fault(fault) => self.log(fault, line),
            }
        }
        if let Some(id) = self.state.take_fatal_event() {
            tracing::warn!(command = self.command, %id, "the policy program ends at this event");
        }
    }

    fn start_child(&mut self) {
        // This waits for it: two at once could overwrite each other's files.
        self.terminated = None;
        self.generation += 1;
        let to_thread = self.from_child.0.clone();
        match Child::start(&self.command, self.generation, self.pending_max, to_thread) {
            Ok(child) => {
                self.child = Some(child);
                self.state.started(self.start.elapsed());
            }
            Err(error) => {
                tracing::error!(%error, command = self.command, "the policy cannot be started");
                self.state.died(self.start.elapsed());
            }
        }
    }

    fn log(&mut self, fault: PluginFault, line: &[u8]) {
        if let Some(faults) = self.metrics.as_ref().map(|metrics| &metrics.policy_faults) {
            match fault {
                PluginFault::Late => faults.late.increment(1),
                PluginFault::Died => faults.died.increment(1),
                PluginFault::Unasked => faults.unasked.increment(1),
                PluginFault::Garbage => faults.garbage.increment(1),
            }
        }
        let what = match fault {
            PluginFault::Late => "gave no answer in time",
            PluginFault::Died => "ended and is restarted",
            PluginFault::Unasked => "answered what it was not asked",
            PluginFault::Garbage => return self.skipped.log(line),
        };
        tracing::warn!(command = self.command, "the policy {what}");
    }

    fn reload_if_changed(&mut self) {
        if self.file.as_mut().is_some_and(ProgramFile::has_changed) {
            tracing::info!(command = self.command, "the policy has changed and is restarted");
            self.state.reload(self.start.elapsed());
        }
    }
}
