//! Kills and upgrades nodes under load, and measures the replication latency between nodes.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rand::RngExt;
use serde_json::{Value, json};
use zeolite_testkit::{Factory, Ids, WsClient, eventually, for_seeds, id_of, now, scaled};

use super::nats::Nats;
use super::{Cluster, env_number};

#[derive(Default)]
struct Tally {
    acknowledged: Ids,
    /// Number of rejected events and dropped connections.
    failed: usize,
    longest_wait: Duration,
    delivered: usize,
    duplicates: usize,
}

#[derive(Default)]
struct Load {
    tally: Mutex<Tally>,
    /// Connection counter, used to seed a distinct key for each publisher.
    connections: AtomicU64,
    should_stop: AtomicBool,
}

impl Load {
    /// Starts the clients and returns the publisher threads. Subscribers exit when their node does.
    fn start(cluster: &Cluster) -> (Arc<Self>, [JoinHandle<()>; 3]) {
        let load = Arc::new(Self::default());
        let spawn = |node: usize, work: fn(&Self, WsClient)| {
            let (load, url) = (Arc::clone(&load), cluster[node].url.clone());
            thread::spawn(move || {
                while !load.should_stop.load(Ordering::Relaxed) {
                    match WsClient::try_connect(&url) {
                        Ok(client) => work(&load, client),
                        Err(_) => thread::sleep(Duration::from_millis(20)),
                    }
                }
            })
        };
        (0..3).for_each(|node| _ = spawn(node, Self::subscribe));
        let publishers = [0, 1, 2].map(|node| spawn(node, Self::publish));
        (load, publishers)
    }

    fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock().expect("no thread failed")
    }

    fn publish(&self, mut client: WsClient) {
        let mut factory = Factory::new(self.connections.fetch_add(1, Ordering::Relaxed));
        for nth in (0..).take_while(|_| !self.should_stop.load(Ordering::Relaxed)) {
            let kind = [1, 1, 1, 1059, 20_001][nth % 5];
            let event = factory.draft(0).at(now()).kind(kind).content(&nth.to_string()).build();
            let start = Instant::now();
            let answer = client.try_publish(&event);
            let mut tally = self.tally();
            tally.longest_wait = tally.longest_wait.max(start.elapsed());
            match answer {
                Ok((true, _)) => tally.acknowledged.extend((kind < 20_000).then(|| id_of(&event))),
                Ok((false, _)) => tally.failed += 1,
                Err(_) => return tally.failed += 1,
            }
        }
    }

    fn subscribe(&self, mut client: WsClient) {
        _ = client.socket.send(json!(["REQ", "all", {"limit": 100}]).to_string().into());
        let mut seen = Ids::new();
        while let Ok(message) = client.read() {
            let message: Value = serde_json::from_slice(&message.into_data()).unwrap_or_default();
            if message[0] == "EVENT" {
                let mut tally = self.tally();
                tally.delivered += 1;
                tally.duplicates += usize::from(!seen.insert(id_of(&message[2])));
            }
        }
    }

    fn await_progress(&self, events: usize) {
        let goal = self.tally().acknowledged.len() + events;
        eventually("events are acknowledged", || self.tally().acknowledged.len() >= goal);
    }
}

#[test]
fn upgrades_and_kills_cause_no_lost_or_duplicate_events() {
    for_seeds(1, |rng| {
        let Some(mut nats) = Nats::started() else { return };
        let mut cluster = Cluster::new(Some(&nats), "").started();
        let (load, publishers) = Load::start(&cluster);

        for node in 0..3 {
            load.await_progress(20);
            cluster.run(node, "upgrade");
            cluster.await_health(node, "ok");
        }
        load.await_progress(20);
        assert_eq!(load.tally().failed, 0);
        println!(
            "rolling upgrade: the longest wait for an OK took {:?}",
            load.tally().longest_wait
        );
        // Restart the nodes: an upgraded process isn't our child, so we couldn't kill it.
        (0..3).for_each(|node| cluster[node].signal("TERM"));
        for node in 0..3 {
            assert!(cluster.nodes[node].as_mut().expect("it runs").wait().success());
            cluster.start(node);
        }

        // Indexes 3 to 5 are NATS servers. Elections take seconds, so only long runs kill them.
        let (kills, processes) = env_number("CLUSTER_KILLS").map_or((3, 3), |kills| (kills, 6));
        let mut killed = [0; 6];
        while killed.iter().sum::<usize>() < kills {
            load.await_progress(rng.random_range(1..100));
            let victims = (0..rng.random_range(1..=2)).map(|_| rng.random_range(0..processes));
            let victims: BTreeSet<_> = victims.collect();
            for &it in &victims {
                if it < 3 {
                    cluster.kill(it)
                } else {
                    nats.kill(it - 3)
                }
                killed[it] += 1;
            }
            thread::sleep(Duration::from_millis(rng.random_range(0..200)));
            for &it in &victims {
                if it < 3 { cluster.start(it) } else { nats.start(it - 3) }
            }
        }
        load.should_stop.store(true, Ordering::Relaxed);
        publishers.into_iter().for_each(|publisher| publisher.join().expect("no panic"));

        (0..3).for_each(|node| cluster.await_health(node, "ok"));
        let export = |node: &str| BTreeSet::from_iter(cluster.dir.export(node));
        eventually("all exports are equal", || {
            let [first, second, third] = ["0", "1", "2"].map(export);
            first == second && second == third
        });
        let Tally { acknowledged, delivered, duplicates, .. } = &*load.tally();
        let lost = acknowledged.difference(&cluster.ids(0)).count();
        println!("kills of each node and server: {killed:?}");
        println!(
            "{} acknowledged, {lost} lost; {delivered} delivered, {duplicates} doubled",
            acknowledged.len()
        );
        assert!(lost == 0 && *duplicates == 0 && *delivered > 0);
    });
}

#[test]
fn reloads_without_nats_cause_no_duplicate_deliveries() {
    let cluster = Cluster::new(None, "").started();
    let (load, publishers) = Load::start(&cluster);
    for node in (0..3).cycle().take(scaled(6) as usize) {
        load.await_progress(20);
        cluster.run(node, "reload");
    }
    load.should_stop.store(true, Ordering::Relaxed);
    publishers.into_iter().for_each(|publisher| publisher.join().unwrap());
    let acknowledged = load.tally().acknowledged.clone();
    eventually("every node has every event", || {
        (0..3).all(|node| cluster.ids(node) == acknowledged)
    });
    let Tally { failed, duplicates, .. } = *load.tally();
    assert_eq!((failed, duplicates), (0, 0));
}

const CORPUS: &[u8] = include_bytes!("../../../../corpus/network-v2-2k.ndjson.zst");

/// Measures latency with one event in flight at a time. `just bench-cluster` prints the results.
#[test]
fn corpus_arrives_on_another_node() {
    let count = env_number("CLUSTER_EVENTS");
    let corpus = String::from_utf8(zstd::decode_all(CORPUS).unwrap()).unwrap();
    let events = corpus.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let public = events.filter(|event| [4, 1059, 30_078].iter().all(|kind| event["kind"] != *kind));
    let events: Vec<_> = public.take(count.unwrap_or(50)).collect();
    let measure = |name: &str, nats: Option<&Nats>| {
        let cluster = Cluster::new(nats, "").started();
        let (mut publisher, mut reader) = (cluster[0].client(), cluster[1].client());
        reader.challenge();
        reader.query("all", &json!({}));
        let (sender, arrivals) = std::sync::mpsc::channel();
        thread::spawn(move || {
            while let Ok(message) = reader.read() {
                _ = message.is_text().then(|| sender.send((Instant::now(), message)));
            }
        });
        let (mut oks, mut deliveries) = (Vec::new(), Vec::new());
        for event in &events {
            let start = Instant::now();
            if publisher.try_publish(event).unwrap() == (true, String::new()) {
                oks.push(start.elapsed());
                let (at, message) = arrivals.recv().unwrap();
                assert_eq!(
                    serde_json::from_slice::<Value>(&message.into_data()).unwrap()[2],
                    *event
                );
                deliveries.push(at - start);
            }
        }
        for (what, mut times) in [("OK", oks), ("arrival", deliveries)] {
            times.sort();
            let [p50, p99] = [50, 99].map(|percent| times[times.len() * percent / 100]);
            println!("{name}: {what} p50 {p50:.2?}, p99 {p99:.2?}, {} events", times.len());
        }
    };
    measure("mirrors", None);
    if let Some(nats) = count.and_then(|_| Nats::started()) {
        measure("NATS", Some(&nats));
    }
}
