//! Keeps a plan in a file: reading a large corpus takes longer than all of its queries.

use std::path::Path;
use std::{env, fs};

use anyhow::Context;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::corpus::Manifest;

/// The first line of the file says what the plan was drawn from. Another plan replaces it.
pub(in crate::drivers) fn read_or_draw<Plan: Serialize + DeserializeOwned>(
    file: &Path,
    corpus: &Path,
    description: &str,
    draw: impl FnOnce() -> anyhow::Result<Plan>,
) -> anyhow::Result<Plan> {
    let fingerprint = Manifest::beside(corpus)?.fingerprint;
    // Another build may draw other queries.
    let built = env::current_exe()?.metadata()?.modified()?;
    let origin = format!("{description} of corpus {fingerprint} by the program of {built:?}\n");
    let text = fs::read_to_string(file).unwrap_or_default();
    if let Some(Ok(plan)) = text.strip_prefix(&origin).map(serde_json::from_str) {
        return Ok(plan);
    }
    let plan = draw()?;
    let text = origin + &serde_json::to_string(&plan)?;
    fs::write(file, text).with_context(|| format!("cannot write {}", file.display()))?;
    Ok(plan)
}
