//! Advances the machine after its inputs: pumps the components, starts and finishes catch-ups, and
//! publishes progress.

use zeolite_client::{AUTH_HINT_NOTICE, LiveForm, Refusal, Refused, prefix};
use zeolite_proto::Filter;

use super::schedule::DueReason;
use crate::machine::catch_up::Trigger;
use crate::machine::interface::Effect;
use crate::machine::peer::Peer;
use crate::machine::plan::scope::is_gift_wraps;
use crate::machine::plan::strategy::SyncSubject;
use crate::machine::results::cause::Cause;
use crate::machine::results::evidence::{LOCAL_REJECTIONS, Observation, UPLOAD_REJECTIONS};
use crate::machine::results::facts::Run;
use crate::machine::results::progress::{Counts, End, Finding, Phase, Summary};
use crate::machine::results::verdict::{Fact, Verdict};
use crate::machine::transfers::Mark;
use crate::machine::{ConnectionState, Machine};
use crate::settings::Direction;

impl Machine {
    pub(in crate::machine) fn advance(&mut self) {
        let now = self.peer.now();
        self.transfers.ledger.set_now(now);
        self.watch_live_subscription();
        if let Some(into) = &mut self.into {
            into.advance(now);
            if let Some(trouble) = into.peer.client.take_trouble() {
                self.progress.trouble = Some(trouble);
                self.evidence.mark_changed();
            }
        }
        while let Some(event) = self.into.as_mut().and_then(|into| into.poll()) {
            self.handle_destination_event(event);
        }
        if self.connection == ConnectionState::Up {
            self.advance_connection();
        }
        if self.connection == ConnectionState::Finished {
            return;
        }
        let events = self.transfers.inbox.take_pending();
        if !events.is_empty() {
            self.peer.push_effect(Effect::Ingest(events));
        }
        self.transfers.set_busy(self.peer.in_flight() > 0, now);
        self.mark_live_period_synced(false);
        self.coverage.commit(self.transfers.inbox.oldest_ticket(), self.peer.wall());
        self.publish_progress();
    }

    fn advance_connection(&mut self) {
        // Pump the peer before the catch-up to deliver results, and after it to send new requests.
        self.peer.pump(self.transfers.capacity());
        self.needs_advance |= self.handle_peer_events();
        if self.connection != ConnectionState::Up || !self.peers().all(Peer::is_ready) {
            return;
        }
        if self.settings.live_only {
            return self.advance_live_only();
        }
        self.coverage.commit(self.transfers.inbox.oldest_ticket(), self.peer.wall());
        if !self.catch_up.is_running()
            && let Some(due) = self.schedule.take_due(self.peer.now())
        {
            self.begin_catch_up(due);
        }
        let (catch_up, mut ctx) = self.context();
        if catch_up.pump(&mut ctx) {
            self.finish_catch_up();
            self.needs_advance = true;
        }
        if self.connection == ConnectionState::Up {
            self.peer.pump(self.transfers.capacity());
            self.needs_advance |= self.handle_peer_events();
        }
    }

    /// The upstream, and the `--into` relay if there is one.
    fn peers(&self) -> impl Iterator<Item = &Peer> {
        [&self.peer].into_iter().chain(self.into.as_ref().map(|into| &into.peer))
    }

    fn begin_catch_up(&mut self, due: DueReason) {
        if due == DueReason::Timer {
            self.peer.allow_retries();
            self.into.iter_mut().for_each(|into| into.allow_retries());
            self.catch_up.allow_retries(self.peer.known_mut());
            self.transfers.ledger.clear(Mark::Failed);
            self.evidence.forget(Cause::NotAccepted);
            self.evidence.subtract(Cause::RefusedThere, self.transfers.ledger.count(Mark::Early));
            self.transfers.ledger.clear(Mark::Early);
        }
        let wall = self.peer.wall();
        let trigger = if due == DueReason::FilterChange && self.catch_up.is_complete() {
            Trigger::FilterChange
        } else {
            let audit_s = self.settings.audit_s;
            let (_, state_tracker, mut ctx) = self.split_borrow();
            state_tracker.begin_catch_up(audit_s, &mut ctx)
        };
        self.state_tracker.set_live_since(Some(wall), &self.transfers);
        self.missed_live = None;
        self.transfers.ledger.losses.begin_catch_up();
        self.into.iter_mut().for_each(|into| into.read_back.clear());
        self.duplicates_before = self.duplicates();
        self.evidence.forget(Cause::PrivateKinds);
        if !self.peer.is_logged_in() {
            self.evidence.add(Observation::Anonymous);
        }
        let (catch_up, mut ctx) = self.context();
        catch_up.begin(trigger, &mut ctx);
    }

    fn duplicates(&self) -> u64 {
        self.transfers.counts.duplicate + self.transfers.counts.accepted_duplicate
    }

    /// Cancels the running catch-up and schedules a new one.
    pub(in crate::machine) fn restart_catch_up(&mut self) {
        let (catch_up, mut ctx) = self.context();
        catch_up.cancel(&mut ctx);
        self.live_downloads.rewind();
        self.schedule.record_gap();
    }

    pub(in crate::machine) fn finish_catch_up(&mut self) {
        self.state_tracker.end_catch_up(self.peer.wall());
        self.coverage.mark_changed();
        self.peer.shrink_buffers();
        self.transfers.inbox.shrink();
        if self.settings.is_one_shot() && self.schedule.has_gap() {
            return;
        }
        if let Some(text) = &self.refused_login {
            self.evidence.add(Observation::LoginRefused(text.clone()));
        }
        let end = self.conclude(None);
        self.catch_up.record_result(end.is_success(), self.strategy.subject);
        if end.is_success() {
            self.peer.client.take_trouble();
            self.progress.trouble = None;
        }
        if self.settings.is_one_shot() {
            return self.finish(end);
        }
        let now = self.peer.now();
        // An early retry would not reveal private kinds, so they wait for the next audit.
        let mut failures = self.progress.findings.iter().filter(|finding| finding.is_failure);
        if failures.all(|finding| finding.cause == Cause::PrivateUnread) {
            self.schedule.record_success(now);
            return self.peer.client.note_gain();
        }
        self.peer.client.take_trouble();
        self.progress.trouble = Some(end.to_string());
        let has_empty_answers = self.evidence.count(Cause::EmptyAnswers) > 0;
        let duplicates = self.duplicates() - self.duplicates_before;
        self.schedule.record_failure(now, duplicates, has_empty_answers);
        // If only some kinds are rejected, reconnecting would just interrupt the others.
        let is_served_in_part = self.peer.is_logged_in()
            && self.progress.findings.iter().any(|finding| finding.cause == Cause::RefusedKinds);
        if let End::LoginRefused(text) = end
            && !is_served_in_part
            && self.refused_login.is_none()
            && prefix(&text) == "auth-required"
        {
            // The challenge or its response was lost, so reconnect to get a new challenge.
            self.fail(text);
        }
    }

    /// Publishes the findings, and returns the result. `ended` is set if the machine is ending.
    fn conclude(&mut self, ended: Option<End>) -> End {
        let mut evidence = self.evidence.clone();
        // The sync state may hold rejections from runs in the other direction.
        match self.settings.dir {
            Direction::Up => evidence.forget_all(LOCAL_REJECTIONS),
            Direction::Down if self.into.is_none() => evidence.forget_all(UPLOAD_REJECTIONS),
            _ => {}
        }
        for peer in self.peers() {
            for (chunk, refused) in peer.tail.refusals() {
                // A collector reports rejected gift wraps in a separate finding.
                if self.strategy.subject == SyncSubject::Filters || !is_gift_wraps(chunk) {
                    evidence.add(observe_live_refusal(peer, chunk, refused));
                }
            }
            if peer.tail.is_overdue() {
                evidence.add(Observation::LiveSilent);
            }
        }
        let counts = &self.transfers.counts;
        match self.transfers.auth_rejections.clone() {
            Some((text, events)) if counts.accepted + counts.accepted_duplicate > 0 => {
                evidence.add_times(Observation::RefusedThere(text), events);
            }
            Some((text, _)) => evidence.add(Observation::AuthRequired(text)),
            None => {}
        }
        if let Some((text, events)) = self.transfers.postponed.clone() {
            evidence.add_times(Observation::RefusedHere(text), events);
        }
        if let Some(text) = self.peer.client.redaction() {
            evidence.add(Observation::Redacted(text.to_owned()));
        }
        let dir = self.settings.dir;
        let has_auth_hint = (dir.is_down() && self.peer.has_auth_hint)
            || (dir.is_up() && self.into.as_ref().is_some_and(|into| into.peer.has_auth_hint));
        if has_auth_hint && evidence.count(Cause::Withheld) == 0 {
            evidence.add(Observation::Redacted(AUTH_HINT_NOTICE.to_owned()));
        }
        let Self { settings, strategy, scope, .. } = self;
        let mut facts = Run { settings, strategy, scope, evidence: &evidence }.facts(ended);
        let held = self.transfers.ledger.count(Mark::HeldBack);
        let held_back = Finding::private_held_back(held, &self.transfers.kinds_held_back);
        facts.extend(held_back.map(Fact::Missing));
        let Verdict { end, findings } = Verdict::conclude(settings, facts);
        self.progress.findings = findings;
        end
    }

    fn publish_progress(&mut self) {
        let phase = match self.connection {
            ConnectionState::Finished => Phase::Finished,
            ConnectionState::Down | ConnectionState::Parked => Phase::Connecting,
            ConnectionState::Up if !self.peers().all(Peer::is_ready) => Phase::Tail,
            ConnectionState::Up if self.catch_up.is_syncing_deletions() => Phase::Deletions,
            ConnectionState::Up if self.catch_up.is_running() => Phase::CatchUp,
            ConnectionState::Up if self.schedule.is_due() && !self.settings.live_only => {
                Phase::CatchUp
            }
            ConnectionState::Up => Phase::Live,
        };
        let trouble = self.peer.client.take_trouble();
        let has_news =
            self.evidence.take_change() || trouble.is_some() || phase != self.progress.phase;
        if phase == Phase::Live && has_news {
            self.conclude(None);
        }
        let progress = &mut self.progress;
        let transferred = |counts: &Counts| counts.stored + counts.accepted;
        let has_recovered = phase != Phase::Connecting
            && (progress.phase == Phase::Connecting
                || transferred(&self.transfers.counts) > transferred(&progress.counts));
        if has_recovered && !progress.is_incomplete() {
            progress.trouble = None;
        }
        progress.phase = phase;
        progress.trouble = trouble.or(progress.trouble.take());
        if phase == Phase::Live && self.peer.known().quirks().live_form == LiveForm::SinceNow {
            let text = "the relay ignores limits, so backdated events wait for an audit";
            progress.trouble.get_or_insert_with(|| text.to_owned());
        }
        progress.counts.clone_from(&self.transfers.counts);
        let (down, up) = self.peer.queue_lengths();
        progress.need_waiting = down as u64;
        progress.have_waiting = up as u64;
        let is_throttled = self.peers().any(|peer| peer.upload.is_throttled());
        let time_left = self.peers().filter_map(|peer| peer.upload.time_left()).max();
        self.progress.set_time_left(is_throttled, time_left);
    }

    pub(in crate::machine) fn finish(&mut self, end: End) {
        if self.connection == ConnectionState::Finished {
            return;
        }
        self.mark_live_period_synced(true);
        self.coverage.commit(self.transfers.inbox.oldest_ticket(), self.peer.wall());
        let end = self.conclude(Some(end));
        self.connection = ConnectionState::Finished;
        self.publish_progress();
        let summary = Summary { end, counts: self.progress.counts.clone() };
        self.peer.push_effect(Effect::Finished(Box::new(summary)));
    }
}

/// Classifies a rejected subscription. A relay that rejects only some kinds still counts as live.
fn observe_live_refusal(peer: &Peer, chunk: &Filter, refused: &Refused) -> Observation {
    let text = refused.text.clone();
    let is_lasting = refused.is_objection() || refused.kind == Refusal::Auth;
    if is_lasting && peer.known().lists().kind_rules.is_apart(chunk) && !peer.tail.is_refused() {
        Observation::KindsRefused { kinds: chunk.kinds.iter().flatten().copied().collect(), text }
    } else {
        Observation::LiveRefused(text)
    }
}
