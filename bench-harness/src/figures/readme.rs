//! The README repeats some of the page's tables, and their captions, which state the number of rounds.

/// Identifies a table by its first cell, and a caption by its opening words in bold. The rest of
/// either can change between runs.
fn key(block: &str) -> Option<&str> {
    match block.strip_prefix("**") {
        Some(caption) => caption.split("**").next(),
        None => block.strip_prefix('|')?.split('|').next(),
    }
}

/// Replaces each table and caption in the README with the page's version, if the page has one.
pub(super) fn refresh(readme: &str, page: &str) -> String {
    let generated: Vec<&str> = page.split("\n\n").filter(|block| key(block).is_some()).collect();
    let blocks = readme.split("\n\n").map(|block| {
        let current = generated.iter().find(|other| key(other) == key(block));
        current.map_or(block, |current| current.trim_end())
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

    #[test]
    fn only_captions_that_the_page_has_are_replaced() {
        let readme = "**Latency** in one round.\n\n**NIPs:** 01\n\nText\n";
        let page = "Other text\n\n**Latency** in two rounds.\n";
        assert_eq!(refresh(readme, page), "**Latency** in two rounds.\n\n**NIPs:** 01\n\nText\n");
    }
}
