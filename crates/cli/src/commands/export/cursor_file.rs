//! The file of `export --cursor`: one line, `zeolite cursor 1 STORE EPOCH SEQ`.
//!
//! The line is overwritten in place, which is atomic because it is shorter than a disk sector. The file
//! is locked while in use.

use std::fs::{File, TryLockError};
use std::io::Read;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use zeolite_proto::Seq;
use zeolite_relay::cli::identity::at_named_path;
use zeolite_settings::read::text_file;
use zeolite_store::LogReader;

use crate::commands::backup::label::store_hash;

/// Several times the length of the line, even if an editor has saved it as UTF-16.
const FILE_BYTES_MAX: u64 = 1 << 10;

/// A place in the history of one store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Position {
    /// A hash of the store's id, which is a secret.
    store: String,
    /// See [`LogReader::epoch_of`].
    epoch: u64,
    pub(super) seq: Seq,
}

impl Position {
    pub(super) fn at(log: &LogReader, seq: Seq) -> anyhow::Result<Self> {
        let epoch = log.epoch_of(seq)?.unwrap_or_default();
        Ok(Self { store: store_hash(log.store_id()), epoch, seq })
    }

    /// Fails if `log` may have events before this position that were never exported.
    pub(super) fn check(&self, log: &LogReader, cursor: &Path) -> anyhow::Result<()> {
        let cursor = cursor.display();
        ensure!(
            self.store == store_hash(log.store_id()),
            "the cursor {cursor} belongs to another store; pass that store's --config or --db, or \
             remove the cursor to export this store from its beginning"
        );
        let is_same_history = log.epoch_of(self.seq)?.is_none_or(|epoch| epoch == self.epoch);
        ensure!(
            is_same_history && self.seq <= log.last_seq(),
            "the store has been restored to an earlier point than the cursor {cursor}, so events \
             would be missed; remove the cursor to export the store from its beginning"
        );
        Ok(())
    }

    fn line(&self) -> String {
        format!("zeolite cursor 1 {} {:016x} {}\n", self.store, self.epoch, self.seq)
    }

    /// `None` for an empty file.
    fn parse(bytes: &[u8]) -> anyhow::Result<Option<Self>> {
        let invalid = "it is not a cursor, or is corrupt; name another file, or remove it to export \
                       the store from its beginning";
        let text = text_file(bytes).ok().context(invalid)?;
        match Vec::from_iter(text.split_whitespace())[..] {
            [] => Ok(None),
            ["zeolite", "cursor", "1", store, epoch, seq] => Ok(Some(Self {
                store: store.to_owned(),
                epoch: u64::from_str_radix(epoch, 16).ok().context(invalid)?,
                seq: Seq(seq.parse().ok().context(invalid)?),
            })),
            ["zeolite", "cursor", version, ..] if version != "1" => {
                bail!("a later version of zeolite wrote it; use that version")
            }
            _ => bail!(invalid),
        }
    }
}

pub(super) struct CursorFile {
    path: PathBuf,
    file: File,
    saved: Option<Position>,
}

impl CursorFile {
    /// Opens and locks the file, and creates it if necessary.
    pub(super) fn open(path: &Path) -> anyhow::Result<Self> {
        let open = || {
            let mut options = File::options();
            options.read(true).write(true).create(true).truncate(false).mode(0o600);
            let file = at_named_path(path, || options.open(path))?;
            ensure!(file.metadata()?.is_file(), "it is not a regular file; name another");
            // Other errors mean that the file system has no locks.
            if let Err(TryLockError::WouldBlock) = file.try_lock() {
                bail!("another export is using it; give each export a cursor of its own");
            }
            let mut bytes = Vec::new();
            (&file).take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
            Ok(Self { path: path.into(), file, saved: Position::parse(&bytes)? })
        };
        open().with_context(|| format!("cannot use the cursor {}", path.display()))
    }

    /// `None` for a new cursor.
    pub(super) fn position(&self) -> Option<&Position> {
        self.saved.as_ref()
    }

    pub(super) fn save(&mut self, position: &Position) -> anyhow::Result<()> {
        if self.position() == Some(position) {
            return Ok(());
        }
        let line = position.line();
        let write = || {
            self.file.write_all_at(line.as_bytes(), 0)?;
            self.file.set_len(line.len() as u64)?;
            self.file.sync_data()
        };
        let path = self.path.display();
        write().with_context(|| format!("cannot save the cursor {path}, so events will repeat"))?;
        self.saved = Some(position.clone());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rand::RngExt;
    use zeolite_testkit::for_seeds;

    use super::*;

    #[test]
    fn line_is_read_back_and_a_truncated_one_never_lies_ahead() {
        for_seeds(200, |rng| {
            let store = store_hash(rng.random());
            let position = Position { store, epoch: rng.random(), seq: Seq(rng.random()) };
            let line = position.line();
            for text in [line.clone(), format!("\u{feff}{}\r\n", line.trim())] {
                assert_eq!(Position::parse(text.as_bytes()).unwrap().as_ref(), Some(&position));
            }
            let cut = Position::parse(&line.as_bytes()[..rng.random_range(0..line.len())]);
            assert!(cut.ok().flatten().is_none_or(|cut| cut.seq <= position.seq));
        });
    }
}
