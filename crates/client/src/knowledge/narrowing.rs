//! How filters are cut after a refusal, so that it costs only the refused part. Each step can be taken a
//! bounded number of times, so a caller may ask again for as long as one is taken.

use zeolite_proto::{Filter, Kind};

use super::Knowledge;
use crate::kinds::{PRIVATE_KINDS, is_rare};
use crate::lists::List;
use crate::refusal::{Refusal, Refused};

/// Pieces into which refusals may cut all filters: 10,000 authors in lists of 5.
const PIECES_MAX: usize = 2048;

impl Knowledge {
    /// Changes the [`lists`](Self::lists) as the refusal of `piece` suggests, which is a piece of one of
    /// `filters`. If it returns true, split the filters again and ask for the new pieces.
    pub fn narrow(&mut self, filters: &[Filter], piece: &Filter, refused: &Refused) -> bool {
        if self.set_kinds_apart(piece, refused) {
            return true;
        }
        match refused.kind {
            _ if is_rare(piece) => false,
            Refusal::LongList | Refusal::TooLarge => self.shorten(filters, piece, refused),
            Refusal::Auth | Refusal::Final | Refusal::Unclear
                if self.is_private_rest(filters, piece) =>
            {
                self.lists.kind_rules.set_apart(piece.kinds.as_deref().unwrap_or_default())
            }
            _ if !refused.may_be_about_kinds() || self.lists.kind_rules.is_apart(piece) => false,
            _ if piece.kinds.is_none() => self.try_all_kinds(refused),
            // Public kinds need the login too.
            Refusal::Auth => self.give_up_kinds(|first| first.kind == Refusal::Auth),
            _ => match piece.kinds.as_deref() {
                Some(only @ [_]) => self.lists.kind_rules.set_apart(only),
                _ => self.shorten(filters, piece, refused),
            },
        }
    }

    /// As [`Self::narrow`], for an objection whose words suggest nothing: it tries shorter lists, and then
    /// gives kinds to a filter without any. That can take many requests.
    pub fn narrow_by_trial(
        &mut self,
        filters: &[Filter],
        piece: &Filter,
        refused: &Refused,
    ) -> bool {
        let is_explained = refused.is_about_kinds() || refused.is_for_members();
        if !refused.is_objection() || is_explained || is_rare(piece) {
            return false;
        }
        self.shorten(filters, piece, refused)
            || (piece.kinds.is_none() && self.try_all_kinds(refused))
            || self.give_up_kinds(|first| first == refused)
    }

    /// Keeps the kinds apart that a refusal of this filter is about: those that it names, or else the private
    /// ones. False if there are none.
    pub fn set_kinds_apart(&mut self, filter: &Filter, refused: &Refused) -> bool {
        let named = refused.named_kinds(filter);
        let suspects: Vec<Kind> = match filter.kinds.as_deref().unwrap_or_default() {
            _ if refused.is_for_members() => return false,
            // Most relays want a login for a private kind alone, and serve lists that have it.
            [_] if refused.kind == Refusal::Auth => return false,
            _ if !named.is_empty() => named,
            kinds @ [_, _, ..] if refused.is_objection() || refused.kind == Refusal::Auth => {
                PRIVATE_KINDS.into_iter().filter(|kind| kinds.contains(kind)).collect()
            }
            _ => return false,
        };
        !self.lists.kind_rules.is_apart(filter) && self.lists.kind_rules.set_apart(&suspects)
    }

    /// Whether a piece has only private kinds because a longer list was cut.
    fn is_private_rest(&self, filters: &[Filter], piece: &Filter) -> bool {
        let longer = filters.iter().filter(|filter| filter.kinds != piece.kinds);
        !self.lists.kind_rules.is_apart(piece)
            && piece.kinds.iter().flatten().all(|kind| PRIVATE_KINDS.contains(kind))
            && longer
                .flat_map(|filter| self.lists.split(filter))
                .any(|cut| cut.kinds == piece.kinds)
    }

    fn try_all_kinds(&mut self, refused: &Refused) -> bool {
        let is_untried = self.kindless_refusal.is_none();
        if is_untried {
            self.note_kindless_refusal(refused.clone());
        }
        is_untried
    }

    /// Goes back to filters without kinds if their refusal is repeated, since kinds only multiply it.
    fn give_up_kinds(&mut self, is_repeated: impl Fn(&Refused) -> bool) -> bool {
        self.kindless_refusal().is_some_and(is_repeated)
            && std::mem::take(&mut self.lists.kind_rules.needs_kinds)
    }

    /// Gives all kinds to filters that have none.
    pub fn note_kindless_refusal(&mut self, refused: Refused) {
        self.lists.kind_rules.needs_kinds = true;
        self.kindless_refusal = Some(refused);
    }

    pub fn kindless_refusal(&self) -> Option<&Refused> {
        self.kindless_refusal.as_ref()
    }

    fn shorten(&mut self, filters: &[Filter], piece: &Filter, refused: &Refused) -> bool {
        let Some(list) = List::to_blame(piece, &refused.text) else { return false };
        // A relay that refuses a filter with kinds as it has refused one without does not object to their number.
        if list == List::Kinds && self.kindless_refusal() == Some(refused) {
            return false;
        }
        let mut lists = self.lists;
        lists.shorten(list, piece);
        let pieces =
            filters.iter().map(|filter| lists.count(filter)).fold(0, usize::saturating_add);
        pieces <= PIECES_MAX && std::mem::replace(&mut self.lists, lists) != lists
    }
}
