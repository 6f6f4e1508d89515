//! Problem reports and `/health` responses during node and NATS outages.

use zeolite_testkit::{BASE, eventually, ids_of, notes};

use super::Cluster;
use super::nats::Nats;

impl Cluster {
    #[track_caller]
    pub(super) fn await_problem(&self, node: usize, condition: &str, is_raised: bool) {
        let series = format!("zeolite_problem{{condition=\"{condition}\"");
        let value = if is_raised { " 1" } else { " 0" };
        eventually(&format!("{condition} on node {node} is{value}"), || {
            let metrics = self[node].metrics();
            metrics.lines().any(|line| line.starts_with(&series) && line.ends_with(value))
        });
    }

    /// Waits for a log line that contains both `condition` and `text`.
    #[track_caller]
    pub(super) fn await_problem_logged(&self, node: usize, condition: &str, text: &str) {
        let is_match = |line: &str| line.contains(condition) && line.contains(text);
        eventually(text, || self[node].log().lines().any(is_match));
    }
}

#[test]
fn isolated_node_reports_unreachable_peers_and_is_unhealthy_until_caught_up() {
    let mut cluster = Cluster::new(None, "").started();
    cluster.await_problem(0, "nodes_unreachable", false);
    cluster.kill(1);
    cluster.await_problem(0, "nodes_unreachable", true);
    cluster.await_problem_logged(
        0,
        "nodes_unreachable",
        &format!(":{} is unreachable", cluster.ports[1]),
    );
    cluster.await_health(0, "ok");

    // SIGSTOP simulates a network partition: the node goes silent, but its sockets stay open.
    cluster[2].signal("STOP");
    cluster.await_health(0, "cut off from the other nodes");
    let (here, there) = (notes(1, BASE, 1), notes(2, BASE, 300));
    cluster[0].client().publish_all(&here);

    cluster.dir.write_lines("there", &there);
    cluster.run(1, "import there");
    cluster.start(1);
    cluster.await_health(0, "ok");
    assert_eq!(cluster.ids(0), ids_of(here.iter().chain(&there)));
    cluster[2].signal("CONT");
    cluster.await_problem(0, "nodes_unreachable", false);
}

#[test]
fn lost_nats_server_is_reported_until_replaced() {
    let Some(mut nats) = Nats::started() else { return };
    let mut cluster = Cluster::new(Some(&nats), "").started();
    let events = notes(1, BASE, 2);
    cluster[0].client().publish(&events[0]);
    nats.kill(2);
    std::fs::remove_dir_all(nats.dir.path("2")).unwrap();
    cluster.await_problem(0, "nats_server_lost", true);

    nats.start(2);
    cluster.await_problem(0, "nats_server_lost", false);
    // Kill another server, so that the quorum depends on the replacement.
    nats.kill(1);
    cluster.await_problem(0, "nats_server_lost", true);
    eventually("the stream takes events", || {
        cluster[0].client().try_publish(&events[1]).unwrap().0
    });

    (1..3).for_each(|node| cluster.kill(node));
    cluster.await_problem(0, "nodes_unreachable", true);
    cluster.await_health(0, "ok");
}
