//! Who is a member, who is banned and who may read after a restore.

use std::fs;

use zeolite_testkit::{Factory, RelayProcess, TestDir, ids_of, now};

use super::{ADDED, BACK, BANNED, import, notes, stored};
use crate::support::test_dir;

const CONFIG: &str = "policy.authors_only = true\ninvites.enabled = true";
const PEOPLE: usize = 8;

fn key(person: usize) -> String {
    Factory::new(1).pubkey(person)
}

/// A relay on which only members may write.
struct Club<'a> {
    dir: &'a TestDir,
    db: &'a str,
    relay: RelayProcess,
}

impl<'a> Club<'a> {
    fn start(dir: &'a TestDir, db: &'a str) -> Self {
        dir.write("club.toml", CONFIG);
        Self { dir, db, relay: dir.serve(&format!("{db} --config club.toml")) }
    }

    fn admin(&self, method: &str, person: usize) -> &Self {
        self.dir.ok(&format!("admin --db {} {method} {}", self.db, key(person)));
        self
    }

    fn invite(&self, person: usize) -> &Self {
        assert!(self.admits(person, &self.new_code()));
        self
    }

    fn new_code(&self) -> String {
        self.dir.ok(&format!("admin --db {} createclaim", self.db)).stdout.trim().to_owned()
    }

    fn admits(&self, person: usize, code: &str) -> bool {
        let mut factory = Factory::new(1);
        let request = factory.draft(person).kind(28_934).at(now()).tag(&["claim", code]);
        self.relay.client().try_publish(&request.build()).expect("a response").0
    }

    fn back_up(&self, name: &str) -> &Self {
        self.dir.ok(&format!("backup {name} --db {}", self.db));
        self
    }

    fn members(&self) -> Vec<usize> {
        let mut client = self.relay.client();
        let may_write = |person: &usize| {
            client
                .try_publish(&Factory::new(1).note(*person, now(), "may I?"))
                .expect("a response")
                .0
        };
        (0..PEOPLE).filter(may_write).collect()
    }

    fn banned(&self) -> Vec<usize> {
        let list = self.dir.ok(&format!("admin --db {} listbannedpubkeys", self.db)).stdout;
        (0..PEOPLE).filter(|person| list.contains(&key(*person))).collect()
    }

    fn relay_key(&self) -> String {
        self.relay.document()["self"].as_str().expect("a key").to_owned()
    }
}

/// Backs up a club with members 0 to 2, and a ban of 3. Returns its relay key.
fn back_up_club(dir: &TestDir) -> String {
    let club = Club::start(dir, "db");
    club.admin("allowpubkey", 0).admin("allowpubkey", 1).invite(2).admin("banpubkey", 3);
    club.back_up("backup").relay_key()
}

#[test]
fn fresh_store_adds_its_members_and_bans_to_the_backups() {
    let dir = test_dir();
    let relay_key = back_up_club(&dir);
    let fresh = Club::start(&dir, "fresh");
    fresh.admin("allowpubkey", 4).invite(5).admin("banpubkey", 1).admin("allowpubkey", 3);
    let early = Factory::new(1).note(4, now(), "in the first hour");
    fresh.relay.client().publish(&early);
    drop(fresh);

    for run in 0..2 {
        let restored = dir.ok("restore backup --db fresh --config club.toml --merge-other-relay");
        assert!(run > 0 || restored.count(ADDED) > 0);
        assert!(stored(&dir, "fresh").is_superset(&ids_of([&early])));
        let club = Club::start(&dir, "fresh");
        assert_eq!((club.members(), club.banned()), (vec![0, 2, 4, 5], vec![1, 3]));
        assert_eq!(club.relay_key(), relay_key);
    }
}

#[test]
fn same_store_keeps_todays_members_and_bans_even_without_its_data_file() {
    for is_lost in [false, true] {
        let dir = test_dir();
        back_up_club(&dir);
        let club = Club::start(&dir, "db");
        club.admin("unallowpubkey", 1).admin("banpubkey", 2).admin("allowpubkey", 3).invite(4);
        drop(club);
        if is_lost {
            fs::remove_file(dir.path("db/data.mdb")).unwrap();
        }
        dir.ok("restore backup --db db");
        let club = Club::start(&dir, "db");
        assert_eq!((club.members(), club.banned()), (vec![0, 3, 4], vec![2]), "{is_lost}");
    }
}

#[test]
fn store_that_kept_only_its_data_file_regains_the_members() {
    let dir = test_dir();
    let relay_key = back_up_club(&dir);
    fs::create_dir(dir.path("bare")).unwrap();
    fs::copy(dir.path("db/data.mdb"), dir.path("bare/data.mdb")).unwrap();
    Club::start(&dir, "bare").admin("allowpubkey", 4);
    dir.ok("restore backup --db bare");
    let club = Club::start(&dir, "bare");
    assert_eq!((club.members(), club.banned()), (vec![0, 1, 2, 4], vec![3]));
    assert_eq!(club.relay_key(), relay_key);
}

#[test]
fn restored_store_that_lost_its_allowlist_regains_it() {
    let dir = test_dir();
    back_up_club(&dir);
    dir.ok("restore backup --db moved");
    dir.ok("backup later --db moved");
    for file in ["moved/moderation.json", "moved/spare/moderation.json"] {
        fs::remove_file(dir.path(file)).unwrap();
    }
    Club::start(&dir, "moved").admin("allowpubkey", 4);
    dir.ok("restore later --db moved");
    let club = Club::start(&dir, "moved");
    assert_eq!((club.members(), club.banned()), (vec![0, 1, 2, 4], vec![3]));
}

/// No event arrives between the two backups, so only their dates show which store is newer.
#[test]
fn second_backup_of_a_move_brings_the_later_bans_and_removals() {
    let dir = test_dir();
    let old = || dir.serve("old");
    let admin = |words: &str, person| dir.ok(&format!("admin --db old {words} {}", key(person)));
    let relay = old();
    admin("allowpubkey", 0);
    admin("allowpubkey", 1);
    dir.ok("backup first --db old");
    dir.ok("restore first --db new");
    admin("unallowpubkey", 1);
    admin("banpubkey", 2);
    drop(relay);
    dir.ok("backup last --db old");
    dir.ok("restore last --db new");
    let club = Club::start(&dir, "new");
    assert_eq!((club.members(), club.banned()), (vec![0], vec![2]));

    // From now on, the new machine's decisions are the later ones.
    club.back_up("there").admin("unbanpubkey", 2);
    drop(club);
    for backup in ["there", "last", "first"] {
        dir.ok(&format!("restore {backup} --db new"));
        let club = Club::start(&dir, "new");
        assert_eq!((club.members(), club.banned()), (vec![0], vec![]), "{backup}");
    }
}

#[test]
fn banned_authors_events_return_only_once_the_ban_is_lifted() {
    let dir = test_dir();
    let (kept, banned) = (notes(0, 0..5), notes(1, 0..7));
    import(&dir, "db", &[&kept[..], &banned].concat());
    dir.ok("backup backup --db db");
    let author = banned[0]["pubkey"].as_str().unwrap();
    let admin = |db: &str, method: &str| {
        let _relay = dir.serve(db);
        dir.ok(&format!("admin --db {db} {method} {author}"));
    };
    for db in ["db", "fresh"] {
        admin(db, "banpubkey");
        assert!(dir.ok(&format!("restore backup --db {db}")).count(BANNED) >= 7);
        assert_eq!(stored(&dir, db), ids_of(&kept));
        admin(db, "unbanpubkey");
        assert_eq!(dir.ok(&format!("restore backup --db {db}")).count(BACK), 7);
    }
}

#[test]
fn stricter_privacy_applies_whichever_store_has_it() {
    let private = [
        "auth.members_only = true\npolicy.authors_only = true",
        "auth.private_kinds = [4, 1059, 30024]",
    ];
    for (config, private_db) in private.iter().flat_map(|it| [(it, "backed-up"), (it, "db")]) {
        let dir = test_dir();
        dir.write("private.toml", config);
        for (author, db) in ["backed-up", "db"].into_iter().enumerate() {
            let flags = if db == private_db { "--config private.toml" } else { "" };
            import(&dir, &format!("{db} {flags}"), &notes(author, 0..3));
        }
        dir.ok("backup backup --db backed-up");
        let restored = dir.run("restore backup --db db --merge-other-relay");
        assert!(restored.code == 3 && restored.stderr.contains("will not start"), "{restored:?}");
        let started = RelayProcess::try_start(&mut dir.command("--listen 127.0.0.1:0 --db db"));
        assert!(started.err().unwrap().contains("auth.make_public"), "{config} {private_db}");
    }
}

#[test]
fn corrupt_member_files_are_replaced_by_their_spare_copies() {
    let dir = test_dir();
    back_up_club(&dir);
    Club::start(&dir, "db").admin("banpubkey", 1).invite(4);
    for file in ["db/moderation.json", "db/members.jsonl", "backup/members.jsonl"] {
        dir.write(file, "{\n");
    }
    dir.ok("restore backup --db db");
    let club = Club::start(&dir, "db");
    assert_eq!((club.members(), club.banned()), (vec![0, 2, 4], vec![1, 3]));
}

#[test]
fn lost_ban_file_is_an_error_in_a_backup_and_a_warning_in_the_store() {
    for (db, code) in [("backup", 1), ("db", 3)] {
        let dir = test_dir();
        back_up_club(&dir);
        for file in ["moderation.json", "spare/moderation.json"] {
            dir.write(&format!("{db}/{file}"), "{");
        }
        let pruning = dir.run(&format!("backup copies --keep 1 --db {db}"));
        for (ran, code) in [(pruning, 1), (dir.run("restore backup --db db"), code)] {
            assert!(ran.code == code && ran.stderr.contains("moderation.json"), "{ran:?}");
        }
        assert_eq!(Club::start(&dir, "db").banned(), [3]);
    }
}

#[test]
fn lifted_ban_stays_lifted_after_the_store_is_rebuilt() {
    let dir = test_dir();
    back_up_club(&dir);
    dir.ok("restore backup --db moved");
    import(&dir, "moved", &notes(0, 0..50));
    dir.ok("backup later --db moved");
    Club::start(&dir, "moved").admin("unbanpubkey", 3);
    dir.ok("delete --all --db moved {}");
    dir.ok("repair --in-place --db moved");
    dir.ok("compact compacted --db moved");
    for backup in ["backup", "later"] {
        dir.ok(&format!("restore {backup} --db compacted"));
        assert_eq!(Club::start(&dir, "compacted").banned(), [0; 0], "{backup}");
    }
}

/// Removing the labels makes the backups look like those of earlier releases.
#[test]
fn copies_that_went_their_own_ways_keep_the_changes_of_both() {
    for (source, has_labels) in [("db", true), ("db", false), ("sibling", true)] {
        let dir = test_dir();
        let back_up = |club: &Club<'_>, name: &str| {
            club.back_up(name);
            if !has_labels {
                fs::remove_file(dir.path(name).join("backup.json")).unwrap();
            }
        };
        back_up_club(&dir);
        back_up(Club::start(&dir, "db").admin("unallowpubkey", 1).admin("banpubkey", 6), "first");
        for db in ["new", "sibling"] {
            dir.ok(&format!("restore first --db {db}"));
        }
        Club::start(&dir, "new").admin("unbanpubkey", 6).admin("allowpubkey", 4).members();
        let club = Club::start(&dir, source);
        club.admin("allowpubkey", 1).admin("unbanpubkey", 3).admin("banpubkey", 5);
        back_up(club.admin("unallowpubkey", 0), "last");
        dir.ok("restore last --db new --merge-other-relay");
        let club = Club::start(&dir, "new");
        assert_eq!((club.members(), club.banned()), (vec![1, 2, 4], vec![5]), "{source}");
    }
}

#[test]
fn open_invitations_are_closed_and_listed_only_if_their_later_fate_is_unknown() {
    let dir = test_dir();
    let club = Club::start(&dir, "db");
    let code = club.new_code();
    club.invite(0).back_up("backup");
    drop(club);
    let own_code = Club::start(&dir, "fresh").new_code();
    dir.write_private("cluster.key", "17".repeat(32));
    dir.write("node.toml", "[cluster]\nnodes = ['ws://127.0.0.1:9']\nkey_file = 'cluster.key'");
    for (db, flags, is_closed) in [
        ("db", "", false),
        ("lost", "", true),
        ("fresh", "--merge-other-relay", true),
        ("node", "--config node.toml", false),
    ] {
        let restored = dir.run(&format!("restore backup --db {db} {flags}"));
        assert_eq!(
            (restored.code, restored.stderr.contains(&code)),
            (0, is_closed),
            "{restored:?}"
        );
        let club = Club::start(&dir, db);
        assert_eq!(club.members(), [0], "{db}");
        assert_eq!(club.admits(1, &code), !is_closed, "{db}");
        assert_eq!(club.admits(2, &own_code), db == "fresh", "{db}");
    }
}

#[test]
fn store_with_only_a_member_is_in_use() {
    let (dir, _) = super::backed_up();
    let relay = dir.serve("other");
    dir.ok(&format!("admin --db other allowpubkey {}", key(0)));
    drop(relay);
    super::failures::assert_fails(&dir, "restore backup --db other", "--merge-other-relay");
}
