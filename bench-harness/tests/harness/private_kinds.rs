//! Private kinds are enabled only in the scenarios that request them.

use std::fs;

use crate::support::{BENCH, Rig, assert_success};
use zeolite_bench::engine::{self, Engine};

/// An engine that copies its configuration to `seen` when it starts.
fn engine_file(rig: &Rig, private_kinds: &str) -> String {
    let seen = rig.path("seen");
    format!(
        "name = 'mine'\nabout = ''\nprofile = 'none'\nprogram = 'sh'\n\
         command = ['sh', '-c', 'cp {{config}} {}; \
         exec {BENCH} load null-server --listen 127.0.0.1:{{port}}']\n\
         [config]\nname = 'mine.conf'\ntemplate = 'wraps: public'\n[private_kinds]\n{private_kinds}",
        seen.display()
    )
}

#[test]
fn private_kinds_are_enabled_only_if_scenario_requests_them() {
    for (key, expected) in [("", "wraps: public"), ("private_kinds = true", "wraps: private at ")] {
        let rig = Rig::new();
        let engine = engine_file(&rig, "public = 'private at {port}'");
        fs::write(rig.path("mine.engine.toml"), engine).unwrap();
        rig.scenario(3, 200, key);
        assert_success(&rig.command(&["mine"]).output().unwrap());
        let seen = fs::read_to_string(rig.path("seen")).unwrap();
        assert_eq!(seen.trim_end_matches(|digit: char| digit.is_ascii_digit()), expected);
    }
}

#[test]
fn case_listed_as_public_disables_private_kinds_and_warns() {
    let rig = Rig::new();
    let engine = engine_file(&rig, "public = 'private'");
    fs::write(rig.path("mine.engine.toml"), format!("public_cases = ['inbox']\n{engine}")).unwrap();
    let scenario = "name = 'tiny'\ntitle = ''\ntimeout_s = 60\nrounds = 1\nanalysis = ''\n\
                    column = [{ head = 'events', value = 'figures.events' }]\n\
                    private_kinds = true\ncorpus = { shape = 'messenger', events = 100 }\n\
                    [[run]]\nload = 'messenger --corpus {corpus} --only inbox,channel --seconds 0'\n";
    fs::write(rig.path("tiny.toml"), scenario).unwrap();
    assert_success(&rig.command(&["mine"]).output().unwrap());
    assert_eq!(fs::read_to_string(rig.path("seen")).unwrap(), "wraps: public");
    assert!(rig.page().contains("mine inbox: measured with public wraps"), "{}", rig.page());
    assert!(rig.path("corpora/messenger-v1-100.ndjson").exists());
}

#[test]
fn engine_without_private_kinds_support_is_skipped() {
    let rig = Rig::new();
    fs::write(rig.path("mine.engine.toml"), engine_file(&rig, "")).unwrap();
    rig.working_engine("older");
    rig.scenario(3, 200, "private_kinds = true");
    assert_success(&rig.command(&["mine", "older"]).output().unwrap());
    let results = rig.results();
    assert!(results.rows.iter().map(|row| &row.engine.name).eq(["mine"]));
    assert_eq!(results.info.skipped[0].name, "tiny of older");
    assert!(results.info.skipped[0].reason.contains("[private_kinds]"));
}

#[test]
fn config_override_that_matches_nothing_is_rejected() {
    let error = Engine::parse(&engine_file(&Rig::new(), "open = 'closed'")).unwrap_err();
    assert!(error.to_string().contains("replaces \"open\""), "{error}");
}

#[test]
fn zeolite_and_strfry_keep_the_same_kinds_private() {
    let engines = engine::load(&[]).unwrap();
    let template = |name: &str| {
        engines.iter().find(|engine| engine.name == name).unwrap().private_template().unwrap()
    };
    assert!(template("zeolite").contains("private_kinds = [4, 1059]"));
    assert!(template("strfry").contains("restrictedReadKinds = \"4, 1059\""));
    assert!(template("strfry").contains("serviceUrl = \"ws://127.0.0.1:{port}\""));
}
