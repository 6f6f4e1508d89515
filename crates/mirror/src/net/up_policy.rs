//! Submits every event to the operator's write policy plugin (`up_plugin`) before it is uploaded.
//!
//! ```text
//! machine --EVENT--> waiting --> asked --accepted--> upstream
//!    ^                             |
//!    +--------- OK false ----------+ rejected, or the plugin has failed
//! ```
//!
//! To the machine, the plugin's rejections look like the upstream's. Only an `accept` lets an event pass.

use std::collections::{HashMap, VecDeque};
use std::mem;
use std::thread::{self, JoinHandle};

use crossbeam_channel::{Receiver, Sender, unbounded};
use serde::Deserialize;
use tokio::sync::mpsc;
use zeolite_client::wall_clock;
use zeolite_plugin::{Decision, PluginVerdict, Runner, push_stored_question};
use zeolite_policy::{FailMode, Rules};
use zeolite_proto::{EventId, FromRelay};

use crate::machine::Input;
use crate::settings::Settings;

/// Maximum outstanding requests: enough to keep a plugin busy.
const IN_FLIGHT_MAX: usize = 64;

/// Maximum size of the messages queued for the plugin. The machine has at most 16 MiB of unacknowledged records in
/// flight, and their JSON is usually twice as long.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// The plugin's message is truncated to the same length as a relay's.
const MESSAGE_CHARS_MAX: usize = 300;

const EVENT_PREFIX: &str = "[\"EVENT\",";

pub(super) enum Verdict {
    /// Send this message to the upstream.
    Pass(String),
    /// Feed this synthetic `OK false` to the state machine.
    Refuse(Input),
}

/// An `EVENT` message awaiting the plugin's verdict.
struct HeldEvent {
    id: EventId,
    message: String,
}

/// A token, an event's id and the line for the plugin. `None` ends the runner's thread.
type Request = Option<(u64, EventId, Vec<u8>)>;

pub(super) struct UpPolicy {
    requests: Sender<Request>,
    decisions: mpsc::UnboundedReceiver<Decision>,
    thread: Option<JoinHandle<()>>,
    waiting: VecDeque<HeldEvent>,
    waiting_bytes: usize,
    /// The outstanding requests, by token. `None` if the event's connection has ended.
    in_flight: HashMap<u64, Option<HeldEvent>>,
    next_token: u64,
    verdicts: Vec<Verdict>,
}

impl UpPolicy {
    /// `None` if no `up_plugin` is set. The plugin's process starts with the first event.
    pub(super) fn new(settings: &Settings) -> Option<Self> {
        let command = settings.up_plugin.as_deref()?;
        let rules = Rules {
            plugin_fail: FailMode::Closed,
            // Time out before the machine does, or it would blame the upstream for the delay.
            plugin_answer_ms_max: settings.timeout_s * 1000 / 2,
            plugin_pending_max: IN_FLIGHT_MAX,
            ..Rules::default()
        };
        let runner = Runner::new(command, rules, |_| {});
        let (requests, inbox) = unbounded();
        let (decided, decisions) = mpsc::unbounded_channel();
        let thread = thread::Builder::new().name("plugin".to_owned());
        Some(Self {
            requests,
            decisions,
            thread: thread.spawn(move || serve(runner, &inbox, &decided)).ok(),
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            in_flight: HashMap::new(),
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
            Some(id) if self.decisions.is_closed() => {
                self.reject(id, plugin_error("is not running"))
            }
            Some(id) if self.waiting_bytes >= WAITING_BYTES_MAX => {
                self.reject(id, plugin_error("has too many events waiting"));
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
        self.in_flight.values_mut().for_each(|event| *event = None);
        self.verdicts.clear();
    }

    /// Waits for at least one verdict. Nothing is lost if the future is dropped.
    pub(super) async fn next(&mut self) -> Vec<Verdict> {
        loop {
            self.submit_waiting();
            if !self.verdicts.is_empty() {
                return mem::take(&mut self.verdicts);
            }
            match self.decisions.recv().await {
                Some(decision) => self.handle_decision(&decision),
                None => std::future::pending().await,
            }
        }
    }

    fn submit_waiting(&mut self) {
        let wall = wall_clock();
        while self.in_flight.len() < IN_FLIGHT_MAX
            && let Some(event) = self.waiting.pop_front()
        {
            self.waiting_bytes -= event.message.len();
            let mut line = Vec::new();
            let json = event_json(&event.message).expect("it was read before");
            push_stored_question(&mut line, json, wall);
            _ = self.requests.send(Some((self.next_token, event.id, line)));
            self.in_flight.insert(self.next_token, Some(event));
            self.next_token += 1;
        }
    }

    fn handle_decision(&mut self, Decision { token, verdict, response, failure, .. }: &Decision) {
        let Some(HeldEvent { id, message }) = self.in_flight.remove(token).flatten() else {
            return;
        };
        match (verdict, failure) {
            (PluginVerdict::Accept, _) => self.verdicts.push(Verdict::Pass(message)),
            (_, Some(why)) => self.reject(id, plugin_error(why)),
            (PluginVerdict::Reject(reason), None) if response.is_empty() => {
                self.reject(id, format!("policy: {}", reason.text));
            }
            (_, None) => self.reject(id, format!("policy: {}", plugin_message(response))),
        }
    }

    fn reject(&mut self, id: EventId, text: String) {
        let ok = FromRelay::Ok { id, accepted: false, text: text.into() };
        self.verdicts.push(Verdict::Refuse(Input::Received(ok)));
    }
}

impl Drop for UpPolicy {
    /// Blocks for up to a second if the plugin ignores SIGTERM.
    fn drop(&mut self) {
        _ = self.requests.send(None);
        _ = self.thread.take().map(JoinHandle::join);
    }
}

fn serve(mut runner: Runner, inbox: &Receiver<Request>, decided: &mpsc::UnboundedSender<Decision>) {
    let mut request = Some(inbox.recv());
    loop {
        match request {
            Some(Ok(Some((token, id, line)))) => runner.ask(token, id, line),
            Some(_) => return runner.stop(),
            None => {}
        }
        request = runner.wait(inbox);
        runner.take_decisions().into_iter().for_each(|decision| _ = decided.send(decision));
    }
}

fn plugin_error(why: &str) -> String {
    format!("error: the write policy plugin {why}")
}

fn event_json(message: &str) -> Option<&str> {
    message.strip_prefix(EVENT_PREFIX)?.strip_suffix(']')
}

fn event_id(json: &str) -> Option<EventId> {
    #[derive(Deserialize)]
    struct WithId<'a> {
        id: &'a str,
    }
    EventId::from_hex(serde_json::from_str::<WithId<'_>>(json).ok()?.id).ok()
}

/// The `msg` of a response, on one line. A [`PluginVerdict`] holds only the text for clients, with a prefix that the plugin
/// may not have written.
fn plugin_message(answer: &[u8]) -> String {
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

    /// A plugin that responds to each request with these JSON fields.
    fn plugin_responding(fields: &str) -> String {
        let id = r#"id=${line#*'"id":"'}; id=${id%%'"'*}"#;
        format!(r#"while read -r line; do {id}; printf '{{"id":"%s",%s}}\n' $id '{fields}'; done"#)
    }

    fn policy(command: &str, timeout_s: u64) -> UpPolicy {
        let up_plugin = Some(command.to_owned());
        UpPolicy::new(&Settings { up_plugin, timeout_s, ..Settings::default() }).expect("a program")
    }

    fn message(number: usize) -> String {
        format!(r#"["EVENT",{{"id":"{number:064x}"}}]"#)
    }

    /// The messages that pass, and the reasons for the rejections.
    async fn verdict_texts(policy: &mut UpPolicy, count: usize) -> Vec<String> {
        let mut verdict_texts = Vec::new();
        while verdict_texts.len() < count {
            verdict_texts.extend(policy.next().await.into_iter().map(|verdict| match verdict {
                Verdict::Pass(message) => message,
                Verdict::Refuse(Input::Received(FromRelay::Ok { text, .. })) => text.into(),
                Verdict::Refuse(input) => panic!("{input:?}"),
            }));
        }
        verdict_texts
    }

    #[tokio::test]
    async fn event_is_rejected_unless_the_plugin_accepts_it() {
        let rejecting = |fields| plugin_responding(&format!(r#""action":"reject",{fields}"#));
        for (command, timeout_s, expected) in [
            (plugin_responding(r#""action":"accept""#), 120, message(1)),
            (rejecting(r#""msg":"go\naway""#), 120, "policy: go away".into()),
            (rejecting(r#""msg":"error: no""#), 120, "policy: error: no".into()),
            (
                plugin_responding(r#""action":"shadowReject""#),
                120,
                "policy: refused without a reason".into(),
            ),
            (
                plugin_responding(r#""action":"maybe""#),
                120,
                plugin_error("wrote a line that is not a valid response"),
            ),
            (
                format!("echo loaded; {}", plugin_responding(r#""action":"accept""#)),
                120,
                message(1),
            ),
            (format!("echo loaded; {}", rejecting(r#""msg":"no""#)), 120, "policy: no".into()),
            (
                plugin_responding(r#""action":"accept""#)
                    .replace("; do ", "; do case $line in *zeolite*) ;; *) exit ;; esac; "),
                120,
                "policy: the write policy plugin exits on this event".into(),
            ),
            ("exit 0".into(), 120, plugin_error("exited")),
            ("cat >/dev/null; true".into(), 1, plugin_error("did not respond in time")),
        ] {
            let mut policy = policy(&command, timeout_s);
            assert_eq!(policy.intercept(message(1)), None);
            assert_eq!(verdict_texts(&mut policy, 1).await, [expected], "{command}");
        }
    }

    #[tokio::test]
    async fn events_keep_their_order_and_other_messages_do_not_wait() {
        let mut policy = policy(&plugin_responding(r#""action":"accept""#), 120);
        let messages: Vec<_> = (0..3 * IN_FLIGHT_MAX).map(message).collect();
        for message in &messages {
            assert_eq!(policy.intercept(message.clone()), None);
        }
        let login = r#"["AUTH",{}]"#.to_owned();
        assert_eq!(policy.intercept(login.clone()), Some(login));
        assert_eq!(verdict_texts(&mut policy, messages.len()).await, messages);
    }

    #[tokio::test]
    async fn events_of_an_ended_connection_get_no_verdict() {
        let mut policy = policy(&plugin_responding(r#""action":"accept""#), 120);
        for number in 0..2 * IN_FLIGHT_MAX {
            policy.intercept(message(number));
        }
        policy.submit_waiting();
        policy.forget_events();
        policy.intercept(message(1000));
        assert_eq!(verdict_texts(&mut policy, 1).await, [message(1000)]);
    }
}
