//! Persists and enforces moderation decisions, whether they were made here or on another node.

use std::io;
use std::sync::Arc;

use anyhow::Context;
use serde_json::json;
use zeolite_policy::{Decision, FollowUp, Moderation, Network, manage};

use crate::cluster::DecisionSink;
use crate::conn::Conn;
use crate::data_dir::relay_key::RelayKey;
use crate::server::{AppState, Core};
use crate::system::clock;
use crate::upkeep::removal::{Ban, Remover};

/// The close code for a violation of a policy (RFC 6455).
const POLICY_VIOLATION: u16 = 1008;

#[derive(Clone)]
pub(crate) struct Enforcer {
    app: Arc<AppState>,
    key: Arc<RelayKey>,
    pub(super) remover: Remover,
}

impl Enforcer {
    /// Restarts the removal of all banned events, in case a crash interrupted it.
    pub(crate) fn start(core: &Core, key: Arc<RelayKey>) -> anyhow::Result<Self> {
        let enforcer = Self { app: Arc::clone(core.app()), key, remover: core.remover().clone() };
        let lifted = core.app().policy.change(|moderation| enforcer.lift_own_ban(moderation));
        lifted.context("the relay's own key is banned, and the ban cannot be lifted")?;
        let moderation = Arc::clone(&core.app().policy.current().moderation);
        let events = moderation.banned_events.keys().copied().map(FollowUp::RemoveEvent);
        let authors = moderation.banned_pubkeys.keys().copied().map(FollowUp::RemoveAuthor);
        let addresses = moderation.banned_event_addresses.keys().cloned();
        let addresses = addresses.map(FollowUp::RemoveAddress);
        enforcer.enforce(&events.chain(authors).chain(addresses).collect::<Vec<_>>());
        core.app().policy.close_codes_of_removed_members();
        Ok(enforcer)
    }

    /// Lifts any ban on the relay's own key, which can come from the file or from a node running
    /// another release. The announcer then republishes the events that the ban removed.
    fn lift_own_ban(&self, moderation: &mut Moderation) {
        let Some(own) = self.key.get().map(|key| key.pubkey()) else { return };
        if !moderation.banned_pubkeys.contains_key(&own) {
            return;
        }
        let request = json!({ "method": "unbanpubkey", "params": [own] }).to_string();
        manage(moderation, request.as_bytes()).expect("the request is well-formed");
        // Record the unban as a newer decision, or other nodes would replicate the ban back.
        if !moderation.decisions.is_empty() {
            moderation.record(request.as_bytes(), clock::now_ms());
        }
        tracing::warn!("the relay's own key was banned; the ban is lifted");
    }

    /// Persists a moderation change, then enforces and returns its follow-up actions. Nothing
    /// changes if the file cannot be written.
    pub(super) fn change(
        &self,
        change: impl FnOnce(&mut Moderation) -> Vec<FollowUp>,
    ) -> io::Result<Vec<FollowUp>> {
        let follow_ups = self.app.policy.change(change)?;
        // Wait for events that are being admitted, so that the removal finds them too.
        self.app.ingest.await_admission();
        self.enforce(&follow_ups);
        Ok(follow_ups)
    }

    /// Closes the connection if its IP is blocked. Call it after registering each connection, since
    /// `blockip` misses those that are mid-handshake or suspended for a reload or upgrade.
    pub(crate) fn close_if_blocked(&self, conn: &Conn) {
        if self.app.policy.current().moderation.is_address_blocked(conn.client.address) {
            conn.send_buffer.close(POLICY_VIOLATION, "blocked");
        }
    }

    /// Removes banned events and closes blocked connections. Each follow-up is rechecked against
    /// the current moderation state, because a later decision may have lifted the ban or block.
    fn enforce(&self, follow_ups: &[FollowUp]) {
        let mut networks = Vec::new();
        for follow_up in follow_ups {
            match follow_up {
                FollowUp::RemoveEvent(id) => self.remover.remove_banned(Ban::Event(*id)),
                FollowUp::RemoveAuthor(key) => self.remover.remove_banned(Ban::Author(*key)),
                FollowUp::RemoveAddress(address) => {
                    self.remover.remove_banned(Ban::Address(address.clone()))
                }
                FollowUp::Disconnect(network) => networks.push(*network),
                // Nothing to do: the NIP-11 document and web UI are rendered per request.
                FollowUp::ChangeDocument => {}
                FollowUp::Done
                | FollowUp::Answer(_)
                | FollowUp::ListReports
                | FollowUp::ListTopAuthors
                | FollowUp::ListTopClients
                | FollowUp::ListMembers(_) => {}
            }
        }
        if !networks.is_empty() {
            for conn in connections_in(&self.app, &networks) {
                self.close_if_blocked(&conn);
            }
        }
    }
}

impl DecisionSink for Enforcer {
    fn merge(&self, decisions: &[Decision]) -> io::Result<()> {
        let follow_ups = self.change(|moderation| {
            let follow_ups = moderation.merge(decisions);
            self.lift_own_ban(moderation);
            follow_ups
        })?;
        if !follow_ups.is_empty() {
            tracing::info!("applied moderation changes from other nodes");
            self.app.policy.close_codes_of_removed_members();
        }
        Ok(())
    }
}

/// Returns the connections whose client IP is in one of `networks`.
pub(super) fn connections_in(app: &AppState, networks: &[Network]) -> Vec<Arc<Conn>> {
    let mut conns = app.registry.select(|_| true);
    conns.retain(|conn| networks.iter().any(|network| network.contains(conn.client.address)));
    conns
}
