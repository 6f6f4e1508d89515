//! Asks the operator's program (`up_plugin`) about every event before it goes to the upstream.
//!
//! ```text
//! machine --EVENT--> waiting --> asked --accepted--> upstream
//!    ^                             |
//!    +--------- OK false ----------+ refused, or the program has failed
//! ```
//!
//! The machine takes the program's refusals for those of the upstream. Only an `accept` lets an event
//! pass. [`PluginState`] decides when the program is started, and when it has failed.

mod program;

use std::collections::{HashMap, VecDeque};
use std::mem;
use std::time::{Duration, UNIX_EPOCH};

use serde::Deserialize;
use tokio::time::Instant;
use zeolite_policy::{
    FailMode, PluginEffect, PluginFault, PluginState, Rules, Ruling, push_stored_question,
};
use zeolite_proto::{EventId, FromRelay, Timestamp};

use self::program::Program;
use super::worker::until;
use crate::machine::Input;
use crate::program::{ProgramFile, SkippedLines};
use crate::settings::Settings;

/// Questions without an answer: enough to keep a program busy.
const ASKED_MAX: usize = 64;

/// Bytes of messages that wait for their question. The machine sends at most 16 MiB of records
/// without an answer, whose JSON is usually twice as long.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// Characters of the program's message that are kept, as of a relay's.
const MESSAGE_CHARS_MAX: usize = 300;

const EVENT_HEAD: &str = "[\"EVENT\",";

pub(super) enum Verdict {
    /// Send this message to the upstream.
    Pass(String),
    /// Give this to the machine.
    Refuse(Input),
}

/// An `EVENT` that is held back.
struct HeldEvent {
    id: EventId,
    message: String,
}

pub(super) struct UpPolicy {
    command: String,
    state: PluginState,
    start: Instant,
    program: Option<Program>,
    /// The program before it, which may still be ending.
    terminated: Option<Program>,
    file: Option<ProgramFile>,
    skipped: SkippedLines,
    /// Why events are decided without the program, from its fault until its next start or line.
    failure: Option<&'static str>,
    waiting: VecDeque<HeldEvent>,
    waiting_bytes: usize,
    /// The open questions by their tokens. `None` if the event's connection has ended.
    asked: HashMap<u64, Option<HeldEvent>>,
    next_token: u64,
    verdicts: Vec<Verdict>,
}

impl UpPolicy {
    /// `None` if the settings name no program. The first event starts it.
    pub(super) fn new(settings: &Settings) -> Option<Self> {
        let command = settings.up_plugin.clone()?;
        let rules = Rules {
            plugin_fail: FailMode::Closed,
            // The machine must hear of the failure before it blames the upstream for the silence.
            plugin_answer_ms_max: settings.timeout_s * 1000 / 2,
            plugin_pending_max: ASKED_MAX,
            ..Rules::default()
        };
        Some(Self {
            file: ProgramFile::of(&command),
            command,
            state: PluginState::new(rules),
            start: Instant::now(),
            program: None,
            terminated: None,
            skipped: SkippedLines::default(),
            failure: None,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            asked: HashMap::new(),
            next_token: 0,
            verdicts: Vec::new(),
        })
    }

    /// Holds an `EVENT` back until [`Self::next`] gives its verdict. Returns any other message.
    pub(super) fn intercept(&mut self, message: String) -> Option<String> {
        if !message.starts_with("[\"EVENT\"") {
            return Some(message);
        }
        match event_json(&message).and_then(event_id) {
            None => tracing::error!("an EVENT cannot be read, and is not sent"),
            Some(id) if self.waiting_bytes >= WAITING_BYTES_MAX => {
                self.refuse(id, failed("too many events wait for it"));
            }
            Some(id) => {
                self.waiting_bytes += message.len();
                self.waiting.push_back(HeldEvent { id, message });
            }
        }
        None
    }

    /// Drops the events of a connection that has ended. They get no verdicts.
    pub(super) fn forget_events(&mut self) {
        self.waiting.clear();
        self.waiting_bytes = 0;
        self.asked.values_mut().for_each(|event| *event = None);
        self.verdicts.clear();
    }

    /// Waits for at least one verdict. Nothing is lost if the future is dropped.
    pub(super) async fn next(&mut self) -> Vec<Verdict> {
        loop {
            self.ask_waiting();
            if !self.verdicts.is_empty() {
                return mem::take(&mut self.verdicts);
            }
            let deadline = self.state.deadline().map(|at| self.start + at);
            tokio::select! {
                biased;
                lines = next_lines(&mut self.program) => self.take_lines(&lines),
                () = until(deadline) => {}
            }
            self.state.tick(self.start.elapsed());
            self.carry_out(&[]);
        }
    }

    fn ask_waiting(&mut self) {
        let now = self.start.elapsed();
        if !self.waiting.is_empty() && self.file.as_mut().is_some_and(ProgramFile::has_changed) {
            tracing::info!(command = self.command, "the policy program has changed");
            self.state.reload(now);
        }
        let wall = Timestamp(UNIX_EPOCH.elapsed().unwrap_or(Duration::ZERO).as_secs());
        while self.asked.len() < ASKED_MAX
            && let Some(event) = self.waiting.pop_front()
        {
            self.waiting_bytes -= event.message.len();
            let mut line = Vec::new();
            let json = event_json(&event.message).expect("it was read before");
            push_stored_question(&mut line, json, wall);
            self.state.ask(now, self.next_token, event.id, line);
            self.asked.insert(self.next_token, Some(event));
            self.next_token += 1;
        }
        self.carry_out(&[]);
    }

    /// No lines mean that the program has ended.
    fn take_lines(&mut self, lines: &[Vec<u8>]) {
        let now = self.start.elapsed();
        if lines.is_empty() {
            self.state.died(now);
            if let Some(id) = self.state.take_fatal_event() {
                tracing::warn!(command = self.command, %id, "the policy program ends at this event");
            }
        }
        for line in lines {
            if self.program.is_some() {
                self.failure = None;
            }
            self.state.answered(now, line);
            self.carry_out(line);
        }
    }

    /// `answer` is the line that has caused the effects, if there is one.
    fn carry_out(&mut self, answer: &[u8]) {
        while let Some(effect) = self.state.poll() {
            match effect {
                PluginEffect::Start => self.start_program(),
                PluginEffect::Write(lines) => {
                    if let Some(program) = &self.program {
                        program.write(lines);
                    }
                }
                PluginEffect::Kill => self.terminate_program(),
                PluginEffect::Ruled { token, ruling } => self.rule(token, &ruling, answer),
                PluginEffect::Fault(fault) => self.note_fault(fault, answer),
            }
        }
    }

    fn terminate_program(&mut self) {
        if let Some(mut program) = self.program.take() {
            program.terminate();
            self.terminated = Some(program);
        }
    }

    fn start_program(&mut self) {
        self.failure = None;
        // This waits for it: two at once could overwrite each other's files.
        self.terminated = None;
        match Program::start(&self.command) {
            Ok(program) => {
                self.program = Some(program);
                self.state.started(self.start.elapsed());
            }
            Err(error) => {
                let what = "the policy program cannot be started";
                tracing::error!(%error, command = self.command, "{what}");
                self.state.died(self.start.elapsed());
            }
        }
    }

    fn note_fault(&mut self, fault: PluginFault, line: &[u8]) {
        let why = match fault {
            PluginFault::Late => "it gave no answer in time",
            PluginFault::Died => "it has ended",
            PluginFault::Garbage => {
                self.skipped.log(line);
                // If the line has an unknown action, its event is refused.
                self.failure = Some("it wrote a line that is no answer");
                return;
            }
            // A question that lacks its answer for this reason will be late.
            PluginFault::Unasked => return,
        };
        let what = "the policy program of a mirror failed";
        tracing::warn!(command = self.command, why, "{what}");
        self.failure = Some(why);
    }

    fn rule(&mut self, token: u64, ruling: &Ruling, answer: &[u8]) {
        let Some(HeldEvent { id, message }) = self.asked.remove(&token).flatten() else { return };
        match (ruling, self.failure) {
            (Ruling::Accept, _) => self.verdicts.push(Verdict::Pass(message)),
            (_, Some(why)) => self.refuse(id, failed(why)),
            (Ruling::Reject(reason), None) if answer.is_empty() => {
                self.refuse(id, format!("policy: {}", reason.text));
            }
            (_, None) => self.refuse(id, format!("policy: {}", program_message(answer))),
        }
    }

    fn refuse(&mut self, id: EventId, text: String) {
        let ok = FromRelay::Ok { id, accepted: false, text: text.into() };
        self.verdicts.push(Verdict::Refuse(Input::Received(ok)));
    }
}

async fn next_lines(program: &mut Option<Program>) -> Vec<Vec<u8>> {
    match program {
        Some(program) => program.next_lines().await,
        None => std::future::pending().await,
    }
}

fn failed(why: &str) -> String {
    format!("error: the policy program failed: {why}")
}

fn event_json(message: &str) -> Option<&str> {
    message.strip_prefix(EVENT_HEAD)?.strip_suffix(']')
}

fn event_id(json: &str) -> Option<EventId> {
    #[derive(Deserialize)]
    struct WithId<'a> {
        id: &'a str,
    }
    EventId::from_hex(serde_json::from_str::<WithId<'_>>(json).ok()?.id).ok()
}

/// The `msg` of an answer, on one line. A [`Ruling`] has it only in the form for a client, with a
/// prefix that the program may not have written.
fn program_message(answer: &[u8]) -> String {
    let answer: serde_json::Value = serde_json::from_slice(answer).unwrap_or_default();
    let message = answer["msg"].as_str().unwrap_or_default().trim();
    if message.is_empty() {
        return "refused without a reason".to_owned();
    }
    let plain = |c: char| if c.is_control() { ' ' } else { c };
    message.chars().take(MESSAGE_CHARS_MAX).map(plain).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Answers each question with these members.
    fn answering(members: &str) -> String {
        let id = r#"id=${line#*'"id":"'}; id=${id%%'"'*}"#;
        format!(r#"while read -r line; do {id}; printf '{{"id":"%s",%s}}\n' $id '{members}'; done"#)
    }

    fn policy(command: &str, timeout_s: u64) -> UpPolicy {
        let up_plugin = Some(command.to_owned());
        UpPolicy::new(&Settings { up_plugin, timeout_s, ..Settings::default() }).expect("a program")
    }

    fn message(number: usize) -> String {
        format!(r#"["EVENT",{{"id":"{number:064x}"}}]"#)
    }

    /// The messages that pass, and the texts of the refusals.
    async fn texts(policy: &mut UpPolicy, count: usize) -> Vec<String> {
        let mut texts = Vec::new();
        while texts.len() < count {
            texts.extend(policy.next().await.into_iter().map(|verdict| match verdict {
                Verdict::Pass(message) => message,
                Verdict::Refuse(Input::Received(FromRelay::Ok { text, .. })) => text.into(),
                Verdict::Refuse(input) => panic!("{input:?}"),
            }));
        }
        texts
    }

    #[tokio::test]
    async fn event_is_refused_unless_the_program_accepts_it() {
        let rejecting = |members| answering(&format!(r#""action":"reject",{members}"#));
        for (command, timeout_s, expected) in [
            (answering(r#""action":"accept""#), 120, message(1)),
            (rejecting(r#""msg":"go\naway""#), 120, "policy: go away".into()),
            (rejecting(r#""msg":"error: no""#), 120, "policy: error: no".into()),
            (
                answering(r#""action":"shadowReject""#),
                120,
                "policy: refused without a reason".into(),
            ),
            (answering(r#""action":"maybe""#), 120, failed("it wrote a line that is no answer")),
            (format!("echo loaded; {}", answering(r#""action":"accept""#)), 120, message(1)),
            (format!("echo loaded; {}", rejecting(r#""msg":"no""#)), 120, "policy: no".into()),
            (
                answering(r#""action":"accept""#)
                    .replace("; do ", "; do case $line in *zeolite*) ;; *) exit ;; esac; "),
                120,
                "policy: the policy program ends at this event".into(),
            ),
            ("exit 0".into(), 120, failed("it has ended")),
            ("cat >/dev/null; true".into(), 1, failed("it gave no answer in time")),
        ] {
            let mut policy = policy(&command, timeout_s);
            assert_eq!(policy.intercept(message(1)), None);
            assert_eq!(texts(&mut policy, 1).await, [expected], "{command}");
        }
    }

    #[tokio::test]
    async fn events_keep_their_order_and_other_messages_do_not_wait() {
        let mut policy = policy(&answering(r#""action":"accept""#), 120);
        let messages: Vec<_> = (0..3 * ASKED_MAX).map(message).collect();
        for message in &messages {
            assert_eq!(policy.intercept(message.clone()), None);
        }
        let login = r#"["AUTH",{}]"#.to_owned();
        assert_eq!(policy.intercept(login.clone()), Some(login));
        assert_eq!(texts(&mut policy, messages.len()).await, messages);
    }

    #[tokio::test]
    async fn events_of_an_ended_connection_get_no_verdict() {
        let mut policy = policy(&answering(r#""action":"accept""#), 120);
        for number in 0..2 * ASKED_MAX {
            policy.intercept(message(number));
        }
        policy.ask_waiting();
        policy.forget_events();
        policy.intercept(message(1000));
        assert_eq!(texts(&mut policy, 1).await, [message(1000)]);
    }
}
