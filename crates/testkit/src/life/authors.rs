//! The simulated authors, and the traffic that they generate.

use std::ops::Range;

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::events::{EventIndex, Events};
use super::{DAY, HOUR};
use crate::{Factory, TestRng};

pub(super) const OWNER: usize = 0;
/// The authors that a collector tracks: the owner and the owner's follows.
pub(super) const COLLECTED: Range<usize> = 0..3;
/// The authors listed in `policy.authors`.
pub(super) const MEMBERS: Range<usize> = 0..5;
/// An author whose membership is toggled with `allowpubkey` and `unallowpubkey`.
pub(super) const GUEST: usize = 5;
pub(super) const NON_MEMBER: usize = 6;
/// Every author who publishes events.
pub(super) const ALL_AUTHORS: Range<usize> = 0..7;
/// The mirror's key, which may read all events.
pub(super) const PRIVILEGED: usize = 7;

pub(super) const WORDS: [&str; 6] = ["amber", "basalt", "cobalt", "dolomite", "emerald", "flint"];
/// Tag values. They differ from `WORDS`, because search indexes tags too.
pub(super) const TOPICS: [&str; 3] = ["garnet", "halite", "jasper"];
/// The word that makes the write policy plugin reject an event.
pub(super) const BLOCKED_WORD: &str = "forbidden";

/// The size of a mass expiry, chosen to exceed all of the store's key-count limits.
const MASS_EXPIRY_EVENTS: usize = 70_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Traffic {
    /// A few events of all kinds, with replacements and deletions.
    Everyday,
    /// Long notes from the last few minutes, with a total size comparable to the size limit.
    Flood,
    /// Notes dated hours to months in the past, with a total size comparable to the size limit.
    History,
    /// Many versions of a few live streams.
    Updates,
    /// Many short notes that expire soon.
    Expiring,
    /// Long gift wraps of a non-member.
    Wraps,
    /// Events that were sent before, as in a backup.
    Repeats,
}

pub(super) struct Authors {
    pub(super) factory: Factory,
    pub(super) events: Events,
    /// The signed events, which may be sent again or deleted.
    pub(super) written: Vec<EventIndex>,
    /// The [`Traffic::Everyday`] events, listed separately so that they are picked often enough.
    everyday: Vec<EventIndex>,
    probes: u64,
    seed: u64,
    rng: TestRng,
}

impl Authors {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            factory: Factory::new(seed),
            events: Events::default(),
            written: Vec::new(),
            everyday: Vec::new(),
            probes: 0,
            seed,
            rng: TestRng::seed_from_u64(seed),
        }
    }

    pub(super) fn write(&mut self, traffic: Traffic, now: u64) -> Vec<EventIndex> {
        let count = match traffic {
            Traffic::Everyday => self.rng.random_range(5..40),
            Traffic::Flood | Traffic::History | Traffic::Wraps => self.rng.random_range(30..170),
            Traffic::Updates | Traffic::Expiring | Traffic::Repeats => {
                self.rng.random_range(50..400)
            }
        };
        let author = self.rng.random_range(MEMBERS);
        let age_s = self.pick(&[3 * HOUR, 5 * DAY, 60 * DAY, 700 * DAY]);
        let lifetime_s = self.pick(&[60, HOUR, 3 * DAY]);
        let mut numbers = Vec::new();
        for nth in 0..count {
            let recent = now - count + nth;
            numbers.push(match traffic {
                Traffic::Everyday => self.typical_event(now),
                Traffic::Flood => self.long_event(author, 1, recent),
                Traffic::History => {
                    let created_at = now - age_s + self.rng.random_range(0..age_s / 2);
                    self.long_event(nth as usize % MEMBERS.end, 1, created_at)
                }
                Traffic::Wraps => self.long_event(NON_MEMBER, 1059, recent),
                Traffic::Updates => {
                    let tags = json!([["d", TOPICS[nth as usize % 3]], ["t", TOPICS[0]]]);
                    self.sign(author, 30_311, recent, tags, "")
                }
                Traffic::Expiring => {
                    let expiration = (now + lifetime_s + nth / 8).to_string();
                    let tags = json!([["t", TOPICS[1]], ["expiration", expiration]]);
                    self.sign(author, 1, recent, tags, "")
                }
                Traffic::Repeats => {
                    self.random_earlier_event().unwrap_or_else(|| self.typical_event(now))
                }
            });
        }
        numbers
    }

    /// Generates recent notes with a total size of at least `bytes`. No retention rule exempts their
    /// author, who is never banned.
    pub(super) fn write_notes(&mut self, bytes: u64, now: u64) -> Vec<EventIndex> {
        let (mut numbers, mut total) = (Vec::new(), 0);
        while total < bytes {
            let number = self.long_event(COLLECTED.end - 1, 1, now - numbers.len() as u64);
            total += self.events[number].bytes;
            numbers.push(number);
        }
        numbers
    }

    /// Generates reactions that expire in a day. Signing this many would be too slow.
    pub(super) fn write_mass_expiry(&mut self, now: u64) -> Vec<EventIndex> {
        let mut factory = Factory::unsigned(self.seed);
        let expiration = (now + DAY).to_string();
        let mut numbers = Vec::new();
        for nth in 0..MASS_EXPIRY_EVENTS {
            let draft = factory.draft(OWNER).kind(7).at(now - nth as u64);
            let event = draft.tag(&["expiration", &expiration]).build();
            numbers.push(self.events.add(Some(OWNER), event));
        }
        numbers
    }

    /// Generates follow and relay lists that point a collector to `url`. They are never removed.
    pub(super) fn write_lists(&mut self, url: &str, now: u64) -> Vec<EventIndex> {
        let follows: Vec<_> = COLLECTED.map(|key| json!(["p", self.factory.pubkey(key)])).collect();
        let list = self.factory.draft(OWNER).kind(3).at(now).tags(follows.into()).build();
        let mut numbers = vec![self.events.add(Some(OWNER), list)];
        for key in COLLECTED {
            let list = self.factory.draft(key).kind(10_002).at(now).tag(&["r", url]).build();
            numbers.push(self.events.add(Some(key), list));
        }
        numbers
    }

    /// Generates a note without advancing `rng`, since the number of probes depends on timing.
    pub(super) fn write_probe(&mut self, now: u64) -> EventIndex {
        self.probes += 1;
        let note = self.factory.note(OWNER, now, &format!("probe {}", self.probes));
        self.events.add(Some(OWNER), note)
    }

    pub(super) fn random_earlier_event(&mut self) -> Option<EventIndex> {
        let among = if self.rng.random() { &self.everyday } else { &self.written };
        among.choose(&mut self.rng).copied()
    }

    fn typical_event(&mut self, now: u64) -> EventIndex {
        let author = self.rng.random_range(ALL_AUTHORS);
        let created_at = now + 600 - self.pick(&[0, 600, 600, 600, 601, 2 * HOUR, 10 * DAY]);
        let kind = self.pick(&[1, 1, 1, 1, 7, 7, 0, 10_000, 30_023, 30_023, 4, 1059, 5, 5]);
        let number = if kind == 5
            && let Some(target) = self.random_earlier_event()
        {
            self.deletion(target, author, now)
        } else if !COLLECTED.contains(&author) && self.rng.random_ratio(1, 80) {
            self.sign(author, 62, created_at, json!([["relay", "ALL_RELAYS"]]), "")
        } else {
            let mut tags = vec![json!(["t", self.pick(&TOPICS)]), self.mention()];
            if kind == 30_023 {
                tags.push(json!(["d", self.pick(&TOPICS[..2])]));
            }
            if self.rng.random_ratio(1, 5) {
                let expiration = now + self.pick(&[2, HOUR, 20 * DAY]);
                tags.push(json!(["expiration", expiration.to_string()]));
            }
            let more = if kind == 1 && self.rng.random_ratio(1, 10) { BLOCKED_WORD } else { "" };
            self.sign(author, kind, created_at, tags.into(), more)
        };
        self.everyday.push(number);
        number
    }

    /// Generates a deletion of `target`, usually signed by its author and otherwise by `somebody`.
    fn deletion(&mut self, target: EventIndex, somebody: usize, now: u64) -> EventIndex {
        let target = &self.events[target];
        let author = target.author.filter(|_| self.rng.random_ratio(4, 5)).unwrap_or(somebody);
        let tags = match &target.address {
            Some(address) if self.rng.random() => json!([["a", address]]),
            _ => json!([["e", target.id]]),
        };
        self.sign(author, 5, now, tags, "")
    }

    fn long_event(&mut self, author: usize, kind: u16, created_at: u64) -> EventIndex {
        let padding = ".".repeat(self.pick(&[1_000, 4_200, 4_200, 4_200, 7_000]));
        let tags = json!([self.mention()]);
        self.sign(author, kind, created_at, tags, &padding)
    }

    fn mention(&mut self) -> Value {
        json!(["p", self.factory.pubkey(self.rng.random_range(MEMBERS))])
    }

    fn sign(
        &mut self,
        author: usize,
        kind: u16,
        created_at: u64,
        tags: Value,
        more: &str,
    ) -> EventIndex {
        let content = format!("{} {} {more}", self.pick(&WORDS), self.written.len());
        let draft = self.factory.draft(author).kind(kind).at(created_at);
        let number = self.events.add(Some(author), draft.tags(tags).content(&content).build());
        self.written.push(number);
        number
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        super::pick(&mut self.rng, choices)
    }
}
