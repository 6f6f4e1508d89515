//! Kills a single command or fills its disk, and corrupts a stored event.

use std::fs;

use rand::RngExt;

use crate::life::Simulation;
use crate::life::events::{Event, EventIndex};
use crate::life::relay::Role;

impl Simulation {
    /// Runs a command that may be killed or run out of disk space, and returns its exit code, if any.
    /// Kills come just before an fsync or a rename, so the seed determines their place.
    pub(super) fn run_with_mishap(&mut self, line: &str) -> Option<i32> {
        let (name, count) = match self.rng.random_range(0..3) {
            0 => ("LIFE_FSYNCS_LEFT", self.rng.random_range(0..30)),
            1 => ("LIFE_RENAMES_LEFT", self.rng.random_range(0..20)),
            _ => ("LIFE_FREE_BLOCKS", self.pick(&[0, 30, 700, 1_500, 3_000])),
        };
        let mut command = self.machine.command(&format!("--config main.toml {line}"));
        let output = command.env(name, count.to_string()).output().expect("the program runs");
        let stderr = String::from_utf8_lossy(&output.stderr);
        let code = output.status.code();
        self.log_step(format_args!("  with {name}={count}: {code:?} {:.300}", stderr.trim()));
        let is_disk_full = name == "LIFE_FREE_BLOCKS";
        match code {
            None => assert!(!is_disk_full, "{line} crashes on a full disk: {stderr}"),
            Some(0 | 3) => {}
            Some(1) if is_disk_full => {
                let is_explained = stderr.contains("disk is full") || stderr.contains("disk space");
                assert!(is_explained, "{line} doesn't blame the disk: {stderr}");
            }
            Some(code) => panic!("{line} exits with {code}: {stderr}"),
        }
        code
    }

    /// Corrupts the signature of one of the `stored` notes in the stopped main relay's file, and
    /// removes it from the list. Returns false if there is no note, or if fewer than `intact_min`
    /// events would remain.
    pub(super) fn corrupt_note(&mut self, stored: &mut Vec<EventIndex>, intact_min: usize) -> bool {
        let events = &self.authors.events;
        let notes = stored
            .iter()
            .copied()
            .filter(|&number| events[number].kind == 1 && events[number].expiration.is_none());
        let notes = Vec::from_iter(notes);
        // Draw even without notes, because their number depends on timing.
        let draw = self.rng.random::<u32>() as usize;
        if stored.len() <= intact_min {
            return false;
        }
        let path = self.machine.dir.path("main/data.mdb");
        let mut file = fs::read(&path).expect("the store has a file");
        // After a kill, the latest notes are only in the journal.
        let candidates = notes.iter().cycle().skip(draw % notes.len().max(1)).take(notes.len());
        let mut found = candidates.map(|&note| (note, signature_offsets(&events[note], &file)));
        let Some((note, places)) = found.find(|(_, places)| !places.is_empty()) else {
            return false;
        };
        places.into_iter().for_each(|at| file[at] ^= 1);
        fs::write(&path, file).expect("the file is ours");

        self.log_step(format_args!("  {:.12} is corrupted", self.authors.events[note].id.clone()));
        self.model(Role::Main).record_removal(note);
        stored.retain(|&number| number != note);
        true
    }
}

/// Free pages may hold older copies of the record, which a repair could find.
fn signature_offsets(event: &Event, file: &[u8]) -> Vec<usize> {
    let hex = event.json["sig"].as_str().expect("an event is signed");
    let byte = |at: usize| u8::from_str_radix(&hex[2 * at..][..2], 16).expect("it is hex");
    let signature: [u8; 64] = std::array::from_fn(byte);
    let windows = file.windows(signature.len()).enumerate();
    windows.filter(|(_, it)| *it == signature).map(|(at, _)| at).collect()
}
