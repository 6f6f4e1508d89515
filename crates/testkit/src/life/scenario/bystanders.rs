//! Workloads in which eviction must not harm the relay's regular users.

use rand::RngExt;
use serde_json::json;

use super::Scenario;
use super::guarantees::Guarantee;
use super::people::{OWNER, REGULAR_USERS};
use super::workloads::BATCHES_PER_LIMIT;
use crate::life::events::EventIndex;
use crate::life::setup::Purpose;
use crate::life::{DAY, HOUR};

/// Enough traffic batches to fill the store and start eviction.
const BATCHES_TO_OVERFILL: u64 = BATCHES_PER_LIMIT + 1;

impl Scenario {
    /// Members' notes have filled the relay, and non-members send a few messages and replies.
    pub(super) fn non_members_publish(&mut self) {
        self.run_traffic_with_wraps(BATCHES_TO_OVERFILL, 600 * DAY, 0);
        let mut all = Vec::new();
        for _ in 0..3 {
            let mut numbers = Vec::from_iter((0..3).map(|_| self.gift_wrap(OWNER)));
            let outsider = self.people.fresh_key();
            if self.plan.purpose == Purpose::Personal {
                let tags = json!([self.people.mention(OWNER)]);
                numbers.push(self.people.write(outsider, 1, self.now(), tags, "a reply"));
                self.publish_or_mirror(&numbers);
            } else {
                let rejections = self.send_from_many_ips(&numbers, Some(outsider));
                self.expect_no_rejection(&rejections);
            }
            all.extend(numbers);
            self.run_traffic_with_wraps(1, 600 * DAY, 0);
        }
        self.expect_all_stored(&all, "messages and replies from outside");
    }

    /// Regulars get messages while fresh keys flood the relay with notes, or with gift wraps for others.
    pub(super) fn messages_arrive_amid_spam(&mut self) {
        let wraps_percent = self.pick(&[0, 20]);
        self.run_traffic_with_wraps(BATCHES_TO_OVERFILL, 30 * DAY, wraps_percent);
        let spam_type = self.pick(&["notes", "notes", "wraps for the owner", "wraps for nobody"]);
        self.log_step(spam_type);
        let wave_s = self.pick(&[1, 3 * HOUR]);
        let mut messages = Vec::new();
        for regular in REGULAR_USERS {
            self.skip(wave_s);
            let mut spam = Vec::new();
            while self.people.bytes(&spam) < self.site.bytes_max / 3 {
                let key = self.people.fresh_key();
                spam.push(match spam_type {
                    "notes" => self.long_note(key, self.now()),
                    "wraps for the owner" => self.gift_wrap(OWNER),
                    _ => self.gift_wrap(key),
                });
            }
            // The budget's share for messages is too small for six long ones at this size limit.
            let (key, tags) = (self.people.fresh_key(), json!([self.people.mention(regular)]));
            let created_at = self.now() - self.rng.random_range(0..2 * DAY);
            let message = self.people.write(key, 1059, created_at, tags, &".".repeat(2_000));
            messages.push(message);
            self.publish(&[message]);
            self.try_publish(&spam);
            self.skip(61);
        }
        if self.expect_all_stored(&messages, "messages to regulars") > 0.5 {
            self.record_violation(
                Guarantee::History,
                "the spam has cost more than half of the history",
            );
        }
    }

    /// Legitimate traffic spikes to 15 times its usual volume for one day. A public relay must accept
    /// a quarter of its limit, and keep whatever it accepts beyond that.
    pub(super) fn traffic_spikes(&mut self) {
        let days = self.pick(&[20, 30]);
        let wraps_percent = self.pick(&[20, 50, 70]);
        self.run_traffic_with_wraps(BATCHES_TO_OVERFILL, days * DAY, wraps_percent);
        // The last batch stands for the days that follow it.
        self.skip(days * DAY / BATCHES_PER_LIMIT);
        let start = self.now();
        let batch_bytes = self.site.bytes_max * 15 / days / 8;
        let mut accepted = Vec::new();
        for batch in 0..8 {
            self.skip(3 * HOUR);
            if self.plan.purpose == Purpose::Public
                && (batch + 1) * batch_bytes >= self.site.bytes_max / 4
            {
                let numbers = self.write_traffic(batch_bytes, wraps_percent);
                accepted.extend(self.try_publish(&numbers));
            } else {
                self.users_publish(batch_bytes, wraps_percent);
            }
        }
        let regulars = Vec::from_iter(REGULAR_USERS.map(|key| self.people.mention(key)));
        let is_of_regular = |number: &EventIndex| {
            let event = &self.people.events[*number];
            regulars.contains(&event.json["tags"][0])
                || event.author.is_some_and(|key| REGULAR_USERS.contains(&key))
        };
        let of_the_day = self.history.iter().filter(|(_, at)| **at > start).map(|(it, _)| *it);
        let numbers = Vec::from_iter(of_the_day.chain(accepted).filter(is_of_regular));
        self.expect_all_stored(&numbers, "notes and messages of the regulars' busy day");
        // Such a day empties the write budget, even for regular users.
        self.skip(DAY);
    }

    /// The operator adds a mirror whose upstream has twice the size limit.
    pub(super) fn operator_adds_large_mirror(&mut self) {
        self.run_traffic_with_wraps(BATCHES_TO_OVERFILL, 30 * DAY, 20);
        let span_s = self.pick(&[20 * DAY, 60 * DAY]);
        let mut notes = Vec::new();
        while self.people.bytes(&notes) < 2 * self.site.bytes_max {
            let key = self.people.fresh_key();
            let created_at = self.now() - self.rng.random_range(0..span_s);
            let note = self.long_note(key, created_at);
            notes.push(note);
        }
        let url = self.site.start_upstream();
        self.send_through_upstream(&notes, &[]);
        let mut config = self.site.read_config();
        config["mirror"] = json!([{"url": url, "name": "large"}]);
        self.site.write_config(&config);
        let before = self.settle();
        self.restart_and_await_mirror();
        let stored = self.check_load(&before, &notes, "a large mirror");

        self.restart_and_await_mirror();
        let count = |outcome| {
            let series =
                format!("zeolite_mirror_events_total{{mirror=\"large\",outcome=\"{outcome}\"}}");
            self.site.endpoint.metric(&series)
        };
        // The mirror retries a few rejected events, to see whether they have become acceptable.
        let downloaded = count("stored") + count("blocked");
        if self.settle() != stored || downloaded > 10 {
            let what = format!("a restart changes the store, or downloads {downloaded} events");
            self.record_violation(Guarantee::History, what);
        }
    }

    fn restart_and_await_mirror(&mut self) {
        self.site.restart();
        self.site.endpoint.await_metric(r#"zeolite_mirror_live{mirror="large"}"#, 1);
    }

    /// One key sends a fifth of the size limit per day.
    pub(super) fn spammer_floods_slowly(&mut self) {
        self.run_traffic(BATCHES_TO_OVERFILL, 60 * DAY);
        self.check_no_false_alarm();
        let status = self.site.run("status --json").json();
        let days = status["relay"]["history_s"].as_u64().map(|seconds| seconds / DAY);
        if !days.is_some_and(|days| (45..=62).contains(&days)) {
            self.record_violation(
                Guarantee::Status,
                format!("60 days of history are shown as {days:?}"),
            );
        }
        let key = self.people.fresh_key();
        for half_day in 0..8 {
            self.skip(DAY / 2);
            let mut spam = Vec::new();
            while self.people.bytes(&spam) < self.site.bytes_max / 10 {
                spam.push(self.long_note(key, self.now()));
            }
            self.try_publish(&spam);
            self.skip(61);
            if half_day % 3 == 2 {
                self.site.restart();
            }
        }
        let stored = self.settle();
        if self.prune_history(&stored) > 0.7 {
            self.expect_status_problem("most of the history is gone within four days");
        }
    }

    /// Checks that these events are all stored. Returns the fraction of the history that was lost.
    pub(super) fn expect_all_stored(&mut self, numbers: &[EventIndex], what: &str) -> f64 {
        assert!(!numbers.is_empty(), "there are no {what}");
        let stored = self.settle();
        let lost = numbers.iter().filter(|number| !stored.contains(number)).count();
        if lost > 0 {
            self.record_violation(
                Guarantee::History,
                format!("{lost} of {} {what} are gone", numbers.len()),
            );
        }
        self.prune_history(&stored)
    }
}
