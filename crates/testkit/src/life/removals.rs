//! Checks that what an author removed stays removed in a filtered copy, and after a restore.
//!
//! A mirror in the source relay uploads to the copy, or one in the copy downloads from it. Its filter
//! has tags, ids or `until`. In each round, authors publish and then remove events, perhaps while the
//! copy is down. The copy must end up with the remaining matches, the requests that removed the others,
//! and nothing else. It learns its URL only in a random round.

use std::fs;
use std::thread;

use rand::{RngExt, SeedableRng};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::machine::{Binaries, Machine, send_signal};
use super::relay::Relay;
use super::{DAY, HOUR, pick, report_failure};
use crate::{Factory, Ids, RelayProcess, TestRng, id_of, ids_of};

const COPY_URL: &str = "wss://copy.example";
const ROUNDS: usize = 3;
const POSTS_PER_ROUND: usize = 6;

/// A mirror must catch up within this many steps, which total less than its audit interval.
const SETTLE_STEPS_MAX: u32 = 100;
const SETTLE_STEP_S: u64 = 20;

#[derive(Clone, Copy, Debug)]
enum Host {
    Source,
    Copy,
    Collector,
}

/// An event, and the request with which its author removes it. Each has an author of its own.
struct Post {
    event: Value,
    is_match: bool,
    request: Option<Value>,
    needs_url: bool,
}

pub(super) struct RemovalStory {
    seed: u64,
    rng: TestRng,
    factory: Factory,
    /// Indexed by [`Host`].
    relays: [Relay; 3],
    machine: Machine,
    posts: Vec<Post>,
    knows_url: bool,
    trace: Vec<String>,
}

impl RemovalStory {
    pub(super) fn new(binaries: &Binaries, seed: u64) -> Self {
        Self {
            seed,
            rng: TestRng::seed_from_u64(seed),
            factory: Factory::new(seed),
            relays: std::array::from_fn(|_| Relay::new()),
            machine: Machine::new(binaries),
            posts: Vec::new(),
            knows_url: false,
            trace: Vec::new(),
        }
    }

    pub(super) fn simulate(&mut self) {
        let until = self.machine.now() - DAY;
        self.posts = (0..ROUNDS * POSTS_PER_ROUND).map(|author| self.post(author, until)).collect();
        let copy_config = self.start_mirror(until);
        let url_round = self.rng.random_range(0..ROUNDS);
        for round in 0..ROUNDS {
            let published = (round + 1) * POSTS_PER_ROUND;
            for post in &self.posts[published - POSTS_PER_ROUND..published] {
                self.relay(Host::Source).endpoint.client().publish(&post.event);
            }
            self.check_copy(published);
            let is_down = self.rng.random();
            if is_down {
                self.stop(Host::Copy);
            }
            for _ in 0..POSTS_PER_ROUND {
                let author = self.rng.random_range(0..published);
                self.author_removes(author, until);
            }
            let seconds = pick(&mut self.rng, &[1, 2 * HOUR, 9 * DAY]);
            self.trace.push(format!("{seconds} s pass; the copy is down: {is_down}"));
            self.machine.skip(seconds);
            if round == url_round {
                self.trace.push("the operator sets relay.urls".to_owned());
                self.configure(Host::Copy, &format!("relay.urls = ['{COPY_URL}']\n{copy_config}"));
                self.knows_url = true;
            }
            if is_down {
                self.start(Host::Copy);
            } else if round == url_round {
                let reload = self.machine.command("reload --config Copy.toml").output();
                assert!(reload.expect("a process").status.success(), "the reload fails");
            }
            self.check_copy(published);
        }
        self.check_inexact_expiration();
        self.check_restore();
    }

    /// An event that matches all of the possible filters, or none of them.
    fn post(&mut self, author: usize, until: u64) -> Post {
        let is_match = self.rng.random_ratio(3, 4);
        let (topic, created_at) = if is_match { ("tea", until) } else { ("coffee", until + 1) };
        let draft = self.factory.draft(author).kind(pick(&mut self.rng, &[1, 30_023]));
        let event = draft.at(created_at).tag(&["t", topic]).tag(&["d", "post"]).build();
        Post { event, is_match, request: None, needs_url: false }
    }

    /// Starts the source and the copy. Returns the copy's configuration.
    fn start_mirror(&mut self, until: u64) -> String {
        let matches = self.posts.iter().filter(|post| post.is_match).map(|post| &post.event);
        let filters = [
            json!({"kinds": [1, 5, 30_023], "#t": ["tea"]}),
            json!({"ids": ids_of(matches)}),
            json!({"until": until}),
        ];
        let filter = &filters[self.rng.random_range(0..filters.len())];
        let mode = pick(&mut self.rng, &["auto", "req"]);
        let (dir, upstream) = pick(&mut self.rng, &[("down", Host::Source), ("up", Host::Copy)]);
        let url = &self.relay(upstream).endpoint.url;
        let table = format!(
            "[[mirror]]\nurl = '{url}'\ndir = '{dir}'\nmode = '{mode}'\nfilter = '{filter}'"
        );
        self.trace.push(table.clone());
        let (source, copy) = if dir == "up" { (&table[..], "") } else { ("", &table[..]) };
        for (host, config) in [(Host::Source, source), (Host::Copy, copy)] {
            self.configure(host, config);
            self.start(host);
        }
        copy.to_owned()
    }

    fn author_removes(&mut self, author: usize, until: u64) {
        let Post { event, request: None, .. } = &self.posts[author] else { return };
        let address = format!("30023:{}:post", self.factory.pubkey(author));
        let (kind, tag) = match self.rng.random_range(0..5) {
            0 => (62, ["relay", "ALL_RELAYS"].map(str::to_owned)),
            1 => (62, ["relay", COPY_URL].map(str::to_owned)),
            2 | 3 if event["kind"] == 30_023 => (5, ["a".to_owned(), address]),
            _ => (5, ["e".to_owned(), id_of(event)]),
        };
        let created_at = pick(&mut self.rng, &[self.machine.now(), until + 2]);
        let request =
            self.factory.draft(author).kind(kind).at(created_at).tags(json!([tag])).build();
        self.trace.push(format!("author {author} sends {request}"));
        let needs_url = tag[1] == COPY_URL;
        let response = self.relay(Host::Source).endpoint.client().try_publish(&request);
        let (is_accepted, reason) = response.expect("the source responds");
        assert_eq!(is_accepted, !needs_url, "only a request that is obeyed is accepted: {reason}");
        self.posts[author].request = Some(request);
        self.posts[author].needs_url = needs_url;
    }

    fn check_copy(&mut self, published: usize) {
        let mut expected = Ids::new();
        for post in self.posts[..published].iter().filter(|post| post.is_match) {
            expected.extend(post.request.as_ref().map(id_of));
            if post.request.is_none() || (post.needs_url && !self.knows_url) {
                expected.insert(id_of(&post.event));
            }
        }
        self.settle(|story| story.ids(Host::Copy) == expected);
        assert_eq!(self.ids(Host::Copy), expected, "the copy");
    }

    fn check_inexact_expiration(&mut self) {
        let now = self.machine.now();
        let value = format!("{}{}", now + 60, pick(&mut self.rng, &[".5", ".0", "e0"]));
        let note =
            self.factory.draft(self.posts.len()).at(now).tag(&["expiration", &value]).build();
        self.relay(Host::Source).endpoint.client().try_publish(&note).expect("a response");
        self.machine.skip(120);
        assert!(!self.ids(Host::Source).contains(&id_of(&note)), "{value} never expires");
    }

    /// An author edits an article and deletes the edit between two runs of a restoring collector.
    fn check_restore(&mut self) {
        let (author, now) = (self.posts.len() + 1, self.machine.now());
        let [source, copy] =
            [Host::Source, Host::Copy].map(|it| self.relay(it).endpoint.url.clone());
        let names_kind = self.rng.random();
        let mut sign = |kind, age_s: u64, tags| {
            self.factory.draft(author).kind(kind).at(now - age_s).tags(tags).build()
        };
        let [first, other, second] = [(9, "essay"), (9, "other"), (8, "essay")]
            .map(|(age_s, name)| sign(30_023, age_s, json!([["d", name]])));
        let mut tags = vec![json!(["e", second["id"]])];
        if names_kind {
            tags.push(json!(["k", "30023"]));
        }
        let deletion = sign(5, 7, tags.into());
        let old_list = sign(10_002, 9, json!([["r", source]]));
        let new_list = sign(10_002, 6, json!([["r", source], ["r", copy]]));
        self.trace.push(format!("a collector restores around {deletion}"));

        let key = self.factory.pubkey(author);
        let table = format!("[[mirror]]\nurl = '{source}'\npeople = ['{key}']\n");
        self.configure(Host::Collector, &format!("{table}allow_private = true\nrestore = true"));
        self.relay(Host::Source).endpoint.client().publish_all(&[
            old_list,
            first.clone(),
            other.clone(),
        ]);
        self.start(Host::Collector);
        self.settle(|story| {
            let confirmed = fs::read_to_string(story.machine.dir.path("Collector/public-ids.txt"));
            confirmed.is_ok_and(|ids| ids.contains(&id_of(&first)))
        });
        self.stop(Host::Collector);
        let mut client = self.relay(Host::Source).endpoint.client();
        [second, deletion, new_list].iter().for_each(|event| client.publish(event));
        self.start(Host::Collector);
        self.settle(|story| story.ids(Host::Copy).contains(&id_of(&other)));
        self.machine.await_idle();
        let restored = self.ids(Host::Copy);
        assert!(restored.contains(&id_of(&other)), "the restore leaves out an intact article");
        assert!(!restored.contains(&id_of(&first)), "the restore revives a deleted article");
    }

    /// Lets time pass until the condition holds, or a mirror has had long enough.
    fn settle(&mut self, is_done: impl Fn(&Self) -> bool) {
        for _ in 0..SETTLE_STEPS_MAX {
            self.machine.await_idle();
            if is_done(self) {
                return;
            }
            self.machine.skip(SETTLE_STEP_S);
        }
    }

    fn relay(&self, host: Host) -> &Relay {
        &self.relays[host as usize]
    }

    fn ids(&self, host: Host) -> Ids {
        ids_of(&self.relay(host).endpoint.client().query("all", &json!({})))
    }

    fn configure(&self, host: Host, settings: &str) {
        let listen = self.relay(host).endpoint.addr;
        let config = format!("db = '{host:?}'\nlisten = '{listen}'\n{settings}");
        self.machine.dir.write(&format!("{host:?}.toml"), config);
    }

    fn start(&mut self, host: Host) {
        let mut command = self.machine.command(&format!("serve --config {host:?}.toml"));
        self.relays[host as usize].process = Some(RelayProcess::start(&mut command));
    }

    fn stop(&mut self, host: Host) {
        let mut process = self.relays[host as usize].process.take().expect("it is running");
        send_signal(process.pid(), Signal::TERM);
        assert!(process.wait().success(), "{host:?}: {}", process.log());
    }
}

impl Drop for RemovalStory {
    fn drop(&mut self) {
        if thread::panicking() {
            let names = ["source", "copy", "collector"].into_iter().zip(&self.relays);
            let logs =
                names.filter_map(|(name, relay)| Some((name, relay.process.as_ref()?.log())));
            report_failure(self.seed, &self.trace, logs);
        }
    }
}
