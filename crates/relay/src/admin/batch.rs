//! `batch METHOD [ENTRY..] [REASON]`: applies one method to a list of keys, events, kinds or IP
//! ranges. An entry with its own reason is a pair `[ENTRY, REASON]`.
//!
//! Every change rewrites `moderation.json`, so sending a request per entry takes quadratic time. A
//! batch is saved once.

use serde_json::{Value, json};
use zeolite_policy::{Moderation, check_params, manage};
use zeolite_settings::secrets::hide_secrets;

use super::action::Action;
use super::dry_run::count_banned;
use super::enforcer::connections_in;
use super::{Admin, Caller, log_request};
use crate::limits::ADMIN_LOGGED_BYTES_MAX;

const USAGE: &str = "batch takes a method that bans, blocks or allows, or one that undoes that; a \
    list of entries; and optionally a reason";

/// A batch's entries up to the first that a lockout guard rejects.
struct Accepted<'a> {
    actions: Vec<Action<'a>>,
    /// For each action, the request that would apply it alone.
    requests: Vec<String>,
    /// The result of applying them to an empty policy.
    only_these: Moderation,
    /// The lockout guard's error.
    rejected: Option<String>,
}

impl Admin {
    /// Applies the entries up to the first that a lockout guard rejects. If any entry is malformed,
    /// it applies none.
    pub(super) fn batch(&self, caller: Caller, params: &[Value]) -> Result<Value, String> {
        let (method, entries) = split(params)?;
        let Accepted { actions, requests, only_these, rejected } =
            self.accept(caller, method, &entries)?;
        // The count is only informative, so a corrupt page must not prevent the bans.
        let events =
            only_these.has_bans().then(|| count_banned(&self.store, &only_these).ok()).flatten();

        let accepted: Vec<&[u8]> = requests.iter().map(String::as_bytes).collect();
        let summaries = self.moderate_all(caller, &actions, &accepted)?;
        accepted.iter().for_each(|request| log_request(caller, request));
        let applied = summaries.into_iter().map(|summary| match summary {
            Ok(message) => json!({ "result": true, "message": message }),
            Err(error) => json!({ "error": error }),
        });
        Ok(json!({ "applied": Value::from_iter(applied), "rejected": rejected, "events": events }))
    }

    /// Counts the effects of all the entries that [`Self::batch`] would apply, in one scan.
    pub(super) fn preview_batch(&self, caller: Caller, params: &[Value]) -> Result<Value, String> {
        let (method, entries) = split(params)?;
        let Accepted { actions, only_these, rejected, .. } =
            self.accept(caller, method, &entries)?;
        let events = only_these.has_bans().then(|| count_banned(&self.store, &only_these));
        let ranges: Vec<_> = only_these.blocked_networks().collect();
        let mut effects = json!({
            "accepted": actions.len(),
            "rejected": rejected,
            "events": events.unwrap_or(Ok(0)).map_err(|error| error.to_string())?,
            "connections": connections_in(&self.app, &ranges).len(),
        });
        if let codes @ 1.. = self.count_closures(&actions) {
            effects["invitations"] = codes.into();
        }
        Ok(effects)
    }

    fn accept<'a>(
        &self,
        caller: Caller,
        method: &str,
        entries: &'a [Vec<Value>],
    ) -> Result<Accepted<'a>, String> {
        let (mut actions, mut requests) = (Vec::new(), Vec::new());
        let (mut only_these, mut rejected) = (Moderation::default(), None);
        for (at, params) in entries.iter().enumerate() {
            let (action, request) = parse_entry(method, params)
                .map_err(|why| format!("entry {} is wrong, so none was applied: {why}", at + 1))?;
            rejected = rejected.or_else(|| self.check_lockout(action, caller).err());
            if rejected.is_none() {
                manage(&mut only_these, request.as_bytes())?;
                actions.push(action);
                requests.push(request);
            }
        }
        Ok(Accepted { actions, requests, only_these, rejected })
    }
}

/// Returns the method, and the parameters for each entry.
fn split(params: &[Value]) -> Result<(&str, Vec<Vec<Value>>), String> {
    let [Value::String(method), Value::Array(entries), rest @ ..] = params else {
        return Err(USAGE.to_owned());
    };
    // Every entry gets a copy of the reason, so drop what would be neither stored nor logged.
    let reason = match rest.first() {
        None | Some(Value::Null) => None,
        Some(Value::String(reason)) => {
            let reason = hide_secrets(reason);
            Some(Value::from(&reason[..reason.floor_char_boundary(ADMIN_LOGGED_BYTES_MAX)]))
        }
        Some(_) => return Err(USAGE.to_owned()),
    };
    let params_of = |entry: &Value| match entry {
        Value::Array(own) => own.clone(),
        subject => [subject].into_iter().chain(&reason).cloned().collect(),
    };
    Ok((method, entries.iter().map(params_of).collect()))
}

/// Returns an entry's action, and the request that would apply this entry alone.
fn parse_entry<'a>(method: &str, params: &'a [Value]) -> Result<(Action<'a>, String), String> {
    let request = json!({ "method": method, "params": params }).to_string();
    check_params(method, params)?;
    manage(&mut Moderation::default(), request.as_bytes())?;
    let action = Action::of(method, params).filter(|action| action.changes_list()).ok_or(USAGE)?;
    Ok((action, request))
}
