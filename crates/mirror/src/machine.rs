//! The mirror's state machine, which performs no IO.
//!
//! A mirror first opens its live subscription, so that no event is missed while it catches up. It then follows new
//! events, and catches up again after every disconnect and every `audit_s` seconds.
//!
//! Carry out each [`Effect`] that [`Machine::poll`] returns until it returns `None`. Then wait for the next [`Input`],
//! pass it to [`Machine::handle`] and poll again. Handling several inputs before a poll yields fewer, larger effects.
//! `now` is the time since any fixed moment.
//!
//! Do not read the socket while [`Machine::wants_messages`] is false. This is how a slow local side applies
//! backpressure to the upstream.
//!
//! The main modules, top layer first. None imports from a module listed above it:
//!
//! | module | job |
//! |---|---|
//! | `driver` | advances the other modules, routes their events and schedules catch-ups |
//! | `catch_up` | runs the stages of one sync pass |
//! | `into_relay` | adapts the `--into` relay to act as the local side |
//! | `set_check` | cross-checks a relay's NIP-77 set against `REQ` |
//! | `transfers` | tracks events in flight, and why one side is missing an event |
//! | `private_events` | decides what a mirror between two relays holds back |
//! | `peer` | handles one relay's connection and requests |
//! | `sync_state` | holds the state that is saved across restarts |
//! | `results` | turns observations into progress reports and findings |
//! | `plan` | splits the filters into chunks and time windows |

mod catch_up;
mod driver;
mod interface;
mod into_relay;
mod limits;
mod peer;
mod plan;
mod private_events;
mod recent_ids;
mod results;
mod set_check;
mod sync_state;
mod transfers;

use std::time::Duration;

use zeolite_client::RelayAddress;
use zeolite_proto::EventId;

pub use interface::{
    ComparisonId, Differences, Effect, Input, QueryPurpose, ReconcileError, ReconcileStep, SetStep,
    Side,
};
pub(crate) use interface::{QUERY_BYTES_MAX, QueryResult};
pub(crate) use peer::claims::Claims;
pub(crate) use plan::filter_people::short_hash;
pub use plan::horizon::Horizon;
pub(crate) use plan::removals::address_tag_value;
pub(crate) use plan::scope::Selection;
pub(crate) use plan::span::Span;
pub(crate) use private_events::may_authenticate;
pub use recent_ids::RecentIds;
pub use results::cause::Cause;
pub use results::collection::{
    Collection, PersonReport, PersonState, RestoreReport, UpstreamReport, UpstreamState,
};
pub use results::progress::{Counts, End, Finding, Phase, Progress, Summary};
pub use results::verdict::{Fact, Verdict};
pub use sync_state::position::{Flow, Position};
pub use sync_state::record::Record;
pub(crate) use transfers::restore_delivery::{Delivery, SharedDelivery};

use catch_up::{CatchUp, Context};
use driver::live_downloads::LiveDownloads;
use driver::live_uploads::LiveUploads;
use driver::schedule::Schedule;
use driver::state_tracker::StateTracker;
use into_relay::DestinationRelay;
use peer::Peer;
use plan::removals::RemovalScope;
use plan::scope::Scope;
use plan::strategy::Strategy;
pub(crate) use plan::strategy::{KeyUse, SyncSubject};
use private_events::{HeldKinds, settings_for};
use results::evidence::{Evidence, Observation};
use sync_state::coverage::Coverage;
use transfers::Transfers;

use crate::settings::{Direction, Settings};

/// The connection to the upstream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConnectionState {
    /// A connection has been requested.
    Down,
    Up,
    /// The connection is unused until the local side recovers.
    Parked,
    /// The mirror has ended.
    Finished,
}

/// Mirrors between an upstream and the local side, which is a store or another relay.
pub struct Machine {
    settings: Settings,
    scope: Scope,
    peer: Peer,
    /// The destination relay of `--into`, which takes the place of the store.
    into: Option<Box<DestinationRelay>>,
    catch_up: CatchUp,
    transfers: Transfers,
    coverage: Coverage,
    state_tracker: StateTracker,
    evidence: Evidence,
    schedule: Schedule,
    live_uploads: LiveUploads,
    live_downloads: LiveDownloads,
    /// The first sign that a `live_only` mirror has missed events for good.
    live_loss: Option<Observation>,
    progress: Progress,
    last_comparison: ComparisonId,
    connection: ConnectionState,
    strategy: Strategy,
    is_following: bool,
    is_local_lost: bool,
    /// Consecutive local outages without progress, and the transfer count at the last outage.
    local_losses: (u32, u64),
    /// Consecutive events that the local side has failed to store.
    ingest_failures: u32,
    /// The duplicate event count at the start of the catch-up.
    duplicates_before: u64,
    /// Why the upstream rejected authentication. The mirror continues unauthenticated.
    refused_login: Option<String>,
    /// A fetched event that the live subscription seems to have missed, unless it is a duplicate.
    missed_live: Option<EventId>,
    /// An input was handled since the effects were last computed.
    needs_advance: bool,
}

impl Machine {
    /// A mirror between an upstream and a store. `seed` sets the jitter, so that mirrors do not retry in step.
    pub fn new(mut settings: Settings, seed: u32) -> Self {
        settings.filter.limit = None;
        let scope = Scope::new(&settings);
        let strategy = Strategy::of_mirror(&settings);
        let mut peer = Peer::new(&settings, scope.clone(), jitter(seed));
        peer.set_strategy(&strategy);
        peer.removal_filters =
            RemovalScope::live_filters(RemovalScope::all(&settings), Direction::Down);
        if settings.dir.is_down() && !settings.is_one_shot() {
            peer.subscribe_live();
        }
        Self {
            peer,
            into: None,
            catch_up: CatchUp::new(&settings, scope.clone(), jitter(seed)),
            transfers: Transfers::new(&settings, scope.clone()),
            coverage: Coverage::default(),
            state_tracker: StateTracker::default(),
            evidence: Evidence::default(),
            schedule: Schedule::new(Duration::from_secs(settings.audit_s)),
            live_uploads: LiveUploads::default(),
            live_downloads: LiveDownloads::default(),
            live_loss: None,
            progress: Progress::default(),
            last_comparison: ComparisonId(0),
            connection: ConnectionState::Down,
            strategy,
            is_following: false,
            is_local_lost: false,
            local_losses: (0, 0),
            ingest_failures: 0,
            duplicates_before: 0,
            refused_login: None,
            missed_live: None,
            needs_advance: false,
            scope,
            settings,
        }
    }

    /// A mirror between two relays. The second one is [`Side::Into`].
    /// Unless `settings.private` is set, it holds back private kinds, and reads without authenticating.
    pub fn between_relays(settings: Settings, seed: u32) -> Self {
        let mut machine = Self::new(settings_for(&settings, Side::From), seed);
        let of_into = settings_for(&settings, Side::Into);
        let into = DestinationRelay::new(&of_into, &machine.scope, jitter(seed));
        machine.transfers.has_store = false;
        machine.transfers.held_kinds = HeldKinds::between_relays(&settings);
        if settings.auth_key_file.is_some() && !settings.sends_private() {
            machine.strategy.key_use = KeyUse::OnlyToWrite;
        }
        machine.settings.auth_key_file = settings.auth_key_file;
        machine.disable_digests();
        Self { into: Some(Box::new(into)), is_local_lost: true, ..machine }
    }

    /// The settings that the machine runs with.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The current phase, counts and findings. Call [`Self::poll`] first to update them.
    pub fn progress(&self) -> &Progress {
        &self.progress
    }

    /// Whether to read from this side's socket. False while backpressure applies.
    pub fn wants_messages(&self, side: Side) -> bool {
        side == Side::Into || self.transfers.capacity().may_read_socket
    }

    /// Whether the machine uploads deletion or vanish requests that its filters do not match.
    pub(crate) fn uploads_removals(settings: &Settings) -> bool {
        RemovalScope::all(settings).iter().any(|scope| scope.direction.is_up())
    }

    /// Whether to read new local events. With `live_only`, they wait in the log while a queue is full.
    pub fn wants_local_events(&self) -> bool {
        let has_room = self.live_uploads.has_room() && self.catch_up.removals.has_room();
        !self.settings.live_only || (has_room && self.peer.upload.has_room(1))
    }

    /// When to pass [`Input::DeadlineReached`] if no other input arrives first, on the same clock as `now`.
    pub fn deadline(&self) -> Option<Duration> {
        let upstream = [self.peer.deadline(), self.catch_up.deadline(), self.schedule.deadline()];
        let upstream = upstream.into_iter().filter(|_| self.connection == ConnectionState::Up);
        let into = self.into.as_ref().map(|into| into.peer.deadline());
        // Skip past deadlines: their tasks have run, and are waiting for something else.
        upstream.chain(into).flatten().filter(|at| *at > self.peer.now()).min()
    }

    /// Returns the next effect to carry out, or `None` if the machine is waiting for input.
    pub fn poll(&mut self) -> Option<(Side, Effect)> {
        loop {
            while let Some(effect) = self.peer.next_effect() {
                match &mut self.into {
                    Some(into) if effect.is_local() => {
                        into.execute(effect, &self.transfers.inbox);
                        self.needs_advance = true;
                    }
                    _ => return Some((Side::From, effect)),
                }
            }
            if self.connection == ConnectionState::Finished {
                return None;
            }
            if !std::mem::take(&mut self.needs_advance) {
                return Some((Side::Into, self.into.as_mut()?.peer.next_effect()?));
            }
            self.advance();
        }
    }

    /// Handles an input that occurred at `now`.
    pub fn handle(&mut self, now: Duration, side: Side, input: Input) {
        self.peer.client.set_now(now);
        self.needs_advance = true;
        match &mut self.into {
            Some(into) if side == Side::Into => into.handle(now, input),
            _ => self.handle_input(input),
        }
    }

    /// Paces this side's uploads together with the process's other uploads to the same relay.
    pub(crate) fn share_upload_throttle(&mut self, side: Side, relay: &RelayAddress) {
        self.peer_of(side).upload.share_throttle(relay);
    }

    fn peer_of(&mut self, side: Side) -> &mut Peer {
        match &mut self.into {
            Some(into) if side == Side::Into => &mut into.peer,
            _ => &mut self.peer,
        }
    }

    fn context(&mut self) -> (&mut CatchUp, Context<'_>) {
        let (catch_up, _, ctx) = self.split_borrow();
        (catch_up, ctx)
    }

    fn split_borrow(&mut self) -> (&mut CatchUp, &mut StateTracker, Context<'_>) {
        let Self { strategy, peer, transfers, coverage, evidence, last_comparison, .. } = self;
        let into = self.into.as_deref_mut();
        let ctx = Context { strategy, peer, into, transfers, coverage, evidence, last_comparison };
        (&mut self.catch_up, &mut self.state_tracker, ctx)
    }
}

/// Maps the seed to a jitter factor from 0 to 1.
fn jitter(seed: u32) -> f64 {
    f64::from(seed) / f64::from(u32::MAX)
}
