//! Handles rejected requests by splitting the filters until the rejected kinds are isolated in
//! their own windows. Those are still paginated and uploaded; the others sync as usual.

use zeolite_client::{NextStep, Refusal, Refused, RejectedRequest};
use zeolite_proto::Kind;

use super::{CatchUp, Context, Stage};
use crate::machine::plan::strategy::SyncSubject;
use crate::machine::plan::window::{Role, Window};
use crate::machine::results::evidence::Observation;
use crate::settings::Mode;

impl CatchUp {
    pub(super) fn handle_refusal(
        &mut self,
        window: Window,
        refused: Refused,
        ctx: &mut Context<'_>,
    ) {
        if window.is_kept() {
            return self.handle_kept_refusal(&window, &refused, ctx);
        }
        if self.try_narrow_filters(&window, &refused, ctx) {
            // Retry NIP-77 if it got the same rejection, since the same kinds may be the cause.
            self.no_negentropy.take_if(|earlier| earlier.text.ends_with(&refused.text));
            ctx.peer.client.note_gain();
            return self.plan(ctx);
        }
        let is_of_kinds = self.is_partial_refusal(&window, &refused);
        let is_note = is_of_kinds && !self.is_required(&window, &refused, ctx);
        match &mut self.stage {
            Stage::Comparing(comparing) if is_of_kinds => comparing.fall_back_for_window(window),
            Stage::Comparing(comparing) => comparing.fall_back(window, refused, ctx),
            Stage::Paginating(paginating) if is_note => {
                paginating.skip(&window);
                // Deletions that mention a person come from other authors, so they aren't needed.
                let is_of_mentions = ctx.strategy.subject != SyncSubject::Filters
                    && window.chunk.filter.authors.is_none();
                if has_deletions(&window) && !is_of_mentions {
                    ctx.evidence.add(Observation::DeletionsRefused(refused.text.clone()));
                }
                if is_of_mentions && kinds(&window).iter().any(|kind| !kind.is_confidential()) {
                    ctx.evidence.add(Observation::MentionsRefused);
                }
                let kinds = kinds(&window).iter().copied().collect();
                ctx.evidence.add(Observation::KindsRefused { kinds, text: refused.text });
            }
            Stage::Paginating(paginating) => paginating.give_up(&window, refused, ctx),
            _ => {}
        }
    }

    /// Falls back to the uncut windows, since the relay may accept the mirror's own filters. Private kinds that
    /// need authentication are skipped instead: without a key, those filters would not return them either.
    fn handle_kept_refusal(&mut self, window: &Window, refused: &Refused, ctx: &mut Context<'_>) {
        ctx.peer.client.take_trouble();
        ctx.peer.client.note_gain();
        let is_private = matches!(kinds(window), [kind] if kind.may_be_private());
        if !(is_private && refused.kind == Refusal::Auth && !ctx.peer.has_key) {
            self.ignores_horizon = true;
            self.plan(ctx);
        } else if let Stage::Paginating(paginating) = &mut self.stage {
            paginating.skip(window);
        }
    }

    /// Adjusts how the filters are split into chunks. Returns false if that cannot help.
    fn try_narrow_filters(
        &self,
        window: &Window,
        refused: &Refused,
        ctx: &mut Context<'_>,
    ) -> bool {
        // The list limits have changed since planning, so replanning may be enough.
        if ctx.peer.known().lists() != self.planned_limits {
            return true;
        }
        let is_page = matches!(self.stage, Stage::Paginating(_));
        let may_be_of_negentropy =
            !is_page && refused.kind != Refusal::LongList && !refused.is_about_kinds();
        if may_be_of_negentropy && self.settings.mode == Mode::Auto && self.settings.dir.is_down() {
            // Pagination will reveal whether the relay rejects the filter or just NIP-77.
            return false;
        }
        // Deletion pages are often empty, and a welcome `NOTICE` then looks like a rejection.
        let may_be_empty = window.is_deletions() && refused.kind == Refusal::Unclear;
        // Don't experiment with an already synced chunk: smaller ones would need a full resync.
        let is_worth_trials = is_page
            && !may_be_empty
            && !ctx.coverage.has(window.chunk.key)
            && window.chunk.role != Role::Private
            && !self.is_partial_refusal(window, refused);
        let filters = self.scope.main_filters();
        let request =
            RejectedRequest::query(&filters, &window.chunk.filter).allows_trials(is_worth_trials);
        ctx.peer.known_mut().take_next_step(request, refused) != NextStep::GiveUp
    }

    /// Whether the window holds only kinds that were split off after the relay rejected them.
    pub(super) fn has_isolated_kinds(&self, window: &Window) -> bool {
        window.chunk.role != Role::Private
            && self.planned_limits.kind_rules.is_apart(&window.chunk.filter)
    }

    /// Whether the rejection applies only to isolated kinds, while other kinds remain to be synced.
    fn is_partial_refusal(&self, window: &Window, refused: &Refused) -> bool {
        let rules = &self.planned_limits.kind_rules;
        (refused.is_objection() || refused.kind == Refusal::Auth)
            && self.has_isolated_kinds(window)
            && !self.settings.all_filters().iter().all(|filter| rules.is_apart(filter))
    }

    /// Whether the mirror needs this window: it holds the filter's deletion requests, or explicitly
    /// requested kinds that require authentication.
    fn is_required(&self, window: &Window, refused: &Refused, ctx: &Context<'_>) -> bool {
        let filters = self.settings.all_filters().iter();
        let mut named = filters.flat_map(|filter| filter.kinds.iter().flatten());
        let needs_login =
            refused.kind == Refusal::Auth && named.any(|kind| kinds(window).contains(kind));
        ctx.strategy.subject == SyncSubject::Filters && (has_deletions(window) || needs_login)
    }
}

fn kinds(window: &Window) -> &[Kind] {
    window.chunk.filter.kinds.as_deref().unwrap_or_default()
}

fn has_deletions(window: &Window) -> bool {
    kinds(window).iter().any(|kind| [Kind::DELETION, Kind::VANISH].contains(kind))
}
