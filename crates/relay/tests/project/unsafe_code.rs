//! Checks the table of `unsafe` code in SECURITY.md against the sources.

use std::collections::BTreeMap;
use std::fs;

use crate::architecture::{crates_dir, read, source_files};

const SECURITY: &str = include_str!("../../../../SECURITY.md");

/// Files that are compiled only for tests.
const TEST_FILES: [&str; 2] = ["tests.rs", "intrinsics/emulated.rs"];

/// Counts the keyword outside comments.
fn uses(code: &str) -> usize {
    let lines = code.lines().filter_map(|line| line.split("//").next());
    let words = lines.flat_map(|line| line.split(|it: char| !it.is_alphanumeric() && it != '_'));
    words.filter(|word| *word == "unsafe").count()
}

#[test]
fn security_page_lists_every_use_of_unsafe() {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(crates_dir()).unwrap() {
        for path in source_files(&entry.unwrap().path().join("src")) {
            let is_shipped = path.extension().is_some_and(|it| it == "rs")
                && !TEST_FILES.iter().any(|name| path.ends_with(name));
            let count = uses(&read(&path));
            if is_shipped && count > 0 {
                let name = path.strip_prefix(crates_dir()).unwrap().display().to_string();
                found.insert(name, count);
            }
        }
    }
    let (_, section) = SECURITY.split_once("\n## Unsafe code\n").unwrap();
    let rows = section.split("\n## ").next().unwrap().lines().filter_map(|line| {
        let (name, rest) = line.strip_prefix("| `")?.split_once("` | ")?;
        Some((name.to_owned(), rest.split(' ').next()?.parse().ok()?))
    });
    assert_eq!(rows.collect::<BTreeMap<_, usize>>(), found);
    let total: usize = found.values().sum();
    assert!(section.contains(&format!("appears {total} times")), "the total is {total}");
}
