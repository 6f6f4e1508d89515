//! Narrows a rejected request, so that the parts that the relay allows can still be fetched.
//!
//! [`LearnedLimits::next_step`] decides and changes nothing; [`LearnedLimits::apply`] records the decision. Each step
//! can be taken a bounded number of times, so a caller may ask again until it is told to give up.

#[cfg(test)]
mod tests;

use std::slice;

use zeolite_proto::{Filter, Kind};

use super::{LearnedLimits, LiveForm};
use crate::filter_chunks::List;
use crate::kind_rules::is_rare;
use crate::refusal::{Refusal, Refused};

/// Maximum number of chunks for all filters together: enough for 10,000 authors in lists of 5.
const FILTER_CHUNKS_MAX: usize = 2048;

/// How to change a rejected request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextStep {
    /// Request these kinds separately from all others.
    SetKindsApart(Vec<Kind>),
    /// Limit this filter field to the given number of values.
    ShortenList(List, usize),
    /// List all kinds in filters that have none.
    NameAllKinds,
    /// Go back to filters without `kinds`, since listing all kinds was rejected too.
    OmitKinds,
    /// Change how live subscriptions avoid fetching stored events.
    ChangeLiveForm(LiveForm),
    /// Put fewer filters into every subscription.
    PackFewerFilters,
    /// Send the two halves of this subscription separately.
    Divide,
    /// No change would help.
    GiveUp,
}

/// A rejected request, and what its sender can still try.
#[derive(Clone, Copy, Debug)]
pub struct RejectedRequest<'a> {
    /// All of the sender's filters, before they were split into chunks.
    pub filters: &'a [Filter],
    pub chunks: &'a [Filter],
    pub is_subscription: bool,
    pub allows_trials: bool,
    /// Whether this retries an abandoned subscription, whose variations have all failed before.
    pub is_retry: bool,
    pub is_logged_in: bool,
    /// Whether the relay allows one more subscription.
    pub has_spare_slot: bool,
}

impl<'a> RejectedRequest<'a> {
    /// Describes a rejected query for `piece`, which is a chunk of one of `filters`.
    pub fn query(filters: &'a [Filter], piece: &'a Filter) -> Self {
        Self { is_subscription: false, ..Self::subscription(filters, slice::from_ref(piece)) }
    }

    /// Describes a rejected live subscription for `pieces`, which are chunks of `filters`.
    pub fn subscription(filters: &'a [Filter], pieces: &'a [Filter]) -> Self {
        Self {
            filters,
            chunks: pieces,
            is_subscription: true,
            allows_trials: false,
            is_retry: false,
            is_logged_in: false,
            has_spare_slot: false,
        }
    }

    /// Whether a query may be changed by trial and error if the relay's message suggests nothing. That can
    /// take many requests.
    #[must_use]
    pub fn allows_trials(self, allows_trials: bool) -> Self {
        Self { allows_trials, ..self }
    }
}

impl LearnedLimits {
    /// Decides how to change a request that the relay has rejected.
    pub fn next_step(&self, request: RejectedRequest<'_>, refused: &Refused) -> NextStep {
        let RejectedRequest { filters, chunks, .. } = request;
        let step = match chunks {
            [] => None,
            [chunk] if !request.is_subscription => {
                self.step_for_chunk(filters, chunk, refused).or_else(|| {
                    self.guess_step(filters, chunk, refused).filter(|_| request.allows_trials)
                })
            }
            // Some relays charge their rate limit per filter, so waiting would never help.
            [_, _, ..] if refused.kind == Refusal::RateLimited => {
                request.has_spare_slot.then_some(NextStep::Divide)
            }
            _ => self
                .step_for_subscriptions(request, refused)
                .filter(|_| !request.is_retry)
                .or_else(|| self.try_bisect(request, refused)),
        };
        step.unwrap_or(NextStep::GiveUp)
    }

    /// Applies a step chosen for this rejection. The caller must then split its filters again with
    /// [`Self::lists`], and repack or divide its subscriptions itself.
    pub fn apply(&mut self, step: &NextStep, refused: &Refused) {
        match step {
            NextStep::SetKindsApart(kinds) => self.lists.kind_rules.isolate(kinds),
            NextStep::ShortenList(list, size) => self.lists.lower_limit(*list, *size),
            NextStep::NameAllKinds => self.note_kindless_refusal(refused.clone()),
            NextStep::OmitKinds => self.lists.kind_rules.needs_kinds = false,
            NextStep::ChangeLiveForm(form) => self.quirks.live_form = *form,
            NextStep::PackFewerFilters | NextStep::Divide | NextStep::GiveUp => {}
        }
    }

    /// Decides the next step and applies it.
    pub fn take_next_step(&mut self, request: RejectedRequest<'_>, refused: &Refused) -> NextStep {
        let step = self.next_step(request, refused);
        self.apply(&step, refused);
        step
    }

    /// Chooses a step for one filter chunk, based on the relay's rejection message.
    fn step_for_chunk(
        &self,
        filters: &[Filter],
        chunk: &Filter,
        refused: &Refused,
    ) -> Option<NextStep> {
        if let Some(step) = self.try_isolate_suspect_kinds(chunk, refused) {
            return Some(step);
        }
        match (refused.kind, chunk.kinds.as_deref()) {
            _ if is_rare(chunk) => None,
            (Refusal::LongList | Refusal::TooLarge, _) => {
                self.try_shorten_list(filters, chunk, refused)
            }
            (Refusal::Auth | Refusal::Final | Refusal::Unclear, kinds)
                if self.is_private_remainder(filters, chunk) =>
            {
                self.try_isolate_kinds(kinds.unwrap_or_default())
            }
            _ if !refused.may_be_about_kinds() || self.lists.kind_rules.is_apart(chunk) => None,
            (_, None) => self.try_list_all_kinds(),
            // Even public kinds require authentication, so listing kinds does not help.
            (Refusal::Auth, _) => self.try_omit_kinds(|first| first.kind == Refusal::Auth),
            (_, Some(only @ [_])) => self.try_isolate_kinds(only),
            _ => self.try_shorten_list(filters, chunk, refused),
        }
    }

    /// Guesses a fix for an unexplained rejection: shorten a list, or add or drop `kinds`.
    fn guess_step(
        &self,
        filters: &[Filter],
        chunk: &Filter,
        refused: &Refused,
    ) -> Option<NextStep> {
        let is_explained = refused.is_about_kinds() || refused.is_members_only();
        if !refused.is_objection() || is_explained || is_rare(chunk) {
            return None;
        }
        self.try_shorten_list(filters, chunk, refused)
            .or_else(|| self.try_list_all_kinds().filter(|_| chunk.kinds.is_none()))
            .or_else(|| self.try_omit_kinds(|first| first == refused))
    }

    /// Chooses a step that changes how all live subscriptions are built.
    fn step_for_subscriptions(
        &self,
        request: RejectedRequest<'_>,
        refused: &Refused,
    ) -> Option<NextStep> {
        let RejectedRequest { filters, chunks, .. } = request;
        let may_be_form = refused.is_objection()
            && !refused.is_about_kinds()
            && !self.lists.kind_rules.is_apart(&chunks[0]);
        if may_be_form && self.quirks.live_form == LiveForm::LimitZero {
            return Some(NextStep::ChangeLiveForm(LiveForm::LimitOne));
        }
        if let Some(step) =
            chunks.iter().find_map(|chunk| self.try_isolate_suspect_kinds(chunk, refused))
        {
            return Some(step);
        }
        let has_kinds = chunks.iter().any(|chunk| chunk.kinds.is_some());
        match chunks {
            [_, _, ..] if may_be_form || refused.kind == Refusal::TooLarge => {
                Some(NextStep::PackFewerFilters)
            }
            // Let the caller bisect the subscription to find the rejected chunk.
            [_, _, ..] if has_kinds && refused.may_be_about_kinds() => None,
            _ => {
                let longest = chunks.iter().max_by_key(|chunk| chunk.value_count())?;
                self.step_for_chunk(filters, longest, refused)
            }
        }
    }

    /// Splits a rejected subscription in two, if the relay may accept some of its filters. For
    /// private kinds this requires authentication, which unlocks only the filters with our pubkey.
    fn try_bisect(&self, request: RejectedRequest<'_>, refused: &Refused) -> Option<NextStep> {
        let [first, _, ..] = request.chunks else { return None };
        let may_differ = match first.kinds.as_deref() {
            Some(kinds) if are_private(kinds) => request.is_logged_in,
            _ => !self.lists.kind_rules.is_apart(first),
        };
        (may_differ && refused.may_be_about_kinds()).then_some(NextStep::Divide)
    }

    /// Isolates the kinds that the rejection mentions, or otherwise the private kinds.
    fn try_isolate_suspect_kinds(&self, chunk: &Filter, refused: &Refused) -> Option<NextStep> {
        let named = refused.mentioned_kinds(chunk);
        let suspects: Vec<Kind> = match chunk.kinds.as_deref().unwrap_or_default() {
            _ if refused.is_members_only() || self.lists.kind_rules.is_apart(chunk) => return None,
            // Most relays require auth for a private kind on its own, but serve it in a mixed list.
            [_] if refused.kind == Refusal::Auth => return None,
            _ if !named.is_empty() => named,
            // A generated list has these kinds only by chance, and each suspect costs a request.
            kinds @ [_, _, ..]
                if refused.kind == Refusal::Auth && !self.lists.kind_rules.needs_kinds =>
            {
                kinds.iter().copied().filter(|kind| kind.may_be_private()).collect()
            }
            kinds @ [_, _, ..] if refused.is_objection() || refused.kind == Refusal::Auth => {
                kinds.iter().copied().filter(|kind| kind.is_private_message()).collect()
            }
            _ => return None,
        };
        self.try_isolate_kinds(&suspects)
    }

    fn try_isolate_kinds(&self, kinds: &[Kind]) -> Option<NextStep> {
        let mut rules = self.lists.kind_rules;
        rules.isolate(kinds);
        (rules != self.lists.kind_rules).then(|| NextStep::SetKindsApart(kinds.to_vec()))
    }

    /// Whether splitting a longer `kinds` list has left this chunk with only private kinds.
    fn is_private_remainder(&self, filters: &[Filter], chunk: &Filter) -> bool {
        let longer = filters.iter().filter(|filter| filter.kinds != chunk.kinds);
        !self.lists.kind_rules.is_apart(chunk)
            && are_private(chunk.kinds.as_deref().unwrap_or_default())
            && longer
                .flat_map(|filter| self.lists.split(filter))
                .any(|cut| cut.kinds == chunk.kinds)
    }

    fn try_list_all_kinds(&self) -> Option<NextStep> {
        self.kindless_refusal.is_none().then_some(NextStep::NameAllKinds)
    }

    fn try_omit_kinds(&self, is_repeated: impl Fn(&Refused) -> bool) -> Option<NextStep> {
        let is_in_vain = self.kindless_refusal().is_some_and(is_repeated);
        (is_in_vain && self.lists.kind_rules.needs_kinds).then_some(NextStep::OmitKinds)
    }

    fn try_shorten_list(
        &self,
        filters: &[Filter],
        chunk: &Filter,
        refused: &Refused,
    ) -> Option<NextStep> {
        let list = List::to_blame(chunk, &refused.text)?;
        // A filter without `kinds` got the same rejection, so shortening the list won't help.
        if list == List::Kinds && self.kindless_refusal() == Some(refused) {
            return None;
        }
        let size = list.shorter_len(chunk);
        let mut lists = self.lists;
        lists.lower_limit(list, size);
        let chunks =
            filters.iter().map(|filter| lists.count(filter)).fold(0, usize::saturating_add);
        (chunks <= FILTER_CHUNKS_MAX && lists != self.lists)
            .then_some(NextStep::ShortenList(list, size))
    }

    /// Records that the relay requires `kinds`, so that filters without it list every kind.
    pub fn note_kindless_refusal(&mut self, refused: Refused) {
        self.lists.kind_rules.needs_kinds = true;
        self.kindless_refusal = Some(refused);
    }

    pub fn kindless_refusal(&self) -> Option<&Refused> {
        self.kindless_refusal.as_ref()
    }

    /// Applies the next step for a rejected query, without resorting to trial and error. Returns
    /// true if the [`lists`](Self::lists) have changed.
    pub fn narrow(&mut self, filters: &[Filter], piece: &Filter, refused: &Refused) -> bool {
        self.take_next_step(RejectedRequest::query(filters, piece), refused) != NextStep::GiveUp
    }
}

fn are_private(kinds: &[Kind]) -> bool {
    kinds.iter().all(|kind| kind.may_be_private())
}
