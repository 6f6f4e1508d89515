//! The first requests of a mirror that has a key. They make a relay ask for the login before anything
//! is read, since its answers may depend on it. strfry asks only at a request for private kinds alone.

use zeolite_proto::{Filter, Timestamp};

use super::line::{Asker, Ending, Line};
use crate::machine::lists::List;
use crate::machine::scope::private_part;

/// Values of each list, so that no relay refuses the request for its size.
const VALUES_MAX: usize = 5;

#[derive(Debug, Default)]
pub(super) struct Knock {
    /// The requests that have no answer yet, the last first.
    waiting: Vec<Filter>,
    is_asking: bool,
    /// The relay has answered a request without asking for a login.
    is_login_optional: bool,
}

impl Knock {
    pub(super) fn new(pieces: &[Filter], wall: Timestamp) -> Self {
        let private = pieces.iter().find_map(private_part);
        let mut waiting: Vec<_> = private.into_iter().chain(pieces.first().cloned()).collect();
        waiting.dedup();
        for filter in &mut waiting {
            for list in List::all(filter).collect::<Vec<_>>() {
                *filter = list.slice(filter, 0..list.len(filter).min(VALUES_MAX));
            }
            *filter = Filter { since: Some(wall), until: None, limit: Some(1), ..filter.clone() };
        }
        Self { waiting, ..Self::default() }
    }

    pub(super) fn pump(&mut self, line: &mut Line) {
        if self.is_asking {
            return;
        }
        if !line.login().is_unasked() {
            self.waiting.clear();
        }
        if let Some(filter) = self.waiting.last().filter(|_| line.may_ask()) {
            line.ask(Asker::Knock, std::slice::from_ref(filter));
            self.is_asking = true;
        }
    }

    pub(super) fn end(&mut self, ending: &Ending, line: &Line) {
        self.is_asking = false;
        if !matches!(ending, Ending::Again) {
            self.waiting.pop();
            self.is_login_optional |= !self.waiting.is_empty() && line.login().is_unasked();
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Whether the relay serves the mirror's filter without the login that it has asked for.
    pub(super) fn is_login_optional(&self) -> bool {
        self.is_login_optional
    }
}
