//! An embedded Nostr database with feeds that keep themselves up to date.
//!
//! | to | use |
//! |---|---|
//! | store and read events | [`Db::insert`], [`Db::query`] |
//! | show a list that stays correct | [`Db::live`] |
//! | react to each change | [`Db::observe`] |
//! | process each event, across restarts | [`Db::consumer`] |
//! | get events from a relay | `Db::sync` |
//! | get the events of some people from all their relays | `Db::collect` |
//!
//! The async methods and the streams work with any executor.
//!
//! | feature | adds |
//! |---|---|
//! | `sync`, on by default | `Db::sync` and `Db::collect`. Without it the crate builds no HTTP or TLS |
//! | `nostr-sdk` | the trait `NostrDatabase` of nostr-sdk 0.44 for [`Db`] |
//! | `nostr-sdk-0-45` | the same for nostr-sdk 0.45 |
//!
//! Unsigned events are hidden from nostr-sdk, because it would upload them. Unlike [`Db::query`], a
//! query through the SDK may use `search`, but it does so by scanning every event that matches the
//! rest of the filter.
//!
//! # A feed
//!
//! ```
//! # #[tokio::main] async fn main() -> anyhow::Result<()> {
//! # let (dir, mut factory) = (tempfile::tempdir()?, zeolite_testkit::Factory::new(1));
//! # let follows: [zeolite_db::PubKey; 1] = [factory.pubkey(0).parse()?];
//! # let note = factory.draft(0).content("hello").json();
//! use zeolite_db::{Db, Filter};
//!
//! let db = Db::open(&dir)?;
//! let feed = db.live(Filter::new().kinds([1, 6]).authors(&follows).limit(50))?;
//! let mut rows = feed.events();
//! db.insert(&note)?;
//! if let Some(diff) = feed.changed().await {
//!     diff.apply(&mut rows);
//! }
//! assert_eq!(rows[0].content(), "hello");
//! # Ok(()) }
//! ```
//!
//! # Notifications, also for events that came while the program was not reading
//!
//! ```
//! # let (dir, mut factory) = (tempfile::tempdir()?, zeolite_testkit::Factory::new(1));
//! # let me = factory.pubkey(0);
//! # let reply = factory.draft(1).tag(&["p", &me]).content("I agree").json();
//! use zeolite_db::{Db, Filter};
//!
//! let db = Db::open(&dir)?;
//! db.insert(&reply)?;
//! let mut mentions = db.consumer("notifications", Filter::new().tag('p', [me]))?;
//! let event = mentions.poll()?.expect("the reply");
//! assert_eq!(event.content(), "I agree");
//! mentions.done(&event)?;
//! # anyhow::Ok(())
//! ```
//!
//! # A profile cache
//!
//! ```
//! # let (dir, mut factory) = (tempfile::tempdir()?, zeolite_testkit::Factory::new(1));
//! # let [old, new] = [(1, "Al"), (2, "Alice")].map(|(at, name)| factory.draft(0).kind(0).at(at).content(name).json());
//! use zeolite_db::{Db, Filter};
//!
//! let db = Db::open(&dir)?;
//! let profiles = db.observe(Filter::new().kinds([0]))?;
//! let mut cache = std::collections::HashMap::new();
//! db.insert(&old)?;
//! db.insert(&new)?;
//! while let Some(change) = profiles.poll()? {
//!     change.removed().map(|old| cache.remove(&old.pubkey()));
//!     change.added().map(|new| cache.insert(new.pubkey(), new.content().to_owned()));
//! }
//! assert!(cache.values().eq(["Alice"]));
//! # anyhow::Ok(())
//! ```

#![forbid(unsafe_code)]

#[cfg(feature = "sync")]
mod collect;
mod consumer;
mod cursor;
mod db;
mod deleted_ids;
#[cfg(feature = "sync")]
mod downloads;
mod error;
mod feed;
mod inbox;
mod limits;
mod live;
#[cfg(any(feature = "nostr-sdk", feature = "nostr-sdk-0-45"))]
mod nostr_sdk;
mod observer;
mod options;
mod shared;
mod subscriptions;
#[cfg(feature = "sync")]
mod sync;
#[cfg(feature = "sync")]
mod synced_rows;
mod writer;

#[cfg(feature = "sync")]
pub use collect::{CollectHandle, CollectOptions};
pub use consumer::{Consumer, ConsumerStream, Delivery};
pub use db::Db;
pub use error::Error;
pub use feed::Feed;
pub use getrandom::Error as RandomError;
pub use heed::{Error as LmdbError, MdbError};
pub use live::{Change, Diff, Edit};
pub use observer::{Observer, ObserverStream};
pub use options::Options;
#[cfg(feature = "sync")]
pub use sync::SyncHandle;
#[cfg(feature = "sync")]
pub use zeolite_mirror::{
    Cause, Collection, Counts, Finding, Inboxes, PersonReport, PersonState, Phase, Progress,
    RestoreReport, UpstreamReport, UpstreamState,
};
pub use zeolite_proto::{
    Address, Event, EventError, EventId, EventParser, EventRef, Filter, FilterError, HexError,
    HllOffset, IntoEvent, Kind, KindClass, Outcome, Prefix, PubKey, Reason, RecordError,
    RemovalCause, Seq, Signature, TagFilter, TagRef, TagStr, TagStrings, TagValue, Tags, Timestamp,
    Written,
};
pub use zeolite_store::{Damage, Durability, OpenError, ReadError};

/// Compiles the example of the README.
#[cfg(all(doctest, feature = "sync"))]
#[doc = include_str!("../README.md")]
struct Readme;
