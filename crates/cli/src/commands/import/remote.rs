//! Import through a running relay, over one WebSocket.

use std::time::Duration;

use anyhow::{bail, ensure};
use indicatif::ProgressBar;
use tokio::time::{Instant, sleep_until};
use zeolite_mirror::{Connection, Connector, Input, RelayAddress};
use zeolite_proto::{Event, FromRelay};

use super::check::{Checked, Gate, parse};
use super::refusal::Notice;
use super::window::{Reply, Skipped, Window};
use super::{Ended, Import, Results, input_names, show};
use crate::commands::terminal;

/// How long a relay may take to connect.
const CONNECT_MAX: Duration = Duration::from_secs(20);

/// How long a relay may leave everything unanswered before the connection counts as lost.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// How long answers may still come after a `NOTICE`, and after each other, until the unanswered
/// events count as dropped.
const AFTER_NOTICE_MAX: Duration = Duration::from_secs(1);

/// The pause after a first rate limit or a lost connection, doubled each time in a row.
const PAUSE_MIN: Duration = Duration::from_millis(250);

const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Failures in a row, without an answer between them, before the import fails.
const FRUITLESS_MAX: u32 = 5;

/// Notices of the relay that are printed.
const NOTICES_MAX: usize = 3;

/// Sends events until the input ends, the user interrupts or the relay fails. Waits for outstanding
/// answers.
pub(super) async fn run(import: &Import<'_>, url: &str) -> anyhow::Result<Ended> {
    let ca = import.args.ca.as_deref();
    let connector = Connector::new(RelayAddress::parse(url)?, ca, CONNECT_MAX)?;
    let gate = Gate::new(import);
    let mut results = import.read(usize::MAX, move |chunk| parse(chunk, &gate))?;
    let mut sender = EventSender {
        connection: Connection::new(connector, true),
        names: input_names(import.args),
        is_connected: false,
        fruitless: 0,
        window: Window::new(),
        slow: 0,
        resume_at: Instant::now(),
        notices: 0,
        suspicion: None,
    };
    let result = sender.run(&mut results, &import.bar).await;
    Ok(Ended { tally: sender.window.tally, result })
}

/// Sends events to the relay, and connects again when the connection breaks.
struct EventSender {
    connection: Connection,
    /// The names of the inputs.
    names: Vec<String>,
    is_connected: bool,
    /// Lost connections and dropped events since the latest answer.
    fruitless: u32,
    window: Window,
    /// Pauses in a row because the relay refused events for their rate.
    slow: u32,
    /// When the latest of them ends.
    resume_at: Instant,
    notices: usize,
    /// Nothing is sent while there is one.
    suspicion: Option<Suspicion>,
}

/// A `NOTICE` names no event, but may stand in place of an answer.
struct Suspicion {
    notice: Notice,
    /// Notices of a rate limit, each of which stands for a dropped event.
    dropped: usize,
    /// When the unanswered events count as dropped.
    due: Instant,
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
            self.settle_suspicion()?;
            let suspicion_due = self.suspicion.as_ref().map(|suspicion| suspicion.due);
            let is_paused = Instant::now() < self.resume_at;
            if self.is_connected && !is_paused && suspicion_due.is_none() {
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
                () = sleep_until(suspicion_due.unwrap_or(silent_at)), if suspicion_due.is_some() => {}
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
        for Skipped { id, place, bytes, bound } in self.window.take_skipped() {
            let place = place.name(&self.names);
            terminal::say(format_args!(
                "skipped event {id} ({place}): its message has {bytes} bytes, and {bound}"
            ));
        }
    }

    fn take(&mut self, input: Input) -> anyhow::Result<()> {
        match input {
            Input::Connected { limits, .. } => {
                self.is_connected = true;
                self.window.connected(limits.message_bytes_max);
            }
            Input::Disconnected { reason } => self.reconnect(&reason)?,
            Input::Received(FromRelay::Ok { id, accepted, text }) => {
                match self.window.answer(&id, accepted, &text) {
                    Reply::Broken(why) => bail!("the relay failed: {why}"),
                    Reply::Fine => {
                        self.fruitless = 0;
                        if Instant::now() >= self.resume_at {
                            self.slow = 0;
                        }
                    }
                    Reply::SlowDown => self.pause(),
                    Reply::Unknown => return Ok(()),
                }
                if let Some(suspicion) = &mut self.suspicion {
                    suspicion.due = Instant::now() + AFTER_NOTICE_MAX;
                }
            }
            Input::Received(FromRelay::Notice { text }) => self.take_notice(&text),
            _ => {}
        }
        Ok(())
    }

    /// One pause serves for all refusals of the same moment.
    fn pause(&mut self) {
        if Instant::now() >= self.resume_at {
            self.slow += 1;
            self.resume_at = Instant::now() + pause(self.slow);
        }
    }

    fn take_notice(&mut self, text: &str) {
        self.notices += 1;
        if self.notices <= NOTICES_MAX {
            terminal::say(format_args!("notice from the relay: {text}"));
        }
        let notice = Notice::read(text);
        let is_rate_limit = notice == Notice::RateLimit;
        if !is_rate_limit && self.window.on_trial().is_none() {
            return;
        }
        let due = Instant::now() + AFTER_NOTICE_MAX;
        let suspicion = self.suspicion.get_or_insert(Suspicion { notice, dropped: 0, due });
        if is_rate_limit {
            *suspicion = Suspicion { notice, dropped: suspicion.dropped + 1, due };
            self.window.slow_down();
            self.pause();
        } else if suspicion.notice == Notice::Other {
            suspicion.notice = notice;
        }
    }

    /// Ends a suspicion once it is clear which events were dropped.
    fn settle_suspicion(&mut self) -> anyhow::Result<()> {
        let unanswered = self.window.unanswered();
        let is_clear = |it: &mut Suspicion| unanswered <= it.dropped || Instant::now() >= it.due;
        match self.suspicion.take_if(is_clear).map(|suspicion| suspicion.notice) {
            Some(Notice::RateLimit) => self.window.rewind(),
            Some(Notice::TooLarge) => self.window.trial_too_large(),
            Some(Notice::Other) if unanswered > 0 => {
                self.count_failure("the relay sends notices in place of answers")?;
                self.window.trial_failed();
            }
            Some(Notice::Other) | None => {}
        }
        Ok(())
    }

    /// Fails if there have been too many failures without an answer between them.
    fn count_failure(&mut self, what: &str) -> anyhow::Result<()> {
        self.fruitless += 1;
        if self.fruitless < FRUITLESS_MAX {
            return Ok(());
        }
        match self.window.on_trial() {
            Some((id, bytes)) => bail!("{what}; the last event sent was {id}, of {bytes} bytes"),
            None => bail!("{what}"),
        }
    }

    fn reconnect(&mut self, reason: &str) -> anyhow::Result<()> {
        // A relay that is not there at the start is a mistake; later it may be restarting.
        ensure!(self.is_connected || self.fruitless > 0, "{reason}");
        self.is_connected = false;
        self.count_failure(&format!("the connection was lost again and again: {reason}"))?;
        // A notice just before the end tells its cause.
        match self.suspicion.take().map(|suspicion| suspicion.notice) {
            Some(Notice::RateLimit) => self.window.rewind(),
            Some(Notice::TooLarge) => self.window.trial_too_large(),
            Some(Notice::Other) | None => {}
        }
        self.window.connection_lost();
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
