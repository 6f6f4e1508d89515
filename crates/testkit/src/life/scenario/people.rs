//! A scenario's users, and their legitimate traffic.

use std::collections::BTreeMap;
use std::ops::Range;

use rand::RngExt;
use serde_json::{Value, json};

use super::Scenario;
use super::deployment::Rejection;
use super::guarantees::Guarantee;
use crate::Factory;
use crate::life::events::{EventIndex, Events};
use crate::life::setup::Purpose;
use crate::life::{DAY, HOUR};

pub(super) const OWNER: usize = 0;
/// The members of a private relay, the follows of a personal one, and the most loyal users of a public one.
pub(super) const REGULAR_USERS: Range<usize> = 1..7;
/// A user who can authenticate but is not a member.
pub(super) const NON_MEMBER: usize = 7;

/// Clock steps while waiting for a mirrored event. After a long skip, the mirror must reconnect.
const MIRROR_WAITS_S: [u64; 10] = [1, 2, 10, 30, 60, 2, 300, 2, HOUR, 60];

pub(super) struct People {
    pub(super) factory: Factory,
    pub(super) events: Events,
    /// The latest profile of each regular.
    pub(super) profiles: BTreeMap<usize, EventIndex>,
    /// The regulars' follow sets, app settings and ecash tokens.
    pub(super) user_data: Vec<EventIndex>,
    /// A note that its author has deleted.
    pub(super) deleted: Option<EventIndex>,
    /// The users of a public relay besides the regulars.
    pub(super) users: Vec<usize>,
    last_key: usize,
    written: u64,
}

impl People {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            factory: Factory::new(seed),
            events: Events::default(),
            profiles: BTreeMap::new(),
            user_data: Vec::new(),
            deleted: None,
            users: Vec::new(),
            last_key: NON_MEMBER,
            written: 0,
        }
    }

    pub(super) fn fresh_key(&mut self) -> usize {
        self.last_key += 1;
        self.last_key
    }

    pub(super) fn mention(&mut self, key: usize) -> Value {
        json!(["p", self.factory.pubkey(key)])
    }

    /// Creates an event whose content is a unique word followed by `text`.
    pub(super) fn write(
        &mut self,
        key: usize,
        kind: u16,
        created_at: u64,
        tags: Value,
        text: &str,
    ) -> EventIndex {
        self.written += 1;
        let content = format!("word{} {text}", self.written);
        let draft = self.factory.draft(key).kind(kind).at(created_at).tags(tags);
        self.events.add(Some(key), draft.content(&content).build())
    }

    pub(super) fn short_note(&mut self, key: usize, created_at: u64) -> EventIndex {
        self.write(key, 1, created_at, json!([]), "")
    }

    pub(super) fn update_profile(&mut self, key: usize, created_at: u64) -> EventIndex {
        let profile = self.write(key, 0, created_at, json!([]), "");
        self.profiles.insert(key, profile);
        profile
    }

    pub(super) fn bytes<'n>(&self, numbers: impl IntoIterator<Item = &'n EventIndex>) -> u64 {
        numbers.into_iter().map(|&number| self.events[number].bytes).sum()
    }
}

impl Scenario {
    pub(super) fn regular_users_arrive(&mut self) {
        let now = self.now();
        let url = self.site.upstream.as_ref().map_or("wss://relay.example", |relay| &relay.url);
        let relays = json!([["r", url]]);
        let follows: Value = REGULAR_USERS.map(|key| self.people.mention(key)).collect();
        let mut numbers = Vec::new();
        for key in OWNER..REGULAR_USERS.end {
            numbers.push(self.people.write(key, 10_002, now, relays.clone(), ""));
            numbers.push(self.people.write(key, 3, now, follows.clone(), ""));
            numbers.push(self.people.update_profile(key, now));
        }
        // A personal relay does not collect its follows' private data.
        if self.plan.purpose != Purpose::Personal {
            for (key, kind) in REGULAR_USERS.zip([30_000, 30_078, 7_375].into_iter().cycle()) {
                let number = self.people.write(key, kind, now, json!([["d", "mine"]]), "");
                self.people.user_data.push(number);
                numbers.push(number);
            }
        }
        self.publish_or_mirror(&numbers);

        let note = self.people.short_note(self.writer(), now);
        let target = json!([["e", self.people.events[note].id]]);
        let deletion = self.people.write(self.writer(), 5, now, target, "");
        self.publish(&[note]);
        self.publish(&[deletion]);
        self.people.deleted = Some(note);
        self.record_baseline_problems();
    }

    /// An author who may publish to the relay, unprivileged if possible.
    pub(super) fn writer(&self) -> usize {
        if self.plan.purpose == Purpose::Personal { OWNER } else { REGULAR_USERS.start }
    }

    /// The key that honest clients authenticate with. `None` on a public relay.
    pub(super) fn honest_login(&self) -> Option<usize> {
        (self.plan.purpose != Purpose::Public).then(|| self.writer())
    }

    /// Honest users publish to the relay, which must accept their events.
    pub(super) fn publish(&mut self, numbers: &[EventIndex]) {
        let rejections = self.send_from_many_ips(numbers, self.honest_login());
        self.expect_no_rejection(&rejections);
    }

    pub(super) fn expect_no_rejection(&mut self, rejections: &[Rejection]) {
        let Some((number, reason)) = rejections.first() else { return };
        let is_quota = reason.contains("rate-limited:");
        let guarantee = if is_quota { Guarantee::History } else { Guarantee::Unattended };
        let harm = format!("an honest user's {} gets {reason}", self.people.events[*number]);
        self.record_violation(guarantee, &harm);
        self.expect_status_problem(&harm);
        self.assert_no_violations();
    }

    /// As [`Self::publish`], but through the upstream if there is one.
    pub(super) fn publish_or_mirror(&mut self, numbers: &[EventIndex]) {
        if self.plan.has_upstream {
            self.send_through_upstream(numbers, &MIRROR_WAITS_S);
        } else {
            self.publish(numbers);
        }
    }

    /// A random content size, scaled so that a few hundred events reach the size limit.
    pub(super) fn random_size(&mut self) -> usize {
        let bytes_max = self.site.bytes_max as usize;
        self.rng.random_range(bytes_max / 800..bytes_max / 200)
    }

    pub(super) fn long_note(&mut self, key: usize, created_at: u64) -> EventIndex {
        let text = ".".repeat(self.random_size());
        self.people.write(key, 1, created_at, json!([]), &text)
    }

    /// Creates a gift wrap with a one-time key, backdated by up to two days (NIP-59).
    pub(super) fn gift_wrap(&mut self, recipient: usize) -> EventIndex {
        let key = self.people.fresh_key();
        let created_at = self.now() - self.rng.random_range(0..2 * DAY);
        let tags = json!([self.people.mention(recipient)]);
        let text = ".".repeat(self.random_size());
        self.people.write(key, 1059, created_at, tags, &text)
    }

    pub(super) fn random_user(&mut self) -> usize {
        if self.plan.purpose != Purpose::Public || self.rng.random_ratio(1, 5) {
            return self.rng.random_range(REGULAR_USERS);
        }
        if self.people.users.is_empty() || self.rng.random_ratio(1, 8) {
            let newcomer = self.people.fresh_key();
            self.people.users.push(newcomer);
        }
        self.people.users[self.rng.random_range(0..self.people.users.len())]
    }

    /// Sends events that the relay may reject. Returns the others, which it must then keep.
    pub(super) fn try_publish(&mut self, numbers: &[EventIndex]) -> Vec<EventIndex> {
        self.try_publish_as(numbers, None)
    }

    pub(super) fn try_publish_as(
        &mut self,
        numbers: &[EventIndex],
        login: Option<usize>,
    ) -> Vec<EventIndex> {
        let rejections = BTreeMap::from_iter(self.send_from_many_ips(numbers, login));
        let reason = rejections.values().next().map_or("", String::as_str);
        self.log_step(format_args!(
            "  {} of {} rejected {reason}",
            rejections.len(),
            numbers.len()
        ));
        let mut accepted = numbers.to_vec();
        accepted.retain(|number| !rejections.contains_key(number));
        let now = self.now();
        for &number in &accepted {
            let event = &self.people.events[number];
            match event.kind {
                1059 => self.acknowledged.insert(number, now.min(event.created_at + 2 * DAY)),
                1 | 30_023 => self.acknowledged.insert(number, now.min(event.created_at)),
                _ => None,
            };
        }
        // Let the relay record these arrivals before the simulated clock jumps by days.
        self.skip(1);
        accepted
    }

    /// Creates `bytes` of legitimate notes and gift wraps.
    pub(super) fn write_traffic(&mut self, bytes: u64, wraps_percent: u32) -> Vec<EventIndex> {
        let now = self.now();
        let mut numbers = Vec::new();
        while self.people.bytes(&numbers) < bytes {
            let user = self.random_user();
            numbers.push(if self.rng.random_ratio(wraps_percent, 100) {
                self.gift_wrap(user)
            } else {
                self.long_note(user, now)
            });
        }
        numbers
    }

    /// Publishes `bytes` of legitimate notes and gift wraps, plus a note from each regular user.
    pub(super) fn users_publish(&mut self, bytes: u64, wraps_percent: u32) {
        let now = self.now();
        let mut numbers = self.write_traffic(bytes, wraps_percent);
        numbers.extend(REGULAR_USERS.map(|key| self.people.short_note(key, now)));
        self.publish_or_mirror(&numbers);
        // Let the relay record these arrivals before the simulated clock jumps by days.
        self.skip(1);
        let events = &self.people.events;
        numbers.retain(|&number| self.spammer.is_none() || events[number].author != self.spammer);
        self.history.extend(numbers.into_iter().map(|number| (number, now)));
    }
}
