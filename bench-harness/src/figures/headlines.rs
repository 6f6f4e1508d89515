//! The first table of the page. Each line begins with a topic, and one section renews all lines of a topic.

use anyhow::Context;

use super::RELAYS;
use super::tables::Compared;

const HEAD: &str = "| load |";

pub(super) fn line(topic: &str, load: &str, compared: &Compared) -> String {
    format!("| {topic}: {load} | {} |", compared.cells_with_range(&RELAYS).join(" | "))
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
        let table = "| load |\n| A: 1 |\n| A: 2 |\n| B: 3 |";
        assert_eq!(replace(table, &["| A: 4 |".to_owned()]), "| load |\n| A: 4 |\n| B: 3 |");
        assert_eq!(replace(table, &[]), table);
    }
}
