use std::fs;
use std::os::unix::fs::PermissionsExt;

use rand::RngExt;
use rand::seq::SliceRandom;
use zeolite_testkit::{TestRng, for_seeds, temp_dir};

use super::ledger::{InviteId, InviteState, InviteTerms};
use super::*;
use crate::data_dir::backup_copies;

fn key(number: u8) -> PubKey {
    PubKey([number; 32])
}

fn terms(code: &str, by: Option<u8>) -> InviteTerms {
    InviteTerms {
        at_ms: 1,
        code: code.into(),
        by: by.map(key),
        expires_ms: None,
        uses_max: None,
        is_requested: false,
    }
}

fn join(ledger: &mut Ledger, number: u8, code: &str) {
    ledger.apply(&ledger.join(key(number), code, 1));
}

fn guests(ledger: &Ledger) -> Vec<u8> {
    (0..10).filter(|number| ledger.guest(&key(*number)).is_some()).collect()
}

fn random_changes(rng: &mut TestRng) -> Vec<Change> {
    let change = |_| {
        let code = ["a", "b", "c\n\"é"][rng.random_range(0..3)];
        let claim = InviteId::of(code);
        let key = key(rng.random_range(0..5));
        let at_ms = rng.random_range(0..8);
        match rng.random_range(0..30) {
            0 => Change::Revoke(claim),
            1 => Change::Delete(claim),
            2..8 => Change::Claim(InviteTerms { at_ms, by: Some(key), ..terms(code, None) }),
            8..14 => Change::Leave { key, at_ms, is_voluntary: rng.random() },
            _ => Change::Join { key, claim, at_ms },
        }
    };
    (0..30).map(change).collect()
}

fn open(dir: &Path) -> anyhow::Result<Invitations> {
    Invitations::open(dir, Guests::default())
}

#[test]
fn nodes_agree_whatever_the_order_of_changes_and_after_a_restart() {
    for_seeds(30, |rng| {
        let mut changes = random_changes(rng);
        let mut expected = Ledger::default();
        changes.iter().for_each(|change| _ = expected.apply(change));
        changes.extend(changes.clone());
        changes.shuffle(rng);
        let dir = temp_dir();
        let node = open(dir.path()).unwrap();
        for some in changes.chunks(12) {
            node.lock().commit(some).unwrap();
        }
        let end = node.log().end();
        node.lock().commit(&changes).unwrap();
        assert_eq!(node.log().end(), end, "known changes are not written again");
        for node in [node, open(dir.path()).unwrap()] {
            assert_eq!(*node.lock().ledger, expected);
            for key in (0..5).map(key) {
                assert_eq!(node.guests.get(&key), expected.guest(&key));
            }
        }
    });
}

#[test]
fn truncated_file_keeps_complete_lines_and_accepts_appends() {
    for_seeds(30, |rng| {
        let dir = temp_dir();
        let path = dir.path().join(FILE);
        let changes = random_changes(rng);
        let before = open(dir.path()).unwrap();
        before.lock().commit(&changes).unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        let bytes = fs::read(&path).unwrap();
        fs::write(&path, &bytes[..rng.random_range(0..bytes.len())]).unwrap();
        fs::remove_dir_all(dir.path().join(backup_copies::DIR)).unwrap();
        open(dir.path()).unwrap().lock().commit(&changes).unwrap();
        assert_eq!(*open(dir.path()).unwrap().lock().ledger, *before.lock().ledger);
    });
}

/// Randomly corrupts a file as an editor, restore or disk might. `None` means it was deleted.
fn corrupt(bytes: &[u8], rng: &mut TestRng) -> Option<Vec<u8>> {
    let mut lines: Vec<_> = bytes.split_inclusive(|byte| *byte == b'\n').collect();
    let at = rng.random_range(0..bytes.len());
    Some(match rng.random_range(0..7) {
        0 => return None,
        1 => bytes[..at].to_vec(),
        2 => bytes.trim_ascii_end().to_vec(),
        3 => ["\u{feff}".as_bytes(), bytes].concat(),
        4 => {
            let newline = if rng.random() { "\r\n" } else { "\r" };
            String::from_utf8_lossy(bytes).replace('\n', newline).into_bytes()
        }
        5 => {
            lines.remove(rng.random_range(0..lines.len()));
            lines.concat()
        }
        _ => {
            [&bytes[..at], &[bytes[at] ^ (1 << rng.random_range(0..8))], &bytes[at + 1..]].concat()
        }
    })
}

#[test]
fn corrupt_file_readmits_no_former_member_and_loses_no_change() {
    for_seeds(100, |rng| {
        let dir = temp_dir();
        let path = dir.path().join(FILE);
        let changes = random_changes(rng);
        let before = open(dir.path()).unwrap();
        before.lock().commit(&changes).unwrap();
        match corrupt(&fs::read(&path).unwrap(), rng) {
            Some(bytes) => fs::write(&path, bytes).unwrap(),
            None => fs::remove_file(&path).unwrap(),
        }
        let start = || open(dir.path()).and_then(|node| node.repair().map(|()| node));
        if let Err(error) = start() {
            assert!(error.to_string().contains("Rename members.jsonl"), "{error}");
            fs::rename(&path, dir.path().join("damaged")).unwrap();
            start().unwrap();
        }
        assert_eq!(
            fs::read(&path).unwrap(),
            fs::read(dir.path().join("spare").join(FILE)).unwrap()
        );
        fs::remove_dir_all(dir.path().join(backup_copies::DIR)).unwrap();
        let after = start().unwrap();
        assert!(!changes.iter().any(|change| after.lock().ledger.is_new(change)));
        let before = before.lock();
        for former in before.ledger.people().filter(|key| before.ledger.guest(key).is_none()) {
            assert_eq!(after.guests.get(&former), None);
        }
    });
}

#[test]
fn failed_append_to_edited_file_is_not_applied_after_restart() {
    let dir = temp_dir();
    let path = dir.path().join(FILE);
    let node = open(dir.path()).unwrap();
    let ledger = Ledger::default();
    node.lock().commit(&[ledger.leave(key(1), 1)]).unwrap();
    let edited = fs::read_to_string(&path).unwrap().replace('\n', "\r\n");
    fs::write(&path, &edited).unwrap();
    let error = node.lock().commit(&[ledger.join(key(2), "a", 1)]).unwrap_err();
    assert!(error.to_string().contains("reload the relay"), "{error}");
    assert_eq!(fs::read_to_string(&path).unwrap(), edited);
    assert_eq!(open(dir.path()).unwrap().guests.count(), 0);
}

#[test]
fn corrupt_backup_is_rewritten_but_never_restored_from() {
    let dir = temp_dir();
    let path = dir.path().join(FILE);
    let spare_path = dir.path().join(backup_copies::DIR).join(FILE);
    open(dir.path()).unwrap().lock().commit(&[Ledger::default().leave(key(1), 1)]).unwrap();
    fs::write(&spare_path, "damaged\n").unwrap();
    open(dir.path()).unwrap().repair().unwrap();
    assert_eq!(fs::read(&spare_path).unwrap(), fs::read(&path).unwrap());
    fs::write(&spare_path, "damaged\n").unwrap();
    fs::remove_file(&path).unwrap();
    assert!(open(dir.path()).is_err());
}

#[test]
fn corrupt_line_or_newer_version_fails_to_load_without_leaking_codes() {
    let dir = temp_dir();
    for (text, line) in [
        ("{\"version\":2}\n", "line 1 "),
        ("{\"version\":1}\r{\"delete\":\"1\"}\r", "line 1 "),
        ("{\"version\":1}\n{\"delete\":\"1\"}J", "line 2 "),
        ("{\"version\":1}\n{\"claim\":{\"code\":\"secret\"}}\n", "line 2 "),
        ("{\"version\":1}\n\n{\"leave\":{\"key\":\"ab\",\"at_ms\":1}}\n", "line 3 "),
    ] {
        fs::write(dir.path().join(FILE), text).unwrap();
        let error = format!("{:#}", open(dir.path()).err().expect("an error"));
        assert!(error.starts_with(line) && !error.contains("secret"), "{error}");
        assert_eq!(fs::read_to_string(dir.path().join(FILE)).unwrap(), text);
    }
}

#[test]
fn join_is_not_applied_if_write_fails() {
    let dir = temp_dir();
    let node = open(&dir.path().join("gone")).unwrap();
    let guard = node.lock();
    let change = guard.ledger.join(key(1), "a", 1);
    assert!(guard.commit(&[change]).is_err());
    assert_eq!(node.guests.count(), 0);
}

#[test]
fn latest_join_or_leave_wins_even_if_clock_goes_backwards() {
    let mut ledger = Ledger::default();
    for now_ms in [900, 500, 100] {
        ledger.apply(&ledger.join(key(1), "a", now_ms));
        assert_eq!(guests(&ledger), [1]);
        ledger.apply(&ledger.leave(key(1), now_ms));
        assert!(guests(&ledger).is_empty());
    }
}

#[test]
fn revocation_cascades_to_invitees_but_stops_at_trusted_keys() {
    let mut ledger = Ledger::default();
    let makers = [("leaked", None), ("of 1", Some(1)), ("of 2", Some(2)), ("of 3", Some(3))];
    for (code, by) in makers.into_iter().chain([("other", None)]) {
        ledger.apply(&Change::Claim(terms(code, by)));
    }
    // Key 1 tries to evade the revocation by rejoining with its own invitee's code.
    for (number, code) in [(1, "leaked"), (2, "of 1"), (1, "of 2"), (3, "leaked"), (4, "of 3")] {
        join(&mut ledger, number, code);
    }
    join(&mut ledger, 5, "leaked");
    join(&mut ledger, 5, "other");
    let (changes, mut removed) = ledger.revocation("leaked", |it| *it == key(3));
    removed.sort_unstable();
    assert_eq!(removed, [key(1), key(2)]);
    changes.iter().for_each(|change| _ = ledger.apply(change));
    // Simulate a join on a node that hasn't seen the revocation yet.
    join(&mut ledger, 6, "leaked");
    assert_eq!(guests(&ledger), [4, 5]);
}

#[test]
fn code_is_open_until_expired_used_up_or_inviter_loses_permission() {
    let mut ledger = Ledger::default();
    let limited = InviteTerms { expires_ms: Some(10), uses_max: Some(1), ..terms("a", Some(7)) };
    ledger.apply(&Change::Claim(limited));
    let state = |ledger: &Ledger, now_ms, may_invite| {
        ledger.claim("a").unwrap().1.state(now_ms, |_| may_invite)
    };
    assert_eq!(state(&ledger, 9, true), InviteState::Open);
    assert_eq!(state(&ledger, 10, true), InviteState::Expired);
    assert_eq!(state(&ledger, 9, false), InviteState::Orphaned);
    join(&mut ledger, 1, "a");
    ledger.apply(&ledger.leave(key(1), 1));
    assert_eq!(state(&ledger, 9, true), InviteState::Used);
}

#[test]
fn removal_outdates_exactly_the_earlier_codes_even_if_clock_goes_backwards() {
    let mut ledger = Ledger::default();
    let earlier = InviteTerms { at_ms: 900, ..terms("a", None) };
    ledger.apply(&Change::Claim(earlier.clone()));
    ledger.apply(&ledger.removal(key(1), 500));
    ledger.apply(&ledger.leave(key(2), 1_000));
    let later = InviteTerms { at_ms: ledger.after_removals_ms(), ..terms("b", None) };
    assert!(ledger.predates_removal(&earlier, &key(1)));
    assert!(!ledger.predates_removal(&later, &key(1)));
    assert!(!ledger.predates_removal(&earlier, &key(2)));
}

#[test]
fn leave_from_release_0_3_0_counts_as_a_removal() {
    let mut ledger = Ledger::default();
    let line = format!(r#"{{"leave":{{"key":"{}","at_ms":5}}}}"#, key(1));
    ledger.apply(&serde_json::from_str(&line).unwrap());
    assert!(ledger.predates_removal(&terms("a", None), &key(1)));
}
