//! Detects reposts that embed a banned event, and so would keep serving its content.
//!
//! The embedded event's id and signature are not verified, since a forgery only gets the repost
//! itself rejected. Tags are ignored, because they don't contain the banned content.

use serde::Deserialize;
use serde_json::value::RawValue;
use zeolite_proto::{Address, EventId, EventRef, PubKey};

use crate::moderation::Moderation;

/// The kinds that embed an event: reposts (NIP-18), and approvals of posts in a community (NIP-72).
pub const REPOST_KINDS: [u16; 3] = [6, 16, 4550];

/// How deep reposts of reposts are searched. Each level parses the content again.
const REPOST_NESTING_MAX: usize = 8;

#[derive(Deserialize)]
struct EmbeddedEvent<'a> {
    id: Option<String>,
    pubkey: Option<String>,
    kind: Option<u16>,
    #[serde(borrow)]
    content: Option<&'a RawValue>,
    #[serde(borrow)]
    tags: Option<&'a RawValue>,
}

impl EmbeddedEvent<'_> {
    fn address(&self) -> Option<Address> {
        let tags = self.tags.and_then(|tags| serde_json::from_str(tags.get()).ok());
        let tags: Vec<Vec<String>> = tags.unwrap_or_default();
        let d_tag = tags.iter().find(|tag| tag.first().is_some_and(|name| name == "d"));
        let d = d_tag.and_then(|tag| tag.get(1)).map_or("", String::as_str);
        format!("{}:{}:{d}", self.kind?, self.pubkey.as_ref()?).parse().ok()
    }
}

impl Moderation {
    /// Whether this is a [repost](REPOST_KINDS) that contains a banned event, or an event of a banned author.
    pub fn is_repost_of_banned(&self, event: EventRef<'_>) -> bool {
        REPOST_KINDS.contains(&event.kind().0)
            && self.has_bans()
            && self.contains_banned(&event.content(), REPOST_NESTING_MAX)
    }

    fn contains_banned(&self, json: &[u8], depth: usize) -> bool {
        let Ok(event) = serde_json::from_slice::<EmbeddedEvent<'_>>(json) else { return false };
        let id = event.id.as_ref().and_then(|id| EventId::from_hex(id).ok());
        let author = event.pubkey.as_ref().and_then(|key| PubKey::from_hex(key).ok());
        let addresses = &self.banned_event_addresses;
        if id.is_some_and(|id| self.banned_events.contains_key(&id))
            || author.is_some_and(|key| self.banned_pubkeys.contains_key(&key))
            || (!addresses.is_empty()
                && event.address().is_some_and(|it| addresses.contains_key(&it)))
        {
            return true;
        }
        let is_repost = event.kind.is_some_and(|kind| REPOST_KINDS.contains(&kind));
        let inner = event.content.filter(|_| is_repost && depth > 1);
        let inner = inner.and_then(|content| serde_json::from_str::<String>(content.get()).ok());
        inner.is_some_and(|inner| self.contains_banned(inner.as_bytes(), depth - 1))
    }
}
