//! `zeolite-bench figures`: runs the published benchmarks and regenerates the results page,
//! `docs/benchmarks/README.md`.
//!
//! ```text
//! plan --> results folder --> archive --> tables, headlines --> page (figures.md.in) --> readme
//! ```
//!
//! The page is a function of the template and the archive of raw results next to it.

mod archive;
mod headlines;
mod larger_than_ram;
mod microbenchmarks;
mod page;
mod plan;
mod provenance;
mod queries;
mod readme;
mod sections;
mod subscribers;
mod tables;
mod writes;

use std::fs::{self, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, ensure};
use clap::Args;
use tempfile::TempDir;

use self::provenance::Provenance;
use self::sections::{REPORT_ONLY_SECTIONS, SECTIONS, Section};
use self::tables::RELAYS;
use crate::data::results::out_dir_or_default;
use crate::testbed::args::{CommonArgs, defaults, parse_events};
use crate::testbed::engine::{self, STRFRY, ZEOLITE};
use crate::testbed::process::{INTERRUPTED, Launcher, MemoryLimit};

const DOCS: &str = "docs/benchmarks";
const README: &str = "README.md";

/// The directory in the results folder that holds populated stores until the run has succeeded.
const STORE_CACHE: &str = "store-cache";

const FIGURES_EXAMPLES: &str = "\
Run it in the root of the sources, on a machine that does nothing else. It needs strfry, cargo, root and 50 GB of
disk, and takes up to two hours on two cores. nosfry and Magnitude take part if they are installed. The page, its raw
results and the tables of README.md are replaced once every section has been measured. If a section fails, the exit
code is 1.

Examples:
  STRFRY_BIN=/path/to/strfry NOSFRY_BIN=/path/to/nosfry zeolite-bench figures
  zeolite-bench figures --out results/DATE                  resume an interrupted or failed run
  zeolite-bench figures --only apps,connections             renew two sections
  zeolite-bench figures --only apps --stores results/stores keep the filled stores for the next run
  zeolite-bench figures --events 20000 --docs /tmp/trial    a trial with small stores
  zeolite-bench figures --from results/DATE                 write the page from earlier results, or a trial's
  zeolite-bench figures --from results/DATE --retry         first repeat what has failed
  zeolite-bench figures --from docs/benchmarks/rows.tar.zst write the page again after editing its template";

#[derive(Args, Debug)]
#[command(after_help = FIGURES_EXAMPLES)]
pub struct FiguresArgs {
    /// Take the rows of this results folder or archive instead of measuring
    #[arg(long, value_name = "DIR", conflicts_with_all = ["events", "out"])]
    pub from: Option<PathBuf>,
    /// Measure its failed sections again, and keep their earlier results beside the new ones
    #[arg(long, requires = "from")]
    pub retry: bool,
    /// Renew only these sections, in this order, and leave the others as they are.
    /// The sections from `simple` on are not on the page, and only get a report
    #[arg(long, value_name = "NAME,..", value_delimiter = ',', value_parser = section_names())]
    pub only: Vec<String>,
    /// How often each scenario is measured [default: three times for the README, except for strfry
    /// and nosfry as the sinks of a million events; otherwise once]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub rounds: Option<u32>,
    /// Write the page and its pictures here, and leave README.md alone [default: docs/benchmarks]
    #[arg(long, value_name = "DIR")]
    pub docs: Option<PathBuf>,
    /// Events of every corpus, for a trial
    #[arg(long, value_name = "N", value_parser = parse_events, requires = "docs")]
    pub events: Option<u64>,
    /// Results folder to write, or to resume [default: results/DATE]
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// Where generated events are kept
    #[arg(long, value_name = "DIR", default_value = "results/corpora")]
    pub corpora: PathBuf,
    /// Keep filled stores here for later runs; that of a relay which was built anew is filled again
    #[arg(long, value_name = "DIR")]
    pub stores: Option<PathBuf>,
}

pub(crate) fn section_names() -> Vec<&'static str> {
    SECTIONS.iter().chain(REPORT_ONLY_SECTIONS).map(|section| section.name).collect()
}

pub fn run(args: &FiguresArgs) -> anyhow::Result<ExitCode> {
    ensure!(
        Path::new(DOCS).is_dir() && Path::new(README).is_file(),
        "{DOCS} is not here: run this in the root of zeolite's sources"
    );
    let from_archive = args.from.as_deref().filter(|from| from.is_file());
    ensure!(
        !args.retry || from_archive.is_none(),
        "--retry needs a results folder, not an archive"
    );
    let unpacked = from_archive.map(archive::unpack).transpose()?;
    let folder = &match &unpacked {
        Some(unpacked) => unpacked.path().to_owned(),
        None => out_dir_or_default(args.from.as_deref().or(args.out.as_deref())),
    };
    let sections = chosen_sections(args, folder)?;
    let is_measuring = args.from.is_none() || args.retry;
    if is_measuring && sections.iter().any(|section| section.needs_strfry()) {
        for name in [ZEOLITE, STRFRY] {
            engine::require(name).with_context(|| format!("the page needs {name}"))?;
        }
    }
    // Fails before hours of measuring if the archive is corrupt.
    let published = unpack_published()?;
    let resume_hint = match args.from {
        None => format!("run the same command with --out {}", folder.display()),
        Some(_) => "run the same command again".to_owned(),
    };
    if args.from.is_none() {
        fs::create_dir_all(folder)
            .with_context(|| format!("cannot create {}", folder.display()))?;
        check_resumable(folder, &sections)?;
        warn_without_cgroups(folder, &sections);
        eprintln!("To resume after an interruption, {resume_hint}");
    }

    let store_cache = folder.join(STORE_CACHE);
    let common = CommonArgs {
        engine: RELAYS.map(str::to_owned).to_vec(),
        rounds: args.rounds,
        corpora: args.corpora.clone(),
        stores: Some(args.stores.as_ref().unwrap_or(&store_cache).clone()),
        ..defaults()
    };
    let launcher = Launcher::new()?;
    let mut failed = Vec::new();
    for (index, section) in sections.iter().enumerate() {
        if is_measuring {
            eprintln!("Section {} of {}: {}", index + 1, sections.len(), section.name);
        }
        let measured = match args.from {
            None => section.measure_unless_done(folder, args.events, &common),
            Some(_) if args.retry => section.retry(folder, &common),
            Some(_) => Ok(()),
        };
        if launcher.is_interrupted() {
            eprintln!("Interrupted, so the page is unchanged. To resume, {resume_hint}");
            return Ok(ExitCode::from(INTERRUPTED));
        }
        if let Err(error) = measured.and_then(|()| section.publish(folder, published.path())) {
            eprintln!("The section {} was not updated: {error:#}", section.name);
            failed.push(section.name);
        }
    }

    let is_full_run = args.from.is_none() && named_sections(args).is_empty();
    ensure!(
        !is_full_run || failed.is_empty(),
        "the page is unchanged. To repeat {}, {resume_hint}\n\
         To publish only the other sections, use --from {}",
        failed.join(", "),
        folder.display()
    );
    if failed.len() < sections.len() {
        write(args, published.path())?;
    }
    ensure!(failed.is_empty(), "to retry the failed sections: --only {}", failed.join(","));
    if is_measuring && store_cache.exists() {
        fs::remove_dir_all(store_cache)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns a copy of the results behind the current page. It is empty if there are none.
fn unpack_published() -> anyhow::Result<TempDir> {
    let path = Path::new(DOCS).join(archive::FILE_NAME);
    if path.exists() { archive::unpack(&path) } else { Ok(tempfile::tempdir()?) }
}

/// Fails if `folder` has finished sections from another commit, machine or relay version.
fn check_resumable(folder: &Path, sections: &[&Section]) -> anyhow::Result<()> {
    let current = Provenance::current(folder)?;
    for section in sections {
        let Ok(Some(finished)) = section.render(folder) else { continue };
        ensure!(
            finished.provenance.can_resume_with(&current),
            "cannot resume {}: the commit, the machine or a relay has changed since {} was \
             measured. Choose another folder with --out.\nThen: {}\nNow:  {}",
            folder.display(),
            section.name,
            finished.provenance.text(),
            current.text()
        );
    }
    Ok(())
}

/// The sections that need a cgroup run last, so they would otherwise fail an hour into the run.
fn warn_without_cgroups(folder: &Path, sections: &[&Section]) {
    let pending = sections.iter().filter(|it| it.needs_cgroup() && !it.is_done(folder));
    let names: Vec<&str> = pending.map(|section| section.name).collect();
    if !names.is_empty()
        && let Err(error) = MemoryLimit::probe()
    {
        eprintln!(
            "Warning: {} cannot be measured without a memory limit: {error:#}. \
             Run this as root, or choose other sections with --only.",
            names.join(", ")
        );
    }
}

/// Returns the `--only` sections in order.
fn named_sections(args: &FiguresArgs) -> Vec<&'static Section> {
    let find =
        |name| SECTIONS.iter().chain(REPORT_ONLY_SECTIONS).find(|section| section.name == name);
    args.only.iter().map(String::as_str).filter_map(find).collect()
}

/// Returns the `--only` sections. Defaults to all, or all with results in `--from`.
fn chosen_sections(args: &FiguresArgs, folder: &Path) -> anyhow::Result<Vec<&'static Section>> {
    let named = named_sections(args);
    if !named.is_empty() {
        return Ok(named);
    }
    let mut sections: Vec<&Section> = SECTIONS.iter().collect();
    if args.from.is_some() {
        sections.retain(|section| !matches!(section.render(folder), Ok(None)));
        ensure!(
            !sections.is_empty(),
            "{} has nothing for the page: name a folder of `zeolite-bench figures`",
            folder.display()
        );
    }
    Ok(sections)
}

/// Writes the page, its charts, the archive of `results` and the README's tables.
fn write(args: &FiguresArgs, results: &Path) -> anyhow::Result<()> {
    let page = sections::render_page(results)?;
    let docs = args.docs.as_deref().unwrap_or(Path::new(DOCS));
    fs::create_dir_all(docs).with_context(|| format!("cannot create {}", docs.display()))?;
    // The archive goes first, since `--from` can regenerate everything else from it.
    replace_file(&docs.join(archive::FILE_NAME), &archive::pack(results)?)?;
    for (name, svg) in &page.charts {
        replace_file(&docs.join(name), svg.as_bytes())?;
    }
    replace_file(&docs.join(README), page.text.as_bytes())?;
    println!("Page: {}", docs.join(README).display());
    if args.docs.is_none() {
        let readme = readme::refresh(&fs::read_to_string(README)?, &page.text);
        replace_file(Path::new(README), readme.as_bytes())?;
        println!("Updated the tables in {README}.");
    }
    Ok(())
}

/// Writes `path` atomically, so that a kill or a full disk leaves its previous content.
fn replace_file(path: &Path, content: &[u8]) -> anyhow::Result<()> {
    let unwritable = || format!("cannot write {}", path.display());
    let directory = path.parent().with_context(unwritable)?;
    // Temporary files are private by default. This mode leaves the decision to the umask.
    let mut draft = tempfile::Builder::new()
        .permissions(Permissions::from_mode(0o666))
        .tempfile_in(directory)
        .with_context(unwritable)?;
    draft.write_all(content).with_context(unwritable)?;
    draft.as_file().sync_all().with_context(unwritable)?;
    draft.persist(path).with_context(unwritable)?;
    Ok(())
}
