//! Copies tables and captions from the results page to the README.

/// Identifies a table by its first cell, and a caption by its opening words in bold. The rest of
/// either can change between runs.
fn block_key(block: &str) -> Option<&str> {
    match block.strip_prefix("**") {
        Some(caption) => caption.split("**").next(),
        None => block.strip_prefix('|')?.split('|').next(),
    }
}

/// Replaces each table and caption in the README with the page's version, if the page has one.
pub(super) fn refresh(readme: &str, page: &str) -> String {
    let generated: Vec<&str> =
        page.split("\n\n").filter(|block| block_key(block).is_some()).collect();
    let blocks = readme.split("\n\n").map(|block| {
        match generated.iter().find(|other| block_key(other) == block_key(block)) {
            Some(table) if block.starts_with('|') => drop_page_only_parts(table),
            Some(caption) => caption.trim_end().to_owned(),
            None => block.to_owned(),
        }
    });
    blocks.collect::<Vec<_>>().join("\n\n")
}

/// Drops the rows and columns that the results page shows but the README does not.
fn drop_page_only_parts(table: &str) -> String {
    let is_shown = |heading: &str| match block_key(table) {
        Some(" each event goes to ") => {
            !heading.ends_with("mean") && !heading.ends_with("p99.9") && heading != "events/s"
        }
        _ => !heading.ends_with("us/event") && heading != "missing",
    };
    let headings = table.split('|').map(str::trim);
    // The README has the whole sync table, so its headline table need not repeat it.
    let lines = table.lines().filter(|line| !line.starts_with("| Mirroring: ")).map(|line| {
        let cells = line.split('|').zip(headings.clone()).filter(|(_, heading)| is_shown(heading));
        cells.map(|(cell, _)| cell).collect::<Vec<_>>().join("|")
    });
    lines.collect::<Vec<_>>().join("\n")
}
