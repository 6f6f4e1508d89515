//! `listrecentevents`: where recently stored events came from, and why others were rejected.

use std::cmp::Reverse;

use anyhow::{bail, ensure};
use serde_json::{Value, json};
use zeolite_policy::Network;
use zeolite_proto::{EventId, PubKey, Timestamp};
use zeolite_settings::{format_time, read};

use super::events_by_ip::{first_string_param, tracking_limits_hint};
use super::usage::client_ip_range;
use super::{Admin, Caller, Reply};
use crate::conn::log::shorten;
use crate::conn::recent_activity::{RecentEvent, key_prefix};
use crate::conn::rejected_events::{RejectedEvent, SOURCE_REJECTIONS_MAX, Sender};
use crate::limits::USAGE_ENTRIES_MAX;

enum Query {
    All,
    Range(Network),
    /// Hex digits can be either, so they set both.
    IdOrAuthor(Option<EventId>, Option<PubKey>),
}

impl Query {
    fn parse(params: &[Value]) -> anyhow::Result<Self> {
        let text = first_string_param(params);
        Ok(match (Network::read(text), read::event_id(text), read::pubkey(text)) {
            _ if params.is_empty() => Self::All,
            (Ok(range), ..) => Self::Range(range),
            (_, Err(cause), Err(_)) => bail!(
                "listrecentevents: parameter 1 must be an event's id, a public key, an IP address \
                 or a range: {cause}"
            ),
            (_, id, author) => Self::IdOrAuthor(id.ok(), author.ok()),
        })
    }

    fn may_match_stored(&self, event: &RecentEvent) -> bool {
        match self {
            Self::All => true,
            Self::Range(range) => range.contains(event.address),
            Self::IdOrAuthor(id, author) => {
                *id == Some(event.id) || author.as_ref().map(key_prefix) == Some(event.author)
            }
        }
    }

    fn matches(&self, sender: &Sender, id: Option<EventId>, author: Option<PubKey>) -> bool {
        match self {
            Self::All => true,
            Self::Range(range) => matches!(sender, Sender::Client(ip) if range.contains(*ip)),
            Self::IdOrAuthor(wanted_id, wanted_author) => {
                (id.is_some() && id == *wanted_id) || (author.is_some() && author == *wanted_author)
            }
        }
    }
}

impl Admin {
    /// Lists the newest stored and rejected events that match the parameter, newest first.
    pub(super) fn list_recent_events(
        &self,
        caller: Caller,
        params: &[Value],
    ) -> anyhow::Result<Reply> {
        ensure!(
            matches!(caller, Caller::ControlSocket),
            "listrecentevents reveals client IP addresses, so only the operator may call it; run \
             `zeolite-relay admin` on the relay's machine, without --url"
        );
        let query = Query::parse(params)?;
        let rejections_max = match query {
            Query::IdOrAuthor(..) => SOURCE_REJECTIONS_MAX,
            Query::All | Query::Range(_) => USAGE_ENTRIES_MAX,
        };
        let rejected =
            self.app.registry.tracking.recent.rejected.newest(rejections_max, |it| {
                query.matches(&it.sender, it.claims.id, it.claims.author)
            });
        let mut list = self.recently_stored(&query)?;
        list.extend(rejected.iter().map(|it| (it.at, describe_rejection(it))));
        list.sort_by_key(|(at, _)| Reverse(*at));
        let message = list.is_empty().then(|| {
            format!(
                "none found; {}. For as long, it remembers up to {SOURCE_REJECTIONS_MAX} rejections \
                 for each IP address or upstream",
                tracking_limits_hint()
            )
        });
        Ok(Reply::with_message(list.into_iter().map(|(_, entry)| entry).collect(), message))
    }

    fn recently_stored(&self, query: &Query) -> anyhow::Result<Vec<(Timestamp, Value)>> {
        let mut list = Vec::new();
        for sent in self.app.registry.tracking.recent.events(|it| query.may_match_stored(it)) {
            let snapshot = self.store.snapshot()?;
            let Some((_, event)) = snapshot.by_id(&sent.id)? else { continue };
            if !query.matches(&Sender::Client(sent.address), Some(sent.id), Some(event.pubkey())) {
                continue;
            }
            let entry = json!({
                "content": shorten(&String::from_utf8_lossy(&event.content())),
                "id": sent.id,
                "ip": client_ip_range(sent.address),
                "kind": event.kind().0,
                "pubkey": event.pubkey(),
                "time": format_time(sent.arrived.0),
            });
            list.push((sent.arrived, entry));
            if list.len() == USAGE_ENTRIES_MAX {
                break;
            }
        }
        Ok(list)
    }
}

/// The unverified key is called `author`, so that a script that bans each `pubkey` skips it.
fn describe_rejection(rejected: &RejectedEvent) -> Value {
    let mut entry = json!({
        "author": rejected.claims.author,
        "id": rejected.claims.id,
        "kind": rejected.claims.kind.map(|kind| kind.0),
        "reason": rejected.reason.to_string(),
        "time": format_time(rejected.at.0),
    });
    match &rejected.sender {
        Sender::Client(address) => entry["ip"] = client_ip_range(*address).into(),
        Sender::Upstream(url) => entry["upstream"] = json!(**url),
    }
    entry
}
