//! A client for Nostr relays.
//!
//! ```text
//!   publisher                                             sends events until each has an outcome
//!     |    upload --> client --> pacer, login, refusal    decide without IO
//!     |                 +------> learned_limits --> filter_chunks --> kind_rules
//!     +--> reconnect                                      when to dial again, and when to give up
//!     +--> connection --> connector --> hosts, guard, proxy, address
//! ```
//!
//! A [`Client`] is a sans-IO state machine, whose caller performs the IO on a [`Connection`].
//! The example `publish` shows a [`Publisher`], which does both.

#![forbid(unsafe_code)]

mod address;
mod client;
mod connection;
mod connector;
mod filter_chunks;
pub mod guard;
mod hosts;
mod incoming;
mod kind_rules;
mod learned_limits;
mod limits;
mod login;
mod pacer;
mod proxy;
mod publisher;
mod reconnect;
mod refusal;
mod upload;
pub mod wire;

pub use address::{AddressError, RelayAddress};
pub use client::{Action, Client, Complaint, Ending, Reply, RequestId, Requester};
pub use connection::{Connection, SharedConnections, wall_clock};
pub use connector::{
    ConnectionError, ConnectionHints, Connector, DialFailure, Environment, Reach, Traffic,
};
pub use filter_chunks::{List, ListLimits};
pub use hosts::Hosts;
pub use incoming::{AUTH_HINT_NOTICE, Incoming};
pub use kind_rules::{KindRules, is_common, is_rare};
pub use learned_limits::{Bounds, LearnedLimits, LiveForm, NextStep, RejectedRequest, RelayQuirks};
pub use limits::{BACKOFF_MAX, RelayLimits};
pub use login::Login;
pub use pacer::Backoff;
pub use proxy::Proxy;
pub use publisher::{PublishError, Published, Publisher};
pub use reconnect::{ReconnectPolicy, RelayRole};
pub use refusal::{
    Refusal, Refused, denies_login, denies_negentropy, is_too_old, prefix, reports_deletion,
};
pub use upload::{
    SizeBound, Upload, UploadEvent, UploadLimits, UploadOutcome, UploadReason, clock_origin,
};
