//! A simulated relay network for benchmarking collectors, which sync by the outbox model (NIP-65).
//!
//! ```text
//! corpus, lists --> World --events of each relay--> real relays behind a Meter, or the simulator
//!                     +--> judge: what a collector must have found
//! ```
//!
//! Events from `network-v2` are distributed according to their authors' relay lists. The corpus's
//! own lists point to nonexistent hosts, so they are replaced with lists of the caller's URLs.

mod client;
mod oracle;
mod port;
mod relay_profile;
mod simulator;
mod traffic_meter;

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rand_distr::Zipf;
use rustc_hash::{FxHashMap, FxHashSet};
pub use zeolite_proto::PubKey;
use zeolite_proto::{Event, EventId, Kind, TagStr};

pub use self::client::publish_new;
pub use self::client::{publish, served};
pub use self::oracle::{Judgement, short_id};
pub use self::port::Port;
pub use self::relay_profile::Profile;
pub use self::simulator::{Behaviour, SimulatedRelay};
pub use self::traffic_meter::{Delivery, Meter, Purpose, Traffic};
use crate::corpus::{Author, Generator, SEED, Shape, UnsignedEvent, parallel_map};
use crate::drivers::now;

/// Index of the relay that stores all relay lists, and is the fallback for authors without one.
pub const INDEXER: usize = 0;

const PROFILE: u16 = 0;
const CONTACTS: u16 = 3;
const RELAY_LIST: u16 = 10_002;
const INBOX_LIST: u16 = 10_050;

/// Kinds that clients also send to the read relays of the people whom they mention.
const MENTION_KINDS: [u16; 6] = [1, 4, 6, 7, 1_984, 9_735];

/// An event is sent to the relays of at most this many of the users that it mentions.
const MENTIONS_MAX: usize = 4;

/// One author in this many has no relay list.
const NO_RELAY_LIST_ONE_IN: usize = 25;

/// An event always reaches one relay in a list, and each of the others with this probability.
const REPLICATION_PROBABILITY: f64 = 0.7;

const RELAY_ZIPF_EXPONENT: f64 = 0.8;

/// Key seed for the user whose follows are collected. No corpus uses it.
const FOLLOWER_SEED: u64 = 0x666f_6c6c;

/// `created_at` of relay lists: 2025-06-01 UTC, late enough that no corpus deletion removes them.
const LISTS_CREATED_AT: u64 = 1_748_736_000;

/// An author, and the indexes of their write, read and DM inbox relays.
struct Person {
    author: Author,
    write: Vec<usize>,
    read: Vec<usize>,
    inbox: Vec<usize>,
}

/// A new event, and the indexes of the relays that the caller should publish it to.
pub struct Placed {
    pub event: Event,
    pub relays: Vec<usize>,
}

/// A deterministic model of a relay network: authors, their relay lists, and each relay's events.
pub struct World {
    urls: Vec<String>,
    /// The corpus authors, busiest first, and lastly the user whose follows are collected.
    people: Vec<Person>,
    index_by_pubkey: FxHashMap<PubKey, usize>,
    /// Indexes in `people` of the users to collect: the root user first, then their follows.
    collected: Vec<usize>,
    /// A relay that appears only in an outdated relay list of the root user.
    former_relay: Option<usize>,
    relay_events: Vec<Vec<Event>>,
    rng: ChaCha8Rng,
}

impl World {
    /// Distributes a corpus over `urls`: the indexer first, then other relays by falling
    /// popularity. A root user follows `follows` authors, whose lists cover all the other relays.
    pub fn new(events: usize, follows: usize, urls: Vec<String>) -> Self {
        let corpus = Generator::new(Shape::Network, events, SEED);
        let author_count = corpus.author_count();
        let mut authors = Author::many(SEED, author_count);
        authors.push(Author::new(FOLLOWER_SEED, 0));
        let index_by_pubkey = authors.iter().map(|author| author.pubkey).zip(0..).collect();
        let people = authors.into_iter().map(|author| Person {
            author,
            write: Vec::new(),
            read: Vec::new(),
            inbox: Vec::new(),
        });
        // Follow every other author if possible, so that some busy authors are out of scope too.
        let step = if 2 * follows <= author_count { 2 } else { 1 };
        let mut collected = vec![author_count];
        collected.extend((0..author_count).step_by(step).take(follows));
        let mut world = Self {
            relay_events: vec![Vec::new(); urls.len()],
            urls,
            people: people.collect(),
            index_by_pubkey,
            collected,
            former_relay: None,
            rng: ChaCha8Rng::seed_from_u64(SEED),
        };
        world.choose_relays();
        for list in parallel_map(&world.people, |person| person.lists(&world.urls)).concat() {
            world.distribute(list);
        }
        world.distribute(world.contact_list());
        let now = now();
        for event in corpus.flatten() {
            let is_list = matches!(event.kind().0, RELAY_LIST | INBOX_LIST);
            if !is_list && !event.kind().is_ephemeral() && !event.view().is_expired(now) {
                world.distribute(event);
            }
        }
        world
    }

    /// Returns the URL of the relay with this index.
    pub fn url(&self, relay: usize) -> &str {
        &self.urls[relay]
    }

    /// The root user, whose follows are collected.
    pub fn follower(&self) -> PubKey {
        self.people[self.collected[0]].author.pubkey
    }

    /// Returns the number of authors that the root user follows.
    pub fn follows(&self) -> usize {
        self.collected.len() - 1
    }

    /// Returns the events assigned to the relay with this index.
    pub fn events_of(&self, relay: usize) -> &[Event] {
        &self.relay_events[relay]
    }

    /// Drops from the model of `relay` all events that the real relay does not serve.
    pub fn keep_only(&mut self, relay: usize, served: &[EventId]) {
        let served: FxHashSet<&EventId> = served.iter().collect();
        self.relay_events[relay].retain(|event| served.contains(&event.id()));
    }

    /// Makes the root user follow another moderately active author. `None` if there is none left.
    pub fn follow_one_more(&mut self) -> Option<(PubKey, Placed)> {
        let newcomer = (self.people.len() / 50..self.people.len())
            .find(|number| !self.collected.contains(number) && has_relay_list(*number))?;
        self.collected.push(newcomer);
        Some((self.people[newcomer].author.pubkey, self.distribute(self.contact_list())))
    }

    /// Adds a relay that the root user has left, holding `notes` old notes, and returns its index.
    /// One of the user's current write relays still has the outdated list that points to it.
    pub fn add_former_relay(&mut self, url: String, notes: usize) -> usize {
        let follower = &self.people[self.collected[0]];
        let list = follower.sign(
            LISTS_CREATED_AT - 1,
            RELAY_LIST,
            &[vec!["r".to_owned(), url.clone()]],
            "",
        );
        let note =
            |age| follower.sign(LISTS_CREATED_AT - 2 - age, 1, &[], &format!("old note {age}"));
        self.relay_events.push((0..notes as u64).map(note).collect());
        let stale = follower.write[0];
        self.relay_events[stale].retain(|event| event.view().address() != list.view().address());
        self.relay_events[stale].push(list);
        self.urls.push(url);
        *self.former_relay.insert(self.urls.len() - 1)
    }

    /// Returns the indexes of a user's NIP-65 write relays.
    pub fn write_relays(&self, person: PubKey) -> &[usize] {
        self.index_by_pubkey.get(&person).map_or(&[], |number| &self.people[*number].write)
    }

    /// Generates current notes by random collected users, each for all its author's write relays.
    pub fn fresh_notes(&mut self, count: usize) -> Vec<Placed> {
        let mut notes = Vec::new();
        for nth in 0..count {
            let number = *self.collected.choose(&mut self.rng).expect("there is the follower");
            let person = &self.people[number];
            let event = person.sign(now().0, 1, &[], &format!("fresh note {nth}"));
            let relays = person.outboxes().to_vec();
            notes.push(self.store_on(event, relays));
        }
        notes
    }

    fn choose_relays(&mut self) {
        let relays = self.urls.len() - 1;
        let popularity = Zipf::new(relays as f64, RELAY_ZIPF_EXPONENT).expect("there are relays");
        let follower = self.collected[0];
        let is_listing = |number: &usize| has_relay_list(*number) || *number == follower;
        for number in (0..self.people.len()).filter(is_listing) {
            let person = &mut self.people[number];
            for nth in 0..self.rng.random_range(2..=4) {
                let relay = self.rng.sample(popularity) as usize;
                let marker = if nth == 0 { 0 } else { self.rng.random_range(0..6) };
                // One entry in six is read-only and one write-only. The first is always both.
                if marker != 4 {
                    push_unique(&mut person.write, relay);
                }
                if marker != 5 {
                    push_unique(&mut person.read, relay);
                }
            }
            for _ in 0..self.rng.random_range(0..=2) {
                push_unique(&mut person.inbox, self.rng.sample(popularity) as usize);
            }
        }
        let named: FxHashSet<usize> =
            self.collected.iter().flat_map(|number| &self.people[*number].write).copied().collect();
        let unnamed = (1..=relays).filter(|relay| !named.contains(relay));
        let listing = self.collected.iter().copied().filter(is_listing);
        for (relay, number) in unnamed.zip(listing.cycle()) {
            self.people[number].write.push(relay);
        }
    }

    /// Signs the root user's contact list. Each added follow makes its timestamp one second later.
    fn contact_list(&self) -> Event {
        let key = |number: &usize| self.people[*number].author.pubkey.to_string();
        let tags: Vec<_> =
            self.collected[1..].iter().map(|number| vec!["p".to_owned(), key(number)]).collect();
        self.people[self.collected[0]].sign(
            LISTS_CREATED_AT + tags.len() as u64,
            CONTACTS,
            &tags,
            "",
        )
    }

    /// Assigns an event to a random subset of the relays that the outbox model prescribes.
    fn distribute(&mut self, event: Event) -> Placed {
        let person =
            |key: PubKey| self.index_by_pubkey.get(&key).map(|number| &self.people[*number]);
        let kind = event.kind();
        let mut groups: Vec<&[usize]> = Vec::new();
        groups.extend(person(event.pubkey()).map(Person::outboxes));
        for mentioned in mentions(&event).take(MENTIONS_MAX).filter_map(person) {
            if kind == Kind::GIFT_WRAP {
                groups.push(&mentioned.inbox);
            } else if MENTION_KINDS.contains(&kind.0) {
                groups.push(mentioned.mention_relays());
            }
        }
        if matches!(kind.0, RELAY_LIST | INBOX_LIST) || event.pubkey() == self.follower() {
            groups.push(&[INDEXER]);
        }
        let mut relays = Vec::new();
        for group in groups {
            let certain = group.choose(&mut self.rng);
            for relay in group {
                if certain == Some(relay) || self.rng.random_bool(REPLICATION_PROBABILITY) {
                    push_unique(&mut relays, *relay);
                }
            }
        }
        self.store_on(event, relays)
    }

    fn store_on(&mut self, event: Event, relays: Vec<usize>) -> Placed {
        for relay in &relays {
            self.relay_events[*relay].push(event.clone());
        }
        Placed { event, relays }
    }
}

impl Person {
    /// The author's write relays, or the indexer if the author has no relay list.
    fn outboxes(&self) -> &[usize] {
        if self.write.is_empty() { &[INDEXER] } else { &self.write }
    }

    fn mention_relays(&self) -> &[usize] {
        if self.read.is_empty() { &[INDEXER] } else { &self.read }
    }

    fn sign(&self, created_at: u64, kind: u16, tags: &[Vec<String>], content: &str) -> Event {
        UnsignedEvent::new(&self.author, created_at, kind, tags, content).sign(&self.author)
    }

    /// Signs the author's NIP-65 relay list and NIP-17 inbox relay list, omitting empty ones.
    fn lists(&self, urls: &[String]) -> Vec<Event> {
        let tag = |name: &str, relay: &usize| vec![name.to_owned(), urls[*relay].clone()];
        let only_read = self.read.iter().filter(|relay| !self.write.contains(relay));
        let mut relays = Vec::new();
        for relay in self.write.iter().chain(only_read) {
            let mut entry = tag("r", relay);
            if !self.read.contains(relay) {
                entry.push("write".to_owned());
            } else if !self.write.contains(relay) {
                entry.push("read".to_owned());
            }
            relays.push(entry);
        }
        let inboxes = self.inbox.iter().map(|relay| tag("relay", relay)).collect();
        [(RELAY_LIST, relays), (INBOX_LIST, inboxes)]
            .into_iter()
            .filter(|(_, tags)| !tags.is_empty())
            .map(|(kind, tags)| self.sign(LISTS_CREATED_AT, kind, &tags, ""))
            .collect()
    }
}

fn has_relay_list(author: usize) -> bool {
    !(author + 1).is_multiple_of(NO_RELAY_LIST_ONE_IN)
}

fn push_unique(relays: &mut Vec<usize>, relay: usize) {
    if !relays.contains(&relay) {
        relays.push(relay);
    }
}

/// The keys in an event's `p` and `P` tags.
fn mentions(event: &Event) -> impl Iterator<Item = PubKey> {
    event.view().letter_tags().filter_map(|tag| match tag {
        (b'p' | b'P', TagStr::Hex(key)) => Some(PubKey(*key)),
        _ => None,
    })
}
