//! `zeolite-bench figures`: runs the published benchmarks and regenerates the results page,
//! `docs/benchmarks/README.md`, one section at a time.
//!
//! ```text
//! plan --> results folder --> tables, headlines --> page (figures.md.in) --> readme
//! ```

mod headlines;
mod larger_than_ram;
mod microbenchmarks;
mod page;
mod plan;
mod queries;
mod ranges;
mod readme;
mod sections;
mod subscribers;
mod tables;
mod writes;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, ensure};
use clap::Args;

use self::page::RenderedSection;
use self::sections::{REPORT_ONLY_SECTIONS, SECTIONS, Section};
use self::tables::RELAYS;
use crate::data::results::out_dir_or_default;
use crate::testbed::args::{CommonArgs, defaults, parse_events};
use crate::testbed::engine::{self, STRFRY, ZEOLITE};
use crate::testbed::process::{INTERRUPTED, Launcher};

const DOCS: &str = "docs/benchmarks";
const README: &str = "README.md";

const FIGURES_EXAMPLES: &str = "\
Run it in the root of the sources, on a machine that does nothing else. It needs strfry, cargo, python3 and 50 GB of
disk, and takes about three hours on two cores. nosfry takes part if it is installed. Each section is written as soon as
it is measured, and the tables of README.md are copied from the page. If a measurement fails, its section stays as it
is, and the exit code is 1.

Examples:
  STRFRY_BIN=/path/to/strfry NOSFRY_BIN=/path/to/nosfry zeolite-bench figures
  zeolite-bench figures --only apps,connections             renew two sections
  zeolite-bench figures --only apps --stores results/stores keep the filled stores for the next run
  zeolite-bench figures --events 20000 --docs /tmp/trial    a trial with small stores
  zeolite-bench figures --from results/DATE                 write the page from earlier results, or a trial's
  zeolite-bench figures --from results/DATE --retry         first repeat what has failed";

#[derive(Args, Debug)]
#[command(after_help = FIGURES_EXAMPLES)]
pub struct FiguresArgs {
    /// Take the rows of this results folder instead of measuring
    #[arg(long, value_name = "DIR", conflicts_with_all = ["events", "out"])]
    pub from: Option<PathBuf>,
    /// Measure its failed sections again, and keep their earlier results beside the new ones
    #[arg(long, requires = "from")]
    pub retry: bool,
    /// Renew only these sections, in this order, and leave the others as they are.
    /// `visits` and `first-copy` are not on the page, and only get a report
    #[arg(long, value_name = "NAME,..", value_delimiter = ',', value_parser = section_names())]
    pub only: Vec<String>,
    /// An alias of `--only collecting`
    #[arg(long, hide = true)]
    pub only_collecting: bool,
    /// An alias of `--only members`
    #[arg(long, hide = true)]
    pub only_members: bool,
    /// An alias of `--only visits`
    #[arg(long, hide = true)]
    pub only_visits: bool,
    /// How often each scenario is measured [default: three times for the README, except for strfry
    /// as the sink of a million events; otherwise once or twice]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub rounds: Option<u32>,
    /// Write the page and its pictures here, and leave README.md alone [default: docs/benchmarks]
    #[arg(long, value_name = "DIR")]
    pub docs: Option<PathBuf>,
    /// Events of every corpus, for a trial
    #[arg(long, value_name = "N", value_parser = parse_events, requires = "docs")]
    pub events: Option<u64>,
    /// Results folder to write [default: results/DATE]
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
    let folder = &out_dir_or_default(args.from.as_deref().or(args.out.as_deref()));
    let sections = chosen_sections(args)?;
    let is_measuring = args.from.is_none() || args.retry;
    if is_measuring && sections.iter().any(|section| section.needs_strfry()) {
        for name in [ZEOLITE, STRFRY] {
            engine::require(name).with_context(|| format!("the page needs {name}"))?;
        }
    }
    fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
    // Populated stores are reused across sections.
    let stores = tempfile::Builder::new().prefix("stores-").tempdir_in(folder)?;
    let common = CommonArgs {
        engine: RELAYS.map(str::to_owned).to_vec(),
        rounds: args.rounds,
        corpora: args.corpora.clone(),
        stores: Some(args.stores.as_deref().unwrap_or(stores.path()).to_owned()),
        ..defaults()
    };
    let launcher = Launcher::new()?;
    let mut page =
        fs::read_to_string(Path::new(DOCS).join(README)).context("cannot read the page")?;
    let mut failed = Vec::new();
    for section in sections {
        let measured = match args.from {
            None => section.measure(folder, args.events, &common),
            Some(_) if args.retry => section.retry(folder, &common),
            Some(_) => Ok(()),
        };
        if launcher.is_interrupted() {
            eprintln!("Interrupted: {} and the sections after it were not updated.", section.name);
            return Ok(ExitCode::from(INTERRUPTED));
        }
        let missing = || format!("{} has no results for it", folder.display());
        match measured.and_then(|()| section.render(folder)?.with_context(missing)) {
            Ok(rendered) => {
                page = section.update_page(&page, &rendered)?;
                write(args, &page, &rendered)?;
            }
            Err(error) => {
                eprintln!("The section {} was not updated: {error:#}", section.name);
                failed.push(section.name);
            }
        }
    }
    ensure!(failed.is_empty(), "to retry the failed sections: --only {}", failed.join(","));
    Ok(ExitCode::SUCCESS)
}

/// Returns the `--only` sections in order. Defaults to all, or all with results in `--from`.
fn chosen_sections(args: &FiguresArgs) -> anyhow::Result<Vec<&'static Section>> {
    let mut names: Vec<&str> = args.only.iter().map(String::as_str).collect();
    names.extend(args.only_collecting.then_some("collecting"));
    names.extend(args.only_members.then_some("members"));
    names.extend(args.only_visits.then_some("visits"));
    let find =
        |name| SECTIONS.iter().chain(REPORT_ONLY_SECTIONS).find(|section| section.name == name);
    let named: Vec<&Section> = names.into_iter().filter_map(find).collect();
    if !named.is_empty() {
        return Ok(named);
    }
    let mut sections: Vec<&Section> = SECTIONS.iter().collect();
    if let Some(folder) = &args.from {
        sections.retain(|section| !matches!(section.render(folder), Ok(None)));
        ensure!(
            !sections.is_empty(),
            "{} has nothing for the page: name a folder of `zeolite-bench figures`",
            folder.display()
        );
    }
    Ok(sections)
}

fn write(args: &FiguresArgs, page: &str, section: &RenderedSection) -> anyhow::Result<()> {
    let docs = args.docs.as_deref().unwrap_or(Path::new(DOCS));
    fs::create_dir_all(docs).with_context(|| format!("cannot create {}", docs.display()))?;
    for (name, svg) in &section.charts {
        fs::write(docs.join(name), svg).with_context(|| format!("cannot write {name}"))?;
    }
    fs::write(docs.join(README), page).context("cannot write the page")?;
    println!("Page: {}", docs.join(README).display());
    if args.docs.is_none() {
        fs::write(README, readme::refresh(&fs::read_to_string(README)?, page)?)?;
        println!("Updated the tables in {README}.");
    }
    Ok(())
}
