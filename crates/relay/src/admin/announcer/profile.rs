//! Builds a kind 0 profile for the relay's own key. With invitations enabled, that key is the
//! NIP-11 `pubkey`, so apps display it as the relay's owner.

use serde_json::{Value, json};
use zeolite_policy::Policy;
use zeolite_proto::{Kind, PubKey, TagStr, Timestamp, profile_name};
use zeolite_settings::read;
use zeolite_store::{ReadError, Store};

use super::Draft;
use super::member_lists::{filter, scan};
use crate::config::Config;

/// The `client` tag (NIP-89) that distinguishes our generated profile from one the operator signed.
const CLIENT: &str = "zeolite";

pub(super) struct RelayProfile {
    relay_name: Option<String>,
    owner: Option<PubKey>,
}

impl RelayProfile {
    /// Returns `None` unless NIP-11 advertises the relay's own key as `pubkey`.
    pub(super) fn new(config: &Config) -> Option<Self> {
        if !config.invites.enabled || config.relay.pubkey.is_some() {
            return None;
        }
        let contact = config.relay.contact.as_deref().and_then(|text| read::pubkey(text).ok());
        // Reveal the administrator's key only on a members-only relay.
        let admins = &config.admin.pubkeys;
        let only_admin = admins.first().filter(|_| admins.len() == 1 && config.auth.members_only);
        Some(Self { relay_name: config.relay.name.clone(), owner: contact.or(only_admin.copied()) })
    }

    /// Drafts a new profile, unless the stored one is up to date or was signed by the operator.
    pub(super) fn draft_updates(
        &self,
        store: &Store,
        author: PubKey,
        policy: &Policy,
        now: Timestamp,
    ) -> Result<Option<Draft>, ReadError> {
        if self.owner == Some(author) {
            return Ok(None);
        }
        let mut owner_name = None;
        if let Some(owner) = self.owner {
            scan(store, &[filter(owner, &[Kind::METADATA])], |profile| {
                owner_name = profile_name(&profile.content()).filter(|_| !profile.is_restricted());
            })?;
        }
        let changed_name = policy.moderation.relay_name.as_deref().filter(|name| !name.is_empty());
        let relay_name = changed_name.or(self.relay_name.as_deref()).unwrap_or("this relay");
        let content = self.content(relay_name, owner_name).to_string();

        let mut is_due = true;
        scan(store, &[filter(author, &[Kind::METADATA])], |stored| {
            // Replace only our own generated profile, and only with a strictly newer `created_at`.
            is_due = stored.tag_value(b"client") == Some(TagStr::Text(CLIENT.as_bytes()))
                && stored.created_at() < now
                && *stored.content() != *content.as_bytes();
        })?;
        let tags = json!([["-"], ["client", CLIENT]]);
        Ok(is_due.then_some(Draft { kind: Kind::METADATA, tags, content, at: now }))
    }

    fn content(&self, relay_name: &str, owner_name: Option<String>) -> Value {
        let name = match owner_name {
            Some(owner_name) => format!("{owner_name} (owner of {relay_name})"),
            None => format!("Owner of {relay_name}"),
        };
        let mut about = format!("This key signs for {relay_name}, and reads no messages.");
        if let Some(owner) = self.owner {
            about += &format!(" The owner is nostr:{}", owner.to_npub());
        }
        json!({ "name": name, "about": about, "bot": true })
    }
}

#[cfg(test)]
mod tests {
    use zeolite_proto::{EventParser, Verified};
    use zeolite_store::{Options, Writer};
    use zeolite_testkit::{Factory, temp_dir};

    use super::*;

    #[test]
    fn name_in_an_unpublished_profile_is_not_republished() {
        for is_unpublished in [false, true] {
            let dir = temp_dir();
            let (store, admitter, committer) =
                zeolite_store::open(dir.path(), Options::default()).unwrap();
            let json = Factory::new(1).draft(0).kind(0).content(r#"{"name":"Alice"}"#).json();
            let event = EventParser::new().parse(&json).unwrap();
            let profile = RelayProfile { relay_name: None, owner: Some(event.pubkey()) };
            let event = if is_unpublished { event.unpublished() } else { event };
            let mut writer = Writer::new(admitter, committer);
            writer.insert(vec![Verified::trusted(event)], Timestamp(0)).unwrap();

            let draft =
                profile.draft_updates(&store, PubKey([1; 32]), &Policy::default(), Timestamp(1));
            assert_eq!(draft.unwrap().unwrap().content.contains("Alice"), !is_unpublished);
        }
    }
}
