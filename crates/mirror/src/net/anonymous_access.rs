//! Restricts a backup before it stores events that the upstream serves only to the mirror's key.
//!
//! Otherwise a relay that is later started on the backup, or an upload from it, would publish them. An upstream does
//! not mark such events, and they may be few among many public ones. So until the backup is members-only, every new
//! event of a public kind is requested again, by id and without authentication.
//!
//! | the upstream | result |
//! |---|---|
//! | serves the event | it is public |
//! | serves its deletion or a newer version | it has just been removed, and is not stored |
//! | withholds application data | that kind becomes private in the store |
//! | withholds any other kind | the store becomes members-only |

use std::collections::{BTreeSet, HashMap};
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use zeolite_client::{Connection, Connector, Incoming, Refusal, wall_clock, wire};
use zeolite_proto::{Event, EventId, Filter, FromRelay, Kind, Outcome, Reason};

use super::store::LocalStore;

/// Ids in one request: 17 kB. It is halved if the upstream rejects that many.
const IDS_MAX: usize = 250;

/// Requests that bring nothing before an event counts as withheld.
const ATTEMPTS_MAX: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// How long a rate limit is waited out. Most quotas refill within a minute.
const RATE_LIMIT_WAIT_MAX: Duration = Duration::from_secs(120);

/// Why an event was not served.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unserved {
    Omitted,
    Refused(Refusal),
    /// The request timed out, or the connection was lost.
    NoResponse,
}

/// The events that must not be stored, and the outcome to report for each.
pub(super) type Skipped = HashMap<EventId, Outcome>;

pub(super) struct AnonymousAccessCheck {
    connection: Connection,
    is_connected: bool,
    timeout: Duration,
    /// The upstream is from a relay list. Many of those are unreliable, so a failure restricts nothing.
    is_listed: bool,
    ids_max: usize,
    /// Numbers the subscriptions, since some relays send `CLOSED` after the `EOSE` for a list of ids.
    requests: u64,
}

impl AnonymousAccessCheck {
    pub(super) fn new(upstream: Connector, timeout: Duration, is_listed: bool) -> Self {
        let connection = Connection::new(upstream, false);
        Self { connection, is_connected: false, timeout, is_listed, ids_max: IDS_MAX, requests: 0 }
    }

    /// Restricts the store as far as these events require.
    pub(super) async fn run<S: LocalStore>(&mut self, store: &Arc<S>, events: &[Event]) -> Skipped {
        let mut skipped = Skipped::new();
        if !store.is_unrestricted_backup() {
            return skipped;
        }
        let (reader, all) = (Arc::clone(store), events.to_vec());
        let exposed = spawn_blocking(move || exposed_events(&*reader, all)).await;
        let exposed = exposed.unwrap_or_else(|_| events.to_vec());
        // A relay may reject a whole request for its application data, so that is requested separately.
        let (app_data, others) = exposed.into_iter().partition(|event| event.kind().is_app_data());
        for mut pending in [others, app_data] {
            let Err(why) = self.confirm_public(&mut pending, &mut skipped).await else { continue };
            if self.is_listed
                && !matches!(why, Unserved::Omitted | Unserved::Refused(Refusal::Auth))
            {
                let outcome = Outcome::Blocked(Reason::blocked("not confirmed to be public"));
                skipped.extend(pending.iter().map(|event| (event.id(), outcome.clone())));
                continue;
            }
            let kinds: BTreeSet<_> = pending.iter().map(Event::kind).collect();
            let is_app_data = kinds.iter().all(|kind| kind.is_app_data());
            let (store, url) =
                (Arc::clone(store), self.connection.connector().address.url().to_owned());
            let _fails_if_the_runtime_ends = spawn_blocking(move || match is_app_data {
                true => store.keep_app_data_private(&kinds),
                false => store.make_members_only(&url),
            })
            .await;
            if !is_app_data {
                self.disconnect().await;
                break;
            }
        }
        skipped
    }

    /// Takes the public and the removed events out of `pending`. Fails at the first other event.
    async fn confirm_public(
        &mut self,
        pending: &mut Vec<Event>,
        skipped: &mut Skipped,
    ) -> Result<(), Unserved> {
        let mut attempts = 0;
        while let Some(first) = pending.first().cloned() {
            let chunk = &pending[..pending.len().min(self.ids_max)];
            let (requested, before) = (chunk.len(), pending.len());
            // Some relays reject a filter without kinds.
            let filter = Filter::new().kinds(chunk.iter().map(|event| event.kind().0));
            let filter = filter.ids(chunk.iter().map(Event::id)).limit(requested as u64);
            let (served, why) = self.query(&filter).await;
            let served: BTreeSet<_> = served.iter().map(Event::id).collect();
            pending.retain(|event| !served.contains(&event.id()));
            if pending.len() < before {
                attempts = 0;
                continue;
            }
            match why {
                Unserved::Refused(Refusal::Auth | Refusal::RateLimited) => return Err(why),
                Unserved::Refused(_) if requested > 1 => self.ids_max = requested / 2,
                Unserved::Omitted if self.was_removed(&first).await => {
                    skipped.insert(pending.remove(0).id(), Outcome::Superseded);
                    attempts = 0;
                }
                _ if attempts + 1 == ATTEMPTS_MAX => return Err(why),
                _ => {
                    attempts += 1;
                    sleep(RETRY_DELAY).await;
                }
            }
        }
        Ok(())
    }

    /// Whether the event has publicly expired, or been replaced or deleted, since it was downloaded.
    async fn was_removed(&mut self, event: &Event) -> bool {
        if event.view().is_expired(wall_clock()) {
            return true;
        }
        let own = Filter::new().authors([event.pubkey()]);
        if let Some(address) = event.view().address() {
            let mut versions = own.clone().kinds([event.kind().0]).since(event.created_at());
            if !address.d.is_empty() {
                versions = versions.tag('d', [String::from_utf8_lossy(&address.d)]);
            }
            let is_newer = |other: &Event| {
                other.id() != event.id() && other.view().address().as_ref() == Some(&address)
            };
            if self.query(&versions).await.0.iter().any(is_newer) {
                return true;
            }
        }
        let deletions = own.kinds([Kind::DELETION.0]).tag('e', [event.id()]);
        !self.query(&deletions).await.0.is_empty()
    }

    /// Returns the matching events, and why there are no more. Waits out a rate limit.
    async fn query(&mut self, filter: &Filter) -> (Vec<Event>, Unserved) {
        let (mut served, start) = (Vec::new(), Instant::now());
        loop {
            let ended = timeout(self.timeout, self.request(filter, &mut served)).await;
            let why = ended.unwrap_or(Unserved::NoResponse);
            if why == Unserved::NoResponse {
                self.disconnect().await;
            }
            let is_limited = why == Unserved::Refused(Refusal::RateLimited);
            if !is_limited || start.elapsed() >= RATE_LIMIT_WAIT_MAX {
                return (served, why);
            }
            sleep(RETRY_DELAY + start.elapsed() / 2).await;
        }
    }

    async fn request(&mut self, filter: &Filter, served: &mut Vec<Event>) -> Unserved {
        self.requests += 1;
        let id = format!("anonymous-{}", self.requests);
        let request = wire::req(&id, slice::from_ref(filter));
        match self.is_connected {
            true => self.connection.send(request.clone()),
            false => self.connection.reconnect(Duration::ZERO),
        }
        loop {
            for incoming in self.connection.next(true).await {
                match incoming {
                    Incoming::Connected { .. } => {
                        self.is_connected = true;
                        self.connection.send(request.clone());
                    }
                    Incoming::Received(FromRelay::Event { event, .. })
                        if filter.matches(event.view()) =>
                    {
                        served.push(event)
                    }
                    Incoming::Received(FromRelay::Eose { sub, .. }) if *sub == id => {
                        self.connection.send(wire::close(&id));
                        return Unserved::Omitted;
                    }
                    Incoming::Received(FromRelay::Closed { sub, text, .. }) if *sub == id => {
                        return Unserved::Refused(Refusal::of_request(&text, None));
                    }
                    Incoming::Disconnected { .. } => return Unserved::NoResponse,
                    Incoming::Received(_)
                    | Incoming::AuthHint(_)
                    | Incoming::InvalidEvent(..)
                    | Incoming::Unreadable(_) => {}
                }
            }
        }
    }

    async fn disconnect(&mut self) {
        self.is_connected = false;
        self.connection.close().await;
    }
}

/// The events that the store does not have yet, and that a relay on it would serve to anyone. Blocks.
fn exposed_events(store: &impl LocalStore, mut events: Vec<Event>) -> Vec<Event> {
    let private = store.private_kinds();
    events.retain(|event| !event.kind().is_ephemeral() && !private.contains(&event.kind()));
    let ids: Vec<_> = events.iter().map(Event::id).collect();
    let mut stored = store.fetch(&ids, usize::MAX).unwrap_or_default().into_iter();
    events.retain(|_| stored.next().flatten().is_none());
    events
}
