//! Everything that the `zeolite-relay` and `zeolite-mirror` binaries need beyond the embedding API.
//! These names may change in any release.

pub mod audit {
    pub use crate::cluster::own_address;
    pub use crate::data_dir::audit::{AuditEntry, AuditLog};
}

pub mod backup_status {
    pub use crate::data_dir::backup_status::{BackupRun, problems};
}

pub mod clock {
    pub use crate::system::clock::{now, steady};
}

pub mod control {
    pub use crate::service::control::{
        AccessSummary, Audience, CollectorSummary, MirrorSummary, PolicyRefusal, Problem,
        RelayStatus, RunningRelay, Severity, UpstreamSummary,
    };
}

pub mod crash {
    pub use crate::system::crash::{Allocator, ExitLock, explain};
}

pub mod data_dir {
    pub use crate::data_dir::policy::PolicyState;
    pub use crate::data_dir::secret_key::SecretKey;
    pub use crate::data_dir::{
        FilesCopy, REPAIR_ADVICE, advise, archive_versions, check_served_rules, exempt,
        has_read_restrictions, is_damage, is_exposure, is_for_members, is_unfinished_copy,
        keeps_protected, open, open_to_read, private_kinds_in_force, remember_access,
        remember_access_in_copy, sign_of_lost_events, store_options, with_kept_app_data,
    };
}

pub mod forwarding {
    pub use crate::data_dir::forwarding::{OtherTables, forget, resume};
}

pub mod identity {
    pub use crate::system::identity::{act_as_owner, as_owner, as_root, at_named_path, open_named};
}

pub mod permissions {
    pub use crate::system::permissions::explain;
}

pub mod restore {
    pub use crate::data_dir::restore::{
        BackupAge, LABEL_BYTES_MAX, LABEL_FILE, Lineage, Relation, StateFiles, check_members,
        has_only_own_events, is_unused,
    };
    pub use crate::upkeep::removal::archived_at;
}

pub mod retention {
    pub use crate::ingest::{LEFT_OUT, Ticket};
    pub use crate::upkeep::members::ContactLists;
    pub use crate::upkeep::retention::intake::Intake;
    pub use crate::upkeep::retention::loads::{ImportLoad, load_problems};
    pub use crate::upkeep::retention::size_limit::{SizeUsage, fitting_limit, history_s};
    pub use crate::upkeep::retention::{Cause, Pass, Report, Slice, settle_arrivals};
}

pub mod service {
    pub use crate::ingest::EventGate;
    pub use crate::metrics::Metrics;
    pub use crate::mirrors::job::JobRequest;
    pub use crate::mirrors::upload_view::UploadView;
    pub use crate::service::job::run_job;
    pub use crate::service::mirror_process::{MirrorProcess, StatusSocket};
    pub use crate::service::signals::ignore_hangups;
    pub use crate::service::store_loan::StoreLoan;
    pub use crate::service::temporary::serve_temporarily;
}

pub mod system {
    pub use crate::system::escape::escape_controls;
    pub use crate::system::log::{Log, with_priority};
    pub use crate::system::signature::EventVerifier;
    pub use crate::system::{
        default_pool_size, lower_thread_priority, make_room_for_upstreams, random_bytes,
        tune_allocator_for_pools,
    };
}

pub mod watermark_file {
    pub use crate::data_dir::watermark_file::{is_outdated, read, write};
}
