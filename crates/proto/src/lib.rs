//! Events, filters and messages of the Nostr protocol: parsing, matching and writing.
//!
//! This crate is pure: it opens no socket, no file and no clock. It holds the one parser from JSON
//! to [`Event`], the one matcher from [`Filter`] to event, and the one place where reasons become
//! text.
//!
//! [`EventParser`] turns JSON into an [`Event`], whose [record](EventRef) is the same compact
//! binary form that a store keeps. A filter matches the record, never JSON. [`Verified`] marks
//! events whose signature was checked.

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
mod json;
mod kind;
pub mod limits;
mod matcher;
mod nip19;
mod outcome;
mod parse;
mod profile;
mod record;
mod relay_msg;
mod relay_url;
mod unhashed;
mod visibility;

pub use client_msg::{Blame, ClientMsg, MsgError};
pub use event::{Event, SignedId, Verified};
pub use filter::{Filter, TagFilter, TagValue, Written};
pub use filter_parse::FilterError;
pub use from_relay::FromRelay;
pub use hll::{Hll, HllEntry, HllOffset};
pub use ids::{EventId, HexError, PubKey, Seq, Signature, SubId, Timestamp, leading_zero_bits};
pub use into_event::IntoEvent;
pub use kind::{Kind, KindClass};
pub use matcher::Matcher;
pub use nip19::{decode_bech32, decode_bech32_tlv, npubs_to_hex};
pub use outcome::{Outcome, Prefix, Reason, RemovalCause};
pub use parse::{EventError, EventParser};
pub use profile::profile_name;
pub use record::{Address, EventRef, RecordError, TagRef, TagStr, TagStrings, Tags};
pub use relay_msg::{EoseHint, RelayMsg};
pub use relay_url::{normalise_relay_url, relay_url_without_query};
pub use unhashed::UnhashedEvent;
pub use visibility::{PrivateKinds, Reach, Recipients, Viewer};
pub use zeolite_cpu::CpuFeature;
