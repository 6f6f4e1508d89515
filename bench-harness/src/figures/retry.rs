//! Repeats the scenarios of a run that have a failed row, so that one failure does not cost the whole run.

use std::path::Path;

use anyhow::ensure;

use super::plan;
use crate::args::CommonArgs;
use crate::results::{Record, Results};
use crate::scenario::Scenario;
use crate::schedule;

/// All relays are measured again, in all rounds, and the new rows replace those in the folder.
pub(super) fn failed_scenarios(
    folder: &Path,
    scenarios: &[Scenario],
    common: &CommonArgs,
) -> anyhow::Result<()> {
    let mut results = Results::read(folder)?;
    let mut failed = Vec::new();
    for scenario in scenarios {
        let rows = || results.rows.iter().filter(|row| row.report.scenario == scenario.name);
        if rows().all(Record::passed) {
            continue;
        }
        let mut scenario = scenario.clone();
        // A trial has other sizes than the plan.
        let measured = rows().find_map(|row| row.corpus.as_ref());
        if let (Some(choice), Some(measured)) = (&mut scenario.corpus, measured) {
            choice.events = measured.events;
        }
        failed.push(scenario);
    }
    if failed.is_empty() {
        return Ok(());
    }
    let names: Vec<String> = failed.iter().map(|scenario| scenario.name.clone()).collect();
    let out = tempfile::tempdir_in(folder)?;
    let common = CommonArgs { out: Some(out.path().to_owned()), ..common.clone() };
    let again = schedule::run(&failed, &names, None, &plan::sync_options(&failed[0]), &common)?;
    replace(&mut results, Results::read(&again)?)?;
    results.write(folder)
}

fn replace(results: &mut Results, again: Results) -> anyhow::Result<()> {
    ensure!(again.info.complete, "interrupted");
    let machine = &mut results.info.machine;
    let other = &again.info.machine;
    ensure!(
        (&machine.processor, machine.cores) == (&other.processor, other.cores),
        "the run was on another machine: repeat all of it, without --from"
    );
    let names = &again.info.asked;
    if let (Some(commit), Some(other)) = (&mut machine.commit, &other.commit)
        && commit != other
    {
        *commit += &format!("; {other} for {}", names.join(", "));
    }
    results.rows.retain(|row| !names.contains(&row.report.scenario));
    results.rows.extend(again.rows);
    Ok(())
}

#[cfg(test)]
mod tests {
    use zeolite_loadgen::report::Report;

    use super::*;
    use crate::results::Identity;

    fn run(commit: &str, scenarios: &[&str]) -> Results {
        let mut results = Results::default();
        results.info.complete = true;
        results.info.machine.commit = Some(commit.to_owned());
        for name in scenarios {
            let report = Report {
                scenario: (*name).to_owned(),
                case: commit.to_owned(),
                ..Report::default()
            };
            let engine = Identity::default();
            results.info.asked.push((*name).to_owned());
            results.rows.push(Record {
                engine,
                corpus: None,
                round: 0,
                report,
                usage: None,
                stderr: None,
            });
        }
        results
    }

    #[test]
    fn repeated_scenarios_replace_their_rows_and_name_their_commit() {
        let mut results = run("old", &["a", "b"]);
        replace(&mut results, run("new", &["a"])).unwrap();
        let rows = results.rows.iter().map(|row| (&*row.report.scenario, &*row.report.case));
        assert_eq!(rows.collect::<Vec<_>>(), [("b", "old"), ("a", "new")]);
        assert_eq!(results.info.machine.commit.unwrap(), "old; new for a");
    }

    #[test]
    fn rows_of_another_machine_are_refused() {
        let mut again = run("old", &["a"]);
        again.info.machine.cores = 64;
        let error = replace(&mut run("old", &["a"]), again).unwrap_err();
        assert!(error.to_string().contains("another machine"), "{error}");
    }
}
