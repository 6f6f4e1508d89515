//! `dryrun METHOD PARAM..`: previews what a request would remove, or why it would be rejected.
//!
//! It is a separate method because another implementation would ignore a flag and execute the request.

use std::sync::Arc;

use serde_json::{Value, json};
use zeolite_policy::{FollowUp, Moderation, manage};
use zeolite_proto::{Filter, Timestamp, Viewer};
use zeolite_store::{ReadError, Store, count};

use super::action::Action;
use super::enforcer::connections_in;
use super::{Admin, Caller, error_chain, invite_codes, reject_extra_params, reports};
use crate::server::AppState;
use crate::upkeep::removal::reposts::count_reposts;
use crate::upkeep::removal::stored_at;

impl Admin {
    /// `params` holds the method to preview, followed by that method's parameters.
    pub(super) fn dry_run(&self, caller: Caller, params: &[Value]) -> Result<Value, String> {
        let (method, params) = params.split_first().unwrap_or((&Value::Null, &[]));
        reject_extra_params(method.as_str().unwrap_or_default(), params)?;
        let action = Action::of(method.as_str().unwrap_or_default(), params);
        if let Some(action) = action {
            self.check_lockout(action, caller)?;
        }
        match method.as_str() {
            Some("batch") => self.preview_batch(caller, params),
            Some("revokeclaim") => {
                let guard = self.app.policy.invitations().lock();
                let (_, members) = self.revocation(&guard.ledger, params)?;
                Ok(json!({ "events": 0, "connections": 0, "members": members }))
            }
            Some("dismissreports") => {
                reports::reported_key(params).map(|_| json!({ "events": 0, "connections": 0 }))
            }
            Some("deleteeventsfrom") => {
                Ok(self.select_events_from(params).map_err(error_chain)?.describe())
            }
            Some("freenonmemberquota") => self.preview_freeing_quota(params).map_err(error_chain),
            Some(method) if invite_codes::METHODS.contains(&method) => {
                Ok(json!({ "events": 0, "connections": 0 }))
            }
            _ => {
                let request = json!({ "method": method, "params": params });
                let mut effects = count_effects(&self.app, &request.to_string())?;
                if let codes @ 1.. = self.count_closures(action.as_slice()) {
                    effects["invitations"] = codes.into();
                }
                Ok(effects)
            }
        }
    }
}

/// Counts the events that the request would remove, and the connections that it would close.
fn count_effects(app: &AppState, body: &str) -> Result<Value, String> {
    let stored = || {
        let mut only_this_ban = Moderation::default();
        manage(&mut only_this_ban, body.as_bytes())?;
        count_banned(&app.store, &only_this_ban).map_err(|error| error.to_string())
    };
    let mut copy = Moderation::clone(&app.policy.current().moderation);
    let (events, connections) = match manage(&mut copy, body.as_bytes())? {
        FollowUp::RemoveAuthor(_) | FollowUp::RemoveEvent(_) | FollowUp::RemoveAddress(_) => {
            (stored()?, 0)
        }
        FollowUp::Disconnect(network) => (0, connections_in(app, &[network]).len()),
        _ => (0, 0),
    };
    Ok(json!({ "events": events, "connections": connections }))
}

/// Counts the events that `ban` covers, plus any other reposts of them.
pub(super) fn count_banned(store: &Store, ban: &Moderation) -> Result<u64, ReadError> {
    let reposts = count_reposts(store, ban, |repost| {
        ban.is_event_banned(repost) || ban.banned_pubkeys.contains_key(&repost.pubkey())
    })?;
    Ok(count_without_reposts(store, ban)? + reposts)
}

pub(super) fn count_without_reposts(store: &Store, ban: &Moderation) -> Result<u64, ReadError> {
    let mut ids: Vec<_> = ban.banned_events.keys().copied().collect();
    for address in ban.banned_event_addresses.keys() {
        ids.extend(stored_at(store, address)?.into_iter().map(|(_, id)| id));
    }
    // A filter with an empty list matches nothing.
    let filters = [Filter::new().authors(ban.banned_pubkeys.keys()), Filter::new().ids(ids)];
    let viewer = Arc::new(Viewer::of_everything());
    // Pass 0 as the current time to include expired events.
    let matches = count(store, &filters, &viewer, Timestamp(0), &mut |_| true)?;
    Ok(matches.unwrap_or_default())
}
