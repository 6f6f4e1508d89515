//! Mirroring: keeps a store, or a second relay, equal to an upstream relay (NIP-77).
//!
//! `machine` decides what to do, without any IO. `net` has the sockets and the worker that carries it
//! out. [`Mirror::run`] puts both together.

#![forbid(unsafe_code)]

mod address;
mod guard;
mod machine;
mod net;
#[doc(hidden)]
pub mod program;
mod proxy;
mod settings;

pub use address::{AddressError, RelayAddress};
pub use machine::{
    Cause, Collection, ComparisonId, Counts, Differences, Effect, End, Finding, Input, Limits,
    Machine, Phase, Progress, RecentIds, ReconcileError, ReconcileStep, Record, RelayLimits,
    SetStep, Side, Summary, UpstreamReport, UpstreamState, split_filter,
};
pub use net::{
    Connection, ConnectionError, Connector, HostShare, LocalSet, LocalStore, LoginSigner, Mirror,
    Pool, Records, RecordsCopy, Target, note_removal, stored_set,
};
pub use proxy::Proxy;
pub use settings::{AuthAt, Budget, Direction, Inboxes, Mode, Settings};
