//! A node that lacks the private settings of the others publishes nothing of theirs.

use zeolite_testkit::{Factory, now};

use super::Cluster;
use super::nats::Nats;

fn check_open_node_copies_only_with_make_public(nats: Option<&Nats>) {
    let mut cluster = Cluster::new(nats, "");
    cluster.flags.fill("--set auth.members_only=true --set policy.authors_only=true".to_owned());
    let mut cluster = cluster.started();
    cluster.kill(2);
    std::fs::remove_dir_all(cluster.dir.path("2")).expect("its store");
    cluster.flags[2].clear();
    cluster.start(2);
    let notes = [Factory::new(1).note(0, now(), "among us")];
    cluster.dir.write_lines("notes", &notes);
    cluster.run(0, "import notes");
    cluster.await_events(1, &notes);
    cluster.await_health(2, "another node is for members only");
    assert!(cluster.ids(2).is_empty());

    cluster.kill(2);
    cluster.flags[2] = "--set auth.make_public=true".to_owned();
    cluster.start(2);
    cluster.await_events(2, &notes);
}

#[test]
fn open_node_copies_from_private_nodes_only_with_make_public() {
    check_open_node_copies_only_with_make_public(None);
}

#[test]
fn open_node_reads_the_stream_of_private_nodes_only_with_make_public() {
    let Some(nats) = Nats::started() else { return };
    check_open_node_copies_only_with_make_public(Some(&nats));
}
