//! A node with weaker privacy settings must not expose the other nodes' private events.

use serde_json::{Value, json};
use zeolite_testkit::{Factory, eventually, now};

use super::Cluster;
use super::nats::Nats;

const MEMBERS_ONLY: &str = "--set auth.members_only=true --set policy.authors_only=true";
const PRIVATE_NOTES: &str = "--set auth.private_kinds=1,4,1059,21059";
const PRIVATE_APP_DATA: &str = "--set auth.private_kinds=4,78,1059,1234,21059,30078,31234";

impl Cluster {
    fn start_empty(&mut self, node: usize, flags: &str) {
        self.kill(node);
        std::fs::remove_dir_all(self.dir.path(&node.to_string())).expect("its store");
        self.restart(node, flags);
    }

    fn restart(&mut self, node: usize, flags: &str) {
        self.kill(node);
        flags.clone_into(&mut self.flags[node]);
        self.start(node);
    }

    /// Imports a note on node 0, and waits until it reaches node 1.
    fn import_note(&self) -> [Value; 1] {
        self.import_one(Factory::new(1).note(0, now(), "among us"))
    }

    fn import_app_data(&self) -> [Value; 1] {
        self.import_one(Factory::new(1).draft(0).kind(30_078).at(now()).build())
    }

    fn import_one(&self, event: Value) -> [Value; 1] {
        let notes = [event];
        self.dir.write_lines("notes", &notes);
        self.run(0, "import notes");
        self.await_events(1, &notes);
        notes
    }
}

fn started_with(nats: Option<&Nats>, flags: &str) -> Cluster {
    let mut cluster = Cluster::new(nats, "");
    cluster.flags.fill(flags.to_owned());
    cluster.started()
}

fn check_open_node_copies_only_with_make_public(nats: Option<&Nats>, flags: &str, fault: &str) {
    let mut cluster = started_with(nats, flags);
    cluster.start_empty(2, "");
    let notes = cluster.import_note();
    cluster.await_health(2, fault);
    assert!(cluster.ids(2).is_empty());

    cluster.restart(2, "--set auth.make_public=true");
    cluster.await_events(2, &notes);
}

#[test]
fn open_node_copies_from_private_nodes_only_with_make_public() {
    for (flags, fault) in [
        (MEMBERS_ONLY, "another node is for members only"),
        (PRIVATE_NOTES, "another node has more private kinds"),
    ] {
        check_open_node_copies_only_with_make_public(None, flags, fault);
    }
}

#[test]
fn open_node_reads_the_stream_of_private_nodes_only_with_make_public() {
    let Some(nats) = Nats::started() else { return };
    let fault = "another node is for members only";
    check_open_node_copies_only_with_make_public(Some(&nats), MEMBERS_ONLY, fault);
}

#[test]
fn private_stream_is_not_served_while_its_publishers_are_down_or_replaced() {
    for (flags, advice) in [(MEMBERS_ONLY, "auth.members_only"), (PRIVATE_NOTES, "private_kinds")] {
        let Some(nats) = Nats::started() else { return };
        let mut cluster = started_with(Some(&nats), flags);
        let notes = cluster.import_note();
        (0..3).for_each(|node| cluster.kill(node));
        for node in 0..3 {
            cluster.start_empty(node, "");
            cluster.await_health(node, "the stream has private events");
            eventually("the log names the setting", || cluster[node].log().contains(advice));
            assert!((0..=node).all(|node| cluster.ids(node).is_empty()));
        }

        cluster.restart(0, flags);
        cluster.await_events(0, &notes);
    }
}

#[test]
fn node_that_missed_the_change_to_private_does_not_serve_the_stream() {
    let Some(nats) = Nats::started() else { return };
    let mut cluster = started_with(Some(&nats), "");
    cluster.kill(2);
    (0..2).for_each(|node| cluster.restart(node, MEMBERS_ONLY));
    (0..2).for_each(|node| cluster.await_health(node, "ok"));
    cluster.import_note();
    (0..2).for_each(|node| cluster.kill(node));
    cluster.start(2);
    cluster.await_health(2, "the stream has private events");
    assert!(cluster.ids(2).is_empty());
}

#[test]
fn new_node_needs_no_make_public_once_cluster_is_public() {
    let Some(nats) = Nats::started() else { return };
    let mut cluster = started_with(Some(&nats), MEMBERS_ONLY);
    let notes = cluster.import_note();
    cluster.kill(2);
    (0..2).for_each(|node| cluster.restart(node, "--set auth.make_public=true"));
    cluster.start_empty(2, "");
    cluster.await_health(2, "ok");
    cluster.await_events(2, &notes);
}

#[test]
fn node_with_an_explicitly_empty_list_of_private_kinds_keeps_working() {
    let mut cluster = Cluster::new(None, "");
    (0..2).for_each(|node| cluster.start(node));
    let config = std::fs::read_to_string(cluster.dir.path("all.toml")).unwrap();
    cluster.dir.write("all.toml", config + "[auth]\nprivate_kinds = []");
    cluster.start(2);
    cluster.await_health(2, "ok");
    cluster.await_events(2, &cluster.import_note());
}

#[test]
fn nodes_that_differ_only_about_application_data_stay_healthy_and_replicate() {
    let nats = Nats::started();
    let mut cluster = started_with(nats.as_ref(), "--set auth.private_kinds=4,1059,21059");
    cluster.restart(0, "");
    let notes = cluster.import_note();
    cluster.await_events(2, &notes);
    (0..3).for_each(|node| cluster.await_health(node, "ok"));
}

#[test]
fn empty_node_adopts_private_app_data_before_it_copies_anything() {
    let nats = Nats::started();
    for nats in [None, nats.as_ref()] {
        let mut cluster = started_with(nats, PRIVATE_APP_DATA);
        let events = cluster.import_app_data();
        // Without the setting, the stores go on keeping it private.
        (0..2).for_each(|node| cluster.restart(node, ""));
        cluster.start_empty(2, "");
        eventually("the node has copied the event", || {
            let is_copied = !cluster.ids(2).is_empty();
            assert!(cluster[2].client().query("all", &json!({})).is_empty());
            is_copied
        });
        cluster.await_events(2, &events);
        (0..3).for_each(|node| cluster.await_health(node, "ok"));
        assert!(cluster.run(2, "status").contains("application data (kinds 78, 30078) stays"));
    }
}

#[test]
fn empty_node_adopts_private_app_data_from_the_stream_while_the_others_are_down() {
    let Some(nats) = Nats::started() else { return };
    let mut cluster = started_with(Some(&nats), PRIVATE_APP_DATA);
    let events = cluster.import_app_data();
    (0..3).for_each(|node| cluster.kill(node));
    cluster.start_empty(2, "");
    cluster.await_events(2, &events);
    assert!(cluster[2].client().query("all", &json!({})).is_empty());
}

#[test]
fn node_that_has_opted_out_serves_app_data_that_the_others_keep_private() {
    let mut cluster = started_with(None, PRIVATE_APP_DATA);
    let events = cluster.import_app_data();
    cluster.start_empty(2, "--set auth.private_kinds=4,1059,1234,21059,31234");
    cluster.await_events(2, &events);
    cluster.await_health(2, "ok");
    assert_eq!(cluster[2].client().query("all", &json!({})), events);
}
