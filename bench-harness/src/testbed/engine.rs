//! Relays as data: how to find, configure, start and fill one. `docs/benchmarks/method.md`
//! explains the files.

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

/// In the order of the first round.
const BUILT_IN: [&str; 5] = [
    include_str!("../../engines/zeolite.toml"),
    include_str!("../../engines/strfry.toml"),
    include_str!("../../engines/nosfry.toml"),
    include_str!("../../engines/nostr-rs-relay.toml"),
    include_str!("../../engines/rnostr.toml"),
];

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Engine {
    pub name: String,
    /// Describes the program and its changed defaults in reports.
    pub about: String,
    /// The guarantee of an `OK true`: `durable`, `fast`, ..
    pub profile: String,
    pub program: String,
    /// How to get the program, for those who do not have it: `build it from ..`.
    pub how_to_get: Option<String>,
    pub command: Vec<String>,
    pub config: Option<ConfigFile>,
    /// Makes gift wraps private: texts of the configuration, each with the text that replaces it.
    /// Without the table, the relay is left out of scenarios whose readers log in.
    pub private_kinds: Option<BTreeMap<String, String>>,
    /// Such replacements for single scenarios by their names, or for jobs, as in `disk:export`.
    #[serde(default)]
    pub scenario: BTreeMap<String, BTreeMap<String, String>>,
    /// Cases of the driver `messenger` that the relay cannot answer with private kinds. A run that
    /// names only such a case leaves them off, and its rows say so.
    #[serde(default)]
    pub public_cases: Vec<String>,
    /// Prints the version on the first line.
    #[serde(default)]
    pub version: Vec<String>,
    /// Seconds until the relay must answer a WebSocket handshake.
    #[serde(default = "default_ready_s_max")]
    pub ready_s_max: u64,
    /// Reads NDJSON into the store, from `{file}` or else from standard input.
    #[serde(default)]
    pub import: Vec<String>,
    /// Writes the store as NDJSON, to `{file}` or else to standard output.
    #[serde(default)]
    pub export: Vec<String>,
    /// Copies the store without its free pages to `{file}`, which may become a directory.
    #[serde(default)]
    pub compact: Vec<String>,
    #[serde(default)]
    pub sync: Vec<SyncCommand>,
    /// Scenarios that the relay cannot run, each with the reason.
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

/// Brings the store and the relay at `{url}` to the same events, then ends.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SyncCommand {
    pub mechanism: Mechanism,
    /// If it is not the relay's own program.
    pub program: Option<String>,
    pub command: Vec<String>,
}

impl Engine {
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let engine: Self = toml::from_str(text)?;
        let config = engine.config.iter().map(|config| &config.template);
        let told: String = engine.command.iter().chain(config).map(String::as_str).collect();
        // A relay that keeps nothing needs no directory.
        let dir = (engine.profile != "none").then_some("{dir}");
        for placeholder in ["{port}"].into_iter().chain(dir) {
            ensure!(told.contains(placeholder), "`command` or `config` must have {placeholder}");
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

    /// The template of the configuration with private kinds on; `None` if the file has none, or does
    /// not say how.
    pub fn private_template(&self) -> Option<String> {
        let mut template = self.config.as_ref()?.template.clone();
        for (text, replacement) in self.private_kinds.as_ref()? {
            template = template.replace(text, replacement);
        }
        Some(template)
    }

    /// Why the relay is left out of a scenario, if it is.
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

    pub fn sync_command(&self, mechanism: Mechanism) -> Option<&SyncCommand> {
        self.sync.iter().find(|command| command.mechanism == mechanism)
    }

    /// Whether another relay's sync command can connect to this one. Every relay answers pages of
    /// REQ; one that speaks negentropy has a command for it.
    pub fn can_serve(&self, mechanism: Mechanism) -> bool {
        mechanism != Mechanism::Negentropy || self.sync_command(mechanism).is_some()
    }
}

/// The built-in engines, then those of the files.
pub fn load(files: &[PathBuf]) -> anyhow::Result<Vec<Engine>> {
    load_all(&BUILT_IN, files, Engine::parse)
}

/// A built-in relay that a measurement needs, whichever relays are compared.
pub(crate) fn require(name: &str) -> anyhow::Result<Installed> {
    let (mut found, absent) = select(load(&[])?, &[name.to_owned()])?;
    found.pop().with_context(|| absent.into_iter().map(|it| it.reason).collect::<String>())
}

/// The built-in zeolite, which is looked up once.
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

/// The engines of these names. Absent ones are skipped by name.
pub fn select(
    engines: Vec<Engine>,
    names: &[String],
) -> anyhow::Result<(Vec<Installed>, Vec<Skipped>)> {
    if let Some(unknown) = names.iter().find(|name| !engines.iter().any(|one| one.name == **name)) {
        let known: Vec<&str> = engines.iter().map(|engine| engine.name.as_str()).collect();
        bail!("no relay is called {unknown}: choose from {}", known.join(", "));
    }
    let (mut found, mut skipped) = (Vec::new(), Vec::new());
    for mut engine in engines.into_iter().filter(|engine| names.contains(&engine.name)) {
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

/// Looks in the variable `NAME_BIN`, beside this program, and on PATH.
pub fn find_program(name: &str) -> Result<PathBuf, String> {
    let variable = name.to_uppercase().replace('-', "_") + "_BIN";
    if let Some(path) = env::var_os(&variable).filter(|path| !path.is_empty()) {
        let path = Path::new(&path);
        // Relays are started in other directories.
        let absolute = std::path::absolute(path).ok().filter(|path| path.is_file());
        return absolute.ok_or_else(|| format!("{variable}={} is not a file", path.display()));
    }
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

/// The first line that the version command prints. One that starts a relay instead is ended.
fn version(engine: &Engine, program: &Path) -> String {
    let words = fill_words(&engine.version, &[("bin", program.to_string_lossy().into_owned())]);
    let output = Command::new("timeout").arg("5").args(words).output().ok();
    let text = output.map(|output| [output.stdout, output.stderr].concat()).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let line = text.lines().map(str::trim).find(|line| !line.is_empty());
    line.unwrap_or("unknown").to_owned()
}

/// Puts values in the place of `{name}`. Other braces stay: configuration languages have their own.
pub fn fill(text: &str, values: &[(&str, String)]) -> String {
    let put =
        |text: String, (name, value): &(&str, String)| text.replace(&format!("{{{name}}}"), value);
    values.iter().fold(text.to_owned(), put)
}

pub fn fill_words(words: &[String], values: &[(&str, String)]) -> Vec<String> {
    words.iter().map(|word| fill(word, values)).collect()
}
