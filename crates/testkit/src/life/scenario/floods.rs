//! A flood of three times the size limit within a day, by any route, and its clean-up.

use rand::RngExt;
use serde_json::{Value, json};

use super::Scenario;
use super::guarantees::Guarantee;
use super::people::{OWNER, REGULAR_USERS};
use super::workloads::BATCHES_PER_LIMIT;
use crate::CommandOutput;
use crate::life::events::EventIndex;
use crate::life::setup::Purpose;
use crate::life::{DAY, HOUR};

/// The number of waves in a flood. Each wave is half as large as the size limit.
const FLOOD_WAVES: usize = 6;

/// How long to wait for a mirror to fetch a wave. It isn't required to store any of it.
const MIRROR_WAITS_S: [u64; 4] = [1, 5, 30, 60];

/// `status` must report a problem if more than this fraction of the history is lost in a day.
const REPORTABLE_LOSS_RATIO: f64 = 1.0 / 3.0;

/// The fixed overhead allowed for a compacted store, on top of twice its events' size.
const EMPTY_STORE_BYTES_MAX: u64 = 256 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Content {
    Notes,
    Mentions,
    GiftWraps,
    Articles,
    Profiles,
    RelayLists,
    DeletionRequests,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DatePattern {
    Current,
    Backdated,
    Postdated,
}

#[derive(Clone, Copy, Debug)]
struct Flood {
    content: Content,
    /// The spammer's key, or `None` if each event uses a fresh key.
    key: Option<usize>,
    dates: DatePattern,
    wave_s: u64,
}

impl Scenario {
    pub(super) fn spammer_floods(&mut self) {
        let fill_s = self.build_history();
        self.check_no_false_alarm();
        let flood = self.random_flood();
        self.log_step(format_args!("{flood:?}"));
        self.spammer = flood.key;
        let events = &self.people.events;
        self.history.retain(|&number, _| events[number].author != flood.key);
        let restart_at = self.rng.random_range(0..4 * FLOOD_WAVES);
        let is_by_regular = flood.key.is_some_and(|key| REGULAR_USERS.contains(&key));
        let mut is_reported = false;
        for wave in 0..FLOOD_WAVES {
            self.skip(flood.wave_s);
            if wave == restart_at {
                self.log_step("restart");
                self.site.restart();
            }
            if self.plan.purpose != Purpose::Public && !is_by_regular {
                self.prune_non_member_events();
            }
            self.send_wave(flood);
            self.skip(61);
            is_reported = is_reported || self.is_problem_reported();
        }

        let stored = self.settle();
        // Non-members may occupy a tenth of the size limit, give or take one event on each side.
        let outsiders_share =
            0.11 * self.site.bytes_max as f64 / self.people.bytes(self.history.keys()) as f64;
        let lost = self.prune_history(&stored);
        let harm = format!("{flood:?} has cost {:.1} % of the history", 100.0 * lost);
        let lost_max = match (self.plan.purpose, is_by_regular) {
            // Members are not rationed.
            (Purpose::Private, true) => 1.0,
            (Purpose::Public, _) | (Purpose::Personal, true) => 0.5,
            (Purpose::Private | Purpose::Personal, false) => outsiders_share,
        };
        if lost > lost_max {
            self.record_violation(Guarantee::History, &harm);
        }
        if lost > REPORTABLE_LOSS_RATIO && !is_reported {
            self.expect_status_problem(&harm);
        }
        self.check_profiles(&stored);
        // A member's flood can evict all of someone's notes, and then their other data.
        if self.plan.purpose == Purpose::Private && is_by_regular {
            self.people.profiles.retain(|_, profile| stored.contains(profile));
            self.people.user_data.retain(|number| stored.contains(number));
        }
        self.check_service();
        self.assert_no_violations();

        if let Some(key) = flood.key.filter(|_| !is_by_regular) {
            self.operator_bans_spammer(key);
        }
        if self.rng.random_ratio(1, 3) {
            self.skip(3 * DAY);
            self.run_traffic(BATCHES_PER_LIMIT / 2, 2 * fill_s);
        }
    }

    /// Weeks of history, which may or may not fill the store. Returns the time scale of its traffic.
    fn build_history(&mut self) -> u64 {
        let batches = self.pick(&[BATCHES_PER_LIMIT / 2, BATCHES_PER_LIMIT + 2]);
        let fill_s = self.pick(&[10 * DAY, 60 * DAY]);
        if self.rng.random_ratio(1, 3) {
            self.import_notes(batches * self.site.bytes_max / BATCHES_PER_LIMIT, fill_s);
        } else {
            self.run_traffic(batches, fill_s);
        }
        fill_s
    }

    fn random_flood(&mut self) -> Flood {
        use Content::{
            Articles, DeletionRequests, GiftWraps, Mentions, Notes, Profiles, RelayLists,
        };
        let content = match self.plan.purpose {
            Purpose::Public => self.pick(&[
                Notes,
                Notes,
                Mentions,
                GiftWraps,
                Articles,
                Profiles,
                DeletionRequests,
            ]),
            Purpose::Private => self.pick(&[GiftWraps, GiftWraps, RelayLists, Notes]),
            Purpose::Personal => self.pick(&[Mentions, Mentions, GiftWraps, Notes]),
        };
        let key = match content {
            Profiles | RelayLists => None,
            // Private and personal relays accept notes only from members or follows.
            Notes if self.plan.purpose != Purpose::Public => Some(REGULAR_USERS.end - 1),
            _ => self.rng.random_bool(0.5).then(|| self.people.fresh_key()),
        };
        Flood {
            content,
            key,
            dates: self.pick(&[
                DatePattern::Current,
                DatePattern::Current,
                DatePattern::Backdated,
                DatePattern::Postdated,
            ]),
            wave_s: self.pick(&[1, 600, 3 * HOUR]),
        }
    }

    fn send_wave(&mut self, flood: Flood) {
        let mut numbers = Vec::new();
        while self.people.bytes(&numbers) < self.site.bytes_max / 2 {
            numbers.push(self.write_spam(flood));
        }
        if self.plan.has_upstream {
            return self.send_through_upstream(&numbers, &MIRROR_WAITS_S);
        }
        let needs_login = self.plan.purpose == Purpose::Private;
        let login = needs_login.then(|| flood.key.unwrap_or_else(|| self.people.fresh_key()));
        let accepted = self.try_publish_as(&numbers, login);
        if flood.content == Content::DeletionRequests && !accepted.is_empty() {
            self.expect_all_stored(&accepted, "acknowledged deletion requests");
        }
    }

    fn write_spam(&mut self, flood: Flood) -> EventIndex {
        let key = flood.key.unwrap_or_else(|| self.people.fresh_key());
        let created_at = match flood.dates {
            DatePattern::Current => self.now(),
            DatePattern::Backdated => self.now() - self.rng.random_range(0..20 * DAY),
            // Relays reject timestamps much further in the future.
            DatePattern::Postdated => self.now() + 800,
        };
        let size = self.random_size();
        let (kind, tags) = match flood.content {
            Content::Notes => (1, json!([])),
            Content::Mentions => (1, json!([self.people.mention(OWNER)])),
            Content::GiftWraps => (1059, json!([self.people.mention(OWNER)])),
            Content::Articles => (30_023, json!([["d", self.random_id()]])),
            Content::Profiles => (0, json!([])),
            Content::RelayLists => (10_002, json!([])),
            Content::DeletionRequests => {
                let targets: Value =
                    (0..size / 55).map(|_| json!(["e", self.random_id()])).collect();
                return self.people.write(key, 5, created_at, targets, "");
            }
        };
        self.people.write(key, kind, created_at, tags, &".".repeat(size))
    }

    fn random_id(&mut self) -> String {
        faster_hex::hex_string(&self.rng.random::<[u8; 32]>())
    }

    /// Checks that a ban removes only the spammer's events, and that `compact` reclaims the space.
    fn operator_bans_spammer(&mut self, key: usize) {
        self.log_step("the operator bans the spammer, and compacts the store");
        self.prune_history(&self.stored());
        self.acknowledged.clear();
        let pubkey = self.people.factory.pubkey(key);
        self.site.run_ok(&format!("admin banpubkey {pubkey} spam"));
        let stored = self.settle();
        if self.prune_history(&stored) > 0.0 {
            self.record_violation(Guarantee::History, "a ban has removed other people's events");
        }
        self.site.stop();
        let mut command = self.site.command("compact compacted");
        let output = CommandOutput::of(command.env_remove("LIFE_SMALL_DISK"));
        assert_eq!(output.code, 0, "compact: {}", output.stderr);
        self.site.restart();
        let file = self.site.machine.dir.path("compacted/data.mdb");
        let file_bytes = file.metadata().expect("compact wrote it").len();
        let bytes = self.people.bytes(&stored);
        if file_bytes > 2 * bytes + EMPTY_STORE_BYTES_MAX {
            let what =
                format!("after a ban and compact, {bytes} bytes of events take {file_bytes}");
            self.record_violation(Guarantee::Unattended, what);
        }
    }
}
