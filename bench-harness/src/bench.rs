//! Prepares measurements: corpora, stores that hold them, and a working directory.

use std::cell::{Cell, OnceCell};
use std::collections::{HashMap, HashSet};
use std::fs::{self, File};
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Once;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::ValueEnum;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use serde::Deserialize;
use tempfile::TempDir;
use zeolite_loadgen::corpus::{Manifest, Shape};
use zeolite_loadgen::report::Report;

use crate::cli::CommonArgs;
use crate::engine::Installed;
use crate::instance::Instance;
use crate::kept::KeptStore;
use crate::locked::MemoryLock;
use crate::process::Launcher;
use crate::results::{CorpusId, number};
use crate::scenario::{Cache, Scenario};
use crate::{dump, generator, strfry};

/// The slowest engine known takes ten minutes for a million events.
pub(crate) const FILL_MAX: Duration = Duration::from_secs(3600);

/// A commit to a large store can hold up all answers for many seconds.
const FILL_SILENCE_S: &str = "120";

/// The events of a store, by the first 128 bits of their ids.
pub type Ids = HashSet<u128>;

/// The events of a corpus that a store holds, in per cent of its length.
pub type Part = Range<u64>;
pub const WHOLE: Part = 0..100;

#[derive(Clone, Debug)]
pub struct Corpus {
    pub path: PathBuf,
    pub id: CorpusId,
    /// Whether stores are filled by publishing it.
    pub over_sockets: bool,
}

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
    args: &'a CommonArgs,
    /// Events of every corpus, instead of what the scenarios say.
    events: Option<u64>,
    short: bool,
    pub progress: ProgressBar,
    work: TempDir,
    filled: HashMap<StoreKey, Rc<Filled<'a>>>,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct StoreKey {
    engine: String,
    corpus: PathBuf,
    part: Part,
    over_sockets: bool,
}

impl<'a> Bench<'a> {
    /// Works in a directory inside of `out`, and removes it when dropped.
    pub fn new(
        launcher: Launcher,
        args: &'a CommonArgs,
        events: Option<u64>,
        short: bool,
        progress: ProgressBar,
        out: &Path,
    ) -> anyhow::Result<Self> {
        // Relays are started in other directories.
        let work = tempfile::Builder::new().prefix("work-").tempdir_in(out.canonicalize()?)?;
        Ok(Self { launcher, args, events, short, progress, work, filled: HashMap::new() })
    }

    /// Where there is no terminal, such as in a log, each text is a line.
    #[allow(clippy::print_stderr, reason = "progress is for the user")]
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
        let CommonArgs { corpora, corpus: shape, .. } = self.args;
        let dump = self.args.dump().filter(|_| choice.shape.is_none());
        let shape = choice.shape.as_ref().unwrap_or(shape);
        // An alias and its versioned name share one file.
        let shape = &Shape::from_str(shape, false).map_or_else(|_| shape.clone(), Shape::name);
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
        Corpus::open(path, choice.over_sockets).map(Some)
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
        let instance = self.instance(&self.launcher, installed)?;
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
        let key = StoreKey {
            engine: installed.name().to_owned(),
            corpus: corpus.path.clone(),
            part: part.clone(),
            over_sockets: corpus.over_sockets,
        };
        if let Some(filled) = self.filled.get(&key) {
            return Ok(Rc::clone(filled));
        }
        let is_empty = part.is_empty();
        let instance = match &self.args.stores {
            Some(stores) if !is_empty => {
                let suffix = if part == WHOLE {
                    String::new()
                } else {
                    format!("-{}-to-{}", part.start, part.end)
                };
                let kept = KeptStore::new(stores, installed, corpus, &suffix)?;
                self.kept_instance(&kept, installed, |instance| {
                    self.import(instance, corpus, &part)
                })?
            }
            _ => {
                let instance = self.fill(installed, corpus, &part)?;
                if !is_empty {
                    instance.settle()?;
                }
                instance
            }
        };
        let filled = Rc::new(Filled {
            instance,
            is_empty,
            is_cached: Cell::new(false),
            ids: OnceCell::new(),
        });
        self.filled.insert(key, Rc::clone(&filled));
        Ok(filled)
    }

    /// An instance on a copy of a store that `fill` populates once, and that `suffix` names.
    pub(crate) fn custom_instance(
        &self,
        installed: &'a Installed,
        corpus: &Corpus,
        suffix: &str,
        fill: impl FnOnce(&Instance<'a>) -> anyhow::Result<()>,
    ) -> anyhow::Result<Instance<'a>> {
        let stores = self.args.stores.as_deref().unwrap_or(self.work.path());
        let kept = KeptStore::new(stores, installed, corpus, suffix)?;
        self.kept_instance(&kept, installed, fill)?.copy(&self.launcher, self.work.path())
    }

    /// An instance on the store of an earlier run, which is filled again if it is out of date.
    fn kept_instance(
        &self,
        kept: &KeptStore,
        installed: &'a Installed,
        fill: impl FnOnce(&Instance<'a>) -> anyhow::Result<()>,
    ) -> anyhow::Result<Instance<'a>> {
        let instance = self.instance(&self.launcher, installed)?;
        instance.link_store(&kept.store())?;
        if !kept.is_current() {
            kept.clear()?;
            fill(&instance)?;
            instance.settle()?;
            kept.mark_current()?;
        }
        Ok(instance)
    }

    /// A new store that holds a part of a corpus.
    pub fn fill(
        &self,
        installed: &'a Installed,
        corpus: &Corpus,
        part: &Part,
    ) -> anyhow::Result<Instance<'a>> {
        let instance = self.instance(&self.launcher, installed)?;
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
            let rows = self.publish(instance, &corpus.path, "64x50")?;
            // A store that lacks events must not be kept.
            if let Some(check) = rows.iter().flat_map(|row| &row.checks).find(|one| !one.passed) {
                bail!("cannot fill the store over sockets: {} is {}", check.name, check.found);
            }
            return strfry::apply_deletions(instance, corpus, part);
        }
        self.say(format!("importing {events} events into {}", instance.installed.name()));
        if instance.installed.engine.import.is_empty() {
            // Refused events are found by the scenario.
            return self.publish(instance, &corpus.path, "4x50").map(drop);
        }
        let file = instance.dir().join("part.ndjson");
        corpus.write_part(part, &file)?;
        instance.import(&file)?.finish(Instant::now(), FILL_MAX, || {})?;
        fs::remove_file(file)?;
        strfry::apply_deletions(instance, corpus, part)
    }

    /// Fills a store over sockets, and gives the rows of the load generator.
    fn publish(
        &self,
        instance: &Instance<'_>,
        file: &Path,
        shape: &str,
    ) -> anyhow::Result<Vec<Report>> {
        let relay = instance.start()?;
        let (url, file) = (instance.url(), file.to_string_lossy());
        let mut args = vec!["run", "ingest", "--once", "--silence-s", FILL_SILENCE_S];
        args.extend(["--url", &url, "--corpus", &file, "--shape", shape]);
        let rows = generator::run(&self.launcher, &args, instance.dir());
        relay.stop();
        let rows = rows?;
        if let Some(error) = rows.iter().find_map(|row| row.error.as_ref()) {
            bail!("cannot fill the store over sockets: {error}");
        }
        Ok(rows)
    }

    /// Locks a store in memory, or tells the user once why it cannot.
    #[allow(clippy::print_stderr, reason = "the warning is for the user")]
    pub(crate) fn lock_store(&self, instance: &Instance<'_>) -> anyhow::Result<MemoryLock> {
        static WARNED: Once = Once::new();
        let lock = instance.lock_store()?;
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
    is_empty: bool,
    /// Whether this run has read the store into the page cache, and not evicted it since.
    is_cached: Cell<bool>,
    ids: OnceCell<Rc<Ids>>,
}

impl Filled<'_> {
    pub fn ids(&self) -> anyhow::Result<Rc<Ids>> {
        if let Some(ids) = self.ids.get() {
            return Ok(Rc::clone(ids));
        }
        // Not every engine exports a store that was never opened.
        let ids = if self.is_empty { Ids::new() } else { export_ids(&self.instance)? };
        Ok(Rc::clone(self.ids.get_or_init(|| Rc::new(ids))))
    }
}

/// The ids of a store's events, by the engine's export. No relay may run on it.
pub fn export_ids(instance: &Instance<'_>) -> anyhow::Result<Ids> {
    let file = instance.dir().join("export.ndjson");
    instance.export(&file)?.finish(Instant::now(), FILL_MAX, || {})?;
    let ids = read_ids(&file)?;
    fs::remove_file(&file)?;
    Ok(ids)
}

/// What the harness reads of an event.
#[derive(Deserialize)]
struct Event<'a> {
    id: &'a str,
    kind: u16,
}

pub(crate) fn short_id(hex: &str) -> anyhow::Result<u128> {
    Ok(u128::from_str_radix(hex.get(..32).context("a short id")?, 16)?)
}

pub fn read_ids(file: &Path) -> anyhow::Result<Ids> {
    let id = |line: std::io::Result<String>| -> anyhow::Result<u128> {
        let line = line?;
        let event: Event<'_> = serde_json::from_str(&line)?;
        short_id(event.id)
    };
    let lines = BufReader::with_capacity(1 << 20, File::open(file)?).lines();
    lines.map(id).collect::<anyhow::Result<Ids>>().context("the export is not one event a line")
}

impl Corpus {
    fn open(path: PathBuf, over_sockets: bool) -> anyhow::Result<Self> {
        let manifest = Manifest::beside(&path)?;
        let id = CorpusId {
            shape: manifest.generator,
            events: manifest.events,
            effective: manifest.effective.events,
            fingerprint: manifest.fingerprint,
        };
        Ok(Self { path, id, over_sockets })
    }

    pub(crate) fn lines(&self, part: &Part) -> anyhow::Result<Range<usize>> {
        let at = |percent: u64| usize::try_from(self.id.events * percent / 100);
        Ok(at(part.start)?..at(part.end)?)
    }

    /// Leaves out ephemeral and expired events: some relays import them, and remove them while they are
    /// measured.
    fn write_part(&self, part: &Part, to: &Path) -> anyhow::Result<()> {
        let part = self.lines(part)?;
        let lines = BufReader::with_capacity(1 << 20, File::open(&self.path)?).lines();
        let mut output = BufWriter::with_capacity(1 << 20, File::create(to)?);
        for line in lines.take(part.end).skip(part.start) {
            let line = line?;
            let kind = serde_json::from_str::<Event<'_>>(&line)?.kind;
            // All that have not expired do so after the year 2100.
            let expires = line.split_once(r#""expiration",""#).map(|(_, time)| time);
            if !(20_000..30_000).contains(&kind) && expires.is_none_or(|time| time.starts_with('4'))
            {
                writeln!(output, "{line}")?;
            }
        }
        Ok(output.flush()?)
    }
}
