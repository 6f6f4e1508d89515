//! Creates a small store with a released `zeolite-relay`, and archives it as a compatibility
//! fixture.
//!
//!     freeze_store PROGRAM OUT.tar.zst
//!
//! If `zeolite-mirror` is next to `PROGRAM`, the store also gets that mirror's sync state.
//!
//! | in the archive | contents |
//! |---|---|
//! | `store/` | the directory of a relay that was killed, so its newest events are not in the index on disk, and the last is in its journal |
//! | `copies/`, `restored/` | if the release has `restore`: a scheduled backup of that store, and a store restored from it |
//! | `sent.ndjson` | all events that the relay was given |
//! | `exported.ndjson`, `archived.ndjson` | what the release itself exports from that store |

use std::error::Error;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;

use serde_json::{Value, json};
use zeolite_testkit::{CommandOutput, Factory, TestDir, eventually, id_of, now};

/// The example key pair from NIP-19, used for both the administrator and the relay.
const SECRET: &str = "67dea2ed018072d675f5415ecfaed7d2597555e202d85b3d65ea4e58d2d92ffa";
const PUBLIC: &str = "7e7e9c42a91bfef19fa929e5fda1b72e0ebc1a4c1141673e2794234d86addf4e";

const TIME: u64 = 1_700_000_000;

/// Indexes of the authors with a special role. Lower indexes are ordinary authors.
const VANISHING_AUTHOR: usize = 3;
const BANNED_AUTHOR: usize = 4;
const GUEST: usize = 5;
const FORMER_GUEST: usize = 6;

const CODE: &str = "a-frozen-invitation";

fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [program, out] = &args[..] else {
        return Err("usage: freeze_store PROGRAM OUT.tar.zst".into());
    };
    let program = fs::canonicalize(program)?;
    let mirror = program.with_file_name("zeolite-mirror");
    let dir = TestDir::new(program.display().to_string().leak());
    // Early releases have no archive, and the very first has no admin commands.
    let has_archive = dir.ok("export --help").stdout.contains("--archived");
    let methods = dir.run("admin --help").stdout;
    let mut config = "db = \"store\"\n".to_owned();
    if has_archive {
        config += "store.archive = true\n";
    }
    if !methods.is_empty() {
        config += &format!("admin.pubkeys = [\"{PUBLIC}\"]\n");
    }
    let settings = dir.ok("config").stdout;
    if settings.contains("\nevents_bytes_max") {
        // With a size limit, the relay writes `eviction.json`.
        config += "store.events_bytes_max = 1073741824\n";
    }
    dir.write("relay.toml", config);

    let mut factory = Factory::new(8);
    let first = round_events(&mut factory, 0);
    let second = round_events(&mut factory, 1);
    let mut last = round_events(&mut factory, 2);
    last.extend(removal_requests(&mut factory, &second));
    for events in [&first, &second] {
        dir.write_lines("sent.ndjson", events);
        dir.ok("import sent.ndjson --strict --config relay.toml");
    }
    let has_roles = methods.contains("createrole");
    for key_file in ["admin.key", "store/relay.key"].into_iter().take(1 + usize::from(has_roles)) {
        dir.write(key_file, SECRET);
        fs::set_permissions(dir.path(key_file), Permissions::from_mode(0o600))?;
    }
    // Once a relay has run on the store, a mirror would need its configuration.
    if mirror.exists() {
        save_sync_state(&dir, &mirror.display().to_string());
    }
    if methods.contains("createclaim") {
        invite(&dir, &mut factory);
    }

    // The invitations have restricted the store to members, but the other authors still write.
    let reopen =
        if settings.contains("\nmake_public") { "--set auth.make_public=true" } else { "" };
    let relay = dir.serve(format!("store --config relay.toml {reopen}").trim_end());
    let admin = |order: &str| dir.ok(&format!("admin --url {} --key admin.key {order}", relay.url));
    relay.client().publish_all(&last);
    if !methods.is_empty() {
        let banned = [factory.pubkey(BANNED_AUTHOR), id_of(&first[0])];
        admin(&format!("banpubkey {} spam", banned[0]));
        admin(&format!("banevent {} illegal", banned[1]));
        admin("blockip 192.0.2.0/24 flood");
        admin("changerelayname frozen");
        eventually("what is banned is removed", || {
            !dir.export("store").iter().any(|line| banned.iter().any(|it| line.contains(it)))
        });
    }
    if has_roles {
        admin("createrole mod Moderator");
        admin(&format!("assignrole {PUBLIC} mod"));
    }
    // Once the first note is committed, so are all of the relay's earlier writes. It opens the journal.
    for text in ["the last but one", "the last one"] {
        last.push(factory.note(0, TIME, text));
        relay.client().publish(&last[last.len() - 1]);
    }
    drop(relay);

    dir.write_lines("sent.ndjson", &[first, second, last].concat());
    dir.write("exported.ndjson", dir.ok("export --db store").stdout);
    let archived = has_archive.then(|| dir.ok("export --archived --db store").stdout);
    dir.write("archived.ndjson", archived.unwrap_or_default());
    dir.ok("check --db store");
    if dir.run("restore --help").code == 0 {
        dir.ok("backup copies --keep 1 --db store");
        dir.ok("restore copies --db restored");
        // The status names the backup directory, which is a path on this machine.
        fs::remove_dir_all(dir.path("store/backup-status"))?;
    }
    pack(&dir, File::create(out)?)
}

/// Creates a non-expiring invite code, an invited member, and one who was later removed.
fn invite(dir: &TestDir, factory: &mut Factory) {
    let settings = "--set policy.authors_only=true --set invites.enabled=true";
    let relay = dir.serve(&format!("store --config relay.toml {settings}"));
    // Removing a member closes the code that they joined with, so each guest has their own.
    for (guest, code) in [(GUEST, CODE), (FORMER_GUEST, "a-former-invitation")] {
        dir.ok(&format!("admin --db store createclaim {code} any"));
        let request = factory.draft(guest).kind(28_934).at(now()).tag(&["claim", code]).build();
        let (is_member, text) = relay.client().try_publish(&request).expect("an answer");
        assert!(is_member, "{text}");
    }
    dir.ok(&format!("admin --db store unallowpubkey {}", factory.pubkey(FORMER_GUEST)));
}

/// Syncs in both modes with a relay that has some of the store's events, so that none are added.
fn save_sync_state(dir: &TestDir, mirror: &str) {
    // A sync with `--private` fails unless the upstream serves those kinds.
    let store = "upstream --set auth.private_kinds=[]";
    dir.ok(&format!("import sent.ndjson --db {store}"));
    let upstream = dir.serve(store);
    for flags in ["--mode req", "--mode negentropy --dir both --private"] {
        let line = format!("--from {} --db store --once {flags}", upstream.url);
        let output = CommandOutput::of(&mut dir.command_of(mirror, &line));
        assert_eq!(output.code, 0, "{line}: {output:?}");
    }
}

/// Events covering every kind class and record encoding. Each round replaces earlier versions.
fn round_events(factory: &mut Factory, round: u64) -> Vec<Value> {
    let mut events = Vec::new();
    let friends = [factory.pubkey(0), factory.pubkey(1)];
    for author in 0..=BANNED_AUTHOR {
        let follows = friends.each_ref().map(|key| json!(["p", key, "wss://relay.example"]));
        let drafts = [
            (1, json!([]), "a note about zeolite".to_owned()),
            (1, json!([["t", "nostr"], ["p", friends[0]]]), "\"naïve\" 日本語\n\u{1}".to_owned()),
            (1, json!([["expiration", "4102444800"]]), "until 2100".to_owned()),
            (7, json!([["e", "ab".repeat(32)], ["k", "1"]]), "+".to_owned()),
            (0, json!([]), json!({ "name": format!("author {author}") }).to_string()),
            (3, json!(follows), String::new()),
            (4, json!([["p", friends[1]]]), "c2VjcmV0".repeat(12) + "?iv=AAAAAAAAAAAAAAAAAAAAAA=="),
            (1059, json!([["p", friends[1]]]), "d3JhcHBlZCB1".repeat(40)),
            (30_023, json!([["d", "long"]]), "a page of its own ".repeat(300)),
            (30_023, json!([["d", "short"]]), "an article".to_owned()),
        ];
        for (nth, (kind, tags, content)) in (0..).zip(drafts) {
            let draft = factory.draft(author).at(TIME + 100 * round + nth);
            events.push(draft.kind(kind).tags(tags).content(&content).build());
        }
    }
    events
}

/// Requests that create each type of tombstone. `earlier` is the output of [`round_events`].
fn removal_requests(factory: &mut Factory, earlier: &[Value]) -> Vec<Value> {
    let address = format!("30023:{}:short", factory.pubkey(1));
    let version = factory.draft(2).kind(10_002).at(TIME + 50).build();
    let mut request = |author, kind, tag: &[&str]| {
        factory.draft(author).kind(kind).at(TIME + 1_000).tag(tag).build()
    };
    let by_id = request(0, 5, &["e", &id_of(&earlier[1])]);
    let by_address = request(1, 5, &["a", &address]);
    let of_a_version = request(2, 5, &["e", &id_of(&version)]);
    let vanish = request(VANISHING_AUTHOR, 62, &["relay", "ALL_RELAYS"]);
    vec![version, by_id, by_address, of_a_version, vanish]
}

fn pack(dir: &TestDir, out: File) -> Result<(), Box<dyn Error>> {
    for of_a_process in ["lock.mdb", "zeolite.lock", "control.sock"] {
        for store in ["store", "restored"] {
            let _it_may_be_missing = fs::remove_file(dir.path(store).join(of_a_process));
        }
    }
    let mut archive = tar::Builder::new(zstd::Encoder::new(out, 19)?);
    archive.mode(tar::HeaderMode::Deterministic);
    archive.sparse(false);
    for name in ["store", "copies", "restored"].into_iter().filter(|name| dir.path(name).exists()) {
        archive.append_dir_all(name, dir.path(name))?;
    }
    for name in ["sent.ndjson", "exported.ndjson", "archived.ndjson"] {
        archive.append_path_with_name(dir.path(name), name)?;
    }
    archive.into_inner()?.finish()?;
    Ok(())
}
