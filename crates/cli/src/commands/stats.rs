//! `stats`: prints the store's event counts and disk usage.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use zeolite_proto::{Kind, Seq};
use zeolite_store::{Stats, Store, event_bytes};

use super::store::{SLICE_BUDGET, open_to_read};
use super::{Exit, terminal};
use zeolite_relay::cli::data_dir;
use zeolite_relay::config::Config;

pub(crate) fn run(config: &Config) -> anyhow::Result<Exit> {
    let store = open_to_read(config)?;
    let exempt = data_dir::exempt(&config.rules().retention);
    let exempt_bytes = exempt.map(|exempt| store.exempt_bytes(&exempt)).transpose()?;
    let stats = store.stats()?;
    terminal::print(render(&stats, exempt_bytes))?;
    // Print the per-kind sizes last, because they require a full scan.
    for (kind, bytes) in bytes_by_kind(&store, stats.last_seq)? {
        terminal::print(format_args!("bytes.kind.{kind} {bytes}"))?;
    }
    Ok(Exit::Done)
}

/// Breaks `stored.bytes` down by kind, largest first.
fn bytes_by_kind(store: &Store, through: Seq) -> anyhow::Result<Vec<(Kind, u64)>> {
    let mut kinds: BTreeMap<Kind, u64> = BTreeMap::new();
    let mut after = Seq::ZERO;
    while after < through {
        after = store.read_log(after, through, SLICE_BUDGET, &mut |_, event| {
            *kinds.entry(event.kind()).or_default() += event_bytes(event);
            true
        })?;
    }
    let mut kinds = Vec::from_iter(kinds);
    kinds.sort_by_key(|(_, bytes)| Reverse(*bytes));
    Ok(kinds)
}

/// Formats the statistics as `name value` lines, which are easy for scripts to parse.
fn render(stats: &Stats, exempt_bytes: Option<u64>) -> String {
    let mut lines = vec![
        format!("events {}", stats.events),
        format!("events.regular {}", stats.regular),
        format!("events.replaceable {}", stats.replaceable),
        format!("events.addressable {}", stats.addressable),
        format!("last_seq {}", stats.last_seq),
        format!("indexed_through {}", stats.indexed_through),
        format!("head.events {}", stats.head_events),
        format!("head.bytes {}", stats.head_bytes),
        format!("index.runs {}", stats.index_runs),
        format!("index.removed_events {}", stats.removed_events),
        format!("archived.events {}", stats.archived_events),
        format!("stored.bytes {}", stats.stored_bytes),
        format!("file.bytes {}", stats.file_bytes),
        format!("file.free_bytes {}", stats.free_bytes),
        format!("file.bytes_per_event {:.1}", stats.file_bytes_per_event()),
        format!("map.bytes {}", stats.map_bytes),
    ];
    lines.extend(exempt_bytes.map(|bytes| format!("exempt.bytes {bytes}")));
    for table in &stats.tables {
        lines.push(format!("table.{}.entries {}", table.name, table.entries));
        lines.push(format!("table.{}.bytes {}", table.name, table.bytes));
    }
    lines.extend(stats.kinds.iter().map(|(kind, count)| format!("kind.{kind} {count}")));
    lines.join("\n")
}
