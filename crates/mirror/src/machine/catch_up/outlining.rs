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

use crate::machine::outline::{self, Outline};
use crate::machine::peer::{Peer, Probed};
use crate::machine::span::Span;
use crate::machine::window::Window;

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
        self.taken = outline::from_answer(answer);
        let (Some(earlier), Some(taken)) = (&self.earlier, &self.taken) else {
            return Some(Rest::Whole);
        };
        if earlier.message != *taken {
            peer.ask(earlier.message.clone());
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
    pub(super) fn into_outline(self, began_at: u64, lasts_s: u64) -> Option<Outline> {
        let expires_at = self.earlier.map_or(began_at + lasts_s, |earlier| earlier.expires_at);
        let span = self.window.span;
        Some(Outline { message: self.taken?, span, taken_at: began_at, expires_at })
    }
}
