//! Drives the sans-IO `PluginState` with a real process and clock, on the caller's thread.

use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvError, Sender, bounded};
use zeolite_policy::Rules;
use zeolite_proto::{EventId, LogThrottle};

use crate::child::{Child, ChildOutput};
use crate::process::Process;
use crate::{PluginEffect, PluginFault, PluginState, PluginVerdict, ProgramFile};

/// Rate limit for logging invalid plugin output: 100 lines of 300 bytes, or 30 kB, per minute.
const LOGGED_LINES_MAX: u32 = 100;
const LOGGED_BYTES_MAX: usize = 300;
const LOG_PERIOD: Duration = Duration::from_secs(60);

/// Capacity of the response channel, about 100 kB. Further output backs up in the pipe.
const RESPONSE_QUEUE_MAX: usize = 1_024;

/// How often an idle runner checks whether the plugin needs restarting.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The verdict on one event.
#[non_exhaustive]
pub struct Decision {
    pub token: u64,
    pub verdict: PluginVerdict,
    /// The plugin's response, if it has rejected the event.
    pub response: Vec<u8>,
    /// The plugin failure, if any, that forced a verdict without the plugin's response.
    pub failure: Option<&'static str>,
}

/// Sends events to a plugin, collects its verdicts, and restarts its process when needed.
pub struct Runner {
    /// The shell command that starts the plugin.
    command: String,
    pending_max: usize,
    state: PluginState,
    child: Option<Child>,
    /// The previous process, which may still be shutting down.
    terminated: Option<Process>,
    generation: u64,
    file: Option<ProgramFile>,
    skipped: LogThrottle,
    start: Instant,
    from_child: (Sender<ChildOutput>, Receiver<ChildOutput>),
    decisions: Vec<Decision>,
    /// Describes the latest failure. Cleared when the plugin restarts or responds.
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
            skipped: LogThrottle::new(LOGGED_LINES_MAX, LOG_PERIOD),
            start: Instant::now(),
            from_child: bounded(RESPONSE_QUEUE_MAX),
            decisions: Vec::new(),
            failure: None,
            on_fault: Box::new(on_fault),
        }
    }

    /// Queues a request for the plugin. The next [`Self::wait`] sends it.
    pub fn ask(&mut self, token: u64, id: EventId, line: Vec<u8>) {
        self.state.ask(self.start.elapsed(), token, id, line);
    }

    /// Drives the plugin until it responds, `inbox` has a message, or a short timeout expires.
    pub fn wait<T>(&mut self, inbox: &Receiver<T>) -> Option<Result<T, RecvError>> {
        self.state.start_if_due(self.start.elapsed());
        self.run_effects(&[]);
        let outputs = self.from_child.1.clone();
        let mut message = None;
        crossbeam_channel::select! {
            recv(inbox) -> received => message = Some(received),
            recv(outputs) -> output => {
                if let Ok(output) = output {
                    self.handle_output(&output);
                }
            }
            default(self.next_timeout()) => {}
        }
        // Drain queued responses before checking timeouts. Bounded, as the output may be endless.
        let now = self.start.elapsed();
        for output in outputs.try_iter().take(RESPONSE_QUEUE_MAX) {
            self.handle_output(&output);
        }
        self.state.tick(now);
        self.reload_if_changed();
        self.run_effects(&[]);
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

    /// Terminates the plugin. Pending and future requests are decided without it.
    pub fn stop(&mut self) {
        self.file = None;
        self.state.stop();
        self.run_effects(&[]);
    }

    fn next_timeout(&self) -> Duration {
        if !self.decisions.is_empty() {
            return Duration::ZERO;
        }
        let deadline = self.state.deadline().unwrap_or(Duration::MAX);
        deadline.saturating_sub(self.start.elapsed()).min(IDLE_CHECK_INTERVAL)
    }

    fn handle_output(&mut self, output: &ChildOutput) {
        let now = self.start.elapsed();
        let generation = self.generation;
        match output {
            ChildOutput::Line(from, line) if *from == generation => {
                self.failure.take_if(|_| self.child.is_some());
                self.state.answered(now, line);
                self.run_effects(line);
            }
            ChildOutput::Eof(from) if *from == generation => {
                self.state.died(now);
                self.run_effects(&[]);
            }
            ChildOutput::Line(..) | ChildOutput::Eof(_) => {}
        }
    }

    /// Executes pending effects. `line` is the plugin output that caused them, or else empty.
    fn run_effects(&mut self, line: &[u8]) {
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
                PluginEffect::Decided { token, verdict } => {
                    let response =
                        if verdict == PluginVerdict::Accept { Vec::new() } else { line.to_vec() };
                    self.decisions.push(Decision {
                        token,
                        verdict,
                        response,
                        failure: self.failure,
                    });
                }
                PluginEffect::Fault(fault) => self.record_fault(fault, line),
            }
        }
        if let Some(id) = self.state.take_fatal_event() {
            tracing::warn!(command = self.command, %id, "the write policy plugin exits on this event");
        }
    }

    fn start_child(&mut self) {
        // Dropping waits for the old process: two instances could overwrite each other's files.
        self.terminated = None;
        self.failure = None;
        self.generation += 1;
        let to_runner = self.from_child.0.clone();
        match Child::start(&self.command, self.generation, self.pending_max, to_runner) {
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

    fn record_fault(&mut self, fault: PluginFault, line: &[u8]) {
        (self.on_fault)(fault);
        let why = match fault {
            PluginFault::Late => "did not respond in time",
            PluginFault::Died => "exited",
            PluginFault::Unasked => "responded about an event that it was not sent",
            PluginFault::Garbage => "wrote a line that is not a valid response",
        };
        self.failure = Some(why);
        if fault == PluginFault::Garbage {
            log_skipped(&mut self.skipped, line);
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

/// Logs an invalid output line. A plugin may print one for every event.
fn log_skipped(throttle: &mut LogThrottle, line: &[u8]) {
    if throttle.allows((), Instant::now()) {
        let line = String::from_utf8_lossy(&line[..line.len().min(LOGGED_BYTES_MAX)]);
        let what = "the write policy plugin wrote a line that is not a valid response";
        tracing::warn!(line = ?line.trim_end(), "{what}");
    }
}
