//! Command-line options of `zeolite-bench sync`.

use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::data::scenario::Mechanism;
use crate::testbed::line::LineSpeed;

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
    /// Sinks that are only measured in the first round, and with strfry as the source.
    #[arg(skip)]
    pub slow_sinks: &'static [&'static str],
    /// Relays that are not measured as sources.
    #[arg(skip)]
    pub sinks_only: &'static [&'static str],
    /// Only measure pairings with this relay as the source
    #[arg(long, value_name = "NAME")]
    pub source: Option<String>,
    /// Only measure pairings with this relay as the sink
    #[arg(long, value_name = "NAME")]
    pub sink: Option<String>,
    /// Give the source its stock limits and two new events a second, and also measure a repeat
    #[arg(long)]
    pub realistic: bool,
    /// Download into a running relay, and measure the latency of one of its clients
    #[arg(long, conflicts_with_all = ["realistic", "direction"])]
    pub running: bool,
}

impl SyncOptions {
    /// Speed of the emulated link between source and sink, or `None` for a direct connection.
    pub fn line(&self) -> Option<LineSpeed> {
        if self.round_trip_ms.is_none() && self.mbit_per_s.is_none() {
            return None;
        }
        Some(LineSpeed {
            round_trip: Duration::from_millis(self.round_trip_ms.unwrap_or(0)),
            bits_per_s: self.mbit_per_s.map(|mbit| mbit * 1_000_000),
        })
    }

    pub(crate) fn direction_name(&self) -> String {
        format!("{:?}", self.direction).to_lowercase()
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
