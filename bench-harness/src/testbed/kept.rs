//! Stores that are filled once, since an import may take minutes. With `--stores`, they outlive the run.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;

use super::corpus::Corpus;
use super::engine::Installed;

/// The folder of one relay's store for one corpus.
pub(crate) struct KeptStore {
    folder: PathBuf,
    /// Describes what fills the store. The folder has this text once the store is whole.
    origin: String,
}

impl KeptStore {
    /// `suffix` tells apart the stores that are filled from one corpus.
    pub(crate) fn new(
        stores: &Path,
        installed: &Installed,
        corpus: &Corpus,
        suffix: &str,
    ) -> anyhow::Result<Self> {
        let mut name =
            format!("{}-{}-{}{suffix}", installed.name(), corpus.id.shape, corpus.id.events);
        if corpus.over_sockets {
            name += "-published";
        }
        let built = installed.program.metadata()?.modified()?;
        let config = installed.engine.config.as_ref().map_or("", |config| &config.template);
        let origin = format!(
            "corpus {}\nprogram {} of {built:?}\n{config}",
            corpus.id.fingerprint,
            installed.program.display()
        );
        // Relays are started in other directories.
        Ok(Self { folder: std::path::absolute(stores.join(name))?, origin })
    }

    pub(crate) fn store(&self) -> PathBuf {
        self.folder.join("store")
    }

    /// Empties the store and calls `fill`, unless the same program has already filled it with the same
    /// configuration and events.
    pub(crate) fn fill_once(
        &self,
        fill: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let origin_file = self.folder.join("origin.txt");
        if fs::read_to_string(&origin_file).is_ok_and(|origin| origin == self.origin) {
            return Ok(());
        }
        let failure = || format!("cannot make an empty store in {}", self.folder.display());
        if self.folder.exists() {
            fs::remove_dir_all(&self.folder).with_context(failure)?;
        }
        fs::create_dir_all(self.store()).with_context(failure)?;
        fill()?;
        Ok(fs::write(origin_file, &self.origin)?)
    }
}
