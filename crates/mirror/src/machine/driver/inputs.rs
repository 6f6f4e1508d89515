//! Handles the machine's inputs: connections, disconnects, and results from the local side.

use std::time::Duration;

use zeolite_client::{DialFailure, RelayLimits};
use zeolite_proto::{EventId, Outcome, Prefix, Reason, StorageLimit, Timestamp};

use crate::machine::interface::{Effect, Input, Side};
use crate::machine::limits::LOCAL_OUTAGES_MAX;
use crate::machine::plan::span::Span;
use crate::machine::results::evidence::Observation;
use crate::machine::results::progress::End;
use crate::machine::transfers::{self, Mark, Origin};
use crate::machine::{ConnectionState, Machine};

/// Consecutive events that the local side may fail to store before the catch-up is abandoned.
const INGEST_FAILURES_MAX: u32 = 256;

impl Machine {
    pub(in crate::machine) fn handle_input(&mut self, input: Input) {
        match input {
            _ if self.connection == ConnectionState::Finished => return,
            Input::Connected { wall, limits } => self.on_connected(wall, limits),
            Input::Disconnected { reason } if self.connection != ConnectionState::Parked => {
                self.reconnect(reason)
            }
            Input::Received(message) if self.connection == ConnectionState::Up => {
                self.peer.receive(message)
            }
            Input::AuthHint => self.peer.has_auth_hint = true,
            Input::InvalidEvent(sub, event) => {
                self.transfers.counts.invalid += u64::from(self.peer.receive_invalid(&sub, event));
            }
            Input::Unreadable(error) => {
                self.transfers.counts.invalid += 1;
                self.progress.trouble = Some(format!("unreadable message: {error}"));
            }
            Input::Reconciled { id, result } => {
                let (catch_up, mut ctx) = self.context();
                catch_up.on_reconciled(id, result, &mut ctx);
            }
            Input::Ingested(outcomes) => self.on_ingested(&outcomes),
            Input::LocalEvents { ids, mut found } => {
                for event in &mut found {
                    event.take_if(|event| self.transfers.skip_upload(event));
                }
                found.iter().flatten().for_each(|event| self.transfers.read_back.classify(event));
                self.peer.upload.take_read(&ids, found);
            }
            Input::LocalMatches { id, result } => {
                let (catch_up, mut ctx) = self.context();
                catch_up.removals.on_local_matches(id, result, &mut ctx);
            }
            Input::LocalLive(event)
                if self.settings.dir.is_up() && !self.settings.is_one_shot() =>
            {
                self.upload_live(event)
            }
            Input::LogRead(seq) => self.on_log_read(seq),
            Input::LoginSigned { id, event } => self.peer.send_login(id, &event),
            Input::LocalLost { reason } => self.on_local_lost(reason),
            Input::LocalBack => {
                self.is_local_lost = false;
                if self.connection == ConnectionState::Parked {
                    self.connection = ConnectionState::Down;
                    self.peer.push_effect(Effect::Reconnect { after: Duration::ZERO });
                }
            }
            Input::Stop => self.finish(End::Stopped),
            Input::DeadlineReached
            | Input::Disconnected { .. }
            | Input::Received(_)
            | Input::LocalLive(_) => {}
        }
        self.handle_peer_events();
    }

    fn on_connected(&mut self, wall: Timestamp, limits: RelayLimits) {
        if self.connection != ConnectionState::Down {
            return;
        }
        self.peer.reconnect_policy.on_connected();
        if self.is_local_lost {
            self.connection = ConnectionState::Parked;
            return;
        }
        self.connection = ConnectionState::Up;
        self.peer.connect(wall, limits);
        self.refused_login = None;
        self.transfers.counts.connections += 1;
        self.transfers.ledger.record_connection();
        let is_one_shot = self.settings.is_one_shot();
        if !is_one_shot || !self.catch_up.is_running() {
            self.schedule.record_gap();
        }
        let follows = !is_one_shot && self.settings.dir.is_up();
        if follows && !std::mem::replace(&mut self.is_following, true) {
            self.peer.push_effect(Effect::FollowLocal);
        }
    }

    /// Closes the connection, if there is one, and requests a new one after a delay.
    pub(super) fn reconnect(&mut self, reason: String) {
        self.peer.disconnect(&reason);
        self.state_tracker.set_live_since(None, &self.transfers);
        // A relay that disconnects at every `NEG-OPEN` does not count as silent: pagination may still work.
        if self.peer.reconnect_policy.is_exhausted(self.peer.has_answered, self.peer.now()) {
            return self.finish(End::Unreachable(reason));
        }
        self.peer.client.take_trouble();
        self.progress.trouble = Some(reason);
        self.connection = ConnectionState::Down;
        self.peer.reconnect();
    }

    /// Like [`Input::Disconnected`] for a connection that never opened, which the policy judges by its cause.
    pub(crate) fn handle_failed_dial(
        &mut self,
        now: Duration,
        side: Side,
        reason: &str,
        failure: &DialFailure,
        is_transient: bool,
    ) {
        let is_dialling = match side {
            Side::From => self.connection == ConnectionState::Down,
            Side::Into => {
                self.connection != ConnectionState::Finished && !self.peer_of(side).is_up()
            }
        };
        // Connectors are shared, so the failure may be another mirror's.
        if !is_dialling {
            return self.handle(now, side, Input::Disconnected { reason: reason.to_owned() });
        }
        self.peer.client.set_now(now);
        self.needs_advance = true;
        let peer = self.peer_of(side);
        peer.client.set_now(now);
        if !peer.reconnect_policy.on_dial_failed(failure, is_transient, now) {
            self.progress.trouble = Some(reason.to_owned());
            return self.finish(match side {
                Side::From => End::Unreachable(reason.to_owned()),
                Side::Into => End::LocalFailed(reason.to_owned()),
            });
        }
        peer.reconnect();
        if side == Side::From {
            self.progress.trouble = Some(reason.to_owned());
        } else if self.into.as_mut().is_some_and(|into| into.cancel_if_unavailable()) {
            self.park(reason.to_owned());
        }
    }

    fn on_local_lost(&mut self, reason: String) {
        let (losses, transferred_count) = self.local_losses;
        let losses =
            if transferred_count == self.transfers.transferred_count() { losses + 1 } else { 1 };
        self.local_losses = (losses, self.transfers.transferred_count());
        self.park(reason.clone());
        if self.settings.is_one_shot() && losses >= LOCAL_OUTAGES_MAX {
            self.finish(End::LocalFailed(reason));
        }
    }

    /// Stops all work until the local side is back.
    fn park(&mut self, reason: String) {
        self.is_local_lost = true;
        self.restart_catch_up();
        self.transfers.on_local_lost();
        self.coverage.drop_staged();
        self.state_tracker.set_live_since(None, &self.transfers);
        if self.connection == ConnectionState::Up {
            self.peer.suspend();
            self.connection = ConnectionState::Parked;
        }
        self.progress.trouble = Some(reason);
    }

    fn on_ingested(&mut self, outcomes: &[(EventId, Outcome)]) {
        self.transfers.settle(outcomes, self.peer.now());
        let wall = self.peer.wall();
        for (id, outcome) in outcomes {
            let outcome = match outcome {
                // A write policy plugin that fails to respond has not rejected the event.
                Outcome::Blocked(reason) if reason.prefix == Prefix::Error => {
                    self.transfers.local_failure_reason = Some(reason.text.to_string());
                    &Outcome::Failed
                }
                Outcome::Full | Outcome::Failed => {
                    self.transfers.local_failure_reason = None;
                    outcome
                }
                outcome => outcome,
            };
            let Some(entry) = self.transfers.record_ingested(id, outcome, wall) else { continue };
            if self.missed_live.take_if(|missed| missed == id).is_some()
                && matches!(outcome, Outcome::Stored)
            {
                self.evidence.add(Observation::LiveSilent);
                self.peer.tail.reopen_quiet(self.peer.now());
            }
            // A new policy changes nothing for an event that the size limit has left out.
            self.state_tracker.state.has_blocked |= outcome.limit() != Some(StorageLimit::Budget)
                && matches!(
                    outcome,
                    Outcome::Invalid(_) | Outcome::Blocked(_) | Outcome::ShadowBlocked
                );
            let has_failed = matches!(outcome, Outcome::Full | Outcome::Failed);
            self.ingest_failures = if has_failed { self.ingest_failures + 1 } else { 0 };
            match (outcome, entry.origin) {
                (Outcome::Stored, Origin::Paged(chunk)) => {
                    _ = self.coverage.with_new_events.insert(chunk)
                }
                (Outcome::Stored | Outcome::Duplicate | Outcome::Ephemeral, _) => {}
                _ if self.into.is_some() => {}
                _ => *self.transfers.counts.refused_here.entry(outcome.name()).or_default() += 1,
            }
            if let (Some(text), None) = (transfers::rejection_text(outcome), &self.into)
                && !self.transfers.ledger.has(id, Mark::Skipped)
            {
                self.evidence.add(if *outcome == Outcome::Blocked(Reason::protected()) {
                    Observation::Protected
                } else {
                    Observation::RefusedHere(text)
                });
            }
            if has_failed || transfers::is_throttled(outcome) {
                self.coverage.forget(Span::second(entry.created_at));
            }
            if has_failed && entry.origin == Origin::Live {
                self.on_download_dropped();
            }
        }
        if self.ingest_failures >= INGEST_FAILURES_MAX && self.catch_up.is_running() {
            self.ingest_failures = 0;
            self.evidence.add(self.transfers.local_failure("it takes no events"));
            let (catch_up, mut ctx) = self.context();
            catch_up.cancel(&mut ctx);
            self.finish_catch_up();
        }
    }
}

#[cfg(test)]
mod tests {
    use zeolite_proto::EventParser;
    use zeolite_testkit::Factory;

    use super::*;
    use crate::settings::Settings;

    #[test]
    fn removed_event_is_fetched_again_even_if_it_was_a_duplicate_when_last_fetched() {
        let event = EventParser::new().parse(&Factory::new(1).draft(0).json()).unwrap();
        let (id, date) = (event.id(), event.created_at().0);
        let mut machine = Machine::new(Settings::default(), 0);
        assert!(machine.transfers.receive(event, Origin::Fetched));
        machine.on_ingested(&[(id, Outcome::Duplicate)]);
        assert!(!machine.transfers.is_needed(&id));

        machine.mark_unsynced(Span { since: date, until: date });
        assert!(machine.transfers.is_needed(&id));
    }
}
