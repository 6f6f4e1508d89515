//! Workloads in which imports and mirrors meet a store that is in use, and a flood that returns.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::thread::sleep;
use std::time::Duration;

use rand::RngExt;
use rand::seq::SliceRandom;
use serde_json::json;

use super::Scenario;
use super::deployment::{CONFIG, free_endpoint, read_mib};
use super::guarantees::Guarantee;
use super::people::REGULAR_USERS;
use super::rationing::{HISTORY_DAYS, MIRROR_WAITS_S};
use crate::life::events::EventIndex;
use crate::life::{DAY, HOUR};
use crate::{CommandOutput, RelayProcess, eventually};

const FLOOD_ADDRESSES: usize = 300;

/// How many regulars, senders of messages and new users each write to see whether the relay is open.
const PROBING_USERS: usize = 10;

impl Scenario {
    /// `mirror --once` from a relay that has got twice the size limit within the last two days.
    pub(super) fn operator_syncs_too_much(&mut self) {
        let percent = self.pick(&[50, 100]);
        self.import_history(percent);
        let notes = self.spread_notes(2 * self.site.bytes_max, 2 * DAY);
        let line = self.sync_command(&notes);
        let before = self.settle();
        let is_killed = self.rng.random_ratio(1, 3);
        if is_killed {
            self.kill_during(&line);
        } else if self.rng.random() {
            self.site.stop();
        }
        let first = self.site.run(&format!("{line} --quiet"));
        // The run that was killed may have been the one that stopped.
        if !is_killed && (first.code != 1 || named_limit(&first.stderr).is_none()) {
            self.report_run("a sync that does not fit", &first);
        }
        self.site.restart();
        let stored = self.check_load(&before, &notes, "a sync");
        self.check_users_get_through();

        for days in [0, 9] {
            self.skip(days * DAY);
            let rerun = self.site.run(&line);
            let now_stored = self.settle();
            let has_added = notes.iter().any(|it| now_stored.contains(it) && !stored.contains(it));
            if rerun.code != 0 || has_added {
                self.report_run("a rerun", &rerun);
            }
        }
        self.raise_limit_as_advised();
        let last = self.site.run(&line);
        if last.code != 0 {
            self.report_run("a sync under the limit that was named", &last);
        }
        self.expect_all_stored(&notes, "events that fit under the limit that was named");
        self.expect_no_size_warning();
    }

    /// The operator tries `--since 1d`, and then copies a history that fits.
    pub(super) fn operator_widens_range(&mut self) {
        let notes = self.spread_notes(self.site.bytes_max * 8 / 10, HISTORY_DAYS * DAY);
        let line = self.sync_command(&notes);
        if self.rng.random() {
            self.site.stop();
        }
        for flags in ["--since 1d", ""] {
            let output = self.site.run(&format!("{line} {flags}"));
            if output.code != 0 || output.stderr.contains("events_bytes_max") {
                self.report_run("a sync that fits", &output);
            }
        }
        self.site.restart();
        self.expect_all_stored(&notes, "events of a history that fits");
        self.expect_no_size_warning();
        self.check_users_get_through();
    }

    /// A `[[mirror]]` table brings a day that fits, and on the same day more than that.
    pub(super) fn upstream_has_busy_days(&mut self) {
        self.import_history(50);
        let before = self.settle();
        let mut notes = self.spread_notes(self.site.bytes_max * 4 / 10, HOUR / 2);
        self.send_through_upstream(&notes, &MIRROR_WAITS_S);
        self.expect_all_stored(&notes, "events of a busy day that fits");
        let upstream = self.site.upstream.as_ref().expect("the plan has one").url.clone();
        if !self.site.run("status").stdout.contains(&format!("from {upstream}")) {
            self.record_violation(
                Guarantee::Status,
                "the upstream that fills the store is not named",
            );
        }

        let more = self.spread_notes(self.site.bytes_max, HOUR / 2);
        self.send_through_upstream(&more, &MIRROR_WAITS_S);
        notes.extend(more);
        if self.rng.random() {
            self.site.kill();
            self.site.restart();
            self.await_mirror();
        }
        self.check_load(&before, &notes, "a busy day upstream");
        self.check_users_get_through();
        self.raise_limit_as_advised();
        self.await_mirror();
        self.expect_all_stored(&notes, "events of a busy day, under the limit that was named");
        self.expect_no_size_warning();
    }

    pub(super) fn relay_is_killed_after_import(&mut self) {
        self.import_history(30);
        let notes = self.spread_notes(self.site.bytes_max * 4 / 10, 2 * DAY);
        self.write_archive(&notes);
        if self.rng.random() {
            self.kill_during("import archive.ndjson");
        }
        let is_offline = self.rng.random_ratio(1, 3);
        if is_offline {
            self.site.kill();
        }
        self.site.run_ok("import archive.ndjson");
        self.site.kill();
        self.site.restart();
        self.expect_all_stored(&notes, "imported events");
        self.check_users_get_through();
    }

    pub(super) fn other_node_imports(&mut self) {
        self.import_history(30);
        let alone = self.site.read_config();
        let second = free_endpoint();
        let mut config = alone.clone();
        config["cluster"] =
            json!({"nodes": [self.site.endpoint.url, second.url], "key_file": "cluster.key"});
        self.site.machine.dir.write_private("cluster.key", "17".repeat(32));
        self.site.write_config(&config);
        self.site.restart();
        let on_second = |scenario: &Self, line: &str| {
            let line = format!("--config {CONFIG} {line} --db second --set listen={}", second.addr);
            let mut command = scenario.site.bare_command(&line);
            command.env_remove("LIFE_SMALL_DISK");
            command
        };
        let node = RelayProcess::start(&mut on_second(self, "serve"));

        let notes = self.spread_notes(self.site.bytes_max * 4 / 10, 2 * DAY);
        self.write_archive(&notes);
        let imported = CommandOutput::of(&mut on_second(self, "import archive.ndjson"));
        assert_eq!(imported.code, 0, "{imported:?}");
        eventually("the import is replicated", || {
            self.skip(2);
            self.stored().is_superset(&BTreeSet::from_iter(notes.iter().copied()))
        });
        if self.rng.random() {
            self.site.kill();
            self.site.restart();
        }
        eventually("the node serves", || {
            self.skip(2);
            self.site.endpoint.get("/health", "").starts_with("HTTP/1.1 200")
        });
        self.check_users_get_through();
        drop(node);
        self.site.write_config(&alone);
        self.site.restart();
    }

    /// 600 keys flood from 300 IP addresses, and return once they count as regulars.
    pub(super) fn spammers_return(&mut self) {
        self.import_history(20);
        let keys = Vec::from_iter((0..2 * FLOOD_ADDRESSES).map(|_| self.people.fresh_key()));
        let addresses = Vec::from_iter((0..FLOOD_ADDRESSES).map(|_| self.site.new_ip()));
        let padding = ".".repeat(800);
        for rounds in [2, 1] {
            for (ip, keys) in (0..rounds).flat_map(|_| addresses.iter().zip(keys.chunks(2))) {
                let now = self.now();
                let spam = Vec::from_iter(
                    keys.repeat(2)
                        .into_iter()
                        .map(|key| self.people.write(key, 1, now, json!([]), &padding)),
                );
                let mut client = self.connect(*ip, None);
                self.send(&mut client, &spam);
            }
            self.skip(1);
            self.skip(HOUR);
            self.check_users_get_through();
            self.skip(DAY);
        }
    }

    /// Checks that a load has evicted at most a quarter of `before`, and oldest first. Returns what is
    /// stored now.
    pub(super) fn check_load(
        &mut self,
        before: &BTreeSet<EventIndex>,
        load: &[EventIndex],
        what: &str,
    ) -> BTreeSet<EventIndex> {
        let stored = self.settle();
        let (held, lost) =
            (self.people.bytes(before), self.people.bytes(before.difference(&stored)));
        let harm = format!("{what} has evicted {lost} of {held} bytes");
        self.log_step(format_args!("  {harm}"));
        if lost > held / 4 {
            self.record_violation(Guarantee::History, harm);
        }
        // The others may have been left out instead of evicted.
        let kept = load.iter().filter(|number| stored.contains(number));
        self.history.extend(kept.map(|&number| (number, self.people.events[number].created_at)));
        self.check_eviction_order()
    }

    /// Regulars, messages to them and new users must all be accepted, each from its own IP address.
    fn check_users_get_through(&mut self) {
        let now = self.now();
        for regular in REGULAR_USERS.cycle().take(PROBING_USERS) {
            let (sender, newcomer) = (self.people.fresh_key(), self.people.fresh_key());
            let tags = json!([self.people.mention(regular)]);
            let message = self.people.write(sender, 1059, now, tags, "hello");
            let notes = [regular, newcomer].map(|key| self.people.short_note(key, now));
            for number in [message, notes[0], notes[1]] {
                self.publish(&[number]);
            }
        }
    }

    /// Notes by new keys from the last `span_s` seconds, in random order.
    fn spread_notes(&mut self, bytes: u64, span_s: u64) -> Vec<EventIndex> {
        let mut notes = Vec::new();
        while self.people.bytes(&notes) < bytes {
            let key = self.people.fresh_key();
            let created_at = self.now() - self.rng.random_range(0..span_s);
            notes.push(self.long_note(key, created_at));
        }
        notes.shuffle(&mut self.rng);
        notes
    }

    /// Starts an upstream with these events, and returns the command that copies it.
    fn sync_command(&mut self, notes: &[EventIndex]) -> String {
        let url = self.site.start_upstream();
        self.send_through_upstream(notes, &[]);
        format!("mirror --from {url} --once --mode {}", self.pick(&["auto", "auto", "req"]))
    }

    /// Kills the relay at a random moment of a command, and starts it again.
    fn kill_during(&mut self, line: &str) {
        self.log_step(format_args!("the relay is killed during `{line}`"));
        let mut command = self.site.command(line).stderr(Stdio::null()).spawn().expect("it runs");
        sleep(Duration::from_millis(self.rng.random_range(0..150)));
        self.site.kill();
        command.wait().expect("it is ours");
        self.site.restart();
    }

    fn raise_limit_as_advised(&mut self) {
        self.skip(2);
        let status = self.site.run("status").stdout;
        let bytes = named_limit(&status).unwrap_or_else(|| {
            self.record_violation(Guarantee::Status, format!("no limit is named: {status}"));
            4 * self.site.bytes_max
        });
        self.log_step(format_args!("the operator raises the limit to {bytes}"));
        self.site.set_limit(bytes);
        self.site.restart();
    }

    fn expect_no_size_warning(&mut self) {
        self.skip(2);
        let status = self.site.run("status").stdout;
        if status.contains("size_limit_too_low") {
            self.record_violation(Guarantee::Status, format!("everything fits, but: {status}"));
        }
    }

    fn report_run(&mut self, what: &str, output: &CommandOutput) {
        let harm = format!("{what} exits with {}: {}", output.code, output.stderr);
        self.record_violation(Guarantee::Unattended, harm);
    }
}

fn named_limit(text: &str) -> Option<u64> {
    read_mib(text.split_once("store.events_bytes_max = \"")?.1)
}
