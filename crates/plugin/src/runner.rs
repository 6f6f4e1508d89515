//! Carries out the effects of a `PluginState` with a real process and clock, on the caller's thread.

use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvError, Sender, bounded};
use zeolite_policy::{PluginEffect, PluginFault, PluginState, Rules, Ruling};
use zeolite_proto::EventId;

use crate::child::{Child, FromChild};
use crate::{Process, ProgramFile, SkippedLines};

/// Responses that wait for the runner, about 100 kB. More wait in the pipe.
const ANSWERS_WAITING: usize = 1_024;

/// How often an idle thread checks whether the program must be started again.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// The result of one request.
#[non_exhaustive]
pub struct Decision {
    pub token: u64,
    pub ruling: Ruling,
    /// The plugin's response, if it has rejected the event.
    pub response: Vec<u8>,
    /// Why the event was decided without the plugin.
    pub failure: Option<&'static str>,
}

/// One plugin, across the restarts of its process.
pub struct Runner {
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
    decisions: Vec<Decision>,
    /// The latest fault, until the plugin starts or responds again.
    failure: Option<&'static str>,
    on_fault: Box<dyn Fn(PluginFault) + Send>,
}

impl Runner {
    pub fn new(
        command: &str,
        rules: Rules,
        on_fault: impl Fn(PluginFault) + Send + 'static,
    ) -> Self {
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
            from_child: bounded(ANSWERS_WAITING),
            decisions: Vec::new(),
            failure: None,
            on_fault: Box::new(on_fault),
        }
    }

    /// The question is written by the next [`Self::wait`].
    pub fn ask(&mut self, token: u64, id: EventId, line: Vec<u8>) {
        self.state.ask(self.start.elapsed(), token, id, line);
    }

    /// Serves the program until there is a ruling or a message of `inbox`, or for a short time.
    pub fn wait<T>(&mut self, inbox: &Receiver<T>) -> Option<Result<T, RecvError>> {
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
        for answer in answers.try_iter().take(ANSWERS_WAITING) {
            self.receive(&answer);
        }
        self.state.tick(now);
        self.reload_if_changed();
        self.carry_out(&[]);
        message
    }

    pub fn take_decisions(&mut self) -> Vec<Decision> {
        std::mem::take(&mut self.decisions)
    }

    pub fn is_paused(&self) -> bool {
        self.state.is_paused(self.start.elapsed())
    }

    pub fn is_failing(&self) -> bool {
        self.state.is_failing()
    }

    /// Ends the process. Open and later questions are decided without it.
    pub fn stop(&mut self) {
        self.file = None;
        self.state.stop();
        self.carry_out(&[]);
    }

    fn time_left(&self) -> Duration {
        if !self.decisions.is_empty() {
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
                self.failure.take_if(|_| self.child.is_some());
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
                PluginEffect::Ruled { token, ruling } => {
                    let response =
                        if ruling == Ruling::Accept { Vec::new() } else { line.to_vec() };
                    self.decisions.push(Decision {
                        token,
                        ruling,
                        response,
                        failure: self.failure,
                    });
                }
                PluginEffect::Fault(fault) => self.note_fault(fault, line),
            }
        }
        if let Some(id) = self.state.take_fatal_event() {
            tracing::warn!(command = self.command, %id, "the write policy plugin exits on this event");
        }
    }

    fn start_child(&mut self) {
        // This waits for it: two at once could overwrite each other's files.
        self.terminated = None;
        self.failure = None;
        self.generation += 1;
        let to_thread = self.from_child.0.clone();
        match Child::start(&self.command, self.generation, self.pending_max, to_thread) {
            Ok(child) => {
                self.child = Some(child);
                self.state.started(self.start.elapsed());
            }
            Err(error) => {
                tracing::error!(%error, command = self.command, "the write policy plugin cannot be started");
                self.state.died(self.start.elapsed());
            }
        }
    }

    fn note_fault(&mut self, fault: PluginFault, line: &[u8]) {
        (self.on_fault)(fault);
        let why = match fault {
            PluginFault::Late => "did not respond in time",
            PluginFault::Died => "exited",
            PluginFault::Unasked => "responded about an event that it was not sent",
            PluginFault::Garbage => "wrote a line that is not a valid response",
        };
        self.failure = Some(why);
        if fault == PluginFault::Garbage {
            self.skipped.log(line);
        } else {
            tracing::warn!(command = self.command, "the write policy plugin {why}");
        }
    }

    fn reload_if_changed(&mut self) {
        if self.file.as_mut().is_some_and(ProgramFile::has_changed) {
            tracing::info!(
                command = self.command,
                "the write policy plugin has changed; restarting it"
            );
            self.state.reload(self.start.elapsed());
        }
    }
}
