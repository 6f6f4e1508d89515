//! Command-line parsing for `zeolite-relay`. Performs no IO.

mod admin_help;
mod init_and_invite;
mod long_help;

use std::ffi::OsString;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::LazyLock;

use anyhow::ensure;
use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};

use self::admin_help::admin_help;
use self::init_and_invite::{INIT_HELP, INVITE_HELP};
pub use self::init_and_invite::{InitArgs, InviteArgs, RelayPurpose};
use self::long_help::{
    BACKUP_HELP, EXAMPLES, EXPORT_HELP, IMPORT_HELP, RELOAD_HELP, REPAIR_HELP, RESTORE_HELP,
    RETENTION_HELP, SEED_HELP, TEMPORARY_HELP, UPGRADE_HELP,
};

/// The `--version` string of both binaries.
pub(crate) static VERSION: LazyLock<String> = LazyLock::new(|| {
    format!("{} (store format {})", env!("CARGO_PKG_VERSION"), zeolite_store::FORMAT_VERSION)
});

/// The width of `--help`. It is fixed, because the sections after the flags are wrapped by hand.
pub(crate) const HELP_COLUMNS: usize = 100;

#[derive(Debug, Parser)]
#[command(
    name = "zeolite-relay",
    version = VERSION.as_str(),
    term_width = HELP_COLUMNS,
    about = "A Nostr relay that keeps its data in one directory and needs no configuration.",
    after_long_help = EXAMPLES,
    after_help = "With no command, it runs the relay. See --help for examples and exit codes."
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

#[derive(Args, Debug, Default)]
#[command(next_help_heading = "Settings")]
pub struct Settings {
    /// Data directory of the store [default: ./zeolite-data]
    #[arg(long, value_name = "DIR", global = true)]
    pub db: Option<String>,
    /// Configuration file (TOML)
    #[arg(long, value_name = "FILE", global = true)]
    pub config: Option<PathBuf>,
    /// Override a setting, named as in the configuration file (repeatable)
    #[arg(long, value_name = "KEY=VALUE", global = true)]
    pub set: Vec<String>,
}

impl Settings {
    /// The keys that `--set` assigns.
    pub(crate) fn set_keys(&self) -> impl Iterator<Item = &str> {
        self.set.iter().filter_map(|pair| pair.split('=').next()).map(str::trim)
    }
}

#[derive(Args, Clone, Debug, Default)]
pub struct ServeArgs {
    /// IP address and port to listen on [default: 127.0.0.1:7447]
    #[arg(long, value_name = "ADDR")]
    pub listen: Option<String>,
    /// Run a throwaway relay for tests on a free port, and print its URL
    #[arg(long, long_help = TEMPORARY_HELP)]
    pub temporary: bool,
    /// With --temporary, load events from this file first (repeatable)
    #[arg(long, value_name = "FILE", long_help = SEED_HELP)]
    pub seed: Vec<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run the relay until SIGTERM or SIGINT (a second signal stops it immediately)
    Serve(ServeArgs),
    /// Hot-reload the running relay's configuration (same as SIGHUP)
    #[command(after_long_help = RELOAD_HELP)]
    Reload,
    /// Switch the running relay to a newly installed binary, with zero downtime
    #[command(after_long_help = UPGRADE_HELP)]
    Upgrade,
    /// Import events from files, even while the relay is running
    #[command(after_long_help = IMPORT_HELP)]
    Import(ImportArgs),
    /// Sync with another relay, even while this one is running
    ///
    /// For example: zeolite-relay mirror --from wss://relay.example --once
    ///
    /// The relay's rules apply whether or not it is running. Unlike `zeolite-mirror --config`, this
    /// command never runs the mirrors in the configuration file.
    Mirror {
        /// The flags of zeolite-mirror, such as --from URL and --once; see `zeolite-mirror --help`
        #[arg(value_name = "FLAG", trailing_var_arg = true, allow_hyphen_values = true)]
        flags: Vec<OsString>,
    },
    /// Export events as NDJSON (one JSON event per line)
    #[command(after_long_help = EXPORT_HELP)]
    Export(ExportArgs),
    /// Print the events that match the given filters, newest first
    Scan(ScanArgs),
    /// Delete the events that match the given filters (clients or imports can re-add them)
    ///
    /// A `search` filter matches the same text that apps can search. Add include:all to match the
    /// whole content and all tags, such as a profile's picture: {"search":"spam.example
    /// include:all"}
    ///
    /// On a running cluster node, the events are deleted from every node.
    Delete(DeleteArgs),
    /// Apply the retention rules, or preview what they would remove
    #[command(after_long_help = RETENTION_HELP)]
    Retention(RetentionArgs),
    /// Show whether the relay is running, and the health of the relay and its mirrors
    ///
    /// If zeolite-mirror is running on the store instead, this shows its state. The exit code
    /// describes only the relay: it is 3 if the relay is not running or is unhealthy.
    Status {
        /// Print the result as a JSON object
        #[arg(long)]
        json: bool,
    },
    /// Print statistics about the store
    Stats,
    /// Check the store for corruption: pages, checksums and every cross-reference
    Check,
    /// Rewrite the store without its free pages, to reclaim disk space
    Compact(RebuildArgs),
    /// Write a consistent copy of the store, even while the relay is running
    #[command(after_long_help = BACKUP_HELP)]
    Backup(BackupArgs),
    /// Restore a backup, keeping what has been stored since
    #[command(after_long_help = RESTORE_HELP)]
    Restore(RestoreArgs),
    /// Recover everything readable from a corrupt store
    #[command(after_long_help = REPAIR_HELP)]
    Repair(RebuildArgs),
    /// Manage a running relay (NIP-86): bans, allowlist, relay name and more
    #[command(after_long_help = admin_help())]
    Admin(AdminArgs),
    /// Print the effective configuration as TOML, with the source of every value
    Config {
        /// Print an example file instead, with every setting explained and its default commented
        /// out
        #[arg(long)]
        example: bool,
    },
    /// Generate man pages and bash, fish and zsh completions for both binaries
    Manuals {
        /// Where to install them, such as /usr/local/share or ~/.local/share
        dir: PathBuf,
    },
    /// Create a configuration file for a public, private or personal relay
    #[command(display_order = 0, after_long_help = INIT_HELP)]
    Init(InitArgs),
    /// Create an invitation to the running relay, and print its link and QR code
    #[command(after_long_help = INVITE_HELP)]
    Invite(InviteArgs),
    /// List the running relay's members, and who invited them
    Members,
}

#[derive(Args, Debug)]
pub struct AdminArgs {
    /// NIP-86 method to call (see --help for the list)
    #[arg(value_name = "METHOD")]
    pub method: String,
    /// Parameters of the method
    #[arg(value_name = "PARAM", allow_negative_numbers = true)]
    pub params: Vec<String>,
    /// Change nothing, and count the events that a ban or deleteeventsfrom would remove, the
    /// connections that blockip would close, or the members that revokeclaim would remove
    #[arg(long)]
    pub dry_run: bool,
    /// ws:// or wss:// URL of a remote relay [default: the relay running on the local store]
    #[arg(long, value_name = "URL", value_parser = zeolite_settings::read::relay_url)]
    pub url: Option<String>,
    /// File containing your secret key (hex or nsec1...); must be readable only by you
    #[arg(long, value_name = "FILE")]
    pub key: Option<PathBuf>,
    /// Extra CA certificates (PEM) to trust for wss://
    #[arg(long, value_name = "FILE")]
    pub ca: Option<PathBuf>,
}

#[derive(Args, Debug, Default)]
pub struct ImportArgs {
    /// Files to import, in order; - means standard input
    #[arg(value_name = "FILE", default_value = "-")]
    pub files: Vec<PathBuf>,
    /// Publish to the relay at this ws:// or wss:// URL instead of writing to the store
    #[arg(long, value_name = "URL", value_parser = zeolite_settings::read::relay_url)]
    pub to: Option<String>,
    /// Extra CA certificates (PEM) to trust for wss://
    #[arg(long, value_name = "FILE", requires = "to")]
    pub ca: Option<PathBuf>,
    /// Exit with code 3 rather than 1 if an input has no readable event
    #[arg(long)]
    pub strict: bool,
    /// Apply the configured write policy, retention rules and moderation decisions. The write
    /// policy plugin is not run
    #[arg(long, conflicts_with = "to")]
    pub policy: bool,
    /// Skip signature verification; use only for zeolite's own exports
    #[arg(long, conflicts_with = "to")]
    pub no_verify: bool,
    /// Accept protected events (NIP-70) even though the store is not members-only; meant for this
    /// relay's own exports
    #[arg(long, conflicts_with = "to")]
    pub protected: bool,
    /// Also import files that their source kept private, such as haven's private.jsonl, and with
    /// --to, also send private kinds. Anyone who can read from the relay may then read those events
    #[arg(long)]
    pub private: bool,
}

#[derive(Args, Debug)]
pub struct ExportArgs {
    /// Export only events that match at least one of these filters
    #[arg(value_name = "FILTER")]
    pub filters: Vec<String>,
    /// Write to this file instead of standard output, compressed if the name ends in .zst, .gz,
    /// .xz, .bz2 or .lz4
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
    /// Sort order
    #[arg(long, value_enum, default_value_t = Order::Stored)]
    pub order: Order,
    /// Export the archive of replaced and deleted events instead
    #[arg(long, conflicts_with = "order")]
    pub archived: bool,
    /// Export whatever is still readable from a corrupt store; the relay must be stopped
    #[arg(long, conflicts_with_all = ["filters", "order", "archived"])]
    pub salvage: bool,
    /// Export only what has arrived since the last run with this file, which holds the position
    #[arg(long, value_name = "FILE", conflicts_with_all = ["order", "archived", "salvage"])]
    pub cursor: Option<PathBuf>,
    /// With --cursor, keep running, and export events as they arrive
    #[arg(long, requires = "cursor", conflicts_with_all = ["order", "archived", "salvage", "out", "zstd", "gzip"])]
    pub follow: bool,
    /// Compress with zstd
    #[arg(long, conflicts_with = "gzip")]
    pub zstd: bool,
    /// Compress with gzip
    #[arg(long)]
    pub gzip: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Order {
    /// In order of arrival, earliest first
    Stored,
    /// By created_at, newest first, as in a query result
    Newest,
}

#[derive(Args, Debug)]
pub struct ScanArgs {
    /// NIP-01 filters, a JSON array of them, or naddr codes; each matching event is printed once
    #[arg(value_name = "FILTER", required = true)]
    pub filters: Vec<String>,
    /// Print only the number of matching events, ignoring any limit
    #[arg(long, conflicts_with = "explain")]
    pub count: bool,
    /// Print the index used for each filter, and its cost, instead of the events
    #[arg(long)]
    pub explain: bool,
}

#[derive(Args, Debug)]
pub struct DeleteArgs {
    /// NIP-01 filters or naddr codes; events that match any of them are deleted
    #[arg(value_name = "FILTER", required = true)]
    pub filters: Vec<String>,
    /// Count the matching events by kind, without deleting them
    #[arg(long)]
    pub dry_run: bool,
    /// Allow a filter that matches every event
    #[arg(long)]
    pub all: bool,
    /// Delete from the archive of replaced and deleted events instead
    #[arg(long)]
    pub archived: bool,
    /// Why the events are deleted, for the audit log
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
}

#[derive(Args, Debug)]
pub struct RetentionArgs {
    /// Show what each rule would remove, without removing anything
    #[arg(long)]
    pub dry_run: bool,
    /// Print the result as a JSON object
    #[arg(long)]
    pub json: bool,
}

#[derive(Args, Debug)]
pub struct BackupArgs {
    /// Output directory, which must not exist yet; with --keep, the directory for all the copies
    #[arg(value_name = "OUT")]
    pub out: PathBuf,
    /// Add a dated copy to OUT, and then remove all but the newest N
    #[arg(long, value_name = "N", value_parser = copy_count)]
    pub keep: Option<NonZeroUsize>,
}

fn copy_count(text: &str) -> Result<NonZeroUsize, &'static str> {
    text.parse().map_err(|_| "expected the number of copies to keep, which is at least 1")
}

#[derive(Args, Debug)]
pub struct RestoreArgs {
    /// A backup, or a directory of backups, to use its newest copy
    #[arg(value_name = "BACKUP")]
    pub backup: PathBuf,
    /// Build the restored store and print the summary, but then discard it
    #[arg(long)]
    pub dry_run: bool,
    /// Restore the backup even though it may be of another relay, and merge the events and members of
    /// both
    #[arg(long)]
    pub merge_other_relay: bool,
}

#[derive(Args, Debug)]
#[group(required = true, multiple = false)]
pub struct RebuildArgs {
    /// Output directory, which must not exist yet
    #[arg(value_name = "OUT")]
    pub out: Option<PathBuf>,
    /// Replace the store with the result, and keep the old one in a subdirectory
    #[arg(long)]
    pub in_place: bool,
}

impl Cli {
    /// Parses a command line. Unlike [`Parser::try_parse_from`], this merges the `--set` flags from
    /// before and after the subcommand.
    pub fn read(line: impl IntoIterator<Item = OsString>) -> Result<Self, clap::Error> {
        let program = Self::command().mut_arg("set", |set| set.global(false));
        let set = program.get_arguments().find(|arg| arg.get_id() == "set").cloned();
        let program = program.mut_subcommands(|command| command.args(set.clone()));
        let matches = program.try_get_matches_from(line)?;
        let mut cli = Self::from_arg_matches(&matches)?;
        let after_command =
            matches.subcommand().and_then(|(_, command)| command.get_many::<String>("set"));
        cli.settings.set.extend(after_command.into_iter().flatten().cloned());
        Ok(cli)
    }

    /// Merges the flags of `serve`, which may appear before or after it.
    pub(crate) fn serve_args(&self) -> anyhow::Result<ServeArgs> {
        let mut args = self.serve.clone();
        match &self.command {
            None => {}
            Some(Command::Serve(after)) => {
                args.listen = after.listen.clone().or(args.listen);
                args.temporary |= after.temporary;
                args.seed.extend_from_slice(&after.seed);
            }
            Some(_) => {
                ensure!(
                    !args.temporary && args.seed.is_empty(),
                    "--temporary and --seed only apply to serve"
                );
                ensure!(args.listen.is_none(), "--listen only applies to serve");
            }
        }
        ensure!(
            args.temporary || args.seed.is_empty(),
            "--seed needs --temporary; to fill a permanent store, use `zeolite-relay import`"
        );
        Ok(args)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clap_definition_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn global_flags_work_before_or_after_subcommand() {
        for (line, db, listen) in [
            ("zeolite-relay", None, None),
            ("zeolite-relay --db a --listen 1.2.3.4:5", Some("a"), Some("1.2.3.4:5")),
            ("zeolite-relay serve --listen [::]:1 --db a", Some("a"), Some("[::]:1")),
            ("zeolite-relay --db a import x", Some("a"), None),
            ("zeolite-relay import x --db a", Some("a"), None),
        ] {
            let cli = Cli::try_parse_from(line.split(' ')).expect(line);
            assert_eq!(cli.settings.db.as_deref(), db, "{line}");
            assert_eq!(cli.serve_args().expect(line).listen.as_deref(), listen, "{line}");
        }
    }

    #[test]
    fn set_flags_before_and_after_subcommand_are_merged() {
        for line in ["--set a --set b", "--set a stats --set b", "stats --set a --set b"] {
            let cli = Cli::read(format!("zeolite-relay {line}").split(' ').map(OsString::from));
            assert_eq!(cli.expect(line).settings.set, ["a", "b"], "{line}");
        }
    }

    #[test]
    fn invalid_command_lines_are_rejected() {
        for line in [
            "zeolite-relay delete",
            "zeolite-relay scan",
            "zeolite-relay scan {} --count --explain",
            "zeolite-relay import x --listen 1.2.3.4:5",
            "zeolite-relay import --to ws://a --no-verify",
            "zeolite-relay import --to ws://a --policy",
            "zeolite-relay export --zstd --gzip",
            "zeolite-relay export --salvage --archived",
            "zeolite-relay export --follow",
            "zeolite-relay export --follow --archived",
            "zeolite-relay export --cursor c --order newest",
            "zeolite-relay export --cursor c --follow --out o",
            "zeolite-relay backup",
            "zeolite-relay backup copies --keep 0",
            "zeolite-relay repair",
            "zeolite-relay repair out --in-place",
            "zeolite-relay restore",
            "zeolite-relay exprot",
        ] {
            assert!(Cli::try_parse_from(line.split(' ')).is_err(), "{line}");
        }
    }
}
