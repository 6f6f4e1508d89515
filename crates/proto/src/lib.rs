//! Parses, matches and serialises Nostr events, filters and messages, without any IO.
//!
//! ```
//! use zeolite_proto::{Event, Filter};
//!
//! # let id = "24a796232583707a27d93b9263edec7ba56a886c2ccc80ee1b0baa49f21d8d66";
//! # let pubkey = "79be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798";
//! # let sig = "00".repeat(64);
//! let json = format!(
//!     r#"{{"id":"{id}","pubkey":"{pubkey}","created_at":1700000000,"kind":1,
//!          "tags":[["t","rust"]],"content":"hello","sig":"{sig}"}}"#
//! );
//! let event = Event::from_json(&json)?;
//! assert_eq!(event.content(), "hello");
//!
//! let filter = Filter::new().kinds([1]).tag('t', ["rust"]);
//! assert!(filter.matches(event.view()));
//! # Ok::<(), zeolite_proto::EventError>(())
//! ```
//!
//! Parsing checks an event's id, but **not its signature**. To verify signatures, pass a BIP-340
//! verifier such as `bip340-batch` to [`Verified::check_all`].
//!
//! An [`Event`] holds a compact binary record, in the same format that the store uses. Filters
//! match a borrowed view of it, [`EventRef`], without parsing any JSON.
//!
//! | to | use |
//! |---|---|
//! | parse many events | [`EventParser`] |
//! | match one event against many filters | [`Matcher`] |
//! | parse a client's messages, and reply | [`ClientMsg`], [`RelayMsg`] |
//! | parse a relay's messages | [`FromRelay`] |
//! | restrict who can read private events | [`Viewer`] |

#![deny(unsafe_code)]

mod canonical;
mod client_msg;
mod compact;
mod event;
mod filter;
mod filter_parse;
mod from_relay;
mod hll;
mod id_check;
mod ids;
mod into_event;
mod invalid_event;
mod json;
mod kind;
pub mod limits;
mod log_throttle;
mod matcher;
mod nip19;
mod outcome;
mod parse;
mod profile;
mod record;
mod relay_msg;
mod relay_url;
mod unhashed_event;
mod visibility;

pub use client_msg::{Blame, ClientMsg, MsgError};
pub use event::{Event, SignedId, Verified};
pub use filter::{Filter, TagFilter, TagValue, Written};
pub use filter_parse::FilterError;
pub use from_relay::FromRelay;
pub use hll::{Hll, HllEntry, HllOffset};
pub use ids::{EventId, HexError, PubKey, Seq, Signature, SubId, Timestamp, leading_zero_bits};
pub use into_event::IntoEvent;
pub use invalid_event::InvalidEvent;
pub use kind::{Kind, KindClass};
pub use log_throttle::LogThrottle;
pub use matcher::Matcher;
pub use nip19::{bech32_tlv_values, decode_bech32, decode_bech32_tlv};
pub use outcome::{Outcome, Prefix, Reason, RemovalCause, StorageLimit};
pub use parse::{EventError, EventParser};
pub use profile::profile_name;
pub use record::{Address, EventRef, RecordError, TagRef, TagStr, TagStrings, Tags};
pub use relay_msg::{EoseHint, RelayMsg};
pub use relay_url::{normalise_relay_url, relay_url_without_query};
pub use unhashed_event::UnhashedEvent;
pub use visibility::{PrivateKinds, Reach, Recipients, Viewer};
pub use zeolite_cpu::CpuFeature;
