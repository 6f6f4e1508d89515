//! The command line of `zeolite-mirror`.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgGroup, CommandFactory, FromArgMatches, Parser};
use zeolite_mirror::{RelayAddress, Settings};
use zeolite_settings::{Setting, Table, Value, read};

/// Each setting of `[[mirror]]` is a flag as well.
#[derive(Debug, Parser)]
#[command(
    name = "zeolite-mirror",
    version,
    about = "Keeps a store or a relay equal to another relay.",
    after_long_help = HELP,
    after_help = "See --help for examples and exit codes.",
    group = ArgGroup::new("local").args(["db", "into"]).required(true)
)]
pub struct MirrorCli {
    /// Relay to mirror, ws:// or wss://
    #[arg(long, value_name = "URL", value_parser = RelayAddress::read)]
    pub from: RelayAddress,
    /// Directory of the local store; created if it is missing
    #[arg(long, value_name = "DIR")]
    pub db: Option<String>,
    /// Relay in place of a local store
    #[arg(long, value_name = "URL", value_parser = RelayAddress::read)]
    pub into: Option<RelayAddress>,
    /// End when both sides are equal; else stay and pass on new events
    #[arg(long)]
    pub once: bool,
    /// Count what would be moved, and move nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Certificate authorities to trust for wss://, in addition to the system's (PEM)
    #[arg(long, value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// Configuration file of the relay (TOML), for the store and its limits
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Any setting of the relay, by its name in the configuration file; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    pub set: Vec<String>,
    /// Report in JSON, one object a line, on standard output
    #[arg(long)]
    pub json: bool,
    /// Serve /metrics and /health here
    #[arg(long, value_name = "ADDR", value_parser = read::socket_address)]
    pub listen: Option<SocketAddr>,
}

const HELP: &str = "\
Examples:
  zeolite-mirror --from wss://relay.example --db ./copy --once
      copy a relay into a directory, then end
  zeolite-mirror --from wss://relay.example --db ./copy
      the same, then stay connected and store new events
  zeolite-mirror --from wss://relay.example --db ./copy --filter '{\"kinds\":[0,1,5]}' --since 30d
      only some events, and their deletions (kind 5); --filter may be repeated
  zeolite-mirror --from wss://relay.example --db ./copy --once --full
      read everything again, as before the old relay is switched off
  zeolite-mirror --from ws://NAME.onion --db ./copy --proxy socks5://127.0.0.1:9050
      through Tor
  zeolite-mirror --from wss://relay.example --db ./copy --dir both --dry-run
      count what each side lacks, and move nothing
  zeolite-mirror --from wss://relay.example --into ws://127.0.0.1:7447 --once
      copy from one relay into another, of any make

A running zeolite-relay holds its store. Mirror into it with --into, or add this to its configuration:

  [[mirror]]
  url = \"wss://relay.example\"
  dir = \"both\"

Run the command again after an interruption: it goes on where it was.

Exit codes:
  0  done: both sides are equal, but for what the notes of the summary explain
  1  failed or incomplete; the summary says what is missing, why, and what to try next
  2  wrong usage or configuration; nothing was done
  130  interrupted; what was counted as stored is on disk";

/// `audit_s` is `--audit`: seconds need no unit on a command line.
fn flag(setting: &str) -> String {
    setting.trim_end_matches("_s").replace('_', "-")
}

pub(crate) fn command() -> clap::Command {
    let mut defaults = Settings::default();
    let settings = defaults.settings("").into_iter().filter(|setting| !setting.is_required);
    let args = settings.map(|Setting { name, help, accepts, default, .. }| {
        let is_switch = matches!(default, Some(Value::Boolean(_)));
        let default = default.map(|value| format!("; default: {value}")).unwrap_or_default();
        let help = format!("{} [{accepts}{default}]", help.trim_end_matches('.'));
        // clap keeps names for ever.
        let long: &'static str = flag(name).leak();
        let arg = Arg::new(name).long(long).help(help);
        if is_switch {
            arg.num_args(0..=1).require_equals(true).default_missing_value("true")
        } else if name == "filter" {
            arg.action(ArgAction::Append)
        } else {
            arg
        }
    });
    MirrorCli::command().args(args)
}

impl MirrorCli {
    /// Reads a command line, and the mirror that it describes.
    pub fn read(
        line: impl IntoIterator<Item = impl Into<OsString> + Clone>,
    ) -> Result<(Self, Settings), clap::Error> {
        let mut command = command();
        let matches = command.try_get_matches_from_mut(line)?;
        let cli = Self::from_arg_matches(&matches)?;
        let mut mirror = Settings {
            url: cli.from.clone(),
            once: cli.once,
            dry_run: cli.dry_run,
            ..Settings::default()
        };
        let mut refuse = |why: String| command.error(ErrorKind::ValueValidation, why);
        let filters = matches.get_many::<String>("filter").into_iter().flatten();
        let filters: Vec<&str> = filters.map(String::as_str).collect();
        for Setting { name, is_required, mut set, .. } in mirror.settings("") {
            let given = || matches.get_one::<String>(name).map(|value| value.as_str().into());
            let value: Option<Value> = match name {
                _ if is_required => None,
                "filter" if filters.len() > 1 => None,
                "filters" if filters.len() > 1 && given().is_some() => {
                    return Err(refuse("give either --filter or --filters".to_owned()));
                }
                "filters" if filters.len() > 1 => Some(filters.clone().into()),
                _ => given(),
            };
            if let Some(value) = value {
                set(&value).map_err(|why| refuse(format!("--{} {why}", flag(name))))?;
            }
        }
        mirror.complete(&[]).map_err(refuse)?;
        Ok((cli, mirror))
    }
}

#[cfg(test)]
mod tests {
    use zeolite_mirror::Direction;

    use super::*;

    #[test]
    fn definition_is_consistent() {
        command().debug_assert();
    }

    fn read(line: &str) -> Result<Settings, clap::Error> {
        let line = format!("zeolite-mirror {line}");
        MirrorCli::read(line.split(' ')).map(|(_, mirror)| mirror)
    }

    #[test]
    fn settings_of_a_mirror_are_flags() {
        let line = "--from ws://a --db x --dir up --trust --timeout 7 --until 9 --vanish=false";
        let mirror = read(line).expect("a mirror");
        assert_eq!((mirror.dir, mirror.trust, mirror.vanish), (Direction::Up, true, false));
        assert_eq!((mirror.timeout_s, mirror.name.as_str()), (7, "a"));
        assert_eq!(mirror.filter.until.map(|time| time.0), Some(9));
    }

    #[test]
    fn flags_take_the_spellings_of_settings() {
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
    fn misspelt_or_contradictory_lines_are_refused() {
        for line in ["--from ws://a", "--db x", "--from relay.example:7447 --db x"] {
            assert!(read(line).is_err(), "{line}");
        }
        for flags in [
            "--into ws://b",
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
