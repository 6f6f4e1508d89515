//! The command line of `zeolite-mirror`.

mod layout;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgGroup, ArgMatches, CommandFactory, FromArgMatches, Parser};
use zeolite_mirror::{Budget, RelayAddress, Settings};
use zeolite_proto::PubKey;
use zeolite_settings::{Setting, Table, Value, from_reader, list, pubkey, read, switch};

/// The parsed command line. [`command`] adds `--from`, and a flag for each `[[mirror]]` setting.
#[derive(Parser)]
#[command(
    name = "zeolite-mirror",
    version = crate::args::VERSION.as_str(),
    about = "Keeps a store or a relay in sync with other Nostr relays, or backs up people's events.",
    after_long_help = HELP.trim_end(),
    after_help = "See --help for examples and exit codes.",
    override_usage = USAGE,
    term_width = crate::args::HELP_COLUMNS,
    // Neither is required, because the configuration file can supply the store.
    group = ArgGroup::new("local").args(["db", "into"])
)]
pub(super) struct CommandLine {
    /// Data directory of the local store, created if missing; a relay may be running on it. Can
    /// also be set in the configuration file
    #[arg(long, value_name = "DIR")]
    pub(super) db: Option<String>,
    /// Copy into this relay instead of a local store
    #[arg(long, value_name = "URL", value_parser = RelayAddress::read)]
    pub(super) into: Option<RelayAddress>,
    /// Exit once both sides are in sync, instead of staying connected to stream new events
    #[arg(long)]
    pub(super) once: bool,
    /// Count what would be copied, without copying anything
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Extra CA certificates (PEM) to trust for wss://
    #[arg(long, value_name = "FILE")]
    pub(super) ca: Option<PathBuf>,
    /// Use the store and limits from this relay configuration file (TOML), and run its mirrors too
    #[arg(long, value_name = "FILE")]
    pub(super) config: Option<PathBuf>,
    // `add_settings` appends the equivalents of `--sockets` and `--memory`.
    /// Override a relay setting, named as in the configuration file (repeatable)
    #[arg(long, value_name = "KEY=VALUE")]
    pub(super) set: Vec<String>,
    /// Report on standard output as JSON, one object per line
    #[arg(long)]
    pub(super) json: bool,
    /// Serve /metrics and /health on this IP address and port
    #[arg(long, value_name = "ADDR", value_parser = read::socket_address)]
    pub(super) listen: Option<SocketAddr>,
    /// Show every phase, and all counts, relays and notes in the summary
    #[arg(long)]
    pub(super) verbose: bool,
    /// Print no progress, and no summary unless the run fails; for cron jobs
    #[arg(long, conflicts_with_all = ["verbose", "json", "dry_run"])]
    pub(super) quiet: bool,
    /// The `--from` mirror: validated, but not yet given a default name by [`Settings::complete`].
    #[arg(skip)]
    pub(super) mirror: Option<Settings>,
    /// The values from which a running relay rebuilds `mirror`, by setting name.
    #[arg(skip)]
    pub(super) mirror_values: BTreeMap<String, Value>,
    /// The flags that apply only if this process opens the store, without their values.
    #[arg(skip)]
    pub(super) store_flags: Vec<String>,
    /// Whether this is `zeolite-relay mirror`, which leaves the `[[mirror]]` tables to the relay.
    #[arg(skip)]
    pub(super) is_relay_command: bool,
    #[arg(skip)]
    pub(super) full: bool,
}

const HELP: &str = include_str!("help.txt");

const USAGE: &str = "zeolite-mirror [OPTIONS] --from <URL> <--db <DIR>|--into <URL>>
       zeolite-mirror [OPTIONS] --config <FILE>";

const FROM_HELP: &str = "Upstream relay to mirror, ws:// or wss:// (repeatable). With --people, a \
                         relay to fetch their relay lists from";

/// Pairs of an `[upstreams]` setting and its flag name.
const BUDGET_FLAGS: [(&str, &str); 2] =
    [("sockets_max", "sockets"), ("memory_bytes_max", "memory")];

/// Settings that are set through `--from` and have no flag of their own.
const UPSTREAM_SETTINGS: [&str; 2] = ["url", "urls"];

pub(super) const NO_UPSTREAM: &str = "name a relay with --from URL, or pass --config FILE with a \
    configuration that has [[mirror]] tables";

pub(super) const NO_LOCAL_SIDE: &str =
    "name a store with --db DIR, or a relay to copy into with --into URL";

const PEOPLE_WITHOUT_UPSTREAM: &str = "--people needs --from URL to fetch their relay lists from, \
    such as an indexer or one of their own relays; no relay is built in";

const PEOPLE_WITHOUT_STORE: &str = "--people needs a store to keep their lists in, so use --db \
    DIR instead of --into; a zeolite-relay may be running on that store";

/// The settings that configure this process rather than the store.
const PROCESS_SETTINGS: [&str; 4] = ["db", "log", "log_file", "log_format"];

/// Converts a setting name to its flag name, dropping the unit: `audit_s` becomes `audit`.
fn flag(setting: &str) -> String {
    match BUDGET_FLAGS.iter().find(|(name, _)| *name == setting) {
        Some((_, flag)) => (*flag).to_owned(),
        None => setting.trim_end_matches("_s").replace('_', "-"),
    }
}

/// The settings of a table that have flags of their own.
fn flag_settings(table: &mut impl Table) -> Vec<Setting<'_>> {
    let mut settings = table.settings("");
    settings.retain(|setting| !UPSTREAM_SETTINGS.contains(&setting.name));
    settings
}

fn setting_arg(Setting { name, help, accepts, default, .. }: Setting<'_>) -> Arg {
    let is_switch = accepts == switch().accepts;
    let help = help.trim_end_matches('.');
    // `-h` shows only the first sentence.
    let mut summary = help.split_once(". ").map_or(help, |(first, _)| first).to_owned();
    let mut details = accepts;
    if let Some(default) = default {
        details += &format!("; default: {default}");
        if !is_switch {
            summary += &format!(" [default: {default}]");
        }
    }
    let value_name = if is_switch { "BOOL" } else { layout::value_name(name) };
    // clap requires `'static` flag names.
    let long: &'static str = flag(name).leak();
    let arg = Arg::new(name).long(long).value_name(value_name);
    let arg = arg.help(summary).long_help(format!("{help} [{details}]"));
    match name {
        _ if is_switch => arg.num_args(0..=1).require_equals(true).default_missing_value("true"),
        "restore_anyway" => arg.num_args(0..=1).default_missing_value("all"),
        "filter" => arg.action(ArgAction::Append),
        "people" | "blocked_relays" => arg.action(ArgAction::Append).num_args(1..),
        _ => arg,
    }
}

pub(crate) fn command() -> clap::Command {
    // `--from` is optional, because the configuration file can supply the mirrors.
    let from = Arg::new("from").long("from").value_name("URL").help(FROM_HELP);
    let command = CommandLine::command()
        .arg(from.action(ArgAction::Append).value_parser(read_upstreams))
        .args(flag_settings(&mut Settings::default()).into_iter().map(setting_arg))
        .args(flag_settings(&mut Budget::default()).into_iter().map(setting_arg));
    layout::group_flags(command)
}

/// Reads one value of `--from`: a URL, or a list of them.
fn read_upstreams(text: &str) -> Result<Vec<RelayAddress>, String> {
    if !is_list(text) {
        return RelayAddress::read(text).map(|url| vec![url]).map_err(|why| why.to_string());
    }
    let form = list(from_reader("a ws or wss URL", RelayAddress::read));
    let urls: Vec<RelayAddress> = (form.read)(&text.into())?;
    if urls.is_empty() { Err("the list of relays is empty".to_owned()) } else { Ok(urls) }
}

/// Whether `text` holds several URLs. Commas in a query, or in a path with no later `://`, don't
/// count.
fn is_list(text: &str) -> bool {
    let Some((first, rest)) = text.trim().split_once([',', ' ', '\n']) else { return false };
    let without_scheme = first.split_once("://").map_or(first, |(_, rest)| rest);
    let has_path = without_scheme.trim_end_matches('/').contains('/');
    !first.contains('?') && (!has_path || rest.contains("://"))
}

/// Verbosity of the text reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verbosity {
    Quiet,
    Short,
    Verbose,
}

impl CommandLine {
    pub(super) fn read(
        line: impl IntoIterator<Item = impl Into<OsString> + Clone>,
    ) -> Result<Self, clap::Error> {
        let mut line: Vec<OsString> = line.into_iter().map(Into::into).collect();
        // There are no subcommands, so clap does not provide `help`.
        if let Some(first) = line.get_mut(1).filter(|first| **first == "help") {
            *first = "--help".into();
        }
        let mut command = command();
        let matches = command.try_get_matches_from_mut(line)?;
        let mut cli = Self::from_arg_matches(&matches)?;
        cli.add_settings(&matches).map_err(|why| command.error(ErrorKind::ValueValidation, why))?;
        Ok(cli)
    }

    /// Reads the flags that [`command`] adds.
    fn add_settings(&mut self, matches: &ArgMatches) -> Result<(), String> {
        let (settings, mirror_values) = read_settings(matches)?;
        let has_upstream = matches.contains_id("from");
        if !has_upstream {
            reject_per_mirror_flags(matches)?;
        } else if self.into.is_some() && !settings.people.is_empty() {
            return Err(PEOPLE_WITHOUT_STORE.to_owned());
        } else {
            settings.clone().complete(&[])?;
        }
        self.set.extend(read_budget(matches)?);
        self.store_flags = store_flags(matches);
        self.full = settings.full;
        self.mirror = has_upstream.then_some(settings);
        self.mirror_values = mirror_values;
        Ok(())
    }

    pub(super) fn verbosity(&self) -> Verbosity {
        match (self.quiet, self.verbose) {
            (true, _) => Verbosity::Quiet,
            (_, true) => Verbosity::Verbose,
            _ => Verbosity::Short,
        }
    }
}

fn flag_values<'m>(matches: &'m ArgMatches, name: &str) -> impl Iterator<Item = &'m str> + use<'m> {
    matches.get_many::<String>(name).into_iter().flatten().map(String::as_str)
}

fn store_flags(matches: &ArgMatches) -> Vec<String> {
    let keys = flag_values(matches, "set").filter_map(|pair| Some(pair.split_once('=')?.0.trim()));
    let keys = keys.filter(|key| !PROCESS_SETTINGS.contains(key));
    let budget = BUDGET_FLAGS.iter().filter(|(name, _)| matches.contains_id(name));
    let budget = budget.map(|(_, flag)| format!("--{flag}"));
    keys.map(|key| format!("--set {key}")).chain(budget).collect()
}

/// Returns the `--from` mirror, and the values that define it.
fn read_settings(matches: &ArgMatches) -> Result<(Settings, BTreeMap<String, Value>), String> {
    let mut mirror = Settings {
        once: matches.get_flag("once"),
        dry_run: matches.get_flag("dry_run"),
        ..Settings::default()
    };
    let lists = matches.get_many::<Vec<RelayAddress>>("from").into_iter().flatten();
    let urls: Vec<RelayAddress> = lists.flatten().cloned().collect();
    let mut values = BTreeMap::new();
    if let [url] = &urls[..] {
        values.insert("url".to_owned(), url.url().into());
        mirror.url = url.clone();
    } else {
        values.insert("urls".to_owned(), Vec::from_iter(urls.iter().map(RelayAddress::url)).into());
        mirror.urls = urls;
    }
    let filters: Vec<&str> = flag_values(matches, "filter").collect();
    check_people(matches)?;
    for Setting { name, mut set, .. } in flag_settings(&mut mirror) {
        let given = flag_values(matches, name).next().map(Value::from);
        let value = match name {
            "people" | "blocked_relays" if given.is_some() => {
                Some(joined_flag_values(matches, name))
            }
            "filter" if filters.len() > 1 => None,
            "filters" if filters.len() > 1 && given.is_some() => {
                return Err("use either --filter or --filters, not both".to_owned());
            }
            "filters" if filters.len() > 1 => Some(filters.clone().into()),
            _ => given,
        };
        if let Some(value) = value {
            set(&value).map_err(|why| format!("--{} {why}", flag(name)))?;
            values.insert(name.to_owned(), value);
        }
    }
    // An age such as `30d` would mean a later time whenever the values are read again.
    for (name, time) in [("since", mirror.since), ("until", mirror.until)] {
        values.extend(time.map(|time| (name.to_owned(), time.to_string().into())));
    }
    Ok((mirror, values))
}

/// All values of a flag that takes a list and may be repeated, as one list.
fn joined_flag_values(matches: &ArgMatches, name: &str) -> Value {
    let lists = flag_values(matches, name).map(|text| {
        let inner = text.trim().strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        inner.unwrap_or(text)
    });
    lists.collect::<Vec<_>>().join("\n").into()
}

fn check_people(matches: &ArgMatches) -> Result<(), String> {
    let form = list(pubkey());
    for text in flag_values(matches, "people") {
        let keys: Vec<PubKey> =
            (form.read)(&text.into()).map_err(|why| format!("--people {why}"))?;
        // An unset shell variable must not turn the run into a copy of the whole relay.
        if keys.is_empty() {
            return Err("--people is empty; pass a public key, such as npub1...".to_owned());
        }
    }
    Ok(())
}

/// Returns `--sockets` and `--memory` as values of `--set`.
fn read_budget(matches: &ArgMatches) -> Result<Vec<String>, String> {
    let mut assignments = Vec::new();
    for Setting { name, mut set, .. } in flag_settings(&mut Budget::default()) {
        if let Some(text) = flag_values(matches, name).next() {
            set(&text.into()).map_err(|why| format!("--{} {why}", flag(name)))?;
            assignments.push(format!("upstreams.{name}={text}"));
        }
    }
    Ok(assignments)
}

/// Rejects per-mirror flags when `--from` is absent. `--full` is exempt, because it also applies to
/// `[[mirror]]` tables.
fn reject_per_mirror_flags(matches: &ArgMatches) -> Result<(), String> {
    if matches.contains_id("people") {
        return Err(PEOPLE_WITHOUT_UPSTREAM.to_owned());
    }
    let mut defaults = Settings::default();
    let mut names = flag_settings(&mut defaults).into_iter().map(|setting| setting.name);
    match names.find(|name| *name != "full" && matches.contains_id(name)) {
        Some(name) => Err(format!(
            "--{} only applies together with --from; add --from URL, or change the first \
             [[mirror]] table in --config with --set mirror.0.{name}=VALUE",
            flag(name)
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use zeolite_mirror::Direction;
    use zeolite_relay::config::load_without_environment;

    use super::*;
    use crate::mirror::selection::select;

    #[test]
    fn definition_is_consistent() {
        command().debug_assert();
    }

    fn read(line: &str) -> anyhow::Result<Settings> {
        let cli = CommandLine::read(format!("zeolite-mirror {line}").split(' '))?;
        let resolved = load_without_environment(None, &cli.set, &[("db", cli.db.as_ref())])?;
        Ok(select(&cli, &resolved)?.mirrors.remove(0))
    }

    #[test]
    fn mirror_settings_can_be_set_by_flags() {
        let line = "--from ws://a --db x --dir up --trust --timeout 7 --until 9 --vanish=false";
        let mirror = read(line).expect("a mirror");
        assert_eq!((mirror.dir, mirror.trust, mirror.vanish), (Direction::Up, true, false));
        assert_eq!((mirror.timeout_s, mirror.name.as_str()), (7, "a"));
        assert_eq!(mirror.filter.until.map(|time| time.0), Some(9));
    }

    #[test]
    fn flags_accept_the_same_value_formats_as_settings() {
        let typed =
            "--from localhost:7447 --db x --audit 2h --since 2026-01-01 --trust=yes --dir Up";
        let plain =
            "--from ws://localhost:7447 --db x --audit 7200 --since 1767225600 --trust --dir up";
        assert_eq!(read(typed).expect(typed), read(plain).expect(plain));
    }

    #[test]
    fn repeated_filters_become_a_list_that_shares_the_bounds() {
        let repeated = r#"--filter {"kinds":[1]} --filter {"kinds":[7]}"#;
        for flags in [repeated, r#"--filters [{"kinds":[1]},{"kinds":[7]}]"#] {
            let mirror =
                read(&format!("--from ws://a --db x --since 5 {flags}")).expect("a mirror");
            let filters: Vec<_> = mirror.all_filters().iter().map(ToString::to_string).collect();
            assert_eq!(filters, [r#"{"kinds":[1],"since":5}"#, r#"{"kinds":[7],"since":5}"#]);
        }
    }

    #[test]
    fn from_is_repeated_or_a_list_and_a_url_may_hold_a_comma() {
        for (flags, expected) in [
            ("--from ws://a --from ws://b", &["ws://a", "ws://b"][..]),
            ("--from ws://a/,b.example --from ws://a", &["ws://a", "wss://b.example"]),
            ("--from ws://a/x,ws://b/y", &["ws://a/x", "ws://b/y"]),
            ("--from ws://a/x,y", &["ws://a/x,y"]),
            ("--from ws://a/x?to=ws://b,ws://c", &["ws://a/x?to=ws://b,ws://c"]),
        ] {
            let mirror = read(&format!("--db x {flags}")).expect(flags);
            let parse = |url: &&str| RelayAddress::parse(url).expect(url);
            assert_eq!(mirror.upstreams(), expected.iter().map(parse).collect::<Vec<_>>());
        }
    }

    #[test]
    fn people_flag_can_be_repeated_or_take_a_list() {
        let npub = "npub10elfcs4fr0l0r8af98jlmgdh9c8tcxjvz9qkw038js35mp4dma8qzvjptg";
        let hex = "ab".repeat(32);
        for between in [",", " ", " --people "] {
            let line = format!("--from ws://a --db x --people {npub}{between}{hex} --follows");
            let mirror = read(&line).expect(&line);
            assert!(mirror.follows && mirror.people[0].to_string().starts_with("7e7e9c42"));
            assert_eq!(mirror.people[1].to_string(), hex);
        }
    }

    #[test]
    fn invalid_or_conflicting_flags_are_rejected() {
        for line in ["--from ws://a", "--db x", "--from relay.example:7447 --db x"] {
            assert!(read(line).is_err(), "{line}");
        }
        for flags in [
            "--into ws://b",
            "--urls ws://b",
            "--from ,",
            "--people ,",
            "--follows",
            "--restore-anyway",
            "--sockets 1",
            "--memory 1k",
            "--filter {\"kind\":[1]}",
            "--filter {\"limit\":1}",
            "--filter {\"search\":\"a\"}",
            "--filter {",
            "--filter {\"since\":1} --since 2",
            "--filter {\"kinds\":[]}",
            "--since yesterday",
            "--since 1700000000000",
            "--until 1700000000000",
            "--until 01/02/2026",
            "--filter {\"until\":1700000000000000}",
            "--filter {\"since\":\"30d\"}",
            "--since 5 --until 4",
            "--dir sideways",
            "--mode fast",
            "--live-only --once",
            "--filter [{}]",
            "--filters [{\"kind\":[1]}]",
            "--filters [{}] --filter {\"kinds\":[1]}",
        ] {
            assert!(read(&format!("--from ws://a --db x {flags}")).is_err(), "{flags}");
        }
    }
}
