//! Prevents a crash loop on a corrupt store.
//!
//! A crash leaves an empty marker file in the data directory. The next start then checks the store,
//! and either fails if it is corrupt or removes the marker. An unrelated crash thus costs one
//! check, and restoring `data.mdb` needs no extra step. SIGKILL and power loss leave no marker.

use std::fs::{self, File};
use std::panic::catch_unwind;
use std::path::{Path, PathBuf};
use std::thread;

use anyhow::Context;
use zeolite_store::{OpenError, ReadError, check_store};

use super::{REPAIR_ADVICE, is_damage};
use crate::system::crash;

pub(super) const FILE: &str = "crashed";

/// A guard that creates the marker file if the process crashes, or if it is dropped in a panic.
pub(crate) struct CrashMarker {
    dir: PathBuf,
}

/// The startup error for a corrupt store.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct CorruptStoreError(String);

impl CrashMarker {
    pub(crate) fn watch(dir: &Path) -> Self {
        crash::create_on_crash(&dir.join(FILE));
        Self { dir: dir.into() }
    }

    /// Makes the next start check the store.
    pub(crate) fn set(&self) {
        let _costs_only_the_check = File::create(self.dir.join(FILE));
    }

    /// Adds advice to a startup error. Store read errors also set the marker, because LMDB doesn't
    /// report all corruption as such.
    pub(crate) fn explain_failed_start(&self, error: anyhow::Error) -> anyhow::Error {
        let is_of_store = |cause: &(dyn std::error::Error + 'static)| match cause.downcast_ref() {
            Some(error @ (OpenError::Lmdb(_) | OpenError::Read(_))) => !error.is_out_of_memory(),
            _ => cause.downcast_ref().is_some_and(|error: &ReadError| !error.is_out_of_memory()),
        };
        if is_damage(&error) || !error.chain().any(is_of_store) {
            return error;
        }
        self.set();
        match error.downcast_ref() {
            Some(ReadError::Damaged { .. } | ReadError::DamagedEntry(_)) => {
                self.corruption_error(format!("{error:#}"))
            }
            _ => error.context("the store will be checked at the next start"),
        }
    }

    fn corruption_error(&self, corruption: String) -> anyhow::Error {
        let advice = format!("the store {} is not served: {REPAIR_ADVICE}", self.dir.display());
        anyhow::Error::from(CorruptStoreError(corruption)).context(advice)
    }

    /// After a crash, checks the store and fails if it is corrupt. The store must not be open.
    pub(crate) fn check_store(&self) -> anyhow::Result<()> {
        let marker = self.dir.join(FILE);
        if !marker.exists() {
            return Ok(());
        }
        tracing::warn!(
            "the relay has crashed, so the store is checked first; to skip that, remove {} and start \
             again",
            marker.display()
        );
        let found = catch_unwind(|| check_store(&self.dir, &mut |_| {})?.first_problem());
        let found = found.unwrap_or_else(|_| Ok(Some("the integrity check panicked".to_owned())));
        let corruption = match found {
            Ok(corruption) => corruption,
            Err(error) if error.is_damage() => Some(error.to_string()),
            // Other errors get a better message when the store is opened.
            Err(_) => return Ok(()),
        };
        if let Some(corruption) = corruption {
            return Err(self.corruption_error(corruption));
        }
        tracing::info!("the store is intact");
        fs::remove_file(&marker).with_context(|| format!("cannot remove {}", marker.display()))
    }
}

impl Drop for CrashMarker {
    fn drop(&mut self) {
        if thread::panicking() {
            self.set();
        }
    }
}
