//! A mirror's own write policy plugin (`down_plugin`). It checks events before the ingest queue, so
//! it never delays clients. A mirror's upstreams share one process, as in a strfry stream.

use std::sync::Arc;
use std::thread::{self, JoinHandle};

use crossbeam_channel::{Receiver, Sender, never, unbounded};
use tokio::sync::oneshot;
use zeolite_mirror::Settings;
use zeolite_plugin::{Decision, PluginSource, Runner, push_question};
use zeolite_policy::Rules;
use zeolite_proto::{Event, Outcome};

use super::PolicyRefusals;
use crate::system::clock;

pub(crate) struct MirrorPlugin {
    /// Holds at most one request per upstream. Sending `None` stops the thread.
    requests: Sender<Option<Request>>,
    thread: Option<JoinHandle<()>>,
}

struct Request {
    events: Vec<Event>,
    url: String,
    reply: oneshot::Sender<Vec<Option<Outcome>>>,
}

impl MirrorPlugin {
    /// The mirror's `down_plugin` command, unless it is unset or `none`.
    pub(crate) fn command(mirror: &Settings) -> Option<&str> {
        mirror.down_plugin.as_deref().filter(|command| !command.trim().eq_ignore_ascii_case("none"))
    }

    /// Starts the plugin thread, if configured. The process is spawned for the first event.
    pub(crate) fn of(mirror: &Settings, refusals: Arc<PolicyRefusals>) -> Option<Self> {
        let rules = Rules { plugin_answer_ms_max: mirror.timeout_s * 1000 / 2, ..Rules::default() };
        let plugin = Runner::new(Self::command(mirror)?, rules, |_| {});
        let worker = PluginWorker { plugin, mirror: mirror.name.clone(), refusals };
        let (requests, inbox) = unbounded();
        let thread =
            thread::Builder::new().name("plugin".to_owned()).spawn(move || worker.run(&inbox));
        if let Err(error) = &thread {
            tracing::error!(%error, mirror = mirror.name, "the write policy plugin cannot be started");
        }
        Some(Self { requests, thread: thread.ok() })
    }

    /// Checks events from the relay at `url`. Returns each one's rejection, or `None` if accepted.
    pub(crate) async fn judge(&self, events: &[Event], url: &str) -> Vec<Option<Outcome>> {
        let (reply, refusals) = oneshot::channel();
        _ = self.requests.send(Some(Request {
            events: events.to_vec(),
            url: url.to_owned(),
            reply,
        }));
        refusals.await.unwrap_or_else(|_| vec![Some(Outcome::Failed); events.len()])
    }
}

impl Drop for MirrorPlugin {
    /// Waits for the plugin process to shut down.
    fn drop(&mut self) {
        _ = self.requests.send(None);
        if let Some(thread) = self.thread.take() {
            _ = thread.join();
        }
    }
}

struct PluginWorker {
    plugin: Runner,
    mirror: String,
    refusals: Arc<PolicyRefusals>,
}

impl PluginWorker {
    fn run(mut self, inbox: &Receiver<Option<Request>>) {
        let mut token = 0;
        let mut message = Some(inbox.recv());
        loop {
            match message {
                Some(Ok(Some(request))) => {
                    let first_token = token;
                    token += request.events.len() as u64;
                    self.handle_request(request, first_token);
                }
                Some(_) => return self.plugin.stop(),
                // Discard late decisions for an abandoned request.
                None => _ = self.plugin.take_decisions(),
            }
            message = self.plugin.wait(inbox);
        }
    }

    fn handle_request(&mut self, Request { events, url, reply }: Request, first_token: u64) {
        // No client is waiting, so sit out the plugin's backoff instead of failing these events.
        while self.plugin.is_paused() && !reply.is_closed() {
            self.plugin.wait(&never::<()>());
        }
        for (token, event) in (first_token..).zip(&events) {
            let mut line = Vec::new();
            push_question(&mut line, event, clock::now(), PluginSource::Stream(&url), None);
            self.plugin.ask(token, event.id(), line);
        }
        let mut refusals = vec![None; events.len()];
        let mut open = events.len();
        while open > 0 && !reply.is_closed() {
            self.plugin.wait(&never::<()>());
            for Decision { token, verdict, .. } in self.plugin.take_decisions() {
                let Some(at) = token.checked_sub(first_token).map(|at| at as usize) else {
                    continue;
                };
                refusals[at] = self.refusals.count(Some(&self.mirror), events[at].id(), verdict);
                open -= 1;
            }
        }
        _ = reply.send(refusals);
    }
}
