//! The settings that a program prints or accepts.

use std::collections::BTreeSet;

use zeolite_testkit::TestDir;

use super::{Interface, Programs};

/// The address in the samples that must be replaced by one of the test before a relay starts.
const PLACEHOLDER: &str = "127.0.0.1:1\"";

pub(super) const SAMPLES: &str = include_str!("../samples.toml");

const ALL_SAMPLES: &str =
    concat!(include_str!("../samples-closed.toml"), include_str!("../samples.toml"));

pub(super) fn observe(programs: Programs, interface: &mut Interface) {
    let dir = programs.dir();
    let accepted = known_part(&dir, ALL_SAMPLES);
    for key in keys(&accepted).into_iter().chain(keys(&full_configuration(programs))) {
        interface.add(format!("setting {key}"));
    }
}

/// What `config` prints when every setting has a value.
pub(crate) fn full_configuration(programs: Programs) -> String {
    let dir = programs.dir();
    dir.write("samples.toml", known_part(&dir, ALL_SAMPLES));
    let printed = dir.ok("config --config samples.toml").stdout;
    // Settings that exclude each other are set in different tables of an array.
    let all = keys(&printed.replace("\n# ", "\n").replace(" is not set", " = "));
    let unset: Vec<_> = all.difference(&keys(&printed)).cloned().collect();
    assert!(unset.is_empty(), "give {unset:?} a value in tests/releases/samples.toml");
    printed
}

/// The samples without the settings and tables that the program of `dir` does not know.
pub(super) fn known_part(dir: &TestDir, samples: &str) -> String {
    let mut lines: Vec<&str> = samples.lines().collect();
    loop {
        dir.write("probe.toml", lines.join("\n"));
        let output = dir.run("config --config probe.toml");
        if output.code == 0 {
            return lines.join("\n");
        }
        let unknown: Vec<_> = output.stderr.lines().filter_map(line_of_unknown_key).collect();
        assert!(!unknown.is_empty(), "the samples are refused: {}", output.stderr);
        for at in unknown {
            let is_table = lines[at].starts_with('[');
            let table = lines[at..].iter().take_while(|line| !line.is_empty());
            let length = if is_table { table.count() } else { 1 };
            lines[at..at + length].fill("#");
        }
    }
}

/// Counted from 0. To a program without `urls`, the whole table that has them is unknown.
fn line_of_unknown_key(error: &str) -> Option<usize> {
    let (number, fault) = error.trim().strip_prefix("probe.toml:")?.split_once(": ")?;
    if !fault.starts_with("unknown key") && !fault.ends_with(".url is missing") {
        return None;
    }
    number.parse::<usize>().ok()?.checked_sub(1)
}

/// The keys of a file that has one setting in each line, with their tables: `mirror.url`.
fn keys(file: &str) -> BTreeSet<String> {
    let mut table = String::new();
    let mut keys = BTreeSet::new();
    for line in file.lines().filter(|line| !line.starts_with('#')) {
        if let Some((name, _)) = line.split_once(" = ") {
            keys.insert(format!("{table}{name}"));
        } else if line.starts_with('[') {
            table = format!("{}.", line.trim_matches(['[', ']']));
        }
    }
    keys
}

/// Lets a configuration name this socket in place of [`PLACEHOLDER`].
pub(crate) fn aimed_at(configuration: &str, address: std::net::SocketAddr) -> String {
    configuration.replace(PLACEHOLDER, &format!("{address}\""))
}
