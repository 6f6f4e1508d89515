//! `batch METHOD [ENTRY..] [REASON]`: applies one method to a list of keys, events, kinds or IP
//! ranges.
//!
//! Every change rewrites `moderation.json`, so sending a request per entry takes quadratic time. A
//! batch is saved once.

use serde_json::{Value, json};
use zeolite_policy::{Moderation, check_params, manage};

use super::action::Action;
use super::dry_run::count_banned;
use super::{Admin, Caller, log_request};

const USAGE: &str = "batch takes a method that bans, blocks or allows, or one that undoes that; a \
    list of entries; and optionally a reason";

impl Admin {
    /// Applies the entries up to the first that a lockout guard rejects. If any entry is malformed,
    /// it applies none.
    pub(super) fn batch(&self, caller: Caller, params: &[Value]) -> Result<Value, String> {
        let [Value::String(method), Value::Array(entries), reason @ ..] = params else {
            return Err(USAGE.to_owned());
        };
        let entries: Vec<_> =
            entries.iter().map(|entry| [std::slice::from_ref(entry), reason].concat()).collect();
        let (mut actions, mut requests) = (Vec::new(), Vec::new());
        for (at, params) in entries.iter().enumerate() {
            let (action, request) = parse_entry(method, params)
                .map_err(|why| format!("entry {} is wrong, so none was applied: {why}", at + 1))?;
            actions.push(action);
            requests.push(request);
        }

        let mut rejected = None;
        let mut only_these = Moderation::default();
        let mut accepted = Vec::new();
        for (action, request) in actions.iter().zip(&requests) {
            rejected = self.check_lockout(*action, caller).err();
            if rejected.is_some() {
                break;
            }
            manage(&mut only_these, request.as_bytes())?;
            accepted.push(request.as_bytes());
        }
        let has_bans =
            !only_these.banned_pubkeys.is_empty() || !only_these.banned_events.is_empty();
        // The count is only informative, so a corrupt page must not prevent the bans.
        let events = has_bans.then(|| count_banned(&self.store, &only_these).ok()).flatten();

        let summaries = self.moderate_all(&actions[..accepted.len()], &accepted)?;
        accepted.iter().for_each(|request| log_request(caller, request));
        let applied = summaries.into_iter().map(|summary| match summary {
            Ok(message) => json!({ "result": true, "message": message }),
            Err(error) => json!({ "error": error }),
        });
        Ok(json!({ "applied": Value::from_iter(applied), "rejected": rejected, "events": events }))
    }
}

/// Returns an entry's action, and the request that would apply this entry alone.
fn parse_entry<'a>(method: &str, params: &'a [Value]) -> Result<(Action<'a>, String), String> {
    let request = json!({ "method": method, "params": params }).to_string();
    check_params(method, params)?;
    manage(&mut Moderation::default(), request.as_bytes())?;
    let action = Action::of(method, params).filter(|action| action.changes_list()).ok_or(USAGE)?;
    Ok((action, request))
}
