//! A mirror that has several upstreams, or that finds them in people's relay lists (the outbox model, NIP-65).
//!
//! ```text
//!   store --> lists --> planner --> live --> scheduler --> sessions --> workers --> store
//!                          ^                   |   ^          |
//!                          +--dead or moved----+   +--updates-+
//!                                              |
//!                                            state --> file
//! ```
//!
//! Each sync session runs its own state machine. The planner and the scheduler perform no IO.
//!
//! - Only the store determines what has been collected. Saved state merely avoids repeated work.
//! - A listed relay must pass the destination check in the planner, and again after each DNS lookup.
//! - A restore sends only the events that `own_events` allows, and only once the scheduler has cleared the person.

mod confirm_public;
mod context;
mod failure;
mod filter_builder;
mod job;
mod list_history;
mod lists;
mod live_relays;
mod own_events;
mod people_stats;
mod planner;
mod public_ids;
mod restore;
mod saved_state;
mod scheduler;
mod sessions;
mod upstream;
mod urls;

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use zeolite_client::Connector;
use zeolite_proto::{PubKey, Timestamp};

use self::context::ContextReader;
use self::failure::LocalFailure;
use self::lists::{ListReader, Lists};
use self::own_events::OwnEvents;
use self::people_stats::PeopleStats;
pub use self::public_ids::FILE as PUBLIC_IDS_FILE;
use self::saved_state::CollectorState;
use self::scheduler::{Scheduler, SessionBudget};
use self::sessions::Sessions;
use crate::machine::{Collection, Counts, End, Phase, Progress, Summary};
use crate::net::{
    CopyCounter, LocalStore, Pool, Records, Target, WorkerSetup, digest, signer_pubkey,
};
use crate::settings::RestoreAnyway;

/// The longest and shortest intervals at which the lists and the schedule are polled.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(250);
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(2);

/// Planning and scheduling each pause for this multiple of their last duration. With thousands of relays, something
/// changes all the time, so they would otherwise run continuously.
const IDLE_TIME_FACTOR: u32 = 8;

/// The interval between reports, and between checks for removed lists.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The interval at which the people's names and event counts are refreshed, unless a person is added.
const STATS_INTERVAL: Duration = Duration::from_secs(60);

/// Write rate limit for the saved state, which takes 2 MB for 5,000 relays.
const SAVED_BYTES_PER_S: usize = 200_000;

struct Collector {
    name: String,
    scheduler: Scheduler,
    pool: Pool,
    connector: Connector,
    progress: watch::Sender<Progress>,
    records: Option<Records>,
    /// `None` if no people are configured, and while a blocking task owns the reader.
    lists: Option<ListReader>,
    /// `None` if the `context` setting is off, and while a blocking task owns the reader.
    context: Option<ContextReader>,
    /// `None` if no people are configured.
    own: Option<Arc<OwnEvents>>,
    restore_anyway: RestoreAnyway,
    /// The Unix time at startup, and the monotonic instant from which it is advanced.
    start: (Duration, Instant),
    replan_at: Instant,
    report_at: Instant,
    stats_due_at: Instant,
    save_at: Instant,
    has_warned: bool,
}

/// Runs the collector until `stop` is cancelled or a one-shot run finishes.
pub(crate) async fn run<S: LocalStore>(
    run: WorkerSetup<S>,
    pool: Pool,
    stop: CancellationToken,
) -> Summary {
    let _counted = pool.add_collector();
    let mut collector = match Collector::new(&run, &pool).await {
        Ok(collector) => collector,
        Err(failure) => return Summary { end: failure.into(), counts: Counts::default() },
    };
    let store = collector.records.as_ref().map(|records| records.store().clone());
    let first_seq = store.as_ref().map(|store| store.last_seq());
    let copy_counter =
        (collector.lists.is_some() && pool.counts_copies()).then(CopyCounter::default);
    let mut sessions = Sessions::new(run, pool, copy_counter.clone(), collector.own.clone());
    let end = collector.collect(&mut sessions, &stop).await;
    sessions.stop(&mut collector.scheduler).await;
    collector.save().await;
    if end == End::Stopped {
        // The report can do without names if the store cannot be read.
        _ = collector.refresh_people_stats().await;
    }
    let mut single_copies = None;
    if let (Some(copy_counter), Some(store), Some(after)) = (copy_counter, store, first_seq) {
        let counting = spawn_blocking(move || copy_counter.single_copies(&store, after));
        single_copies = counting.await.unwrap_or_default();
    }
    let progress = Progress { phase: Phase::Finished, ..collector.report(single_copies.as_ref()) };
    let counts = progress.counts.clone();
    collector.progress.send_replace(progress);
    Summary { end, counts }
}

impl Collector {
    async fn new<S: LocalStore>(run: &WorkerSetup<S>, pool: &Pool) -> Result<Self, LocalFailure> {
        let settings = run.settings.clone();
        settings.check_people()?;
        let records = match &run.target {
            Target::Store(store) if !settings.dry_run || settings.restore => store.records(),
            _ => None,
        };
        let own = match &records {
            _ if settings.people.is_empty() => None,
            Some(records) => {
                let store = records.store().clone();
                let settings = settings.clone();
                let opening = spawn_blocking(move || OwnEvents::open(store, &settings));
                Some(Arc::new(opening.await?))
            }
            None => return Err(LocalFailure::NoStore),
        };
        let own_urls = run.target.store().map(|store| store.own_urls()).unwrap_or_default();
        let lists = own.clone().map(|own| ListReader::new(own, &settings, own_urls));
        let context = own.clone().filter(|_| settings.context).map(ContextReader::new);
        let wall = UNIX_EPOCH.elapsed().unwrap_or_default();
        let name = settings.name.clone();
        let saved_state = load_state(records.clone(), name.clone(), wall).await;
        let login =
            run.signer.as_ref().and_then(|signer| PubKey::from_hex(&signer_pubkey(signer)).ok());
        let now = Instant::now();
        Ok(Self {
            name,
            own,
            restore_anyway: settings.restore_anyway,
            scheduler: Scheduler::new(
                settings,
                login,
                saved_state,
                RandomState::new().hash_one(()),
            ),
            pool: pool.clone(),
            connector: run.upstream.clone(),
            progress: run.progress.clone(),
            records,
            lists,
            context,
            start: (wall, now),
            replan_at: now,
            report_at: now,
            stats_due_at: now,
            save_at: now,
            has_warned: false,
        })
    }

    /// The current Unix time.
    fn now(&self) -> Duration {
        self.start.0 + self.start.1.elapsed()
    }

    async fn collect<S: LocalStore>(
        &mut self,
        sessions: &mut Sessions<S>,
        stop: &CancellationToken,
    ) -> End {
        let mut has_updates = false;
        loop {
            let is_report_due = Instant::now() >= self.report_at;
            if Instant::now() >= self.replan_at {
                if let Err(failure) = self.replan(is_report_due).await {
                    return failure.into();
                }
                has_updates = false;
                if self.scheduler.is_done(self.now()) {
                    return self
                        .refresh_people_stats()
                        .await
                        .map_or_else(End::from, |()| self.scheduler.end());
                }
            }
            let began = Instant::now();
            let now = self.now();
            sessions.run_actions(&mut self.scheduler, now);
            let rest =
                POLL_INTERVAL_MIN.max(began.elapsed() * IDLE_TIME_FACTOR).min(POLL_INTERVAL_MAX);
            if is_report_due {
                sessions.forward_progress(&mut self.scheduler, now);
                self.publish_progress();
            }
            if Instant::now() >= self.save_at {
                self.save().await;
            }
            let mut wake_at = began + POLL_INTERVAL_MAX;
            if has_updates {
                wake_at = wake_at.min(self.replan_at);
            }
            loop {
                tokio::select! {
                    biased;
                    () = stop.cancelled() => return End::Stopped,
                    () = sleep_until(wake_at) => break,
                    update = sessions.next() => {
                        let now = self.now();
                        sessions.forward_update(update, &mut self.scheduler, now);
                        has_updates = true;
                        if self.scheduler.is_waiting_for_replan() {
                            self.replan_at = began;
                        }
                        wake_at = wake_at.min(began + rest);
                    }
                }
            }
        }
    }

    async fn replan(&mut self, checks_removals: bool) -> Result<(), LocalFailure> {
        let began = Instant::now();
        let lists = self.read_lists(checks_removals).await?;
        let (sockets, catch_ups) = self.pool.collector_budget();
        let share = self.pool.share();
        let is_assigned = |host: &str| share.as_ref().is_none_or(|share| share(host));
        let had_caught_up = self.scheduler.has_caught_up();
        if let Some(records) = self.records.as_ref().filter(|_| checks_removals) {
            self.scheduler.set_store_revision(records.revision());
        }
        self.scheduler.replan(
            self.now(),
            lists,
            SessionBudget { sockets, catch_ups },
            &is_assigned,
        );
        self.count_withheld_events().await?;
        self.search_context().await?;
        if !self.scheduler.has_read_people(self.now()) {
            self.stats_due_at = began;
        } else if began >= self.stats_due_at {
            self.refresh_people_stats().await?;
        }
        if self.scheduler.has_caught_up() != had_caught_up {
            self.report_at = Instant::now();
        }
        self.replan_at = Instant::now() + REPORT_INTERVAL.min(began.elapsed() * IDLE_TIME_FACTOR);
        Ok(())
    }

    async fn count_withheld_events(&mut self) -> Result<(), LocalFailure> {
        if let (Some(own), Some(filters)) = (&self.own, self.scheduler.take_recount_filters()) {
            let anyway = self.restore_anyway;
            let held = own.spawn_read(move |own| own.withheld_events(&filters, anyway)).await?;
            self.scheduler.set_withheld_events(held);
        }
        Ok(())
    }

    async fn refresh_people_stats(&mut self) -> Result<(), LocalFailure> {
        if let Some(own) = &self.own {
            let tracked_people = self.scheduler.tracked_people();
            let people_stats =
                own.spawn_read(move |own| PeopleStats::read(own, &tracked_people)).await?;
            self.scheduler.set_people_stats(people_stats);
        }
        self.stats_due_at = Instant::now() + STATS_INTERVAL;
        Ok(())
    }

    async fn search_context(&mut self) -> Result<(), LocalFailure> {
        let now = self.now();
        let Some(mut reader) = self.context.take_if(|_| self.scheduler.is_context_due(now)) else {
            return Ok(());
        };
        let everybody = self.scheduler.tracked_people().everybody;
        let (wall, seeks_removals) =
            (Timestamp(now.as_secs()), self.scheduler.is_context_removal_due(now));
        let reading =
            spawn_blocking(move || (reader.read(&everybody, wall, seeks_removals), reader));
        let (missing, mut reader) = reading.await?;
        if !self.scheduler.search_context(&missing?, now) {
            reader.clear_targets();
        }
        self.context = Some(reader);
        Ok(())
    }

    async fn read_lists(&mut self, checks_removals: bool) -> Result<Option<Lists>, LocalFailure> {
        let Some(mut reader) = self.lists.take() else { return Ok(None) };
        let reading = spawn_blocking(move || (reader.read_if_changed(checks_removals), reader));
        let (lists, reader) = reading.await?;
        self.lists = Some(reader);
        Ok(lists?)
    }

    fn report(&self, single_copies: Option<&HashMap<u32, u64>>) -> Progress {
        let traffic = self.connector.traffic();
        let collection = Collection {
            bytes_received: traffic.received,
            bytes_sent: traffic.sent,
            ..self.scheduler.collection(single_copies)
        };
        Progress { collection: Some(Arc::new(collection)), ..self.scheduler.progress() }
    }

    fn publish_progress(&mut self) {
        let progress = self.report(None);
        self.progress.send_if_modified(|published| {
            let is_new = *published != progress;
            *published = progress;
            is_new
        });
        self.report_at = Instant::now() + REPORT_INTERVAL;
    }

    async fn save(&mut self) {
        let Some(records) = self.records.clone() else { return };
        let Some(saved_state) = self.scheduler.take_unsaved_state(self.now()) else { return };
        let file = state_file_name(&self.name);
        let saving = spawn_blocking(move || {
            let json = serde_json::to_vec(&saved_state)?;
            records.write_file(&file, &json).map(|()| json.len())
        });
        match saving.await {
            Ok(Ok(bytes)) => {
                let wait = Duration::from_secs_f64(bytes as f64 / SAVED_BYTES_PER_S as f64);
                self.save_at = Instant::now() + wait.max(POLL_INTERVAL_MAX);
                self.has_warned = false;
            }
            Ok(Err(error)) if !std::mem::replace(&mut self.has_warned, true) => {
                tracing::warn!(mirror = %self.name, %error, "cannot save the collector state");
            }
            _ => {}
        }
    }
}

fn state_file_name(name: &str) -> String {
    format!("collector-{}.json", digest(name))
}

async fn load_state(records: Option<Records>, name: String, now: Duration) -> CollectorState {
    let Some(records) = records else { return CollectorState::default() };
    let loading = spawn_blocking(move || {
        let why = match records
            .read_file(&state_file_name(&name))
            .map(|json| CollectorState::read(&json, now))
        {
            Ok(Some(saved_state)) => return saved_state,
            Ok(None) => "they are damaged, or of another version".to_owned(),
            Err(error) if error.kind() == ErrorKind::NotFound => return CollectorState::default(),
            Err(error) => error.to_string(),
        };
        let what = "cannot use the saved collector state; reconnecting to every relay";
        tracing::warn!(mirror = %name, why, "{what}");
        CollectorState::default()
    });
    loading.await.unwrap_or_default()
}
