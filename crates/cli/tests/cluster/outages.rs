//! What `status` and `/health` say when nodes or NATS servers are lost.

use serde_json::Value;
use zeolite_testkit::{BASE, eventually, ids_of, notes};

use super::Cluster;
use super::nats::Nats;

impl Cluster {
    /// The causes that `status` gives for this condition.
    pub(super) fn problems(&self, node: usize, condition: &str) -> Vec<String> {
        let status = self.dir.run(&format!("status --json --db {node}")).json();
        let problems = status["relay"]["problems"].as_array().expect("a list of problems");
        let is_meant = |problem: &&Value| problem["condition"] == condition;
        problems.iter().filter(is_meant).map(|problem| problem["cause"].to_string()).collect()
    }

    #[track_caller]
    fn await_problems(&self, node: usize, condition: &str, names: &[&str]) {
        eventually(&format!("node {node} reports {condition} for {names:?}"), || {
            let causes = self.problems(node, condition);
            let is_named = |name: &&str| causes.iter().any(|cause| cause.contains(name));
            causes.len() == names.len() && names.iter().all(is_named)
        });
    }
}

#[test]
fn node_that_loses_most_nodes_names_them_and_is_unhealthy_until_it_has_caught_up() {
    let mut cluster = Cluster::new(None, "").started();
    let urls = [1, 2].map(|node| cluster[node].url.trim_end_matches('/').to_owned());
    cluster.kill(1);
    cluster.await_problems(0, "nodes_unreachable", &[&urls[0]]);
    cluster.await_health(0, "ok");

    // A stopped process answers nothing and closes nothing, as in a partition.
    cluster[2].signal("STOP");
    cluster.await_problems(0, "nodes_unreachable", &[&urls[0], &urls[1]]);
    cluster.await_health(0, "cut off from the other nodes");
    let (here, there) = (notes(1, BASE, 1), notes(2, BASE, 300));
    cluster[0].client().publish_all(&here);

    cluster.dir.write_lines("there", &there);
    cluster.run(1, "import there");
    cluster.start(1);
    cluster.await_health(0, "ok");
    assert_eq!(cluster.ids(0), ids_of(here.iter().chain(&there)));
    cluster[2].signal("CONT");
    cluster.await_problems(0, "nodes_unreachable", &[]);
}

#[test]
fn lost_nats_server_is_reported_until_an_empty_one_takes_its_name() {
    let Some(mut nats) = Nats::started() else { return };
    let mut cluster = Cluster::new(Some(&nats), "").started();
    let events = notes(1, BASE, 2);
    cluster[0].client().publish(&events[0]);
    nats.kill(2);
    std::fs::remove_dir_all(nats.dir.path("2")).unwrap();
    cluster.await_problems(0, "nats_server_lost", &["NATS server"]);

    nats.start(2);
    cluster.await_problems(0, "nats_server_lost", &[]);
    // Now the new server is needed for a quorum.
    nats.kill(1);
    cluster.await_problems(0, "nats_server_lost", &["NATS server"]);
    eventually("the stream takes events", || {
        cluster[0].client().try_publish(&events[1]).unwrap().0
    });

    (1..3).for_each(|node| cluster.kill(node));
    eventually("both are named", || cluster.problems(0, "nodes_unreachable").len() == 2);
    cluster.await_health(0, "ok");
}
