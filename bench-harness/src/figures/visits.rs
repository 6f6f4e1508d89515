//! The page's section about queries that never repeat.

use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};

use super::page::{command, machine};
use super::tables::{Measure, Rows, Table, rounded};
use super::{OURS, PEER};
use crate::cli::{CommonArgs, SyncOptions};
use crate::report::{self, groups};
use crate::results::Results;
use crate::{run, scenario};

/// The name of the scenario, and of its results inside of a results folder.
pub(super) const NAME: &str = "visits";

const CPU: Measure = Measure::less("relay CPU, us", "figures.cpu_us_per_query");
const FLOOR: Measure = Measure::less("floor", "figures.floor_us_per_query");
const EVENTS: Measure = Measure::more("events", "figures.events");

fn own_folder(folder: &Path) -> PathBuf {
    folder.join(NAME)
}

pub(super) fn measure(
    folder: &Path,
    events: Option<u64>,
    relays: &CommonArgs,
) -> anyhow::Result<()> {
    let scenarios = scenario::load(&[])?;
    let common = CommonArgs { out: Some(own_folder(folder)), ..relays.clone() };
    let names = [NAME.to_owned()];
    let out = run::measure(&scenarios, &names, events, &|_| SyncOptions::default(), &common)?;
    report::write(&out, &scenarios)?;
    Ok(())
}

/// The values of the section's placeholders; `None` if the scenario has not run in the folder.
pub(super) fn values(folder: &Path) -> anyhow::Result<Option<Vec<(&'static str, String)>>> {
    if !own_folder(folder).exists() {
        return Ok(None);
    }
    let results = Results::read(&own_folder(folder))?;
    ensure!(results.info.complete, "the run of {NAME} did not come to its end");
    let groups = groups(&results.rows);
    for group in &groups {
        if let Some(failure) = group.failure() {
            bail!("{} {} {}: {failure}", group.engine, group.scenario, group.case);
        }
    }
    let groups = groups.iter().filter(|group| group.scenario == NAME).collect();
    let rows = Rows { scenario: NAME, groups };
    Ok(Some(vec![
        ("visits command", command(&rows)),
        ("visits", table(&rows)?.markdown()),
        ("visits machine", machine(&results).replacen("the run", "this run", 1)),
    ]))
}

/// A line for each case, without and with compression.
fn table(rows: &Rows<'_>) -> anyhow::Result<Table> {
    let plain = format!("{}: {OURS}", CPU.head);
    let compressed = format!("compressed: {OURS}");
    let mut heads = vec!["query", EVENTS.head];
    heads.extend([&plain, PEER, "ratio", FLOOR.head]);
    heads.extend([&compressed, PEER, "ratio", FLOOR.head]);
    let mut table = Table::new(heads, 1);
    let mut cases = rows.cases();
    cases.retain(|case| !case.ends_with(" deflate"));
    ensure!(!cases.is_empty(), "{NAME} was not measured");
    for case in cases {
        let mut cells = match rows.find(case, OURS, EVENTS) {
            Some(events) => vec![format!("`{case}`"), rounded(events)],
            None => vec![case.to_owned(), "-".to_owned()],
        };
        for variant in [case.to_owned(), format!("{case} deflate")] {
            cells.extend(rows.pair(&variant, CPU)?.cells());
            cells.push(rounded(rows.value(&variant, OURS, FLOOR)?));
        }
        table.push(cells);
    }
    Ok(table)
}
