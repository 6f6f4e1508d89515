//! `zeolite-bench figures`: measures what the documents quote, and writes the page of figures, one
//! section after the other.
//!
//! ```text
//! plan --> section: measure --> results folder --> page (figures.md.in) --> docs/benchmarks
//!                                                  ^                    +--> tables of README.md
//!                    queries, writes, subscribers -+
//! ```
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "the program's own output")]

mod headlines;
mod large;
mod page;
mod parts;
mod plan;
mod queries;
mod readme;
mod retry;
mod sections;
mod subscribers;
mod tables;
mod writes;

use std::fs;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};

use self::page::Rendered;
use self::sections::Section;
use crate::cli::{CommonArgs, FiguresArgs};
use crate::engine;
use crate::process::{INTERRUPTED, Launcher};
use crate::results::date_and_time;

const DOCS: &str = "docs/benchmarks";
const README: &str = "README.md";
const CORPUS: &str = "network-v2";

/// The relay of this project, the one that it is always compared with, and one that may be absent.
const OURS: &str = "zeolite";
pub(crate) const PEER: &str = "strfry";
const SECOND_PEER: &str = "nosfry";
const RELAYS: [&str; 3] = [OURS, PEER, SECOND_PEER];

pub(crate) fn section_names() -> Vec<&'static str> {
    plan::SECTIONS.iter().map(|section| section.name).collect()
}

pub fn run(args: &FiguresArgs) -> anyhow::Result<ExitCode> {
    ensure!(
        Path::new(DOCS).is_dir() && Path::new(README).is_file(),
        "{DOCS} is not here: run this in the root of zeolite's sources"
    );
    let dated = Path::new("results").join(date_and_time());
    let folder = args.from.as_ref().or(args.out.as_ref()).unwrap_or(&dated);
    let sections = chosen_sections(args)?;
    let is_measuring = args.from.is_none() || args.retry;
    if is_measuring && sections.iter().any(|section| section.needs_peer()) {
        require_relays()?;
    }
    fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
    // Sections share their filled stores.
    let stores = tempfile::Builder::new().prefix("stores-").tempdir_in(folder)?;
    let common = CommonArgs {
        engine_file: Vec::new(),
        engine: RELAYS.map(str::to_owned).to_vec(),
        corpus: CORPUS.to_owned(),
        rounds: args.rounds,
        out: None,
        corpora: args.corpora.clone(),
        stores: Some(args.stores.as_deref().unwrap_or(stores.path()).to_owned()),
    };
    let launcher = Launcher::new()?;
    let mut page =
        fs::read_to_string(Path::new(DOCS).join(README)).context("cannot read the page")?;
    let mut failed = Vec::new();
    for section in sections {
        let measured = match args.from {
            None => section.measure(&launcher, folder, args.events, &common),
            Some(_) if args.retry => section.retry(folder, &common),
            Some(_) => Ok(()),
        };
        if launcher.is_interrupted() {
            eprintln!("Interrupted: {} and the sections after it stay as they are.", section.name);
            return Ok(ExitCode::from(INTERRUPTED));
        }
        let lacking = || format!("{} has no results for it", folder.display());
        match measured.and_then(|()| section.render(folder)?.with_context(lacking)) {
            Ok(rendered) => {
                page = section.renew(&page, &rendered)?;
                write(args, &page, &rendered)?;
            }
            Err(error) => {
                eprintln!("The section {} stays as it is: {error:#}", section.name);
                failed.push(section.name);
            }
        }
    }
    ensure!(failed.is_empty(), "to repeat what has failed: --only {}", failed.join(","));
    Ok(ExitCode::SUCCESS)
}

/// Those that are named, in that order. Otherwise all, or all that the folder of `--from` has.
fn chosen_sections(args: &FiguresArgs) -> anyhow::Result<Vec<&'static Section>> {
    let find = |name| plan::SECTIONS.iter().find(|section| section.name == name);
    let named: Vec<&Section> = args.sections().into_iter().filter_map(find).collect();
    if !named.is_empty() {
        return Ok(named);
    }
    let mut sections: Vec<&Section> = plan::SECTIONS.iter().collect();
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

fn require_relays() -> anyhow::Result<()> {
    let (_, absent) = engine::select(engine::load(&[])?, &[OURS, PEER].map(str::to_owned))?;
    if let Some(absent) = absent.first() {
        bail!("the page needs {}: {}", absent.name, absent.reason);
    }
    Ok(())
}

fn write(args: &FiguresArgs, page: &str, section: &Rendered) -> anyhow::Result<()> {
    let docs = args.docs.as_deref().unwrap_or(Path::new(DOCS));
    fs::create_dir_all(docs).with_context(|| format!("cannot create {}", docs.display()))?;
    for (name, svg) in &section.pictures {
        fs::write(docs.join(name), svg).with_context(|| format!("cannot write {name}"))?;
    }
    fs::write(docs.join(README), page).context("cannot write the page")?;
    println!("Page: {}", docs.join(README).display());
    if args.docs.is_none() {
        fs::write(README, readme::refresh(&fs::read_to_string(README)?, page))?;
        println!("The tables of {README} are those of the page.");
    }
    Ok(())
}
