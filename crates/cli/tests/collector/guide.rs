//! Runs the blocks of a page of the manual, as its reader would.
//!
//! | block | what happens |
//! |---|---|
//! | `sh` | Each line runs and must succeed. One that ends with `# keeps running` starts a server |
//! | `#> text` in it | The line before must print this, now or soon. Numbers and `..` stand for anything |
//! | `sh not-run` | nothing |
//! | `toml FILE` | The text is appended to the file |

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use zeolite_testkit::{CommandOutput, PATIENCE, RelayProcess, TestDir};

const RELAY: &str = env!("CARGO_BIN_EXE_zeolite-relay");

pub(crate) struct Guide {
    text: String,
    /// They stand before the directory, so that they end before it is removed.
    pub(crate) servers: Vec<RelayProcess>,
    pub(crate) dir: TestDir,
}

impl Guide {
    /// Each pair has a placeholder of the page, and what the reader puts in its place.
    pub(crate) fn new(page: &str, values: &[(&str, &str)]) -> Self {
        let mut text = page.to_owned();
        for (placeholder, value) in values {
            assert!(text.contains(placeholder), "the page has no {placeholder}");
            text = text.replace(placeholder, value);
        }
        Self { text, servers: Vec::new(), dir: TestDir::new(RELAY) }
    }

    /// Runs all blocks of the page.
    #[track_caller]
    pub(crate) fn follow(&mut self) {
        let text = self.text.clone();
        for block in text.split("```").skip(1).step_by(2) {
            let (info, body) = block.split_once('\n').expect("a block has lines");
            match info.split_once(' ') {
                None if info == "sh" => self.run(body),
                Some(("toml", file)) => {
                    let before = std::fs::read_to_string(self.dir.path(file)).unwrap_or_default();
                    self.dir.write(file, before + body);
                }
                _ => {}
            }
        }
    }

    #[track_caller]
    fn run(&mut self, script: &str) {
        let mut lines = script.lines().map(str::trim).peekable();
        while let Some(line) = lines.next() {
            let mut expected = Vec::new();
            while let Some(output) = lines.next_if(|line| line.starts_with("#>")) {
                expected.push(output["#>".len()..].trim());
            }
            if line.ends_with("# keeps running") {
                self.servers.push(RelayProcess::start(&mut self.shell(&format!("exec {line}"))));
            } else {
                self.run_until_it_prints(line, &expected);
            }
        }
    }

    /// A server may still be at work, so a line beside one gets further tries.
    #[track_caller]
    fn run_until_it_prints(&self, line: &str, expected: &[&str]) {
        let start = Instant::now();
        loop {
            let ran = CommandOutput::of(&mut self.shell(line));
            assert_eq!(ran.code, 0, "{line}: {ran:?}");
            let printed = || ran.stdout.lines().chain(ran.stderr.lines());
            let is_missing = |sample: &&&str| !printed().any(|line| resembles(line, sample));
            let Some(missing) = expected.iter().find(is_missing) else { return };
            let may_come = !self.servers.is_empty() && start.elapsed() < PATIENCE;
            assert!(may_come, "{line} does not print {missing:?}: {ran:?}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    fn shell(&self, line: &str) -> Command {
        let programs = Path::new(RELAY).parent().expect("a directory").display();
        let path = format!("{programs}:{}", std::env::var("PATH").expect("a PATH"));
        let mut command = self.dir.command_of("sh", "-c");
        command.arg(line).env("PATH", path);
        command
    }
}

fn resembles(mut line: &str, sample: &str) -> bool {
    let mut pieces = sample.split("..").flat_map(|piece| piece.split(|c: char| c.is_ascii_digit()));
    pieces.all(|piece| line.split_once(piece).map(|(_, rest)| line = rest).is_some())
}
