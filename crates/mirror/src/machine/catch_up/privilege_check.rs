//! Checks whether the mirror's key can read other people's private messages. Relays omit them
//! silently, and an operator migrating a relay needs to know.

use zeolite_proto::{Event, Filter, PubKey};

use super::Context;
use crate::machine::peer::ProbeResult;
use crate::machine::plan::scope::private_part;
use crate::machine::plan::window::Window;
use crate::machine::results::evidence::Observation;

/// How many of the newest private events to inspect.
const SAMPLE_EVENTS: u64 = 20;

#[derive(Debug)]
pub(super) struct PrivilegeCheck {
    login: PubKey,
}

impl PrivilegeCheck {
    /// Sends the probe. `None` if unauthenticated, or if no window covers all users' private kinds.
    pub(super) fn begin(windows: &[Window], ctx: &mut Context<'_>) -> Option<Self> {
        let login = ctx.peer.login_key()?;
        let is_broad = |filter: &Filter| {
            filter.ids.is_none() && filter.authors.is_none() && filter.tags.is_empty()
        };
        let filters = windows.iter().map(Window::filter).filter(is_broad);
        let private = filters.filter_map(|filter| private_part(&filter)).next()?;
        ctx.peer.probe(private.limit(SAMPLE_EVENTS));
        Some(Self { login })
    }

    pub(super) fn handle_probe(&self, probed: &ProbeResult, ctx: &mut Context<'_>) {
        let key = self.login.to_string();
        let is_of_others = |event: &Event| {
            event.pubkey() != self.login && event.tag_values("p").all(|named| named != key)
        };
        if !probed.iter().flatten().any(is_of_others) {
            ctx.evidence.add(Observation::Unprivileged);
        }
    }
}
