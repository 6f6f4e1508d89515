//! Copies tables and captions from the results page to the README, with their machine and commit.

use anyhow::Context;

use super::sections::SECTIONS;
use crate::reports::result_groups::distinct;

/// The sections that the README quotes, as `(section name, label in the README)`.
const QUOTED_SECTIONS: [(&str, &str); 6] = [
    ("apps", "queries"),
    ("publish", "publishing"),
    ("fanout", "fan-out"),
    ("sync", "mirroring"),
    ("sync-slow", "slow link"),
    ("disk-apps", "store larger than RAM"),
];

/// Identifies a table by its first cell, and a caption by its opening words in bold. The rest of
/// either can change between runs.
fn block_key(block: &str) -> Option<&str> {
    match block.strip_prefix("**") {
        Some(caption) => caption.split("**").next(),
        None => block.strip_prefix('|')?.split('|').next(),
    }
}

/// Replaces each table and caption in the README with the page's version, if the page has one.
pub(super) fn refresh(readme: &str, page: &str) -> anyhow::Result<String> {
    let page = format!("{}\n\n{page}", provenance(page)?);
    let generated: Vec<&str> =
        page.split("\n\n").filter(|block| block_key(block).is_some()).collect();
    let blocks = readme.split("\n\n").map(|block| {
        match generated.iter().find(|other| block_key(other) == block_key(block)) {
            Some(table) if block.starts_with('|') => drop_page_only_columns(table),
            Some(caption) => caption.trim_end().to_owned(),
            None => block.to_owned(),
        }
    });
    Ok(blocks.collect::<Vec<_>>().join("\n\n"))
}

/// Drops the columns that the results page shows but the README does not.
fn drop_page_only_columns(table: &str) -> String {
    let is_shown = |heading: &str| match block_key(table) {
        Some(" each event goes to ") => {
            !heading.ends_with("mean") && !heading.ends_with("p99.9") && heading != "events/s"
        }
        _ => !heading.ends_with("us/event"),
    };
    let headings = table.split('|').map(str::trim);
    let lines = table.lines().map(|line| {
        let cells = line.split('|').zip(headings.clone()).filter(|(_, heading)| is_shown(heading));
        cells.map(|(cell, _)| cell).collect::<Vec<_>>().join("|")
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Builds the "Machine and commit" paragraph, with a line for each build and machine if they differ.
fn provenance(page: &str) -> anyhow::Result<String> {
    let mut runs = Vec::new();
    for section in SECTIONS {
        if let Some((_, label)) = QUOTED_SECTIONS.iter().find(|(name, _)| *name == section.name) {
            let run = builds_and_machine(section.find(page)?);
            runs.push((
                *label,
                run.with_context(|| format!("the page names no commit for {label}"))?,
            ));
        }
    }
    let mut text = "**Machine and commit:** ".to_owned();
    let distinct_runs = distinct(runs.iter().map(|(_, run)| run));
    if let [only] = distinct_runs[..] {
        return Ok(format!("{text}all figures are from {only}"));
    }
    text += "compare figures only within one workload.";
    for run in distinct_runs {
        let labels: Vec<&str> =
            runs.iter().filter(|(_, own)| own == run).map(|(label, _)| *label).collect();
        text += &format!("\n- For {}: {run}", labels.join(", "));
    }
    Ok(text)
}

/// Describes zeolite's version and commit, strfry's version and the machine of a rendered section.
fn builds_and_machine(section: &str) -> Option<String> {
    let (_, rest) = section.split_once(" at commit ")?;
    let (commit, machine) = rest.lines().next()?.split_once(", on ")?;
    // The results page also lists the CPU's features, the memory and the kernel.
    let machine = machine.split(" (").next()?.trim_end_matches('.');
    let relays = rest.lines().nth(1)?;
    let version = |program: &str| {
        let word = relays.split_once(program)?.1.split([' ', ',']).next()?;
        Some(word.trim_end_matches('.'))
    };
    let strfry = version("strfry ").map(|it| format!(" and strfry {it}")).unwrap_or_default();
    Some(format!("zeolite {} at `{commit}`{strfry}, on {machine}.", version("zeolite-relay ")?))
}
