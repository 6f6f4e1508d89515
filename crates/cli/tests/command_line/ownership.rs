//! Root acts as the owner of the store, so that files belong to that user, and links gain it nothing.

#[cfg(target_os = "linux")]
mod links;
#[cfg(target_os = "linux")]
mod named_paths;

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::Path;
use std::process::Command;

use zeolite_testkit::{CommandOutput, Factory, TestDir, skip, skips_without};

use crate::repair::all_files;
use crate::support::{PUBKEY, TIME, test_dir};

/// The user and group of the service, which have no account.
const SERVICE: (u32, u32) = (4711, 4712);

const DB: &str = "service/relay";

fn owner(path: &Path) -> (u32, u32) {
    let file = path.symlink_metadata().expect("it exists");
    (file.uid(), file.gid())
}

fn set_mode(dir: &TestDir, name: &str, mode: u32) {
    fs::set_permissions(dir.path(name), Permissions::from_mode(mode)).expect("it is ours");
}

/// Has the directories `service` and `root`, which only their owners may enter.
fn with_service_directory() -> Option<TestDir> {
    let dir = test_dir();
    set_mode(&dir, "", 0o755);
    for name in ["service", "root"] {
        fs::create_dir(dir.path(name)).expect("a directory");
        set_mode(&dir, name, 0o700);
    }
    if chown(dir.path("service"), Some(SERVICE.0), Some(SERVICE.1)).is_err() {
        skip("it needs a second user; run the tests as root");
        return None;
    }
    Some(dir)
}

/// Also has the service's store [`DB`], with the one event in the file `note`.
fn service_store() -> Option<TestDir> {
    let dir = with_service_directory()?;
    dir.write_lines("note", &[Factory::new(1).note(0, TIME, "x")]);
    dir.ok(&format!("import note --db {DB}"));
    Some(dir)
}

fn mirror(dir: &TestDir, upstream_and_flags: &str) -> Command {
    dir.command_of(env!("CARGO_BIN_EXE_zeolite-mirror"), &format!("--from {upstream_and_flags}"))
}

#[test]
fn files_of_every_command_belong_to_the_owner_of_the_directory() {
    let Some(dir) = with_service_directory() else { return };
    let flags = "--set policy.authors_only=true --set invites.enabled=true";
    let mut relay = dir.serve(&format!("service/relay {flags}"));
    dir.write_lines("note", &[Factory::new(1).note(0, TIME, "x")]);
    for command in ["import note", "admin createclaim", &format!("admin banpubkey {PUBKEY}")] {
        dir.ok(&format!("{command} --db service/relay"));
    }
    let flags = format!("{} --db service/new/mirror --once --set log_file=service/log", relay.url);
    let ran = CommandOutput::of(&mut mirror(&dir, &flags));
    assert_eq!(ran.code, 0, "{ran:?}");
    relay.signal("TERM");
    assert!(relay.wait().success());
    dir.ok("backup service/backup --db service/new/mirror");
    dir.ok("check --db service/backup");
    dir.ok("compact service/compacted --db service/relay");
    dir.ok("repair service/repaired --db service/relay");
    dir.ok("backup root/backup --db service/relay");
    for command in ["restore root/backup", "repair --in-place", "compact --in-place"] {
        dir.ok(&format!("{command} --db service/relay --set policy.authors_only=true"));
    }
    dir.ok("restore root/backup --db service/restored/relay");
    for path in all_files(&dir.path("service")).keys() {
        assert_eq!(owner(path), owner(&dir.path("service")), "{}", path.display());
    }
}

#[test]
fn library_gives_new_files_to_the_owner_but_not_the_targets_of_links() {
    let Some(dir) = with_service_directory() else { return };
    dir.write("hard", "");
    fs::hard_link(dir.path("hard"), dir.path("service/zeolite.lock")).unwrap();
    symlink("../symbolic", dir.path("service/data.mdb")).unwrap();
    for db in ["service", DB] {
        zeolite_store::open(&dir.path(db), zeolite_store::Options::default()).unwrap();
    }
    assert!(all_files(&dir.path(DB)).keys().all(|path| owner(path) == SERVICE));
    for name in ["hard", "symbolic"] {
        assert_eq!(owner(&dir.path(name)), owner(&dir.path("")), "{name}");
    }
}

#[test]
fn backup_is_not_given_to_a_user_who_does_not_own_the_store() {
    let Some(dir) = with_service_directory() else { return };
    dir.ok("import --db store");
    dir.ok("backup service/copy --db store");
    assert_eq!(owner(&dir.path("service/copy")).0, owner(&dir.path("store")).0);
}

#[test]
fn roots_copies_in_the_services_directory_get_advice() {
    let Some(dir) = service_store() else { return };
    dir.ok(&format!("backup root/copy --db {DB}"));
    fs::create_dir(dir.path("service/copies")).unwrap();
    set_mode(&dir, "service/copies", 0o700);
    let ran = dir.run(&format!("backup service/copies --keep 1 --db {DB}"));
    assert!(ran.code == 1 && ran.stderr.contains("Permission denied"), "{ran:?}");

    chown(dir.path("service/copies"), Some(SERVICE.0), Some(SERVICE.1)).unwrap();
    fs::rename(dir.path("root/copy"), dir.path("service/copies/last")).unwrap();
    let advice = format!("chown -hR {} {:?}", SERVICE.0, dir.path("service/copies/last"));
    for named in ["service/copies", "service/copies/last"] {
        let ran = dir.run(&format!("restore {named} --db {DB}"));
        assert!(ran.code == 1 && ran.stderr.contains(&advice), "{ran:?}");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn root_that_cannot_switch_users_leaves_no_files_of_its_own() {
    let Some(dir) = service_store().filter(|_| !skips_without("setpriv")) else { return };
    let relay = dir.serve(DB);
    dir.ok(&format!("admin banpubkey {PUBKEY} --db {DB}"));
    drop(relay);
    dir.ok(&format!("backup root/copy --db {DB}"));
    let program = env!("CARGO_BIN_EXE_zeolite-relay");
    for command in [
        format!("compact --in-place --db {DB}"),
        format!("repair --in-place --db {DB}"),
        format!("restore root/copy --db {DB}"),
        "restore root/copy --db service/new".to_owned(),
    ] {
        let line = format!("--bounding-set -setuid,-setgid {program} {command}");
        let ran = CommandOutput::of(&mut dir.command_of("setpriv", &line));
        assert_eq!(ran.code, 0, "{ran:?}");
        for path in all_files(&dir.path("service")).keys() {
            assert_eq!(owner(path), SERVICE, "{command}: {}", path.display());
        }
    }
}
