//! Several nodes as one relay. `docs/cluster-nats.md` says how to run them.
//!
//! `machine` decides, without any IO: what to publish, when to compare stores, and whether a node
//! is healthy. `net` carries that out with NATS JetStream; [`StreamWorker`] puts both together.
//! The relay adds the mirrors between nodes, which work without NATS. [`Roster`] says which
//! node calls a host for the collectors.

#![forbid(unsafe_code)]

pub mod limits;
mod machine;
mod message;
mod net;
mod roster;
mod settings;

pub use machine::{ComparisonStart, NodeState, NodeStatus, PullPlan, StreamPosition};
pub use message::{ClusterKey, EventBatch};
pub use net::{LocalNode, NatsError, PublishQueue, Servers, StreamWorker, Ticket};
pub use roster::Roster;
pub use settings::{Acknowledge, Settings};
