//! What was written against a release works with today's programs. Each folder in `frozen` holds
//! what the programs of one release printed; `freeze.rs` writes it.

mod configuration;
mod interface;
mod observe;

use std::fs;
use std::path::{Path, PathBuf};

use crate::observe::Programs;

const TODAY: Programs = Programs {
    relay: env!("CARGO_BIN_EXE_zeolite-relay"),
    mirror: env!("CARGO_BIN_EXE_zeolite-mirror"),
};

/// The folders of all releases.
fn releases() -> Vec<PathBuf> {
    let frozen = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases/frozen");
    let entries = fs::read_dir(frozen).expect("the folder of the releases");
    let releases: Vec<_> = entries.map(|entry| entry.expect("a readable entry").path()).collect();
    assert!(releases.len() >= 3, "a release is never removed: {releases:?}");
    releases
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}
