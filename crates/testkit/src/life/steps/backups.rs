//! Simulation steps that back up the store, or lose its configuration.

use std::fs;

use rand::RngExt;
use rustix::process::Signal;
use serde_json::json;

use crate::RelayProcess;
use crate::life::Simulation;
use crate::life::model::Model;
use crate::life::relay::Role;
use crate::life::setup::Purpose;

/// The directory that `backup --keep` writes to.
pub(super) const BACKUPS: &str = "backups";

pub(super) const COPIES_KEPT: usize = 2;

/// A copy of the main relay's store, and the relay's state when it was made.
#[derive(Clone)]
pub(in crate::life) struct Backup {
    pub(super) path: String,
    pub(super) last_seq: u64,
    pub(super) model: Model,
    pub(super) is_guest_allowed: bool,
}

impl Simulation {
    /// Must run at the start of a round, when the model knows the store's exact contents.
    pub(super) fn operator_backs_up(&mut self) {
        let line = format!("backup {BACKUPS} --keep {COPIES_KEPT}");
        self.log_step(&line);
        let longest_before = self.backups.iter().map(|backup| backup.last_seq).max();
        let known = self.relay(Role::Main).model.known_backups.clone();
        let mut others = Vec::from_iter(self.backups.iter().map(|backup| backup.path.clone()));
        others.retain(|path| !known.contains(path));
        if self.rng.random() {
            let has_run = !self.entries_of("main/backup-status").is_empty();
            let code = self.run_with_mishap(&line);
            let newest = self.backups.last().map(|backup| backup.path.clone());
            let has_new_copy = self.record_copies();
            let has_newest = newest.is_none_or(|path| self.machine.dir.path(&path).exists());
            assert!(has_newest || has_new_copy, "the last good copy is gone");
            assert!(code != Some(0) || has_new_copy, "a successful backup makes no copy");
            // Only the first run needs disk space to record its failure.
            if code == Some(1) && has_run {
                self.machine.skip(2);
                let status = self.run(Role::Main, "status").stdout;
                assert!(status.contains("backup_failed"), "status hides a failure: {status}");
            }
        }
        let output = self.run_ok(Role::Main, &line);
        assert!(self.record_copies(), "there is no new copy: {output:?}");
        let entries = self.entries_of(BACKUPS);
        assert_eq!(entries.len(), self.backups.len(), "{entries:?}");
        assert!(others.iter().all(|path| entries.contains(path)), "one of {others:?} is pruned");
        let doubtful = &self.relay(Role::Main).model.doubtful_backups;
        let is_own = |it: &&Backup| !others.contains(&it.path) && !doubtful.contains(&it.path);
        let own = Vec::from_iter(self.backups.iter().filter(is_own));
        for (nth, backup) in own.iter().enumerate() {
            let newer = own[nth + 1..].iter().filter(|it| it.last_seq >= backup.last_seq);
            assert!(newer.count() < COPIES_KEPT, "{} is not pruned: {entries:?}", backup.path);
        }
        let longest = self.backups.iter().map(|backup| backup.last_seq).max();
        assert!(longest >= longest_before, "the copy with the longest log is gone");
    }

    /// Updates `backups` from the directory. Returns whether it has a new copy.
    fn record_copies(&mut self) -> bool {
        let mut paths = self.entries_of(BACKUPS);
        paths.retain(|path| path.contains("/backup-"));
        self.backups.retain(|backup| paths.contains(&backup.path));
        paths.retain(|path| !self.backups.iter().any(|backup| backup.path == *path));
        let Some(path) = paths.pop() else { return false };
        self.model(Role::Main).known_backups.insert(path.clone());
        let mut model = self.relay(Role::Main).model.clone();
        // Retention may have removed events since the round began.
        let copied = self.export_from(&path, "");
        let mut kept = self.export(Role::Main, "");
        kept.retain(|number| model.stored.contains(number) && !copied.contains(number));
        assert!(kept.is_empty(), "{path} lacks {}", self.authors.events[kept[0]]);
        model.stored = copied;
        let stats = self.run_ok(Role::Main, &format!("stats --db {path}")).stdout;
        let last_seq = stats.lines().find_map(|line| line.strip_prefix("last_seq ")?.parse().ok());
        let last_seq = last_seq.expect("stats prints it");
        self.backups.push(Backup {
            path,
            last_seq,
            model,
            is_guest_allowed: self.is_guest_allowed,
        });
        true
    }

    /// The sorted paths of a directory's entries, or none if it is missing.
    pub(super) fn entries_of(&self, dir: &str) -> Vec<String> {
        let entries = fs::read_dir(self.machine.dir.path(dir)).into_iter().flatten().flatten();
        let mut paths =
            Vec::from_iter(entries.map(|entry| format!("{dir}/{}", entry.file_name().display())));
        paths.sort();
        paths
    }

    pub(super) fn remove_dir(&self, dir: &str) {
        fs::remove_dir_all(self.machine.dir.path(dir)).expect("the directory is ours");
    }

    /// Checks that a private relay's store, or a copy, can't be served with the default settings.
    pub(super) fn configuration_is_lost(&mut self) {
        if self.setup.purpose != Purpose::Private {
            return;
        }
        let command = self.pick(&["reload", "upgrade", "backup", "compact", "repair"]);
        self.log_step(format_args!("the configuration is lost, with {command}"));
        if matches!(command, "reload" | "upgrade") {
            let listen = self.relay(Role::Main).endpoint.addr;
            self.machine.dir.write("main.toml", format!("db = 'main'\nlisten = '{listen}'"));
            let output = self.run(Role::Main, command);
            assert_ne!(output.code, 0, "{command} opens a private relay: {output:?}");
            self.write_config(Role::Main);
            return;
        }
        self.stop(Role::Main, Signal::TERM);
        self.run_ok(Role::Main, &format!("{command} copy"));
        match RelayProcess::try_start(
            &mut self.machine.command("serve --db copy --listen 127.0.0.1:0"),
        ) {
            Ok(open) => {
                panic!("a stranger reads {} events", open.client().query("all", &json!({})).len())
            }
            Err(log) => assert!(log.contains("members_only"), "the refusal names no cure: {log}"),
        }
        self.remove_dir("copy");
        self.start(Role::Main);
    }
}
