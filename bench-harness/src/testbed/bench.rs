//! Prepares measurements: corpora, stores that hold them, and a working directory.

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
use super::kept::KeptStore;
use super::locked::MemoryLock;
use super::process::Launcher;
use super::{dump, generator, idle};
use crate::data::results::{Machine, date_and_time, number};
use crate::data::scenario::{Cache, Scenario};

/// One line at the bottom of a terminal, until it is dropped.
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
    /// Events of every corpus, instead of what the scenarios say.
    events: Option<u64>,
    short: bool,
    pub progress: ProgressBar,
    pub(crate) work: TempDir,
    /// By relay, corpus file, part, and whether it was published.
    filled: HashMap<(&'a str, PathBuf, Part, bool), Rc<Filled<'a>>>,
}

impl<'a> Bench<'a> {
    /// Works in a directory inside of `out`, and removes it when dropped.
    pub fn new(
        launcher: Launcher,
        args: &CommonArgs,
        events: Option<u64>,
        short: bool,
        progress: ProgressBar,
        out: &Path,
    ) -> anyhow::Result<Self> {
        fs::create_dir_all(out).with_context(|| format!("cannot create {}", out.display()))?;
        // Relays are started in other directories.
        let work = tempfile::Builder::new().prefix("work-").tempdir_in(out.canonicalize()?)?;
        let args = args.clone();
        Ok(Self { launcher, args, events, short, progress, work, filled: HashMap::new() })
    }

    /// For a measurement without a scenario, which uses neither the shared flags nor a progress bar.
    pub(crate) fn plain(out: &Path) -> anyhow::Result<Self> {
        Self::new(Launcher::new()?, &defaults(), None, false, ProgressBar::hidden(), out)
    }

    /// When, where and from which sources the run was made.
    pub(crate) fn circumstances(&self) -> anyhow::Result<String> {
        let build = if cfg!(debug_assertions) { " This is a debug build." } else { "" };
        Ok(Machine::describe(self.work.path())?.measured_on(&date_and_time()) + build)
    }

    /// Where there is no terminal, such as in a log, each text is a line.
    pub fn say(&self, text: String) {
        if self.progress.is_hidden() {
            eprintln!("{text}");
        } else {
            self.progress.set_message(text);
        }
    }

    /// The scenario's corpus, generated if it is not there.
    pub fn corpus(&self, scenario: &Scenario) -> anyhow::Result<Option<Corpus>> {
        let Some(choice) = &scenario.corpus else { return Ok(None) };
        let short = choice.events_short.filter(|_| self.short);
        let events = self.events.or(short).unwrap_or(choice.events);
        let corpus = self.generate(choice.shape.as_deref(), events)?;
        Ok(Some(Corpus { over_sockets: choice.over_sockets, ..corpus }))
    }

    /// A corpus of this shape, or else the one that `--corpus` names.
    pub(crate) fn generate(&self, shape: Option<&str>, events: u64) -> anyhow::Result<Corpus> {
        let corpora = &self.args.corpora;
        let dump = self.args.dump().filter(|_| shape.is_none());
        let shape = shape.unwrap_or(&self.args.corpus);
        // An alias and its versioned name share one file.
        let shape = &Shape::from_str(shape, false).map_or_else(|_| shape.to_owned(), Shape::name);
        let name = dump.map_or_else(|| Ok(format!("{shape}-{events}")), dump::corpus_name)?;
        fs::create_dir_all(corpora).context("cannot create the folder of corpora")?;
        let dir = corpora.canonicalize()?;
        let path = dir.join(format!("{name}.ndjson"));
        if !Manifest::path_of(&path).exists() {
            // Under another name until it is whole.
            let part = dir.join(format!("{name}.part"));
            if let Some(dump) = dump {
                self.say(format!("reading {}", dump.display()));
                dump::convert(&self.launcher, dump, &part, self.work.path())?;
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

    /// An instance with an empty store.
    pub(crate) fn empty<'i>(&self, installed: &'i Installed) -> anyhow::Result<Instance<'i>> {
        Instance::create(&self.launcher, installed, self.work.path())
    }

    /// An empty instance of the built-in zeolite.
    pub(crate) fn zeolite(&self) -> anyhow::Result<Instance<'static>> {
        self.empty(engine::zeolite()?)
    }

    /// An instance whose store holds a part of a corpus.
    pub fn filled_instance(
        &mut self,
        installed: &'a Installed,
        corpus: &Corpus,
        part: Part,
    ) -> anyhow::Result<Instance<'a>> {
        self.filled(installed, corpus, part)?.instance.copy(&self.launcher, self.work.path())
    }

    /// An instance on the store that holds a corpus, for a load that only reads.
    pub(crate) fn reading_instance(
        &mut self,
        installed: &'a Installed,
        corpus: &Corpus,
        cache: Cache,
    ) -> anyhow::Result<Instance<'a>> {
        let filled = self.filled(installed, corpus, WHOLE)?;
        let instance = self.empty(installed)?;
        instance.link_store(&filled.instance.store())?;
        let was_cached = filled.is_cached.replace(cache == Cache::Full);
        match cache {
            Cache::Full if was_cached => {}
            Cache::Full => instance.cache_store()?,
            Cache::Empty => instance.evict_store()?,
        }
        Ok(instance)
    }

    /// A store that holds a part of a corpus: filled once for each engine, and only read.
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
            // Not every engine exports a store that was never opened.
            (self.empty(installed)?, OnceCell::from(Rc::default()))
        } else {
            let import = |store: &Instance<'_>| self.import(store, corpus, &part);
            (self.filled_by(installed, corpus, &suffix, import)?, OnceCell::new())
        };
        let filled = Rc::new(Filled { instance, is_cached: Cell::new(false), ids });
        self.filled.insert(key, Rc::clone(&filled));
        Ok(filled)
    }

    /// The store that `suffix` names, which `fill` populates unless that has been done before.
    pub(crate) fn filled_by(
        &self,
        installed: &'a Installed,
        corpus: &Corpus,
        suffix: &str,
        fill: impl FnOnce(&Instance<'a>) -> anyhow::Result<()>,
    ) -> anyhow::Result<Instance<'a>> {
        let stores = self.args.stores.as_deref().unwrap_or(self.work.path());
        let kept = KeptStore::new(stores, installed, corpus, suffix)?;
        let instance = self.empty(installed)?;
        instance.link_store(&kept.store())?;
        kept.fill_once(|| fill(&instance).and_then(|()| idle::settle(&instance)))?;
        Ok(instance)
    }

    /// A new store that holds a part of a corpus.
    pub fn fill(
        &self,
        installed: &'a Installed,
        corpus: &Corpus,
        part: &Part,
    ) -> anyhow::Result<Instance<'a>> {
        let instance = self.empty(installed)?;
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
            let rows = generator::drive(&self.launcher, instance, &corpus.path, &ingest)?;
            // A store that lacks events must not be kept.
            generator::check_rows(&rows).context("cannot fill the store over sockets")?;
            return apply_deletions(instance, corpus, part);
        }
        self.say(format!("importing {events} events into {}", instance.installed.name()));
        if instance.installed.engine.import.is_empty() {
            let ingest = ["ingest", "--once", "--shape", "4x50"];
            let mut rows = generator::drive(&self.launcher, instance, &corpus.path, &ingest)?;
            // Rejected events are found by the scenario.
            rows.retain(|row| row.error.is_some());
            return generator::check_rows(&rows).context("cannot fill the store over sockets");
        }
        let file = instance.dir().join("part.ndjson");
        corpus.write_part(part, &file)?;
        instance.import(&file)?.complete()?;
        fs::remove_file(file)?;
        apply_deletions(instance, corpus, part)
    }

    /// Locks a store and its program in memory, or tells the user once why it cannot.
    pub(crate) fn lock_store(&self, instance: &Instance<'_>) -> anyhow::Result<MemoryLock> {
        static WARNED: Once = Once::new();
        let mut files = files_in(&instance.store())?;
        files.push(instance.installed.program.clone());
        let lock = MemoryLock::new(&files)?;
        if let Some(warning) = lock.warning() {
            WARNED.call_once(|| self.progress.suspend(|| eprintln!("warning: {warning}")));
        }
        Ok(lock)
    }

    /// Takes this machine's paths out of a text that may be published.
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
