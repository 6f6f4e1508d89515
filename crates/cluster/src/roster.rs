//! Which node calls a host for the collectors. No IO.
//!
//! Each node scores every host with each node that is present, and the highest score wins (rendezvous
//! hashing). So nodes agree without a message, and a node that goes or comes moves only its own hosts.
//! While they disagree on who is present, a host is called twice or a little later; no event is lost.

use std::collections::HashMap;
use std::time::Instant;

use ring::digest::{Context, SHA256};

use crate::limits::TAKEOVER_AFTER;

/// The nodes that are missed, by their URLs. A node of which nothing is known counts as present, so
/// nodes that start together do not each call every host.
#[derive(Clone, Debug, Default)]
pub struct Roster {
    missed_since: HashMap<String, Instant>,
}

impl Roster {
    /// Notes that a node has answered, and does its part.
    pub fn mark_present(&mut self, node: &str) {
        self.missed_since.remove(node);
    }

    /// Notes that a node has not answered, or does not do its part.
    pub fn mark_missed(&mut self, node: &str, now: Instant) {
        self.missed_since.entry(node.to_owned()).or_insert(now);
    }

    /// Whether the node `own` calls this host, rather than one of the `others`.
    pub fn is_caller(&self, host: &str, own: &str, others: &[String], now: Instant) -> bool {
        let own_score = score(host, own);
        let mut present = others.iter().filter(|node| self.is_present(node, now));
        present.all(|node| score(host, node) < own_score)
    }

    fn is_present(&self, node: &str, now: Instant) -> bool {
        self.missed_since.get(node).is_none_or(|since| now < *since + TAKEOVER_AFTER)
    }
}

/// Nodes of different releases must compute the same.
fn score(host: &str, node: &str) -> u128 {
    let mut hash = Context::new(&SHA256);
    for part in [node, " ", host] {
        hash.update(part.as_bytes());
    }
    u128::from_be_bytes(*hash.finish().as_ref().first_chunk().expect("a hash is longer"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: [&str; 3] = ["ws://a", "ws://b", "ws://c"];

    /// The one node among `running` that calls each of 3,000 hosts.
    fn callers(
        roster: &Roster,
        running: &[&'static str],
        now: Instant,
    ) -> Vec<Option<&'static str>> {
        let caller = |number| {
            let host = format!("relay{number}.example");
            let mut callers = running.iter().copied().filter(|own| {
                let others = NODES.into_iter().filter(|node| node != own).map(str::to_owned);
                roster.is_caller(&host, own, &others.collect::<Vec<_>>(), now)
            });
            let first = callers.next();
            assert_eq!(callers.next(), None, "{host} is called twice");
            first
        };
        (0..3_000).map(caller).collect()
    }

    #[test]
    fn nodes_that_know_nothing_yet_divide_the_hosts_evenly() {
        let callers = callers(&Roster::default(), &NODES, Instant::now());
        assert!(!callers.contains(&None));
        for node in NODES {
            let hosts = callers.iter().filter(|caller| **caller == Some(node)).count();
            assert!((900..1_100).contains(&hosts), "{node} has {hosts}");
        }
    }

    #[test]
    fn only_the_hosts_of_a_missed_node_move_and_they_return_with_it() {
        let start = Instant::now();
        let late = start + TAKEOVER_AFTER;
        let mut roster = Roster::default();
        let before = callers(&roster, &NODES, start);
        roster.mark_missed("ws://c", start);
        roster.mark_missed("ws://c", start + TAKEOVER_AFTER / 2);
        assert_eq!(callers(&roster, &NODES, start + TAKEOVER_AFTER / 2), before);

        for (was, is) in before.iter().zip(callers(&roster, &NODES[..2], late)) {
            assert!(is.is_some() && (is == *was || *was == Some("ws://c")), "{was:?} to {is:?}");
        }
        roster.mark_present("ws://c");
        assert_eq!(callers(&roster, &NODES, late), before);
    }

    #[test]
    fn score_is_the_same_in_every_release() {
        assert_eq!(score("relay.example", "ws://a"), 0xda40f16c_c420a71e_7b86160d_aa431edb);
    }
}
