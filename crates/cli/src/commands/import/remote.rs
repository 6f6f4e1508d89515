//! Import through a running relay, over one WebSocket.

use std::time::Duration;

use anyhow::{bail, ensure};
use indicatif::ProgressBar;
use tokio::time::{Instant, sleep_until};
use zeolite_mirror::{Connection, Connector, Input, RelayAddress};
use zeolite_proto::{Event, FromRelay};

use super::check::{Checked, Gate, parse};
use super::window::{Reply, Window};
use super::{Ended, Import, Results, show};
use crate::commands::terminal;

/// How long a relay may take to connect.
const CONNECT_MAX: Duration = Duration::from_secs(20);

/// How long a relay may leave everything unanswered before the connection counts as lost.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// The pause after a first `rate-limited:` or a lost connection, doubled each time in a row.
const PAUSE_MIN: Duration = Duration::from_millis(250);

const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Connections in a row that bring no answer before the import fails.
const FRUITLESS_MAX: u32 = 5;

/// Notices of the relay that are printed.
const NOTICES_MAX: usize = 3;

/// Sends events until the input ends, the user interrupts or the relay fails. Waits for outstanding
/// answers.
pub(super) async fn run(import: &Import<'_>, url: &str) -> anyhow::Result<Ended> {
    let ca = import.args.ca.as_deref();
    let connector = Connector::new(RelayAddress::parse(url)?, ca, CONNECT_MAX)?;
    let gate = Gate::new(import, None);
    let mut results = import.read(usize::MAX, move |chunk| parse(chunk, &gate))?;
    let mut sender = EventSender {
        connection: Connection::new(connector, false),
        is_connected: false,
        fruitless: 0,
        window: Window::new(),
        slow: 0,
        resume_at: Instant::now(),
        notices: 0,
    };
    let result = sender.run(&mut results, &import.bar).await;
    Ok(Ended { tally: sender.window.tally, result })
}

/// Sends events to the relay, and connects again when the connection breaks.
struct EventSender {
    connection: Connection,
    is_connected: bool,
    /// Lost connections since the latest answer.
    fruitless: u32,
    window: Window,
    /// Pauses in a row because the relay refused events for their rate.
    slow: u32,
    /// When the latest of them ends.
    resume_at: Instant,
    notices: usize,
}

impl EventSender {
    async fn run(
        &mut self,
        results: &mut Results<Checked<Event>>,
        bar: &ProgressBar,
    ) -> anyhow::Result<()> {
        self.connection.reconnect(Duration::ZERO);
        let (mut is_over, mut silent_at) = (false, Instant::now());
        loop {
            let is_paused = Instant::now() < self.resume_at;
            if self.is_connected && !is_paused {
                self.send();
            }
            let is_idle = self.window.wants_more() && !self.window.awaits_answers();
            if self.is_connected && is_over && is_idle {
                self.connection.close().await;
                return Ok(());
            }
            if !self.window.awaits_answers() {
                silent_at = Instant::now() + SILENCE_MAX;
            }
            tokio::select! {
                inputs = self.connection.next(true) => {
                    silent_at = Instant::now() + SILENCE_MAX;
                    inputs.into_iter().try_for_each(|input| self.take(input))?;
                }
                checked = results.next(), if !is_over && self.window.wants_more() => match checked {
                    Some(Checked { tally, events }) => self.window.push(tally, events),
                    None => is_over = true,
                },
                () = sleep_until(self.resume_at), if is_paused => {}
                () = sleep_until(silent_at), if self.window.awaits_answers() => {
                    self.reconnect("the relay answers nothing")?;
                }
            }
            show(self.window.tally.total(), bar);
        }
    }

    fn send(&mut self) {
        while let Some(event) = self.window.next_to_send() {
            self.connection.send(event.message());
        }
    }

    fn take(&mut self, input: Input) -> anyhow::Result<()> {
        match input {
            Input::Connected { .. } => self.is_connected = true,
            Input::Disconnected { reason } => self.reconnect(&reason)?,
            Input::Received(FromRelay::Ok { id, accepted, text }) => {
                let is_paused = Instant::now() < self.resume_at;
                match self.window.answer(&id, accepted, &text) {
                    Reply::Broken(why) => bail!("the relay failed: {why}"),
                    Reply::Fine => {
                        self.fruitless = 0;
                        if !is_paused {
                            self.slow = 0;
                        }
                    }
                    // One pause for all refusals of the same moment.
                    Reply::SlowDown if !is_paused => {
                        self.slow += 1;
                        self.resume_at = Instant::now() + pause(self.slow);
                    }
                    Reply::SlowDown | Reply::Unknown => {}
                }
            }
            Input::Received(FromRelay::Notice { text }) => {
                self.notices += 1;
                if self.notices <= NOTICES_MAX {
                    terminal::say(format_args!("notice from the relay: {text}"));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn reconnect(&mut self, reason: &str) -> anyhow::Result<()> {
        // A relay that is not there at the start is a mistake; later it may be restarting.
        ensure!(self.is_connected || self.fruitless > 0, "{reason}");
        self.is_connected = false;
        self.window.rewind();
        self.fruitless += 1;
        ensure!(
            self.fruitless < FRUITLESS_MAX,
            "the connection was lost again and again: {reason}"
        );
        terminal::say(format_args!("the connection is lost: {reason}; connecting again"));
        self.slow = 0;
        self.resume_at = Instant::now();
        self.connection.reconnect(pause(self.fruitless));
        Ok(())
    }
}

fn pause(times: u32) -> Duration {
    PAUSE_MIN.saturating_mul(1 << times.saturating_sub(1).min(16)).min(PAUSE_MAX)
}
