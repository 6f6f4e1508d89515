//! Running commands when the relay's configuration file is invalid.

use zeolite_testkit::{CommandOutput, Factory};

use crate::support::{TIME, test_dir};

#[test]
fn invalid_config_is_a_warning_for_store_only_commands_and_fails_others() {
    let dir = test_dir();
    let relay = dir.serve("db");
    relay.client().publish(&Factory::new(1).note(0, TIME, "x"));
    let mistakes = ["lisen = 1", "limits.filters_max = 'many'", "[relay\nname = 'x"];
    for (at, mistake) in mistakes.iter().enumerate() {
        dir.write("a.toml", format!("db = 'db'\n{mistake}"));
        let backup = format!("backup copy{at}");
        let dry_run = r#"delete {"kinds":[1]} --dry-run"#;
        for line in
            ["admin listbannedpubkeys", &backup, "export", "scan {}", "stats", "check", dry_run]
        {
            let ran = dir.ok(&format!("{line} --config a.toml"));
            assert!(ran.stderr.contains("warning") && ran.stderr.contains("a.toml:2"), "{ran:?}");
        }
        assert_eq!(dir.export(&format!("copy{at}")).len(), 1);
        for line in ["import", r#"delete {"kinds":[1]}"#, "retention", "compact out", "config"] {
            let ran = dir.run(&format!("{line} --config a.toml"));
            assert!(ran.code == 2 && ran.stderr.contains("a.toml:2"), "{line}: {ran:?}");
        }
    }
}

#[test]
fn ambiguous_db_setting_requires_db_flag() {
    let dir = test_dir();
    let _relays = [dir.serve("meant"), dir.serve("zeolite-data")];
    for text in ["bd = 'meant'", "db = 'meant", "[store]\ndb = 'meant'", "database = 'meant'"] {
        dir.write("a.toml", text);
        let ran = dir.run("admin listbannedpubkeys --config a.toml");
        assert!(ran.code == 2 && ran.stderr.contains("--db"), "{text}: {ran:?}");
        dir.ok("admin listbannedpubkeys --config a.toml --db meant");
    }
    dir.write("a.toml", "lisen = 1");
    let ran = dir.ok("admin listbannedpubkeys --config a.toml");
    assert!(ran.stderr.contains("using the store ./zeolite-data"), "{ran:?}");
}

#[test]
fn only_the_upper_case_variable_overrides_the_invalid_files_store() {
    let dir = test_dir();
    let _relays = [dir.serve("meant"), dir.serve("other"), dir.serve("zeolite-data")];
    dir.write("a.toml", "db = 'meant'\nlisen = 1");
    for (variable, store) in [("ZEOLITE_DB", "other"), ("zeolite_db", "meant")] {
        let ran = CommandOutput::of(dir.command("stats --config a.toml").env(variable, "other"));
        assert!(ran.stderr.contains(&format!("using the store {store} ")), "{variable}: {ran:?}");
    }
}

#[test]
fn typo_is_reported_without_advice_to_drop_the_file() {
    let dir = test_dir();
    dir.write("a.toml", "db = 'db'");
    let _relay = dir.serve("db --config a.toml");
    dir.write("a.toml", "db = 'db'\nlisen = 1");
    for command in ["status", "members", "invite"] {
        let ran = dir.run(&format!("{command} --config a.toml"));
        assert!(ran.stderr.contains("a.toml:2") && !ran.stderr.contains("/dev/null"), "{ran:?}");
    }
}
