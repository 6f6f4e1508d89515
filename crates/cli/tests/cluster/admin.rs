//! An admin request has the same effects on the node that takes it and on the others.

use serde_json::json;
use zeolite_testkit::{BASE, Factory, eventually, id_of, ids_of};

use super::Cluster;

#[test]
fn kinds_and_blocks_are_in_force_on_all_nodes() {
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
fn delete_clears_the_archive_of_the_node_that_takes_it() {
    let cluster = Cluster::new(None, "[store]\narchive = true").started();
    let mut factory = Factory::new(1);
    let [older, newer] = [0, 1].map(|nth| factory.draft(0).kind(0).at(BASE + nth).build());
    let delete = |event| cluster.run(0, &format!("delete {}", json!({"ids": [id_of(event)]})));
    let archived = || ids_of(&cluster.dir.ok("export --archived --db 0").json_lines());
    let mut client = cluster[0].client();
    client.publish(&older);
    client.publish(&newer);
    delete(&newer);
    // The older version is then stored, and archived as well.
    client.try_publish(&older).unwrap();
    cluster.await_events(0, [&older]);
    assert_eq!(archived(), ids_of([&older]));

    delete(&older);
    eventually("the archive is empty", || archived().is_empty());
}
