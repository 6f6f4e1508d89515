//! Checks what docs/architecture.md says about the crates, from their manifests and sources.

#![allow(missing_docs, reason = "a test crate has no callers")]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// For each crate, the crates of ours that it may use outside its tests.
const MAY_USE: [(&str, &[&str]); 18] = [
    ("proto", &["zeolite-filter-index"]),
    ("bip340-batch", &[]),
    ("filter-index", &[]),
    ("reconcile", &[]),
    ("store", &["zeolite-proto", "zeolite-reconcile"]),
    ("settings", &["zeolite-proto"]),
    ("policy", &["zeolite-proto", "zeolite-settings"]),
    ("session", &["zeolite-proto", "zeolite-settings"]),
    ("cluster", &["zeolite-proto", "zeolite-settings"]),
    ("websocket", &[]),
    ("search", &["zeolite-proto", "zeolite-filter-index", "zeolite-store"]),
    (
        "mirror",
        &[
            "zeolite-policy",
            "zeolite-proto",
            "zeolite-reconcile",
            "zeolite-settings",
            "zeolite-store",
            "zeolite-websocket",
        ],
    ),
    (
        "relay",
        &[
            "zeolite-proto",
            "bip340-batch",
            "zeolite-filter-index",
            "zeolite-reconcile",
            "zeolite-store",
            "zeolite-policy",
            "zeolite-search",
            "zeolite-session",
            "zeolite-settings",
            "zeolite-mirror",
            "zeolite-cluster",
            "zeolite-websocket",
        ],
    ),
    (
        "cli",
        &[
            "zeolite-proto",
            "bip340-batch",
            "zeolite-reconcile",
            "zeolite-store",
            "zeolite-policy",
            "zeolite-search",
            "zeolite-session",
            "zeolite-settings",
            "zeolite-mirror",
            "zeolite-relay",
        ],
    ),
    ("live", &["zeolite-proto", "zeolite-filter-index"]),
    ("db", &["zeolite-proto", "bip340-batch", "zeolite-store", "zeolite-mirror", "zeolite-live"]),
    ("loadgen", &["zeolite-proto", "zeolite-websocket"]),
    ("testkit", &[]),
];

const PURE: [&str; 9] = [
    "proto",
    "bip340-batch",
    "filter-index",
    "settings",
    "session",
    "reconcile",
    "websocket",
    "policy",
    "live",
];

fn crates_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn dependencies(name: &str) -> Vec<String> {
    let manifest = read(&crates_dir().join(name).join("Cargo.toml"));
    let manifest: toml::Table = manifest.parse().expect("a manifest is TOML");
    let dependencies = manifest.get("dependencies").and_then(|table| table.as_table());
    dependencies.map(|table| table.keys().cloned().collect()).unwrap_or_default()
}

/// The Rust sources and Markdown pages below `dir`.
fn texts(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).expect("a source directory");
    let paths = entries.map(|entry| entry.expect("a readable entry").path());
    paths
        .flat_map(|path| if path.is_dir() { texts(&path) } else { vec![path] })
        .filter(|path| {
            path.extension().is_some_and(|extension| extension == "rs" || extension == "md")
        })
        .collect()
}

#[test]
fn every_crate_is_listed() {
    let found: BTreeSet<_> = fs::read_dir(crates_dir())
        .expect("the crates directory")
        .map(|entry| entry.expect("a readable entry").file_name().into_string().expect("UTF-8"))
        .collect();
    let listed: BTreeSet<_> = MAY_USE.iter().map(|(name, _)| (*name).to_owned()).collect();
    assert_eq!(found, listed);
}

#[test]
fn crates_use_only_what_the_architecture_allows() {
    for (name, allowed) in MAY_USE {
        for dependency in dependencies(name) {
            let is_ours = dependency.starts_with("zeolite-") || dependency == "bip340-batch";
            assert!(!is_ours || allowed.contains(&&*dependency), "{name} uses {dependency}");
        }
    }
}

#[test]
fn pure_crates_do_no_io_and_read_no_clock() {
    for name in PURE {
        for banned in ["tokio", "heed", "hyper", "fastwebsockets"] {
            assert!(!dependencies(name).contains(&banned.to_owned()), "{name} uses {banned}");
        }
        for source in texts(&crates_dir().join(name).join("src")) {
            let text = read(&source);
            for banned in ["std::net", "std::fs", "SystemTime", "Instant::now"] {
                assert!(!text.contains(banned), "{} names {banned}", source.display());
            }
        }
    }
}

/// The file or folder that a document means by `relay/ingest/queue.rs`.
fn exists(path: &str) -> bool {
    let root = crates_dir().join("..");
    let (name, rest) = path.split_once('/').unwrap_or((path, ""));
    let in_crate = crates_dir().join(name);
    [root.join(path), in_crate.join("src").join(rest), in_crate.join(rest)]
        .iter()
        .any(|p| p.exists())
}

#[test]
fn paths_in_documents_exist() {
    for document in ["architecture.md", "threat-model.md"] {
        let text = read(&crates_dir().join("../docs").join(document));
        let quoted = text.split('`').skip(1).step_by(2);
        let paths = quoted.filter(|quoted| quoted.contains('/') && !quoted.starts_with('/'));
        let missing: Vec<_> = paths.filter(|path| !exists(path)).collect();
        assert!(missing.is_empty(), "{document} names {missing:?}");
    }
}

/// Whether `word` is a letter, up to two digits, a dash and a number: an entry of a private list.
fn is_private_code(word: &str) -> bool {
    let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    let Some((list, entry)) = word.split_once('-') else { return false };
    let Some(digits) = list.strip_prefix(|letter: char| letter.is_ascii_uppercase()) else {
        return false;
    };
    digits.len() <= 2 && is_number(digits) && !entry.is_empty() && is_number(entry)
}

#[test]
fn texts_refer_only_to_what_readers_can_open() {
    let is_found = |list: &str, entry: &str| is_private_code(&format!("{list}-{entry}"));
    assert!(is_found("R01", "56") && is_found("N", "15") && !is_found("NIP", "15"));
    let root = crates_dir().join("..");
    let folders = ["crates", "bench-harness", "docs"].map(|folder| texts(&root.join(folder)));
    for path in folders.into_iter().flatten() {
        let text = read(&path);
        let mut words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
        let code = words.find(|word| is_private_code(word));
        assert_eq!(code, None, "in {}: say it in words", path.display());
    }
}
