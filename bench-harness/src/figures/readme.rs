//! The README repeats tables of the page. A table is known by its first cell, since its relays can change.

/// The README with each table that the page has too, as the page has it.
pub(super) fn refresh(readme: &str, page: &str) -> String {
    let head = |block: &str| block.strip_prefix('|')?.split('|').next().map(str::to_owned);
    let tables: Vec<&str> = page.split("\n\n").filter(|block| block.starts_with('|')).collect();
    let blocks = readme.split("\n\n").map(|block| {
        let current = tables.iter().find(|table| head(table) == head(block));
        current.map_or(block, |table| table.trim_end())
    });
    blocks.collect::<Vec<_>>().join("\n\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tables_with_a_head_of_the_page_are_replaced() {
        let readme = "# R\n\n| a |\n|---|\n| 1 |\n\nText\n\n| b |\n|---|\n| 2 |\n";
        let page = "# P\n\n| c |\n|---|\n| 5 |\n\n| a |\n|---|\n| 3 |\n| 4 |\n";
        let expected = "# R\n\n| a |\n|---|\n| 3 |\n| 4 |\n\nText\n\n| b |\n|---|\n| 2 |\n";
        assert_eq!(refresh(readme, page), expected);
    }
}
