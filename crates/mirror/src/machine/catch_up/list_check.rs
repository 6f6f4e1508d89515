//! Checks that a relay reads the lists of a filter to their end. It finds an event of one of the last
//! values, and asks for it with the whole list.

use zeolite_client::List;
use zeolite_proto::Filter;

use crate::machine::peer::{Peer, Probed};
use crate::machine::span::Span;
use crate::machine::strategy::Effort;
use crate::machine::window::Window;

/// Values of a list that every relay is taken to read, unless they are of a tag: chorus reads only the first.
const SHORT_LIST: usize = 10;

/// Pieces in which an event is looked for.
const PIECES_MAX: usize = 4;

/// The limit of the request for the last values. The newest events may be hidden.
const FIND_EVENTS: u64 = 20;

/// That limit in a brief check. After an empty answer the full limit follows.
const FIND_EVENTS_BRIEF: u64 = 2;

/// The limit of the request with the whole list, which is for three seconds.
const EVENTS_MAX: u64 = 100;

#[derive(Debug)]
struct Trial {
    window: Window,
    list: List,
    /// The first of the values of which an event is looked for.
    start: usize,
    /// The limit of the request for that event.
    find_events: u64,
    /// The span around the event that was found, in which the whole list is asked for it.
    found: Option<Span>,
}

#[derive(Debug, Default)]
pub(super) struct ListCheck {
    /// The last first.
    trials: Vec<Trial>,
    /// The lists of which it is open whether they are read to their end.
    open: Vec<List>,
    /// The longest list of people among the windows.
    people_max: usize,
}

impl ListCheck {
    pub(super) fn new(windows: &[Window], effort: Effort, people_max: usize) -> Self {
        let find_events = if effort == Effort::Brief { FIND_EVENTS_BRIEF } else { FIND_EVENTS };
        let mut trials = Vec::new();
        for window in windows.iter().take(PIECES_MAX) {
            let filter = &window.piece.filter;
            // No known relay cuts a list of kinds.
            for list in List::all(filter).filter(|it| effort == Effort::Full || *it != List::Kinds)
            {
                let len = list.len(filter);
                let mut starts = Vec::new();
                if len > SHORT_LIST {
                    starts.extend([(len - SHORT_LIST).max(SHORT_LIST), (len / 2).max(SHORT_LIST)]);
                }
                if len > 1 && matches!(list, List::Tag(_)) {
                    starts.push(1);
                }
                let trial =
                    |start| Trial { window: window.clone(), list, start, find_events, found: None };
                trials.extend(starts.into_iter().map(trial));
            }
        }
        trials.reverse();
        // The first event that is found decides, and one of a later value proves more.
        trials.sort_by_key(|trial| trial.start);
        let open = trials.iter().map(|trial| trial.list).collect();
        Self { open, trials, people_max }
    }

    pub(super) fn has_passed(&self) -> bool {
        self.open.is_empty()
    }

    /// True at the end.
    pub(super) fn pump(&mut self, peer: &mut Peer) -> bool {
        let Some(Trial { window, list, start, find_events, found }) = self.trials.last() else {
            peer.known_mut().note_checked_people(self.people_max);
            return true;
        };
        if peer.probe.is_idle() {
            let filter = window.filter();
            peer.probe(match found {
                Some(span) => window.over(*span).filter().limit(EVENTS_MAX),
                None => list.slice(&filter, *start..list.len(&filter)).limit(*find_events),
            });
        }
        false
    }

    /// Returns a list that the relay has not read to its end.
    pub(super) fn take(&mut self, probed: Probed) -> Option<(List, Filter)> {
        let Ok(events) = probed else {
            // The catch-up meets the same refusal, and deals with it.
            self.trials.clear();
            return None;
        };
        let trial = self.trials.pop()?;
        let filter = &trial.window.piece.filter;
        let beginning = trial.list.slice(filter, 0..trial.start);
        let of_last_values = events.iter().find(|event| !beginning.matches(event.view()));
        if trial.found.is_none() {
            if events.is_empty() && trial.find_events < FIND_EVENTS {
                self.trials.push(Trial { find_events: FIND_EVENTS, ..trial });
                return None;
            }
            let time = of_last_values?.created_at().0;
            let span = Span { since: time.saturating_sub(1), until: time + 1 };
            self.trials.push(Trial { found: Some(span), ..trial });
            return None;
        }
        self.trials.retain(|other| other.list != trial.list);
        self.open.retain(|list| *list != trial.list);
        // Other events may have filled the answer. That proves nothing, and shorter lists are the safe side.
        of_last_values.is_none().then(|| (trial.list, filter.clone()))
    }
}
