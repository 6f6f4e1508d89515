//! `check`: verifies the pages of the store, and then follows every cross reference. What it finds is
//! printed at once, since LMDB may end the process at a damaged entry.

use anyhow::Context;
use indicatif::ProgressBar;
use zeolite_store::{CheckProgress, CheckStep, OpenError, check_pages};

use super::store::open_to_read;
use super::{Exit, terminal};
use zeolite_relay::config::Config;
use zeolite_relay::data_dir::{REPAIR_ADVICE, advise};

pub(crate) fn run(config: &Config) -> anyhow::Result<Exit> {
    let bar = terminal::progress_bar(Some(0), "{msg} {wide_bar} {pos}/{len} (left: {eta})");
    let is_sound = has_sound_pages(config, &bar)
        .and_then(|is_sound| Ok(is_sound && has_sound_entries(config, &bar)?));
    bar.finish_and_clear();
    match is_sound {
        Ok(true) => return Ok(Exit::Done),
        Ok(false) => terminal::complain(format_args!("{}: {REPAIR_ADVICE}", config.db.display())),
        Err(error) if error.downcast_ref().is_some_and(OpenError::is_damage) => {
            terminal::complain(format_args!("{error:#}"));
        }
        Err(error) => return Err(error),
    }
    Ok(Exit::Findings)
}

fn has_sound_pages(config: &Config, bar: &ProgressBar) -> anyhow::Result<bool> {
    let damaged = check_pages(&config.db, &mut |progress| show(progress, bar));
    let damaged = damaged.map_err(advise).context("cannot read the store")?;
    if damaged.is_empty() {
        return Ok(true);
    }
    bar.finish_and_clear();
    damaged.iter().try_for_each(terminal::print)?;
    terminal::print(format_args!("{:>12} problems", damaged.len()))?;
    Ok(false)
}

fn has_sound_entries(config: &Config, bar: &ProgressBar) -> anyhow::Result<bool> {
    let report = open_to_read(config)?.check(&mut |step| match step {
        CheckStep::Progress(progress) => show(progress, bar),
        CheckStep::Found(problem) => bar.suspend(|| {
            // If standard output is closed, the exit code still reports the result.
            let _ = terminal::print(problem);
        }),
    });
    bar.finish_and_clear();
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
            terminal::complain(format_args!("the check cannot continue: {error}"));
            Ok(false)
        }
    }
}

fn show(progress: CheckProgress, bar: &ProgressBar) {
    bar.set_length(progress.total);
    bar.set_position(progress.done);
    bar.set_message(progress.table);
}
