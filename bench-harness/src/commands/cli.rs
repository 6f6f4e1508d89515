//! Command-line definition of `zeolite-bench`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

use crate::measurements::aging::AgingArgs;
pub use crate::measurements::collect::CollectArgs;
pub use crate::measurements::collect::simulation::SimulateCollectArgs;
pub use crate::measurements::members::MembersArgs;
pub use crate::measurements::sync::options::{Direction, SyncOptions};
pub use crate::reports::figures::FiguresArgs;
pub use crate::testbed::args::CommonArgs;
use crate::testbed::args::parse_events;

const EXAMPLES: &str = "\
Examples:
  zeolite-bench sync                               zeolite and strfry mirror 100,000 events, in all pairs
  zeolite-bench run                                everything small, under 10 minutes
  zeolite-bench run fanout ingest --rounds 5       two sets of scenarios, five rounds
  zeolite-bench run query --engine-file mine.toml --engine mine,zeolite
  zeolite-bench figures                            all published results, up to two hours

zeolite must be built (`cargo build --release`). Other relays are found on PATH or by a variable:
STRFRY_BIN=/path/to/strfry. A relay that breaks gives error rows that say why. Ctrl-C ends every process
and reports what was measured so far.

Exit codes: 0 done (the report names error rows), 1 failed or `sync` has an error row, 2 wrong usage, 130 interrupted";

const SYNC_EXAMPLES: &str = "\
Examples:
  zeolite-bench sync                                     100,000 events, about 4 minutes
  zeolite-bench sync 1000000                             a million, about 40 minutes with strfry
  zeolite-bench sync 1000000 --corpus classic-v2         small events, none of which deletes others
  zeolite-bench sync --corpus dump.jsonl.zst             real events, such as a relay's export
  zeolite-bench sync --direction up                      the source runs the command
  zeolite-bench sync --missing 1                         the sink lacks the newest 1 % only
  zeolite-bench sync --mechanism paged                   only without NIP-77
  zeolite-bench sync --round-trip-ms 100 --mbit-per-s 20 over a slow link, and with the bytes moved
  zeolite-bench sync --source strfry --sink zeolite      one pairing
  STRFRY_BIN=/path/to/strfry zeolite-bench sync
  ZEOLITE_MIRROR_BIN=/path/to/zeolite-mirror zeolite-bench sync

The exit code is 1 if a row has an error.";

#[derive(Debug, Parser)]
#[command(
    name = "zeolite-bench",
    version,
    about = "Compares Nostr relays on this machine: starts them, loads them, checks every answer",
    after_help = EXAMPLES,
    term_width = 120,
    disable_help_subcommand = true
)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Let relays mirror each other, in all pairs: by NIP-77 and by REQ
    Sync(SyncArgs),
    /// Collect one user's follows from 20 relays, compare with strfry, and test crash recovery
    Collect(CollectArgs),
    /// Collect from 5,000 simulated upstreams: events, memory, sockets
    SimulateCollect(SimulateCollectArgs),
    /// Run scenarios
    Run(RunArgs),
    /// Measure the published benchmarks, and write the results page
    Figures(FiguresArgs),
    /// Compare the cost of a login and of a join on private relays with 100 and 100,000 members
    Members(MembersArgs),
    /// Send a relay twice as many events as it may keep, and show what grows
    Aging(AgingArgs),
    /// List relays and scenarios
    List {
        /// Describes one more relay; may be repeated
        #[arg(long, value_name = "FILE")]
        engine_file: Vec<PathBuf>,
    },
    /// Write the report of a results folder again
    Report {
        dir: PathBuf,
        /// Describes a scenario of these results that is not built in; may be repeated
        #[arg(long, value_name = "FILE")]
        scenario_file: Vec<PathBuf>,
    },
    /// Say what changed between two results folders, beyond noise
    Cmp { old: PathBuf, new: PathBuf },
    /// Starts every process of the harness
    #[command(hide = true)]
    Guarded {
        parent: u32,
        /// The file of a control group that the process joins
        #[arg(long)]
        join: Option<PathBuf>,
        #[arg(last = true)]
        command: Vec<OsString>,
    },
    /// The load generator
    #[command(hide = true, disable_help_flag = true)]
    Load {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<OsString>,
    },
}

#[derive(Args, Debug)]
pub struct RunArgs {
    /// Sets (short, fanout, ingest, query, all) or scenarios, which `zeolite-bench list` shows.
    /// `disk:export,compact` runs only these jobs of a disk scenario
    #[arg(value_name = "NAME", default_value = "short")]
    pub names: Vec<String>,
    /// Events of every corpus [default: what each scenario says]
    #[arg(long, value_name = "N", value_parser = parse_events)]
    pub events: Option<u64>,
    /// Describes one more scenario; may be repeated
    #[arg(long, value_name = "FILE")]
    pub scenario_file: Vec<PathBuf>,
    #[command(flatten)]
    pub common: CommonArgs,
}

#[derive(Args, Debug)]
#[command(after_help = SYNC_EXAMPLES)]
pub struct SyncArgs {
    /// Events of the corpus
    #[arg(value_name = "N", env = "N", default_value = "100000", value_parser = parse_events)]
    pub events: u64,
    #[command(flatten)]
    pub options: SyncOptions,
    #[command(flatten)]
    pub common: CommonArgs,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn clap_accepts_the_definition() {
        Cli::command().debug_assert();
    }

    #[test]
    fn event_count_accepts_n_prefix_and_digit_separators() {
        let check = |text, expected| assert_eq!(parse_events(text).ok(), expected, "{text}");
        check("N=1000000", Some(1_000_000));
        check("1_000_000", Some(1_000_000));
        check("7", None);
        check("N=", None);
    }
}
