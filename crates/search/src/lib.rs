//! Full-text search (NIP-50) in an event store. `docs/search.md` describes it for users.
//!
//! | module | what it does |
//! |---|---|
//! | `text` | the tokeniser, for events and queries alike |
//! | `document` | which kinds are searched, and where their text is |
//! | `query` | the syntax of `search`, and whether one event matches |
//! | `request` | the filters of a `REQ`, for live events |
//! | `recent` | tokenised texts that all live searches share |
//! | `index` | the index on disk, the thread that writes it, and ranked results |
//!
//! The index only proposes events. Each is read from the store and matched by `query`, so an index
//! that is stale or damaged can miss an event, but cannot return a wrong one.

#![forbid(unsafe_code)]
#![cfg_attr(not(feature = "index"), allow(dead_code, reason = "only the index ranks"))]

mod document;
#[cfg(feature = "index")]
mod index;
mod limits;
mod query;
mod recent;
mod request;
mod text;

pub use self::document::{Document, SearchKinds, default_kinds};
#[cfg(feature = "index")]
pub use self::index::{IndexError, Indexer, SearchIndex, SearchScan};
pub use self::request::{SearchRequest, TOKENISER_WALKS};
