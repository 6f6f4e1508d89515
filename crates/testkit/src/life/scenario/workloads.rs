//! Workloads that fill the store or the disk without any spam.

use std::fs::{self, File};

use rand::RngExt;
use rand::seq::SliceRandom;
use serde_json::{Value, json};

use super::deployment::Rejection;
use super::guarantees::Guarantee;
use super::people::REGULAR_USERS;
use super::{SMALLEST_LIMIT_BYTES, Scenario};
use crate::life::events::EventIndex;
use crate::life::setup::Purpose;
use crate::life::{DAY, HOUR};

/// How many batches of legitimate traffic it takes to reach the size limit.
pub(super) const BATCHES_PER_LIMIT: u64 = 10;
const BATCHES_PER_CHECK: u64 = 7;

const FOREIGN_FILE: &str = "disk/other.log";

impl Scenario {
    pub(super) fn traffic_is_steady(&mut self) {
        let fill_s = self.pick(&[8 * HOUR, DAY, 2 * DAY, 3 * DAY, 6 * DAY, 60 * DAY]);
        self.run_traffic(4 * BATCHES_PER_CHECK, fill_s);
    }

    /// Traffic at a rate that takes `fill_s` to fill the size limit.
    pub(super) fn run_traffic(&mut self, batches: u64, fill_s: u64) {
        // Mirrored gift wraps would count as non-member events, so personal relays get none.
        let is_personal = self.plan.purpose == Purpose::Personal;
        let wraps_percent = if is_personal { 0 } else { self.pick(&[0, 20, 70]) };
        self.run_traffic_with_wraps(batches, fill_s, wraps_percent);
    }

    pub(super) fn run_traffic_with_wraps(&mut self, batches: u64, fill_s: u64, wraps_percent: u32) {
        self.log_step(format_args!(
            "{batches} batches with {wraps_percent} % gift wraps, the limit in {fill_s} s"
        ));
        for batch in 1..=batches {
            self.skip(fill_s / BATCHES_PER_LIMIT);
            self.users_publish(self.site.bytes_max / BATCHES_PER_LIMIT, wraps_percent);
            if batch % BATCHES_PER_CHECK == 0 || batch == batches {
                let stored = self.check_eviction_order();
                self.check_profiles(&stored);
            }
        }
    }

    /// One-time visitors each leave a profile and a contact list, until those outgrow the disk.
    pub(super) fn population_grows(&mut self) {
        for week in 1..=3 * BATCHES_PER_CHECK {
            self.skip(7 * DAY);
            let now = self.now();
            let follows: Value = REGULAR_USERS.map(|key| self.people.mention(key)).collect();
            let mut lists = Vec::new();
            while self.people.bytes(&lists) < self.site.bytes_max / 9 {
                let key = self.people.fresh_key();
                let about = ".".repeat(self.random_size());
                lists.push(self.people.write(key, 0, now, json!([]), &about));
                lists.push(self.people.write(key, 3, now, follows.clone(), ""));
            }
            self.log_step(format_args!("week {week}: {} people join", lists.len() / 2));
            self.publish(&lists);
            self.users_publish(self.site.bytes_max / 20, 10);
            // Let a retention pass measure the traffic before the clock jumps by a week.
            self.skip(61);
            if week % BATCHES_PER_CHECK == 0 {
                let stored = self.check_eviction_order();
                self.check_profiles(&stored);
            }
        }
    }

    pub(super) fn operator_imports_archive(&mut self) {
        if self.rng.random() {
            self.run_traffic(BATCHES_PER_CHECK, 30 * DAY);
        }
        let span_s = self.pick(&[12 * HOUR, 10 * DAY, 400 * DAY]);
        self.import_notes(2 * self.site.bytes_max, span_s);
        // An import can evict all of someone's notes, and then the profile.
        let stored = self.stored();
        self.people.profiles.retain(|_, profile| stored.contains(profile));
        self.people.user_data.retain(|number| stored.contains(number));
    }

    /// Imports `bytes` of notes from the last `span_s` seconds, in a randomly chosen order.
    pub(super) fn import_notes(&mut self, bytes: u64, span_s: u64) {
        let now = self.now();
        let only_author = self.rng.random_ratio(1, 4).then_some(REGULAR_USERS.start);
        let mut notes = Vec::new();
        while self.people.bytes(&notes) < bytes {
            let key = only_author.unwrap_or_else(|| self.random_user());
            let created_at = now - self.rng.random_range(0..span_s);
            notes.push(self.long_note(key, created_at));
        }
        notes.sort_by_key(|&note| self.people.events[note].created_at);
        let order = self.pick(&["oldest first", "newest first", "shuffled"]);
        match order {
            "newest first" => notes.reverse(),
            "shuffled" => notes.shuffle(&mut self.rng),
            _ => {}
        }
        self.log_step(format_args!(
            "import of {bytes} bytes of {span_s} s, {order}, {only_author:?}"
        ));
        self.write_archive(&notes);
        let before = self.settle();
        let output = self.site.run("import archive.ndjson");
        // A smaller import may or may not fit, depending on what is already stored.
        let codes: &[i32] = if bytes >= 2 * self.site.bytes_max { &[3] } else { &[0, 3] };
        if !codes.contains(&output.code) {
            self.record_violation(
                Guarantee::Unattended,
                format!("the import exits with {}: {}", output.code, output.stderr),
            );
        }
        self.check_load(&before, &notes, "an import");
    }

    pub(super) fn write_archive(&self, numbers: &[EventIndex]) {
        let events = &self.people.events;
        let lines = Vec::from_iter(numbers.iter().map(|&number| events[number].text.as_str()));
        self.site.machine.dir.write("archive.ndjson", lines.join("\n"));
    }

    /// Another program's log grows until little or nothing of the disk is left, and is removed a day later.
    pub(super) fn foreign_file_fills_disk(&mut self) {
        let batches = self.pick(&[4, 8]);
        self.run_traffic(batches, 20 * DAY);
        self.check_no_false_alarm();
        let left_bytes = self.pick(&[0, 1 << 20, 3 << 20]);
        self.log_step(format_args!("a foreign file leaves {left_bytes} bytes of the disk"));
        let path = self.site.machine.dir.path(FOREIGN_FILE);
        let file = File::create(&path).expect("a file can be made");
        let mut file_bytes = 0;
        let mut rejections = Vec::new();
        for steps_left in (1..=4).rev() {
            file_bytes += self.site.machine.free_bytes().saturating_sub(left_bytes) / steps_left;
            file.set_len(file_bytes).expect("the file is ours");
            self.skip(6 * HOUR);
            rejections = self.publish_with_retries();
        }

        if let Some((_, reason)) = rejections.first() {
            self.expect_status_problem(&format!("a note gets {reason}"));
        }
        if !self.await_search_index() {
            self.expect_status_problem("search is stalled");
        }
        let lost = self.prune_history(&self.stored());
        if lost > 0.0 {
            let what = format!("a foreign file has cost {:.0} % of the history", 100.0 * lost);
            self.record_violation(Guarantee::Unattended, what);
        }
        if !rejections.is_empty() && self.plan.bytes_max.is_none() && left_bytes > 0 {
            self.operator_lowers_limit();
        }
        self.log_step("the foreign file is removed");
        fs::remove_file(path).expect("the file is ours");
        self.skip(61);
        self.skip(61);
        if self.site.run("status").stdout.contains("store_full") {
            self.record_violation(Guarantee::Status, "the disk is still reported as full");
        }
    }

    /// Tries to publish a note up to three times, a minute apart. Returns the last try's rejection.
    fn publish_with_retries(&mut self) -> Vec<Rejection> {
        let mut rejections = Vec::new();
        for _ in 0..3 {
            self.skip(61);
            let note = self.long_note(self.writer(), self.now());
            rejections = self.send_from_many_ips(&[note], self.honest_login());
            if rejections.is_empty() {
                break;
            }
        }
        rejections
    }

    /// Follows the advice of `status`, and expects the full disk to accept notes again.
    fn operator_lowers_limit(&mut self) {
        let status = self.site.run("status").stdout;
        if !status.contains("set `store.events_bytes_max` well below") {
            let what = format!("status does not say how to make space: {status}");
            self.record_violation(Guarantee::Status, what);
        }
        self.log_step("the operator lowers the limit");
        self.site.set_limit(SMALLEST_LIMIT_BYTES);
        self.site.restart();
        self.check_eviction_order();
        let rejections = self.publish_with_retries();
        self.expect_no_rejection(&rejections);
        // That may evict all of someone's notes, and then the profile.
        let stored = self.stored();
        self.people.profiles.retain(|_, profile| stored.contains(profile));
        self.people.user_data.retain(|number| stored.contains(number));
    }
}
