//! Reads the settings from flags, environment and file, and reports all errors at once.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use serde::Deserialize;
use serde::de::IntoDeserializer;
use toml::Spanned;
use toml::de::{DeTable, DeValue};
use zeolite_settings::{Setting, Table, Value};

use super::names::{RETIRED, Successor, hint};
use super::{ARRAYS, Config, Resolved};

const PREFIX: &str = "ZEOLITE_";

const FILE_VARIABLE: &str = "ZEOLITE_CONFIG";

/// Tells a process that an upgrade started it.
pub(crate) const UPGRADE_VARIABLE: &str = "ZEOLITE_UPGRADE";

/// Variables with our prefix that are no settings: the administrator's key, and the seeds of tests.
const OTHER_VARIABLES: [&str; 5] =
    ["ZEOLITE_ADMIN_KEY", FILE_VARIABLE, UPGRADE_VARIABLE, "ZEOLITE_SEED", "ZEOLITE_SEEDS"];

/// A value for a setting.
pub(super) struct Given {
    /// The key of the setting, or its variable.
    pub name: String,
    pub value: Value,
    pub source: String,
}

impl Given {
    pub(super) fn new(name: &str, value: &str, source: String) -> Self {
        Self { name: name.to_owned(), value: value.into(), source }
    }

    fn is_for(&self, key: &str) -> bool {
        let variable = self.name.strip_prefix(PREFIX);
        variable.map_or(self.name == key, |name| name.eq_ignore_ascii_case(&key.replace('.', "_")))
    }
}

/// Reads the configuration of a program: the file of `--config` or `ZEOLITE_CONFIG`, the
/// environment, the texts of `--set`, and flags that have the name of a setting.
pub fn load(
    file: Option<&Path>,
    set: &[String],
    flags: &[(&str, Option<&String>)],
) -> anyhow::Result<Resolved> {
    let variable = || std::env::var_os(FILE_VARIABLE).map(PathBuf::from);
    let file = file.map(Path::to_owned).or_else(variable).map(|path| {
        let text = std::fs::read_to_string(&path);
        let text = text.with_context(|| format!("cannot read {}", path.display()))?;
        anyhow::Ok((path.display().to_string(), text))
    });
    let mut given = Vec::new();
    for (name, value) in std::env::vars_os() {
        let Some(name) = name.to_str().filter(|name| name.starts_with(PREFIX)) else { continue };
        let source = format!("environment {name}");
        let value = value.to_str().with_context(|| format!("{source}: is not UTF-8"))?;
        given.push(Given::new(name, value, source));
    }
    for text in set {
        let pair = text.split_once('=');
        let (name, value) = pair.with_context(|| format!("--set {text}: expected KEY=VALUE"))?;
        given.push(Given::new(name.trim(), value, "flag --set".to_owned()));
    }
    for (name, value) in flags {
        given.extend(value.map(|value| Given::new(name, value, format!("flag --{name}"))));
    }
    resolve(file.transpose()?, given)
        .map_err(|faults| anyhow!("the configuration is not usable\n  {}", faults.join("\n  ")))
}

/// Applies the name and text of a file, and then the other values, over the defaults; later ones
/// win. Returns all errors; a wrong value is one even if another overrides it.
pub(super) fn resolve(
    file: Option<(String, String)>,
    others: Vec<Given>,
) -> Result<Resolved, Vec<String>> {
    let (mut faults, mut warnings) = (Vec::new(), Vec::new());
    let file = file.map(|(path, text)| read_file(&path, &text)).transpose();
    let file = file.unwrap_or_else(|fault| {
        faults.push(fault);
        None
    });
    let (mut given, mut sources) = file.unwrap_or_default();
    given.extend(others);
    let mut config = Config::with_arrays(|array| {
        (0..).take_while(|at| sources.contains_key(&format!("{array}.{at}"))).count()
    });
    let mut settings = config.settings("");
    let default = |setting: &Setting<'_>| Some((setting.key.clone(), setting.default.clone()?));
    let mut values: BTreeMap<_, _> = settings.iter().filter_map(default).collect();
    for mut given in given {
        if let Some((old, successor)) = RETIRED.iter().find(|(old, _)| given.is_for(old)) {
            let source = &given.source;
            match successor {
                Successor::Renamed(new) => {
                    warnings.push(format!("{source}: {old} is now called {new}"));
                    given.name = (*new).to_owned();
                }
                Successor::None { why } => {
                    warnings
                        .push(format!("{source}: {old} has no effect any more: {why}; remove it"));
                    continue;
                }
            }
        }
        let setting = settings.iter_mut().find(|setting| given.is_for(&setting.key));
        let Given { name, value, source } = given;
        match setting {
            Some(setting) => match (setting.set)(&value) {
                Ok(()) => {
                    values.insert(setting.key.clone(), value);
                    sources.insert(setting.key.clone(), source);
                }
                Err(why) => faults.push(format!("{source}: {} {why}", setting.key)),
            },
            None if OTHER_VARIABLES.contains(&&*name) => {}
            // Kubernetes sets ZEOLITE_PORT and its like for a service named zeolite.
            None if name.starts_with(PREFIX) => {
                warnings.push(format!("{source}: no such setting; it is ignored"));
            }
            None => faults.push(format!("{source}: unknown key {name}{}", hint(&name, &settings))),
        }
    }
    for Setting { table, key, is_required, .. } in settings {
        if is_required && !sources.contains_key(&key) {
            faults.push(format!("{}: {key} is missing", sources[&table]));
        }
    }
    let mut resolved = Resolved { config, warnings, values, sources };
    if faults.is_empty() {
        faults = resolved.complete();
    }
    if faults.is_empty() { Ok(resolved) } else { Err(faults) }
}

/// The values of a file in the order of its lines, and the line of each table. The settings of a
/// `[[mirror]]` have names such as `mirror.0.url`.
fn read_file(path: &str, text: &str) -> Result<(Vec<Given>, BTreeMap<String, String>), String> {
    let source = |offset: usize| {
        format!("{path}:{}", text[..offset.min(text.len())].matches('\n').count() + 1)
    };
    let root = DeTable::parse(text).map_err(|error| {
        format!("{}: {}", source(error.span().unwrap_or_default().start), error.message())
    })?;
    let (mut values, mut lines) = (Vec::new(), BTreeMap::new());
    for (key, value) in root.into_inner() {
        let (span, key) = (key.span(), key.into_inner());
        let is_array = ARRAYS.contains(&&*key);
        // `[mirror]` is the only `[[mirror]]`.
        let tables = match value.into_inner() {
            DeValue::Array(tables) if is_array => tables.into_iter().collect(),
            value => vec![Spanned::new(span, value)],
        };
        for (at, table) in tables.into_iter().enumerate() {
            let start = table.span().start;
            let name = if is_array { format!("{key}.{at}") } else { key.to_string() };
            match table.into_inner() {
                DeValue::Table(table) => values.extend(table.into_iter().map(|(key, value)| {
                    (key.span().start, format!("{name}.{}", key.get_ref()), value)
                })),
                value => values.push((start, name.clone(), Spanned::new(start..start, value))),
            }
            lines.insert(name, source(start));
        }
    }
    values.sort_by_key(|(start, ..)| *start);
    let given = values.into_iter().map(|(start, name, value)| {
        // A number that is out of range becomes an empty text, which no setting accepts.
        let value = Value::deserialize(value.into_deserializer()).unwrap_or_else(|_| "".into());
        Given { name, value, source: source(start) }
    });
    Ok((given.collect(), lines))
}
