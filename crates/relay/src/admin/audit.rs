//! Writes admin requests to the [audit log](crate::data_dir::audit), and handles `listauditlog`.

use serde_json::{Value, json};
use zeolite_policy::{Moderation, Network, manage, target_and_reason};
use zeolite_settings::{format_time, read};

use super::change_summary::{Summary, says_unchanged};
use super::dry_run::{count_banned, count_without_reposts};
use super::{Admin, Caller, Reply, invite_links};
use crate::data_dir::audit::AuditEntry;

const LISTED_ENTRIES_DEFAULT: usize = 1_000;

/// Enough of an invite code to tell it from the others, and too little to use it.
const CODE_CHARS_SHOWN: usize = 4;

const NOT_RECORDED: &str = "; but it could not be written to the audit log, so check the disk";

impl Admin {
    /// The entry for each moderation request, if it needs one. Call this before applying them, while
    /// their events can still be counted.
    pub(super) fn prepare_audit(
        &self,
        caller: Caller,
        requests: &[&[u8]],
        before: &Moderation,
    ) -> Vec<Option<AuditEntry>> {
        let batch = Some(requests.len()).filter(|len| *len > 1);
        // Finding reposts takes a scan, which is too slow to repeat for each entry of a list.
        let count = if batch.is_some() { count_without_reposts } else { count_banned };
        let entry = |request: &&[u8]| {
            let (target, reason) = target_and_reason(before, request)?;
            let parsed: Value = serde_json::from_slice(request).ok()?;
            let mut alone = Moderation::default();
            let is_ban = manage(&mut alone, request).is_ok() && alone.has_bans();
            // A corrupt page must not prevent the ban.
            let events = is_ban.then(|| count(&self.store, &alone).ok()).flatten();
            let entry = AuditEntry::new(caller.key(), parsed["method"].as_str()?, &target);
            Some(AuditEntry { reason, events, batch, ..entry })
        };
        requests.iter().map(entry).collect()
    }

    /// Records the prepared entries of the requests that changed something.
    pub(super) fn audit_changes(
        &self,
        entries: Vec<Option<AuditEntry>>,
        summaries: &mut [Summary],
    ) {
        let changes = entries.into_iter().zip(&*summaries);
        let changes = changes.filter(|(_, Ok(message) | Err(message))| !says_unchanged(message));
        if self.audit.record(changes.filter_map(|(entry, _)| entry).collect()).is_err() {
            for Ok(message) | Err(message) in summaries {
                *message += NOT_RECORDED;
            }
        }
    }

    /// Records a successful request, if it is one of those that change something outside
    /// `moderate_all`.
    pub(super) fn audit_other(
        &self,
        caller: Caller,
        method: &str,
        params: &[Value],
        reply: &mut Reply,
    ) {
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let words: Vec<_> = params.iter().filter(|it| !it.is_null()).map(text).collect();
        let first = words.first().map_or("", |word| word.trim());
        let target = match method {
            "dismissreports" => normalise(first),
            _ if reply.removed_events > Some(0) => words.join(" ").trim().to_owned(),
            "createclaim" | "deleteclaim" | "revokeclaim" => {
                let linked = invite_links::code_from_link(first);
                let code = reply.result.as_str().or(linked.as_deref()).unwrap_or(first);
                code.chars().take(CODE_CHARS_SHOWN).chain(['…']).collect()
            }
            _ => return,
        };
        let message = reply.message.get_or_insert_default();
        let entry = AuditEntry::new(caller.key(), method, &target);
        let entry = AuditEntry { events: reply.removed_events, ..entry };
        if !says_unchanged(message) && self.audit.record(vec![entry]).is_err() {
            *message += NOT_RECORDED;
        }
    }

    /// The parameters are `[TEXT] [COUNT]`.
    pub(super) fn list_audit_log(&self, params: &[Value]) -> Result<Reply, String> {
        let text = |at: usize| match params.get(at) {
            None | Some(Value::Null) => String::new(),
            Some(Value::String(text)) => text.clone(),
            Some(other) => other.to_string(),
        };
        let count = match text(1).trim() {
            "" => LISTED_ENTRIES_DEFAULT,
            count => count.parse().ok().filter(|count| *count > 0).ok_or(
                "listauditlog: parameter 2 must be the number of entries to list; put text that \
                 contains spaces in quotes",
            )?,
        };
        let wanted = normalise(&text(0)).to_lowercase();
        let matches = |entry: &AuditEntry| {
            let fields = [&entry.by, &entry.method, &entry.target, &entry.reason];
            let mut fields = fields.into_iter().chain(&entry.node);
            wanted.is_empty() || fields.any(|field| field.to_lowercase().contains(&wanted))
        };
        let found = self.audit.newest(count.saturating_add(1), matches);
        let found = found.map_err(|error| format!("cannot read the audit log: {error}"))?;
        let message = (found.len() > count).then(|| {
            format!("only the newest {count} entries are listed; search to find older ones")
        });
        let describe = |entry: &AuditEntry| {
            let mut described = json!(entry);
            described["time"] = format_time(entry.at_ms / 1_000).into();
            described
        };
        Ok(Reply::with_message(found.iter().take(count).map(describe).collect(), message))
    }
}

/// Spells a key, id, event address or IP range as the log does. Other text is only trimmed.
fn normalise(text: &str) -> String {
    if let Some(Ok(address)) = read::event_address(text) {
        address.to_string()
    } else if let Ok(key) = read::pubkey(text) {
        key.to_string()
    } else if let Ok(id) = read::event_id(text) {
        id.to_string()
    } else {
        Network::read(text).map_or_else(|_| text.trim().to_owned(), |range| range.to_string())
    }
}
