//! Replication combined with size limits, retention rules and quotas.

use serde_json::json;
use zeolite_testkit::{BASE, Factory, eventually, id_of, ids_of, notes, now};

use super::nats::Nats;
use super::{Cluster, PUBLIC_URL};

#[test]
fn node_refetches_evicted_events_once_space_is_freed() {
    let mut cluster = Cluster::new(None, "");
    cluster.flags[0] = "--set store.events_bytes_max=1MiB --set store.retention_s=1".to_owned();
    let cluster = cluster.started();
    let mut factory = Factory::new(1);
    let mut large = |kind, at| factory.draft(0).kind(kind).at(at).padded_to(100_000).build();
    let oldest = large(1, BASE);
    let newer: Vec<_> = (1..=10).map(|at| large(7, BASE + at)).collect();
    let mut client = cluster[1].client();
    client.publish(&oldest);
    for node in [0, 2] {
        cluster.await_events(node, [&oldest]);
    }
    client.publish_all(&newer);
    eventually("the oldest is removed", || cluster.run(0, "scan {\"kinds\":[1]}").is_empty());
    cluster.run(1, "delete {\"kinds\":[7]}");
    cluster.await_events(0, [&oldest]);
}

#[test]
fn full_node_downloads_missed_profiles_and_deletions_but_nothing_that_it_has_evicted() {
    let mut cluster = Cluster::new(None, "");
    cluster.flags[0] = "--set store.events_bytes_max=1MiB --set store.retention_s=1".to_owned();
    let mut factory = Factory::new(1);
    let note =
        |nth: u64| factory.draft(nth as usize % 20).at(BASE + nth * 600).padded_to(4_000).build();
    cluster.dir.write_lines("notes", &Vec::from_iter((1..=1_000).map(note)));
    (0..3).for_each(|node| _ = cluster.run(node, "import notes"));
    cluster = cluster.started();
    eventually("it has evicted", || cluster.ids(0).len() < 300);
    cluster[0].signal("TERM");
    cluster.nodes[0].take().unwrap().wait();

    let target = id_of(&notes(2, BASE, 1)[0]);
    let missed =
        [0, 5].map(|kind| factory.draft(0).kind(kind).at(BASE).tag(&["e", &target]).build());
    cluster[1].client().publish_all(&missed);
    let sent_bytes = |cluster: &Cluster| -> u64 {
        (1..3).map(|node| cluster[node].metric("zeolite_sent_bytes_total")).sum()
    };
    let before = sent_bytes(&cluster);
    cluster.start(0);
    cluster.await_health(0, "ok");
    let ids = cluster.ids(0);
    assert!(missed.iter().all(|event| ids.contains(&id_of(event))));
    // Both peers hold 3 MB that node 0 evicted. Allow for the events that a sync pass samples.
    let downloaded = sent_bytes(&cluster) - before;
    assert!(downloaded < 2_000_000, "{downloaded} bytes");
}

#[test]
fn events_that_retention_rejects_are_not_reported_as_a_difference() {
    let mut cluster = Cluster::new(None, "");
    let mut forged = notes(1, now(), 1);
    forged[0]["sig"] = notes(2, BASE, 1)[0]["sig"].clone();
    cluster.dir.write_lines("events", &[&forged[..], &notes(3, BASE, 20)].concat());
    cluster.run(1, "import --no-verify events");
    (1..3).for_each(|node| cluster.start(node));
    let config = std::fs::read_to_string(cluster.dir.path("all.toml")).unwrap();
    cluster.dir.write("all.toml", config + "[[retention]]\nage_s_max = 3600");
    cluster.start(0);
    cluster.await_health(0, "ok");
    cluster[1].client().publish_all(&notes(4, BASE, 20));

    cluster.await_problem_logged(0, "nodes_differ", &id_of(&forged[0]));
    let log = cluster[0].log();
    let mut reports = log.lines().filter(|line| line.contains("the nodes differ"));
    assert!(reports.all(|line| line.contains("at least 1 events")), "{log}");
}

/// A member's gift wraps total three times the quota, which must apply only to the non-member's.
fn check_member_gift_wraps_survive_replacing_all_nodes(nats: Option<&Nats>) {
    let mut factory = Factory::new(1);
    let member = factory.pubkey(0);
    let policy = format!(
        "[policy]\nauthors_only = true\nauthors = ['{member}']\nstranger_events_bytes_max = '1 MiB'\n\
         [auth]\nprompted = true"
    );
    let mut cluster = Cluster::new(nats, &policy).started();
    let mut client = cluster[0].client();
    let login = factory.login(0, PUBLIC_URL, &client.challenge());
    client.send(&json!(["AUTH", login]));
    client.expect(json!(["OK", login["id"], true, ""]));
    let content = "QUJD".repeat(20_000);
    let mut wrap = |key| {
        factory.draft(key).kind(1059).at(now()).tag(&["p", &member]).content(&content).build()
    };
    let of_member: Vec<_> = (1..=50).map(&mut wrap).collect();
    let of_stranger: Vec<_> = (51..=90).map(&mut wrap).collect();
    client.publish_all(&of_member);

    for node in 0..3 {
        (0..3).for_each(|node| cluster.await_events(node, &of_member));
        cluster.kill(node);
        std::fs::remove_dir_all(cluster.dir.path(&node.to_string())).expect("its store");
        cluster.start(node);
        cluster.await_health(node, "ok");
    }
    let mut non_member = cluster[0].client();
    non_member.challenge();
    let accepted =
        of_stranger.iter().filter(|it| non_member.try_publish(it).expect("an OK").0).count();
    assert!(accepted < 17, "{accepted}");
    for node in 0..3 {
        eventually("the quota applies to the non-member", || {
            cluster[node].metric("zeolite_stranger_bytes") > 0
                && cluster.ids(node).len() == 50 + accepted
        });
        assert!(cluster.ids(node).is_superset(&ids_of(&of_member)));
    }
}

#[test]
fn member_gift_wraps_survive_replacing_all_nodes() {
    check_member_gift_wraps_survive_replacing_all_nodes(None);
}

#[test]
fn member_gift_wraps_survive_replacing_all_nodes_with_nats() {
    let Some(nats) = Nats::started() else { return };
    check_member_gift_wraps_survive_replacing_all_nodes(Some(&nats));
}

/// Sends three times the size limit from new keys, replacing node 0 after `sent_before` events.
fn check_node_replaced_during_a_flood_keeps_the_history(nats: Option<&Nats>, sent_before: usize) {
    const DAY: u64 = 86_400;
    let mut cluster = Cluster::new(nats, "[store]\nevents_bytes_max = '1 MiB'\nretention_s = 1");
    let mut factory = Factory::new(1);
    let mut note = |key, at, bytes| factory.draft(key).at(at).padded_to(bytes).build();
    let start = now() - 22 * DAY;
    let history: Vec<_> =
        (0..470).map(|nth| note(nth % 20, start + nth as u64 * 3_600, 1_900)).collect();
    let flood: Vec<_> =
        (0..260).map(|nth| note(100 + nth, now() - nth as u64 * 7_919 % DAY, 10_000)).collect();
    cluster.dir.write_lines("history", &history);
    (0..3).for_each(|node| _ = cluster.run(node, "import history"));
    cluster = cluster.started();
    let send = |cluster: &Cluster, node: usize, events: &[serde_json::Value]| {
        let mut client = cluster[node].client();
        for event in events {
            client.try_publish(event).expect("an answer");
        }
    };
    send(&cluster, 1, &flood[..sent_before]);

    cluster.kill(0);
    std::fs::remove_dir_all(cluster.dir.path("0")).expect("its store");
    cluster.start(0);
    cluster.await_health(0, "ok");
    // Each node in turn gets the flood, once it has what the one before it accepted.
    for node in [1, 0, 2] {
        send(&cluster, node, &flood[sent_before..]);
        let accepted = &cluster.ids(node) & &ids_of(&flood);
        eventually("it is replicated", || (0..3).all(|it| cluster.ids(it).is_superset(&accepted)));
    }
    let last = note(0, now(), 1_000);
    // The flood has used up the share of this test's IP address.
    cluster.dir.write_lines("last", std::slice::from_ref(&last));
    cluster.run(1, "import last");
    eventually("the node has caught up and fits its limit", || {
        cluster.ids(0).contains(&id_of(&last))
            && cluster[0].metric("zeolite_stored_bytes") <= 1 << 20
    });
    let kept = cluster.ids(0).intersection(&ids_of(&history)).count();
    assert!(kept >= history.len() / 2, "{kept} notes are left");
}

#[test]
fn node_replaced_during_a_flood_keeps_the_history() {
    for sent_before in [30, 130] {
        check_node_replaced_during_a_flood_keeps_the_history(None, sent_before);
    }
}

#[test]
fn node_replaced_during_a_flood_keeps_the_history_with_nats() {
    let Some(nats) = Nats::started() else { return };
    check_node_replaced_during_a_flood_keeps_the_history(Some(&nats), 200);
}

#[test]
fn flood_to_all_nodes_at_once_leaves_half_of_the_history() {
    let cluster = Cluster::new(None, "[store]\nevents_bytes_max = '4 MiB'\nretention_s = 1");
    let mut factory = Factory::new(1);
    let mut note = |key, at| factory.draft(key).at(at).padded_to(3_800).build();
    let start = now() - 1_000 * 5_000;
    let history: Vec<_> = (0..950).map(|nth| note(nth % 20, start + nth as u64 * 5_000)).collect();
    let flood: Vec<_> = (0..1_200).map(|nth| note(100 + nth, now())).collect();
    cluster.dir.write_lines("history", &history);
    (0..3).for_each(|node| _ = cluster.run(node, "import history"));
    let cluster = cluster.started();
    let accepted = std::thread::scope(|scope| {
        let senders = [0, 1, 2].map(|node| {
            let (mut client, part) = (cluster[node].client(), &flood[node * 400..][..400]);
            scope.spawn(move || {
                Vec::from_iter(part.iter().filter(|it| client.try_publish(it).unwrap().0).cloned())
            })
        });
        senders.map(|sender| sender.join().unwrap()).concat()
    });
    for node in 0..3 {
        eventually("the node has every accepted event, and fits its limit", || {
            cluster.ids(node).is_superset(&ids_of(&accepted))
                && cluster[node].metric("zeolite_stored_bytes") <= 4 << 20
        });
        let kept = cluster.ids(node).intersection(&ids_of(&history)).count();
        assert!(kept >= history.len() / 2, "{kept} notes are left");
    }
}
