//! Former members stay locked out if the moderation or member files are corrupted, edited or lost.

use std::fs;

use zeolite_testkit::eventually;

use super::fixture::{
    ALLOWED, FOLLOWED, INVITED, LISTED, NON_MEMBER, PrivateRelay, TRUST_ROOT, key,
};

const MODERATION_FILE: &str = "db/moderation.json";
const MEMBERS_FILE: &str = "db/members.jsonl";

fn read_file(fixture: &PrivateRelay, file: &str) -> String {
    fs::read_to_string(fixture.dir.path(file)).expect("the relay has written it")
}

fn move_away(fixture: &PrivateRelay, file: &str) {
    fs::rename(fixture.dir.path(file), fixture.dir.path("away")).expect("the file is ours");
}

/// Simulates a data directory from a release that kept no backup copies in `spare`.
fn remove_backup_copies(fixture: &PrivateRelay) {
    let _may_not_exist = fs::remove_dir_all(fixture.dir.path("db/spare"));
}

/// Asserts that a reload fails, as a restart would, and returns the error message.
#[track_caller]
fn reload_error(fixture: &PrivateRelay) -> String {
    let refused = fixture.dir.run("reload --db db");
    assert_eq!(refused.code, 1, "{refused:?}");
    refused.stderr
}

#[test]
fn bans_are_restored_after_corrupt_moderation_json_is_removed() {
    let mut fixture = PrivateRelay::start();
    let banned = [LISTED, FOLLOWED, INVITED];
    for person in banned {
        fixture.ok(&format!("banpubkey {}", key(person)));
    }
    fixture.kill();
    fixture.dir.write(MODERATION_FILE, &read_file(&fixture, MODERATION_FILE)[..40]);
    let refused = fixture.dir.run("serve --listen 127.0.0.1:0 --db db --config a.toml");
    assert_eq!(refused.code, 1);
    move_away(&fixture, MODERATION_FILE);
    fixture.serve();
    assert_eq!(banned.map(|person| fixture.can_read(person)), [false; 3]);
    assert!(fixture.can_read(ALLOWED));
    assert!(refused.stderr.contains("Rename moderation.json"), "{refused:?}");
    assert!(fixture.relay().log().contains("moderation.json was missing, and is restored"));
    assert!(read_file(&fixture, MODERATION_FILE).contains(&key(LISTED)));
}

#[test]
fn moderation_json_that_readmits_a_former_member_is_rejected() {
    let mut fixture = PrivateRelay::start();
    for (method, person) in [("banpubkey", LISTED), ("unallowpubkey", ALLOWED)] {
        let older = read_file(&fixture, MODERATION_FILE);
        fixture.ok(&format!("{method} {}", key(person)));
        fixture.dir.write(MODERATION_FILE, older);
        assert!(reload_error(&fixture).contains(&key(person)), "{method}");
        assert!(!fixture.can_read(person), "{method}");
        move_away(&fixture, MODERATION_FILE);
        fixture.dir.ok("reload --db db");
        assert!(!fixture.can_read(person), "{method}");
    }
    fixture.dir.write(MODERATION_FILE, "{}");
    assert!(reload_error(&fixture).contains(&key(LISTED)));
    move_away(&fixture, MODERATION_FILE);

    fixture.ok(&format!("unbanpubkey {}", key(LISTED)));
    fixture.ok(&format!("allowpubkey {}", key(ALLOWED)));
    fixture.kill();
    fixture.serve();
    assert!(fixture.can_read(LISTED) && fixture.can_read(ALLOWED));
}

#[test]
fn safe_edit_of_moderation_json_is_applied_and_logged_despite_bom_and_crlf() {
    let fixture = PrivateRelay::start();
    let edited = read_file(&fixture, MODERATION_FILE).replace(&key(ALLOWED), &key(NON_MEMBER));
    fixture.dir.write(MODERATION_FILE, format!("\u{feff}{}", edited.replace('\n', "\r\n")));
    fixture.dir.ok("reload --db db");
    assert!(fixture.can_read(NON_MEMBER) && !fixture.can_read(ALLOWED));
    eventually("the edit is logged", || fixture.relay().log().contains("edited or replaced"));
}

#[test]
fn member_removal_survives_truncated_stale_edited_or_missing_members_file() {
    let mut fixture = PrivateRelay::start();
    fixture.join(NON_MEMBER);
    let older = read_file(&fixture, MEMBERS_FILE);
    fixture.ok(&format!("unallowpubkey {}", key(INVITED)));
    let whole = read_file(&fixture, MEMBERS_FILE);
    let leave = |person| format!(r#"{{"leave":{{"key":"{}""#, key(person));
    for (case, text) in [
        ("cut in the last line", Some(whole[..whole.len() - 9].to_owned())),
        ("older", Some(older)),
        ("another key in the last line", Some(whole.replace(&leave(INVITED), &leave(TRUST_ROOT)))),
        ("empty", Some(String::new())),
        ("missing", None),
    ] {
        fixture.kill();
        match text {
            Some(text) => fixture.dir.write(MEMBERS_FILE, text),
            None => move_away(&fixture, MEMBERS_FILE),
        }
        fixture.serve();
        assert_eq!(
            [INVITED, NON_MEMBER].map(|person| fixture.can_read(person)),
            [false, true],
            "{case}"
        );
        assert!(fixture.relay().log().contains("restored from spare/members.jsonl"), "{case}");
    }
}

#[test]
fn last_member_record_applies_without_trailing_newline() {
    let mut fixture = PrivateRelay::start();
    let code = fixture.ok("createclaim").stdout;
    fixture.ok(&format!("unallowpubkey {}", key(INVITED)));
    let whole = read_file(&fixture, MEMBERS_FILE);
    for text in [whole.clone(), format!("\u{feff}{}", whole.replace('\n', "\r\n"))] {
        fixture.kill();
        remove_backup_copies(&fixture);
        fixture.dir.write(MEMBERS_FILE, text.trim_end());
        fixture.serve();
        assert!(!fixture.can_read(INVITED), "{text}");
        // Appending a new record must not overwrite the unterminated last line.
        fixture.join_with(NON_MEMBER, code.trim());
        fixture.kill();
        remove_backup_copies(&fixture);
        fixture.serve();
        assert_eq!(
            [INVITED, NON_MEMBER].map(|person| fixture.can_read(person)),
            [false, true],
            "{text}"
        );
    }
}

#[test]
fn errors_never_advise_deleting_a_corrupt_file_that_has_no_backup() {
    let fixture = PrivateRelay::start();
    let code = fixture.ok("createclaim").stdout;
    fixture.ok(&format!("unallowpubkey {}", key(INVITED)));
    fixture.join_with(NON_MEMBER, code.trim());
    remove_backup_copies(&fixture);
    for (file, from, to, advice) in [
        (MEMBERS_FILE, "leave", "le#ve", "do not delete it"),
        (MODERATION_FILE, "[", "#", "Repair it"),
    ] {
        let whole = read_file(&fixture, file);
        fixture.dir.write(file, whole.replace(from, to));
        let reload_error = reload_error(&fixture);
        for harmful in ["move it", "remove the line", "Rename", "from a backup"] {
            assert!(!reload_error.contains(harmful), "{reload_error}");
        }
        assert!(reload_error.contains(advice), "{reload_error}");
        fixture.dir.write(file, whole);
    }
}

#[test]
fn banned_invitee_stays_excluded_if_ban_list_is_lost() {
    let mut fixture = PrivateRelay::start();
    fixture.ok(&format!("banpubkey {}", key(INVITED)));
    fixture.kill();
    remove_backup_copies(&fixture);
    move_away(&fixture, MODERATION_FILE);
    fixture.serve();
    assert!(!fixture.can_read(INVITED));
}
