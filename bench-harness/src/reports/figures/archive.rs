//! The raw results behind the results page: a results folder, as a zstd-compressed tar archive.

use std::fs::{self, File};
use std::path::Path;

use anyhow::Context;
use tempfile::TempDir;

/// The archive's name, next to the page.
pub(super) const FILE_NAME: &str = "rows.tar.zst";

/// Extracts `archive` into a temporary directory.
pub(super) fn unpack(archive: &Path) -> anyhow::Result<TempDir> {
    let folder = tempfile::tempdir()?;
    File::open(archive)
        .and_then(zstd::Decoder::new)
        .and_then(|decoder| tar::Archive::new(decoder).unpack(folder.path()))
        .with_context(|| {
            format!("cannot unpack {}: it must be a {FILE_NAME} of `figures`", archive.display())
        })?;
    Ok(folder)
}

/// Packs the sections in `folder`. The output depends only on their files' names and contents.
pub(super) fn pack(folder: &Path) -> anyhow::Result<Vec<u8>> {
    let mut files = Vec::new();
    for section in fs::read_dir(folder)? {
        for file in fs::read_dir(section?.path())? {
            files.push(file?.path());
        }
    }
    files.sort();
    let encoder = zstd::Encoder::new(Vec::new(), zstd::DEFAULT_COMPRESSION_LEVEL)?;
    let mut builder = tar::Builder::new(encoder);
    builder.mode(tar::HeaderMode::Deterministic);
    for file in files {
        builder.append_path_with_name(&file, file.strip_prefix(folder)?)?;
    }
    Ok(builder.into_inner()?.finish()?)
}
