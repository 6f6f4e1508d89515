//! Full-text search (NIP-50) in an event store. `docs/search.md` describes it for users.
//!
//! | module | what it does |
//! |---|---|
//! | `text` | the tokeniser, for events and queries alike |
//! | `plurals` | the other forms of a word |
//! | `layout` | which kinds are searched by default, and where their text is |
//! | `document` | an event with its tokenised text |
//! | `syntax` | the words, phrases and extensions of `search` |
//! | `query` | a client's search, and how well one event matches |
//! | `exact` | an operator's search, which finds only what is typed |
//! | `request` | the filters of a `REQ`, for live events |
//! | `recent` | tokenised texts that all live searches share |
//! | `index` | the index on disk, the thread that writes it, and ranked results |
//!
//! The index only proposes events. Each is read from the store and matched by `query`, so an index
//! that is stale or damaged can miss an event, but cannot return a wrong one.

#![forbid(unsafe_code)]
#![cfg_attr(not(feature = "index"), allow(dead_code, reason = "only the index ranks"))]

mod document;
mod exact;
#[cfg(feature = "index")]
mod index;
mod layout;
mod limits;
mod plurals;
mod query;
mod recent;
mod request;
mod syntax;
mod text;

pub use self::document::{Document, SearchKinds};
pub use self::exact::{ExactSearch, ExactSearchError};
#[cfg(feature = "index")]
pub use self::index::{IndexError, Indexer, SearchIndex, SearchScan};
pub use self::layout::default_kinds;
pub use self::request::{SearchRequest, TOKENISER_WALKS};
