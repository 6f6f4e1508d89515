//! Schema of the engine files, which describe how to find, configure, start and populate a relay
//! implementation. See `docs/benchmarks/method.md`.

pub(crate) mod strfry;

use std::collections::BTreeMap;
use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use anyhow::{Context, anyhow, bail, ensure};
use serde::Deserialize;

use crate::data::results::{Identity, Skipped};
pub use crate::data::scenario::Mechanism;
use crate::data::scenario::{Scenario, ZEOLITE_ONLY, load_all};

pub(crate) const ZEOLITE: &str = "zeolite";
pub(crate) const STRFRY: &str = "strfry";

/// The built-in engine files, in the order in which the first round runs them.
const BUILT_IN: [&str; 6] = [
    include_str!("../../engines/zeolite.toml"),
    include_str!("../../engines/strfry.toml"),
    include_str!("../../engines/nosfry.toml"),
    include_str!("../../engines/magnitude.toml"),
    include_str!("../../engines/nostr-rs-relay.toml"),
    include_str!("../../engines/rnostr.toml"),
];

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Engine {
    pub name: String,
    /// Human-readable description of the relay and its non-default settings.
    pub about: String,
    /// The durability that `OK true` guarantees, such as `durable` or `fast`.
    pub profile: String,
    pub program: String,
    /// Installation hint, shown if the binary is not found.
    pub how_to_get: Option<String>,
    pub command: Vec<String>,
    pub config: Option<ConfigFile>,
    /// Search-and-replace pairs for the configuration that make reading gift wraps require
    /// authentication. If absent, the relay skips the scenarios that need this.
    pub private_kinds: Option<BTreeMap<String, String>>,
    /// Search-and-replace pairs for the configuration, by scenario or job (`disk:export`).
    #[serde(default)]
    pub scenario: BTreeMap<String, BTreeMap<String, String>>,
    /// `messenger` cases that this relay cannot serve with private kinds enabled. They run with
    /// private kinds disabled, and their results say so.
    #[serde(default)]
    pub public_cases: Vec<String>,
    /// Command that prints the relay's version on its first line.
    #[serde(default)]
    pub version: Vec<String>,
    /// Startup timeout: seconds until the relay must accept a WebSocket handshake.
    #[serde(default = "default_ready_s_max")]
    pub ready_s_max: u64,
    /// Command that imports NDJSON from `{file}` or stdin.
    #[serde(default)]
    pub import: Vec<String>,
    /// Command that exports NDJSON to `{file}` or stdout.
    #[serde(default)]
    pub export: Vec<String>,
    /// Command that writes a compacted copy of the store to `{file}`, as a file or directory.
    #[serde(default)]
    pub compact: Vec<String>,
    #[serde(default)]
    pub sync: Vec<SyncCommand>,
    /// Scenarios that the relay cannot run, each with the reason. `sync:source` makes it a sink only.
    #[serde(default)]
    pub unsupported: BTreeMap<String, String>,
}

fn default_ready_s_max() -> u64 {
    20
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConfigFile {
    pub name: String,
    pub template: String,
}

/// A command that syncs the local store with the relay at `{url}`, then exits.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SyncCommand {
    pub mechanism: Mechanism,
    /// The binary to run, if it differs from the relay binary.
    pub program: Option<String>,
    pub command: Vec<String>,
    /// Appended to the command unless it only downloads.
    #[serde(default)]
    pub upload_flags: Vec<String>,
    /// The exit code after a sync in which the command rejected events. The comparison of the stores
    /// then decides whether it has lost any.
    pub partial_exit_code: Option<i32>,
}

impl SyncCommand {
    /// Splits a command of the form `DOWNLOAD | IMPORT` into its two halves.
    pub(crate) fn pipeline(&self) -> Option<(&[String], &[String])> {
        let at = self.command.iter().position(|word| word == "|")?;
        Some((&self.command[..at], &self.command[at + 1..]))
    }
}

impl Engine {
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let engine: Self = toml::from_str(text)?;
        let config = engine.config.iter().map(|config| &config.template);
        let templates: String = engine.command.iter().chain(config).map(String::as_str).collect();
        // A relay that stores nothing needs no data directory.
        let dir = (engine.profile != "none").then_some("{dir}");
        for placeholder in ["{port}"].into_iter().chain(dir) {
            ensure!(
                templates.contains(placeholder),
                "`command` or `config` must have {placeholder}"
            );
        }
        let template = engine.config.as_ref().map_or("", |config| &config.template);
        let private = engine.private_kinds.iter().map(|texts| ("private_kinds".to_owned(), texts));
        let own = engine.scenario.iter().map(|(name, texts)| (format!("scenario.{name}"), texts));
        for (table, texts) in private.chain(own) {
            for text in texts.keys() {
                ensure!(
                    !text.is_empty() && template.contains(text),
                    "[{table}] replaces {text:?}, which the `template` of [config] does not have"
                );
            }
        }
        Ok(engine)
    }

    pub(crate) fn is_zeolite(&self) -> bool {
        self.program.ends_with("zeolite-relay")
    }

    /// Returns the configuration template with private kinds enabled, or `None` if the engine file
    /// has no `[config]` or no `[private_kinds]`.
    pub fn private_template(&self) -> Option<String> {
        let mut template = self.config.as_ref()?.template.clone();
        for (text, replacement) in self.private_kinds.as_ref()? {
            template = template.replace(text, replacement);
        }
        Some(template)
    }

    /// Returns the reason why this relay cannot run `scenario`, or `None` if it can.
    pub fn why_unsupported(&self, scenario: &Scenario) -> Option<&str> {
        match self.unsupported.get(&scenario.name) {
            Some(reason) => Some(reason),
            None if scenario.private_kinds && self.private_kinds.is_none() => {
                Some("its engine file has no [private_kinds], which turns logins on")
            }
            None if ZEOLITE_ONLY.contains(&scenario.name.as_str()) && !self.is_zeolite() => {
                Some("it uses zeolite's own commands")
            }
            None => None,
        }
    }

    /// Returns the reason why this relay cannot be the source of a sync, or `None` if it can.
    pub(crate) fn why_not_a_source(&self) -> Option<&str> {
        self.unsupported.get("sync:source").map(String::as_str)
    }

    pub fn sync_command(&self, mechanism: Mechanism) -> Option<&SyncCommand> {
        self.sync.iter().find(|command| command.mechanism == mechanism)
    }

    /// Whether other relays can sync from this one using `mechanism`. Every relay supports
    /// paginated `REQ`; NIP-77 support is inferred from having a NIP-77 sync command.
    pub fn can_serve(&self, mechanism: Mechanism) -> bool {
        mechanism != Mechanism::Negentropy || self.sync_command(mechanism).is_some()
    }
}

/// Loads the built-in engine definitions, followed by the ones in `files`.
pub fn load(files: &[PathBuf]) -> anyhow::Result<Vec<Engine>> {
    load_all(&BUILT_IN, files, Engine::parse)
}

/// Locates a built-in relay regardless of `--engine`. Fails if it is not installed.
pub(crate) fn require(name: &str) -> anyhow::Result<Installed> {
    let (mut found, absent) = select(load(&[])?, &[name.to_owned()])?;
    found.pop().with_context(|| absent.into_iter().map(|it| it.reason).collect::<String>())
}

/// Locates the zeolite binary, caching the result.
pub(crate) fn zeolite() -> anyhow::Result<&'static Installed> {
    static FOUND: LazyLock<anyhow::Result<Installed>> = LazyLock::new(|| require(ZEOLITE));
    FOUND.as_ref().map_err(|error| anyhow!("{error:#}"))
}

#[derive(Clone, Debug)]
pub struct Installed {
    pub engine: Engine,
    pub program: PathBuf,
    pub version: String,
}

impl Installed {
    pub fn name(&self) -> &str {
        &self.engine.name
    }

    pub fn identity(&self) -> Identity {
        Identity {
            name: self.engine.name.clone(),
            version: self.version.clone(),
            profile: self.engine.profile.clone(),
        }
    }
}

/// Locates the binaries of the engines in `names`. Uninstalled engines are returned as skipped,
/// but a `$NAME_BIN` that names no file is an error.
pub fn select(
    engines: Vec<Engine>,
    names: &[String],
) -> anyhow::Result<(Vec<Installed>, Vec<Skipped>)> {
    if let Some(unknown) = names.iter().find(|name| !engines.iter().any(|one| one.name == **name)) {
        let known: Vec<&str> = engines.iter().map(|engine| engine.name.as_str()).collect();
        bail!("unknown relay {unknown}: choose from {}", known.join(", "));
    }
    let (mut found, mut skipped) = (Vec::new(), Vec::new());
    for mut engine in engines.into_iter().filter(|engine| names.contains(&engine.name)) {
        let sync_programs = engine.sync.iter().filter_map(|sync| sync.program.as_ref());
        for program in sync_programs.chain([&engine.program]) {
            program_from_env(program).map_err(anyhow::Error::msg)?;
        }
        match find_program(&engine.program) {
            Ok(program) => {
                strfry::adapt(&mut engine, &program)?;
                let version = version(&engine, &program);
                found.push(Installed { engine, program, version });
            }
            Err(mut reason) => {
                if let Some(how) = &engine.how_to_get {
                    reason += &format!("; {how}");
                }
                skipped.push(Skipped { name: engine.name, reason });
            }
        }
    }
    Ok((found, skipped))
}

fn env_variable(program: &str) -> String {
    program.to_uppercase().replace('-', "_") + "_BIN"
}

/// Returns the binary that `$NAME_BIN` points to, or `None` if the variable is not set.
fn program_from_env(name: &str) -> Result<Option<PathBuf>, String> {
    let variable = env_variable(name);
    let Some(path) = env::var_os(&variable).filter(|path| !path.is_empty()) else {
        return Ok(None);
    };
    // The path must be absolute, since relays run in their own working directories.
    let absolute = std::path::absolute(&path).ok().filter(|path| path.is_file());
    absolute.map(Some).ok_or_else(|| format!("{variable}={} is not a file", path.display()))
}

/// Finds a binary through `$NAME_BIN`, then next to the current executable, then on `PATH`.
pub fn find_program(name: &str) -> Result<PathBuf, String> {
    if let Some(path) = program_from_env(name)? {
        return Ok(path);
    }
    let variable = env_variable(name);
    let this_program = env::current_exe().ok();
    let beside = this_program.iter().filter_map(|program| program.parent()).map(Path::to_owned);
    let path = env::var_os("PATH").unwrap_or_default();
    let mut candidates = beside.chain(env::split_paths(&path)).map(|dir| dir.join(name));
    let found = candidates.find(|path| path.is_file());
    found.ok_or_else(|| match name.starts_with("zeolite-") {
        true => format!("{name} is not built: run `cargo build --release`"),
        false => format!("not found: put {name} on PATH or set {variable}=/path/to/{name}"),
    })
}

const UNKNOWN_VERSION: &str = "unknown";

/// Returns the version command's first output line. Times out in case it starts a relay instead.
fn version(engine: &Engine, program: &Path) -> String {
    if engine.version.is_empty() {
        return UNKNOWN_VERSION.to_owned();
    }
    let words = fill_words(&engine.version, &[("bin", program.to_string_lossy().into_owned())]);
    let output = Command::new("timeout").arg("5").args(words).output().ok();
    let text = output.map(|output| [output.stdout, output.stderr].concat()).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let line = text.lines().map(str::trim).find(|line| !line.is_empty());
    line.unwrap_or(UNKNOWN_VERSION).to_owned()
}

/// Substitutes `{name}` placeholders. Other braces are kept, as configuration syntax uses them.
pub fn fill(text: &str, values: &[(&str, String)]) -> String {
    let put =
        |text: String, (name, value): &(&str, String)| text.replace(&format!("{{{name}}}"), value);
    values.iter().fold(text.to_owned(), put)
}

pub fn fill_words(words: &[String], values: &[(&str, String)]) -> Vec<String> {
    words.iter().map(|word| fill(word, values)).collect()
}
