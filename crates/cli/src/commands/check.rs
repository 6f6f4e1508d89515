//! `check`: verifies the store's pages and every cross-reference. Problems are printed as soon as
//! they are found, because LMDB may crash on a corrupt entry.

use anyhow::Context;
use indicatif::ProgressBar;
use zeolite_store::{CheckProgress, CheckStep, OpenError, StoreCheck, check_store};

use super::store::foreign_tables_warning;
use super::{Exit, terminal};
use zeolite_relay::cli::data_dir::{REPAIR_ADVICE, advise};
use zeolite_relay::config::Config;

const PROGRESS_TEMPLATE: &str = "{msg} {wide_bar} {pos}/{len} (left: {eta})";

pub(crate) fn run(config: &Config) -> anyhow::Result<Exit> {
    let bar = terminal::progress_bar(Some(0), PROGRESS_TEMPLATE);
    let is_intact = is_intact(config, &bar);
    bar.finish_and_clear();
    match is_intact {
        Ok(true) => return Ok(Exit::Done),
        Ok(false) => {
            terminal::print_error(format_args!("{}: {REPAIR_ADVICE}", config.db.display()))
        }
        Err(error) if error.downcast_ref().is_some_and(OpenError::is_damage) => {
            terminal::print_error(format_args!("{error:#}"));
        }
        Err(error) => return Err(error),
    }
    Ok(Exit::Findings)
}

fn is_intact(config: &Config, bar: &ProgressBar) -> anyhow::Result<bool> {
    let mut printed = 0;
    let check = check_store(&config.db, &mut |step| match step {
        CheckStep::Progress(progress) => show_progress(progress, bar),
        CheckStep::Found(problem) => bar.suspend(|| {
            printed += 1;
            // If standard output is closed, the exit code still reports the result.
            let _ = terminal::print(problem);
        }),
    });
    bar.finish_and_clear();
    let check = check.map_err(advise).context("cannot read the store")?;
    if let Some(note) = foreign_tables_warning(config) {
        terminal::say(note);
    }
    let Some(report) = check.entries else {
        check.damaged_pages.iter().try_for_each(terminal::print)?;
        terminal::print(format_args!("{:>12} problems", printed + check.damaged_pages.len()))?;
        return Ok(false);
    };
    match report {
        Ok(report) => {
            terminal::print(format_args!(
                "{:>12} events\n{:>12} index entries\n{:>12} timeline entries\n\
                 {:>12} archived events\n{:>12} problems",
                report.events,
                report.index_entries,
                report.timeline_entries,
                report.archived,
                report.problems_total,
            ))?;
            Ok(report.is_clean())
        }
        Err(error) if error.is_out_of_memory() => Err(advise(error.into())),
        Err(error) => {
            terminal::print_error(format_args!("the check cannot continue: {error}"));
            Ok(false)
        }
    }
}

/// Runs `check` with a progress bar, and describes the first corruption that it finds.
pub(super) fn first_problem(
    check: impl FnOnce(&mut dyn FnMut(CheckStep<'_>)) -> Result<StoreCheck, OpenError>,
) -> anyhow::Result<Option<String>> {
    let bar = terminal::progress_bar(Some(0), PROGRESS_TEMPLATE);
    let checked = check(&mut |step| {
        if let CheckStep::Progress(progress) = step {
            show_progress(progress, &bar);
        }
    });
    bar.finish_and_clear();
    match checked.and_then(StoreCheck::first_problem) {
        Err(error) if error.is_damage() => Ok(Some(error.to_string())),
        checked => checked.map_err(advise),
    }
}

fn show_progress(progress: CheckProgress, bar: &ProgressBar) {
    bar.set_length(progress.total);
    bar.set_position(progress.done);
    bar.set_message(progress.table);
}
