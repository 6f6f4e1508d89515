//! Side-by-side comparison table, with one row per case and one column per relay.

use crate::data::results::number;
use crate::data::scenario::{Column, Comparison};
use crate::data::text_table::TextTable;
use crate::reports::result_groups::{Group, distinct};
use crate::testbed::engine::STRFRY;

/// Builds the table. The baseline for ratios is strfry if it ran, or else the last relay.
pub(super) fn table(comparison: &Comparison, groups: &[&Group<'_>]) -> TextTable {
    let mut relays = distinct(groups.iter().map(|group| group.engine));
    relays.sort_by_key(|relay| *relay == STRFRY);
    let (peer, others) = relays.split_last().expect("a reported scenario has rows");
    let mut heads = vec![comparison.of.head.clone()];
    heads.extend(relays.iter().map(|relay| (*relay).to_owned()));
    heads.extend(others.iter().map(|relay| format!("{peer} / {relay}")));
    heads.extend(comparison.beside.iter().map(|column| column.head.clone()));
    let mut table = TextTable::new(heads, 1);
    for case in distinct(groups.iter().map(|group| group.case)) {
        let find = |relay: &str| groups.iter().find(|one| one.case == case && one.engine == relay);
        let value =
            |relay: &str, column: &Column| Some(find(relay)?.median(&column.value)? * column.scale);
        let cell = |relay: &str, column: &Column| match value(relay, column) {
            Some(value) => number(value, column.digits),
            None if find(relay).and_then(|group| group.failure()).is_some() => "error".to_owned(),
            None => "-".to_owned(),
        };
        let ratio = |relay: &str| {
            let ratio = value(peer, &comparison.of)? / value(relay, &comparison.of)?;
            ratio.is_finite().then(|| number(ratio, 2))
        };
        let mut cells = vec![case.to_owned()];
        cells.extend(relays.iter().map(|relay| cell(relay, &comparison.of)));
        if cells[1..].iter().all(|cell| cell == "-") {
            continue;
        }
        cells.extend(others.iter().map(|relay| ratio(relay).unwrap_or_else(|| "-".to_owned())));
        cells.extend(comparison.beside.iter().map(|column| cell(relays[0], column)));
        table.push(cells);
    }
    table
}
