//! Checks the listed crates for import cycles between top-level modules. For the benchmark harness,
//! also checks the layer order and looks for cycles within each layer. The modules of the mirror's
//! `machine` are checked too.
//!
//! Any path that starts with `crate` or `super` counts as an import. A name that `lib.rs` imports
//! or re-exports is attributed to its source module. Items defined in `lib.rs`, comments and
//! `#[cfg(test)]` items are ignored.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// The crates that must stay free of import cycles. Add a crate once its last cycle is broken.
const ACYCLIC_CRATES: &[&str] = &[
    HARNESS,
    "client",
    "cluster",
    "cpu",
    "db",
    "filter-index",
    "mirror",
    "policy",
    "session",
    "settings",
    "store",
    "testkit",
    "websocket",
];

const HARNESS: &str = "../bench-harness";

/// The harness's layers, top first. A layer may import only from later entries.
const HARNESS_LAYERS: [&str; 5] = ["commands", "reports", "measurements", "testbed", "data"];

/// Maps each top-level module to the modules that it imports from.
type Graph = BTreeMap<String, BTreeSet<String>>;

/// Collects the imports between the modules of one crate.
#[derive(Default)]
struct Imports {
    /// A module to treat as the root, so that its children count as the top-level modules.
    layer: Option<&'static str>,
    /// For each top-level module, the names that it imports from the crate root.
    names: BTreeMap<String, BTreeSet<String>>,
    /// Maps each name in the crate root to its source module. A module maps to itself.
    origins: BTreeMap<String, String>,
    /// The modules that the root glob-imports. A name missing from `origins` may come from any.
    globs: Vec<String>,
}

impl Imports {
    /// Scans the file of `module`, a path from the crate root. `src` is the source directory.
    fn read_file(&mut self, src: &Path, module: &[String]) {
        let stem = if module.is_empty() { src.join("lib") } else { src.join(module.join("/")) };
        let text = fs::read_to_string(stem.with_extension("rs"))
            .or_else(|_| fs::read_to_string(stem.join("mod.rs")))
            .unwrap_or_else(|error| panic!("{}: {error}", stem.display()));
        self.read_tokens(src, module, text.parse().expect("a source file consists of tokens"));
    }

    fn read_tokens(&mut self, src: &Path, module: &[String], code: TokenStream) {
        let tokens: Vec<_> = code.into_iter().collect();
        let mut rest = &tokens[..];
        while let [token, after @ ..] = rest {
            rest = match (token, after) {
                (_, [attribute, item @ ..]) if token_is(token, "#") && is_cfg_test(attribute) => {
                    split_item(item).1
                }
                (_, [TokenTree::Ident(name), body, after @ ..]) if token_is(token, "mod") => {
                    let inner = [module, &[name.to_string()]].concat();
                    if let Some([top]) = self.relative_to_layer(&inner) {
                        self.origins.insert(top.clone(), top.clone());
                    }
                    match body {
                        TokenTree::Group(body) => self.read_tokens(src, &inner, body.stream()),
                        _ => self.read_file(src, &inner),
                    }
                    after
                }
                (TokenTree::Group(group), _) => {
                    self.read_tokens(src, module, group.stream());
                    after
                }
                _ if module.is_empty() && token_is(token, "use") => {
                    let (tree, after) = split_item(after);
                    self.record_root_use(tree);
                    after
                }
                _ => self.record_import(module, rest).unwrap_or(after),
            };
        }
    }

    fn relative_to_layer<'m>(&self, module: &'m [String]) -> Option<&'m [String]> {
        self.layer.map_or(Some(module), |layer| module.strip_prefix(&[layer.to_owned()]))
    }

    /// Records the source module of each name in a `use` tree in the crate root.
    fn record_root_use(&mut self, tree: &[TokenTree]) {
        let mut segments = use_tree_names(tree.iter().cloned().collect());
        segments.retain(|word| word != "crate" && word != "self");
        let [origin, names @ ..] = &segments[..] else { return };
        for name in names {
            if name == "*" {
                self.globs.push(origin.clone());
            } else {
                self.origins.entry(name.clone()).or_insert_with(|| origin.clone());
            }
        }
    }

    /// If `path` goes through the crate root, records the import and returns the rest of the path.
    fn record_import<'t>(
        &mut self,
        module: &[String],
        path: &'t [TokenTree],
    ) -> Option<&'t [TokenTree]> {
        let module = self.relative_to_layer(module)?;
        let top = module.first()?;
        let rest = match strip_segment(path, "crate") {
            Some(rest) => self.layer.map_or(Some(rest), |layer| strip_segment(rest, layer))?,
            None => {
                let mut rest = path;
                for _ in module {
                    rest = strip_segment(rest, "super")?;
                }
                rest
            }
        };
        let names = self.names.entry(top.clone()).or_default();
        match rest.first()? {
            TokenTree::Group(list) => {
                let list: Vec<_> = list.stream().into_iter().collect();
                let paths = list.split(|token| token_is(token, ","));
                names.extend(paths.filter_map(|path| path.first()).map(TokenTree::to_string));
            }
            name => _ = names.insert(name.to_string()),
        }
        assert!(!names.contains("*"), "{top} must not glob-import from lib.rs");
        Some(rest)
    }

    fn into_graph(self) -> Graph {
        let mut graph = Graph::new();
        for (module, names) in &self.names {
            let origins = names.iter().flat_map(|name| match self.origins.get(name) {
                Some(origin) => std::slice::from_ref(origin),
                None => &self.globs,
            });
            graph.insert(module.clone(), origins.filter(|used| *used != module).cloned().collect());
        }
        graph
    }
}

fn token_is(token: &TokenTree, text: &str) -> bool {
    !matches!(token, TokenTree::Group(_)) && token.to_string() == text
}

fn is_cfg_test(attribute: &TokenTree) -> bool {
    let text = attribute.to_string().replace(' ', "");
    text == "[cfg(test)]" || text.starts_with("[cfg(all(test,")
}

/// Strips a leading `segment::` from `path`, or returns `None` if there is none.
fn strip_segment<'t>(path: &'t [TokenTree], segment: &str) -> Option<&'t [TokenTree]> {
    let [name, first, second, rest @ ..] = path else { return None };
    (token_is(name, segment) && token_is(first, ":") && token_is(second, ":")).then_some(rest)
}

/// Splits after the first semicolon or block.
fn split_item(tokens: &[TokenTree]) -> (&[TokenTree], &[TokenTree]) {
    let is_end = |token: &TokenTree| match token {
        TokenTree::Group(group) => group.delimiter() == Delimiter::Brace,
        token => token_is(token, ";"),
    };
    tokens.split_at(tokens.iter().position(is_end).map_or(tokens.len(), |end| end + 1))
}

/// Flattens a `use` tree into its identifiers and `*` globs, in source order.
fn use_tree_names(tree: TokenStream) -> Vec<String> {
    let mut found = Vec::new();
    for token in tree {
        match &token {
            TokenTree::Group(group) => found.extend(use_tree_names(group.stream())),
            TokenTree::Ident(name) => found.push(name.to_string()),
            _ if token_is(&token, "*") => found.push("*".to_owned()),
            _ => {}
        }
    }
    found
}

/// Returns the imports that are part of a cycle, formatted as `a -> b`.
fn cyclic_imports(src: &Path, layer: Option<&'static str>) -> Vec<String> {
    let mut imports = Imports { layer, ..Imports::default() };
    imports.read_file(src, &[]);
    let graph = imports.into_graph();
    let mut found = Vec::new();
    for (module, used) in &graph {
        let leading_back = used.iter().filter(|used| is_reachable(&graph, used, module));
        found.extend(leading_back.map(|used| format!("{module} -> {used}")));
    }
    found
}

fn is_reachable(graph: &Graph, from: &str, to: &str) -> bool {
    let mut seen = BTreeSet::new();
    let mut open = vec![from];
    while let Some(module) = open.pop() {
        if seen.insert(module) {
            open.extend(graph.get(module).into_iter().flatten().map(String::as_str));
        }
    }
    seen.contains(to)
}

#[test]
fn top_level_modules_have_no_import_cycles() {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut cycles = BTreeMap::new();
    for name in ACYCLIC_CRATES {
        let imports = cyclic_imports(&crates.join(name).join("src"), None);
        if !imports.is_empty() {
            cycles.insert(name, imports);
        }
    }
    assert!(cycles.is_empty(), "move the shared code into a lower module: {cycles:#?}");
}

#[test]
fn mirror_machine_has_no_import_cycles() {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("../mirror/src");
    let cycles = cyclic_imports(&src, Some("machine"));
    assert!(cycles.is_empty(), "move the shared code into a lower module: {cycles:#?}");
}

#[test]
fn harness_layers_import_only_from_lower_layers_and_have_no_cycles() {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(HARNESS).join("src");
    let mut imports = Imports::default();
    imports.read_file(&src, &[]);
    let found: BTreeSet<&str> = imports.origins.values().map(String::as_str).collect();
    assert_eq!(found, BTreeSet::from(HARNESS_LAYERS));
    for (at, layer) in HARNESS_LAYERS.into_iter().enumerate() {
        for used in imports.names.get(layer).into_iter().flatten() {
            let allowed = &HARNESS_LAYERS[at..];
            assert!(
                allowed.contains(&used.as_str()),
                "{layer} uses {used}, not one of {allowed:?}"
            );
        }
        let cycles = cyclic_imports(&src, Some(layer));
        assert!(cycles.is_empty(), "move the shared code into a lower module: {cycles:#?}");
    }
}

#[test]
fn cycle_within_a_layer_is_detected() {
    let src = zeolite_testkit::temp_dir();
    for (used, imports) in [("crate::upper::a", 2), ("super::a", 2), ("crate::lower::a", 0)] {
        let code = format!("mod upper {{ mod a {{ use super::b; }} mod b {{ use {used}; }} }}");
        fs::write(src.path().join("lib.rs"), code).unwrap();
        assert_eq!(cyclic_imports(src.path(), Some("upper")).len(), imports, "{used}");
    }
}

#[test]
fn cycle_detection_covers_every_import_syntax_and_ignores_tests_and_comments() {
    for (code, is_cycle) in [
        ("use crate::a::A;", true),
        ("use crate::{other::{Name, a}, a::A};", true),
        ("use crate::A;", true),
        ("use crate::Renamed;", true),
        ("use super::a;", true),
        ("fn f() { crate::a::f() }", true),
        ("mod inner { use super::super::A; }", true),
        ("mod file;", true),
        ("#[cfg(test)] mod tests; use crate::A;", true),
        ("use crate::{b::B, other::{Name, a}};", false),
        ("mod inner { use super::a; }", false),
        ("#[cfg(test)] mod tests { use crate::A; }", false),
        ("/// [`crate::A`]\nconst TEXT: &str = \"crate::A\";", false),
    ] {
        let src = zeolite_testkit::temp_dir();
        fs::create_dir(src.path().join("b")).unwrap();
        for (file, text) in [
            ("lib.rs", "mod a; mod b; mod other {} pub use a::{A, Other as Renamed};"),
            ("a.rs", "use crate::b::B;"),
            ("b.rs", code),
            ("b/file.rs", "use crate::A;"),
        ] {
            fs::write(src.path().join(file), text).unwrap();
        }
        let expected: &[&str] = if is_cycle { &["a -> b", "b -> a"] } else { &[] };
        assert_eq!(cyclic_imports(src.path(), None), expected, "{code}");
    }
}
