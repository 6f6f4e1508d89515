//! The programs and folders of one run whose result is a [`Table`].
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "the program's own output")]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail};
use tempfile::TempDir;

use crate::engine::{self, Installed, find_program};
use crate::instance::Instance;
use crate::process::{INTERRUPTED, Launcher};
use crate::results::{Machine, Skipped, date_and_time};
use crate::table::Table;

pub(crate) const ZEOLITE: &str = "zeolite";
pub(crate) const STRFRY: &str = "strfry";

pub(crate) struct Rig {
    pub(crate) launcher: Launcher,
    pub(crate) zeolite: Installed,
    pub(crate) mirror: PathBuf,
    /// The results folder.
    pub(crate) out: PathBuf,
    others: Vec<Installed>,
    work: TempDir,
}

impl Rig {
    /// zeolite always takes part, and of the `engines` those that are installed.
    pub(crate) fn new(
        launcher: &Launcher,
        engines: &[String],
        out: Option<&Path>,
    ) -> anyhow::Result<Self> {
        let names = [engines, &[ZEOLITE.to_owned()]].concat();
        let (mut others, absent) = engine::select(engine::load(&[])?, &names)?;
        for Skipped { name, reason } in absent {
            if name == ZEOLITE {
                bail!(reason);
            }
            eprintln!("Without {name}: {reason}");
        }
        let zeolite = others.iter().position(|engine| engine.name() == ZEOLITE);
        let zeolite = others.remove(zeolite.context("no engine is called zeolite")?);
        let mirror = find_program("zeolite-mirror").map_err(anyhow::Error::msg)?;
        let out = out.map_or_else(|| Path::new("results").join(date_and_time()), Path::to_owned);
        fs::create_dir_all(&out).with_context(|| format!("cannot create {}", out.display()))?;
        // Relays are started in other directories.
        let work = tempfile::Builder::new().prefix("work-").tempdir_in(out.canonicalize()?)?;
        Ok(Self { launcher: launcher.clone(), zeolite, mirror, out, others, work })
    }

    /// A relay other than zeolite, if it takes part.
    pub(crate) fn other(&self, name: &str) -> Option<&Installed> {
        self.others.iter().find(|engine| engine.name() == name)
    }

    pub(crate) fn instance<'a>(&self, installed: &'a Installed) -> anyhow::Result<Instance<'a>> {
        Instance::create(&self.launcher, installed, self.work.path())
    }

    /// When, where and from which sources the run was made.
    pub(crate) fn circumstances(&self) -> anyhow::Result<String> {
        let Machine { cores, processor, commit, .. } = Machine::describe(&self.out)?;
        let now = date_and_time();
        let date = now.split('T').next().unwrap_or_default();
        let commit = commit.map_or(String::new(), |commit| format!(" at commit {commit}"));
        let build = if cfg!(debug_assertions) { ", by a debug build" } else { "" };
        Ok(format!("Measured on {date}{commit}, on {cores} cores of {processor}{build}."))
    }
}

/// Prints the table and the path of its report. Fails if a result is wrong.
pub(crate) fn finish(
    launcher: &Launcher,
    measured: anyhow::Result<(Table, PathBuf)>,
) -> anyhow::Result<ExitCode> {
    if launcher.is_interrupted() {
        return Ok(ExitCode::from(INTERRUPTED));
    }
    let (table, report) = measured?;
    println!("{}\n\nReport: {}", table.markdown(), report.display());
    table.check()?;
    Ok(ExitCode::SUCCESS)
}
