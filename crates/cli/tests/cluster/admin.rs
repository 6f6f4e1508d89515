//! An admin request sent to one node takes effect on every node.

use std::fs;

use serde_json::{Value, json};
use zeolite_testkit::{BASE, Factory, eventually, id_of, ids_of};

use super::Cluster;

#[test]
fn disallowed_kinds_and_ip_blocks_apply_on_all_nodes() {
    let cluster = Cluster::new(None, "").started();
    cluster.run(0, "admin disallowkind 0");
    let profile = Factory::new(1).draft(0).kind(0).build();
    let mut clients = [0, 1, 2].map(|node| cluster[node].client());
    for (node, client) in clients.iter_mut().enumerate() {
        let has_decision = || cluster.run(node, "admin listdisallowedkinds").trim() == "0";
        eventually("the decision arrives", has_decision);
        let (_, refusal) = client.try_publish(&profile).unwrap();
        assert!(refusal.starts_with("blocked: "), "node {node}: {refusal}");
    }
    cluster.run(0, "admin blockip 127.0.0.1");
    for client in &mut clients {
        assert_eq!(client.close_code(), 1008);
    }
}

#[test]
fn unallowevent_takes_effect_on_all_nodes() {
    let cluster = Cluster::new(None, "").started();
    let id = "ab".repeat(32);
    for (receiver, method, is_listed) in [(0, "allowevent", true), (1, "unallowevent", false)] {
        cluster.run(receiver, &format!("admin {method} {id}"));
        for node in 0..3 {
            let list = || cluster.run(node, "admin listallowedevents");
            eventually("the decision arrives", || list().contains(&id) == is_listed);
        }
    }
}

/// An older release stores replicated moderation methods that it doesn't know, without effect.
#[test]
fn upgraded_node_applies_decisions_that_its_old_version_only_stored() {
    let mut cluster = Cluster::new(None, "");
    let [unbanned, unallowed, banned_again] = ["ab", "cd", "ef"].map(|byte| byte.repeat(32));
    let decision = |id: &str, at_ms: u64, method: &str| json!({"subject": id, "at_ms": at_ms, "method": method, "text": ""});
    let file = json!({
        "banned_events": [{"what": unbanned}, {"what": banned_again}],
        "allowed_events": [{"what": unallowed}],
        "decisions": [
            decision(&unbanned, 1, "banevent"),
            decision(&unbanned, 2, "unbanevent"),
            decision(&unallowed, 1, "allowevent"),
            decision(&unallowed, 2, "unallowevent"),
            decision(&banned_again, 2, "unbanevent"),
            decision(&banned_again, 3, "banevent"),
        ],
    });
    cluster.start(0);
    cluster.kill(0);
    fs::write(cluster.dir.path("0/moderation.json"), file.to_string()).unwrap();
    cluster.start(0);
    let banned = cluster.run(0, "admin listbannedevents");
    assert_eq!(banned.trim(), json!({"id": banned_again}).to_string());
    assert_eq!(cluster.run(0, "admin listallowedevents").trim(), "");
}

#[test]
fn delete_also_removes_archived_copy_on_receiving_node() {
    let cluster = Cluster::new(None, "[store]\narchive = true").started();
    let mut factory = Factory::new(1);
    let [older, newer] = [0, 1].map(|nth| factory.draft(0).kind(0).at(BASE + nth).build());
    let delete = |event| cluster.run(0, &format!("delete {}", json!({"ids": [id_of(event)]})));
    let archived = || ids_of(&cluster.dir.ok("export --archived --db 0").json_lines());
    let mut client = cluster[0].client();
    client.publish(&older);
    client.publish(&newer);
    delete(&newer);
    // Republish the older version, so that it is in both the store and the archive.
    client.try_publish(&older).unwrap();
    cluster.await_events(0, [&older]);
    assert_eq!(archived(), ids_of([&older]));

    delete(&older);
    eventually("the archive is empty", || archived().is_empty());
}

#[test]
fn audit_log_names_the_node_that_acted_and_outlives_it() {
    let mut cluster = Cluster::new(None, "").started();
    cluster[0].client().publish(&Factory::new(1).note(0, BASE, "x"));
    cluster.kill(2);
    cluster.run(0, r#"delete {"kinds":[1]}"#);
    cluster.run(1, "admin disallowkind 7");
    let url = |node: usize| format!("ws://127.0.0.1:{}", cluster.ports[node]);
    let expected = [json!(["disallowkind", url(1)]), json!(["delete", url(0)])];
    let await_log = |cluster: &Cluster, node: usize| {
        eventually("the node lists both entries", || {
            let text = cluster.run(node, "admin listauditlog");
            let listed = serde_json::Deserializer::from_str(&text).into_iter::<Value>().flatten();
            listed.map(|it| json!([it["method"], it["node"]])).eq(expected.clone())
        });
    };
    await_log(&cluster, 0);
    await_log(&cluster, 1);
    cluster.kill(0);
    cluster.start(2);
    await_log(&cluster, 2);
}

#[test]
fn address_ban_applies_on_all_nodes_and_its_event_stays_removed_once_it_is_lifted() {
    let mut cluster = Cluster::new(None, "").started();
    let mut factory = Factory::new(1);
    let [old, new] =
        [0, 1].map(|nth| factory.draft(0).kind(30_023).at(BASE + nth).tag(&["d", "a"]).build());
    cluster[0].client().publish(&old);
    (0..3).for_each(|node| cluster.await_events(node, [&old]));
    cluster.kill(2);
    let address = format!("30023:{}:a", factory.pubkey(0));
    cluster.run(0, &format!("admin banevent {address}"));
    eventually("the ban arrives", || cluster.run(1, "admin listbannedevents").contains(&address));
    assert!(!cluster[1].client().try_publish(&new).unwrap().0);
    cluster.run(1, &format!("admin unbanevent {address}"));
    cluster.start(2);
    (0..3).for_each(|node| cluster.await_events(node, []));
    cluster[1].client().publish(&new);
    (0..3).for_each(|node| cluster.await_events(node, [&new]));
}
