//! Checks that the current binaries still provide everything in the last release's interface.

use crate::{CURRENT, observe};

const JUSTFILE: &str = include_str!("../../../../justfile");

#[test]
fn released_interface_is_still_supported() {
    let current = observe::interface(CURRENT, JUSTFILE);
    let released = include_str!("frozen/interface.txt").lines();
    let missing: Vec<_> = released.filter(|line| !current.contains(*line)).collect();
    assert!(
        missing.is_empty(),
        "bring these back, or remove them from the snapshot and add an upgrade step:\n{}",
        missing.join("\n")
    );
}
