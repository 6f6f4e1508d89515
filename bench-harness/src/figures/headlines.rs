//! The first table of the page. Each line begins with a topic, and one section renews all lines of a topic.

use anyhow::Context;

use super::RELAYS;
use super::tables::{Better, Compared};

const HEAD: &str = "| workload |";

/// A line of the table. `workload` begins with its topic and a colon.
pub(super) fn line(workload: &str, measure: &str, compared: &Compared, rounds: u32) -> String {
    let better = match compared.better {
        Better::More => "higher",
        Better::Less => "lower",
    };
    let values = compared.cells(&RELAYS).join(" | ");
    format!("| {workload} | {measure} | {better} | {values} | {rounds} |")
}

/// The table as a page has it.
pub(super) fn find(page: &str) -> anyhow::Result<&str> {
    page.split("\n\n").find(|block| block.starts_with(HEAD)).context("the page lacks its headlines")
}

/// The table with the new lines of one topic in the place of its old ones.
pub(super) fn replace(table: &str, new: &[String]) -> String {
    let Some((topic, _)) = new.first().and_then(|line| line.split_once(':')) else {
        return table.to_owned();
    };
    let mut lines: Vec<&str> = table.lines().collect();
    let at = lines.iter().position(|line| line.starts_with(topic)).unwrap_or(lines.len());
    lines.retain(|line| !line.starts_with(topic));
    lines.splice(at..at, new.iter().map(String::as_str));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_other_topics_stay() {
        let table = "| workload |\n| A: 1 |\n| A: 2 |\n| B: 3 |";
        assert_eq!(replace(table, &["| A: 4 |".to_owned()]), "| workload |\n| A: 4 |\n| B: 3 |");
        assert_eq!(replace(table, &[]), table);
    }
}
