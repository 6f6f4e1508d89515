//! Runs mirrors inside a relay process.

mod collector_metrics;
mod core_link;
pub(crate) mod job;
mod publish;
mod set;
mod setup;
mod status;
mod store;
pub(crate) mod summary;
mod upload_feed;
pub(crate) mod upload_view;

use std::collections::BTreeSet;
use std::path::Path;

use tokio_util::sync::CancellationToken;
use zeolite_mirror::{Direction, Inboxes, Mirror, Pool, Settings, Target};
use zeolite_proto::Filter;

pub(crate) use job::{Job, JobRequest, JobResult};
pub(crate) use set::MirrorSet;
pub(crate) use setup::MirrorSetup;
pub use status::MirrorStatus;
pub(crate) use status::{is_connected, is_live};
pub use store::MirroredStore;
pub(crate) use upload_view::{UploadView, held_back_warning};

use self::setup::{Dialer, probe_plugins};
use crate::config::Config;
use crate::server::Core;

/// Spawns a mirror that runs while the core is serving. It shares a [`Pool`] and the `[upstreams]`
/// budget with the core's other mirrors.
pub fn start(core: &Core, settings: &Settings) -> anyhow::Result<MirrorStatus> {
    if let Some(warning) = upload_warning(core.config(), settings) {
        tracing::warn!("{warning}");
    }
    let target = Target::Store(MirroredStore::new(core, settings));
    let (mirror, status) = mirror_into(settings.clone(), target, None)?;
    core.spawn(status.clone().watch(&core.app().metrics));
    let stopping = core.stopping().clone();
    let serving = core.serving.clone();
    let pool = core.pool().clone();
    core.spawn_mirror(async move {
        if stopping.run_until_cancelled(serving.cancelled()).await.is_some() {
            run(mirror, pool, stopping).await;
        }
    });
    Ok(status)
}

/// Builds a mirror and its status handle. `ca` is a file of additional CA certificates to trust.
pub fn mirror_into<S>(
    settings: Settings,
    target: Target<S>,
    ca: Option<&Path>,
) -> anyhow::Result<(Mirror<S>, MirrorStatus)> {
    anyhow::ensure!(
        settings.down_plugin.is_none() || matches!(target, Target::Store(_)),
        "down_plugin needs a store; with --into, that relay's write policy plugin checks the events"
    );
    probe_plugins(&settings, &mut BTreeSet::new())?;
    Ok(Dialer::load(&settings, ca)?.into_mirror(settings, target))
}

/// Returns a warning if this mirror restores events from a members-only relay.
pub fn upload_warning(config: &Config, mirror: &Settings) -> Option<String> {
    if !config.auth.members_only || mirror.dry_run {
        return None;
    }
    let what = if mirror.restore_anyway.sends_unconfirmed() {
        "sends its people's events to their write relays, including events that members published \
         only here"
    } else if mirror.restore {
        "sends its people's events to their write relays, if another relay served them without a login"
    } else {
        return None;
    };
    Some(format!("only members may read this relay, and mirror {} {what}", mirror.name))
}

/// Describes each load of a mirror that does not fit in the core's store.
pub fn size_limit_warnings(core: &Core) -> Vec<String> {
    core.app().load_warnings()
}

/// A canonical string of what a mirror syncs. Omits `since` and `until`, which may be relative.
/// Its hash is saved, and compared between cluster nodes, so the spellings must not change.
pub(crate) fn describe(table: &Settings) -> String {
    let Settings { dir, follows, inboxes, restore, allow_private, live_only, .. } = table;
    let dir = match dir {
        Direction::Down => "Down",
        Direction::Up => "Up",
        Direction::Both => "Both",
    };
    let inboxes = match inboxes {
        Inboxes::All => "All",
        Inboxes::People => "People",
        _ => "None",
    };
    let mut parts =
        vec![format!("{dir} {follows} {inboxes} {restore} {allow_private} {live_only}")];
    parts.extend(table.upstreams().iter().map(|address| address.url().to_owned()));
    parts.extend(table.people.iter().map(ToString::to_string));
    for filter in table.all_filters().iter() {
        parts.push(Filter { since: None, until: None, ..filter.clone() }.to_string());
    }
    parts.sort();
    parts.join(" ")
}

/// Runs a relay's mirror, and logs an error if it ends before `stop` is cancelled.
async fn run(mirror: Mirror<MirroredStore>, pool: Pool, stop: CancellationToken) {
    let name = mirror.settings.name.clone();
    let summary = mirror.run_in(pool, stop.clone()).await;
    if !stop.is_cancelled() {
        tracing::error!(mirror = %name, end = %summary.end, "a mirror has ended");
    }
}
