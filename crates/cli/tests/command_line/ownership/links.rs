//! Root neither reads nor writes its own files through links that the store's owner has planted.

use std::fs;
use std::os::unix::fs::{lchown, symlink};

use zeolite_testkit::{RelayProcess, TestDir};

use super::{DB, SERVICE, mirror, owner, service_store, set_mode};
use crate::repair::all_files;
use crate::support::PUBKEY;

const SECRET: &str = "only root may read this\n";

/// Replaces `name` with the service's link to `target`.
fn plant(dir: &TestDir, name: &str, target: &str) {
    let _is_new = fs::remove_file(dir.path(name));
    symlink(dir.path(target), dir.path(name)).expect("a link");
    lchown(dir.path(name), Some(SERVICE.0), Some(SERVICE.1)).expect("we are root");
}

/// Runs `test` on a store that its owner can reach, and on one below a directory of root's.
fn with_each_store(test: impl Fn(&TestDir)) {
    for mode in [0o755, 0o700] {
        let Some(dir) = service_store() else { return };
        dir.write_private("root/secret", SECRET);
        set_mode(&dir, "", mode);
        let before = all_files(&dir.path("root"));
        test(&dir);
        for (path, content) in before {
            assert_eq!(
                (fs::read(&path).expect("it is there"), owner(&path).0),
                (content, 0),
                "{path:?}"
            );
        }
        assert!(!dir.path("root/new").exists());
    }
}

#[test]
fn no_command_writes_through_a_link_in_the_store() {
    let delete = r#"delete {"kinds":[7]}"#;
    let commands = ["status", "check", "import note", "export", "stats", "retention", delete];
    with_each_store(|dir| {
        let upstream = dir.serve("upstream");
        for file in ["lock.mdb", "zeolite.lock"] {
            for target in ["root/secret", "root/new"] {
                plant(dir, &format!("{DB}/{file}"), target);
                for command in commands {
                    dir.run(&format!("{command} --db {DB}"));
                }
                for command in ["backup", "compact", "repair"] {
                    dir.run(&format!("{command} root/{command} --db {DB}"));
                    let _has_failed = fs::remove_dir_all(dir.path(&format!("root/{command}")));
                }
                let serve = dir.command(&format!("serve --listen 127.0.0.1:0 --db {DB}"));
                let flags = format!("{} --listen 127.0.0.1:0 --db {DB}", upstream.url);
                for mut command in [serve, mirror(dir, &flags)] {
                    let error = RelayProcess::try_start(&mut command).err().expect("it fails");
                    assert!(error.contains("link"), "{error}");
                }
                fs::remove_file(dir.path(&format!("{DB}/{file}"))).unwrap();
            }
        }
    });
}

#[test]
fn hard_link_to_a_file_of_root_is_not_written() {
    with_each_store(|dir| {
        let lock = dir.path(&format!("{DB}/zeolite.lock"));
        fs::remove_file(&lock).unwrap();
        fs::hard_link(dir.path("root/secret"), lock).unwrap();
        assert_eq!(dir.run(&format!("import note --db {DB}")).code, 1);
    });
}

#[test]
fn copies_do_not_include_a_file_of_root() {
    for name in ["notes.txt", "moderation.json", "spare/access.json", "consumers/feed"] {
        with_each_store(|dir| {
            let link = format!("{DB}/{name}");
            zeolite_store::create_private_dir(dir.path(&link).parent().unwrap()).unwrap();
            plant(dir, &link, "root/secret");
            for command in ["backup", "compact", "repair"] {
                for out in [format!("service/{command}"), format!("root/{command}")] {
                    let ran = dir.run(&format!("{command} {out} --db {DB}"));
                    assert!(!format!("{ran:?}").contains(SECRET.trim()), "{ran:?}");
                    let copy = dir.path(&out).exists().then(|| all_files(&dir.path(&out)));
                    for (path, content) in copy.unwrap_or_default() {
                        assert!(path.is_symlink() || content != SECRET.as_bytes(), "{path:?}");
                    }
                }
            }
        });
    }
}

#[test]
fn copy_that_root_owns_has_no_link_of_the_owner() {
    for (name, target) in [("spare", "root"), ("notes", "open"), ("access.json", "root/new")] {
        with_each_store(|dir| {
            fs::create_dir(dir.path("open")).unwrap();
            let _is_new = fs::remove_dir_all(dir.path(&format!("{DB}/{name}")));
            plant(dir, &format!("{DB}/{name}"), target);
            for command in ["backup", "repair", "compact"] {
                let flags = format!("--db {DB} --set policy.authors_only=true");
                let ran = dir.run(&format!("{command} root/{command} {flags}"));
                // `compact` opens the store for writing, which replaces an unreadable access.json.
                if dir.path(&format!("{DB}/{name}")).is_symlink() {
                    assert!(ran.code != 0 && ran.stderr.contains(name), "{command}: {ran:?}");
                }
                assert!(!dir.path(&format!("root/{command}/{name}")).is_symlink());
            }
            assert!(!dir.path("root/access.json").exists());
        });
    }
}

/// Earlier releases copied the owner's links into root's backups.
#[test]
fn restore_does_not_follow_links_in_a_backup_of_root() {
    for name in ["notes.txt", "moderation.json", "relay.key", "strangers.txt", "consumers"] {
        with_each_store(|dir| {
            dir.ok(&format!("backup root/backup --db {DB}"));
            dir.write(&format!("{DB}/strangers.txt"), "version 1\n");
            lchown(dir.path(&format!("{DB}/strangers.txt")), Some(SERVICE.0), None).unwrap();
            let target = if name == "consumers" { "root" } else { "root/secret" };
            plant(dir, &format!("root/backup/{name}"), target);
            let ran = dir.run(&format!("restore root/backup --db {DB}"));
            assert!(!format!("{ran:?}").contains(SECRET.trim()), "{ran:?}");
            let mut grep = dir.command_of("grep", "-r");
            let found = grep.args([SECRET.trim(), "service"]).output().unwrap();
            assert_eq!(found.status.code(), Some(1), "{name}: {found:?}");
        });
    }
}

#[test]
fn named_path_in_a_directory_of_the_owner_cannot_be_redirected() {
    with_each_store(|dir| {
        plant(dir, "service/link", "root");
        plant(dir, "service/out.part", "root/secret");
        plant(dir, "service/input", "root/secret");
        plant(dir, "service/relay.toml.old1", "root/new");
        dir.write("service/relay.toml", "");
        for command in [
            "backup service/link/new",
            "compact service/link/new",
            "repair service/link/new",
            "export --out service/out",
            "export --out service/link/new",
            "import service/input",
            "serve --listen 127.0.0.1:0 --set log_file=service/input --set tls.key_file=none \
             --set tls.certificate_file=none",
            &format!(
                "init public --domain a.example --owner {PUBKEY} --force --config service/relay.toml"
            ),
        ] {
            let ran = dir.run(&format!("{command} --db {DB}"));
            assert!(ran.code == 1 && ran.stderr.contains("denied"), "{command}: {ran:?}");
        }
    });
}

#[test]
fn store_that_is_a_link_to_a_directory_of_root_is_not_written() {
    with_each_store(|dir| {
        plant(dir, "service/link", "root");
        let ran = dir.run("import note --db service/link/new");
        assert_eq!(ran.code, 1, "{ran:?}");
    });
}
