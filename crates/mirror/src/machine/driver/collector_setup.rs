//! Configures a machine to run in a pool, or as a collector's sync session with one upstream.

use std::sync::Arc;

use zeolite_client::RelayRole;

use crate::machine::Machine;
use crate::machine::peer::claims::{Claimant, Claims};
use crate::machine::plan::removals::RemovalScope;
use crate::machine::plan::scope::{Scope, Selection};
use crate::machine::plan::strategy::{KeyUse, SyncSubject};
use crate::machine::results::evidence::Observation;
use crate::machine::sync_state::record::Record;
use crate::machine::sync_state::rejections::Rejected;
use crate::machine::transfers::Ledger;
use crate::machine::transfers::restore_delivery::SharedDelivery;
use crate::settings::{Direction, Settings};

/// Setup methods, to be called before the first input.
impl Machine {
    /// Creates a machine that behaves like a collector's sync session, for simulation tests. If any
    /// filters have `authors`, those are treated as the collector's people.
    pub fn visiting(settings: Settings, seed: u32) -> Self {
        let stored = settings.all_filters().to_vec();
        let mut machine = Self::new(settings, seed);
        if stored.iter().any(|filter| filter.authors.is_some()) {
            machine.use_collector_strategy(SyncSubject::People, true, false);
            machine.set_filters(&Selection {
                live: stored.clone(),
                stored,
                ..Selection::default()
            });
        } else {
            machine.use_collector_strategy(SyncSubject::Filters, true, false);
        }
        machine
    }

    pub(crate) fn restrict_key(&mut self, key_use: KeyUse) {
        self.strategy.key_use = key_use;
    }

    /// Joins a claim table, to avoid fetching events that another machine is fetching.
    pub(crate) fn join_claim_table(&mut self, claims: Arc<Claims>) {
        let claimant = Arc::new(Claimant::new(claims));
        self.peer.download.claimant = Some(Arc::clone(&claimant));
        self.transfers.claimant = Some(claimant);
    }

    pub(crate) fn set_delivery(&mut self, delivery: Option<SharedDelivery>) {
        if delivery.is_some() {
            self.disable_digests();
        }
        self.transfers.delivery = delivery;
    }

    /// Loads only the saved rejections, because a restore rechecks all other events every time.
    pub(in crate::machine) fn resume_restore(
        &mut self,
        mut record: Record,
        delivery: &SharedDelivery,
    ) {
        record.state.audited_at = None;
        self.state_tracker.state = record.state;
        for (reason, saved) in &record.reasons {
            for id in delivery.lock().load(reason, saved) {
                self.transfers.record_refused(Rejected::of_id(id), reason, self.peer.wall());
                self.evidence.add(Observation::RefusedThere(reason.clone()));
            }
        }
    }

    /// Switches to the strategy and limits of a collector's sync session.
    pub(crate) fn use_collector_strategy(
        &mut self,
        subject: SyncSubject,
        is_discovered: bool,
        is_essential: bool,
    ) {
        self.peer
            .reconnect_policy
            .set_role(RelayRole::Collected { is_listed: is_discovered, is_essential });
        self.strategy = self.strategy.for_collector(subject, is_discovered);
        self.peer.set_strategy(&self.strategy);
        if is_discovered {
            self.transfers.ledger = Ledger::small();
        }
    }
}

impl Machine {
    /// Replaces the filters. Only newly added chunks are synced.
    pub(crate) fn set_filters(&mut self, selection: &Selection) {
        self.mark_live_period_synced(true);
        self.state_tracker.set_live_since(None, &self.transfers);
        let scope = Scope::of_selection(selection);
        // Cancel, or a removed chunk would count as synced although its events were discarded.
        if self.catch_up.is_running() && !scope.includes(&self.scope) {
            let (catch_up, mut ctx) = self.context();
            catch_up.cancel(&mut ctx);
        }
        // The store may accept events by newly added people that it rejected as non-members.
        if !self.scope.includes(&scope) {
            self.retry_blocked();
        }
        self.peer.scope = scope.clone();
        let scopes = |filters| {
            if selection.is_private { Vec::new() } else { RemovalScope::of_mentions(filters) }
        };
        self.peer.removal_filters =
            RemovalScope::live_filters(scopes(&selection.live), Direction::Down);
        self.catch_up.removals.set_scopes(scopes(&selection.stored), &mut self.peer);
        if !self.settings.is_one_shot() {
            self.peer.subscribe_live();
            self.schedule.on_filter_change();
        }
        self.transfers.scope = scope.clone();
        self.catch_up.set_scope(scope.clone());
        self.scope = scope;
        self.needs_advance = true;
    }

    /// Whether the upstream has responded to any message.
    pub(crate) fn has_answered(&self) -> bool {
        self.peer.has_answered
    }

    /// Whether the upstream rejects all live subscriptions.
    pub(crate) fn is_live_refused(&self) -> bool {
        self.peer.tail.is_refused()
    }
}
