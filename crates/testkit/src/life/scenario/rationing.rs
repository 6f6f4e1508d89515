//! Workloads that probe what a public relay with 60 days of history accepts, and what it keeps out.

use serde_json::json;

use super::Scenario;
use super::guarantees::Guarantee;
use super::people::REGULAR_USERS;
use crate::life::events::EventIndex;
use crate::life::{DAY, HOUR};

pub(super) const HISTORY_DAYS: u64 = 60;

/// Long enough for a mirror to reconnect and catch up.
pub(super) const MIRROR_WAITS_S: [u64; 6] = [1, 10, 60, 300, 2, 60];

impl Scenario {
    /// The store is 10, 30 or 60 % full when the flood comes.
    pub(super) fn flood_fills_free_space(&mut self) {
        let percent = self.pick(&[10, 30, 60]);
        let history = self.import_history(percent);
        self.flood_for_a_day();
        self.expect_history_left(
            &history,
            0.5,
            &format!("a flood on a store that is {percent} % full"),
        );
    }

    pub(super) fn spammer_floods_three_times(&mut self) {
        let history = self.import_history(100);
        for day in 0..9 {
            if day % 4 == 0 {
                self.flood_for_a_day();
                self.site.restart();
            } else {
                self.skip(DAY);
                let usual = self.write_traffic(self.usual_bytes(), 20);
                self.try_publish(&usual);
            }
        }
        // The usual traffic would have displaced nine days.
        let otherwise = 1.0 - 9.0 / HISTORY_DAYS as f64;
        self.expect_history_left(&history, otherwise / 3.0, "three floods");
    }

    pub(super) fn upstream_keeps_flood(&mut self) {
        let history = self.import_history(100);
        let flood = self.flood_for_a_day();
        let mut downloaded = 0;
        for _week in 0..15 {
            self.skip(7 * DAY);
            self.site.restart();
            self.await_mirror();
            downloaded += self.mirrored("stored") + self.mirrored("blocked");
        }
        self.log_step(format_args!("  {downloaded} events downloaded, of {}", flood.len()));
        if downloaded > flood.len() as u64 {
            let what = format!("{downloaded} events of a flood were downloaded again");
            self.record_violation(Guarantee::History, what);
        }

        self.site.set_limit(self.site.bytes_max * 3 / 2);
        self.site.restart();
        self.await_mirror();
        self.expect_history_left(&history, 0.5, "a flood that the upstream keeps for 15 weeks");
    }

    pub(super) fn mirror_catches_up_after_outage(&mut self) {
        self.import_history(100);
        self.users_publish(self.usual_bytes(), 20);
        self.skip(61);
        self.site.stop();
        let days = self.pick(&[10, 45]);
        self.skip(days * DAY);
        let mut missed = Vec::new();
        for day in 0..days {
            missed.extend(self.notes_of_new_keys(self.usual_bytes(), self.now() - day * DAY));
        }
        self.send_through_upstream(&missed, &[]);
        self.site.restart();
        self.await_mirror();
        self.expect_all_stored(&missed, "events that the mirror missed in an outage");
    }

    /// Traffic doubles, and then grows to eight times the usual.
    pub(super) fn traffic_grows(&mut self) {
        self.import_history(100);
        for _ in 0..3 {
            self.skip(DAY);
            self.users_publish(2 * self.usual_bytes(), 20);
        }
        let (mut offered, mut rejected) = (0, 0);
        let mut names_a_limit = false;
        for _ in 0..7 * 4 {
            self.skip(DAY / 4);
            let numbers = self.write_traffic(2 * self.usual_bytes(), 20);
            let accepted = self.try_publish(&numbers);
            offered += self.people.bytes(&numbers);
            rejected += self.people.bytes(&numbers) - self.people.bytes(&accepted);
            if accepted.len() < numbers.len() && !names_a_limit {
                self.skip(2);
                names_a_limit = self.site.run("status").stdout.contains("\" would fit");
            }
        }
        let what = format!("{rejected} of {offered} bytes are rejected in the first week");
        self.log_step(format_args!("  {what}"));
        if rejected * 100 > offered * 15 {
            self.record_violation(Guarantee::Unattended, &what);
        }
        if rejected > 0 && !names_a_limit {
            self.record_violation(Guarantee::Status, format!("{what}, and no limit is named"));
        }
        self.check_eviction_order();
    }

    pub(super) fn usual_bytes(&self) -> u64 {
        self.site.bytes_max / HISTORY_DAYS
    }

    /// Imports 60 days of notes, and returns those that are stored.
    pub(super) fn import_history(&mut self, percent: u64) -> Vec<EventIndex> {
        if self.plan.has_upstream {
            let mut config = self.site.read_config();
            config["mirror"][0]["name"] = json!("copy");
            self.site.write_config(&config);
            self.site.restart();
            self.await_mirror();
        }
        self.import_notes(self.site.bytes_max * percent / 100, HISTORY_DAYS * DAY);
        self.history.keys().copied().collect()
    }

    pub(super) fn notes_of_new_keys(&mut self, bytes: u64, created_at: u64) -> Vec<EventIndex> {
        let mut notes = Vec::new();
        while self.people.bytes(&notes) < bytes {
            let key = self.people.fresh_key();
            notes.push(self.long_note(key, created_at));
        }
        notes
    }

    /// Fresh keys send three times the limit, while the regulars write and get messages.
    fn flood_for_a_day(&mut self) -> Vec<EventIndex> {
        let mut flood = Vec::new();
        for regular in REGULAR_USERS {
            self.skip(4 * HOUR);
            let bytes = self.site.bytes_max / 2;
            let spam = self.notes_of_new_keys(bytes, self.now());
            if self.plan.has_upstream {
                self.send_through_upstream(&spam, &MIRROR_WAITS_S);
            } else {
                self.try_publish(&spam);
            }
            flood.extend(spam);
            let note = self.people.write(regular, 1, self.now(), json!([]), "still here");
            let honest = [self.gift_wrap(regular), note];
            self.publish_or_mirror(&honest);
            self.expect_all_stored(&honest, "notes and messages of regulars during a flood");
        }
        flood
    }

    pub(super) fn await_mirror(&mut self) {
        for wait_s in MIRROR_WAITS_S {
            self.skip(wait_s);
        }
        self.site.endpoint.await_metric(r#"zeolite_mirror_live{mirror="copy"}"#, 1);
    }

    pub(super) fn mirrored(&self, outcome: &str) -> u64 {
        let series =
            format!("zeolite_mirror_events_total{{mirror=\"copy\",outcome=\"{outcome}\"}}");
        self.site.endpoint.metric(&series)
    }

    /// Checks which fraction of the imported history is still stored.
    pub(super) fn expect_history_left(
        &mut self,
        history: &[EventIndex],
        fraction_min: f64,
        cause: &str,
    ) {
        let stored = self.settle();
        self.prune_history(&stored);
        let left = self.people.bytes(history.iter().filter(|number| stored.contains(number)));
        let fraction = left as f64 / self.people.bytes(history) as f64;
        let what = format!("{:.1} % of the history is left after {cause}", 100.0 * fraction);
        self.log_step(format_args!("  {what}"));
        if fraction < fraction_min {
            self.record_violation(Guarantee::History, what);
        }
    }
}
