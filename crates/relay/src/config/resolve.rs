//! Reads the settings from flags, environment and file, and reports all errors at once.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use serde::Deserialize;
use serde::de::IntoDeserializer;
use toml::Spanned;
use toml::de::{DeTable, DeValue};
use zeolite_proto::CpuFeature;
use zeolite_settings::secrets::{HIDDEN, SECRET_KEY, has_secret, hide_possible_secrets};
use zeolite_settings::{Setting, Table, Value, read};

use super::ineffective_settings;
use super::unknown_keys::hint;
use super::{Config, Resolved, TABLE_ARRAYS, looks_like_secret_key, usable_memory};

const ENV_PREFIX: &str = "ZEOLITE_";

const FILE_VARIABLE: &str = "ZEOLITE_CONFIG";

/// Enough for 100,000 keys. The TOML parser can need 60 times a file's size in memory.
const FILE_BYTES_MAX: u64 = 8 << 20;

/// Limits the tables and settings in a file. Each setting is looked up among those of all tables.
const FILE_ENTRIES_MAX: usize = 4_000;

/// The environment variable that marks a process as started by a zero-downtime upgrade.
pub(crate) const UPGRADE_VARIABLE: &str = "ZEOLITE_UPGRADE";

/// `ZEOLITE_` variables that are not settings, and so cause no "no such setting" warning.
const NON_SETTING_VARIABLES: [&str; 5] =
    ["ZEOLITE_ADMIN_KEY", FILE_VARIABLE, UPGRADE_VARIABLE, "ZEOLITE_SEED", "ZEOLITE_SEEDS"];

/// One setting's value, as given in the file, the environment or a flag.
pub(super) struct RawSetting {
    /// The setting's key, or the name of its environment variable.
    pub name: String,
    pub value: Value,
    pub source: String,
}

impl RawSetting {
    pub(super) fn new(name: &str, value: &str, source: String) -> Self {
        Self { name: name.to_owned(), value: value.into(), source }
    }

    fn is_for(&self, key: &str) -> bool {
        let variable = self.name.strip_prefix(ENV_PREFIX);
        variable.map_or(self.name == key, |name| name.eq_ignore_ascii_case(&key.replace('.', "_")))
    }
}

/// Loads the configuration from these sources, in increasing priority: `file` or `ZEOLITE_CONFIG`,
/// the environment, the `KEY=VALUE` strings in `set`, and `flags` named after settings. Memory
/// limits that are left at their defaults are lowered to fit the machine.
pub fn load(
    file: Option<&Path>,
    set: &[String],
    flags: &[(&str, Option<&String>)],
) -> anyhow::Result<Resolved> {
    let variable =
        || std::env::var_os(FILE_VARIABLE).filter(|path| !path.is_empty()).map(PathBuf::from);
    let file = file.map(Path::to_owned).or_else(variable);
    load_with(file.as_deref(), std::env::vars_os(), set, flags)
}

/// Like [`load`], but ignores all environment variables.
pub fn load_without_environment(
    file: Option<&Path>,
    set: &[String],
    flags: &[(&str, Option<&String>)],
) -> anyhow::Result<Resolved> {
    load_with(file, [], set, flags)
}

/// Reads a configuration file, unless it is too large to be one.
pub fn file_bytes(path: &Path) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    anyhow::ensure!(
        bytes.len() as u64 <= FILE_BYTES_MAX,
        "it is larger than {} MiB, so it is not a configuration file; check the path",
        FILE_BYTES_MAX >> 20
    );
    Ok(bytes)
}

fn load_with(
    file: Option<&Path>,
    variables: impl IntoIterator<Item = (OsString, OsString)>,
    set: &[String],
    flags: &[(&str, Option<&String>)],
) -> anyhow::Result<Resolved> {
    let content = file.map(|path| {
        let unreadable =
            || format!("cannot read {}", hide_possible_secrets(&path.to_string_lossy()));
        let bytes = file_bytes(path).with_context(unreadable)?;
        let text = read::text_file(&bytes).with_context(unreadable)?;
        anyhow::Ok((path.display().to_string(), text))
    });
    let mut given = Vec::new();
    for (name, value) in variables {
        let Some(name) = name.to_str().filter(|name| name.starts_with(ENV_PREFIX)) else {
            continue;
        };
        let source = format!("environment {name}");
        let value = value.to_str().with_context(|| format!("{source}: is not UTF-8"))?;
        given.push(RawSetting::new(name, value, source));
    }
    for text in set {
        let pair = text.split_once('=');
        let malformed = || format!("--set {}: expected KEY=VALUE", hide_possible_secrets(text));
        let (name, value) = pair.with_context(malformed)?;
        given.push(RawSetting::new(name.trim(), value, "flag --set".to_owned()));
    }
    for (name, value) in flags {
        given.extend(value.map(|value| RawSetting::new(name, value, format!("flag --{name}"))));
    }
    let mut resolved = resolve(content.transpose()?, given)
        .map_err(|errors| anyhow!("the configuration is not usable\n  {}", errors.join("\n  ")))?;
    resolved.file = file.map(Path::to_owned);
    resolved.config.store.is_archive_set = resolved.is_given("store.archive");
    resolved.config.auth.has_explicit_private_kinds = resolved.is_given("auth.private_kinds");
    if let Some(bytes) = usable_memory::bytes() {
        resolved.scale_memory_limits(bytes);
    }
    Ok(resolved)
}

/// Applies `file` (its path and contents) and then `others` over the defaults; later values win.
/// Returns all errors, including those for invalid values that a later one overrides.
pub(super) fn resolve(
    file: Option<(String, String)>,
    others: Vec<RawSetting>,
) -> Result<Resolved, Vec<String>> {
    let (mut errors, mut warnings) = (Vec::new(), Vec::new());
    let file = file.map(|(path, text)| read_file(&path, &text)).transpose();
    let file = file.unwrap_or_else(|error| {
        errors.push(error);
        None
    });
    let (mut given, mut sources) = file.unwrap_or_default();
    given.extend(others);
    let mut config = Config::with_table_arrays(|array| {
        (0..).take_while(|at| sources.contains_key(&format!("{array}.{at}"))).count()
    });
    let mut settings = config.settings("");
    let default = |setting: &Setting<'_>| Some((setting.key.clone(), setting.default.clone()?));
    let mut values: BTreeMap<_, _> = settings.iter().filter_map(default).collect();
    // The keys that were given a value, even a wrong one.
    let mut written = BTreeSet::new();
    for given in given {
        let setting = settings.iter_mut().find(|setting| given.is_for(&setting.key));
        written.extend(setting.as_ref().map(|setting| setting.key.clone()));
        let RawSetting { name, value, source } = given;
        match setting {
            // Shells and Docker Compose substitute an empty string for a variable that is not set.
            Some(Setting { key, .. })
                if key == "auth.private_kinds"
                    && name.starts_with(ENV_PREFIX)
                    && value.as_str().is_some_and(|text| text.trim().is_empty()) =>
            {
                errors.push(format!(
                    "{source}: is empty, which would publish everyone's private messages; unset \
                     it, or set it to [] if you want that"
                ));
            }
            Some(setting) => match apply(setting, &value) {
                Ok(()) => {
                    values.insert(setting.key.clone(), value);
                    sources.insert(setting.key.clone(), source);
                }
                Err(why) => errors.push(format!("{source}: {} {why}", setting.key)),
            },
            None if name == CpuFeature::OFF_VARIABLE => {
                warnings.extend(unknown_cpu_features(&value).map(|why| format!("{source}: {why}")));
            }
            None if NON_SETTING_VARIABLES.contains(&&*name) => {}
            // Only warn: Kubernetes sets ZEOLITE_PORT and similar for a service named zeolite.
            None if name.starts_with(ENV_PREFIX) => {
                warnings.push(format!("{source}: no such setting; it is ignored"));
            }
            None => {
                let shown = hide_possible_secrets(&name);
                errors.push(format!("{source}: unknown key {shown}{}", hint(&name, &settings)));
            }
        }
    }
    for Setting { table, key, is_required, .. } in settings {
        if is_required && let Err(why) = check_required(&table, &key, &written) {
            errors.push(format!("{}: {why}", sources[&table]));
        }
    }
    let mut resolved = Resolved { config, warnings, values, sources, file: None };
    resolved.adopt_remembered_archive();
    if errors.is_empty() {
        errors = resolved.derive_and_validate();
    }
    resolved.warnings.extend(ineffective_settings::warnings(&resolved));
    if errors.is_empty() { Ok(resolved) } else { Err(errors) }
}

/// Returns a warning for each unknown name in the list of CPU features to disable.
fn unknown_cpu_features(list: &Value) -> impl Iterator<Item = String> {
    let known = CpuFeature::names().collect::<Vec<_>>().join(", ");
    CpuFeature::unknown_names(list.as_str().unwrap_or_default()).map(move |name| {
        let shown = hide_possible_secrets(name);
        format!("{shown} is ignored; the known CPU features are {known}")
    })
}

/// Fails if the required setting `key` is missing. A `[[mirror]]` needs either `url` or `urls`.
fn check_required(table: &str, key: &str, written: &BTreeSet<String>) -> Result<(), String> {
    if !table.starts_with("mirror.") {
        return if written.contains(key) { Ok(()) } else { Err(format!("{key} is missing")) };
    }
    let has = |name: &str| written.contains(&format!("{table}.{name}"));
    match (has("url"), has("urls")) {
        (true, false) | (false, true) => Ok(()),
        (true, true) => Err(format!(
            "{table} has both url and urls; put all upstreams into urls, and remove url"
        )),
        (false, false) if has("people") => Err(format!(
            "{key} is missing: the collector needs a source for the people's relay lists, and \
             none is built in; set url to a relay that has them, or urls to several"
        )),
        (false, false) => {
            Err(format!("{key} is missing; name the upstream in url, or several in urls"))
        }
    }
}

/// Sets a setting's value. Settings get printed and published, so secret keys are rejected
/// everywhere except in plugin commands.
fn apply(setting: &mut Setting<'_>, value: &Value) -> Result<(), String> {
    let is_command = setting.name.ends_with("plugin");
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    if (is_command || setting.name == "proxy") && text.contains(HIDDEN) {
        return Err(format!("has {HIDDEN}, as `config` prints it; put the secret back"));
    }
    if setting.name.ends_with("key_file") && looks_like_secret_key(Path::new(&text)) {
        return Err("must be a file path, not the key itself; put the key into a file".to_owned());
    }
    (setting.set)(value)?;
    if has_secret(&text) && !is_command {
        return Err(format!("is refused: {SECRET_KEY}"));
    }
    Ok(())
}

/// Parses a TOML file into its values, in file order, and each table's `path:line`. Settings in an
/// array of tables get keys such as `mirror.0.url`.
fn read_file(
    path: &str,
    text: &str,
) -> Result<(Vec<RawSetting>, BTreeMap<String, String>), String> {
    let line_ends: Vec<_> = text.match_indices('\n').map(|(at, _)| at).collect();
    let source =
        |offset: usize| format!("{path}:{}", line_ends.partition_point(|end| *end < offset) + 1);
    let root = DeTable::parse(text).map_err(|error| {
        let start = error.span().unwrap_or_default().start;
        let line_start = text.get(..start).and_then(|it| it.rfind('\n')).map_or(0, |at| at + 1);
        let line = text[line_start..].lines().next().unwrap_or_default();
        let hint = if error.message().starts_with("duplicate key") {
            duplicate_key_hint(&text[..line_start], line)
        } else {
            syntax_hint(line).to_owned()
        };
        format!("{}: {}{hint}", source(start), error.message())
    })?;
    let (mut values, mut lines) = (Vec::new(), BTreeMap::new());
    for (key, value) in root.into_inner() {
        let (span, key) = (key.span(), key.into_inner());
        let is_array = TABLE_ARRAYS.contains(&&*key);
        // Treat `[mirror]` as a single `[[mirror]]`.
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
            if values.len() + lines.len() > FILE_ENTRIES_MAX {
                return Err(format!(
                    "{path} has more than {FILE_ENTRIES_MAX} tables and settings; put similar \
                     upstreams into the `urls` of one [[mirror]], and similar rules into one"
                ));
            }
        }
    }
    values.sort_by_key(|(start, ..)| *start);
    let given = values.into_iter().map(|(start, name, value)| {
        let value = match value.get_ref() {
            // Keep the original text, because the user may mean a thousand by `1.000`.
            DeValue::Float(number) => number.as_str().into(),
            // An out-of-range number becomes an empty string, which every setting rejects.
            _ => Value::deserialize(value.into_deserializer()).unwrap_or_else(|_| "".into()),
        };
        RawSetting { name, value, source: source(start) }
    });
    Ok((given.collect(), lines))
}

/// Suggests a fix for a `line` that duplicates a table or setting in `before`. This typically
/// happens when a snippet from the manual is appended to a file.
fn duplicate_key_hint(before: &str, line: &str) -> String {
    let name_in = |line: &str| -> String {
        line.chars().take_while(|c| !"=#".contains(*c)).filter(|c| !c.is_whitespace()).collect()
    };
    let name = name_in(line);
    let earlier: Vec<_> = before.lines().map(name_in).collect();
    let place = match earlier.iter().rposition(|earlier| *earlier == name) {
        Some(at) => format!("on line {}", at + 1),
        None => "further up".to_owned(),
    };
    let table = name.trim_matches(['[', ']']);
    let shown = hide_possible_secrets(&name);
    if !name.starts_with('[') {
        format!("; {shown} is already set {place}: keep one of the two lines")
    } else if TABLE_ARRAYS.contains(&table) {
        format!("; to have several, begin each with [[{table}]]")
    } else {
        format!(
            "; the table {shown} already begins {place}: move these settings there, in place of any \
             with the same name, and remove this line"
        )
    }
}

/// Suggests a fix for a TOML syntax error, without quoting the line, which may contain a secret.
fn syntax_hint(line: &str) -> &'static str {
    let value = line.split_once('=').map(|(_, value)| value.trim());
    if line.contains(['“', '”', '„', '‘', '’']) {
        "; replace the typographic quotes with straight ones (\")"
    } else if line.contains(['\u{a0}', '\u{200b}', '\u{feff}']) {
        "; the line has an invisible or no-break space: type it again"
    } else if line.trim_start().starts_with(['/', ';']) {
        "; a comment begins with #"
    } else if line.trim_start().starts_with(ENV_PREFIX) || line.starts_with("export ") {
        "; this file is TOML and sets no variables: see `zeolite-relay config --example`"
    } else if value.is_some_and(|value| format!("a = {value}").parse::<toml::Table>().is_err())
        && !line.contains(['"', '\''])
    {
        "; values other than numbers, dates, true and false need quotes, as in map_bytes = \"10 GB\""
    } else {
        ""
    }
}
