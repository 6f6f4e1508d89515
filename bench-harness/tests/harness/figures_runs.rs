//! The results page comes from one run of `figures`, which can be resumed, and whose raw results
//! are committed next to the page.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Command, Output};

use zeolite_bench::process::MemoryLimit;
use zeolite_bench::results::{Machine, Results, RunInfo};

use crate::figures::{ARCHIVE, PAGE, README, identity, root, write_apps_results};
use crate::support::{BENCH, Rig, assert_success};

#[test]
fn raw_results_regenerate_the_page_its_charts_and_the_readme() {
    let rig = Rig::new();
    fs::create_dir_all(rig.path("docs/benchmarks")).unwrap();
    let stale = README.replace("| 3 |", "| 4 |");
    assert_ne!(stale, README);
    fs::write(rig.path("README.md"), stale).unwrap();
    let mut figures = Command::new(BENCH);
    figures.current_dir(rig.path("")).args(["figures", "--from"]).arg(root().join(ARCHIVE));
    assert_success(&figures.output().unwrap());
    for name in [
        "docs/benchmarks/README.md",
        "docs/benchmarks/fanout-scaling.svg",
        "docs/benchmarks/sync.svg",
        "README.md",
    ] {
        let [new, committed] =
            [rig.path(name), root().join(name)].map(|path| fs::read_to_string(path).unwrap());
        assert!(new == committed, "{name} differs: run `just figures --from {ARCHIVE}`");
    }
}

/// A file that is overwritten in place would be left truncated by a kill or a full disk.
#[test]
fn published_files_are_replaced_rather_than_overwritten_in_place() {
    let rig = Rig::new();
    fs::create_dir_all(rig.path("docs/benchmarks")).unwrap();
    fs::copy(root().join(ARCHIVE), rig.path(ARCHIVE)).unwrap();
    let texts = ["README.md", "docs/benchmarks/README.md", "docs/benchmarks/sync.svg"];
    for name in texts {
        fs::write(rig.path(name), README).unwrap();
    }
    let files = texts.into_iter().chain([ARCHIVE]).map(|name| rig.path(name));
    let opened: Vec<_> = files.map(|path| (File::open(&path).unwrap(), path)).collect();
    let mut figures = Command::new(BENCH);
    figures.current_dir(rig.path("")).args(["figures", "--from", ARCHIVE]);
    assert_success(&figures.output().unwrap());
    for (old, path) in opened {
        let (old, new) = (old.metadata().unwrap(), fs::metadata(&path).unwrap());
        assert_ne!(old.ino(), new.ino(), "{}", path.display());
    }
    let plain = File::create(rig.path("plain")).unwrap().metadata().unwrap();
    assert_eq!(fs::metadata(rig.path("README.md")).unwrap().mode(), plain.mode());
}

#[test]
fn page_has_every_section_and_names_one_machine_commit_and_version_of_each_relay() {
    for heading in include_str!("../../figures.md.in").lines().filter(|it| it.starts_with('#')) {
        assert!(PAGE.lines().any(|line| line == heading), "{heading} is missing");
    }
    assert_eq!(PAGE.matches(" at commit ").count(), 1, "run `just figures` without --only");
    let (_, relays) = PAGE.lines().find_map(|line| line.split_once(" Relays: ")).unwrap();
    for relay in ["zeolite", "strfry", "nosfry"] {
        assert_eq!(relays.matches(relay).count(), 1, "{relays}");
    }
}

fn raw_results() -> tar::Archive<impl Read> {
    tar::Archive::new(zstd::Decoder::new(File::open(root().join(ARCHIVE)).unwrap()).unwrap())
}

#[test]
fn raw_results_hold_no_local_paths() {
    let mut files = 0;
    for entry in raw_results().entries().unwrap() {
        let mut entry = entry.unwrap();
        let mut text = format!("{}\n", entry.path().unwrap().display());
        entry.read_to_string(&mut text).unwrap();
        let mut words = text.split(|c: char| c.is_whitespace() || "\"'`=(".contains(c));
        let path = words.find(|word| word.len() > 1 && word.starts_with(['/', '~']));
        assert_eq!(path, None, "in {}", entry.path().unwrap().display());
        files += 1;
    }
    assert!(files > 0);
}

#[test]
fn file_that_is_not_an_archive_is_rejected() {
    let rig = Rig::new();
    let mut figures = Command::new(BENCH);
    figures.current_dir(root()).args(["figures", "--from", "README.md", "--docs"]);
    let output = figures.arg(rig.path("docs")).output().unwrap();
    assert!(stderr(&output).contains("it must be a rows.tar.zst"), "{output:?}");
    assert!(!rig.path("docs").exists());
}

/// Runs `figures` into `out`, with relays and a `cargo` that fail at once.
fn measure(rig: &Rig, flags: &[&str]) -> Output {
    let mut figures = Command::new(BENCH);
    figures.current_dir(root()).args(["figures", "--events", "100", "--rounds", "1"]).args(flags);
    for name in ["docs", "out", "corpora"] {
        figures.arg(format!("--{name}")).arg(rig.path(name));
    }
    let relays = ["ZEOLITE_RELAY_BIN", "STRFRY_BIN", "NOSFRY_BIN"].map(|name| (name, "/bin/false"));
    if fs::create_dir(rig.path("bin")).is_ok() {
        std::os::unix::fs::symlink("/bin/false", rig.path("bin/cargo")).unwrap();
    }
    let path = format!("{}:{}", rig.path("bin").display(), std::env::var("PATH").unwrap());
    figures.envs(relays).env("PATH", path).output().unwrap()
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Writes `apps` results as [`measure`] would have on this machine, then applies `change`.
fn write_earlier_run(dir: &Path, change: impl FnOnce(&mut RunInfo)) {
    write_apps_results(dir, 1);
    attribute_to_this_machine(dir, change);
}

fn attribute_to_this_machine(dir: &Path, change: impl FnOnce(&mut RunInfo)) {
    let mut info = Results::read(dir).unwrap().info;
    info.machine = Machine::describe(dir).unwrap();
    change(&mut info);
    fs::write(dir.join("run.json"), serde_json::to_string(&info).unwrap()).unwrap();
}

#[test]
fn resumed_run_publishes_a_finished_section_without_measuring_it_again() {
    let rig = Rig::new();
    write_earlier_run(&rig.path("out/apps"), |_| {});
    fs::create_dir(rig.path("out/store-cache")).unwrap();
    assert_success(&measure(&rig, &["--only", "apps"]));
    let page = fs::read_to_string(rig.path("docs").join("README.md")).unwrap();
    assert!(page.contains("| lower | 10.0 | 100 | 84.9 | 8.49 | 1 |"), "{page}");
    assert!(!rig.path("out/store-cache").exists());
}

#[test]
fn resumed_run_repeats_a_killed_section_and_deletes_its_stores() {
    let rig = Rig::new();
    write_earlier_run(&rig.path("out/churn"), |info| info.complete = false);
    fs::write(rig.path("out/churn/rows.jsonl"), r#"{"engine":{"na"#).unwrap();
    fs::create_dir_all(rig.path("out/churn/work-abc/store")).unwrap();
    measure(&rig, &["--only", "churn"]);
    assert!(Results::read(&rig.path("out/churn")).unwrap().info.complete);
    let directories: Vec<_> = fs::read_dir(rig.path("out")).unwrap().map(Result::unwrap).collect();
    assert_eq!(directories.len(), 2);
    assert!(directories.iter().all(|entry| !entry.path().join("work-abc").exists()));
}

#[test]
fn run_is_not_resumed_with_another_commit_machine_or_relay() {
    let changes: [fn(&mut RunInfo); 4] = [
        |info| info.machine.commit = Some("abc".to_owned()),
        |info| info.machine.processor.push('2'),
        |info| info.machine.cores += 1,
        |info| info.engines.push(identity("strfry")),
    ];
    for change in changes {
        let rig = Rig::new();
        write_earlier_run(&rig.path("out/apps"), change);
        let output = measure(&rig, &["--only", "churn,apps"]);
        assert!(stderr(&output).contains("cannot resume"), "{output:?}");
        assert!(!rig.path("out/churn").exists() && !rig.path("docs").exists());
    }
}

/// `just test-minimal` covers the case without permission.
#[test]
fn run_warns_before_its_first_section_only_if_it_cannot_create_the_cgroups_it_needs() {
    let rig = Rig::new();
    write_earlier_run(&rig.path("out/apps"), |_| {});
    let warning = "cannot be measured without a memory limit";
    assert!(!stderr(&measure(&rig, &["--only", "apps"])).contains(warning));

    let log = stderr(&measure(&rig, &["--only", "apps,disk-apps,disk,growth"]));
    let (start, _) = log.split_once("Section 1 of 4").unwrap();
    let is_warned = start.contains(&format!("disk-apps, disk, growth {warning}"));
    assert_eq!(is_warned, MemoryLimit::new(1 << 30).is_err(), "{log}");
}

/// Fills `out` with the published results, as if [`measure`] had just produced them.
fn write_finished_run(rig: &Rig) {
    // A microbenchmark records its provenance before it fails.
    measure(rig, &["--only", "parts"]);
    let provenance = fs::read(rig.path("out/parts/part-measured.md")).unwrap();
    raw_results().unpack(rig.path("out")).unwrap();
    for section in fs::read_dir(rig.path("out")).unwrap() {
        let section = section.unwrap().path();
        if section.join("run.json").exists() {
            attribute_to_this_machine(&section, |info| info.engines.clear());
        } else {
            fs::write(section.join("part-measured.md"), &provenance).unwrap();
        }
    }
}

#[test]
fn full_run_writes_the_page_only_once_every_section_has_passed() {
    let rig = Rig::new();
    write_finished_run(&rig);
    fs::rename(rig.path("out/observers"), rig.path("observers")).unwrap();
    let error = stderr(&measure(&rig, &[]));
    assert!(error.contains("the page is unchanged. To repeat observers, run"), "{error}");
    assert!(!rig.path("docs").exists());

    fs::remove_dir_all(rig.path("out/observers")).unwrap();
    fs::rename(rig.path("observers"), rig.path("out/observers")).unwrap();
    assert_success(&measure(&rig, &[]));
    let page = fs::read_to_string(rig.path("docs").join("README.md")).unwrap();
    assert_eq!(page.matches(" at commit ").count(), 1, "{page}");
    assert_eq!(page.lines().count(), PAGE.lines().count());
}
