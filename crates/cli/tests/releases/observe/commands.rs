//! Records the exit codes and output formats of one-shot commands.

use serde_json::Value;
use zeolite_testkit::{CommandOutput, Factory};

use super::{Binaries, Interface};

/// Command lines to run, in this order, against a single store.
const COMMAND_LINES: &[&str] = &[
    "stats",
    "import notes.ndjson",
    "import notes.ndjson --no-verify --policy",
    "import broken.ndjson",
    "import broken.ndjson --strict",
    "import missing.ndjson",
    "export",
    "export --order newest",
    "export --order stored --out all.ndjson.zst",
    "export --archived",
    "export --salvage",
    "import all.ndjson.zst --protected",
    "scan {}",
    "scan {} --count",
    "scan {} --explain",
    "scan {\"kind\":1}",
    "delete {\"kinds\":[7]} --dry-run",
    "delete {\"kinds\":[7]}",
    "delete {}",
    "delete",
    "retention",
    "retention --config rules.toml --dry-run",
    "retention --config rules.toml --dry-run --json",
    "retention --config rules.toml --json",
    "stats --config rules.toml",
    "check",
    "compact compacted",
    "backup copy",
    "backup copy",
    "backup copies --keep 2",
    "restore copies --dry-run",
    "restore copies",
    "restore copies --merge-other-relay",
    "restore missing",
    "compact --in-place",
    "repair --in-place",
    "reload",
    "config --set no.such=1",
    "config --config missing.toml",
    "manuals share",
];

const RULES: &str =
    "store.events_bytes_max = \"1 GiB\"\n[[retention]]\nkinds = [6]\nage_s_max = 60";

pub(super) fn observe(binaries: Binaries, interface: &mut Interface) {
    let dir = binaries.dir();
    let mut factory = Factory::new(1);
    dir.write_lines("notes.ndjson", &[1, 6, 7].map(|kind| factory.draft(0).kind(kind).build()));
    dir.write("broken.ndjson", "{}\n");
    dir.write("rules.toml", RULES);
    for line in COMMAND_LINES {
        let output = dir.run(line);
        let is_unknown = ["unexpected argument", "unrecognized subcommand"];
        if !is_unknown.iter().any(|error| output.stderr.contains(error)) {
            add_output(&format!("zeolite-relay {line}"), &output, interface);
            add_count_labels(line, &output, interface);
        }
    }
}

/// Records the exit code, and the fields of any JSON output lines.
pub(super) fn add_output(command: &str, output: &CommandOutput, interface: &mut Interface) {
    interface.add(format!("exit {command}: {}", output.code));
    for value in output.stdout.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()) {
        interface.add_json_fields(command, "", &value);
    }
}

/// Records the labels of the counts in plain-text output. `stats` prints the label before the
/// number, and other commands print it after.
fn add_count_labels(line: &str, output: &CommandOutput, interface: &mut Interface) {
    let command = line.split(' ').next().unwrap_or(line);
    if output.code != 0 {
        return;
    }
    for text in output.stdout.lines().chain(output.stderr.lines()) {
        let Some((first, rest)) = text.trim().split_once(' ') else { continue };
        if command == "stats" {
            // Mask table names, which depend on the store format and aren't a stable interface.
            let name = match first.split('.').collect::<Vec<_>>()[..] {
                ["table", _, figure] => format!("table.NAME.{figure}"),
                _ => first.to_owned(),
            };
            interface.add(format!("figure stats: {name}"));
        } else if first.parse::<u64>().is_ok() && !rest.contains(|c: char| c.is_ascii_digit()) {
            interface.add(format!("figure {command}: {rest}"));
        }
    }
}
