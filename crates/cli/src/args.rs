//! The command line: parsed here, without any IO.

mod admin_help;
mod membership;

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::LazyLock;

use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};

use self::admin_help::admin_help;
use self::membership::{INIT_HELP, INVITE_HELP};
pub use self::membership::{InitArgs, InviteArgs, RelayPurpose};

/// What `--version` prints after the name of either program.
pub(crate) static VERSION: LazyLock<String> = LazyLock::new(|| {
    format!("{} (store format {})", env!("CARGO_PKG_VERSION"), zeolite_store::FORMAT_VERSION)
});

#[derive(Debug, Parser)]
#[command(
    name = "zeolite-relay",
    version = VERSION.as_str(),
    about = "A Nostr relay that stores in one directory and needs no configuration.",
    after_long_help = EXAMPLES,
    after_help = "Without a command it serves. See --help for examples and exit codes.",
    disable_help_subcommand = true
)]
pub struct Cli {
    #[command(flatten)]
    pub settings: Settings,
    /// For `zeolite-relay --listen ..` without `serve`.
    #[command(flatten)]
    pub serve: ServeArgs,
    #[command(subcommand)]
    pub command: Option<Command>,
}

const EXAMPLES: &str = "\
Examples:
  zeolite-relay                                        serve on ws://127.0.0.1:7447, store in ./zeolite-data
  zeolite-relay init                                   configure a public, private or personal relay
  zeolite-relay invite --expires 2d                    print a link by which one person can join
  zeolite-relay --listen 0.0.0.0:7447 --db /srv/relay  serve elsewhere
  zeolite-relay --temporary --seed events.jsonl        serve a test on a free port, and print the URL
  zeolite-relay status                                 show whether it runs, and how it is doing
  zeolite-relay import events.jsonl.zst more.jsonl     add events to the store
  zeolite-relay import --to ws://127.0.0.1:7447 -      send standard input through a running relay
  zeolite-relay export --out backup.jsonl.zst          write every event, importable again
  zeolite-relay scan '{\"kinds\":[0]}' --count           count profiles
  zeolite-relay delete '{\"authors\":[\"...\"]}' --dry-run  show what a deletion would remove
  zeolite-relay delete '{\"search\":\"spam.example\"}'     remove every event with exactly this text
  zeolite-relay retention --dry-run                    show what the configured retention would remove
  zeolite-relay admin banpubkey npub1... spam          ban an author on a running relay
  zeolite-relay reload --config zeolite.toml           apply a changed configuration
  zeolite-relay config --example                       show every setting, explained

Settings: flags win over environment variables (ZEOLITE_DB, ZEOLITE_LIMITS_FILTERS_MAX, ...), those
over the file named by --config or ZEOLITE_CONFIG, and that over the defaults. `zeolite-relay config`
shows every setting and where its value came from.

While a relay uses the store, every command works except compact, repair and retention. import,
delete and admin go through that relay.

A mistake in the configuration file is only a warning for admin, backup, check, export, invite,
members, scan, stats, status and delete --dry-run, if it is certain which store is meant.

Exit codes:
  0  done
  1  failed; standard error says why
  2  wrong usage or configuration; nothing was done
  3  done, with findings: `check` found damage, `export` or `scan` left damaged events out,
     `import --strict` refused lines, `backup` or `compact` left a file out, `repair` lost something,
     or `status` found no healthy relay. Also: the relay did not start because its store is damaged
  130  interrupted; what was acknowledged is stored";

#[derive(Args, Debug, Default)]
#[command(next_help_heading = "Settings")]
pub struct Settings {
    /// Directory of the store [default: ./zeolite-data]
    #[arg(long, value_name = "DIR", global = true)]
    pub db: Option<String>,
    /// Configuration file (TOML)
    #[arg(long, value_name = "FILE", global = true)]
    pub config: Option<PathBuf>,
    /// Any setting, by its name in the configuration file; may be repeated
    #[arg(long, value_name = "KEY=VALUE", global = true)]
    pub set: Vec<String>,
}

#[derive(Args, Debug, Default)]
pub struct ServeArgs {
    /// Address and port for clients [default: 127.0.0.1:7447]
    #[arg(long, value_name = "ADDR")]
    pub listen: Option<String>,
    /// For tests: take a free port and a store that removes itself, and print the URL
    #[arg(long, long_help = TEMPORARY_HELP)]
    pub temporary: bool,
    /// With --temporary: fill the store from this file first; may be repeated
    #[arg(long, value_name = "FILE", long_help = SEED_HELP)]
    pub seed: Vec<PathBuf>,
}

const TEMPORARY_HELP: &str = "\
For tests: take a free port and a store that removes itself, and print the URL

The URL is the only line of standard output, and is printed when the relay is ready. If the
relay cannot start it prints no line, and standard error says why.

It stops on SIGTERM, SIGINT and SIGHUP, and when the process that started it ends. The store
is in TMPDIR. After SIGKILL, the next temporary relay removes it.

--config, --set and --listen apply. ZEOLITE_* variables, and db and listen in the
configuration file, are ignored.";

const SEED_HELP: &str = "\
With --temporary: fill the store from this file first; may be repeated

It takes every format of import, and - for standard input. Events may have any date, and must
be signed. If one is refused, the relay does not start.";

/// What the command line says about a temporary relay.
#[derive(Debug)]
pub(crate) struct TemporaryArgs<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) listen: Option<&'a String>,
    pub(crate) seeds: Vec<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Serve clients until SIGTERM or SIGINT (a second signal stops at once)
    Serve(ServeArgs),
    /// Make the running relay read its configuration again, as SIGHUP does
    #[command(after_long_help = RELOAD_HELP)]
    Reload,
    /// Replace the running relay by the program that is installed now, without closing connections
    #[command(after_long_help = UPGRADE_HELP)]
    Upgrade,
    /// Take events from files into the store, also while a relay runs on it
    #[command(after_long_help = IMPORT_HELP)]
    Import(ImportArgs),
    /// Write events as NDJSON
    #[command(after_long_help = EXPORT_HELP)]
    Export(ExportArgs),
    /// Print the events that filters select, newest first
    Scan(ScanArgs),
    /// Remove the events that filters select; they may come back by import or from clients
    ///
    /// `search` reads the text that apps can search. With the word include:all it reads the whole
    /// content and all tags, such as a profile's picture: {"search":"spam.example include:all"}
    ///
    /// On a running node of a cluster the events are removed from all nodes.
    Delete(DeleteArgs),
    /// Remove what the configured retention does not keep, or show what that is
    #[command(after_long_help = RETENTION_HELP)]
    Retention(RetentionArgs),
    /// Say whether the relay runs, and how it and its mirrors are doing
    ///
    /// The exit code is 3 if no relay runs on the store, or if it is not healthy.
    Status {
        /// Print one JSON object
        #[arg(long)]
        json: bool,
    },
    /// Print what the store holds
    Stats,
    /// Verify the store: pages, checksums and every cross reference
    Check,
    /// Write a copy of the store without its free pages
    Compact(OutArgs),
    /// Write a consistent copy of the store while a relay runs on it
    Backup(OutArgs),
    /// Write a sound store with all that can still be read of a damaged one
    #[command(after_long_help = REPAIR_HELP)]
    Repair(OutArgs),
    /// Administer a running relay (NIP-86): bans, lists, its name
    #[command(after_long_help = admin_help())]
    Admin(AdminArgs),
    /// Print the effective configuration as TOML, with the source of every value
    Config {
        /// Print a file with every setting instead: explained, with its default commented out
        #[arg(long)]
        example: bool,
    },
    /// Write man pages, and completions for bash, fish and zsh, for this program and zeolite-mirror
    Manuals {
        /// Directory for shared data, such as /usr/local/share or ~/.local/share
        dir: PathBuf,
    },
    /// Write the configuration of a public, a private or a personal relay
    #[command(display_order = 0, after_long_help = INIT_HELP)]
    Init(InitArgs),
    /// Make an invitation to the running relay, and print its link and QR code
    #[command(after_long_help = INVITE_HELP)]
    Invite(InviteArgs),
    /// Print the members of the running relay, and who invited whom
    Members,
}

const RELOAD_HELP: &str = "\
The relay reads the file that it was started with. All changes apply, or none if one is wrong. Only
listen and db need a restart. Connections stay open. Changed mirrors and the policy program start again.

Run this as the relay's user or as root. --config or --db say where the relay's store is. The
command fails if --config names a file that the relay was not started with.

Example:
  zeolite-relay reload --config /etc/zeolite/relay.toml";

const UPGRADE_HELP: &str = "\
Install the new program at the path of the old one first. The relay runs its command line again, and
passes its connections to the new process, with their logins and subscriptions. If the new program
does not start, the old one continues and the exit code is 1. So it does if the new program would have
to convert the store: then make a backup, and restart the relay.

Run this as the relay's user or as root. --config or --db say where the relay's store is. The
command fails if --config names a file that the relay was not started with.

Example:
  zeolite-relay upgrade --config /etc/zeolite/relay.toml";

const IMPORT_HELP: &str = "\
Events are found in any JSON: one a line, indented, in arrays, messages, objects or strings, in a column
of CSV or of a database's dump, and between the lines of a log. UTF-16, gzip, zstd, xz, bzip2, lz4, zip
and tar are recognised by their content, also within each other.

The rules are those of the socket: limits, signatures, replacement, deletion, expiry; with --policy also
who may write what. A refused line is counted with its reason and does not stop the import. An input
that is cut off, or that has content and no readable event, makes the command fail.

The summary names each file of an archive with its count, or with the reason why it was skipped.
Files that their source did not publish are skipped without --private: private.jsonl, chat.jsonl and
blossom.jsonl of a backup of haven, in an archive or unpacked.

An event is counted as stored when it is on disk. Importing a file again is harmless: its events are
duplicates. After an interruption, run the same command again.";

const EXPORT_HELP: &str = "\
The order of the log (oldest arrival first) is the default; importing the file into an empty store
gives the same end state, since deletions and requests to vanish are events too. Expired events are
left out.

--archived writes the replaced and deleted events that a relay with store.archive = true keeps, author
by author, the oldest first.

--salvage reads a damaged file without its indexes, and writes every event whose checksum and id are
right. Where the log itself is damaged, events that were removed and not overwritten yet may come
back. To make a new store, use `zeolite-relay repair`, which also keeps members, bans and the relay's
key.";

const REPAIR_HELP: &str = "\
Stop the relay first. The damaged store is only read. OUT gets every event whose checksum and id are
right, whatever the rules and limits say today, and the archive and the tombstones. It also gets the
files that backup copies: invited members, bans, roles and the relay's key. Mirrors read their
upstreams again, and the relay rebuilds its search index.

The summary says what was kept and what was lost. The exit code is 0 if nothing was lost, and 3 if
something was. OUT is a sound store in both cases.

Run this as the relay's user. OUT needs as much room as the store.

Example:
  zeolite-relay repair --db zeolite-data repaired
  mv zeolite-data damaged && mv repaired zeolite-data";

const RETENTION_HELP: &str = "\
The configuration file says how long events are kept, one table for each rule. The first rule that
matches an event decides:

  [[retention]]                 # these authors' events stay, whatever comes below
  authors = [\"3bf0...fa4\"]

  [[retention]]                 # reactions and zaps for a week
  kinds = [7, \"9734-9735\"]
  age_s_max = \"1w\"

  [[retention]]                 # everything else for a year
  age_s_max = \"1y\"

Above store.events_bytes_max, events are evicted until the rest fits: non-members' events and floods
first, then the oldest. Deletion and vanish requests stay unless they are a flood. Profiles and lists
are only evicted if a rule names their kind.

A running relay does this every store.retention_s seconds. This command is for a store that no relay
uses; --dry-run also works beside one.

Example:
  zeolite-relay retention --dry-run --config zeolite.toml";

#[derive(Args, Debug)]
pub struct AdminArgs {
    /// Method of NIP-86
    #[arg(value_name = "METHOD")]
    pub method: String,
    /// Its parameters
    #[arg(value_name = "PARAM", allow_negative_numbers = true)]
    pub params: Vec<String>,
    /// Only say how many events a ban or deleteeventsfrom would remove, connections blockip would
    /// close, or members revokeclaim would remove
    #[arg(long)]
    pub dry_run: bool,
    /// The ws:// or wss:// URL of a relay elsewhere [default: the relay that runs on the store]
    #[arg(long, value_name = "URL", value_parser = zeolite_settings::read::relay_url)]
    pub url: Option<String>,
    /// File that holds your secret key, in hex or as nsec1...; only you may read it
    #[arg(long, value_name = "FILE")]
    pub key: Option<PathBuf>,
    /// Certificate authorities to trust for wss://, in addition to the system's (PEM)
    #[arg(long, value_name = "FILE")]
    pub ca: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub struct ImportArgs {
    /// Files to read in order; - is standard input
    #[arg(value_name = "FILE", default_value = "-")]
    pub files: Vec<PathBuf>,
    /// Send through the relay at this ws:// or wss:// URL instead of opening the store
    #[arg(long, value_name = "URL", value_parser = zeolite_settings::read::relay_url)]
    pub to: Option<String>,
    /// Certificate authorities to trust for wss://, in addition to the system's (PEM)
    #[arg(long, value_name = "FILE", requires = "to")]
    pub ca: Option<PathBuf>,
    /// Exit with 3 if any line was refused
    #[arg(long)]
    pub strict: bool,
    /// Apply the rules of the configuration, retention included, and the decisions of
    /// administrators. The policy program is not asked
    #[arg(long, conflicts_with = "to")]
    pub policy: bool,
    /// Do not verify signatures: only for files that this program exported
    #[arg(long, conflicts_with = "to")]
    pub no_verify: bool,
    /// Accept protected events, which only their authors may publish (NIP-70): for exports of this
    /// relay
    #[arg(long, conflicts_with = "to")]
    pub protected: bool,
    /// Also import the files that their source kept private, such as haven's private.jsonl. Whoever
    /// may read the relay can then read their events
    #[arg(long)]
    pub private: bool,
}

#[derive(Args, Debug)]
pub struct ExportArgs {
    /// Only events that one of these filters selects
    #[arg(value_name = "FILTER")]
    pub filters: Vec<String>,
    /// File to write instead of standard output; .zst, .gz, .xz, .bz2 and .lz4 are compressed
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
    /// Which event comes first
    #[arg(long, value_enum, default_value_t = Order::Stored)]
    pub order: Order,
    /// Export the archive instead: events that were replaced or deleted
    #[arg(long, conflicts_with = "order")]
    pub archived: bool,
    /// Save what can still be read of a damaged store that no relay runs on
    #[arg(long, conflicts_with_all = ["filters", "order", "archived"])]
    pub salvage: bool,
    /// Compress with zstd
    #[arg(long, conflicts_with = "gzip")]
    pub zstd: bool,
    /// Compress with gzip
    #[arg(long)]
    pub gzip: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Order {
    /// As they arrived, the first one first
    Stored,
    /// By created_at, the newest first, as a relay answers
    Newest,
}

#[derive(Args, Debug)]
pub struct ScanArgs {
    /// Filters as in REQ; their union is printed, each event once
    #[arg(value_name = "FILTER", required = true)]
    pub filters: Vec<String>,
    /// Print only how many events there are, whatever the limit
    #[arg(long, conflicts_with = "explain")]
    pub count: bool,
    /// Print which index each filter was served by, and at what cost, instead of the events
    #[arg(long)]
    pub explain: bool,
}

#[derive(Args, Debug)]
pub struct DeleteArgs {
    /// Filters as in REQ; the union of what they select is removed
    #[arg(value_name = "FILTER", required = true)]
    pub filters: Vec<String>,
    /// Print how many events of which kinds would be removed, and remove nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Allow a filter that selects every event
    #[arg(long)]
    pub all: bool,
    /// Remove from the archive instead: events that were replaced or deleted
    #[arg(long)]
    pub archived: bool,
}

#[derive(Args, Debug)]
pub struct RetentionArgs {
    /// Show what each rule would remove, and remove nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

#[derive(Args, Debug)]
pub struct OutArgs {
    /// Directory to make; it must not exist yet
    #[arg(value_name = "OUT")]
    pub out: PathBuf,
}

impl Cli {
    /// Parses a command line. Unlike [`Parser::try_parse_from`], it keeps a `--set` before the command
    /// if another one follows it.
    pub fn read(line: impl IntoIterator<Item = OsString>) -> Result<Self, clap::Error> {
        let program = Self::command().mut_arg("set", |set| set.global(false));
        let set = program.get_arguments().find(|arg| arg.get_id() == "set").cloned();
        let program = program.mut_subcommands(|command| command.args(set.clone()));
        let matches = program.try_get_matches_from(line)?;
        let mut cli = Self::from_arg_matches(&matches)?;
        let behind =
            matches.subcommand().and_then(|(_, command)| command.get_many::<String>("set"));
        cli.settings.set.extend(behind.into_iter().flatten().cloned());
        Ok(cli)
    }

    /// The value of `--listen`, which may stand before or behind the command.
    pub fn listen(&self) -> Result<Option<&String>, &'static str> {
        match (&self.command, &self.serve.listen) {
            (Some(Command::Serve(args)), before) => Ok(args.listen.as_ref().or(before.as_ref())),
            (Some(_), Some(_)) => Err("--listen has a meaning for serve only"),
            (_, listen) => Ok(listen.as_ref()),
        }
    }

    /// `None` without `--temporary`. It and `--seed` may stand before or behind `serve`.
    pub(crate) fn temporary(&self) -> Result<Option<TemporaryArgs<'_>>, &'static str> {
        let mut is_temporary = self.serve.temporary;
        let mut seeds = self.serve.seed.clone();
        match &self.command {
            Some(Command::Serve(behind)) => {
                is_temporary |= behind.temporary;
                seeds.extend_from_slice(&behind.seed);
            }
            Some(_) if is_temporary || !seeds.is_empty() => {
                return Err("--temporary and --seed have a meaning for serve only");
            }
            _ => {}
        }
        if is_temporary {
            Ok(Some(TemporaryArgs { settings: &self.settings, listen: self.listen()?, seeds }))
        } else if seeds.is_empty() {
            Ok(None)
        } else {
            Err("--seed needs --temporary; to fill a store that stays, use `zeolite-relay import`")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_definition_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn reference_lists_every_flag() {
        let relay = Cli::command();
        let commands =
            relay.get_subcommands().map(|command| flag_rows(command, command.get_name()));
        let all = [
            flag_rows(&relay, "") + &commands.collect::<String>(),
            flag_rows(&crate::mirror::args::command(), ""),
        ];
        let tables = all.map(|rows| format!("| flag | meaning |\n|---|---|\n{rows}"));
        zeolite_testkit::check_tables("docs/reference/flags.md", &tables);
    }

    fn flag_rows(command: &clap::Command, prefix: &str) -> String {
        let mut rows = String::new();
        for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
            let (Some(flag), Some(help)) = (arg.get_long(), arg.get_help()) else { continue };
            let names = arg.get_value_names().filter(|_| arg.get_action().takes_values());
            let value = names.map_or("", |names| names[0].as_str());
            let usage = format!("{prefix} --{flag} {value}");
            rows += &format!("| `{}` | {help} |\n", usage.trim());
        }
        rows
    }

    #[test]
    fn settings_stand_anywhere() {
        for (line, db, listen) in [
            ("zeolite-relay", None, None),
            ("zeolite-relay --db a --listen 1.2.3.4:5", Some("a"), Some("1.2.3.4:5")),
            ("zeolite-relay serve --listen [::]:1 --db a", Some("a"), Some("[::]:1")),
            ("zeolite-relay --db a import x", Some("a"), None),
            ("zeolite-relay import x --db a", Some("a"), None),
        ] {
            let cli = Cli::try_parse_from(line.split(' ')).expect(line);
            assert_eq!(cli.settings.db.as_deref(), db, "{line}");
            assert_eq!(cli.listen().expect(line).map(String::as_str), listen, "{line}");
        }
    }

    #[test]
    fn set_counts_on_both_sides_of_the_command() {
        for line in ["--set a --set b", "--set a stats --set b", "stats --set a --set b"] {
            let cli = Cli::read(format!("zeolite-relay {line}").split(' ').map(OsString::from));
            assert_eq!(cli.expect(line).settings.set, ["a", "b"], "{line}");
        }
    }

    #[test]
    fn senseless_lines_are_refused() {
        for line in [
            "zeolite-relay delete",
            "zeolite-relay scan",
            "zeolite-relay scan {} --count --explain",
            "zeolite-relay import x --listen 1.2.3.4:5",
            "zeolite-relay import --to ws://a --no-verify",
            "zeolite-relay import --to ws://a --policy",
            "zeolite-relay export --zstd --gzip",
            "zeolite-relay export --salvage --archived",
            "zeolite-relay backup",
            "zeolite-relay repair",
            "zeolite-relay exprot",
        ] {
            assert!(Cli::try_parse_from(line.split(' ')).is_err(), "{line}");
        }
    }
}
