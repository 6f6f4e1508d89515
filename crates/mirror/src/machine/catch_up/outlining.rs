//! The first questions about a window of which an outline is kept. They decide how much of it must be
//! compared.
//!
//! ```text
//!   Taking --no earlier outline--------------------------------------------> the whole window
//!      +---it differs---> Locating --the first part that differs-----------> from there on
//!      +---it is equal--> Sampling --an event since the earlier outline----> from that time on
//!                             +------none----------------------------------> nothing
//! ```
//!
//! The sample finds a relay whose sets stay the same while it takes new events. That is a fault of the
//! whole relay, so one window of a catch-up has it.

use std::collections::HashMap;

use super::work::Work;
use crate::machine::outline::{self, Outline};
use crate::machine::peer::{Peer, Probed};
use crate::machine::span::Span;
use crate::machine::window::{PieceKey, Window};

/// How long an outline spares the whole comparison at most, and at least half as long. The second time
/// is for a set of which the rules here have refused events, since they may be admitted later.
const LASTS_S: u64 = 14 * 24 * 3600;
const WITH_REFUSALS_LASTS_S: u64 = 12 * 3600;

#[derive(Debug)]
enum Stage {
    Taking,
    Locating { taken_at: u64 },
    Sampling { since: Span },
}

/// What is left to compare.
#[derive(Debug)]
pub(super) enum Rest {
    /// The answer is the first of an ordinary comparison.
    Whole,
    /// The set has changed from some time on.
    Changed(Span),
    /// The set is the same, and the relay serves events of this span.
    Doubted(Span),
    Nothing,
}

#[derive(Debug)]
pub(super) struct Outlining {
    window: Window,
    earlier: Option<Outline>,
    is_sampled: bool,
    stage: Stage,
    /// The message of the new outline, if the set has changed.
    taken: Option<Vec<u8>>,
}

impl Outlining {
    pub(super) fn new(window: Window, earlier: Option<Outline>, is_sampled: bool) -> Self {
        Self { window, earlier, is_sampled, stage: Stage::Taking, taken: None }
    }

    /// Takes an answer in the session. `None` if a further question was asked.
    pub(super) fn take_answer(&mut self, answer: &[u8], peer: &mut Peer) -> Option<Rest> {
        match self.stage {
            Stage::Taking => self.take_outline(answer, peer),
            Stage::Locating { taken_at } => {
                let change = outline::first_change(answer).unwrap_or(taken_at);
                Some(self.since(change.min(taken_at)).map_or(Rest::Nothing, Rest::Changed))
            }
            Stage::Sampling { .. } => None,
        }
    }

    fn take_outline(&mut self, answer: &[u8], peer: &mut Peer) -> Option<Rest> {
        self.taken = outline::from_answer(answer).filter(|_| !outline::is_empty(answer));
        let (Some(earlier), Some(taken)) = (&self.earlier, &self.taken) else {
            return Some(Rest::Whole);
        };
        if earlier.message != *taken {
            peer.session.ask(earlier.message.clone());
            self.stage = Stage::Locating { taken_at: earlier.taken_at };
            return None;
        }
        self.taken = None;
        let since = self.since(earlier.taken_at).filter(|_| self.is_sampled);
        let Some(since) = since else { return Some(Rest::Nothing) };
        peer.probe(self.window.over(since).filter().limit(1));
        self.stage = Stage::Sampling { since };
        None
    }

    pub(super) fn take_probed(&self, probed: &Probed) -> Option<Rest> {
        let Stage::Sampling { since } = self.stage else { return None };
        let is_empty = probed.as_ref().is_ok_and(Vec::is_empty);
        Some(if is_empty { Rest::Nothing } else { Rest::Doubted(since) })
    }

    fn since(&self, since: u64) -> Option<Span> {
        self.window.span.intersect(Span { since, ..Span::ALL })
    }

    /// The outline to keep once the rest is compared. It expires with the earlier one, which vouches
    /// for the part that is not compared.
    fn into_outline(self, began_at: u64, lasts_s: u64) -> Option<Outline> {
        let expires_at = self.earlier.map_or(began_at + lasts_s, |earlier| earlier.expires_at);
        let span = self.window.span;
        Some(Outline { message: self.taken?, span, taken_at: began_at, expires_at })
    }
}

/// The outlines of one catch-up. They are kept if their windows end without a doubt.
#[derive(Debug)]
pub(super) struct StagedOutlines {
    outlines: HashMap<PieceKey, Outline>,
    lasts_s: u64,
    /// The time of day, the epoch of the outlines, and the counts at the beginning.
    began_at: u64,
    epoch: u64,
    invalid: u64,
    blocked: u64,
}

impl StagedOutlines {
    pub(super) fn new(jitter: f64, work: &Work<'_>) -> Self {
        Self {
            outlines: HashMap::new(),
            lasts_s: (LASTS_S as f64 * (1.0 + jitter) / 2.0) as u64,
            began_at: work.peer.wall().0,
            epoch: work.coverage.outline_epoch(),
            invalid: work.transfers.counts.invalid,
            blocked: work.transfers.counts.blocked,
        }
    }

    pub(super) fn add(&mut self, outlining: Outlining) {
        let piece = outlining.window.piece.key;
        let outline = outlining.into_outline(self.began_at, self.lasts_s);
        self.outlines.extend(outline.map(|outline| (piece, outline)));
    }

    pub(super) fn doubt(&mut self, window: &Window) {
        self.outlines.remove(&window.piece.key);
    }

    pub(super) fn doubt_all(&mut self) {
        self.outlines.clear();
    }

    /// An event that was invalid may come valid next time, so no outline is kept after one.
    pub(super) fn keep(&mut self, work: &mut Work<'_>) {
        let counts = &work.transfers.counts;
        if self.outlines.is_empty() || counts.invalid > self.invalid {
            return;
        }
        if counts.blocked > self.blocked {
            let latest = self.began_at + WITH_REFUSALS_LASTS_S;
            self.outlines.values_mut().for_each(|it| it.expires_at = it.expires_at.min(latest));
        }
        work.coverage.keep_outlines(self.outlines.drain(), self.epoch, work.peer.wall());
    }
}
