//! Small initial requests that trigger a NIP-42 challenge before syncing, since results may depend
//! on authentication. strfry sends a challenge only for a request with solely private kinds.
//!
//! If authentication fails, one more request tests whether the relay allows anonymous reads.

use zeolite_client::{Client, Ending, List, Refusal, Requester};
use zeolite_proto::{Filter, Kind, Timestamp};

use crate::machine::plan::scope::private_part;

/// Maximum values per filter list, so that no relay rejects the request as too large.
const VALUES_MAX: usize = 5;

#[derive(Debug, Default)]
pub(super) struct AuthTrigger {
    /// The request for the mirror's first filter, with public kinds only if it has any.
    main: Option<Filter>,
    /// A stack of the requests that have no response yet.
    waiting: Vec<Filter>,
    is_asking: bool,
    /// The relay has served a request without sending a challenge.
    is_login_for_private_kinds: bool,
    /// The auth rejection message, held until anonymous access has been tested.
    login_refusal: Option<String>,
}

impl AuthTrigger {
    pub(super) fn new(main: &[Filter], private: &[Filter], wall: Timestamp) -> Self {
        let private = private.iter().chain(main).find_map(private_part);
        let private = private.map(|filter| minimal_filter(&filter, wall));
        let main = main.first().map(|filter| minimal_filter(filter, wall));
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
            client.ask(Requester::LoginPrompt, std::slice::from_ref(filter));
            self.is_asking = true;
        }
    }

    /// Handles an auth rejection. Returns true if the relay is known to allow anonymous reads.
    pub(super) fn handle_login_refusal(&mut self, text: &str) -> bool {
        if self.is_login_for_private_kinds || self.main.is_none() {
            return true;
        }
        self.login_refusal = Some(text.to_owned());
        // Add a placeholder for the request in flight, whose response will pop the stack.
        self.waiting = self.main.iter().cloned().collect();
        if self.is_asking {
            self.waiting.extend(self.main.clone());
        }
        false
    }

    /// Handles a request's end. Returns any auth rejection, and whether anonymous reads work.
    pub(super) fn handle_end(
        &mut self,
        ending: &Ending,
        client: &Client,
    ) -> Option<(String, bool)> {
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

/// Restricts a filter to public kinds (kind 1 if it has no `kinds`), to avoid requiring auth.
fn public_part(filter: Filter) -> Filter {
    let kinds = filter.kinds.as_deref().unwrap_or(&[Kind(1)]).iter().copied();
    let public: Box<[Kind]> = kinds.filter(|kind| !kind.may_be_private()).collect();
    if public.is_empty() { filter } else { Filter { kinds: Some(public), ..filter } }
}

/// A variant of `filter` that returns almost no events.
pub(super) fn minimal_filter(filter: &Filter, wall: Timestamp) -> Filter {
    let filter = &*filter.without_and_tags();
    let mut minimal_filter =
        Filter { since: Some(wall), until: None, limit: Some(1), ..filter.clone() };
    for list in List::all(filter) {
        minimal_filter = list.slice(&minimal_filter, 0..list.len(filter).min(VALUES_MAX));
    }
    minimal_filter
}
