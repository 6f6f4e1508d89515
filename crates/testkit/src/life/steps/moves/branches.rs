//! Checks that the backups of other relays are neither merged unasked nor pruned.

use rustix::process::Signal;

use crate::CommandOutput;
use crate::life::Simulation;
use crate::life::relay::Role;
use crate::life::steps::Backup;

/// The backup of an unrelated relay with a URL of its own.
pub(in crate::life) const OTHER_BACKUP: &str = "other-backup";

const SHARED: &str = "shared";

impl Simulation {
    /// Stops the main relay. `has_grown` is whether it has gained events since it was restored.
    pub(super) fn check_other_relays_stay_apart(&mut self, newest: &Backup, has_grown: bool) {
        self.log_step("two relays start from a backup, and share a directory");
        let mut copies = Vec::new();
        for db in ["test-relay", "second-region"] {
            self.run_elsewhere(&format!("restore {} --db {db}", newest.path));
            self.run_elsewhere(&format!("backup {SHARED} --keep 1 --db {db}"));
            let entries = self.entries_of(SHARED);
            assert_eq!(entries.len(), copies.len() + 1, "{db} prunes another relay's copy");
            copies = entries;
        }
        self.run_elsewhere("import /dev/null --db other");
        self.run_elsewhere("backup nameless-backup --db other");
        self.run_elsewhere(&format!(
            "backup {OTHER_BACKUP} --db other --set relay.urls=wss://o.example"
        ));

        self.stop(Role::Main, Signal::TERM);
        self.check_restore_is_refused(SHARED, "name the one to restore");
        self.check_restore_is_refused(OTHER_BACKUP, "--merge-other-relay");
        let stored = self.export(Role::Main, "");
        if stored.iter().any(|&number| self.authors.events[number].author.is_some()) {
            self.check_restore_is_refused("nameless-backup", "--merge-other-relay");
            if has_grown {
                self.check_restore_is_refused(&copies[0], "--merge-other-relay");
            }
        }
    }

    /// Runs a command with the default configuration, which has no URLs.
    fn run_elsewhere(&self, line: &str) {
        let output = CommandOutput::of(&mut self.machine.command(line));
        // A restore warns if a private store would not start with that configuration.
        let is_warning = output.code == 3 && line.starts_with("restore ");
        assert!(output.code == 0 || is_warning, "{line}: {output:?}");
    }
}
