//! `zeolite-bench collect` and `simulate-collect`: `zeolite-mirror` collects one person's follows
//! from many relays on loopback.
//!
//! ```text
//! world --> relays (real) --+--> versus_strfry
//!       |                   +--> upstream_traffic <--------- collector --> rows --> table
//!       +-> simulated relays -------^                          ^-- crash_recovery
//! ```
//!
//! `zeolite-mirror --people --follows` runs with its default settings, starting from one person's
//! key and an indexer relay. `just bench-collect` writes `collect.md`, which also lists the bytes
//! transferred per upstream. It exits with 1 if events are missing or unwanted, a verdict is wrong,
//! a collection is incomplete, or the collector exceeds its socket budget.
//!
//! **The test network** uses `network-v2`, with new relay lists that only point to ports on
//! 127.0.0.1. The person follows every second author, most active first, up to 1,000. A relay list
//! has up to four relays, drawn from a Zipf distribution, and 4 % of the authors have no list. The
//! indexer holds all relay lists, plus the events and mentions of the authors who have none.
//!
//! Each event is stored on one of its author's write relays, and on each of the others with a
//! probability of 70 %. Mentions are spread over read relays in the same way, and gift wraps over
//! the relays listed in kind 10050.
//!
//! Of the 20 relays, four are dead, five lack NIP-77, two immediately reject unauthenticated
//! requests for private kinds, one is behind the slow link, and one rate-limits queries. Five run
//! strfry and two run nostr-rs-relay, if those are installed. nostr-rs-relay is slow to populate,
//! so those two hold only their newest 1,000 events.
//!
//! - **reachable events**: Each relay is asked, without authentication, for the events that it was
//!   given. A returned event is reachable if a relay list points to that relay for it, and no other
//!   reachable event deletes or replaces it. A stored event is unwanted if it has been deleted or
//!   replaced, or if a collected person neither wrote it nor is mentioned in it.
//! - **downloads of each event**: A forwarder in front of each relay reads the `EVENT` messages,
//!   with compression turned off. The row is the total JSON size of all events received from those
//!   upstreams, including the collector's own checks, divided by the size with each id counted
//!   once.
//! - **fast relays**: The collector and strfry each fill an empty store from the fast NIP-77
//!   relays. strfry is handed a plan, whereas the collector has to find the relays itself. The disk
//!   is synced before each run. The collector runs once before strfry and twice after it, and the
//!   median of the three is reported.
//! - **second run, one more follow**: Further runs with `--once` on the same store. Bytes are TCP
//!   payload in both directions.
//! - **live**: While the collector follows live events, 200 notes are published to all of their
//!   authors' write relays.
//! - **mixed relays**: A network of 300 follows on 100 simulated relays. 30 % are dead or accept
//!   connections but never respond, 10 % require payment, 5 % send a NIP-42 challenge and nothing
//!   else, and 15 % reject some filters, as strfry and khatru can be configured to do. One more
//!   relay holds only the person's old notes, and appears only in an older relay list. A test
//!   oracle determines which follows cannot be read from any relay. Five further runs name a single
//!   follow and a relay that is healthy, strict, paid or dead.
//! - **kills**: A network of 5,000 events and eight relays. Each run receives SIGKILL at a random
//!   moment within the duration of an undisturbed run. If a run finishes first, its store is
//!   compared with the expected one and a new store is started.

mod collector;
mod crash_recovery;
mod failure_reporting;
mod relays;
pub(crate) mod simulation;
mod upstream_traffic;
mod versus_strfry;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;

use self::collector::Collector;
use self::relays::{RELAY_SPECS, Relays};
use self::simulation::SimulateCollectArgs;
use super::standalone_runner;
use crate::data::results::{Skipped, out_dir_or_default};
pub use crate::data::table;
use crate::data::table::{Table, format_count};
use crate::testbed::args::parse_events;
use crate::testbed::bench::Bench;
use crate::testbed::engine;

/// The subcommand's name, also used for its result files and its template placeholder.
pub const REAL: &str = "collect";
pub const SIMULATED: &str = "simulate-collect";

const EVENTS_PER_AUTHOR: usize = 20;

/// The size of a large but realistic contact list.
const FOLLOWS_MAX: usize = 1_000;

const COLLECT_ENGINES: [&str; 3] = ["zeolite", "strfry", "nostr-rs-relay"];

const COLLECT_EXAMPLES: &str = "\
Examples:
  STRFRY_BIN=/path/to/strfry zeolite-bench collect     about 4 minutes on two cores
  zeolite-bench collect 20000 --engine zeolite         a small world without other makes
  zeolite-bench collect --kills 200                    about a minute more

zeolite stands in for a make that is not installed. Everything listens on 127.0.0.1.
The exit code is 1 if the collector's results are wrong. A missed target of time or bytes only says MISSED.";

#[derive(Args, Debug)]
#[command(after_help = COLLECT_EXAMPLES)]
pub struct CollectArgs {
    /// Events of the corpus
    #[arg(value_name = "N", default_value_t = 200_000, value_parser = parse_events)]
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

pub fn run(args: &CollectArgs) -> anyhow::Result<ExitCode> {
    let out = out_dir_or_default(args.out.as_deref());
    standalone_runner::run(REAL, &out, |bench| measure(bench, args, &out))
}

pub fn run_simulated(args: &SimulateCollectArgs) -> anyhow::Result<ExitCode> {
    let out = out_dir_or_default(args.out.as_deref());
    standalone_runner::run(SIMULATED, &out, |bench| simulation::run(bench, args))
}

fn measure(bench: &Bench<'_>, args: &CollectArgs, out: &Path) -> anyhow::Result<Table> {
    let (engines, absent) = engine::select(engine::load(&[])?, &args.engine)?;
    for Skipped { name, reason } in absent {
        eprintln!("Without {name}: {reason}");
    }
    let events = usize::try_from(args.events)?;
    let follows = FOLLOWS_MAX.min(events / EVENTS_PER_AUTHOR / 2);
    let (mut relays, world) = Relays::load(bench, &engines, RELAY_SPECS, events, follows)?;
    let mut table = Table::new(format!("just bench-collect {events} --kills {}", args.kills));
    table.about = format!(
        "{} relays ({}) hold {} events. One person follows {} authors. {}",
        RELAY_SPECS.len(),
        relays.engine_counts(),
        format_count(events),
        format_count(follows),
        bench.provenance()?
    );

    let times = versus_strfry::run(bench, &engines, &mut relays, &world)?;
    let mut network = relays.start_metered(world)?;
    let collector = Collector::new(bench, &network.world)?;
    let (_, first) = network.measure_initial_sync(&collector, &mut table)?;
    table.rows.extend(times);
    table.rows.push(network.measure_restart(&collector, &first)?);
    table.rows.extend(network.measure_added_follow(&collector)?);
    // The socket budget covers all relays, so every live note must arrive promptly.
    let live = network.measure_live(&collector)?;
    table.rows.extend([live.notes.with_requirement("all", live.is_complete), live.copies]);
    drop((network, relays));
    table.rows.extend(failure_reporting::run(bench, events)?);
    if args.kills > 0 {
        // Save the results so far, in case the crash test is interrupted.
        table.write(out, REAL)?;
        table.rows.push(crash_recovery::run(bench, &engines, args.kills, events)?);
    }
    Ok(table)
}
