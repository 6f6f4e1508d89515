//! Adds the range of the rounds to the results page, in a collapsed copy of each table.

use super::page::MakeTables;
use crate::data::text_table::TextTable;
use crate::reports::result_groups::Group;

/// Renders a section's tables as Markdown. With several rounds, each is followed by its ranges.
pub(super) fn tables_with_ranges(
    run: &[Group<'_>],
    make_tables: MakeTables,
) -> anyhow::Result<Vec<String>> {
    let tables = make_tables(run)?;
    let rounds = run.iter().map(Group::rounds).max().unwrap_or(0);
    if rounds < 2 {
        return Ok(tables.iter().map(TextTable::markdown).collect());
    }
    let mut tables_by_round = Vec::new();
    for round in 0..rounds {
        let groups: Vec<_> = run.iter().map(|group| only_round(group, round)).collect();
        tables_by_round.push(make_tables(&groups)?);
    }
    let texts = tables.iter().enumerate().map(|(at, table)| {
        let by_round: Vec<_> = tables_by_round.iter().map(|tables| &tables[at]).collect();
        format!(
            "{}\n\n<details><summary>Range of the rounds</summary>\n\n{}\n\n</details>",
            table.markdown(),
            range_table(table, &by_round).markdown()
        )
    });
    Ok(texts.collect())
}

/// Keeps the rows of one round. A relay that ran fewer rounds contributes its last one.
fn only_round<'a>(group: &Group<'a>, round: u32) -> Group<'a> {
    let round = round.min(group.rounds() - 1);
    Group { rows: group.rows.iter().copied().filter(|row| row.round == round).collect(), ..*group }
}

/// Returns `table` with each value replaced by its range over the tables of the single rounds.
fn range_table(table: &TextTable, by_round: &[&TextTable]) -> TextTable {
    let labels = table.label_columns;
    let mut ranges = TextTable::new(&table.lines[0], labels);
    for (at, line) in table.lines.iter().enumerate().skip(1) {
        // Rows can move, since one table lists only the cases in which zeolite is behind.
        let same_rows = by_round.iter().map(|round| {
            let mut candidates = round.lines.get(at).into_iter().chain(&round.lines);
            candidates.find(|other| other[..labels] == line[..labels])
        });
        let Some(same_rows) = same_rows.collect::<Option<Vec<_>>>() else { continue };
        let values = (labels..line.len()).map(|column| {
            // If the best peer differs between rounds, the ratio of the medians can be an extreme.
            range(same_rows.iter().chain([&line]).map(|row| row[column].as_str()))
        });
        ranges.push(line[..labels].iter().cloned().chain(values));
    }
    ranges
}

/// Formats the lowest and the highest of the cells that hold a number.
fn range<'a>(cells: impl Iterator<Item = &'a str>) -> String {
    let mut numbers: Vec<(f64, &str)> =
        cells.filter_map(|cell| Some((cell.replace(',', "").parse().ok()?, cell))).collect();
    numbers.sort_by(|a, b| a.0.total_cmp(&b.0));
    match (numbers.first(), numbers.last()) {
        (Some((_, min)), Some((_, max))) if min != max => format!("{min}–{max}"),
        (Some((_, only)), _) => (*only).to_owned(),
        (None, _) => "-".to_owned(),
    }
}
