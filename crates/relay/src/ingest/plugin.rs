//! The thread that asks the operator's policy program about events, between verifiers and admitter.
//!
//! `policy::plugin` has the rules and the protocol; here are the process, its pipes and the clock.
//! A slice continues to the admitter once each of its events is decided. Nothing else waits for the
//! program.

mod child;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::anyhow;
use crossbeam_channel::{Receiver, Sender, bounded};
use rustc_hash::FxBuildHasher;
use zeolite_mirror::program::{Process, ProgramFile, SkippedLines, try_command};
use zeolite_policy::{
    FailMode, PluginEffect, PluginFault, PluginState, Rules, Ruling, push_question,
};
use zeolite_proto::{Kind, Outcome};

use self::child::{Child, FromChild};
use super::admit::AdmitterIn;
use super::verify::{Checked, CheckedSlice};
use crate::limits::PLUGIN_ANSWERS_WAITING;
use crate::metrics::Metrics;
use crate::system::clock;

/// How often an idle thread checks whether the program must be started again.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Fails if the program of `policy.plugin` cannot run. It runs the program for a second.
pub(crate) fn try_program(rules: &Rules) -> anyhow::Result<()> {
    let tried = rules.plugin.as_deref().map_or(Ok(()), try_command);
    tried.map_err(|why| anyhow!("policy.plugin cannot be started: {why}"))
}

pub(crate) struct PluginThread {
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
    fail_mode: FailMode,
    /// Whether events are refused because the program fails.
    refuses_all: Arc<AtomicBool>,
    start: Instant,
    /// By token.
    questions: HashMap<u64, Question, FxBuildHasher>,
    next_token: u64,
    /// By number.
    slices: HashMap<u64, UndecidedSlice, FxBuildHasher>,
    from_child: (Sender<FromChild>, Receiver<FromChild>),
    admitter: Sender<AdmitterIn>,
    metrics: Arc<Metrics>,
}

/// About the event at this place of a slice.
struct Question {
    slice: u64,
    at: usize,
    since: Instant,
}

struct UndecidedSlice {
    slice: CheckedSlice,
    undecided: usize,
}

impl PluginThread {
    pub(crate) fn new(
        command: &str,
        rules: Rules,
        admitter: Sender<AdmitterIn>,
        metrics: Arc<Metrics>,
        refuses_all: Arc<AtomicBool>,
    ) -> Self {
        Self {
            command: command.to_owned(),
            pending_max: rules.plugin_pending_max,
            fail_mode: rules.plugin_fail,
            refuses_all,
            state: PluginState::new(rules),
            child: None,
            terminated: None,
            skipped: SkippedLines::default(),
            generation: 0,
            file: ProgramFile::of(command),
            start: Instant::now(),
            questions: HashMap::default(),
            next_token: 0,
            slices: HashMap::default(),
            from_child: bounded(PLUGIN_ANSWERS_WAITING),
            admitter,
            metrics,
        }
    }

    /// Runs until every verifier is gone. Events without an answer by then are decided without the
    /// program.
    pub(crate) fn run(mut self, inbox: &Receiver<AdmitterIn>) {
        let never = crossbeam_channel::never();
        let mut inbox = inbox;
        while !(std::ptr::eq(inbox, &never) && self.slices.is_empty()) {
            self.state.start_if_due(self.start.elapsed());
            self.carry_out(&[]);
            let answers = self.from_child.1.clone();
            crossbeam_channel::select! {
                recv(inbox) -> message => match message {
                    Ok(AdmitterIn::Checked(slice)) => self.take(slice),
                    Ok(message) => self.send(message),
                    Err(_) => {
                        inbox = &never;
                        self.state.stop();
                    }
                },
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
        }
    }

    fn time_left(&self) -> Duration {
        let deadline = self.state.deadline().unwrap_or(Duration::MAX);
        deadline.saturating_sub(self.start.elapsed()).min(LOOK_EVERY)
    }

    /// Asks about every valid event of a slice whose sender the program judges. Requests to vanish
    /// are always accepted (NIP-62).
    fn take(&mut self, slice: CheckedSlice) {
        let now = self.start.elapsed();
        let (number, first_token) = (slice.number, self.next_token);
        for (at, (origin, checked)) in slice.events.iter().enumerate() {
            let Checked::Valid(event) = checked else { continue };
            let Some(source) = origin.plugin_source() else { continue };
            if event.view().kind() == Kind::VANISH {
                continue;
            }
            let mut line = Vec::new();
            let login = origin.login(&event.view().pubkey());
            push_question(&mut line, event, clock::now(), source, login.as_ref());
            let token = self.next_token;
            self.next_token += 1;
            self.questions.insert(token, Question { slice: number, at, since: Instant::now() });
            self.state.ask(now, token, event.view().id(), line);
        }
        let undecided = usize::try_from(self.next_token - first_token).expect("one slice's events");
        if undecided == 0 {
            self.send(AdmitterIn::Checked(slice));
        } else {
            self.slices.insert(number, UndecidedSlice { slice, undecided });
        }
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
        // Before the rulings, so that `/health` agrees with the answers that clients have.
        let refuses_all = self.fail_mode == FailMode::Closed && self.state.is_failing();
        self.refuses_all.store(refuses_all, Ordering::Relaxed);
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
                PluginEffect::Ruled { token, ruling } => self.rule(token, ruling),
                PluginEffect::Fault(fault) => self.log(fault, line),
            }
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

    fn rule(&mut self, token: u64, ruling: Ruling) {
        let Some(Question { slice: number, at, since }) = self.questions.remove(&token) else {
            return;
        };
        self.metrics.policy_seconds.record(since.elapsed().as_secs_f64());
        let Some(UndecidedSlice { slice, undecided }) = self.slices.get_mut(&number) else {
            return;
        };
        let checked = &mut slice.events[at].1;
        match ruling {
            Ruling::Accept => {}
            Ruling::Reject(reason) => *checked = Checked::Refused(Outcome::Blocked(reason)),
            Ruling::ShadowReject => *checked = Checked::Refused(Outcome::ShadowBlocked),
        }
        *undecided -= 1;
        if *undecided == 0
            && let Some(UndecidedSlice { slice, .. }) = self.slices.remove(&number)
        {
            self.send(AdmitterIn::Checked(slice));
        }
    }

    fn send(&self, message: AdmitterIn) {
        let _stopping = self.admitter.send(message);
    }

    fn log(&mut self, fault: PluginFault, line: &[u8]) {
        let faults = &self.metrics.policy_faults;
        let (counter, what) = match fault {
            PluginFault::Late => (&faults.late, "gave no answer in time"),
            PluginFault::Died => (&faults.died, "ended and is restarted"),
            PluginFault::Unasked => (&faults.unasked, "answered what it was not asked"),
            PluginFault::Garbage => {
                faults.garbage.increment(1);
                return self.skipped.log(line);
            }
        };
        counter.increment(1);
        tracing::warn!(command = self.command, "the policy {what}");
    }

    fn reload_if_changed(&mut self) {
        if self.file.as_mut().is_some_and(ProgramFile::has_changed) {
            tracing::info!(command = self.command, "the policy has changed and is restarted");
            self.state.reload(self.start.elapsed());
        }
    }
}
