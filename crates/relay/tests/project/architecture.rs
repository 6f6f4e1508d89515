//! Enforces the dependency and layering rules of docs/architecture.md by inspecting the manifests
//! and source files.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The workspace crates that each crate may depend on, not counting dev-dependencies.
const ALLOWED_DEPS: [(&str, &[&str]); 20] = [
    ("cpu", &[]),
    ("proto", &["zeolite-cpu", "zeolite-filter-index"]),
    ("bip340-batch", &["zeolite-cpu"]),
    ("filter-index", &[]),
    ("reconcile", &[]),
    ("store", &["zeolite-proto", "zeolite-reconcile"]),
    ("settings", &["zeolite-proto"]),
    ("policy", &["zeolite-proto", "zeolite-settings"]),
    ("plugin", &["zeolite-policy", "zeolite-proto", "zeolite-settings"]),
    ("session", &["zeolite-proto", "zeolite-settings"]),
    ("cluster", &["zeolite-proto", "zeolite-settings"]),
    ("websocket", &["zeolite-cpu"]),
    ("search", &["zeolite-proto", "zeolite-filter-index", "zeolite-store"]),
    ("client", &["zeolite-proto", "zeolite-settings", "zeolite-websocket"]),
    (
        "mirror",
        &[
            "zeolite-client",
            "zeolite-plugin",
            "zeolite-policy",
            "zeolite-proto",
            "zeolite-reconcile",
            "zeolite-settings",
            "zeolite-store",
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
            "zeolite-plugin",
            "zeolite-cluster",
            "zeolite-websocket",
        ],
    ),
    (
        "cli",
        &[
            "zeolite-proto",
            "zeolite-reconcile",
            "zeolite-store",
            "zeolite-policy",
            "zeolite-search",
            "zeolite-session",
            "zeolite-settings",
            "zeolite-client",
            "zeolite-mirror",
            "zeolite-relay",
        ],
    ),
    (
        "db",
        &[
            "zeolite-proto",
            "bip340-batch",
            "zeolite-store",
            "zeolite-client",
            "zeolite-mirror",
            "zeolite-filter-index",
        ],
    ),
    ("loadgen", &["zeolite-proto", "zeolite-websocket"]),
    ("testkit", &[]),
];

const SANS_IO_CRATES: [&str; 9] = [
    "cpu",
    "proto",
    "bip340-batch",
    "filter-index",
    "settings",
    "session",
    "reconcile",
    "websocket",
    "policy",
];

/// The modules of `relay`, top layer first. Non-test code may import only from later entries.
const RELAY_MODULES: [&str; 19] = [
    "cli", "service", "instance", "http", "client", "admin", "cluster", "mirrors", "server",
    "upkeep", "query", "ingest", "live", "conn", "data_dir", "metrics", "system", "config",
    "limits",
];

/// The only files in `relay` that may spawn threads. See `supervisor.rs` for the reasons.
const THREAD_SPAWNING_FILES: [&str; 3] =
    ["server/supervisor.rs", "service/handover.rs", "ingest/stages/plugin/per_mirror.rs"];

pub(crate) fn crates_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

pub(crate) fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn dependencies(name: &str) -> Vec<String> {
    let manifest = read(&crates_dir().join(name).join("Cargo.toml"));
    let manifest: toml::Table = manifest.parse().expect("a manifest is TOML");
    let dependencies = manifest.get("dependencies").and_then(|table| table.as_table());
    dependencies.map(|table| table.keys().cloned().collect()).unwrap_or_default()
}

/// Lists the Rust and Markdown files under `dir`, recursively.
pub(crate) fn source_files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).expect("a source directory");
    let paths = entries.map(|entry| entry.expect("a readable entry").path());
    paths
        .flat_map(|path| if path.is_dir() { source_files(&path) } else { vec![path] })
        .filter(|path| {
            path.extension().is_some_and(|extension| extension == "rs" || extension == "md")
        })
        .collect()
}

#[test]
fn every_crate_has_a_dependency_allowlist() {
    let found: BTreeSet<_> = fs::read_dir(crates_dir())
        .expect("the crates directory")
        .map(|entry| entry.expect("a readable entry").file_name().into_string().expect("UTF-8"))
        .collect();
    let listed: BTreeSet<_> = ALLOWED_DEPS.iter().map(|(name, _)| (*name).to_owned()).collect();
    assert_eq!(found, listed);
}

#[test]
fn crates_use_only_what_the_architecture_allows() {
    for (name, allowed) in ALLOWED_DEPS {
        for dependency in dependencies(name) {
            let is_ours = dependency.starts_with("zeolite-") || dependency == "bip340-batch";
            assert!(!is_ours || allowed.contains(&&*dependency), "{name} uses {dependency}");
        }
    }
}

/// The `procfs` build script fails on other systems, which would break `cargo test --workspace`.
#[test]
fn procfs_is_a_dependency_only_on_linux() {
    for name in ALLOWED_DEPS.iter().map(|(name, _)| *name).chain(["../bench-harness"]) {
        assert!(!dependencies(name).contains(&"procfs".to_owned()), "{name}");
    }
}

#[test]
fn pure_crates_do_no_io_and_read_no_clock() {
    for name in SANS_IO_CRATES {
        for banned in ["tokio", "heed", "hyper", "fastwebsockets"] {
            assert!(!dependencies(name).contains(&banned.to_owned()), "{name} uses {banned}");
        }
        for source in source_files(&crates_dir().join(name).join("src")) {
            let text = read(&source);
            for banned in ["std::net", "std::fs", "SystemTime", "Instant::now"] {
                assert!(!text.contains(banned), "{} names {banned}", source.display());
            }
        }
    }
}

/// Returns the path and code of each source file in `relay`, with comments and tests stripped.
fn relay_sources() -> Vec<(PathBuf, String)> {
    let src = crates_dir().join("relay/src");
    let mut sources = Vec::new();
    let mut test_modules = Vec::new();
    for file in source_files(&src) {
        let path = file.strip_prefix(&src).expect("it is below").to_owned();
        let text = read(&file);
        let mut code = String::new();
        let mut lines = text.lines().filter(|line| !line.trim_start().starts_with("//")).peekable();
        while let Some(line) = lines.next() {
            let next = lines.peek().filter(|_| line == "#[cfg(test)]");
            match next.and_then(|next| next.split_once("mod ")) {
                Some((_, name)) if name.ends_with(';') => {
                    test_modules.push(path.with_extension("").join(name.trim_end_matches(';')));
                }
                Some(_) => _ = lines.find(|line| *line == "}"),
                None => code.extend([line, "\n"]),
            }
        }
        sources.push((path, code));
    }
    sources.retain(|(path, _)| {
        !test_modules.iter().any(|module| path.with_extension("").starts_with(module))
    });
    sources
}

/// Returns the names that `code`, a module nested `depth` levels deep, imports from the crate root.
fn root_imports(code: &str, depth: usize) -> BTreeSet<String> {
    let code = code.replace(&"super::".repeat(depth), "crate::");
    let name = |path: &str| {
        let path = path.trim_start().chars();
        path.take_while(|c| c.is_alphanumeric() || *c == '_').collect::<String>()
    };
    let mut names = BTreeSet::new();
    for path in code.split("crate::").skip(1) {
        if !path.starts_with('{') {
            names.insert(name(path));
            continue;
        }
        let mut open_braces = 0;
        for (at, sign) in path.match_indices(['{', ',', '}']) {
            match sign {
                "{" => open_braces += 1,
                "}" => open_braces -= 1,
                _ => {}
            }
            match open_braces {
                0 => break,
                1 => _ = names.insert(name(&path[at + 1..])),
                _ => {}
            }
        }
    }
    names.remove("");
    names
}

#[test]
fn root_imports_are_found_in_every_syntax() {
    let code =
        "use crate::{a::{x, y}, b,\n    c::z,\n};\nuse super::w;\nsuper::super::d::v(crate::e::u);";
    assert_eq!(Vec::from_iter(root_imports(code, 2)), ["a", "b", "c", "d", "e"]);
}

#[test]
fn relay_modules_import_only_from_lower_layers() {
    let mut found = BTreeSet::new();
    let mut upward = Vec::new();
    for (path, code) in relay_sources() {
        let stem = path.with_extension("");
        let module = stem.iter().next().and_then(|name| name.to_str()).expect("a name in UTF-8");
        if module == "lib" {
            continue;
        }
        let at = RELAY_MODULES.iter().position(|listed| *listed == module);
        let at = at.unwrap_or_else(|| panic!("give {module} a position in RELAY_MODULES"));
        found.insert(RELAY_MODULES[at]);
        for used in root_imports(&code, stem.iter().count()) {
            if !RELAY_MODULES[at..].contains(&&*used) {
                upward.push(format!("{} uses {used}", path.display()));
            }
        }
    }
    assert_eq!(found, BTreeSet::from(RELAY_MODULES));
    assert!(upward.is_empty(), "move what these need further down: {upward:#?}");
}

#[test]
fn threads_of_the_relay_are_started_by_the_supervisor() {
    let starts =
        ["thread::spawn", "thread::Builder", "thread::scope", "new_multi_thread", "Runtime::new"];
    let mut starters = relay_sources();
    starters.retain(|(_, code)| starts.iter().any(|start| code.contains(start)));
    let found: BTreeSet<_> = starters.into_iter().map(|(path, _)| path).collect();
    let listed = THREAD_SPAWNING_FILES.map(PathBuf::from).into();
    assert_eq!(found, listed, "add a stage to server/threads.rs instead");
}

/// Whether a path from the docs exists. It may be abbreviated, as in `relay/ingest/stages/queue.rs`.
fn doc_path_exists(path: &str) -> bool {
    let root = crates_dir().join("..");
    let (name, rest) = path.split_once('/').unwrap_or((path, ""));
    let in_crate = crates_dir().join(name);
    [root.join(path), in_crate.join("src").join(rest), in_crate.join(rest)]
        .iter()
        .any(|p| p.exists())
}

/// Excludes routes, npm packages, build output, commands and variables, which also have slashes.
fn is_source_path(quoted: &str) -> bool {
    quoted.contains('/')
        && !quoted.contains([' ', '='])
        && !["/", "@", "target/"].iter().any(|start| quoted.starts_with(start))
}

#[test]
fn paths_in_documents_exist() {
    let internals =
        ["testing", "decisions", "resource-bounds"].map(|name| format!("internals/{name}.md"));
    for document in
        internals.iter().map(String::as_str).chain(["architecture.md", "reference/threat-model.md"])
    {
        let text = read(&crates_dir().join("../docs").join(document));
        let outside_blocks: String = text.split("```").step_by(2).collect();
        let quoted = outside_blocks.split('`').skip(1).step_by(2);
        let paths = quoted.filter(|quoted| is_source_path(quoted));
        let missing: Vec<_> = paths.filter(|path| !doc_path_exists(path)).collect();
        assert!(missing.is_empty(), "{document} names {missing:?}");
    }
}
