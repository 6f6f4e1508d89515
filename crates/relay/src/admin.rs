//! The management API (NIP-86). All moderation changes are made and enforced here.
//!
//! ```text
//! HTTP, signed (NIP-98) --+
//! control socket ---------+--> Admin --+--> Enforcer: save moderation.json, then
//!                                |     |      remove banned events (removal.rs)
//!                                v     |      and close blocked connections
//!                        other nodes --+
//! ```
//!
//! `lockout_guards` rejects unsafe requests, `change_summary` describes a request's effect, and
//! `audit` records it.
//!
//! A moderation decision is persisted before it is enforced, and applied locally before it is sent
//! to other nodes. Every start, reload and upgrade enforces all decisions again, because the
//! previous relay may not have finished, or the operator may have edited the file.
//!
//! Invitations (NIP-43) also change membership: `invite_codes` has the admin methods, `membership`
//! handles client requests, and `announcer` publishes the member list.

mod access_summary;
mod action;
mod announcer;
mod audit;
mod auth;
mod batch;
mod change_summary;
mod dry_run;
mod enforcer;
mod events_by_ip;
mod invite_codes;
mod invite_links;
mod invite_preview;
mod lockout_guards;
mod membership;
mod non_member_quota;
mod recent_events;
mod reports;
mod upstreams;
mod usage;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use hyper::StatusCode;
use serde::Serialize;
use serde_json::{Value, json};
use zeolite_policy::{FollowUp, Moderation, check_param_count, check_params, manage, methods};
use zeolite_proto::{EventId, PubKey, Seq};
use zeolite_store::{ArchivePart, Store};

pub use self::access_summary::{AccessSummary, Audience};
use self::action::Action;
pub(crate) use self::announcer::{Announcer, is_relay_only_kind};
use self::auth::AdminAuth;
use self::change_summary::{Summary, summarise, with_closed_codes};
pub(crate) use self::enforcer::Enforcer;
use self::lockout_guards::LockoutGuards;
pub(crate) use self::membership::OkResult;
use self::membership::{InviteRules, removed_key};
use crate::cluster::Node;
use crate::config::Config;
use crate::data_dir::audit::{AuditEntry, AuditLog};
use crate::limits::ADMIN_LOGGED_BYTES_MAX;
use crate::mirrors::MirrorStatus;
use crate::server::{AppState, Core};
use crate::system::clock;
use crate::upkeep::removal::stored_at;

/// The media type of requests (NIP-86).
pub(crate) const MEDIA_TYPE: &str = "application/nostr+json+rpc";

/// How many requests of a `lists` field are answered. Each of them may scan the store.
const ATTACHED_LISTS_MAX: usize = 8;

/// Where a request over HTTP comes from.
#[derive(Clone, Copy)]
pub(crate) struct HttpOrigin {
    /// The IP address of the TCP peer.
    pub(crate) peer: IpAddr,
    /// The client IP, which differs from `peer` behind a trusted proxy.
    pub(crate) client: IpAddr,
}

#[derive(Clone, Copy)]
enum Caller {
    /// The operator, over the control socket.
    ControlSocket,
    Http {
        key: PubKey,
        origin: HttpOrigin,
    },
}

impl Caller {
    fn key(self) -> Option<PubKey> {
        match self {
            Self::ControlSocket => None,
            Self::Http { key, .. } => Some(key),
        }
    }
}

/// The response to a successful request.
#[derive(Serialize)]
struct Reply {
    result: Value,
    /// What changed, or why nothing did. This field is our extension to NIP-86.
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<String>,
    /// For the audit log.
    #[serde(skip)]
    removed_events: Option<u64>,
}

impl Reply {
    fn with_message(result: Value, message: Option<String>) -> Self {
        Self { result, message, removed_events: None }
    }

    fn without_message(result: Value) -> Self {
        Self::with_message(result, None)
    }

    fn done(message: String) -> Self {
        Self::with_message(true.into(), Some(message))
    }

    fn having_removed(self, events: usize) -> Self {
        Self { removed_events: Some(events as u64), ..self }
    }
}

/// Handles admin requests. Its methods may block on disk writes, short scans or other nodes.
pub(crate) struct Admin {
    app: Arc<AppState>,
    store: Store,
    /// The data directory.
    dir: PathBuf,
    auth: AdminAuth,
    audit: Arc<AuditLog>,
    mirrors: Vec<MirrorStatus>,
    readers: Audience,
    invites: InviteRules,
    protected: LockoutGuards,
    announcer: Arc<Announcer>,
    pub(crate) enforcer: Enforcer,
    pub(crate) node: Option<Arc<Node>>,
}

impl Admin {
    pub(crate) fn new(
        config: &Config,
        own_urls: Vec<String>,
        core: &Core,
        mirrors: Vec<MirrorStatus>,
        enforcer: Enforcer,
        announcer: Arc<Announcer>,
        node: Option<Arc<Node>>,
    ) -> Self {
        Self {
            app: Arc::clone(core.app()),
            store: core.store().clone(),
            dir: config.db.clone(),
            invites: InviteRules::new(config, own_urls.first().cloned().unwrap_or_default()),
            readers: Audience::of_readers(config),
            protected: LockoutGuards::new(config),
            announcer,
            auth: AdminAuth::open(config.admin.pubkeys.clone(), own_urls, &config.db),
            audit: match &node {
                Some(node) => Arc::clone(&node.audit),
                None => Arc::new(AuditLog::new(&config.db, None)),
            },
            mirrors,
            enforcer,
            node,
        }
    }

    /// The relay's own pubkey (`self` in NIP-11). `None` until the key is first needed.
    pub(crate) fn own_pubkey(&self) -> Option<PubKey> {
        self.announcer.key.get().map(|key| key.pubkey())
    }

    /// Authenticates and executes an HTTP request. Returns the response status and body.
    pub(crate) fn handle_http(
        &self,
        token: Option<&str>,
        body: &[u8],
        origin: HttpOrigin,
    ) -> (StatusCode, String) {
        let key = match self.auth.check(token, body, clock::now(), self.node.as_deref()) {
            Ok(key) => key,
            Err((status, why)) => return (status, json!({ "error": why }).to_string()),
        };
        let caller = Caller::Http { key, origin };
        let mut response = to_response(self.execute(caller, body));
        // The admin UI redraws its view from these lists, which saves it a second signature.
        let request: Value = serde_json::from_slice(body).unwrap_or_default();
        if let Some(lists) = request["lists"].as_array() {
            let lists = lists.iter().take(ATTACHED_LISTS_MAX);
            response["lists"] =
                lists.map(|list| to_response(self.read_list(caller, list))).collect();
        }
        (StatusCode::OK, response.to_string())
    }

    /// Executes one of the requests in another request's `lists` field, which may only read.
    fn read_list(&self, caller: Caller, request: &Value) -> Result<Reply, String> {
        if !request["method"].as_str().is_some_and(|method| method.starts_with("list")) {
            return Err("\"lists\" takes only methods whose name begins with list".to_owned());
        }
        self.execute(caller, request.to_string().as_bytes())
    }

    /// Executes a request from the control socket, which needs no signature. With `"explain": true`
    /// it returns the full HTTP response object; otherwise only the result.
    pub(crate) fn handle_local(&self, body: &str) -> anyhow::Result<Value> {
        let reply =
            self.execute(Caller::ControlSocket, body.as_bytes()).map_err(anyhow::Error::msg)?;
        let request: Value = serde_json::from_str(body).unwrap_or_default();
        Ok(if request["explain"] == true { json!(reply) } else { reply.result })
    }

    /// Handles a cluster request. Returns `None` if it is not signed by another node.
    pub(crate) fn handle_node_request(&self, request: &[u8]) -> Option<Vec<u8>> {
        self.node.as_ref()?.handle_request(request, |signature, at| {
            self.auth.mark_used_for_peer(signature, at, clock::now())
        })
    }

    /// Removes stored and archived events for the `delete` command. Blocks until that is committed.
    pub(crate) fn delete(
        &self,
        seqs: Vec<Seq>,
        archived: &[EventId],
        filters: Option<&str>,
    ) -> anyhow::Result<()> {
        let archived: Vec<_> = archived.iter().copied().map(ArchivePart::Event).collect();
        if !seqs.is_empty()
            && let Some(node) = &self.node
        {
            node.remove_events(&self.ids_of(&seqs)?)?;
        }
        tracing::info!(
            events = seqs.len(),
            archived = archived.len(),
            filters,
            "the delete command removes events"
        );
        self.enforcer.remover.remove_now(seqs, archived)
    }

    /// Records what the `delete` command has removed so far.
    pub(crate) fn audit_deletion(&self, entry: AuditEntry) -> std::io::Result<()> {
        self.audit.record(vec![entry])
    }

    fn ids_of(&self, seqs: &[Seq]) -> anyhow::Result<Vec<EventId>> {
        let snapshot = self.store.snapshot()?;
        let mut ids = Vec::with_capacity(seqs.len());
        for seq in seqs {
            ids.extend(snapshot.get(*seq)?.map(|event| event.id()));
        }
        Ok(ids)
    }

    /// Before a ban is lifted, adds its events to the cluster's removal log. Otherwise a node that
    /// missed the ban, or is restored from a backup, would replicate them back. The id of the event at
    /// an address is added when the ban is made, because it is unknown afterwards.
    fn keep_banned_events_removed(
        &self,
        action: Action<'_>,
        moderation: &Moderation,
    ) -> anyhow::Result<()> {
        let Some(node) = &self.node else { return Ok(()) };
        match action {
            Action::UnbanKey(key) | Action::AllowKey(key)
                if moderation.banned_pubkeys.contains_key(&key) =>
            {
                node.remove_author(key)
            }
            Action::UnbanEvent(id) | Action::AllowEvent(id)
                if moderation.banned_events.contains_key(&id) =>
            {
                node.remove_events(&[id])
            }
            Action::BanAddress(address) => {
                let stored = stored_at(&self.store, &address.get())?;
                node.remove_events(&Vec::from_iter(stored.into_iter().map(|(_, id)| id)))
            }
            _ => Ok(()),
        }
    }

    /// Executes a request, and logs it unless it was rejected.
    fn execute(&self, caller: Caller, body: &[u8]) -> Result<Reply, String> {
        // Parse errors are ignored here because `manage` reports them.
        let request: Value = serde_json::from_slice(body).unwrap_or_default();
        let method = request["method"].as_str().unwrap_or_default();
        let params = request["params"].as_array().map_or(&[][..], Vec::as_slice);
        if !request["params"].is_null() && !request["params"].is_array() {
            return Err(r#"expected {"method": .., "params": [..]}"#.to_owned());
        }
        reject_extra_params(method, params)?;
        let mut reply = match method {
            // A batch logs each of its entries.
            "batch" => return self.batch(caller, params).map(Reply::without_message),
            "dryrun" => Ok(Reply::without_message(self.dry_run(caller, params)?)),
            "listupstreams" => Ok(Reply::without_message(upstreams::list(&self.mirrors))),
            "listreportedpubkeys" => {
                let moderation = Arc::clone(&self.app.policy.current().moderation);
                let reported_pubkeys = reports::reported_pubkeys(&self.store, &moderation);
                Ok(reported_pubkeys.map_err(|error| error.to_string())?)
            }
            "listauditlog" => Ok(self.list_audit_log(params)?),
            "dismissreports" => Ok(self.dismiss_reports(params)?),
            "listrecentevents" => {
                Ok(self.list_recent_events(caller, params).map_err(error_chain)?)
            }
            // No `?`: a failed call may have removed some events, so it must still be logged.
            "deleteeventsfrom" => self.delete_events_from(params).map_err(error_chain),
            "freenonmemberquota" => self.free_non_member_quota(params).map_err(error_chain),
            "supportedmethods" => Ok(Reply::without_message(self.supported_methods())),
            _ if invite_codes::METHODS.contains(&method) => {
                Ok(self.manage_claims(caller.key(), method, params)?)
            }
            _ => match Action::of(method, params) {
                Some(action) => self.moderate(action, caller, body)?.map(Reply::done),
                None => Ok(self.list(body)?),
            },
        };
        if let Ok(reply) = &mut reply {
            self.audit_other(caller, method, params, reply);
        }
        let previewed_method =
            if method == "dryrun" { request["params"][0].as_str() } else { None };
        if invite_codes::METHODS.contains(&previewed_method.unwrap_or(method)) {
            // Don't log the parameters, which contain an invite code.
            log_request(caller, json!({ "method": method }).to_string().as_bytes());
        } else {
            log_request(caller, body);
        }
        reply
    }

    fn supported_methods(&self) -> Value {
        let mut names: Vec<_> = methods().map(|method| method.name).collect();
        names.retain(|name| *name != "supportedmethods");
        names.extend([
            "listupstreams",
            "listreportedpubkeys",
            "dismissreports",
            "listrecentevents",
            "listauditlog",
            "deleteeventsfrom",
            "freenonmemberquota",
        ]);
        if self.has_invitations() {
            names.extend(invite_codes::METHODS);
        }
        json!(names)
    }

    /// Executes a method that changes moderation state. The outer error means it was rejected.
    fn moderate(&self, action: Action<'_>, caller: Caller, body: &[u8]) -> Result<Summary, String> {
        self.check_lockout(action, caller)?;
        Ok(self.moderate_all(caller, &[action], &[body])?.remove(0))
    }

    /// Executes requests that have passed the lockout guards, and saves them as one change.
    /// `actions` holds the parsed form of each request, and the result has a summary for each.
    fn moderate_all(
        &self,
        caller: Caller,
        actions: &[Action<'_>],
        requests: &[&[u8]],
    ) -> Result<Vec<Summary>, String> {
        let before = Arc::clone(&self.app.policy.current().moderation);
        let states = actions.iter().map(|action| self.capture_state(*action));
        let states = states.collect::<Result<Vec<_>, _>>()?;
        let audit_entries = self.prepare_audit(caller, requests, &before);
        let closed_codes = self
            .end_invitations_for(actions)
            .map_err(|error| format!("cannot save the change: {error}"))?;
        for action in actions {
            self.keep_banned_events_removed(*action, &before)
                .map_err(|error| format!("the ban was not changed: {error:#}"))?;
        }
        self.apply_and_replicate_all(requests)?;
        let after = Arc::clone(&self.app.policy.current());
        let summaries = actions.iter().zip(&states).map(|(action, state)| {
            let summary = summarise(*action, state, &after);
            match removed_key(action).and_then(|key| closed_codes.get(&key)) {
                Some(codes) => with_closed_codes(summary, *codes),
                None => summary,
            }
        });
        let mut summaries: Vec<_> = summaries.collect();
        self.audit_changes(audit_entries, &mut summaries);
        if before.roles() != after.moderation.roles()
            && let Err(error) = self.announcer.publish_lists()
        {
            let why = format!("the change was applied, but publishing the roles failed: {error:#}");
            return Ok(vec![Err(why); actions.len()]);
        }
        Ok(summaries)
    }

    /// Applies a request here and on the other nodes.
    fn apply_and_replicate(&self, request: &[u8]) -> Result<FollowUp, String> {
        Ok(self.apply_and_replicate_all(&[request])?.remove(0))
    }

    /// Applies requests as one change, up to the first that fails. Returns a follow-up for each.
    fn apply_and_replicate_all(&self, requests: &[&[u8]]) -> Result<Vec<FollowUp>, String> {
        let mut decisions = Vec::new();
        let mut refusal = None;
        let changed = self.enforcer.change(|moderation| {
            let mut follow_ups = Vec::new();
            for request in requests {
                match manage(moderation, request) {
                    Ok(follow_up) => follow_ups.push(follow_up),
                    Err(why) => {
                        refusal = Some(why);
                        break;
                    }
                }
                // Keep the decision log up to date after leaving a cluster, in case we rejoin.
                if self.node.is_some() || !moderation.decisions.is_empty() {
                    decisions.extend(moderation.record(request, clock::now_ms()));
                }
            }
            follow_ups
        });
        let follow_ups = changed.map_err(|error| format!("cannot save the change: {error}"))?;
        if let Some(node) = &self.node {
            node.replicate_decisions(&decisions);
        }
        refusal.map_or(Ok(follow_ups), Err)
    }

    /// Executes a read-only moderation method, or returns the error for a malformed request.
    fn list(&self, body: &[u8]) -> Result<Reply, String> {
        let moderation = Arc::clone(&self.app.policy.current().moderation);
        let result = match self.apply_and_replicate(body)? {
            FollowUp::Answer(list) => list,
            FollowUp::ListReports => {
                return reports::unmoderated_events(&self.store, &moderation)
                    .map_err(|error| error.to_string());
            }
            FollowUp::ListTopAuthors => {
                usage::top_authors(&self.store, &moderation).map_err(|error| error.to_string())?
            }
            FollowUp::ListTopClients => usage::top_clients(&self.app.registry),
            FollowUp::ListMembers(only) => self.app.policy.current().list_members(only),
            FollowUp::Done
            | FollowUp::ChangeDocument
            | FollowUp::RemoveEvent(_)
            | FollowUp::RemoveAuthor(_)
            | FollowUp::RemoveAddress(_)
            | FollowUp::Disconnect(_) => true.into(),
        };
        Ok(Reply::without_message(result))
    }
}

fn to_response(outcome: Result<Reply, String>) -> Value {
    match outcome {
        Ok(reply) => json!(reply),
        Err(error) => json!({ "error": error }),
    }
}

fn log_request(caller: Caller, body: &[u8]) {
    let admin = caller.key().map_or_else(|| "local".to_owned(), |key| key.to_string());
    let request = String::from_utf8_lossy(&body[..body.len().min(ADMIN_LOGGED_BYTES_MAX)]);
    tracing::info!(%admin, %request, "administration");
}

fn error_chain(error: anyhow::Error) -> String {
    format!("{error:#}")
}

/// Rejects a request that has more parameters than its method uses.
fn reject_extra_params(method: &str, params: &[Value]) -> Result<(), String> {
    let params_max = match method {
        "listupstreams" | "listreportedpubkeys" | "listclaims" => 0,
        "deleteclaim" | "revokeclaim" | "listinvitations" | "freenonmemberquota" => 1,
        "listrecentevents" | "dismissreports" => 1,
        "listauditlog" => 2,
        "createclaim" | "deleteeventsfrom" | "batch" => 3,
        _ => return check_params(method, params),
    };
    check_param_count(method, params, params_max)
}
