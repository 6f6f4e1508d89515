//! The login of a node at NATS, and its permissions.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};
use zeolite_testkit::{PATIENCE, eventually};

use super::Cluster;
use super::nats::{CONFIG, Nats};

#[test]
fn creds_file_that_ends_with_its_end_line_logs_in() {
    let user = nkeys::KeyPair::new_user();
    let jwt = "eyJ0eXAiOiJKV1QifQ.eyJzdWIiOiJVIn0.c2ln";
    let creds = format!(
        "-----BEGIN NATS USER JWT-----\n{jwt}\n------END NATS USER JWT------\n\n\
         -----BEGIN USER NKEY SEED-----\n{}\n------END USER NKEY SEED------",
        user.seed().unwrap()
    );
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut cluster = Cluster::new(None, "nats_key_file = 'creds'");
    cluster.dir.write_private("creds", &creds);
    cluster.flags[0] = format!("--set cluster.nats=nats://{}", server.local_addr().unwrap());
    cluster.start(0);

    let info = json!({"nonce": "sign this", "auth_required": true, "max_payload": 1 << 20});
    // The node has given up on its first connections by now.
    let mut logins = server.incoming().take(20).flatten().filter_map(|mut socket| {
        socket.set_read_timeout(Some(PATIENCE)).ok()?;
        write!(socket, "INFO {info}\r\n").ok()?;
        let line = BufReader::new(socket).lines().next()?.ok()?;
        serde_json::from_str::<Value>(line.strip_prefix("CONNECT ")?).ok()
    });
    let login = logins.next().expect("a login");
    assert_eq!(login["jwt"], jwt);
    let signature = URL_SAFE_NO_PAD.decode(login["sig"].as_str().unwrap()).unwrap();
    user.verify(b"sign this", &signature).unwrap();
}

/// Starts servers with a user who has these permissions, and prepares nodes that log in as that user.
fn with_permissions(permissions: &str) -> Option<(Nats, Cluster)> {
    let mut nats = Nats::new()?;
    let user = nkeys::KeyPair::new_user();
    let users = format!("{{ user: local }}, {{ nkey: {}, {permissions} }}", user.public_key());
    nats.dir.write("nats.conf", CONFIG.replace("{ user: local }", &users));
    nats.start_all();
    let cluster = Cluster::new(Some(&nats), "nats_key_file = 'seed'");
    cluster.dir.write_private("seed", user.seed().expect("it is a whole key"));
    Some((nats, cluster))
}

#[test]
fn denied_subjects_are_logged_with_the_next_step() {
    let publish = ["events", "$KV.cluster.nodes.*", "$JS.API.CONSUMER.INFO.events.*"];
    let permissions =
        format!("permissions: {{ publish: {{ deny: {publish:?} }}, subscribe: {{ deny: live }} }}");
    let Some((_nats, mut cluster)) = with_permissions(&permissions) else { return };
    cluster.start(0);
    for denied in [
        "subscribe to \"live\"",
        "publish to \"events\"",
        "publish to \"$KV.cluster.nodes.",
        "publish to \"$JS.API.CONSUMER.INFO.events.",
    ] {
        let is_it = |line: &str| line.contains(denied) && line.contains("allow that subject");
        eventually(denied, || cluster[0].log().lines().any(is_it));
    }
}

#[test]
fn documented_permissions_are_enough() {
    let mut page = include_str!("../../../../docs/cluster.md").split("```nats\n");
    let block = page.find(|block| block.starts_with("permissions")).expect("the page has them");
    let (permissions, _) = block.split_once("```").expect("the block ends");
    let Some((_nats, cluster)) = with_permissions(permissions) else { return };
    let cluster = cluster.started();
    cluster.assert_all_kinds_cross_once();
    cluster.run(0, "admin changerelayname permitted");
    assert!((0..3).all(|node| !cluster[node].log().contains("NATS denies")));
}
