//! Caches generated queries in a file, as indexing a large corpus takes longer than running them.

use std::path::Path;
use std::{env, fs};

use anyhow::Context;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::corpus::Manifest;

/// Loads the cached plan, or regenerates it if the description, corpus or binary has changed.
pub(super) fn load_or_generate<Plan: Serialize + DeserializeOwned>(
    file: &Path,
    corpus: &Path,
    description: &str,
    generate: impl FnOnce() -> anyhow::Result<Plan>,
) -> anyhow::Result<Plan> {
    let fingerprint = Manifest::beside(corpus)?.fingerprint;
    // Include the binary's mtime in the cache key, as another build may generate other queries.
    let built = env::current_exe()?.metadata()?.modified()?;
    let cache_key = format!("{description} of corpus {fingerprint} by the program of {built:?}\n");
    let text = fs::read_to_string(file).unwrap_or_default();
    if let Some(Ok(plan)) = text.strip_prefix(&cache_key).map(serde_json::from_str) {
        return Ok(plan);
    }
    let plan = generate()?;
    let text = cache_key + &serde_json::to_string(&plan)?;
    fs::write(file, text).with_context(|| format!("cannot write {}", file.display()))?;
    Ok(plan)
}
