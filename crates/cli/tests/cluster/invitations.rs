//! Nodes with invitations (NIP-43) converge on the same members, relay key and signed lists.

mod convergence;
mod race;

use std::fs;

use nostr_sdk::prelude::Keys;
use serde_json::{Value, json};
use zeolite_testkit::{Factory, WsClient, eventually, id_of, now};

use super::{Cluster, PUBLIC_URL};

const PRIVATE_SETTINGS: &str =
    "[policy]\nauthors_only = true\n[auth]\nmembers_only = true\n[invites]\nenabled = true";

/// The result of a request to a node. Any error means that the node is unreachable.
type NodeResult<T> = tokio_tungstenite::tungstenite::Result<T>;

/// Uses a fixed seed, so that an author index maps to the same key in every test.
fn people_factory() -> Factory {
    Factory::new(43)
}

fn authenticate(url: &str, person: usize) -> NodeResult<WsClient> {
    let mut client = WsClient::try_connect(url)?;
    let greeting: Value = serde_json::from_str(client.read()?.to_text()?).expect("JSON");
    let challenge = greeting[1].as_str().expect("a private relay greets with a challenge");
    let login = people_factory().login(person, PUBLIC_URL, challenge);
    client.socket.send(json!(["AUTH", login]).to_string().into())?;
    assert_eq!(client.read()?.to_text()?, json!(["OK", login["id"], true, ""]).to_string());
    Ok(client)
}

/// Sends a join request, and returns the message from the `OK` response.
fn join(url: &str, person: usize, code: &str) -> NodeResult<String> {
    let request =
        people_factory().draft(person).kind(28_934).at(now()).tag(&["claim", code]).build();
    Ok(WsClient::try_connect(url)?.try_publish(&request)?.1)
}

/// Sends a leave request, and returns the message from the `OK` response.
fn leave(url: &str, person: usize) -> NodeResult<String> {
    let request = people_factory().draft(person).kind(28_936).at(now()).tag(&["-"]).build();
    Ok(authenticate(url, person)?.try_publish(&request)?.1)
}

impl Cluster {
    fn create_code(&self, node: usize) -> String {
        self.run(node, "admin createclaim").trim().to_owned()
    }

    #[track_caller]
    fn assert_joins(&self, node: usize, person: usize, code: &str) {
        let answer = join(&self[node].url, person, code).expect("the node runs");
        assert!(answer.starts_with("info: "), "node {node}: {answer}");
    }
}

#[test]
fn invite_codes_and_joins_apply_on_other_nodes_immediately() {
    let cluster = Cluster::new(None, PRIVATE_SETTINGS).started();
    for node in 0..3 {
        let person = node;
        let code = cluster.create_code(node);
        cluster.assert_joins((node + 1) % 3, person, &code);
        let mut member = authenticate(&cluster[(node + 2) % 3].url, person).unwrap();
        member.publish(&people_factory().note(person, now(), "hello"));

        cluster.run(node, &format!("admin deleteclaim {code}"));
        let answer = join(&cluster[(node + 1) % 3].url, 9, &code).unwrap();
        assert!(answer.starts_with("restricted: "), "{answer}");
    }
}

#[test]
fn leave_ends_a_subscription_on_another_node() {
    let cluster = Cluster::new(None, PRIVATE_SETTINGS).started();
    let code = cluster.create_code(0);
    let [mut leaver, mut stayer] = [0, 1].map(|person| {
        cluster.assert_joins(0, person, &code);
        let mut client = authenticate(&cluster[1].url, person).unwrap();
        client.query("notes", &json!({"kinds": [1]}));
        client
    });

    assert!(leave(&cluster[2].url, 0).unwrap().starts_with("info: "));
    let end = leaver.answer();
    assert_eq!([&end[0], &end[1]], ["CLOSED", "notes"]);
    assert!(end[2].as_str().unwrap().starts_with("restricted: "), "{end}");

    let note = people_factory().note(1, now(), "still here");
    authenticate(&cluster[0].url, 1).unwrap().publish(&note);
    stayer.expect(json!(["EVENT", "notes", note]));
}

#[test]
fn node_that_is_catching_up_loses_no_leave_and_no_removal() {
    let mut cluster = Cluster::new(None, PRIVATE_SETTINGS).started();
    let code = cluster.create_code(0);
    (0..2).for_each(|person| cluster.assert_joins(0, person, &code));
    (0..3).for_each(|node| cluster.kill(node));
    fs::remove_dir_all(cluster.dir.path("2")).unwrap();
    cluster.start(2);
    for answer in [leave(&cluster[2].url, 0), join(&cluster[2].url, 2, &code)] {
        assert!(answer.unwrap().starts_with("error: this node is catching up"));
    }
    cluster.run(2, &format!("admin unallowpubkey {}", people_factory().pubkey(1)));
    (0..2).for_each(|node| cluster.start(node));
    assert_eq!(
        Vec::from_iter(cluster.await_agreement().members.into_keys()),
        [people_factory().pubkey(0)]
    );
    for node in 0..3 {
        eventually("the code is closed", || {
            cluster.run(node, "admin listclaims").trim().is_empty()
        });
    }
}

#[test]
fn removal_closes_the_code_on_every_node_but_not_the_code_of_a_later_invitation() {
    let mut cluster = Cluster::new(None, PRIVATE_SETTINGS).started();
    let code = cluster.create_code(0);
    cluster.assert_joins(1, 0, &code);
    cluster.run(2, &format!("admin unallowpubkey {}", people_factory().pubkey(0)));
    for node in 0..3 {
        let answer = join(&cluster[node].url, 0, &code).unwrap();
        assert!(answer.starts_with("restricted: "), "node {node}: {answer}");
    }
    let later = cluster.create_code(0);
    cluster.assert_joins(1, 0, &later);
    cluster.replace(2);
    cluster.await_agreement();
    cluster.assert_joins(2, 1, &later);
}

#[test]
fn replicated_ban_of_relay_key_is_lifted_on_all_nodes() {
    let mut cluster = Cluster::new(None, PRIVATE_SETTINGS).started();
    let code = cluster.create_code(0);
    cluster.assert_joins(0, 0, &code);
    let relay_key = cluster.await_agreement().relay_key;
    cluster.kill(2);
    // Delete the relay key, so that the node can't detect at startup that the ban targets it.
    fs::remove_file(cluster.dir.path("2/relay.key")).unwrap();
    cluster.flags[2] = "--set invites.enabled=false".into();
    let bans =
        json!({"banned_pubkeys": [{"what": relay_key}, {"what": people_factory().pubkey(1)}]});
    cluster.dir.write("2/moderation.json", bans.to_string());
    cluster.start(2);
    let expected = format!("{}\n", json!({"pubkey": people_factory().pubkey(1)}));
    for node in 0..3 {
        eventually("only the other ban is left", || {
            cluster.run(node, "admin listbannedpubkeys") == expected
        });
    }
}

#[test]
fn isolated_node_with_lost_files_still_excludes_former_members() {
    let mut cluster = Cluster::new(None, PRIVATE_SETTINGS).started();
    let code = cluster.create_code(0);
    (0..2).for_each(|person| cluster.assert_joins(0, person, &code));
    let older = fs::read(cluster.dir.path("2/members.jsonl")).unwrap();
    cluster.run(0, &format!("admin unallowpubkey {}", people_factory().pubkey(0)));
    cluster.run(0, &format!("admin banpubkey {}", people_factory().pubkey(1)));
    (0..3).for_each(|node| cluster.kill(node));
    cluster.dir.write("2/members.jsonl", older);
    fs::remove_file(cluster.dir.path("2/moderation.json")).unwrap();
    cluster.start(2);
    assert_eq!(cluster.run(2, "admin listmembers").trim(), "");
    assert!(cluster.run(2, "admin listbannedpubkeys").contains(&people_factory().pubkey(1)));
}

#[test]
fn all_nodes_adopt_relay_key_of_existing_store() {
    let secret = "17".repeat(32);
    let old_key = Keys::parse(&secret).unwrap().public_key().to_hex();
    let mut cluster = Cluster::new(None, PRIVATE_SETTINGS);
    fs::create_dir(cluster.dir.path("2")).unwrap();
    cluster.dir.write_private("2/relay.key", format!("{secret}\n"));
    // As the manual advises, the existing relay starts last, after others may have generated keys.
    cluster = cluster.started();
    let code = cluster.create_code(0);
    cluster.assert_joins(0, 0, &code);
    assert_eq!(cluster.await_agreement().relay_key, old_key);

    cluster.kill(2);
    cluster.replace(0);
    eventually("the empty node has the key", || cluster[0].document()["self"] == old_key);
    cluster.replace(1);
    cluster.assert_joins(1, 1, &code);
    cluster.start(2);
    let view = cluster.await_agreement();
    assert_eq!(view.relay_key, old_key);
    assert_eq!(view.members.len(), 2);
}

#[test]
fn role_changes_made_during_partition_are_merged() {
    let mut cluster = Cluster::new(None, PRIVATE_SETTINGS).started();
    let code = cluster.create_code(0);
    let [first, second] = [0, 1].map(|person| {
        cluster.assert_joins(0, person, &code);
        people_factory().pubkey(person)
    });
    cluster.run(0, "admin createrole old");
    cluster.run(0, &format!("admin assignrole {second} old"));
    cluster.await_agreement();

    cluster.kill(1);
    cluster.kill(2);
    cluster.run(0, "admin createrole red");
    cluster.run(0, &format!("admin assignrole {first} red"));
    cluster.run(0, &format!("admin unassignrole {second} old"));
    cluster.kill(0);
    cluster.start(1);
    cluster.run(1, "admin createrole blue");
    cluster.run(1, &format!("admin assignrole {first} blue"));
    cluster.run(1, &format!("admin assignrole {second} blue"));
    cluster.run(1, "admin editrole old Veterans");
    cluster.start(0);
    cluster.start(2);

    let view = cluster.await_agreement();
    assert_eq!(Vec::from_iter(&view.members[&first]), ["blue", "red"]);
    assert_eq!(Vec::from_iter(&view.members[&second]), ["blue"]);
    assert_eq!(Vec::from_iter(view.labels().into_keys()), ["blue", "old", "red"]);
    assert_eq!(view.labels()["old"], Some("Veterans"));
}

#[test]
fn non_member_quota_applies_on_every_node_and_exempts_member_group_messages() {
    let quota = 1 << 20;
    let config =
        PRIVATE_SETTINGS.replace("[auth]", &format!("stranger_events_bytes_max = {quota}\n[auth]"));
    let cluster = Cluster::new(None, &config).started();
    cluster.assert_joins(0, 0, &cluster.create_code(0));
    let mut factory = people_factory();
    let content = "QUJD".repeat(20_000);
    let message = factory.draft(100).kind(445).at(now() - 600).content(&content).build();
    authenticate(&cluster[0].url, 0).unwrap().publish(&message);

    let member = factory.pubkey(0);
    let mut non_member = authenticate(&cluster[0].url, 1).unwrap();
    let mut wrap = |key| {
        factory.draft(key).kind(1059).at(now()).tag(&["p", &member]).content(&content).build()
    };
    let wraps: Vec<_> = (101..119).map(&mut wrap).collect();
    let accepted = Vec::from_iter(wraps.iter().filter(|it| non_member.try_publish(it).unwrap().0));
    assert_eq!(accepted.len(), 9, "one sender gets half of the quota");
    let draft = factory.draft(141).kind(1059).at(now() - 86_400).tag(&["p", &member]);
    let dated_back = draft.build();
    for node in 0..3 {
        eventually("every node counts them, and not the member's message", || {
            (quota / 2..quota / 2 + 60_000)
                .contains(&cluster[node].metric("zeolite_stranger_bytes"))
        });
        assert!(accepted.iter().all(|wrap| cluster.ids(node).contains(&id_of(wrap))));
    }
    // Gift wraps are backdated, so a member's new wrap must be accepted despite its age.
    authenticate(&cluster[0].url, 0).unwrap().publish(&dated_back);
    for node in 0..3 {
        let has = |event| cluster.ids(node).contains(&id_of(event));
        eventually("the events of the member are there", || has(&message) && has(&dated_back));
    }
}
