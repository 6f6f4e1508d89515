//! `zeolite-bench collect` and `simulate-collect`: `zeolite-mirror` collects one person's follows from
//! many relays on loopback. `docs/benchmarks/method.md` describes the world and the rows.
//!
//! ```text
//! world --> relays (real) --+--> race against strfry
//!       |                   +--> network, behind a meter <-- collector --> rows --> table
//!       +-> simulated relays -------^                          ^-- kills, verdicts
//! ```
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "the program's own output")]

mod collector;
mod kills;
mod network;
mod race;
mod relays;
mod simulation;
mod verdicts;

use std::path::PathBuf;
use std::process::ExitCode;

use self::collector::Collector;
use self::relays::{Relays, SITES};
use crate::cli::{CollectArgs, SimulateCollectArgs};
use crate::process::Launcher;
use crate::results::number;
use crate::rig::{Rig, finish};
pub use crate::table;
use crate::table::Table;

/// The names of the commands, of their files in a results folder, and of their places on the page.
pub const REAL: &str = "collect";
pub const SIMULATED: &str = "simulate-collect";

/// The corpus has an author for so many events.
const EVENTS_PER_AUTHOR: usize = 20;

/// A long contact list, but not a rare one.
const FOLLOWS_MAX: usize = 1_000;

pub fn run(args: &CollectArgs) -> anyhow::Result<ExitCode> {
    let launcher = Launcher::new()?;
    finish(&launcher, measure(&launcher, args))
}

pub fn run_simulated(args: &SimulateCollectArgs) -> anyhow::Result<ExitCode> {
    let launcher = Launcher::new()?;
    finish(&launcher, measure_simulated(&launcher, args))
}

/// Gives the table, and the path of its report.
pub(crate) fn measure(launcher: &Launcher, args: &CollectArgs) -> anyhow::Result<(Table, PathBuf)> {
    let rig = Rig::new(launcher, &args.engine, args.out.as_deref())?;
    let events = usize::try_from(args.events)?;
    let follows = FOLLOWS_MAX.min(events / EVENTS_PER_AUTHOR / 2);
    let (mut relays, world) = Relays::load(&rig, SITES, events, follows)?;
    let about = format!(
        "{} relays ({}) hold {} events. One person follows {} authors.",
        SITES.len(),
        relays.makes(),
        number(events as f64, 0),
        number(follows as f64, 0),
    );
    let mut table = Table::new(format!("just bench-collect {events} --kills {}", args.kills));
    table.about = format!("{about} {}", rig.circumstances()?);

    let times = race::run(&rig, &mut relays, &world)?;
    let mut network = relays.behind_meter(world)?;
    let collector = Collector::new(&rig, &network.world)?;
    let first = network.first_run(&collector, &mut table)?;
    table.rows.extend(times);
    table.rows.push(network.restart(&collector, &first)?);
    table.rows.extend(network.one_more_follow(&collector)?);
    table.rows.extend(network.live_phase(&collector)?.rows_if_all_are_live());
    drop((network, relays));
    table.rows.extend(verdicts::run(&rig, events)?);
    if args.kills > 0 {
        // The rows so far are kept if the kills are interrupted.
        table.write(&rig.out, REAL)?;
        table.rows.push(kills::run(&rig, args.kills, events)?);
    }
    let report = table.write(&rig.out, REAL)?;
    Ok((table, report))
}

/// Gives the table, and the path of its report.
pub(crate) fn measure_simulated(
    launcher: &Launcher,
    args: &SimulateCollectArgs,
) -> anyhow::Result<(Table, PathBuf)> {
    let rig = Rig::new(launcher, &[], args.out.as_deref())?;
    let table = simulation::run(&rig, args, args.authors as usize * EVENTS_PER_AUTHOR)?;
    let report = table.write(&rig.out, SIMULATED)?;
    Ok((table, report))
}
