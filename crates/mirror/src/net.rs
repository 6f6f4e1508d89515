//! The state machine's IO: sockets, the local store and saved sync state, driven by `worker`.

mod anonymous_access;
mod copy_counter;
mod live_positions;
mod pool;
mod public_private_split;
mod records;
mod store;
mod up_policy;
mod worker;

pub use pool::{HostShare, Pool};
pub use records::{Records, RecordsCopy};
pub(crate) use store::READ_SLICE;
pub use store::{LocalSet, LocalStore, LogBatch, stored_set, visible_set};
pub use worker::{LoginSigner, Target};

pub(crate) use copy_counter::CopyCounter;
pub(crate) use pool::SocketLease;
pub(crate) use records::digest;
pub(crate) use worker::{CaughtUp, SessionOptions, WorkerResult, WorkerSetup, signer_pubkey};
