//! Lets commands that need only the store's path run despite an invalid configuration file.
//! Operators need `admin` and `backup` most when something is broken.

use std::env;
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use zeolite_relay::config::{self, Resolved};
use zeolite_settings::read::{self, text_file};
use zeolite_store::DATA_FILE;

use super::terminal;
use crate::args::{Cli, Command, Settings};

/// How much of the configuration a command needs.
enum RequiredConfig {
    Nothing,
    Store,
    Everything,
}

/// The `db` setting, as recovered from an invalid configuration file.
#[derive(Debug, PartialEq, Eq)]
enum DbSetting {
    Set(PathBuf),
    NotSet,
    /// The error may affect `db` itself.
    Ambiguous,
}

/// Falls back to a configuration that uses only the `db` setting from the invalid file. Returns
/// `error` if the command needs other settings, or if the store's path is ambiguous.
pub(super) fn fallback_config(cli: &Cli, error: anyhow::Error) -> anyhow::Result<Resolved> {
    let required = required_config(cli.command.as_ref());
    if matches!(required, RequiredConfig::Everything) {
        return Err(error);
    }
    let Settings { db, set, .. } = &cli.settings;
    // Errors in flags or environment variables stay fatal. Only the file's errors are tolerated.
    let Ok(mut resolved) = config::load(Some(Path::new("/dev/null")), set, &[("db", db.as_ref())])
    else {
        return Err(error);
    };
    if matches!(required, RequiredConfig::Nothing) {
        terminal::warn(format_args!("{error:#}\nthis command does not need it"));
        return Ok(resolved);
    }
    let Some(db) = find_store(&cli.settings, &resolved) else {
        return Err(anyhow!("{error:#}\nfix the file, or name the store with --db"));
    };
    terminal::warn(format_args!(
        "{error:#}\nusing the store {} and ignoring the file's other settings",
        db.display()
    ));
    resolved.config.db = db;
    Ok(resolved)
}

fn required_config(command: Option<&Command>) -> RequiredConfig {
    match command {
        Some(Command::Manuals { .. } | Command::Config { example: true }) => {
            RequiredConfig::Nothing
        }
        Some(Command::Admin(args)) if args.url.is_some() => RequiredConfig::Nothing,
        Some(Command::Delete(args)) if args.dry_run => RequiredConfig::Store,
        Some(
            Command::Admin(_)
            | Command::Backup(_)
            | Command::Check
            | Command::Export(_)
            | Command::Invite(_)
            | Command::Members
            | Command::Scan(_)
            | Command::Stats
            | Command::Status { .. },
        ) => RequiredConfig::Store,
        _ => RequiredConfig::Everything,
    }
}

/// Returns the store's path, if unambiguous. `without_file` is resolved from the other sources.
fn find_store(settings: &Settings, without_file: &Resolved) -> Option<PathBuf> {
    if without_file.is_given("db") {
        return Some(without_file.config.db.clone());
    }
    let path = settings.config.clone().or_else(|| env::var_os("ZEOLITE_CONFIG").map(Into::into))?;
    let bytes = config::file_bytes(&path).ok()?;
    let text =
        text_file(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes).replace('\0', ""));
    let db = match recover_db_setting(&text) {
        DbSetting::Set(db) => db,
        DbSetting::NotSet if !mentions_store_path(&text) => without_file.config.db.clone(),
        DbSetting::NotSet | DbSetting::Ambiguous => return None,
    };
    is_store(&db).then_some(db)
}

fn is_store(dir: &Path) -> bool {
    dir.join(DATA_FILE).exists()
}

/// Whether the file mentions the path of an existing store, under any key.
fn mentions_store_path(text: &str) -> bool {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let mut words = lines.flat_map(|line| line.split(['"', '\'', '='])).map(str::trim);
    words.any(|word| !word.is_empty() && read::path(word).is_ok_and(|dir| is_store(&dir)))
}

fn recover_db_setting(text: &str) -> DbSetting {
    if let Some(db) = db_from_toml(text) {
        return DbSetting::Set(db);
    }
    // The file may not be valid TOML, so fall back to parsing each line separately.
    let mut found = DbSetting::NotSet;
    let mut is_top_level = true;
    for line in text.lines().map(str::trim).filter(|line| !line.starts_with('#')) {
        if has_key_like_db(line) {
            match db_from_toml(line) {
                Some(db) if is_top_level && found == DbSetting::NotSet => {
                    found = DbSetting::Set(db)
                }
                _ => return DbSetting::Ambiguous,
            }
        }
        // Later lines belong to a table, or may be inside a multi-line string.
        if line.starts_with('[') || line.contains("\"\"\"") || line.contains("'''") {
            is_top_level = false;
        }
    }
    found
}

fn db_from_toml(text: &str) -> Option<PathBuf> {
    let table: toml::Table = text.parse().ok()?;
    read::path(table.get("db")?.as_str().filter(|db| !db.is_empty())?).ok()
}

/// Whether the line's key is `db` or a likely typo, such as `bd`, `DB`, `store.db` or `db_path`.
fn has_key_like_db(line: &str) -> bool {
    let key = line.split(['=', ':', ' ', '\t']).next().unwrap_or_default();
    let name = key.rsplit('.').next().unwrap_or(key).trim_matches(['"', '\'']).to_lowercase();
    // Limit the length, so that a hex pubkey containing "db" in a multi-line list doesn't match.
    (name.len() <= 8 && name.contains("db")) || (name.len() <= 2 && name.contains(['d', 'b']))
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn db_setting_is_recovered_only_if_unambiguous() {
        let set = || DbSetting::Set("/a".into());
        for (text, expected) in [
            ("db = '/a'\nlisen = 1", set()),
            ("listen = \"open\n\"db\" = \"/a\" # here\n[relay", set()),
            ("# db = '/b'\ndb='/a'\n[limits]\nfilters_max =", set()),
            ("lisen = 1\n[relay]\nname = 'db'", DbSetting::NotSet),
            ("db = '/a", DbSetting::Ambiguous),
            ("db: '/a'", DbSetting::Ambiguous),
            ("db = 7", DbSetting::Ambiguous),
            ("bd = '/a'", DbSetting::Ambiguous),
            ("DB = '/a'", DbSetting::Ambiguous),
            ("store.db = '/a'", DbSetting::Ambiguous),
            ("[store]\ndb = '/a'", DbSetting::Ambiguous),
            ("db = '/a'\ndb = '/b'", DbSetting::Ambiguous),
            ("relay.description = '''\ndb = '/b'", DbSetting::Ambiguous),
        ] {
            assert_eq!(recover_db_setting(text), expected, "{text}");
        }
    }

    #[test]
    fn errors_on_other_lines_never_select_the_wrong_store() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..2_000 {
            let mut parts =
                ["log = 'info'\n# db = '/old'", "[relay]\nname = \"x\""].map(String::from);
            let part = &mut parts[random.random_range(0..2)];
            let wrong = ["", "'", "\"", "[", "=", "x", "\n"][random.random_range(0..7)];
            let at = random.random_range(0..part.len());
            part.replace_range(at..=at, wrong);
            let text = format!("{}\ndb = '/a'\n{}", parts[0], parts[1]);
            let found = recover_db_setting(&text);
            assert!(
                found == DbSetting::Set("/a".into()) || found == DbSetting::Ambiguous,
                "{text}: {found:?}"
            );
        }
    }
}
