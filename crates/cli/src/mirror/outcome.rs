//! The final result of each mirror, and the combined result of the run.

use zeolite_mirror::{
    Cause, Collection, End, Fact, Finding, Progress, Settings, Summary, UpstreamReport,
    UpstreamState, Verdict,
};
use zeolite_relay::mirrors::MirrorStatus;

pub(super) struct MirrorOutcome {
    pub(super) settings: Settings,
    pub(super) summary: Summary,
    /// The mirror's final progress report.
    progress: Progress,
}

impl MirrorOutcome {
    pub(super) fn new(status: MirrorStatus, summary: Summary) -> Self {
        let progress = status.progress.borrow().clone();
        Self { settings: status.settings, summary, progress }
    }

    /// Adds the transfers of the same mirror before it was restarted.
    fn add_earlier(&mut self, earlier: &Self) {
        self.progress.counts.clone_from(&self.summary.counts);
        let counts = earlier.summary.counts.clone();
        self.progress.add_earlier(&Progress { counts, ..earlier.progress.clone() });
        self.summary.counts.clone_from(&self.progress.counts);
    }

    pub(super) fn findings(&self) -> &[Finding] {
        &self.progress.findings
    }

    fn verdict(&self) -> Verdict {
        Verdict { end: self.summary.end.clone(), findings: self.findings().to_vec() }
    }

    /// Adds what the store has found out after the mirror has ended.
    pub(super) fn add_finding(&mut self, finding: Finding) {
        let facts = [Fact::Part(self.verdict()), Fact::Missing(finding)];
        let Verdict { end, findings } = Verdict::conclude(&self.settings, facts);
        self.summary.end = end;
        self.progress.findings = findings;
    }

    /// The number of private events that were not uploaded for lack of `--private`.
    pub(super) fn private_held_back(&self) -> u64 {
        let notes = self.findings().iter().filter(|it| it.cause == Cause::PrivateHeldBack);
        notes.map(|note| note.count).sum()
    }

    /// Likewise, plus the events that a restore has held back.
    pub(super) fn held_back(&self) -> u64 {
        self.private_held_back() + self.collection().map_or(0, |collection| collection.held_back)
    }

    pub(super) fn collection(&self) -> Option<&Collection> {
        self.progress.collection.as_deref()
    }

    /// Whether no upstream has answered.
    fn is_dead(&self) -> bool {
        let has_answered = match self.collection() {
            Some(collection) => collection.upstreams.iter().any(|upstream| upstream.has_answered),
            None => self.summary.counts.connections > 0,
        };
        matches!(self.summary.end, End::Unreachable(_)) && !has_answered
    }

    /// One report per upstream. For a plain mirror, the report is built from its summary.
    pub(super) fn upstreams(&self) -> Vec<UpstreamReport> {
        if let Some(collection) = self.collection() {
            return collection.upstreams.clone();
        }
        let Summary { end, counts } = &self.summary;
        let mut report = UpstreamReport::default();
        report.url = self.settings.url.shown();
        report.is_named = true;
        report.state =
            if self.is_dead() { UpstreamState::Dead } else { end.state(self.findings()) };
        report.reason = (report.state != UpstreamState::Complete).then(|| end.to_string());
        report.is_unread = !end.is_success();
        report.has_answered = counts.connections > 0;
        report.method = self.progress.method;
        report.stored = counts.stored;
        report.sent = counts.accepted;
        vec![report]
    }
}

pub(super) struct RunOutcome {
    /// Never empty.
    pub(super) mirrors: Vec<MirrorOutcome>,
}

impl RunOutcome {
    /// Adds the transfers of a run that was cut short, and that this one has continued.
    pub(super) fn add_earlier(&mut self, earlier: &Self) {
        for mirror in &mut self.mirrors {
            let name = &mirror.settings.name;
            if let Some(before) = earlier.mirrors.iter().find(|it| it.settings.name == *name) {
                mirror.add_earlier(before);
            }
        }
    }

    /// Fails each mirror whose events the size limit has left out, also before it was restarted.
    pub(super) fn report_left_out(&mut self) {
        for mirror in &mut self.mirrors {
            if let Some(finding) = Finding::left_out(mirror.summary.counts.left_out) {
                mirror.add_finding(finding);
            }
        }
    }

    pub(super) fn has_stopped_mirror(&self) -> bool {
        self.mirrors.iter().any(|mirror| mirror.summary.end == End::Stopped)
    }

    pub(super) fn is_success(&self) -> bool {
        self.end().is_success()
    }

    fn are_all_dead(&self) -> bool {
        self.mirrors.iter().all(MirrorOutcome::is_dead)
    }

    fn failures(&self) -> Vec<&MirrorOutcome> {
        self.mirrors.iter().filter(|mirror| !mirror.summary.end.is_success()).collect()
    }

    /// The result of the whole run. If there are several mirrors, a failure names the first that failed.
    pub(super) fn end(&self) -> End {
        let parts = self.mirrors.iter().map(|mirror| Fact::Part(mirror.verdict()));
        let end = Verdict::conclude(&self.mirrors[0].settings, parts).end;
        let failures = self.failures();
        let Some(first) = failures.first().filter(|_| self.mirrors.len() > 1) else { return end };
        if self.are_all_dead() {
            return End::Unreachable("no relay has answered".to_owned());
        }
        End::Incomplete(format!(
            "{} of {} mirrors failed, the first being {}: {}",
            failures.len(),
            self.mirrors.len(),
            first.settings.name,
            first.summary.end
        ))
    }

    /// Merges all upstream reports and collector totals. `None` for a single plain mirror.
    pub(super) fn collection(&self) -> Option<Collection> {
        if let [only] = &self.mirrors[..] {
            return only.collection().cloned();
        }
        let mut total = Collection::default();
        total.upstreams = self.mirrors.iter().flat_map(MirrorOutcome::upstreams).collect();
        for part in self.mirrors.iter().filter_map(MirrorOutcome::collection) {
            total.people += part.people;
            total.people_without_list += part.people_without_list;
            total.urls_left_out += part.urls_left_out;
            total.urls_malformed += part.urls_malformed;
            total.named_people.extend_from_slice(&part.named_people);
            total.follows_read += part.follows_read;
            total.unread_follows.extend_from_slice(&part.unread_follows);
            total.context_stored += part.context_stored;
            total.context_missing += part.context_missing;
            total.bytes_received += part.bytes_received;
            total.bytes_sent += part.bytes_sent;
            total.held_back += part.held_back;
            total.held_back_ids.extend(&part.held_back_ids);
            total.kept_private += part.kept_private;
        }
        let single_copies = self.mirrors.iter().map(|mirror| mirror.collection()?.single_copies);
        total.single_copies = single_copies.sum();
        Some(total)
    }

    /// Whether the traffic totals are complete. Plain mirrors don't count bytes.
    pub(super) fn has_byte_counts(&self) -> bool {
        self.mirrors.iter().all(|mirror| mirror.collection().is_some())
    }
}
