//! Mirroring: keeps a store, or a second relay, equal to an upstream relay (NIP-77).
//!
//! `machine` decides what to do, without any IO. `net` has the worker that carries it out, on a connection of
//! `zeolite_client`. [`Mirror::run`] puts both together. The `collector` runs many of them, for many upstreams or for
//! people, and a [`Pool`] holds what they share.

#![forbid(unsafe_code)]

mod collector;
mod limits;
mod machine;
mod mirror;
mod net;
mod settings;

#[doc(hidden)]
pub use collector::PUBLIC_IDS_FILE;
pub use limits::Limits;
pub use machine::{
    Cause, Collection, ComparisonId, Counts, Differences, Effect, End, Finding, Input, Machine,
    PersonReport, PersonState, Phase, Progress, RecentIds, ReconcileError, ReconcileStep, Record,
    RestoreReport, SetStep, Side, Summary, UpstreamReport, UpstreamState,
};
pub use mirror::Mirror;
pub use net::{
    Connection, HostShare, LocalSet, LocalStore, LoginSigner, Pool, Records, RecordsCopy, Target,
    note_removal, stored_set,
};
pub use settings::{AuthAt, Budget, Direction, Inboxes, Mode, RestoreAnyway, Settings};
pub use zeolite_client::{
    AddressError, ConnectionError, Connector, Proxy, RelayAddress, RelayLimits, split_filter,
};
#[doc(hidden)]
pub use zeolite_plugin as program;
