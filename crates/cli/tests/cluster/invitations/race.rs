//! Sends concurrent membership requests to all nodes, while killing and restarting nodes.
//!
//! A round's requests run concurrently, and all finish before the next round starts, so only
//! requests in the same round can race.

use std::thread;
use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;
use zeolite_testkit::{TestDir, TestRng, eventually, for_seeds, scaled};

use super::convergence::MembershipView;
use super::{PRIVATE_SETTINGS, join, leave, people_factory};
use crate::nats::Nats;
use crate::{Cluster, test_dir};

const REQUESTS_PER_ROUND: usize = 8;

/// Rounds use a sliding window of this many users, so that later rounds can't mask a lost update.
const PEOPLE_PER_ROUND: usize = 6;

const LEAKED_CODE: &str = "code-that-is-revoked";
const ROLE: &str = "helper";

/// Long enough for the nodes to sign any pending change, which takes up to two seconds.
const SETTLE_TIME: Duration = Duration::from_secs(3);

fn rounds() -> usize {
    10 + scaled(50) as usize
}

/// A membership operation. Each `usize` is a user's index.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Request {
    Join(usize),
    Leave(usize),
    Ban(usize),
    Assign(usize),
    Unassign(usize),
    CreateRole(usize),
    EditRole(usize),
    Revoke,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Outcome {
    Acknowledged,
    /// The node rejected the request, or reported a duplicate.
    NoEffect,
    /// The node may have been killed before or after applying the request.
    Unknown,
}

#[derive(Debug)]
struct Attempt {
    round: usize,
    request: Request,
    outcome: Outcome,
}

/// A node's URL and store path, which stay valid across restarts.
struct NodeAddress {
    url: String,
    store: String,
}

fn has_leaked_code(person: usize) -> bool {
    person.is_multiple_of(5)
}

/// Each of the others has a code of their own, because a ban closes it.
fn own_code(person: usize) -> String {
    format!("code-of-person-{person}")
}

impl Request {
    fn random(rng: &mut TestRng, round: usize) -> Self {
        let person = round + rng.random_range(0..PEOPLE_PER_ROUND);
        match rng.random_range(0..40) {
            0..20 => Self::Join(person),
            20..30 => Self::Leave(person),
            30 => Self::Ban(person),
            31..36 => Self::Assign(person),
            36..38 => Self::Unassign(person),
            38 => Self::CreateRole(person),
            _ => Self::EditRole(person),
        }
    }

    fn send(self, node: &NodeAddress, shell: &TestDir) -> Outcome {
        let key = |person| people_factory().pubkey(person);
        let administer = |words: String| {
            let output = shell.run(&format!("admin {words} --db {}", node.store));
            if output.code == 0 { Outcome::Acknowledged } else { Outcome::Unknown }
        };
        let answer = match self {
            Self::Join(person) if has_leaked_code(person) => join(&node.url, person, LEAKED_CODE),
            Self::Join(person) => join(&node.url, person, &own_code(person)),
            Self::Leave(person) => leave(&node.url, person),
            Self::Ban(person) => return administer(format!("banpubkey {}", key(person))),
            Self::Assign(person) => {
                return administer(format!("assignrole {} {ROLE}", key(person)));
            }
            Self::Unassign(person) => {
                return administer(format!("unassignrole {} {ROLE}", key(person)));
            }
            Self::CreateRole(person) => return administer(format!("createrole of-{person}")),
            Self::EditRole(person) => return administer(format!("editrole {ROLE} by-{person}")),
            Self::Revoke => return administer(format!("revokeclaim {LEAKED_CODE}")),
        };
        let Ok(answer) = answer else { return Outcome::Unknown };
        match answer.split_once(':') {
            Some(("info", _)) => Outcome::Acknowledged,
            Some(("duplicate" | "restricted", _)) => Outcome::NoEffect,
            _ if answer.contains("catching up") => Outcome::NoEffect,
            _ => panic!("{self:?}: {answer}"),
        }
    }
}

struct History(Vec<Attempt>);

impl History {
    /// The last round in which the request was acknowledged.
    fn acknowledged(&self, request: Request) -> Option<usize> {
        let is_match = |it: &&Attempt| it.request == request && it.outcome == Outcome::Acknowledged;
        self.0.iter().rfind(is_match).map(|attempt| attempt.round)
    }

    /// The last round in which the request may have had an effect.
    fn maybe_applied(&self, request: Request) -> Option<usize> {
        let is_match = |it: &&Attempt| it.request == request && it.outcome != Outcome::NoEffect;
        self.0.iter().rfind(is_match).map(|attempt| attempt.round)
    }

    /// Whether the user must end up as a member, or `None` if that depends on a race.
    fn membership(&self, person: usize) -> Option<bool> {
        let join = Request::Join(person);
        let leave = Request::Leave(person);
        let ban = Request::Ban(person);
        let is_out = has_leaked_code(person)
            || self.acknowledged(ban).is_some()
            || self.maybe_applied(join).is_none()
            || self.acknowledged(leave) > self.maybe_applied(join);
        if is_out {
            return Some(false);
        }
        let is_in = self.maybe_applied(ban).is_none()
            && self.acknowledged(join) > self.maybe_applied(leave);
        is_in.then_some(true)
    }

    fn assert_consistent_with(&self, view: &MembershipView) {
        let mut people = people_factory();
        let mut checked = 0;
        for person in 0..rounds() + PEOPLE_PER_ROUND {
            let about = [Request::Join, Request::Leave, Request::Ban, Request::Assign];
            let about = about.map(|request| request(person));
            let attempts = Vec::from_iter(self.0.iter().filter(|it| about.contains(&it.request)));
            let roles = view.members.get(&people.pubkey(person));
            if let Some(is_member) = self.membership(person) {
                assert_eq!(roles.is_some(), is_member, "person {person} after {attempts:#?}");
                checked += usize::from(is_member);
            }
            let ends = [Request::Unassign(person), Request::Leave(person)];
            let assigned = self.acknowledged(Request::Assign(person));
            if let Some(roles) = roles
                && ends.into_iter().all(|end| assigned > self.maybe_applied(end))
            {
                assert!(roles.contains(ROLE), "person {person} after {attempts:#?}");
            }
            if self.acknowledged(Request::CreateRole(person)).is_some() {
                assert!(view.labels().contains_key(format!("of-{person}").as_str()));
            }
        }
        assert!(checked > 0, "no join was acknowledged without a race");
    }
}

fn running_nodes(cluster: &Cluster) -> Vec<usize> {
    (0..3).filter(|node| cluster.nodes[*node].is_some()).collect()
}

/// Randomly kills a node, restarts one, or does nothing. Never kills the last running node.
fn kill_or_restart_node(cluster: &mut Cluster, rng: &mut TestRng) {
    let node = rng.random_range(0..3);
    let running = running_nodes(cluster);
    // Sleep briefly to hit requests in flight, which mostly take a few milliseconds.
    thread::sleep(Duration::from_micros(rng.random_range(0..15_000)));
    if !running.contains(&node) {
        cluster.start(node);
    } else if running.len() > 1 && rng.random_bool(0.3) {
        cluster.kill(node);
    }
}

fn run_race(cluster: &mut Cluster, rng: &mut TestRng) -> History {
    let shell = &test_dir();
    let addresses = [0, 1, 2].map(|node| NodeAddress {
        url: cluster[node].url.clone(),
        store: cluster.dir.path(&node.to_string()).display().to_string(),
    });
    let rounds = rounds();
    let revocation_round = rng.random_range(rounds / 4..rounds / 2);
    let mut history = History(Vec::new());
    for round in 0..rounds {
        let mut requests: Vec<_> =
            (0..REQUESTS_PER_ROUND).map(|_| Request::random(rng, round)).collect();
        if round >= revocation_round && history.acknowledged(Request::Revoke).is_none() {
            requests[0] = Request::Revoke;
        }
        let running = running_nodes(cluster);
        thread::scope(|scope| {
            let mut threads = Vec::new();
            for request in requests {
                let node = &addresses[*running.choose(rng).expect("one node runs")];
                let attempt =
                    move || Attempt { round, request, outcome: request.send(node, shell) };
                threads.push(scope.spawn(attempt));
            }
            kill_or_restart_node(cluster, rng);
            history.0.extend(threads.into_iter().map(|it| it.join().expect("a known answer")));
        });
        // Spread the rounds out, so that the nodes' once-a-second sync and signing overlap them.
        thread::sleep(Duration::from_millis(rng.random_range(0..100)));
    }
    assert!(history.acknowledged(Request::Revoke).is_some());
    history
}

fn assert_race_converges(nats: Option<&Nats>, rng: &mut TestRng) {
    // Raise the wrong-code limit: all users share one IP, and many will use the revoked code.
    let config = format!("{PRIVATE_SETTINGS}\nwrong_codes_per_min = 1000");
    let mut cluster = Cluster::new(nats, &config).started();
    for person in (0..rounds() + PEOPLE_PER_ROUND).filter(|it| !has_leaked_code(*it)) {
        cluster.run(0, &format!("admin createclaim {}", own_code(person)));
    }
    cluster.run(1, &format!("admin createclaim {LEAKED_CODE}"));
    cluster.run(2, &format!("admin createrole {ROLE}"));

    let history = run_race(&mut cluster, rng);
    let running = running_nodes(&cluster);
    (0..3).filter(|node| !running.contains(node)).for_each(|node| cluster.start(node));

    let mut view = cluster.await_agreement();
    eventually("the nodes stop signing", || {
        thread::sleep(SETTLE_TIME);
        let earlier = std::mem::replace(&mut view, cluster.await_agreement());
        earlier == view
    });
    history.assert_consistent_with(&view);
}

#[test]
fn membership_converges_after_concurrent_requests_and_kills() {
    for_seeds(1, |rng| assert_race_converges(None, rng));
}

#[test]
fn membership_converges_after_concurrent_requests_and_kills_with_nats() {
    for_seeds(1, |rng| {
        let Some(nats) = Nats::started() else { return };
        assert_race_converges(Some(&nats), rng);
    });
}
