//! Banning a note or its author also removes reposts that embed the note.

use serde_json::{Value, json};
use zeolite_testkit::{Factory, Ids, RelayProcess, eventually, id_of, ids_of};

use crate::support::{TIME, test_dir};

struct Events {
    /// The arguments of `admin` that ban the note, by its id and by its author.
    bans: [String; 2],
    /// The note, and every event that embeds it.
    banned: Vec<Value>,
    unaffected: Vec<Value>,
}

fn events() -> Events {
    let mut factory = Factory::new(1);
    let (note, other) = (factory.note(0, TIME, "must go"), factory.note(1, TIME, "may stay"));
    let (id, author) = (id_of(&note), factory.pubkey(0));
    let tags = json!([["e", id], ["p", author]]);
    let mut forged = other.clone();
    forged["pubkey"] = author.clone().into();
    forged["id"] = id.clone().into();
    let mut event = |kind, content: String, tags: &Value| {
        factory.draft(2).kind(kind).content(&content).tags(tags.clone()).build()
    };
    let repost = event(6, note.to_string(), &tags);
    let banned = vec![
        event(16, format!("{note:#}"), &json!([])),
        event(4550, note.to_string(), &json!([["e", id_of(&other)]])),
        event(16, repost.to_string(), &json!([])),
        event(6, forged.to_string(), &json!([["e", id_of(&other)]])),
        repost,
        note,
    ];
    let unaffected = vec![
        event(6, other.to_string(), &tags),
        event(6, String::new(), &tags),
        event(1, "a reply".to_owned(), &tags),
        other,
    ];
    Events { bans: [format!("banevent {id}"), format!("banpubkey {author}")], banned, unaffected }
}

fn served_ids(relay: &RelayProcess) -> Ids {
    ids_of(&relay.client().query("all", &json!({})))
}

#[test]
fn ban_removes_the_reposts_that_its_dry_run_counts() {
    let Events { bans, banned, unaffected } = events();
    for ban in bans {
        let dir = test_dir();
        let relay = dir.serve("store");
        relay.client().publish_all(&[banned.clone(), unaffected.clone()].concat());
        let dry_run = dir.ok(&format!("admin --db store {ban} --dry-run"));
        assert_eq!(dry_run.count("events would be removed"), banned.len() as u64, "{ban}");
        dir.ok(&format!("admin --db store {ban}"));
        eventually("only the others are left", || served_ids(&relay) == ids_of(&unaffected));
    }
}

#[test]
fn reposts_of_banned_note_are_blocked_on_publish_and_import() {
    let Events { bans, banned, unaffected } = events();
    let all = [banned.clone(), unaffected.clone()].concat();
    for ban in bans {
        let dir = test_dir();
        dir.write_lines("all", &all);
        let relay = dir.serve("store");
        dir.ok(&format!("admin --db store {ban}"));
        for event in &banned {
            let (is_accepted, text) = relay.client().try_publish(event).unwrap();
            assert!(!is_accepted && text.starts_with("blocked:"), "{text}");
        }
        assert_eq!(dir.run("import all --db store").count("stored"), unaffected.len() as u64);
        drop(relay);
        assert_eq!(dir.run("import all --policy --db store").count("stored"), 0);
        assert_eq!(dir.run("import all --db store").count("stored"), 0);
        let relay = dir.serve("store");
        eventually("only the others are left", || served_ids(&relay) == ids_of(&unaffected));
    }
}
