//! Adapts to the installed release of strfry. Features are probed, because a binary that was built
//! outside a Git clone has no version number.

use std::fs;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Instant;

use serde_json::json;
use zeolite_loadgen::corpus::{EffectiveBuilder, Fate, Stored};

use crate::bench::{Corpus, FILL_MAX, Part};
use crate::engine::Engine;
use crate::instance::Instance;
use crate::rig::STRFRY;
use crate::scenario;

/// strfry ignores an unknown setting, but rejects a known one that has the wrong type.
const PRIVATE_KINDS_PROBE: &str =
    "db = \"./\"\nrelay {\nnofiles = 0\nauth { restrictedReadKinds = false }\n}\n";

/// A command-line argument holds 128 KiB.
const IDS_PER_DELETE: usize = 1_000;

/// Removes the flags and scenarios that this release does not support.
pub(crate) fn adapt(engine: &mut Engine, program: &Path) -> anyhow::Result<()> {
    if engine.program != STRFRY {
        return Ok(());
    }
    if is_before_1_1(program)? {
        let syncs = engine.sync.iter_mut().map(|sync| &mut sync.command);
        let others =
            [&mut engine.command, &mut engine.import, &mut engine.export, &mut engine.compact];
        for command in syncs.chain(others) {
            command.retain(|word| !word.starts_with("--verbosity="));
        }
    }
    if probe(program, &["--config=probe.conf", "export"])?.status.success() {
        for scenario in scenario::load(&[])?.into_iter().filter(|one| one.private_kinds) {
            let reason = "this release cannot keep direct messages private";
            engine.unsupported.insert(scenario.name, reason.to_owned());
        }
    }
    Ok(())
}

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
        // An expired version would replace one that the store must keep.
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
        let mut deletion = store.spawn("deletion", &command, &[], Stdio::null(), Stdio::null())?;
        deletion.finish(Instant::now(), FILL_MAX, || {})?;
    }
    Ok(())
}

fn is_before_1_1(program: &Path) -> anyhow::Result<bool> {
    let help = probe(program, &["--help"])?;
    Ok(!String::from_utf8_lossy(&help.stdout).contains("--verbosity"))
}

fn probe(program: &Path, args: &[&str]) -> anyhow::Result<Output> {
    let dir = tempfile::tempdir()?;
    fs::write(dir.path().join("probe.conf"), PRIVATE_KINDS_PROBE)?;
    Ok(Command::new("timeout").arg("20").arg(program).args(args).current_dir(&dir).output()?)
}
