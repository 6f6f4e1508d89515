//! Shared benchmark setup: generates corpora, populates stores and owns the working directory.

use std::cell::{Cell, OnceCell};
use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Once;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::ValueEnum;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use tempfile::TempDir;
use zeolite_loadgen::corpus::{Manifest, Shape};

use super::args::{CommonArgs, defaults};
use super::corpus::apply_deletions;
pub use super::corpus::{Corpus, Ids, Part, WHOLE, export_ids, read_ids};
use super::engine::{self, Installed};
use super::instance::{Instance, files_in};
use super::memory_lock::MemoryLock;
use super::process::Launcher;
use super::store_cache::CachedStore;
use super::{dump_to_corpus, generator, idle_wait};
use crate::data::results::{Machine, number, utc_timestamp};
use crate::data::scenario::Scenario;

/// Starts the name of the temporary directory in which a run keeps its stores.
pub(crate) const WORK_DIR_PREFIX: &str = "work-";

/// Creates a terminal progress bar that is cleared when dropped.
pub fn progress_bar(measurements: usize) -> anyhow::Result<ProgressBar> {
    let style = "{elapsed_precise}  {pos} of {len} done  {wide_msg}";
    let bar = ProgressBar::new(measurements as u64).with_finish(ProgressFinish::AndClear);
    bar.set_style(ProgressStyle::with_template(style)?);
    bar.enable_steady_tick(Duration::from_secs(1));
    Ok(bar)
}

#[derive(Debug)]
pub struct Bench<'a> {
    pub launcher: Launcher,
    args: CommonArgs,
    /// Overrides every scenario's corpus size.
    events: Option<u64>,
    short: bool,
    pub progress: ProgressBar,
    pub(crate) work: TempDir,
    /// Cache of populated stores, keyed by `(relay, corpus path, part, over_sockets)`.
    filled: HashMap<(&'a str, PathBuf, Part, bool), Rc<Filled<'a>>>,
}

impl<'a> Bench<'a> {
    /// Creates a temporary working directory inside `out`, which is removed on drop.
    pub fn new(
        launcher: Launcher,
        args: &CommonArgs,
        events: Option<u64>,
        short: bool,
        progress: ProgressBar,
        out: &Path,
    ) -> anyhow::Result<Self> {
        fs::create_dir_all(out).with_context(|| format!("cannot create {}", out.display()))?;
        // The path must be absolute, since relays run in their own working directories.
        let work =
            tempfile::Builder::new().prefix(WORK_DIR_PREFIX).tempdir_in(out.canonicalize()?)?;
        let args = args.clone();
        Ok(Self { launcher, args, events, short, progress, work, filled: HashMap::new() })
    }

    /// Creates a `Bench` with default flags and no progress bar, for standalone benchmarks.
    pub(crate) fn standalone(out: &Path) -> anyhow::Result<Self> {
        Self::new(Launcher::new()?, &defaults(), None, false, ProgressBar::hidden(), out)
    }

    /// Returns a sentence stating the date, commit and machine of this run.
    pub(crate) fn provenance(&self) -> anyhow::Result<String> {
        let build = if cfg!(debug_assertions) { " This is a debug build." } else { "" };
        Ok(Machine::describe(self.work.path())?.provenance(&utc_timestamp()) + build)
    }

    /// Shows a status message in the progress bar, or prints it to stderr if the bar is hidden.
    pub fn say(&self, text: String) {
        if self.progress.is_hidden() {
            eprintln!("{text}");
        } else {
            self.progress.set_message(text);
        }
    }

    /// Returns the scenario's corpus, generating it unless it is cached on disk.
    pub fn corpus(&self, scenario: &Scenario) -> anyhow::Result<Option<Corpus>> {
        let Some(choice) = &scenario.corpus else { return Ok(None) };
        let short = choice.events_short.filter(|_| self.short);
        let events = self.events.or(short).unwrap_or(choice.events);
        let corpus = self.generate(choice.shape.as_deref(), events)?;
        Ok(Some(Corpus { over_sockets: choice.over_sockets, ..corpus }))
    }

    /// Opens or generates a corpus of the given `shape`, which defaults to `--corpus`.
    pub(crate) fn generate(&self, shape: Option<&str>, events: u64) -> anyhow::Result<Corpus> {
        let corpora = &self.args.corpora;
        let dump = self.args.dump().filter(|_| shape.is_none());
        let shape = shape.unwrap_or(&self.args.corpus);
        // Resolve aliases such as `messenger`, so that both names use the same cached file.
        let shape = &Shape::from_str(shape, false).map_or_else(|_| shape.to_owned(), Shape::name);
        let name =
            dump.map_or_else(|| Ok(format!("{shape}-{events}")), dump_to_corpus::corpus_name)?;
        fs::create_dir_all(corpora).context("cannot create the corpus directory")?;
        let dir = corpora.canonicalize()?;
        let path = dir.join(format!("{name}.ndjson"));
        if !Manifest::path_of(&path).exists() {
            // Write to a temporary name, so that an incomplete corpus is never reused.
            let part = dir.join(format!("{name}.part"));
            if let Some(dump) = dump {
                self.say(format!("reading {}", dump.display()));
                dump_to_corpus::convert(&self.launcher, dump, &part, self.work.path())?;
            } else {
                self.say(format!("generating {} events of {shape}", number(events as f64, 0)));
                let (out, events) = (part.to_string_lossy(), events.to_string());
                let args =
                    ["corpus", "generate", "--corpus", shape, "--events", &events, "--out", &out];
                generator::run(&self.launcher, &args, self.work.path())?;
            }
            fs::rename(&part, &path)?;
            fs::rename(Manifest::path_of(&part), Manifest::path_of(&path))?;
        }
        Corpus::open(path)
    }

    /// The shape and size of a corpus that a scenario generates while it runs.
    pub(crate) fn shape_and_events(&self, scenario: &Scenario) -> anyhow::Result<(Shape, u64)> {
        let choice = scenario.corpus.as_ref().context("the scenario has no corpus")?;
        let name = choice.shape.as_ref().unwrap_or(&self.args.corpus);
        let Ok(shape) = Shape::from_str(name, false) else {
            bail!("{} generates its events: give --corpus a name instead of a file", scenario.name);
        };
        Ok((shape, self.events.unwrap_or(choice.events)))
    }

    pub fn instance(
        &self,
        launcher: &Launcher,
        installed: &'a Installed,
    ) -> anyhow::Result<Instance<'a>> {
        Instance::create(launcher, installed, self.work.path())
    }

    pub(crate) fn empty_instance<'i>(
        &self,
        installed: &'i Installed,
    ) -> anyhow::Result<Instance<'i>> {
        Instance::create(&self.launcher, installed, self.work.path())
    }

    /// Creates a zeolite instance with an empty store.
    pub(crate) fn zeolite(&self) -> anyhow::Result<Instance<'static>> {
        self.empty_instance(engine::zeolite()?)
    }

    /// Creates an instance with its own copy of a store that holds `part` of the corpus.
    pub fn filled_instance(
        &mut self,
        installed: &'a Installed,
        corpus: &Corpus,
        part: Part,
    ) -> anyhow::Result<Instance<'a>> {
        self.filled(installed, corpus, part)?.instance.copy(&self.launcher, self.work.path())
    }

    /// Creates an instance that links to the shared populated store, for a read-only workload.
    pub(crate) fn read_only_instance(
        &mut self,
        installed: &'a Installed,
        corpus: &Corpus,
    ) -> anyhow::Result<Instance<'a>> {
        let filled = self.filled(installed, corpus, WHOLE)?;
        let instance = self.empty_instance(installed)?;
        instance.link_store(&filled.instance.store())?;
        if !filled.is_cached.replace(true) {
            instance.warm_page_cache()?;
        }
        Ok(instance)
    }

    /// Returns the shared read-only store that holds `part` of the corpus, populating it once.
    pub fn filled(
        &mut self,
        installed: &'a Installed,
        corpus: &Corpus,
        part: Part,
    ) -> anyhow::Result<Rc<Filled<'a>>> {
        let key = (installed.name(), corpus.path.clone(), part.clone(), corpus.over_sockets);
        if let Some(filled) = self.filled.get(&key) {
            return Ok(Rc::clone(filled));
        }
        let suffix =
            if part == WHOLE { String::new() } else { format!("-{}-to-{}", part.start, part.end) };
        let (instance, ids) = if part.is_empty() {
            // Preset the empty id set: some relays cannot export a store that was never opened.
            (self.empty_instance(installed)?, OnceCell::from(Rc::default()))
        } else {
            let import = |store: &Instance<'_>| self.import(store, corpus, &part);
            (self.cached_store(installed, corpus, &suffix, import)?, OnceCell::new())
        };
        let filled = Rc::new(Filled { instance, is_cached: Cell::new(false), ids });
        self.filled.insert(key, Rc::clone(&filled));
        Ok(filled)
    }

    /// Opens the cached store identified by `suffix`, calling `fill` to populate it if needed.
    pub(crate) fn cached_store(
        &self,
        installed: &'a Installed,
        corpus: &Corpus,
        suffix: &str,
        fill: impl FnOnce(&Instance<'a>) -> anyhow::Result<()>,
    ) -> anyhow::Result<Instance<'a>> {
        let stores = self.args.stores.as_deref().unwrap_or(self.work.path());
        let cached = CachedStore::new(stores, installed, corpus, suffix)?;
        let instance = self.empty_instance(installed)?;
        instance.link_store(&cached.store())?;
        cached.fill_once(|| fill(&instance).and_then(|()| idle_wait::run_until_idle(&instance)))?;
        Ok(instance)
    }

    /// Creates an instance and imports `part` of the corpus, bypassing the store cache.
    pub fn fill(
        &self,
        installed: &'a Installed,
        corpus: &Corpus,
        part: &Part,
    ) -> anyhow::Result<Instance<'a>> {
        let instance = self.empty_instance(installed)?;
        if !part.is_empty() {
            self.import(&instance, corpus, part)?;
        }
        Ok(instance)
    }

    pub(crate) fn import(
        &self,
        instance: &Instance<'_>,
        corpus: &Corpus,
        part: &Part,
    ) -> anyhow::Result<()> {
        let events = number(corpus.id.events as f64, 0);
        if corpus.over_sockets {
            ensure!(*part == WHOLE, "only a whole corpus can be published");
            self.say(format!("publishing {events} events to {}", instance.installed.name()));
            let ingest = ["ingest", "--once", "--shape", "64x50"];
            let rows =
                generator::run_against_relay(&self.launcher, instance, &corpus.path, &ingest)?;
            // Fail on any rejected event, so that an incomplete store is never cached.
            generator::check_rows(&rows).context("cannot fill the store over sockets")?;
            return apply_deletions(instance, corpus, part);
        }
        self.say(format!("importing {events} events into {}", instance.installed.name()));
        if instance.installed.engine.import.is_empty() {
            let ingest = ["ingest", "--once", "--shape", "4x50"];
            let mut rows =
                generator::run_against_relay(&self.launcher, instance, &corpus.path, &ingest)?;
            // Only fail on errors here. The scenario's own checks detect rejected events.
            rows.retain(|row| row.error.is_some());
            return generator::check_rows(&rows).context("cannot fill the store over sockets");
        }
        let file = instance.dir().join("part.ndjson");
        corpus.write_part(part, &file)?;
        instance.import(&file)?.wait_for_success()?;
        fs::remove_file(file)?;
        apply_deletions(instance, corpus, part)
    }

    /// Locks the store and the relay binary in RAM. Warns once if that is not possible.
    pub(crate) fn lock_store(&self, instance: &Instance<'_>) -> anyhow::Result<MemoryLock> {
        static LOCK_FAILURE_WARNING: Once = Once::new();
        let mut files = files_in(&instance.store())?;
        files.push(instance.installed.program.clone());
        let lock = MemoryLock::new(&files)?;
        if let Some(warning) = lock.warning() {
            LOCK_FAILURE_WARNING
                .call_once(|| self.progress.suspend(|| eprintln!("warning: {warning}")));
        }
        Ok(lock)
    }

    /// Replaces local paths in `text` with generic names, so that it can be published.
    pub fn without_paths(&self, installed: &Installed, text: &str) -> String {
        let paths = [
            (installed.program.as_path(), installed.engine.program.as_str()),
            (&self.launcher.program, "zeolite-bench"),
            (self.work.path(), "work"),
        ];
        let replace = |text: String, (path, name): (&Path, &str)| {
            text.replace(&*path.to_string_lossy(), name)
        };
        paths.into_iter().fold(text.to_owned(), replace)
    }
}

#[derive(Debug)]
pub struct Filled<'a> {
    instance: Instance<'a>,
    /// Whether this run has read the store into the page cache, and not evicted it since.
    is_cached: Cell<bool>,
    ids: OnceCell<Rc<Ids>>,
}

impl Filled<'_> {
    pub fn ids(&self) -> anyhow::Result<Rc<Ids>> {
        if let Some(ids) = self.ids.get() {
            return Ok(Rc::clone(ids));
        }
        let ids = export_ids(&self.instance)?;
        Ok(Rc::clone(self.ids.get_or_init(|| Rc::new(ids))))
    }
}
