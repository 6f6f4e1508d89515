//! The thread that asks the operator's policy program about events, between verifiers and admitter.
//!
//! `policy::plugin` has the rules and the protocol; here are the process, its pipes and the clock.
//! A slice continues to the admitter once each of its events is decided. Nothing else waits for the
//! program.

mod child;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use crossbeam_channel::{Receiver, Sender, bounded};
use rustc_hash::FxBuildHasher;
use zeolite_policy::{PluginEffect, PluginFault, PluginState, Rules, Ruling, push_question};
use zeolite_proto::{Kind, Outcome};

use self::child::{Child, FromChild};
use super::admit::AdmitterIn;
use super::verify::{Checked, CheckedSlice};
use crate::limits::PLUGIN_ANSWERS_WAITING;
use crate::metrics::Metrics;
use crate::system::clock;

/// How often the program's file is looked at.
const LOOK_EVERY: Duration = Duration::from_secs(1);

pub(crate) struct PluginThread {
    /// For the shell.
    command: String,
    pending_max: usize,
    state: PluginState,
    child: Option<Child>,
    generation: u64,
    file: Option<WatchedFile>,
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
    ) -> Self {
        Self {
            command: command.to_owned(),
            pending_max: rules.plugin_pending_max,
            state: PluginState::new(rules),
            child: None,
            generation: 0,
            file: WatchedFile::of(command),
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
                    for answer in answer.into_iter().chain(answers.try_iter()) {
                        self.receive(&answer);
                    }
                }
                default(self.time_left()) => {}
            }
            self.state.tick(self.start.elapsed());
            self.reload_if_changed();
            self.carry_out();
        }
    }

    fn time_left(&self) -> Duration {
        let deadline = self.state.deadline().unwrap_or(Duration::MAX);
        deadline.saturating_sub(self.start.elapsed()).min(LOOK_EVERY)
    }

    /// Asks about every valid event of a slice. Requests to vanish (NIP-62) and the operator's
    /// imports are always accepted, and so are events that another node has accepted.
    fn take(&mut self, slice: CheckedSlice) {
        let now = self.start.elapsed();
        let (number, first_token) = (slice.number, self.next_token);
        for (at, (origin, checked)) in slice.events.iter().enumerate() {
            let Checked::Valid(event) = checked else { continue };
            if event.view().kind() == Kind::VANISH || origin.is_import() || origin.is_from_node() {
                continue;
            }
            let mut line = Vec::new();
            let login = origin.login(&event.view().pubkey());
            let source = origin.plugin_source();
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
            FromChild::Line(from, line) if *from == generation => self.state.answered(now, line),
            FromChild::Gone(from) if *from == generation => self.state.died(now),
            FromChild::Line(..) | FromChild::Gone(_) => {}
        }
        self.carry_out();
    }

    fn carry_out(&mut self) {
        while let Some(effect) = self.state.poll() {
            match effect {
                PluginEffect::Start => self.start_child(),
                PluginEffect::Write(lines) => {
                    if !self.child.as_ref().is_some_and(|child| child.write(lines)) {
                        self.state.died(self.start.elapsed());
                    }
                }
                PluginEffect::Kill => self.child = None,
                PluginEffect::Ruled { token, ruling } => self.rule(token, ruling),
                PluginEffect::Fault(fault) => self.log(fault),
            }
        }
    }

    fn start_child(&mut self) {
        self.generation += 1;
        let to_thread = self.from_child.0.clone();
        match Child::start(&self.command, self.generation, self.pending_max, to_thread) {
            Ok(child) => self.child = Some(child),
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

    fn log(&self, fault: PluginFault) {
        let faults = &self.metrics.policy_faults;
        let (counter, what) = match fault {
            PluginFault::Late => (&faults.late, "gave no answer in time and is restarted"),
            PluginFault::Died => (&faults.died, "ended and is restarted"),
            PluginFault::Garbage => {
                (&faults.garbage, "wrote a line that is no answer and is restarted")
            }
            PluginFault::Unasked => (&faults.unasked, "answered what it was not asked"),
        };
        counter.increment(1);
        tracing::warn!(command = self.command, "the policy {what}");
    }

    fn reload_if_changed(&mut self) {
        if self.file.as_mut().is_some_and(WatchedFile::has_changed) {
            tracing::info!(command = self.command, "the policy has changed and is restarted");
            self.state.reload(self.start.elapsed());
        }
    }
}

/// The program's file, if the command is nothing but its path. As with strfry, a policy is
/// restarted when it is edited.
struct WatchedFile {
    path: PathBuf,
    modified: Option<SystemTime>,
    looked: Instant,
}

impl WatchedFile {
    fn of(command: &str) -> Option<Self> {
        let path = Path::new(command);
        let is_path = !command.contains(char::is_whitespace) && path.is_file();
        let looked = Instant::now();
        is_path.then(|| Self { path: path.into(), modified: modified(path), looked })
    }

    fn has_changed(&mut self) -> bool {
        if self.looked.elapsed() < LOOK_EVERY {
            return false;
        }
        self.looked = Instant::now();
        // A file that is missing for a moment is being replaced.
        let Some(modified) = modified(&self.path) else { return false };
        self.modified.replace(modified) != Some(modified)
    }
}

fn modified(path: &Path) -> Option<SystemTime> {
    path.metadata().and_then(|file| file.modified()).ok()
}
