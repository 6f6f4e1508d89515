//! Simulation steps for a move to a new machine. Both machines send their copies to one directory.

pub(super) mod branches;

use std::fs;
use std::path::{Path, PathBuf};

use rand::RngExt;
use rand::seq::SliceRandom;
use rustix::process::Signal;

use super::backups::{BACKUPS, Backup, COPIES_KEPT};
use super::restores::OldStore;
use crate::life::Simulation;
use crate::life::relay::Role;
use crate::life::setup::Purpose;

const OFF_SITE: &str = "off-site";
const OLD_MACHINE: &str = "old-machine";

impl Simulation {
    /// Must run at the start of a round. Returns the copies that are off site, oldest first.
    pub(in crate::life) fn operator_moves(&mut self) -> Vec<Backup> {
        let has_invitations = self.setup.purpose == Purpose::Private;
        if has_invitations {
            self.run_ok(Role::Main, "admin createclaim");
        }
        self.operator_backs_up();
        self.log_step("the relay moves to a new machine");
        let mut copies = self.backups.clone();
        let last = copies.pop().expect("there is a new copy");
        for copy in &copies {
            self.transfer(&copy.path, &copy.path.replace(BACKUPS, OFF_SITE), false);
        }
        self.transfer(&last.path, OLD_MACHINE, false);
        self.stop(Role::Main, Signal::TERM);

        let dated = last.path.replace(BACKUPS, OFF_SITE);
        self.transfer(&last.path, &dated, true);
        let source = self.pick(&[OFF_SITE, dated.as_str()]);
        self.check_restore_is_refused(source, "incomplete");
        self.remove_dir(&dated);
        let by_hand = format!("{OFF_SITE}/last");
        let name = self.pick(&[dated.as_str(), by_hand.as_str()]);
        self.transfer(&last.path, name, false);

        copies.push(last.clone());
        let old = self.pick(&[OldStore::Missing, OldStore::Fresh]);
        self.restore_over(old, &last, Some((OFF_SITE, &copies)));
        if has_invitations {
            let open = self.run_ok(Role::Main, "admin listclaims").stdout;
            assert_eq!(open.trim(), "", "an invitation from the backup is still open");
        }
        self.remove_dir(BACKUPS);
        self.backups.clear();
        copies
    }

    /// Must run at the start of a round. `copies` are the ones that are off site.
    pub(in crate::life) fn operator_restores_from_off_site(&mut self, mut copies: Vec<Backup>) {
        self.operator_backs_up();
        let newest = self.backups.last().expect("there is a new copy").clone();
        let sent = newest.path.replace(BACKUPS, OFF_SITE);
        self.transfer(&newest.path, &sent, false);
        let stale = copies.last().filter(|last| last.last_seq < newest.last_seq).cloned();
        let has_grown = stale.is_some();
        copies.push(newest.clone());
        if let Some(stale) = stale.filter(|_| self.rng.random()) {
            self.log_step("the old machine's schedule still runs");
            let line = format!("backup {OFF_SITE} --keep {COPIES_KEPT} --db {OLD_MACHINE}");
            (0..COPIES_KEPT).for_each(|_| _ = self.run_ok(Role::Main, &line));
            assert!(self.machine.dir.path(&sent).exists(), "the newest events are pruned");
            copies.push(stale);
        }

        self.check_other_relays_stay_apart(&newest, has_grown);
        let old = self.pick(&[OldStore::Intact, OldStore::Missing, OldStore::Fresh]);
        self.restore_over(old, &newest, Some((OFF_SITE, &copies)));
    }

    /// Copies a directory's files in random order. A cut transfer never starts on the last one.
    fn transfer(&mut self, from: &str, to: &str, is_cut: bool) {
        let (from, to) = (self.machine.dir.path(from), self.machine.dir.path(to));
        let mut files = files_below(&from);
        // The simulation's own reads have added this file to the copy.
        files.retain(|file| !file.ends_with("lock.mdb"));
        files.sort();
        files.shuffle(&mut self.rng);
        let count = if is_cut { self.rng.random_range(1..files.len()) } else { files.len() };
        for (nth, file) in files[..count].iter().enumerate() {
            let mut content = fs::read(file).expect("our file");
            if is_cut && nth + 1 == count && self.rng.random() {
                content.truncate(content.len() / 2);
            }
            let target = to.join(file.strip_prefix(&from).expect("it is below"));
            fs::create_dir_all(target.parent().expect("it is below")).expect("a directory");
            fs::write(target, content).expect("a file");
        }
    }
}

fn files_below(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().flat_map(|entry| files_below(&entry.path())).collect(),
        Err(_) => vec![path.into()],
    }
}
