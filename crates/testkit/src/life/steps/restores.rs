//! Simulation steps that replace the store: `restore`, `repair --in-place` and `compact --in-place`.

use std::collections::BTreeSet;
use std::fs;

use rand::RngExt;
use rustix::process::Signal;

use super::backups::{BACKUPS, Backup};
use super::moves::branches::OTHER_BACKUP;
use crate::life::Simulation;
use crate::life::events::EventIndex;
use crate::life::relay::Role;

/// The state of the store that a command replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OldStore {
    Intact,
    /// One event is unreadable.
    Corrupt,
    Missing,
    /// The store was lost, and the relay has run on a new one since.
    Fresh,
}

impl Simulation {
    pub(super) fn operator_rebuilds_store(&mut self) {
        let (command, mut old) = self.pick(&[
            ("compact", OldStore::Intact),
            ("repair", OldStore::Intact),
            ("repair", OldStore::Corrupt),
        ]);
        let signal = self.pick(&[Signal::TERM, Signal::KILL]);
        self.log_step(format_args!("{signal:?}, and {command} of a store that is {old:?}"));
        self.stop(Role::Main, signal);
        let mut expected = self.export(Role::Main, "");
        // `repair` refuses a store without any readable event.
        if old == OldStore::Corrupt && !self.corrupt_note(&mut expected, 1) {
            old = OldStore::Intact;
        }
        let code = self.replace_store(&format!("{command} --in-place"), old);
        assert!(code == 0 || old == OldStore::Corrupt, "{command} exits with {code}");
        self.check_store_has(&expected);
        self.start(Role::Main);
    }

    /// Must run at the start of a round, when the model knows the store's exact contents.
    pub(super) fn operator_restores(&mut self) {
        let nth = self.rng.random_range(0..2);
        let Some(backup) = self.backups.iter().nth_back(nth).or(self.backups.first()).cloned()
        else {
            return self.operator_backs_up();
        };
        // A node that loses its store gets the bans and members from the other node.
        let choices = [OldStore::Intact, OldStore::Corrupt, OldStore::Missing, OldStore::Fresh];
        let old = self.pick(&choices[..if self.setup.has_second_node { 2 } else { 4 }]);
        let copies = self.backups.clone();
        self.restore_over(old, &backup, (nth == 0).then_some((BACKUPS, &copies)));
    }

    /// Restores `backup`, through `dir` if given: a directory, and its copies from oldest to newest.
    pub(super) fn restore_over(
        &mut self,
        mut old: OldStore,
        backup: &Backup,
        dir: Option<(&str, &[Backup])>,
    ) {
        self.stop(Role::Main, Signal::TERM);
        let mut source = backup.path.as_str();
        if let Some((dir, copies @ [.., latest])) = dir {
            let is_superseded = |copy: &Backup| {
                copy.last_seq <= latest.last_seq && latest.model.known_backups.contains(&copy.path)
            };
            let doubtful = &self.relay(Role::Main).model.doubtful_backups;
            if !copies.iter().all(is_superseded) {
                self.check_restore_is_refused(dir, "name the one to restore");
            } else if !copies.iter().any(|copy| doubtful.contains(&copy.path)) {
                source = dir;
            }
        }
        let copies = dir.map_or(&self.backups[..], |(_, copies)| copies);
        let longer = copies.iter().filter(|copy| copy.last_seq > backup.last_seq);
        let longer = longer.filter(|copy| backup.model.known_backups.contains(&copy.path));
        let longer = Vec::from_iter(longer.map(|copy| copy.path.clone()));
        self.model(Role::Main).doubtful_backups.extend(longer);
        self.log_step(format_args!("restore {source} over a store that is {old:?}"));
        if matches!(old, OldStore::Missing | OldStore::Fresh) {
            self.lose_store(old);
        }
        if !self.relay(Role::Main).model.known_backups.contains(&backup.path) {
            self.add_bans_and_members_of(backup);
        }
        let mut expected =
            if old == OldStore::Missing { Vec::new() } else { self.export(Role::Main, "") };
        if old == OldStore::Corrupt && !self.corrupt_note(&mut expected, 0) {
            old = OldStore::Intact;
        }

        let files = self.contents_of(&backup.path);
        let code = self.replace_store(&format!("restore {source}"), old);
        let has_limits = self.limits.bytes_max.is_some() || !self.limits.rules.is_empty();
        assert!(code == 0 || old == OldStore::Corrupt || has_limits, "restore exits with {code}");
        assert!(files == self.contents_of(&backup.path), "restore modifies the backup");

        self.model(Role::Main).restore(&backup.model);
        for &number in &backup.model.stored {
            self.record_replication_from(Role::Main, number);
            if self.is_removed_at_startup(number) {
                self.model(Role::Main).deleted_in_cluster.insert(number);
            }
        }
        expected.extend(&backup.model.stored);
        self.check_store_has(&expected);
        self.start(Role::Main);
    }

    /// The relay must be stopped.
    pub(super) fn check_restore_is_refused(&mut self, source: &str, why: &str) {
        self.log_step(format_args!("restore {source} must fail with {why:?}"));
        let contents = |it: &Self| {
            let mut files = it.contents_of("main");
            files.retain(|(path, _)| !path.contains("lock"));
            files
        };
        let before = contents(self);
        let output = self.run(Role::Main, &format!("restore {source}"));
        assert!(output.code == 1 && output.stderr.contains(why), "{output:?}");
        assert!(before == contents(self), "a refused restore changes the store");
    }

    fn lose_store(&mut self, old: OldStore) {
        self.remove_dir("main");
        self.model(Role::Main).lose_store();
        self.is_guest_allowed = false;
        if self.machine.dir.path(OTHER_BACKUP).exists() {
            self.check_restore_is_refused(OTHER_BACKUP, "--merge-other-relay");
        }
        if old == OldStore::Fresh {
            self.start(Role::Main);
            self.clients_publish();
            self.operator_bans();
            self.operator_toggles_allowlist_entry();
            self.stop(Role::Main, Signal::TERM);
        }
    }

    /// A store's own bans and members apply alone only if it descends from the backup.
    fn add_bans_and_members_of(&mut self, backup: &Backup) {
        self.is_guest_allowed |= backup.is_guest_allowed;
        let model = self.model(Role::Main);
        model.bans.keys.extend(&backup.model.bans.keys);
        model.bans.events.extend(&backup.model.bans.events);
        model.bans_of_round.keys.extend(&model.bans.keys);
        model.bans_of_round.events.extend(&model.bans.events);
    }

    /// Runs a command that replaces the store, perhaps after a mishap, and returns its exit code.
    fn replace_store(&mut self, line: &str, old: OldStore) -> i32 {
        let is_readable = matches!(old, OldStore::Intact | OldStore::Fresh);
        let before = is_readable.then(|| self.export(Role::Main, ""));
        let mishap = self.rng.random_ratio(2, 3).then(|| self.run_with_mishap(line));
        let after_mishap = (is_readable && mishap.is_some()).then(|| self.export(Role::Main, ""));

        let mut output = self.run(Role::Main, line);
        if output.code == 1 && self.has_fault {
            self.log_step(format_args!("  it fails: {:.300}", output.stderr.trim()));
            self.end_faults();
            output = self.run(Role::Main, line);
        }
        self.log_step(format_args!("  exit code {}: {:.600}", output.code, output.stderr.trim()));
        assert!(matches!(output.code, 0 | 3), "{line}: {output:?}");
        self.run_ok(Role::Main, "check");

        if let Some((before, found)) = before.zip(after_mishap) {
            let after = self.export(Role::Main, "");
            let is_old = self.have_same_events(&found, &before);
            let is_new = self.have_same_events(&found, &after);
            match mishap.flatten() {
                Some(1) => assert!(is_old, "a failed command has changed the store"),
                Some(_) => assert!(is_new, "a second run has changed the store"),
                None => assert!(is_old || is_new, "a kill leaves neither store"),
            }
        }
        self.remove_old_stores(old);
        self.feed.on_store_replaced(line, old == OldStore::Intact);
        output.code
    }

    /// Ignores events that may have expired between the two exports, and the versions that they had
    /// replaced, which a restore then takes from the backup.
    fn have_same_events(&self, one: &[EventIndex], other: &[EventIndex]) -> bool {
        let [one, other] = [one, other].map(|events| BTreeSet::from_iter(events.iter().copied()));
        let now = self.machine.now();
        let (expired, unexpired): (Vec<_>, Vec<_>) = one
            .symmetric_difference(&other)
            .map(|&number| &self.authors.events[number])
            .partition(|event| event.is_expired(now));
        unexpired.iter().all(|event| {
            event.address.is_some()
                && expired.iter().any(|it| it.address == event.address && it.replaces(event))
        })
    }

    /// Frees the space of the stores that were kept, and checks that nothing else is left over.
    fn remove_old_stores(&self, old: OldStore) {
        let mut entries = self.entries_of("main");
        assert!(!entries.iter().any(|path| path.starts_with("main/swap-")), "{entries:?}");
        entries.retain(|path| path.starts_with("main/before-"));
        assert!(old == OldStore::Missing || !entries.is_empty(), "the old store is not kept");
        entries.iter().for_each(|path| self.remove_dir(path));
    }

    /// The path and contents of each entry of `dir`. Subdirectories have no contents.
    fn contents_of(&self, dir: &str) -> Vec<(String, Option<Vec<u8>>)> {
        let with_contents = |path: String| {
            let contents = fs::read(self.machine.dir.path(&path)).ok();
            (path, contents)
        };
        self.entries_of(dir).into_iter().map(with_contents).collect()
    }
}
