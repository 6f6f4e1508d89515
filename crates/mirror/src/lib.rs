//! Keeps an event store, or a second relay, in sync with a Nostr relay. A mirror backfills with
//! NIP-77, falls back to pagination, streams new events, and reports what it could not copy.
//!
//! ```no_run
//! use std::time::Duration;
//! use tokio::sync::watch;
//! use tokio_util::sync::CancellationToken;
//! use zeolite_mirror::{Connector, LocalStore, Mirror, Progress, RelayAddress, Settings, Target};
//!
//! async fn download(store: impl LocalStore) -> Result<(), Box<dyn std::error::Error>> {
//!     let url = RelayAddress::parse("wss://relay.example.com")?;
//!     let mut settings = Settings { url: url.clone(), once: true, ..Settings::default() };
//!     settings.complete(&[])?;
//!     let mirror = Mirror {
//!         upstream: Connector::new(url, None, Duration::from_secs(30))?,
//!         target: Target::Store(store),
//!         settings,
//!         signer: None,
//!         progress: watch::Sender::new(Progress::default()),
//!     };
//!     let summary = mirror.run(CancellationToken::new()).await;
//!     println!("{}: stored {} events", summary.end, summary.counts.stored);
//!     Ok(())
//! }
//! ```
//!
//! - [`Mirror`] runs on Tokio, publishes its [`Progress`] and returns a [`Summary`].
//! - [`Settings`] selects the direction, the filters, and more upstreams or people to collect.
//! - `MirroredStore` in `zeolite-relay` is a ready-made [`LocalStore`] for both directions; see that
//!   crate's `two_way` example. Implement the trait only for a database of your own.
//! - A [`Pool`] shares connections and resource limits between mirrors.
//! - [`Machine`] is the sync logic as a sans-IO state machine, for use with your own transport.

#![forbid(unsafe_code)]

mod collector;
mod limits;
mod machine;
mod mirror;
mod net;
mod settings;

pub use collector::PUBLIC_IDS_FILE;
pub use limits::Limits;
pub use machine::Horizon;
pub use machine::{
    Cause, Collection, ComparisonId, Counts, Differences, Effect, End, Fact, Finding, Flow, Input,
    Machine, PersonReport, PersonState, Phase, Position, Progress, QueryPurpose, RecentIds,
    ReconcileError, ReconcileStep, Record, RestoreReport, SetStep, Side, Summary, UpstreamReport,
    UpstreamState, Verdict,
};
pub use mirror::Mirror;
pub use net::{
    HostShare, LocalSet, LocalStore, LogBatch, LoginSigner, Pool, Records, RecordsCopy, Target,
    stored_set, visible_set,
};
pub use settings::{AuthAt, Budget, Direction, Inboxes, Mode, RestoreAnyway, Settings};
pub use zeolite_client::{
    AddressError, ConnectionError, Connector, Environment, Proxy, RelayAddress, RelayLimits,
};
