//! The database of a nostr-sdk client: `Client::builder().database(db.clone())`.
//!
//! Where nostr-sdk's databases differ from relays, this follows them: an empty list of ids, authors or
//! kinds is no condition, `search` finds a part of the content, and a deletion that names an event of
//! another author is rejected.
//!
//! Events without a signature are hidden, since nostr-sdk would upload them to relays.

use nostr_database::nostr::util::BoxedFuture;
use nostr_database::nostr::{self as sdk, JsonUtil};
use nostr_database::{
    Backend, DatabaseError, DatabaseEventStatus, Events, NostrDatabase, RejectedReason,
    SaveEventStatus,
};
use zeolite_proto::{
    Address, Event, EventId, EventParser, EventRef, Filter, Kind, Outcome, PubKey, TagStr,
    Timestamp, Verified,
};

use crate::db::{Db, invalid};
use crate::error::Error;
use crate::inbox::{WriterIn, send};

type Answer<'a, T> = BoxedFuture<'a, Result<T, DatabaseError>>;

impl From<Error> for DatabaseError {
    fn from(error: Error) -> Self {
        Self::backend(error)
    }
}

impl NostrDatabase for Db {
    fn backend(&self) -> Backend {
        Backend::Custom("zeolite".into())
    }

    /// The signature is not checked again, as the trait specifies.
    fn save_event<'a>(&'a self, event: &'a sdk::Event) -> Answer<'a, SaveEventStatus> {
        Box::pin(async {
            let event = EventParser::new().parse(&event.as_json()).map_err(invalid);
            if let Ok(event) = &event
                && event.kind() == Kind::DELETION
                && self.names_foreign_target(event)?
            {
                return Ok(SaveEventStatus::Rejected(RejectedReason::InvalidDelete));
            }
            let batch = vec![event.map(Verified::trusted)];
            let outcomes = send(&self.shared.inbox, |reply| WriterIn::Insert(batch, reply)).await?;
            Ok(SaveEventStatus::Rejected(match outcomes[0] {
                Outcome::Stored => return Ok(SaveEventStatus::Success),
                Outcome::Ephemeral => RejectedReason::Ephemeral,
                Outcome::Duplicate => RejectedReason::Duplicate,
                Outcome::Superseded => RejectedReason::Replaced,
                Outcome::Deleted | Outcome::Vanished => RejectedReason::Deleted,
                Outcome::Expired => RejectedReason::Expired,
                _ => RejectedReason::Other,
            }))
        })
    }

    /// `Deleted` only for recent deletions of stored events: an id does not tell whether a deletion is
    /// by the author. `save_event` rejects all deleted events.
    fn check_id<'a>(&'a self, id: &'a sdk::EventId) -> Answer<'a, DatabaseEventStatus> {
        Box::pin(async {
            let id = EventId(id.to_bytes());
            Ok(match self.get(id)? {
                Some(_) => DatabaseEventStatus::Saved,
                None if self.shared.deleted.lock().contains(&id) => DatabaseEventStatus::Deleted,
                None => DatabaseEventStatus::NotExistent,
            })
        })
    }

    fn event_by_id<'a>(&'a self, id: &'a sdk::EventId) -> Answer<'a, Option<sdk::Event>> {
        Box::pin(async {
            self.select(&sdk::Filter::new().id(*id), to_sdk_event)?.pop().transpose()
        })
    }

    fn count(&self, filter: sdk::Filter) -> Answer<'_, usize> {
        Box::pin(async move { Ok(self.select(&filter, |_| ())?.len()) })
    }

    fn query(&self, filter: sdk::Filter) -> Answer<'_, Events> {
        Box::pin(async move {
            let mut events = Events::new(&filter);
            for event in self.select(&filter, to_sdk_event)? {
                events.insert(event?);
            }
            Ok(events)
        })
    }

    fn negentropy_items(
        &self,
        filter: sdk::Filter,
    ) -> Answer<'_, Vec<(sdk::EventId, sdk::Timestamp)>> {
        let item = |event: EventRef<'_>| {
            (sdk::EventId::from_byte_array(event.id().0), event.created_at().0.into())
        };
        Box::pin(async move { Ok(self.select(&filter, item)?) })
    }

    fn delete(&self, filter: sdk::Filter) -> Answer<'_, ()> {
        Box::pin(async move {
            let filters = vec![Filter::new().ids(self.select(&filter, |event| event.id())?)];
            Ok(send(&self.shared.inbox, |reply| WriterIn::Remove(filters, reply))
                .await
                .map(drop)?)
        })
    }

    /// Removes all events. Those that their authors deleted stay refused.
    fn wipe(&self) -> Answer<'_, ()> {
        Box::pin(async {
            let filters = vec![Filter::new()];
            Ok(send(&self.shared.inbox, |reply| WriterIn::Remove(filters, reply))
                .await
                .map(drop)?)
        })
    }
}

impl Db {
    /// Maps the newest signed matches of a filter.
    fn select<T>(
        &self,
        filter: &sdk::Filter,
        map: impl Fn(EventRef<'_>) -> T,
    ) -> Result<Vec<T>, Error> {
        let needle = filter.search.as_deref().map(str::to_lowercase);
        let is_wanted = |event: EventRef<'_>| {
            let content = || String::from_utf8_lossy(&event.content()).to_lowercase();
            event.has_signature() && needle.as_ref().is_none_or(|text| content().contains(text))
        };
        let limit = filter.limit.unwrap_or(usize::MAX);
        let mut ours = from_sdk_filter(filter);
        // The limit leads to a better plan. If unwanted events use it up, the scan is repeated without.
        loop {
            let (mut found, mut is_exact) = (Vec::new(), true);
            self.shared.scan(ours.as_ref(), |_, event| {
                match is_wanted(event) {
                    true => found.push(map(event)),
                    false => is_exact = false,
                }
                found.len() < limit
            })?;
            if is_exact || ours.limit.take().is_none() {
                return Ok(found);
            }
        }
    }

    fn names_foreign_target(&self, deletion: &Event) -> Result<bool, Error> {
        for tag in deletion.view().letter_tags() {
            let author = match tag {
                (b'a', value) => Address::parse(value).map(|address| address.author),
                // Recipients may delete gift wraps (NIP-59), which the store checks.
                (b'e', TagStr::Hex(id)) => self
                    .get(EventId(*id))?
                    .filter(|target| !target.kind().is_gift_wrap())
                    .map(|target| target.pubkey()),
                _ => None,
            };
            if author.is_some_and(|author| author != deletion.pubkey()) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn from_sdk_filter(from: &sdk::Filter) -> Filter {
    let mut filter = Filter {
        since: from.since.map(|time| Timestamp(time.as_secs())),
        until: from.until.map(|time| Timestamp(time.as_secs())),
        limit: from.limit.map(|limit| limit as u64),
        ..Filter::new()
    };
    if let Some(ids) = from.ids.as_ref().filter(|ids| !ids.is_empty()) {
        filter = filter.ids(ids.iter().map(|id| EventId(id.to_bytes())));
    }
    if let Some(keys) = from.authors.as_ref().filter(|keys| !keys.is_empty()) {
        filter = filter.authors(keys.iter().map(|key| PubKey(key.to_bytes())));
    }
    if let Some(kinds) = from.kinds.as_ref().filter(|kinds| !kinds.is_empty()) {
        filter = filter.kinds(kinds.iter().map(sdk::Kind::as_u16));
    }
    let tags = from.generic_tags.iter();
    tags.fold(filter, |filter, (letter, values)| filter.tag(letter.as_char(), values))
}

fn to_sdk_event(event: EventRef<'_>) -> Result<sdk::Event, DatabaseError> {
    let text = |string: TagStr<'_>| String::from_utf8(string.to_bytes()).unwrap_or_default();
    // nostr-sdk cannot represent an empty tag. One such event must not fail a whole query.
    let tags = event.tags().filter_map(|tag| sdk::Tag::parse(tag.strings().map(text)).ok());
    let signature = sdk::secp256k1::schnorr::Signature::from_slice(&event.sig().0);
    Ok(sdk::Event::new(
        sdk::EventId::from_byte_array(event.id().0),
        sdk::PublicKey::from_byte_array(event.pubkey().0),
        event.created_at().0.into(),
        event.kind().0.into(),
        tags,
        String::from_utf8_lossy(&event.content()),
        signature.map_err(DatabaseError::backend)?,
    ))
}
