//! Mirroring: keeps a store, or a second relay, equal to an upstream relay (NIP-77).
//!
//! `machine` decides what to do, without any IO. `net` has the sockets and the worker that carries it
//! out. [`Mirror::run`] puts both together.

#![forbid(unsafe_code)]

mod address;
mod machine;
mod net;
mod proxy;
mod settings;

pub use address::{AddressError, RelayAddress};
pub use machine::{
    ComparisonId, Counts, Differences, Effect, End, Input, Limits, Machine, Phase, Progress,
    RecentIds, ReconcileError, ReconcileStep, RelayLimits, SetStep, Side, Summary,
};
pub use net::{
    Connection, ConnectionError, Connector, LocalSet, LocalStore, LoginSigner, Mirror, Target,
    stored_set,
};
pub use proxy::Proxy;
pub use settings::{Direction, Mode, Settings};
