//! The first requests of a mirror that has a key. They make a relay ask for the login before anything
//! is read, since its answers may depend on it. strfry asks only at a request for private kinds alone.
//!
//! If the relay refuses the login, one more request shows whether it serves the mirror without it.

use zeolite_client::{Asker, Client, Ending, List, PRIVATE_KINDS, Refusal};
use zeolite_proto::{Filter, Kind, Timestamp};

use crate::machine::scope::private_part;

/// Values of each list, so that no relay refuses the request for its size.
const VALUES_MAX: usize = 5;

#[derive(Debug, Default)]
pub(super) struct LoginPrompt {
    /// The request for the mirror's first filter, with public kinds only if it has any.
    main: Option<Filter>,
    /// The requests that have no answer yet, the last first.
    waiting: Vec<Filter>,
    is_asking: bool,
    /// The relay has answered a request without asking for a login.
    is_login_for_private_kinds: bool,
    /// The relay's refusal of the login, until its consequence is known.
    login_refusal: Option<String>,
}

impl LoginPrompt {
    pub(super) fn new(main: &[Filter], private: &[Filter], wall: Timestamp) -> Self {
        let private = private.iter().chain(main).find_map(private_part);
        let private = private.map(|filter| small(&filter, wall));
        let main = main.first().map(|filter| small(filter, wall));
        let mut waiting: Vec<_> = private.into_iter().chain(main.clone()).collect();
        waiting.dedup();
        Self { main: main.map(public_part), waiting, ..Self::default() }
    }

    pub(super) fn pump(&mut self, client: &mut Client) {
        if self.is_asking {
            return;
        }
        if !client.login().is_unasked() && self.login_refusal.is_none() {
            self.waiting.clear();
        }
        if let Some(filter) = self.waiting.last().filter(|_| client.may_ask()) {
            client.ask(Asker::LoginPrompt, std::slice::from_ref(filter));
            self.is_asking = true;
        }
    }

    /// Takes the refusal of the login. True if the relay is known to serve the mirror without it.
    pub(super) fn take_login_refusal(&mut self, text: &str) -> bool {
        if self.is_login_for_private_kinds || self.main.is_none() {
            return true;
        }
        self.login_refusal = Some(text.to_owned());
        // A request that is under way takes the last place.
        self.waiting = self.main.iter().cloned().collect();
        if self.is_asking {
            self.waiting.extend(self.main.clone());
        }
        false
    }

    /// Returns the refusal of the login, if there is one, and whether the relay serves the mirror without it.
    pub(super) fn end(&mut self, ending: &Ending, client: &Client) -> Option<(String, bool)> {
        self.is_asking = false;
        if matches!(ending, Ending::Again(_)) {
            return None;
        }
        self.waiting.pop();
        if !self.waiting.is_empty() {
            self.is_login_for_private_kinds |= client.login().is_unasked();
            return None;
        }
        let needs_login =
            matches!(ending, Ending::Refused(refused) if refused.kind == Refusal::Auth);
        Some((self.login_refusal.take()?, !needs_login))
    }

    pub(super) fn is_done(&self) -> bool {
        self.waiting.is_empty()
    }
}

/// Notes stand for all kinds, since a relay may want a login for any filter that can match private ones.
fn public_part(filter: Filter) -> Filter {
    let kinds = filter.kinds.as_deref().unwrap_or(&[Kind(1)]).iter().copied();
    let public: Box<[Kind]> = kinds.filter(|kind| !PRIVATE_KINDS.contains(kind)).collect();
    if public.is_empty() { filter } else { Filter { kinds: Some(public), ..filter } }
}

/// A request like `filter` that has hardly any answer.
pub(super) fn small(filter: &Filter, wall: Timestamp) -> Filter {
    let mut small = Filter { since: Some(wall), until: None, limit: Some(1), ..filter.clone() };
    for list in List::all(filter) {
        small = list.slice(&small, 0..list.len(filter).min(VALUES_MAX));
    }
    small
}
