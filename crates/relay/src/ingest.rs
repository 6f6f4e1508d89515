//! The way of each event into the relay, from clients and from mirrors. `docs/internals/relay.md` shows the
//! stages.
//!
//! A verifier takes what is queued at the moment as one slice. Slices are numbered, and admitted in this
//! order, so the events of a connection are admitted in the order in which they came.

mod admit;
mod brake;
mod commit;
mod daily_quota;
mod fair_queue;
mod file_growth;
mod gate;
mod intake;
mod origin;
mod pace;
pub(crate) mod plugin;
mod preload;
mod queue;
mod quota;
mod recheck;
mod replacement;
mod replicate;
mod screen;
mod stride;
mod verify;

pub(crate) use admit::{AdmitterIn, AdmitterThread, Removals, is_banned};
pub(crate) use brake::{Brake, Publishers};
pub(crate) use commit::{CommitterIn, commit};
pub(crate) use daily_quota::DailyQuota;
pub(crate) use file_growth::FileGrowth;
pub use gate::EventGate;
pub(crate) use gate::check_policy;
pub(crate) use intake::Ingest;
pub(crate) use origin::{BatchOutcomes, Upstream, Verification};
pub(crate) use pace::Pacer;
pub(crate) use preload::{Pool, Preloader};
pub(crate) use queue::{Queue, Received, SubmissionBatch};
pub(crate) use quota::{Charge, NO_ROOM, Permanence, Quota};
pub(crate) use recheck::PolicyStamp;
pub(crate) use replicate::{AnswerTicket, Replication};
pub(crate) use screen::Screen;
pub(crate) use stride::{GrowthAlarm, stride_bytes};
pub(crate) use verify::Verifiers;
