//! Makes a backup members-only before it stores events that the upstream serves only to the mirror's key.
//!
//! Otherwise a relay that is later started on the backup, or an upload from it, would publish them. An upstream does
//! not mark such events, so the first ones of a public kind are requested again without authentication.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::timeout;
use zeolite_client::{Connection, Connector, Incoming, prefix, wire};
use zeolite_proto::{Event, Filter, FromRelay};

use super::store::LocalStore;

/// Several events are requested, since the upstream may have just deleted one of them.
const SAMPLE_EVENTS_MAX: usize = 5;

/// Requests to a configured upstream before it counts as members-only for lack of a response.
const ATTEMPTS_MAX: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Response {
    Served,
    AuthRequired,
    /// Anything else, such as an empty result or a lost connection.
    Unclear,
}

pub(super) struct AnonymousAccessCheck {
    pub upstream: Connector,
    pub timeout: Duration,
    /// The upstream is from a relay list. Many of those are unreliable, so only a demand to authenticate counts.
    pub is_listed: bool,
}

impl AnonymousAccessCheck {
    /// Returns the check again if it cannot tell from these events.
    pub(super) async fn run<S: LocalStore>(self, store: &Arc<S>, events: &[Event]) -> Option<Self> {
        if !store.is_unrestricted_backup() {
            return None;
        }
        let Some(sample) = sample(events) else { return Some(self) };
        if self.is_members_only(&sample).await {
            let store = Arc::clone(store);
            let url = self.upstream.address.url().to_owned();
            let _fails_if_the_runtime_ends =
                spawn_blocking(move || store.make_members_only(&url)).await;
        }
        None
    }

    async fn is_members_only(&self, sample: &Filter) -> bool {
        for attempt in 0..ATTEMPTS_MAX {
            let mut connection = Connection::new(self.upstream.clone(), false);
            connection.reconnect(RETRY_DELAY * attempt);
            let response = timeout(self.timeout, request(&mut connection, sample)).await;
            connection.close().await;
            match response.unwrap_or(Response::Unclear) {
                Response::Served => return false,
                Response::AuthRequired => return true,
                Response::Unclear if self.is_listed => return false,
                Response::Unclear => {}
            }
        }
        true
    }
}

/// A filter for some of the events that a public relay would store and serve to anyone.
fn sample(events: &[Event]) -> Option<Filter> {
    let is_public = |event: &&Event| {
        let kind = event.kind();
        !kind.may_be_private() && !kind.is_ephemeral()
    };
    let events: Vec<_> = events.iter().filter(is_public).take(SAMPLE_EVENTS_MAX).collect();
    // Some relays reject a filter without kinds.
    let filter = Filter::new().kinds(events.iter().map(|event| event.kind().0));
    (!events.is_empty()).then(|| filter.ids(events.iter().map(|event| event.id())))
}

async fn request(connection: &mut Connection, sample: &Filter) -> Response {
    loop {
        for incoming in connection.next(true).await {
            match incoming {
                Incoming::Connected { .. } => {
                    connection.send(wire::req("anonymous", std::slice::from_ref(sample)));
                }
                Incoming::Received(FromRelay::Event { event, .. })
                    if sample.matches(event.view()) =>
                {
                    return Response::Served;
                }
                Incoming::Received(FromRelay::Closed { text, .. })
                    if matches!(prefix(&text), "auth-required" | "restricted") =>
                {
                    return Response::AuthRequired;
                }
                Incoming::Received(FromRelay::Eose { .. } | FromRelay::Closed { .. })
                | Incoming::Disconnected { .. } => return Response::Unclear,
                Incoming::Received(_) | Incoming::AuthHint(_) | Incoming::Unreadable(_) => {}
            }
        }
    }
}
