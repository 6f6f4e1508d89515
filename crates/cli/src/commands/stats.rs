//! `stats`: what the store holds and what it costs.

use zeolite_store::Stats;

use super::store::open_to_read;
use super::{Exit, terminal};
use zeolite_relay::config::Config;
use zeolite_relay::data_dir;

pub(crate) fn run(config: &Config) -> anyhow::Result<Exit> {
    let store = open_to_read(config)?;
    let exempt = data_dir::exempt(&config.rules().retention);
    let exempt_bytes = exempt.map(|exempt| store.exempt_bytes(&exempt)).transpose()?;
    terminal::print(render(&store.stats()?, exempt_bytes))?;
    Ok(Exit::Done)
}

/// One figure a line, its name first: easy to read for scripts.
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
        // The same figure under the name that scripts of store format 3 read.
        format!("graveyard.events {}", stats.removed_events),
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
