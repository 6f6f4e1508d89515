//! NDJSON event files: corpora that populate stores, and exports that verify their contents.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::Context;
use serde::Deserialize;
use serde_json::{Value, json};
use zeolite_loadgen::corpus::{EffectiveBuilder, Fate, Manifest, Stored};

use super::engine::STRFRY;
use super::engine::strfry::is_before_1_1;
use super::instance::Instance;
use crate::data::results::CorpusId;

/// A set of event ids, each truncated to its first 128 bits.
pub type Ids = HashSet<u128>;

/// A slice of a corpus, as a range of percentages of its length.
pub type Part = Range<u64>;
pub const WHOLE: Part = 0..100;

#[derive(Clone, Debug)]
pub struct Corpus {
    pub path: PathBuf,
    pub id: CorpusId,
    /// Whether to populate stores by publishing over WebSocket instead of importing.
    pub over_sockets: bool,
}

/// The event fields that the harness needs.
#[derive(Deserialize)]
struct Event<'a> {
    id: &'a str,
    kind: u16,
}

/// Returns the time in an event's `expiration` tag (NIP-40).
fn expiration(line: &str) -> anyhow::Result<Option<u64>> {
    // Parsing the tags of every event would slow down each import.
    if !line.contains(r#"["expiration","#) {
        return Ok(None);
    }
    let event: Value = serde_json::from_str(line)?;
    let tag = event["tags"].as_array().into_iter().flatten().find(|tag| tag[0] == "expiration");
    Ok(tag.and_then(|tag| tag[1].as_str()?.parse().ok()))
}

impl Corpus {
    pub(crate) fn open(path: PathBuf) -> anyhow::Result<Self> {
        let manifest = Manifest::beside(&path)?;
        let id = CorpusId {
            shape: manifest.generator,
            events: manifest.events,
            effective: manifest.effective.events,
            fingerprint: manifest.fingerprint,
        };
        Ok(Self { path, id, over_sockets: false })
    }

    fn lines(&self, part: &Part) -> anyhow::Result<Range<usize>> {
        let at = |percent: u64| usize::try_from(self.id.events * percent / 100);
        Ok(at(part.start)?..at(part.end)?)
    }

    /// Writes `part` to a file, omitting ephemeral and expired events. Some relays would import
    /// them and then delete them during the measurement.
    pub(crate) fn write_part(&self, part: &Part, to: &Path) -> anyhow::Result<()> {
        let part = self.lines(part)?;
        // The checks judge expiry by the same time.
        let now = Manifest::beside(&self.path)?.effective.now;
        let lines = BufReader::with_capacity(1 << 20, File::open(&self.path)?).lines();
        let mut output = BufWriter::with_capacity(1 << 20, File::create(to)?);
        for line in lines.take(part.end).skip(part.start) {
            let line = line?;
            let kind = serde_json::from_str::<Event<'_>>(&line)?.kind;
            let is_expired = expiration(&line)?.is_some_and(|time| time <= now);
            if !(20_000..30_000).contains(&kind) && !is_expired {
                writeln!(output, "{line}")?;
            }
        }
        Ok(output.flush()?)
    }
}

/// Lists a store's event ids using the relay's export command. The relay must be stopped.
pub fn export_ids(instance: &Instance<'_>) -> anyhow::Result<Ids> {
    let file = instance.dir().join("export.ndjson");
    instance.export(&file)?.wait_for_success()?;
    let ids = read_ids(&file)?;
    fs::remove_file(&file)?;
    Ok(ids)
}

pub fn read_ids(file: &Path) -> anyhow::Result<Ids> {
    let id = |line: std::io::Result<String>| -> anyhow::Result<u128> {
        let line = line?;
        let event: Event<'_> = serde_json::from_str(&line)?;
        Ok(u128::from_str_radix(event.id.get(..32).context("event id is too short")?, 16)?)
    };
    let lines = BufReader::with_capacity(1 << 20, File::open(file)?).lines();
    lines.map(id).collect::<anyhow::Result<Ids>>().context("the export is not valid NDJSON")
}

/// Keeps the filter below Linux's 128 KiB limit for one command-line argument.
const IDS_PER_DELETE: usize = 1_000;

/// Before 1.1, strfry ignores deletions by event address (NIP-09). This removes their targets from
/// a populated store, so that its responses can be checked like any other relay's.
pub(crate) fn apply_deletions(
    store: &Instance<'_>,
    corpus: &Corpus,
    part: &Part,
) -> anyhow::Result<()> {
    if store.installed.engine.program != STRFRY || !is_before_1_1(&store.installed.program)? {
        return Ok(());
    }
    let mut effective = EffectiveBuilder::default();
    let mut ids = Vec::new();
    let lines = corpus.lines(part)?;
    for event in Stored::open(&corpus.path)?.take(lines.end).skip(lines.start) {
        let event = event?;
        // Skip expiring events: an expired version would replace one that the store must keep.
        if event.view().expiration().is_none() {
            effective.add(event.view());
            ids.extend(event.view().address().map(|_| event.id()));
        }
    }
    let fates = effective.finish().fates;
    ids.retain(|id| fates[id] == Fate::Gone);
    for ids in ids.chunks(IDS_PER_DELETE) {
        let ids: Vec<String> = ids.iter().map(ToString::to_string).collect();
        let filter = format!("--filter={}", json!({"ids": ids}));
        let command = ["{bin}", "--config={config}", "delete", &filter].map(str::to_owned);
        store.spawn("deletion", &command, &[], Stdio::null(), Stdio::null())?.wait_for_success()?;
    }
    Ok(())
}
