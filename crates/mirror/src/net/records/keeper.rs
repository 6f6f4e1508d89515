//! Loads and saves one mirror's sync state, and invalidates it when the store changes.

use std::error::Error;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use parking_lot::Mutex;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::Instant;
use zeolite_plugin::revision;
use zeolite_proto::{Filter, LogThrottle};

use super::{
    Records, RejectionInputs, StoreCheckpoint, SyncStateFile, VERSION, digest, prepare_dir,
    removals, remove_unused, replace_file,
};
use crate::machine::{Machine, Span};
use crate::settings::Settings;

/// Write rate limit for the sync state: a 100 kB file is saved at most once a second.
const SAVED_BYTES_PER_S: u64 = 100_000;

/// Minimum interval between identical warnings. A collector has thousands of sync state files,
/// which tend to fail together.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);

/// How often a running mirror looks for a new policy state. A web of trust changes all the time.
const POLICY_CHECK_INTERVAL: Duration = Duration::from_secs(24 * 3600);

const SAVE_WARNING: &str = "cannot save the sync state";
const LOAD_WARNING: &str = "cannot use the saved sync state; starting a full resync";

type BoxError = Box<dyn Error + Send + Sync>;

pub(in crate::net) struct SyncStatePersister {
    name: String,
    path: PathBuf,
    records: Records,
    terms: RejectionInputs,
    /// The byte offset up to which the removal journal has been applied.
    removals: u64,
    /// [`Machine::sync_state_revision`] at the latest save.
    saved_changes: u64,
    /// The save in progress, which returns the earliest time for the next one.
    saving: Option<JoinHandle<Result<Instant, BoxError>>>,
    next_save: Instant,
    next_policy_check: Instant,
}

impl SyncStatePersister {
    /// Resumes the machine from its saved state, if that matches the store. The file is keyed by
    /// `login`, since each key may see different events, and by `purpose` or else the filters.
    /// Returns `None` if sync state cannot be persisted.
    pub(in crate::net) async fn load(
        records: Records,
        policy_state: &str,
        login: &str,
        purpose: Option<String>,
        machine: &mut Machine,
    ) -> Option<Self> {
        let name = machine.settings().name.clone();
        let path = records.dir().join(file_name(machine.settings(), login, purpose));
        let reading = {
            let (records, path, name) = (records.clone(), path.clone(), name.clone());
            spawn_blocking(move || read_valid_state(&records, &path, &name))
        };
        let (saved, removals) = match reading.await.ok()? {
            Ok(prepared) => prepared,
            Err(error) => {
                if is_warning_due(&name, SAVE_WARNING) {
                    let dir = records.dir();
                    tracing::warn!(mirror = %name, %error, dir = %dir.display(), "{SAVE_WARNING}");
                }
                return None;
            }
        };
        let mut keeper = Self {
            name,
            path,
            records: records.clone(),
            terms: rejection_inputs(policy_state, machine.settings()),
            removals,
            saved_changes: 0,
            saving: None,
            next_save: Instant::now(),
            next_policy_check: Instant::now() + POLICY_CHECK_INTERVAL,
        };
        if let Some(saved) = saved {
            machine.resume(saved.record);
            match saved.terms {
                Some(terms)
                    if terms.settings != keeper.terms.settings
                        && terms.exact_settings != keeper.terms.exact_settings =>
                {
                    machine.retry_all()
                }
                Some(terms) if terms.policy_state == keeper.terms.policy_state => {}
                _ => machine.retry_blocked(),
            }
            keeper.records.rules = saved.rules;
            keeper.removals = saved.removals;
            keeper.apply_store_changes(records, machine);
        }
        Some(keeper)
    }

    /// Applies policy changes and newly journalled removals to the machine.
    fn apply_store_changes(&mut self, records: Records, machine: &mut Machine) {
        machine.set_store_evicts(records.rules.evicts);
        if records.rules != self.records.rules {
            machine.on_policy_change(self.records.rules.evicts);
        }
        self.records = records;
        let dir = self.records.dir();
        let (spans, bytes) = removals::read_after(&dir, self.removals).unwrap_or_else(|_| {
            // The directory was removed. If recreating it fails, the next save reports the error.
            _ = prepare_dir(&dir);
            (vec![Span::ALL], 0)
        });
        spans.into_iter().for_each(|span| machine.mark_unsynced(span));
        self.removals = bytes;
    }

    /// Once a day, retries the rejected events if the policy state has changed.
    pub(in crate::net) fn check_policy_state(
        &mut self,
        read: impl FnOnce() -> String,
        machine: &mut Machine,
    ) {
        if Instant::now() < self.next_policy_check {
            return;
        }
        self.next_policy_check = Instant::now() + POLICY_CHECK_INTERVAL;
        let policy_state = digest(read());
        if policy_state != self.terms.policy_state {
            self.terms.policy_state = policy_state;
            machine.retry_blocked();
        }
    }

    /// Starts a save if the state has changed and the rate limit allows it. Call once a second.
    pub(in crate::net) async fn save_if_due(&mut self, records: Records, machine: &mut Machine) {
        self.apply_store_changes(records, machine);
        if self.saving.as_ref().is_some_and(JoinHandle::is_finished) {
            self.end_save().await;
        }
        if self.saving.is_none() && Instant::now() >= self.next_save {
            self.begin_save(machine);
        }
    }

    /// Saves the sync state one last time at shutdown.
    pub(in crate::net) async fn close(mut self, machine: &Machine) {
        self.end_save().await;
        self.begin_save(machine);
        self.end_save().await;
    }

    fn begin_save(&mut self, machine: &Machine) {
        let changes = machine.sync_state_revision();
        if std::mem::replace(&mut self.saved_changes, changes) == changes {
            return;
        }
        let record = machine.record();
        let Records { store, rules } = self.records.clone();
        let (path, removals) = (self.path.clone(), self.removals);
        let terms = Some(self.terms.clone());
        self.saving = Some(spawn_blocking(move || {
            // Every event that the sync state covers is committed, so the checkpoint includes it.
            let store = StoreCheckpoint::of(&store)?;
            let saved = SyncStateFile { version: VERSION, store, rules, terms, removals, record };
            let json = serde_json::to_vec(&saved)?;
            replace_file(&path, &json)?;
            Ok(Instant::now() + Duration::from_secs(json.len() as u64 / SAVED_BYTES_PER_S))
        }));
    }

    async fn end_save(&mut self) {
        let Some(saving) = self.saving.take() else { return };
        match saving.await {
            Ok(Ok(next_save)) => self.next_save = next_save,
            Ok(Err(error)) => {
                self.saved_changes = 0;
                if is_warning_due(&self.name, SAVE_WARNING) {
                    let file = self.path.display();
                    tracing::warn!(mirror = %self.name, %error, %file, "{SAVE_WARNING}");
                }
            }
            // The runtime is shutting down.
            Err(_) => {}
        }
    }
}

/// Hashes `since` and `until` by the log2 of their age, so `--since 30d` is stable across restarts.
fn rejection_inputs(policy_state: &str, settings: &Settings) -> RejectionInputs {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let bounds = settings.all_filters().iter().flat_map(|filter| [filter.since, filter.until]);
    let times: Vec<_> = bounds.map(|bound| Some(bound?.0)).collect();
    let ages: Vec<_> =
        times.iter().map(|time| now.checked_sub((*time)?)?.checked_ilog2()).collect();
    let plugin = settings.up_plugin.as_deref().map(revision);
    RejectionInputs {
        policy_state: digest(policy_state),
        settings: digest(format!("{ages:?} {plugin:?}")),
        exact_settings: Some(digest(format!("{times:?} {plugin:?}"))),
    }
}

/// The name is a hash, because the URL may contain a secret. It excludes `since` and `until`,
/// because relative times change at every start.
fn file_name(settings: &Settings, login: &str, purpose: Option<String>) -> String {
    let timeless =
        |filter: &Filter| Filter { since: None, until: None, ..filter.clone() }.to_string();
    let filters: Vec<String> = settings.all_filters().iter().map(timeless).collect();
    let purpose = purpose.unwrap_or_else(|| filters.join(" "));
    digest(format!("{} {login} {purpose}", settings.url.url())) + ".json"
}

/// Returns the saved state, if it is valid for this store, and the removal journal's length.
fn read_valid_state(
    records: &Records,
    path: &Path,
    name: &str,
) -> Result<(Option<SyncStateFile>, u64), BoxError> {
    let dir = records.dir();
    prepare_dir(&dir)?;
    let (_, removals) = removals::read_after(&dir, u64::MAX)?;
    let json = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            // Ignore errors: another mirror may be sweeping concurrently.
            _ = remove_unused(&dir);
            return Ok((None, removals));
        }
        json => json?,
    };
    let why = match serde_json::from_slice::<SyncStateFile>(&json) {
        Ok(saved) if saved.version != VERSION => "it is of another version",
        Ok(saved) if saved.store.is_ancestor_of(&records.store, saved.rules.evicts)? => {
            return Ok((Some(saved), removals));
        }
        Ok(_) => "the store is older than the record, or another one",
        Err(_) => "it is damaged, or of another version",
    };
    // Delete the file, or it could appear valid once the store has grown past its checkpoint.
    _ = fs::remove_file(path);
    if is_warning_due(name, LOAD_WARNING) {
        tracing::warn!(mirror = %name, why, "{LOAD_WARNING}");
    }
    Ok((None, removals))
}

/// Rate-limits each warning per mirror. The table is process-wide, like the log.
fn is_warning_due(mirror: &str, warning: &'static str) -> bool {
    static WARNINGS: Mutex<LogThrottle<(String, &str)>> =
        Mutex::new(LogThrottle::new(1, WARNING_INTERVAL));
    WARNINGS.lock().allows((mirror.to_owned(), warning), Instant::now().into_std())
}
