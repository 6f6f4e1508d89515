//! Helpers that commands use to open the store and scan it in time slices.

use std::io;
use std::time::Duration;

use zeolite_proto::{EventRef, Filter, Seq};
use zeolite_store::{
    ArchiveWalk, DATA_FILE, LogCursor, OpenError, Scan, ScanState, SliceBudget, Store, Writer,
};

use zeolite_relay::cli::clock::now;
use zeolite_relay::cli::data_dir;
use zeolite_relay::config::Config;

pub(crate) use zeolite_relay::cli::data_dir::open_to_read;

/// Work limit per read snapshot. A long-lived snapshot stops LMDB from reusing freed pages.
pub(crate) const SLICE_BUDGET: SliceBudget =
    SliceBudget { events_max: 4096, time_max: Duration::from_millis(100) };

/// Log scans use larger slices: read-ahead restarts with each, and needs megabytes to ramp up.
pub(crate) const LOG_SLICE_BUDGET: SliceBudget =
    SliceBudget { events_max: 65_536, time_max: Duration::from_millis(250) };

/// How many times a log scan extends to include events that another process has appended. Each
/// round is shorter than the previous one.
const SCAN_EXTENSIONS_MAX: usize = 8;

/// Describes the tables that another program keeps in the store's file, if there are any.
pub(super) fn foreign_tables_warning(config: &Config) -> Option<String> {
    let names = zeolite_store::foreign_tables(&config.db);
    (!names.is_empty()).then(|| {
        format!(
            "{DATA_FILE} also holds the tables of another program, such as strfry or nosfry: {}. \
             zeolite does not serve, check or repair the events in them. To migrate those events, \
             export them with that program; see docs/migration.md",
            names.join(", ")
        )
    })
}

/// Fails if there is no store, which [`open_to_write`] would create.
pub(crate) fn ensure_exists(config: &Config) -> anyhow::Result<()> {
    let is_missing = match std::fs::metadata(config.db.join(DATA_FILE)) {
        Ok(file) => file.len() == 0,
        // Leave other errors to the open call, which explains them better.
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    };
    anyhow::ensure!(
        !is_missing,
        "{}; pass the same --config or --db as the relay",
        OpenError::Missing(config.db.clone())
    );
    Ok(())
}

/// Opens the store for writing, creating it if necessary. If another process holds the lock, the
/// error names that process and includes `advice`.
pub(crate) fn open_to_write(config: &Config, advice: &str) -> anyhow::Result<(Store, Writer)> {
    // Commands have no logger, so install a temporary one to show store migration messages.
    let log = tracing_subscriber::fmt().with_writer(io::stderr).with_ansi(false);
    let log = log.without_time().with_level(false).with_target(false).finish();
    let open = || {
        let config = &data_dir::with_kept_app_data(config, None);
        let (store, admitter, committer) =
            data_dir::open(&config.db, data_dir::store_options(config))?;
        data_dir::remember_access(config, &store)?;
        data_dir::archive_versions(config, &store);
        anyhow::Ok((store, Writer::new(admitter, committer)))
    };
    match tracing::subscriber::with_default(log, open) {
        Ok(opened) => Ok(opened),
        Err(error) if is_in_use(&error) => {
            Err(anyhow::anyhow!("cannot write to the store: {error}; {advice}"))
        }
        Err(error) => Err(error.context("cannot write to the store")),
    }
}

pub(crate) fn is_in_use(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(OpenError::InUse { .. }))
}

/// A cursor that starts after `position`. An empty filter list matches everything.
pub(crate) fn log_cursor(filters: &[Filter], position: Seq) -> LogCursor {
    let filters = if filters.is_empty() { vec![Filter::default()] } else { filters.to_vec() };
    LogCursor::new(filters, position)
}

/// Iterates over the events that match a set of filters, one time slice at a time.
pub(crate) struct EventCursor<'a> {
    store: &'a Store,
    filters: &'a [Filter],
    order: Order,
    /// How many more times to pick up concurrent writes after reaching the end. Without this, both
    /// versions of an event that is replaced during the scan could be missed.
    refreshes_left: usize,
}

enum Order {
    Newest(Scan),
    Log { cursor: LogCursor, through: Seq },
    Archive(ArchiveWalk),
}

impl<'a> EventCursor<'a> {
    /// Yields each match once, newest first, like a relay with no limits. Replacements that are
    /// written during the scan come last.
    pub(crate) fn newest_first(store: &'a Store, filters: &'a [Filter]) -> Self {
        let order = Order::Newest(Scan::of_everything(store, filters));
        Self { store, filters, order, refreshes_left: 1 }
    }

    /// Yields matches in arrival order. An empty filter list matches everything.
    pub(crate) fn log_order(store: &'a Store, filters: &'a [Filter]) -> anyhow::Result<Self> {
        let order = Order::Log {
            cursor: log_cursor(filters, Seq::ZERO),
            through: store.snapshot()?.ceiling(),
        };
        Ok(Self { store, filters, order, refreshes_left: SCAN_EXTENSIONS_MAX })
    }

    /// Yields archived matches by author, oldest first. An empty filter list matches everything.
    pub(crate) fn archived(store: &'a Store, filters: &'a [Filter]) -> anyhow::Result<Self> {
        anyhow::ensure!(
            filters.iter().all(|filter| filter.limit.is_none()),
            "a limit selects the newest events, but the archive is not sorted by date"
        );
        let order = Order::Archive(ArchiveWalk::new(store));
        Ok(Self { store, filters, order, refreshes_left: 0 })
    }

    /// Runs one time slice, and returns false when done. `each` can return false to end the slice,
    /// and must not block, because a snapshot is held. Archived events have no `Seq`.
    pub(crate) fn slice(
        &mut self,
        mut each: impl FnMut(Option<Seq>, EventRef<'_>) -> bool,
    ) -> anyhow::Result<bool> {
        let (store, filters, now) = (self.store, self.filters, now());
        let is_match = |event: EventRef<'_>| {
            filters.is_empty() || filters.iter().any(|filter| filter.matches(event))
        };
        let has_more = match &mut self.order {
            Order::Newest(scan) => {
                let state =
                    scan.slice(now, SLICE_BUDGET, &mut |seq, event| each(Some(seq), event))?;
                !matches!(state, ScanState::Done { .. })
            }
            Order::Log { cursor, through } => {
                let sink = &mut |seq, event: EventRef<'_>| each(Some(seq), event);
                cursor.slice(store, *through, now, LOG_SLICE_BUDGET, sink)?;
                cursor.position() < *through
            }
            Order::Archive(cursor) => {
                cursor.slice(SLICE_BUDGET, &mut |_, event| !is_match(event) || each(None, event))?
            }
        };
        if has_more || self.refreshes_left == 0 {
            return Ok(has_more);
        }
        self.refreshes_left -= 1;
        store.refresh()?;
        if let Order::Log { cursor, through } = &mut self.order {
            *through = store.snapshot()?.ceiling();
            return Ok(cursor.position() < *through);
        }
        Ok(true)
    }
}
