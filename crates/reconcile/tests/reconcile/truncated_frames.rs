//! Frames that fill up during a split. The closing fingerprint must start at the last bound
//! written. Older peers get this wrong and miss items, which repeating the session then finds.

use std::collections::BTreeSet;

use crate::support::peers::{BuggyPeer, InitiatorPeer, ReferencePeer, ResponderPeer, ZeolitePeer};
use crate::support::{assert_exact, difference, numbered_item, pairs, session};
use zeolite_reconcile::{SetItem, SortedSet};

/// Twelve groups of 32 items that differ, then 40 items which only the first set has. The frame of
/// 4,096 bytes is full before all groups are split.
fn differing_groups_with_tail() -> (Vec<SetItem>, Vec<SetItem>) {
    let (mut first, mut second) = (Vec::new(), Vec::new());
    for group in 0..12 {
        for index in 0..32 {
            let time = 1_000 + 100 * group + index;
            let number = 1_000 * (group + 1) + index;
            let shared = numbered_item(time, number);
            first.push(if index % 2 == 0 { numbered_item(time, number + 500) } else { shared });
            second.push(shared);
        }
    }
    first.extend((0..40).map(|index| numbered_item(5_000 + index, 50_000 + index)));
    (first, second)
}

/// Reproduces the case in which the reference missed items (nostrdevkit/negentropy issue 15): both
/// sides' frames are truncated at a point where one side has no items.
fn sets_truncating_both_frames() -> (Vec<SetItem>, Vec<SetItem>) {
    let mut numbers = 1..;
    let mut item = |time| numbered_item(time, numbers.next().expect("endless"));
    let (mut client, mut server) = (Vec::new(), Vec::new());
    let shared: Vec<SetItem> = (0..1_500).map(|index| item(1_000 + index * 10)).collect();
    server.extend((0..15).map(|index| item(1_005 + index * 1_000)));
    for group in 0..2 {
        client.extend((0..35).map(|index| item(1_201 + group * 1_000 + index % 8)));
    }
    let late: Vec<SetItem> = (0..40).map(|index| item(15_900 + index * 2)).collect();
    server.push(item(15_999));
    client.extend((0..110).map(|index| item(50_000 + index * 10)));
    for side in [&mut client, &mut server] {
        side.extend(shared.iter().chain(&late));
        side.sort_unstable();
    }
    (client, server)
}

fn scenarios() -> Vec<(String, Vec<SetItem>, Vec<SetItem>)> {
    let mut scenarios = Vec::new();
    for (name, (first, second)) in [
        ("groups and a tail", differing_groups_with_tail()),
        ("both cut", sets_truncating_both_frames()),
    ] {
        scenarios.push((name.to_owned(), first.clone(), second.clone()));
        scenarios.push((format!("{name}, swapped"), second, first));
    }
    for seed in 20..24 {
        let pairs = pairs(seed, 1_500).into_iter();
        scenarios.extend(pairs.map(|pair| (pair.name.to_owned(), pair.ours, pair.theirs)));
    }
    scenarios
}

#[test]
fn correct_peers_find_all_differences_despite_truncation() {
    for (name, first, second) in scenarios() {
        for (ours, theirs) in [(4_096, 4_096), (4_096, 4_767), (4_096, 0), (0, 4_096)] {
            let outcome =
                session(&mut ZeolitePeer::new(&first, ours), &ZeolitePeer::new(&second, theirs));
            assert_exact(&outcome, &first, &second, &name);
            let outcome =
                session(&mut ZeolitePeer::new(&first, ours), &ReferencePeer::new(&second, theirs));
            assert_exact(&outcome, &first, &second, &name);
            let outcome =
                session(&mut ReferencePeer::new(&first, ours), &ZeolitePeer::new(&second, theirs));
            assert_exact(&outcome, &first, &second, &name);
        }
    }
}

/// Confirms that `BuggyPeer` has the bug; otherwise the next test would prove nothing.
#[test]
fn buggy_peer_misses_differences() {
    let (first, second) = sets_truncating_both_frames();
    let outcome = session(&mut BuggyPeer::new(&first, 4_096), &BuggyPeer::new(&second, 4_767));
    assert_ne!(outcome.have, difference(&first, &second));
}

/// Reconciles and exchanges items until a session finds no difference. Returns the session count.
fn sync_until_converged(
    mut first: BTreeSet<SetItem>,
    mut second: BTreeSet<SetItem>,
    initiator: &dyn Fn(&[SetItem]) -> Box<dyn InitiatorPeer>,
    responder: &dyn Fn(&[SetItem]) -> Box<dyn ResponderPeer>,
    name: &str,
) -> usize {
    for sessions in 1..20 {
        let items = |set: &BTreeSet<SetItem>| set.iter().copied().collect::<Vec<SetItem>>();
        let outcome = session(&mut *initiator(&items(&first)), &*responder(&items(&second)));
        let carry = |from: &BTreeSet<SetItem>, ids: &BTreeSet<_>| {
            from.iter().filter(|item| ids.contains(&item.id)).copied().collect::<Vec<SetItem>>()
        };
        let (up, down) = (carry(&first, &outcome.have), carry(&second, &outcome.need));
        if up.is_empty() && down.is_empty() {
            assert!(first == second, "{name}: the last session finds nothing, yet sets differ");
            return sessions;
        }
        second.extend(up);
        first.extend(down);
    }
    panic!("{name}: no end");
}

#[test]
fn repeated_sessions_converge_with_buggy_peer() {
    for (name, first, second) in scenarios() {
        let (first, second) = (BTreeSet::from_iter(first), BTreeSet::from_iter(second));
        let sessions = sync_until_converged(
            first.clone(),
            second.clone(),
            &|items| Box::new(ZeolitePeer::new(items, 4_096)),
            &|items| Box::new(BuggyPeer::new(items, 4_767)),
            &name,
        );
        assert!(sessions <= 4, "{name}: {sessions} sessions as initiator");
        let sessions = sync_until_converged(
            first,
            second,
            &|items| Box::new(BuggyPeer::new(items, 4_096)),
            &|items| Box::new(ZeolitePeer::new(items, 4_767)),
            &name,
        );
        assert!(sessions <= 4, "{name}: {sessions} sessions as responder");
    }
}

/// A truncated frame must not close with the empty set's fingerprint, which could falsely match at
/// a buggy peer.
#[test]
fn truncated_frame_never_has_empty_set_fingerprint() {
    let (first, second) = differing_groups_with_tail();
    let first: SortedSet = first.into_iter().collect();
    let mut initiator = zeolite_reconcile::Initiator::new(crate::support::peers::limit(4_096));
    let mut message = initiator.start(&first).expect("infallible set");
    let responder = ZeolitePeer::new(&second, 4_096);
    loop {
        let response = responder.respond(&message);
        for part in [&message, &response] {
            for range in zeolite_reconcile::Ranges::new(part).expect("valid message") {
                let nothing = zeolite_reconcile::Fingerprint::new(&zeolite_reconcile::Sum::ZERO, 0);
                assert_ne!(range.body, zeolite_reconcile::Body::Fingerprint(nothing));
            }
        }
        let step = initiator.step(&first, &response).expect("valid response");
        let Some(next) = step.next else { break };
        message = next;
    }
}

/// The client's second request is truncated. The response to it consists of id lists, which need
/// no follow-up, so it may fill the responder's whole frame.
#[test]
fn scattered_differences_take_no_more_rounds_than_with_the_reference_responder() {
    let server: Vec<SetItem> = (0..100_000).map(|index| numbered_item(index, index)).collect();
    let client: Vec<SetItem> =
        server.iter().filter(|item| item.timestamp % 100 != 0).copied().collect();
    let mut initiator = ReferencePeer::new(&client, 60_000);
    let reference = session(&mut initiator, &ReferencePeer::new(&server, 500_000));
    let ours = session(&mut initiator, &ZeolitePeer::new(&server, 500_000));
    assert_exact(&ours, &client, &server, "1 % scattered");
    assert!(ours.rounds() <= reference.rounds(), "{} rounds", ours.rounds());
}
