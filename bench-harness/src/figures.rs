//! `zeolite-bench figures`: measures all that the documents quote, and writes the page of figures.
//!
//! ```text
//! plan --> run::measure --> results folder --> page (figures.md.in) --> docs/benchmarks
//! parts: cargo bench ------------^                                  +--> tables of README.md
//! sections ----------------------^
//! ```
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "the program's own output")]

mod page;
mod parts;
mod plan;
mod readme;
mod retry;
mod sections;
mod tables;
mod visits;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};

use self::sections::Section;
use crate::cli::{CommonArgs, FiguresArgs};
use crate::process::INTERRUPTED;
use crate::results::{Results, date_and_time};
use crate::scenario::Scenario;
use crate::{engine, report, run};

const DOCS: &str = "docs/benchmarks";
const README: &str = "README.md";

/// The relay of this project, and the one that it is compared with.
const OURS: &str = "zeolite";
pub(crate) const PEER: &str = "strfry";

pub fn run(args: &FiguresArgs) -> anyhow::Result<ExitCode> {
    ensure!(
        Path::new(DOCS).is_dir() && Path::new(README).is_file(),
        "{DOCS} is not here: run this in the root of zeolite's sources"
    );
    if args.only_collecting {
        return renew(args, Section::Collecting);
    }
    if args.only_members {
        return renew(args, Section::Members);
    }
    if args.only_visits {
        return renew(args, Section::Visits);
    }
    let scenarios = plan::scenarios()?;
    let folder = match &args.from {
        Some(folder) => folder.clone(),
        None => measure(args, &scenarios)?,
    };
    if args.retry {
        retry::failed_scenarios(&folder, &scenarios, &both_relays(args)?)?;
    }
    let results = Results::read(&folder)?;
    let outputs = parts::read(&folder)?;
    print!("{}", report::write(&folder, &scenarios)?);
    if !results.info.complete {
        eprintln!("The run did not come to its end: the documents stay as they are.");
        return Ok(ExitCode::from(INTERRUPTED));
    }
    let mut files = page::render(&results, &scenarios, &outputs).with_context(|| {
        let folder = folder.display();
        format!(
            "the documents stay as they are (to repeat what has failed: --from {folder} --retry)"
        )
    })?;
    for section in Section::ALL {
        let text = match section.render(&folder)? {
            Some(text) => text,
            // The section names its own date, so a run without it leaves it as it is.
            None => section.find(&present_page()?)?.to_owned(),
        };
        files.page.1 = section.replace(&files.page.1, &text)?;
    }
    write(args, &files)
}

fn renew(args: &FiguresArgs, section: Section) -> anyhow::Result<ExitCode> {
    let folder = match &args.from {
        Some(folder) => folder.clone(),
        None => {
            if section == Section::Collecting {
                both_relays(args)?;
            }
            let dated = Path::new("results").join(date_and_time());
            let folder = args.out.clone().unwrap_or(dated);
            section.measure(&folder, args)?;
            folder
        }
    };
    let text = section.render(&folder)?.with_context(|| {
        let folder = folder.display();
        if section == Section::Visits {
            return format!("{folder} lacks a table: run `run visits` with --out {folder}/visits");
        }
        let commands = section.tables().join("` and `");
        format!("{folder} lacks a table: run `{commands}` with --out {folder}")
    })?;
    let page = (README.to_owned(), section.replace(&present_page()?, &text)?);
    write(args, &page::Files { page, pictures: Vec::new() })
}

fn present_page() -> anyhow::Result<String> {
    fs::read_to_string(Path::new(DOCS).join(README)).context("cannot read the page")
}

fn write(args: &FiguresArgs, files: &page::Files) -> anyhow::Result<ExitCode> {
    let docs = args.docs.as_deref().unwrap_or(Path::new(DOCS));
    fs::create_dir_all(docs).with_context(|| format!("cannot create {}", docs.display()))?;
    for (name, text) in [&files.page].into_iter().chain(&files.pictures) {
        fs::write(docs.join(name), text).with_context(|| format!("cannot write {name}"))?;
    }
    let (name, page) = &files.page;
    println!("Page: {}", docs.join(name).display());
    if args.docs.is_none() {
        fs::write(README, readme::refresh(&fs::read_to_string(README)?, page))?;
        println!("The tables of {README} are those of the page.");
    }
    Ok(ExitCode::SUCCESS)
}

/// Fails if one of them is not installed.
fn both_relays(args: &FiguresArgs) -> anyhow::Result<CommonArgs> {
    let common = CommonArgs {
        engine_file: Vec::new(),
        engine: vec![OURS.to_owned(), PEER.to_owned()],
        corpus: "network-v2".to_owned(),
        rounds: None,
        out: args.out.clone(),
        corpora: args.corpora.clone(),
        stores: args.stores.clone(),
    };
    let (_, absent) = engine::select(engine::load(&[])?, &common.engine)?;
    if let Some(absent) = absent.first() {
        bail!("the page needs {}: {}", absent.name, absent.reason);
    }
    Ok(common)
}

/// Gives the results folder.
fn measure(args: &FiguresArgs, scenarios: &[Scenario]) -> anyhow::Result<PathBuf> {
    let common = both_relays(args)?;
    // They come first, so that one that does not build is seen before the long measurements.
    let outputs = parts::measure()?;
    let names: Vec<String> = scenarios.iter().map(|scenario| scenario.name.clone()).collect();
    let folder = run::measure(scenarios, &names, args.events, &plan::sync_options, &common)?;
    parts::write(&folder, &outputs)?;
    if Results::read(&folder)?.info.complete {
        for section in Section::ALL {
            section.measure(&folder, args).with_context(|| {
                let folder = folder.display();
                format!("the other sections are measured (to write them: --from {folder})")
            })?;
        }
    }
    Ok(folder)
}
