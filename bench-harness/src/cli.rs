//! The command line.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};

use crate::engine::Mechanism;
use crate::line::LineSpeed;

const CORPUS_NAMES: [&str; 4] = ["network-v2", "classic-v2", "messenger-v1", "messenger"];

const EXAMPLES: &str = "\
Examples:
  zeolite-bench sync                               zeolite and strfry mirror 100,000 events, in all pairs
  zeolite-bench run                                everything small, under 10 minutes
  zeolite-bench run fanout ingest --rounds 5       two sets of scenarios, five rounds
  zeolite-bench run query --engine-file mine.toml --engine mine,zeolite
  zeolite-bench figures                            all that the documents quote, about three hours

zeolite must be built (`cargo build --release`). Other relays are found on PATH or by a variable:
STRFRY_BIN=/path/to/strfry. A relay that breaks gives error rows that say why. Ctrl-C ends every process
and reports what was measured so far.

Exit codes: 0 done (the report names error rows), 1 failed or `sync` has an error row, 2 wrong usage, 130 interrupted";

const SYNC_EXAMPLES: &str = "\
Examples:
  zeolite-bench sync                                     100,000 events, under 3 minutes
  zeolite-bench sync 1000000                             a million, about 20 minutes with strfry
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

const COLLECT_EXAMPLES: &str = "\
Examples:
  STRFRY_BIN=/path/to/strfry zeolite-bench collect     about 4 minutes on two cores
  zeolite-bench collect 20000 --engine zeolite         a small world without other makes
  zeolite-bench collect --kills 200                    about a minute more

zeolite stands in for a make that is not installed. Everything listens on 127.0.0.1.
The exit code is 1 if the collector's results are wrong. A missed target of time or bytes only says MISSED.";

/// The defaults of `collect` and `simulate-collect`, which the page of figures uses too.
pub(crate) const COLLECT_EVENTS: u64 = 200_000;
pub(crate) const COLLECT_ENGINES: [&str; 3] = ["zeolite", "strfry", "nostr-rs-relay"];
pub(crate) const SIMULATED_UPSTREAMS: u32 = 5_000;
pub(crate) const SIMULATED_AUTHORS: u32 = 2_000;
pub(crate) const SIMULATED_SOCKETS: u32 = 256;
pub(crate) const SIMULATED_TIMEOUT_S: u32 = 10;

const MEMBERS_EXAMPLES: &str = "\
Examples:
  zeolite-bench members                     about 2 minutes on two cores
  zeolite-bench members 5000 --rounds 4     a short trial

The exit code is 1 if an answer is wrong or a signed list is too large. A missed target of time only says MISSED.";

/// The defaults of `members`, which the page of figures uses too.
pub(crate) const MEMBERS: u32 = 100_000;
pub(crate) const MEMBERS_ROUNDS: u32 = 20;

const FIGURES_EXAMPLES: &str = "\
Run it in the root of the sources, on a machine that does nothing else. It needs strfry, cargo, python3 and 50 GB of
disk, and takes about three hours on two cores. nosfry takes part if it is installed. Each section is written as soon as
it is measured, and the tables of README.md are copied from the page. If a measurement fails, its section stays as it
is, and the exit code is 1.

Examples:
  STRFRY_BIN=/path/to/strfry NOSFRY_BIN=/path/to/nosfry zeolite-bench figures
  zeolite-bench figures --only apps,connections             renew two sections
  zeolite-bench figures --only apps --stores results/stores keep the filled stores for the next run
  zeolite-bench figures --events 20000 --docs /tmp/trial    a trial with small stores
  zeolite-bench figures --from results/DATE                 write the page again, without measuring
  zeolite-bench figures --from results/DATE --retry         first repeat what has failed";

#[derive(Debug, Parser)]
#[command(
    name = "zeolite-bench",
    version,
    about = "Compares Nostr relays on this machine: starts them, loads them, checks every answer",
    after_help = EXAMPLES,
    disable_help_subcommand = true
)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Let relays mirror each other, in all pairs: by NIP-77, by paged REQ, and in the default mode
    Sync(SyncArgs),
    /// Collect one person's follows from 20 relays: events, bytes, time against strfry, restarts, kills
    Collect(CollectArgs),
    /// Collect from 5,000 simulated upstreams: events, memory, sockets
    SimulateCollect(SimulateCollectArgs),
    /// Run scenarios
    Run(RunArgs),
    /// Measure all that the documents quote, and write the page of figures
    Figures(FiguresArgs),
    /// Measure what collecting from other relays costs the clients of a relay
    CollectClients(crate::collect_clients::CollectClientsArgs),
    /// Compare the cost of a login and of a join on private relays with 100 and 100,000 members
    Members(MembersArgs),
    /// Send a relay twice as many events as it may keep, and show what grows
    Aging(crate::aging::AgingArgs),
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

#[derive(Args, Clone, Debug)]
pub struct CommonArgs {
    /// Describes one more relay; may be repeated
    #[arg(long, value_name = "FILE")]
    pub engine_file: Vec<PathBuf>,
    /// Relays that take part; absent ones are skipped
    #[arg(long, value_name = "NAME,..", value_delimiter = ',', default_value = "zeolite,strfry")]
    pub engine: Vec<String>,
    /// network-v2 (as on a public relay), classic-v2 (small events, none of which deletes others),
    /// messenger-v1 (gift wraps; also called messenger), or a file of real events in any format that
    /// `zeolite-relay import` reads. All events of a file are used
    #[arg(long, value_name = "NAME|FILE", value_parser = parse_corpus, default_value = "network-v2")]
    pub corpus: String,
    /// How often everything is measured [default: what each scenario says]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub rounds: Option<u32>,
    /// Folder to write [default: results/DATE]
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// Where generated events are kept
    #[arg(long, value_name = "DIR", default_value = "results/corpora")]
    pub corpora: PathBuf,
    /// Keep filled stores here for later runs; that of a relay which was built anew is filled again
    #[arg(long, value_name = "DIR")]
    pub stores: Option<PathBuf>,
}

impl CommonArgs {
    /// The file of real events, if `--corpus` names one.
    pub(crate) fn dump(&self) -> Option<&Path> {
        (!CORPUS_NAMES.contains(&self.corpus.as_str())).then(|| Path::new(&self.corpus))
    }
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
#[command(after_help = FIGURES_EXAMPLES)]
pub struct FiguresArgs {
    /// Take the rows of this results folder instead of measuring
    #[arg(long, value_name = "DIR", conflicts_with_all = ["events", "out"])]
    pub from: Option<PathBuf>,
    /// Measure those of its scenarios again that have a failed row
    #[arg(long, requires = "from")]
    pub retry: bool,
    /// Renew only these sections, in this order, and leave the others as they are
    #[arg(long, value_name = "NAME,..", value_delimiter = ',', value_parser = crate::figures::section_names())]
    pub only: Vec<String>,
    /// An alias of `--only collecting`
    #[arg(long, hide = true)]
    pub only_collecting: bool,
    /// An alias of `--only members`
    #[arg(long, hide = true)]
    pub only_members: bool,
    /// An alias of `--only visits`
    #[arg(long, hide = true)]
    pub only_visits: bool,
    /// How often each scenario is measured [default: three times for headlines, else once or twice]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub rounds: Option<u32>,
    /// Write the page and its pictures here, and leave README.md alone [default: docs/benchmarks]
    #[arg(long, value_name = "DIR")]
    pub docs: Option<PathBuf>,
    /// Events of every corpus, for a trial
    #[arg(long, value_name = "N", value_parser = parse_events, requires = "docs")]
    pub events: Option<u64>,
    /// Results folder to write [default: results/DATE]
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// Where generated events are kept
    #[arg(long, value_name = "DIR", default_value = "results/corpora")]
    pub corpora: PathBuf,
    /// Keep filled stores here for later runs; that of a relay which was built anew is filled again
    #[arg(long, value_name = "DIR")]
    pub stores: Option<PathBuf>,
}

impl FiguresArgs {
    /// The sections that the flags name.
    pub(crate) fn sections(&self) -> Vec<&str> {
        let mut names: Vec<&str> = self.only.iter().map(String::as_str).collect();
        names.extend(self.only_collecting.then_some("collecting"));
        names.extend(self.only_members.then_some("members"));
        names.extend(self.only_visits.then_some("visits"));
        names
    }
}

#[derive(Args, Debug)]
#[command(after_help = COLLECT_EXAMPLES)]
pub struct CollectArgs {
    /// Events of the corpus
    #[arg(value_name = "N", default_value_t = COLLECT_EVENTS, value_parser = parse_events)]
    pub events: u64,
    /// How often the collector is killed, in a small world
    #[arg(long, value_name = "N", default_value_t = 10)]
    pub kills: u32,
    /// Makes of relays that take part; absent ones are skipped
    #[arg(long, value_name = "NAME,..", value_delimiter = ',', value_parser = COLLECT_ENGINES, default_values = COLLECT_ENGINES)]
    pub engine: Vec<String>,
    /// Folder to write [default: results/DATE]
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub struct SimulateCollectArgs {
    /// Upstreams in the authors' lists, of which 46 % are dead; each takes two file descriptors
    #[arg(long, value_name = "N", default_value_t = SIMULATED_UPSTREAMS, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub upstreams: u32,
    /// Authors whom one person follows; the corpus has 20 events for each
    #[arg(long, value_name = "N", default_value_t = SIMULATED_AUTHORS, value_parser = clap::value_parser!(u32).range(5..=5_000))]
    pub authors: u32,
    /// The collector's budget of sockets
    #[arg(long, value_name = "N", default_value_t = SIMULATED_SOCKETS)]
    pub sockets: u32,
    /// How long the collector waits for a silent upstream
    #[arg(long, value_name = "S", default_value_t = SIMULATED_TIMEOUT_S)]
    pub timeout_s: u32,
    /// Folder to write [default: results/DATE]
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
}

#[derive(Args, Debug)]
#[command(after_help = MEMBERS_EXAMPLES)]
pub struct MembersArgs {
    /// Members of the large relay; the small one has 100
    #[arg(value_name = "N", default_value_t = MEMBERS, value_parser = clap::value_parser!(u32).range(100..=1_000_000))]
    pub members: u32,
    /// Turns of each relay, with 200 logins and 50 joins in each
    #[arg(long, value_name = "N", default_value_t = MEMBERS_ROUNDS, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub rounds: u32,
    /// Folder to write [default: results/DATE]
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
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

#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub struct SyncOptions {
    /// Only measure this way of finding the difference
    #[arg(long, value_enum, default_value_t)]
    pub mechanism: Mechanism,
    /// Which way events go, seen from the relay that runs its sync command
    #[arg(long, value_enum, default_value_t)]
    pub direction: Direction,
    /// Per cent of the events that the sink lacks, the newest [default: 100; 20 on each side for both]
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u64).range(0..=100))]
    pub missing: Option<u64>,
    /// Puts a network link with this delay between source and sink, and counts the bytes on it
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u64).range(0..=10_000))]
    pub round_trip_ms: Option<u64>,
    /// Puts a network link with this bandwidth in each direction between them, and counts the bytes on it
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=100_000))]
    pub mbit_per_s: Option<u64>,
}

// The remaining flags of `sync`, since the public structs above cannot gain fields. A doc comment
// would replace the command's description in `--help`.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct SyncSetup {
    #[arg(skip)]
    pub(crate) options: SyncOptions,
    /// Whether `--mechanism` was given.
    #[arg(skip)]
    pub(crate) has_mechanism: bool,
    /// Only measure pairings with this relay as the source
    #[arg(long, value_name = "NAME")]
    pub(crate) source: Option<String>,
    /// Only measure pairings with this relay as the sink
    #[arg(long, value_name = "NAME")]
    pub(crate) sink: Option<String>,
    /// Give the source its stock limits and two new events a second, and also measure a repeat
    #[arg(long)]
    pub(crate) realistic: bool,
}

impl SyncOptions {
    /// The line between source and sink; `None` if they are connected directly.
    pub fn line(&self) -> Option<LineSpeed> {
        if self.round_trip_ms.is_none() && self.mbit_per_s.is_none() {
            return None;
        }
        Some(LineSpeed {
            round_trip: Duration::from_millis(self.round_trip_ms.unwrap_or(0)),
            bits_per_s: self.mbit_per_s.map(|mbit| mbit * 1_000_000),
        })
    }

    pub fn missing_percent(&self) -> u64 {
        self.missing.unwrap_or(if self.direction == Direction::Both { 20 } else { 100 })
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Direction {
    #[default]
    Down,
    Up,
    Both,
}

fn parse_corpus(text: &str) -> Result<String, String> {
    if CORPUS_NAMES.contains(&text) || Path::new(text).is_file() {
        return Ok(text.to_owned());
    }
    Err(format!("it is neither a file nor one of {}", CORPUS_NAMES.join(", ")))
}

/// `N=1000000` is how a variable of a recipe is given.
fn parse_events(text: &str) -> Result<u64, String> {
    let number = text.strip_prefix("N=").unwrap_or(text).replace(['_', ','], "");
    let events = number.parse().ok().filter(|events| (100..=10_000_000).contains(events));
    events.ok_or_else(|| "choose a number from 100 to 10000000, such as 1000000".to_owned())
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
    fn events_may_be_written_as_a_variable() {
        let check = |text, expected| assert_eq!(parse_events(text).ok(), expected, "{text}");
        check("N=1000000", Some(1_000_000));
        check("1_000_000", Some(1_000_000));
        check("7", None);
        check("N=", None);
    }
}
