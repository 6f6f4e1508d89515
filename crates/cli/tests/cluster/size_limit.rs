//! A node that has less room than the others.

use zeolite_testkit::{BASE, Factory, eventually};

use super::Cluster;

#[test]
fn node_with_room_again_fetches_what_it_has_removed() {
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
