//! Administration (NIP-86): the one place that changes the bans, and acts on them.
//!
//! ```text
//! HTTP, signed (NIP-98) --+
//! control socket ---------+--> Admin --+--> Enforcer: save moderation.json, then
//! `delete` in a cluster --+      |     |      remove banned events (removal.rs)
//!                                v     |      and close blocked connections
//!                        other nodes --+
//! ```
//!
//! A decision is on disk before anything follows from it, and in force here before other nodes hear of
//! it. Each start, reload and upgrade acts on all decisions again, since the relay before may not
//! have finished, and the operator may have edited the file.
//!
//! Invitations (NIP-43) change the members too: `claims` has the methods for codes, `membership` the
//! requests of clients, and `announcer` signs the lists.

mod announcer;
mod auth;
mod claims;
mod dry_run;
mod enforcer;
mod membership;
mod reports;
mod upstreams;
mod usage;

use std::sync::Arc;

use anyhow::ensure;
use hyper::StatusCode;
use serde_json::{Value, json};
use zeolite_policy::{FollowUp, manage, methods};
use zeolite_proto::{PubKey, Seq};
use zeolite_settings::read;
use zeolite_store::{ArchivePart, Store};

pub(crate) use self::announcer::{Announcer, is_signed_by_relay};
use self::auth::AdminAuth;
pub(crate) use self::enforcer::Enforcer;
use self::membership::InviteRules;
pub(crate) use self::membership::OkText;
use crate::cluster::Node;
use crate::config::Config;
use crate::limits::{ADMIN_LOGGED_BYTES_MAX, BANNED_EVENTS_MAX};
use crate::mirrors::MirrorStatus;
use crate::server::{AppState, Core};
use crate::system::clock;

/// The media type of requests (NIP-86).
pub(crate) const MEDIA_TYPE: &str = "application/nostr+json+rpc";

/// Takes admin requests. Its methods block, for a write to disk, a short scan or other nodes.
pub(crate) struct Admin {
    app: Arc<AppState>,
    store: Store,
    auth: AdminAuth,
    mirrors: Vec<MirrorStatus>,
    invites: InviteRules,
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
            invites: InviteRules::new(config, own_urls.first().cloned().unwrap_or_default()),
            announcer,
            auth: AdminAuth::open(config.admin.pubkeys.clone(), own_urls, &config.db),
            mirrors,
            enforcer,
            node,
        }
    }

    /// `self` in NIP-11. The relay has no key before it needs one.
    pub(crate) fn own_pubkey(&self) -> Option<PubKey> {
        self.announcer.key.get().map(|key| key.pubkey())
    }

    /// Answers a request that came over HTTP.
    pub(crate) fn answer(&self, token: Option<&str>, body: &[u8]) -> (StatusCode, String) {
        let admin = match self.auth.check(token, body, clock::now(), self.node.as_deref()) {
            Ok(admin) => admin,
            Err((status, why)) => return (status, json!({ "error": why }).to_string()),
        };
        let answer = match self.carry_out(Some(admin), body) {
            Ok(result) => json!({ "result": result }),
            Err(error) => json!({ "error": error }),
        };
        (StatusCode::OK, answer.to_string())
    }

    /// Answers a request that came over the control socket, which needs no signature.
    pub(crate) fn answer_local(&self, body: &str) -> anyhow::Result<Value> {
        self.carry_out(None, body.as_bytes()).map_err(anyhow::Error::msg)
    }

    /// `None` if the request is not from another node.
    pub(crate) fn answer_node(&self, request: &[u8]) -> Option<Vec<u8>> {
        self.node
            .as_ref()?
            .answer(request, |signature, at| self.auth.take_for_node(signature, at, clock::now()))
    }

    /// Removes stored and archived events for the command `delete`, and returns when they are gone
    /// from the disk.
    pub(crate) fn delete(&self, seqs: Vec<u64>, archived: &[String]) -> anyhow::Result<()> {
        let seqs: Vec<_> = seqs.into_iter().map(Seq).collect();
        let archived = archived.iter().map(|id| id.parse().map(ArchivePart::Event));
        let archived = archived.collect::<Result<_, _>>()?;
        if !seqs.is_empty() {
            if self.node.is_some() {
                self.ban_deleted(&seqs)?;
            }
            tracing::info!(events = seqs.len(), "the delete command removes events");
        }
        self.enforcer.remover.remove_now(seqs, archived)
    }

    /// Without a ban, other nodes would bring these events back.
    fn ban_deleted(&self, seqs: &[Seq]) -> anyhow::Result<()> {
        ensure!(
            self.app.policy.current().moderation.banned_events.len() < BANNED_EVENTS_MAX,
            "in a cluster, delete bans each event, and {BANNED_EVENTS_MAX} are banned; remove the \
             rest with `admin banpubkey` or a [[retention]] rule"
        );
        let mut requests = Vec::new();
        for seq in seqs {
            if let Some(event) = self.store.snapshot()?.get(*seq)? {
                let params = json!([event.id().to_string(), "deleted"]);
                requests.push(json!({ "method": "banevent", "params": params }).to_string());
            }
        }
        self.decide(&requests).map_err(anyhow::Error::msg)?;
        Ok(())
    }

    /// Returns the result of a request, and logs it unless it was refused. `admin` is `None` for the
    /// control socket.
    fn carry_out(&self, admin: Option<PubKey>, body: &[u8]) -> Result<Value, String> {
        // `manage` says what is wrong with a malformed request.
        let request: Value = serde_json::from_slice(body).unwrap_or_default();
        let method = request["method"].as_str().unwrap_or_default();
        let params = request["params"].as_array().map_or(&[][..], Vec::as_slice);
        let result = match method {
            "dryrun" => self.dry_run(params)?,
            "listupstreams" => upstreams::list(&self.mirrors),
            "supportedmethods" => self.supported_methods(),
            _ if claims::METHODS.contains(&method) => self.manage_claims(admin, method, params)?,
            _ => self.moderate(method, params, body)?,
        };
        let asked_about = if method == "dryrun" { request["params"][0].as_str() } else { None };
        let request = if claims::METHODS.contains(&asked_about.unwrap_or(method)) {
            // The parameters hold a code.
            json!({ "method": method }).to_string().into()
        } else {
            String::from_utf8_lossy(&body[..body.len().min(ADMIN_LOGGED_BYTES_MAX)])
        };
        let admin = admin.map_or_else(|| "local".to_owned(), |key| key.to_string());
        tracing::info!(%admin, %request, "administration");
        Ok(result)
    }

    fn supported_methods(&self) -> Value {
        let mut names: Vec<_> = methods().map(|method| method.name).collect();
        names.retain(|name| *name != "supportedmethods");
        names.push("listupstreams");
        if self.has_invitations() {
            names.extend(claims::METHODS);
        }
        json!(names)
    }

    /// Carries out one of the policy's methods.
    fn moderate(&self, method: &str, params: &[Value], body: &[u8]) -> Result<Value, String> {
        if let Some(Ok(key)) = params.first().and_then(Value::as_str).map(read::pubkey) {
            self.end_invitation_for(method, key)
                .map_err(|error| format!("the decision was not written: {error}"))?;
        }
        let before = Arc::clone(&self.app.policy.current().moderation);
        let follow_up = self.decide(&[body])?.pop().expect("one for each request");
        if before.roles() != self.app.policy.current().moderation.roles() {
            self.announcer.publish_lists().map_err(|error| {
                format!("the decision is in force, but the roles are not published: {error:#}")
            })?;
        }
        self.result_of(follow_up)
    }

    /// Applies requests here and on the other nodes, up to the first that is refused. Returns the
    /// follow-up of each.
    fn decide(&self, requests: &[impl AsRef<[u8]>]) -> Result<Vec<FollowUp>, String> {
        let mut decisions = Vec::new();
        let mut refusal = None;
        let changed = self.enforcer.change(|moderation| {
            // A store that was in a cluster may return to it.
            let is_recorded = self.node.is_some() || !moderation.decisions.is_empty();
            let mut follow_ups = Vec::new();
            for request in requests {
                match manage(moderation, request.as_ref()) {
                    Ok(follow_up) => follow_ups.push(follow_up),
                    Err(why) => {
                        refusal = Some(why);
                        break;
                    }
                }
                if is_recorded {
                    decisions.extend(moderation.record(request.as_ref(), clock::now_ms()));
                }
            }
            follow_ups
        });
        let follow_ups =
            changed.map_err(|error| format!("the decision was not written: {error}"))?;
        if let Some(node) = &self.node {
            node.announce(&decisions);
        }
        match refusal {
            Some(why) => Err(why),
            None => Ok(follow_ups),
        }
    }

    /// What the administrator is told.
    fn result_of(&self, follow_up: FollowUp) -> Result<Value, String> {
        match follow_up {
            FollowUp::Answer(list) => Ok(list),
            FollowUp::ListReports => {
                let moderation = Arc::clone(&self.app.policy.current().moderation);
                reports::undecided(&self.store, &moderation).map_err(|error| error.to_string())
            }
            FollowUp::ListTopAuthors => {
                usage::top_authors(&self.store).map_err(|error| error.to_string())
            }
            FollowUp::ListTopClients => Ok(usage::top_clients(&self.app.registry)),
            FollowUp::ListMembers(only) => Ok(self.app.policy.current().list_members(only)),
            FollowUp::Done
            | FollowUp::ChangeDocument
            | FollowUp::RemoveEvent(_)
            | FollowUp::RemoveAuthor(_)
            | FollowUp::Disconnect(_) => Ok(true.into()),
        }
    }
}
