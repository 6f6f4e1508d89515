//! Measures the collector's memory and socket usage with thousands of simulated upstreams.
//!
//! The simulator (`just simulate-collect`) runs all of its upstreams in one thread, each on its own
//! port, for a network in which every author is followed. Of the dead upstreams, 70 % refuse
//! connections, 20 % return an HTTP error, and 10 % accept connections but never respond. The
//! working upstreams return up to 500 events per filter. A third of them support NIP-77, 5 % wait
//! 200 ms before each response, and 5 % allow five requests per second. The collector's private
//! memory and TCP sockets are sampled ten times a second.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;
use zeolite_loadgen::world::{Behaviour, Meter, Port, SimulatedRelay, World};

use super::EVENTS_PER_AUTHOR;
use super::collector::Collector;
use super::upstream_traffic::{Network, Upstream};
use crate::data::results::number;
use crate::data::table::{Row, Table, format_count, megabytes};
use crate::testbed::bench::Bench;

const PRIVATE_BYTES_MAX: u64 = 300_000_000;

#[derive(Args, Debug)]
pub struct SimulateCollectArgs {
    /// Upstreams in the authors' lists, of which 46 % are dead; each takes two file descriptors
    #[arg(long, value_name = "N", default_value_t = 5_000, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub upstreams: u32,
    /// Authors whom one person follows; the corpus has 20 events for each
    #[arg(long, value_name = "N", default_value_t = 2_000, value_parser = clap::value_parser!(u32).range(5..=5_000))]
    pub authors: u32,
    /// The collector's budget of sockets
    #[arg(long, value_name = "N", default_value_t = 256)]
    pub sockets: u32,
    /// How long the collector waits for a silent upstream
    #[arg(long, value_name = "S", default_value_t = 10)]
    pub timeout_s: u32,
    /// Folder to write [default: results/DATE]
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
}

pub(super) fn run(bench: &Bench<'_>, args: &SimulateCollectArgs) -> anyhow::Result<Table> {
    let SimulateCollectArgs { upstreams, authors, sockets, timeout_s, .. } = *args;
    let events = authors as usize * EVENTS_PER_AUTHOR;
    eprintln!(
        "Spreading {} events over {} upstreams",
        format_count(events),
        format_count(upstreams as usize)
    );
    let mut behaviours = vec![Behaviour::GOOD];
    behaviours.extend(Behaviour::mix(upstreams as usize));
    let ports = Port::reserve(behaviours.len())?;
    let world = World::new(events, authors as usize, ports.iter().map(Port::url).collect());
    let mut network = Network { world, meter: Meter::new()?, upstreams: BTreeMap::new() };
    for (number, (&behaviour, port)) in behaviours.iter().zip(&ports).enumerate() {
        let held = network.world.events_of(number);
        SimulatedRelay::start(&network.meter, number, port, behaviour, held)?;
        if behaviour.is_alive() {
            let upstream = Upstream {
                about: format!("{behaviour:?}"),
                address: port.address(),
                has_nip77: behaviour.has_nip77(),
            };
            network.upstreams.insert(number, upstream);
        }
    }

    let mut table = Table::new(format!(
        "just simulate-collect --upstreams {upstreams} --authors {authors} --sockets {sockets} \
         --timeout-s {timeout_s}"
    ));
    table.about = format!(
        "The lists of {} followed authors name {} simulated upstreams, of which {} are dead. They \
         hold {} events. {}",
        format_count(network.world.follows()),
        format_count(upstreams as usize),
        format_count(behaviours.len() - network.upstreams.len()),
        format_count(events),
        bench.provenance()?
    );
    let collector = Collector::new(bench, &network.world)?
        .with_flag("--sockets", sockets)
        .with_flag("--timeout", timeout_s);
    let (once, _) = network.measure_initial_sync(&collector, &mut table)?;
    let live = network.measure_live(&collector)?;
    table.rows.extend([live.notes, live.copies]);

    let peaks = once.max(live.peaks);
    let memory = format!(
        "{} with `--once`, {} live",
        megabytes(once.private_bytes),
        megabytes(live.peaks.private_bytes)
    );
    let open = format!("{} with `--once`, {} live", once.sockets, live.peaks.sockets);
    table.rows.extend([
        Row::new("peak of private memory", memory)
            .with_target(
                format!("under {}", megabytes(PRIVATE_BYTES_MAX)),
                peaks.private_bytes < PRIVATE_BYTES_MAX,
            )
            .with_page_value(
                "peak of private memory, MB",
                number(peaks.private_bytes as f64 / 1e6, 0),
            ),
        Row::new("peak of open sockets", open)
            .with_requirement(format!("at most {sockets}"), peaks.sockets <= sockets as usize)
            .with_page_value("peak of open sockets", format_count(peaks.sockets)),
    ]);
    Ok(table)
}
