//! Full-text search (NIP-50) in an event store. `docs/search.md` describes it for users.
//!
//! 1. **Indexing** (`index/indexer.rs`). A thread tails the committed log and writes a tantivy
//!    index. Up to four threads share a backlog, each writing its own segment
//!    (`index/segment_writer.rs`). Each index commit records the `Seq` it has reached
//!    (`index/checkpoint.rs`). The store itself knows nothing about the index.
//! 2. **Stored events** (`index/search.rs`). A query worker collects candidates from the index, and
//!    from the part of the log after that `Seq`. It reads each candidate from the store, matches it
//!    again and ranks it. The ceiling works as it does for any query. A second pass finds the
//!    newest matches by searching only the part of the index that covers their timestamps
//!    (`index/time_blocks.rs`).
//! 3. **Live events** (`request.rs`). Unless a search specifies ids or authors, the filter index
//!    registers it under the stem of its rarest word. All live searches share the tokenised text
//!    (`text_cache.rs`).
//! 4. **CLI commands** (`exact.rs`, `cli/commands/search.rs`). These scan the store without the
//!    index, and return only exact matches.
//!
//! All four use the same tokeniser, `text.rs`. The index can return false positives, because it
//! stores only hashes of keys, and only 4 bits of each word position in short texts
//! (`index/schema.rs`). Every candidate is matched again, so a stale or corrupt index can miss an
//! event, but cannot return a wrong one.
//!
//! | module | what it does |
//! |---|---|
//! | `text` | the tokeniser, for events and queries alike |
//! | `word_forms` | plurals and definite articles |
//! | `searchable_fields` | which kinds are searched by default, and where their text is |
//! | `document` | an event with its tokenised text |
//! | `syntax` | the words, phrases and extensions of `search` |
//! | `query` | a client's search, and how well one event matches |
//! | `exact` | an operator's search, which finds only what is typed |
//! | `request` | the filters of a `REQ`, for live events |
//! | `text_cache` | tokenised texts that all live searches share |
//! | `index` | the index on disk, the thread that writes it, and ranked results |

#![forbid(unsafe_code)]
#![cfg_attr(not(feature = "index"), allow(dead_code, reason = "only the index ranks"))]

mod document;
mod exact;
#[cfg(feature = "index")]
mod index;
mod limits;
mod query;
mod request;
mod searchable_fields;
mod syntax;
mod text;
mod text_cache;
mod word_forms;

pub use self::document::{Document, SearchKinds};
pub use self::exact::{ExactSearch, ExactSearchError};
#[cfg(feature = "index")]
pub use self::index::{IndexError, IndexOpener, Indexer, SearchIndex, SearchScan};
pub use self::request::{SearchRequest, TOKENISER_WALKS};
pub use self::searchable_fields::default_kinds;
