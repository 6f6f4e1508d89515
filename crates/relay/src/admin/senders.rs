//! From an event to the address that sent it, and from an address to its events: `listrecentevents` and
//! `deleteeventsfrom`. They reach as far back as `conn/recent.rs` remembers.

use anyhow::{Context, anyhow, ensure};
use serde_json::{Value, json};
use zeolite_policy::Network;
use zeolite_proto::{Seq, Timestamp};
use zeolite_settings::read;
use zeolite_store::note_removal;

use super::usage::range_of;
use super::{Admin, Caller, Reply};
use crate::conn::log::shorten;
use crate::limits::{PURGE_SLICE_EVENTS, RECENT_EVENTS_MAX, USAGE_ENTRIES_MAX};

impl Admin {
    /// The newest stored events of all clients or of a range, or one event.
    pub(super) fn list_recent_events(
        &self,
        caller: Caller,
        params: &[Value],
    ) -> anyhow::Result<Reply> {
        ensure!(
            matches!(caller, Caller::Shell),
            "listrecentevents tells where people are, so only the operator may ask; run \
             `zeolite-relay admin` on the relay's machine, without --url"
        );
        let recent = &self.app.registry.tracking.recent;
        let found = if params.is_empty() {
            recent.events(|_| true)
        } else if let Ok(id) = read::event_id(first_text(params)) {
            recent.events(|event| event.id == id)
        } else {
            let range = Network::read(first_text(params)).ok().context(
                "listrecentevents: parameter 1 must be an event's id, an IP address or a range",
            )?;
            recent.events(|event| range.contains(event.address))
        };
        let mut list = Vec::new();
        for sent in found {
            let snapshot = self.store.snapshot()?;
            let Some((_, event)) = snapshot.by_id(&sent.id)? else { continue };
            list.push(json!({
                "content": shorten(&String::from_utf8_lossy(&event.content())),
                "id": sent.id,
                "ip": range_of(sent.address),
                "kind": event.kind().0,
                "pubkey": event.pubkey(),
            }));
            if list.len() == USAGE_ENTRIES_MAX {
                break;
            }
        }
        let message = list.is_empty().then(|| format!("none found; {}", reach()));
        Ok(Reply { result: list.into(), message })
    }

    /// Returns when the events are gone from the disk.
    pub(super) fn delete_events_from(&self, params: &[Value]) -> anyhow::Result<Reply> {
        let events = self.events_from(params)?;
        for slice in events.chunks(PURGE_SLICE_EVENTS) {
            let (seqs, times): (Vec<_>, Vec<_>) =
                slice.iter().map(|(seq, at)| (seq.0, *at)).unzip();
            let tell_mirrors =
                || note_removal(&self.dir, &times).context("cannot tell the mirrors");
            tell_mirrors()?;
            self.delete(seqs, &[])?;
            // A mirror may have read these seconds again meanwhile.
            tell_mirrors()?;
        }
        Ok(Reply::done(format!("{} events removed; {}", events.len(), reach())))
    }

    /// The stored events that `deleteeventsfrom` removes, with their `created_at`.
    pub(super) fn events_from(&self, params: &[Value]) -> anyhow::Result<Vec<(Seq, Timestamp)>> {
        let range = Network::read(first_text(params)).map_err(|cause| {
            anyhow!("deleteeventsfrom: parameter 1 must be an IP address or a range: {cause}")
        })?;
        ensure!(
            self.protected.proxy_in(range).is_none(),
            "this range has a proxy of clients.trusted_proxies, whose events may be those of all its \
             clients; name a client's own address, which listtopclients shows"
        );
        let sent = self.app.registry.tracking.recent.events(|event| range.contains(event.address));
        let mut stored = Vec::new();
        for slice in sent.chunks(PURGE_SLICE_EVENTS) {
            let snapshot = self.store.snapshot()?;
            for sent in slice {
                // Anybody can pass on an event of an administrator.
                if let Some((seq, event)) = snapshot.by_id(&sent.id)?
                    && !self.protected.admins.contains(&event.pubkey())
                {
                    stored.push((seq, event.created_at()));
                }
            }
        }
        // An event that was removed can have been stored again.
        stored.sort_unstable();
        stored.dedup();
        Ok(stored)
    }
}

fn first_text(params: &[Value]) -> &str {
    params.first().and_then(Value::as_str).unwrap_or_default()
}

fn reach() -> String {
    format!(
        "the relay knows the addresses of the last {RECENT_EVENTS_MAX} events of its clients, for a \
         day or until it restarts or upgrades"
    )
}
