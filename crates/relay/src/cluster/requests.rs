//! Requests between nodes: JSON over HTTP, signed with the shared key.
//!
//! Requests are idempotent, and include their recipient and a timestamp. A response's signature
//! also covers its request, so it cannot be replayed for a different one.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::join_all;
use hyper::StatusCode;
use hyper::header::HeaderValue;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use zeolite_cluster::limits::CLOCK_SKEW_S_MAX;
use zeolite_cluster::{NodeStatus, StreamPosition};
use zeolite_policy::Decision;
use zeolite_proto::{EventId, Timestamp};

use super::Node;
use super::peer::PeerNode;
use crate::data_dir::invitations::ledger::Change;
use crate::data_dir::line_log::LogPosition;
use crate::data_dir::relay_key::SealedKey;
use crate::data_dir::removals::Entry;
use crate::limits::DECISIONS_PER_MESSAGE;
use crate::system::{clock, random_bytes};

pub(crate) const PATH: &str = "/cluster";

/// Domain separators for the signatures of the `Authorization` header and the request body.
const AUTH_HEADER_CONTEXT: &[u8] = b"access";
const REQUEST_CONTEXT: &[u8] = b"request";

/// A request to a peer. Peers may run other versions, so new fields need a default.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum NodeRequest {
    /// Polls the node's status. `is_first` is set on the sender's first poll after starting.
    Status {
        is_first: bool,
    },
    /// Fetches a page of moderation decisions.
    Decisions {
        skip: usize,
    },
    Merge(Vec<Decision>),
    /// Fetches a page of the tombstone log, starting at this position.
    Tombstones(LogPosition),
    /// Fetches a page of the invitation log (codes, joins and leaves), starting at this position.
    Invitations(LogPosition),
    MergeInvitations(Vec<Change>),
    /// Fetches the author, kind and `created_at` of each of these events.
    Headers(Vec<EventId>),
    /// Asks which of these events the node stores without charging the non-member quota.
    Vouch(Vec<EventId>),
    /// Fetches a page of the removal log, starting at this position.
    Removals(LogPosition),
    /// Pushes a removal log entry. The response says whether it was persisted.
    MergeRemoval(Entry),
    /// Fetches a page of the audit log, starting at this position.
    Audit(LogPosition),
    /// Marks an administrator's token as used (NIP-98). The response says whether it was unused.
    Claim {
        signature: String,
        created_at: u64,
    },
}

#[derive(Serialize, Deserialize)]
pub(super) struct StatusResponse {
    pub(super) status: NodeStatus,
    pub(super) digest: String,
    /// The end of the node's tombstone log.
    pub(super) tombstones: LogPosition,
    /// A hash of the node's collector settings. `None` if it has no collector.
    pub(super) collectors: Option<String>,
    /// The end of the node's invitation log.
    pub(super) invitations: LogPosition,
    pub(super) relay_key: Option<SealedKey>,
    /// Whether the node is healthy and holds the relay's signing key.
    pub(super) can_sign: bool,
    pub(super) is_members_only: bool,
    pub(super) private_kinds: BTreeSet<u16>,
    #[serde(default = "super::read_restrictions::all_app_data")]
    pub(super) private_app_data: BTreeSet<u16>,
    /// How far the node has read the NATS stream.
    pub(super) position: Option<StreamPosition>,
    /// The end and the digest of the node's removal log.
    pub(super) removals: (LogPosition, u64),
    /// The end of the node's audit log.
    #[serde(default)]
    pub(super) audit: LogPosition,
}

/// The error for a peer that responds with 503 because it is at its connection limit.
#[derive(Debug, thiserror::Error)]
#[error("it answers {}", StatusCode::SERVICE_UNAVAILABLE)]
pub(super) struct PeerBusy;

#[derive(Serialize, Deserialize)]
struct Envelope {
    from: String,
    to: String,
    at: u64,
    nonce: u64,
    request: NodeRequest,
}

impl Node {
    pub(super) async fn send_request<T: DeserializeOwned>(
        &self,
        peer: &PeerNode,
        request: NodeRequest,
    ) -> anyhow::Result<T> {
        let (from, to) = (self.url.clone(), peer.url.clone());
        let (at, nonce) = (clock::now().0, u64::from_ne_bytes(random_bytes()));
        let envelope = serde_json::to_vec(&Envelope { from, to, at, nonce, request })?;
        let request = self.key.sign(REQUEST_CONTEXT, &envelope);
        let token =
            HeaderValue::try_from(STANDARD.encode(self.key.sign(AUTH_HEADER_CONTEXT, &[])))?;
        let (status, response) = peer.requests.order(token, request.clone().into()).await?;
        ensure!(status != StatusCode::FORBIDDEN, "it has another cluster.key_file");
        ensure!(status != StatusCode::NOT_FOUND, "it has no [cluster]");
        ensure!(status != StatusCode::SERVICE_UNAVAILABLE, PeerBusy);
        ensure!(status == StatusCode::OK, "it answers {status}");
        let response = self.key.verify(&request, &response).context("its answer is not signed")?;
        serde_json::from_slice::<Result<T, String>>(response)?.map_err(anyhow::Error::msg)
    }

    /// Sends a request to all reachable peers, and returns the successful responses.
    pub(super) async fn broadcast<T: DeserializeOwned>(&self, request: NodeRequest) -> Vec<T> {
        let responses =
            join_all(self.reachable().map(|peer| self.send_request(peer, request.clone()))).await;
        responses.into_iter().flatten().collect()
    }

    /// Checks the `Authorization` header, as a cheap filter before reading the signed body.
    pub(crate) fn accepts(&self, token: &HeaderValue) -> bool {
        STANDARD
            .decode(token)
            .is_ok_and(|token| self.key.verify(AUTH_HEADER_CONTEXT, &token).is_some())
    }

    /// Handles a peer's request, or returns `None` if its signature is invalid. May block on disk.
    pub(crate) fn handle_request(
        &self,
        request: &[u8],
        claim: impl FnOnce(String, Timestamp) -> anyhow::Result<bool>,
    ) -> Option<Vec<u8>> {
        let response = self.execute(self.key.verify(REQUEST_CONTEXT, request)?, claim);
        let response = json!(response.map_err(|error| format!("{error:#}")));
        Some(self.key.sign(request, response.to_string().as_bytes()))
    }

    fn execute(
        &self,
        envelope: &[u8],
        claim: impl FnOnce(String, Timestamp) -> anyhow::Result<bool>,
    ) -> anyhow::Result<Value> {
        let Envelope { from, to, at, request, .. } = serde_json::from_slice(envelope)?;
        ensure!(to == self.url, "it is the node {}; check cluster.node there", self.url);
        let is_recent = at.abs_diff(clock::now().0) <= CLOCK_SKEW_S_MAX;
        ensure!(is_recent, "the clocks differ by more than {CLOCK_SKEW_S_MAX} s");
        // Reject unknown nodes, or they would accept client events that no other node pulls.
        let peer = self.peers.iter().find(|peer| peer.url == from);
        let peer = peer.with_context(|| format!("its cluster.nodes lacks {from}"))?;
        Ok(match request {
            NodeRequest::Status { is_first } => {
                if is_first {
                    peer.poll_now.notify_one();
                }
                let digest = self.digest();
                // Read the status first: if it says complete, the log positions read afterwards
                // include every tombstone that this node pulled.
                let status = self.state.borrow().status();
                let position = Some(self.state.borrow().position().clone());
                json!(StatusResponse {
                    status,
                    digest,
                    tombstones: self.tombstones.file.end(),
                    collectors: self.sharding.collectors.clone(),
                    invitations: self.app.policy.invitations().log().end(),
                    relay_key: self.relay_key.sealed(),
                    can_sign: self.may_sign() && self.relay_key.get().is_some(),
                    is_members_only: self.restrictions.members_only,
                    private_kinds: self.restrictions.private_kinds.clone(),
                    private_app_data: self.restrictions.app_data.clone(),
                    position,
                    removals: (self.removals.file.end(), self.removals.digest()),
                    audit: self.audit.end(),
                })
            }
            NodeRequest::Tombstones(from) => json!(self.tombstones.file.page(from)?),
            NodeRequest::Invitations(from) => {
                json!(self.app.policy.invitations().log().page(from)?)
            }
            NodeRequest::MergeInvitations(changes) => json!(self.merge_invitations(&changes)?),
            NodeRequest::Removals(from) => json!(self.removals.file.page(from)?),
            NodeRequest::Audit(from) => json!(self.audit.page(from)?),
            NodeRequest::MergeRemoval(entry) => json!(self.merge_removals(vec![entry])?),
            NodeRequest::Decisions { skip } => {
                let policy = self.app.policy.current();
                let page =
                    policy.moderation.decisions.iter().skip(skip).take(DECISIONS_PER_MESSAGE);
                json!(page.collect::<Vec<_>>())
            }
            NodeRequest::Vouch(ids) => json!(self.member_events_among(ids)?),
            NodeRequest::Headers(ids) => json!(self.headers(&ids)?),
            NodeRequest::Merge(decisions) => json!(self.decisions.merge(&decisions)?),
            NodeRequest::Claim { signature, created_at } => {
                json!(claim(signature, Timestamp(created_at))?)
            }
        })
    }

    pub(super) fn digest(&self) -> String {
        let moderation = Arc::clone(&self.app.policy.current().moderation);
        let mut cached = self.digest.lock();
        if !Arc::ptr_eq(&cached.0, &moderation) {
            let json = serde_json::to_vec(&moderation.decisions).expect("decisions become JSON");
            *cached = (moderation, faster_hex::hex_string(&Sha256::digest(json)));
        }
        cached.1.clone()
    }

    /// Pushes moderation decisions to the NATS key-value bucket and all reachable nodes, and blocks
    /// until done. Unreachable nodes pull them later.
    pub(crate) fn replicate_decisions(&self, decisions: &[Decision]) {
        for page in decisions.chunks(DECISIONS_PER_MESSAGE) {
            let put = async {
                let json = json!(page).to_string();
                if let Some(stream) = &self.stream
                    && let Err(error) = stream.put_decisions(json.as_bytes()).await
                {
                    tracing::warn!(%error, "cannot write a moderation change to NATS");
                }
            };
            let send = self.broadcast::<()>(NodeRequest::Merge(page.to_vec()));
            self.block_on(async { tokio::join!(put, send) });
        }
    }

    /// Pushes invitation changes to all reachable nodes, and blocks until done. Unreachable nodes
    /// pull them later. They are kept out of NATS because they contain invite codes.
    pub(crate) fn replicate_invitations(&self, changes: &[Change]) {
        for page in changes.chunks(DECISIONS_PER_MESSAGE) {
            self.block_on(self.broadcast::<()>(NodeRequest::MergeInvitations(page.to_vec())));
        }
    }

    /// Blocks until a majority of nodes, including this one, have marked a NIP-98 token as used.
    /// Quorums overlap, so a token cannot be replayed. Returns false if it was already used.
    pub(crate) fn mark_token_used(
        &self,
        signature: String,
        created_at: Timestamp,
    ) -> Result<bool, String> {
        let request = NodeRequest::Claim { signature, created_at: created_at.0 };
        let responses: Vec<bool> = self.block_on(self.broadcast(request)).unwrap_or_default();
        let (answered, nodes) = (responses.len() + 1, self.peers.len() + 1);
        if answered <= nodes / 2 {
            return Err(format!(
                "only {answered} of {nodes} nodes answer, too few to rule out a replay; run \
                 `zeolite-relay admin` without --url on a node"
            ));
        }
        Ok(!responses.contains(&false))
    }

    pub(super) fn block_on<T>(&self, task: impl Future<Output = T>) -> Option<T> {
        self.runtime.block_on(self.stopping.run_until_cancelled(task))
    }
}
