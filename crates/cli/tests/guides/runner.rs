//! Runs the code blocks of a manual page in order, as a reader would.
//!
//! | block | what happens |
//! |---|---|
//! | `sh` | Each command runs and must succeed. One that ends with `# keeps running` starts a server |
//! | `#> text` in `sh` | The previous command must print this. Numbers and `..` are wildcards |
//! | `toml` | Merged into the service's configuration file, followed by a reload if it's running |
//! | any language with `not-run` | nothing |
//! | `text`, `json` | nothing: it shows output |
//! | `rust` | nothing: the `zeolite-db` tests compare it with the examples |
//!
//! The Debian package's layout is recreated in a temporary directory, with free ports substituted
//! for 7447 and 7448. The only mocks are `apt-get`, `systemctl`, `df`, `du`, `cargo run` for
//! examples, and the tools that need the `zeolite` user.

use std::collections::VecDeque;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use toml::{Table, Value};
use zeolite_testkit::{
    CommandOutput, PATIENCE, RelayEndpoint, RelayProcess, TestDir, free_port, is_on_path,
};

pub(crate) const RELAY: &str = env!("CARGO_BIN_EXE_zeolite-relay");
pub(crate) const PACKAGED_CONFIGURATION: &str =
    include_str!("../../../../scripts/deploy/relay.toml");
const SERVICE_FILE: &str = "etc/zeolite/relay.toml";
pub(crate) const INSTALL_GUIDE: &str = include_str!("../../../../docs/install.md");

const MOCK_COMMANDS: [(&str, &str); 7] = [
    ("apt-get", ""),
    ("cargo", r#"example=$5; shift 6; exec "$EXAMPLES/$example" "$@""#),
    ("zeolitectl", r#"exec zeolite-relay --config "$ROOT/etc/zeolite/relay.toml" "$@""#),
    ("install", r#"if [ "$1" = -d ]; then mkdir -p "$8"; else ln -sf "$PWD/$1" "$2"; fi"#),
    ("chown", ""),
    ("df", "echo disk 0 0 1000"),
    ("du", "echo 100 total"),
];

pub(crate) struct CodeBlock {
    /// The nearest heading above the block.
    pub(crate) section: String,
    pub(crate) info: String,
    pub(crate) body: String,
}

pub(crate) struct Guide {
    /// The code blocks that haven't run yet.
    blocks: VecDeque<CodeBlock>,
    /// Shell variable assignments from earlier commands, replayed before each new command.
    assignments: String,
    port: u16,
    pub(crate) metrics_port: u16,
    /// Declared before `dir`, so that the servers are dropped before their directory is removed.
    pub(crate) servers: Vec<RelayProcess>,
    pub(crate) dir: TestDir,
    /// The standard output of the commands so far.
    pub(crate) printed: String,
}

impl Guide {
    /// `values` holds (placeholder, replacement) pairs to substitute in the page's commands.
    pub(crate) fn new(page: &str, values: &[(&str, &str)]) -> Self {
        Self::on_port(free_port(), page, values)
    }

    pub(crate) fn on_port(port: u16, page: &str, values: &[(&str, &str)]) -> Self {
        let mut guide = Self {
            blocks: VecDeque::new(),
            assignments: String::new(),
            port,
            metrics_port: free_port(),
            servers: Vec::new(),
            dir: TestDir::new(RELAY),
            printed: String::new(),
        };
        for name in [
            "bin",
            "etc/zeolite",
            "etc/cron.d",
            "etc/cron.daily",
            "var/lib/zeolite",
            "var/log/zeolite",
        ] {
            fs::create_dir_all(guide.dir.path(name)).expect("a directory");
        }
        guide.dir.write(SERVICE_FILE, guide.rewrite_ports_and_paths(PACKAGED_CONFIGURATION));
        for (name, script) in MOCK_COMMANDS {
            guide.mock_command(&format!("bin/{name}"), script);
        }
        guide.load_page(page, values);
        guide
    }

    /// Installs a shell script as a mock command. The `bin` directory is on `PATH`.
    pub(crate) fn mock_command(&self, path: &str, script: &str) {
        self.dir.write(path, format!("#!/bin/sh\n{script}\n"));
        fs::set_permissions(self.dir.path(path), Permissions::from_mode(0o700)).expect("our file");
    }

    fn rewrite_ports_and_paths(&self, text: &str) -> String {
        let text = text.replace("7447", &self.port.to_string());
        let text = text.replace(":7448", &format!(":{}", self.metrics_port));
        ["/etc/", "/var/"]
            .iter()
            .fold(text, |text, top| text.replace(top, &self.dir.path(&top[1..]).to_string_lossy()))
    }

    /// Switches to another page's code blocks, keeping the files and running servers.
    pub(crate) fn load_page(&mut self, page: &str, values: &[(&str, &str)]) {
        for (placeholder, _) in values {
            assert!(page.contains(placeholder), "the page has no {placeholder}");
        }
        let fill_in = |line: &str| {
            let values = if line.starts_with("#>") { &[] } else { values };
            values.iter().fold(line.to_owned(), |line, (placeholder, value)| {
                line.replace(placeholder, value)
            }) + "\n"
        };
        self.blocks = read_blocks(
            &self.rewrite_ports_and_paths(page).lines().map(fill_in).collect::<String>(),
        );
        self.printed.clear();
    }

    /// Runs the package installation steps first, which leave a public relay running.
    #[track_caller]
    pub(crate) fn after_installation(mut self) -> Self {
        let blocks = read_blocks(&INSTALL_GUIDE.replace("7447", &self.port.to_string()));
        let block = blocks.iter().find(|block| block.section == "Debian package");
        self.run_block(block.expect("the page installs the package"));
        self.printed.clear();
        self
    }

    /// Asserts that the service is running, and has applied its current configuration file.
    #[track_caller]
    pub(crate) fn assert_config_applied(&self) {
        let status = CommandOutput::of(&mut self.shell("zeolitectl status --json")).json();
        assert!(status["running"] == true && status["config_differs"].is_null(), "{status}");
    }

    #[track_caller]
    pub(crate) fn run_remaining(&mut self) {
        while let Some(block) = self.blocks.pop_front() {
            self.run_block(&block);
        }
    }

    /// Runs the blocks before this heading.
    #[track_caller]
    pub(crate) fn run_until(&mut self, heading: &str) {
        assert!(
            self.blocks.iter().any(|block| block.section == heading),
            "no block is below {heading:?}"
        );
        while let Some(block) = self.blocks.pop_front_if(|block| block.section != heading) {
            self.run_block(&block);
        }
    }

    #[track_caller]
    fn run_block(&mut self, block: &CodeBlock) {
        match block.info.as_str() {
            "sh" => read_commands(&block.body)
                .iter()
                .for_each(|(command, samples)| self.run(command, samples)),
            "toml" => {
                let file = fs::read_to_string(self.dir.path(SERVICE_FILE)).expect("our file");
                self.dir.write(SERVICE_FILE, add_settings(&file, &block.body));
                let command = if self.servers.is_empty() { "config" } else { "reload" };
                self.run_until_it_prints(&format!("zeolitectl {command}"), &[]);
            }
            "text" | "json" | "rust" => {}
            info => assert!(info.ends_with(" not-run"), "{info:?} below {:?}", block.section),
        }
    }

    /// Runs a command, and asserts that each of `samples` matches a line of its output.
    #[track_caller]
    pub(crate) fn run(&mut self, command: &str, samples: &[&str]) {
        match command.split_once('=') {
            _ if command.ends_with("# keeps running") => {
                self.servers.push(RelayProcess::start(&mut self.shell(&format!("exec {command}"))));
            }
            Some((name, _)) if name.chars().all(char::is_alphanumeric) => {
                self.assignments += &format!("{command}\n")
            }
            _ => match command.strip_prefix("systemctl ") {
                Some(arguments) => self.systemctl(arguments),
                None => self.printed += &self.run_until_it_prints(command, samples),
            },
        }
    }

    /// Mocks `systemctl`. As with systemd, `start` and `stop` are idempotent.
    #[track_caller]
    fn systemctl(&mut self, arguments: &str) {
        let (stops, starts) = match arguments.strip_suffix(" zeolite-relay") {
            Some("enable") => (false, false),
            Some("start" | "enable --now") => (false, true),
            Some("stop") => (true, false),
            Some("restart") => (true, true),
            // `schedules.rs` runs the timer's service.
            None if arguments == "enable --now zeolite-backup.timer" => (false, false),
            _ => panic!("the stand-in does not know systemctl {arguments}"),
        };
        if stops && let Some(mut service) = self.servers.pop() {
            service.signal("TERM");
            assert!(service.wait().success());
        }
        if starts && self.servers.is_empty() {
            self.run("zeolitectl # keeps running", &[]);
        }
    }

    /// Retries `curl` and `status` until the output matches, since the server may still be busy.
    #[track_caller]
    fn run_until_it_prints(&self, command: &str, samples: &[&str]) -> String {
        let is_read_only = command.starts_with("curl") || command.contains(" status");
        let start = Instant::now();
        loop {
            let ran = if command.starts_with("curl") && !is_on_path("curl") {
                get_without_curl(command)
            } else {
                CommandOutput::of(&mut self.shell(command))
            };
            let printed = || ran.stdout.lines().chain(ran.stderr.lines());
            let missing =
                samples.iter().find(|sample| !printed().any(|line| matches_sample(line, sample)));
            if ran.code == 0 && missing.is_none() {
                return ran.stdout;
            }
            assert!(
                is_read_only && start.elapsed() < PATIENCE,
                "{command} fails, or does not print {missing:?}: {ran:?}"
            );
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    fn shell(&self, command: &str) -> Command {
        let programs = Path::new(RELAY).parent().expect("a directory").display();
        let path = format!(
            "{}:{programs}:{}",
            self.dir.path("bin").display(),
            std::env::var("PATH").expect("a PATH")
        );
        let mut shell = if is_on_path("bash") {
            self.dir.command_of("bash", "-o pipefail -c")
        } else {
            self.dir.command_of("sh", "-c")
        };
        shell.arg(format!("{}{command}", self.assignments));
        shell
            .env("PATH", path)
            .env("EXAMPLES", examples())
            .env("ROOT", self.dir.path(""))
            .env("ZEOLITE_LISTEN", format!("127.0.0.1:{}", self.port));
        shell
    }
}

/// Fetches the URL at the end of a `curl` command.
fn get_without_curl(command: &str) -> CommandOutput {
    let (_, url) = command.split_once("http://").expect(command);
    let (address, path) = url.split_at(url.find('/').expect(command));
    let answer = RelayEndpoint::new(address.parse().expect(command)).get(path, "");
    let (head, body) = answer.split_once("\r\n\r\n").expect(&answer);
    let has_failed = command.contains(" -f") && !head.starts_with("HTTP/1.1 200");
    CommandOutput { code: has_failed.into(), stdout: body.to_owned(), stderr: String::new() }
}

/// Where `cargo test --workspace` puts the examples of all crates.
pub(crate) fn examples() -> PathBuf {
    Path::new(RELAY).with_file_name("examples")
}

/// Merges a block into a file as docs/configuration.md#add-to-your-file says.
pub(crate) fn add_settings(file: &str, block: &str) -> String {
    let mut file: Table = file.parse().expect(file);
    for (key, added) in block.parse::<Table>().expect(block) {
        match (file.get_mut(&key), added) {
            (Some(Value::Table(table)), Value::Table(added)) => table.extend(added),
            (Some(Value::Array(tables)), Value::Array(added)) => tables.extend(added),
            (_, added) => _ = file.insert(key, added),
        }
    }
    file.to_string()
}

/// Returns the text between this second-level heading and the next one.
pub(crate) fn section<'a>(page: &'a str, heading: &str) -> &'a str {
    let (_, below) = page.split_once(&format!("\n## {heading}\n")).expect(heading);
    below.split_once("\n## ").map_or(below, |(section, _)| section)
}

pub(crate) fn read_blocks(page: &str) -> VecDeque<CodeBlock> {
    let mut blocks = VecDeque::new();
    let mut section = "";
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        if line.starts_with('#') {
            section = line.trim_start_matches('#').trim();
        } else if let Some(info) = line.trim_start().strip_prefix("```") {
            let body = lines.by_ref().take_while(|line| line.trim() != "```");
            let indent = &line[..line.len() - line.trim_start().len()];
            let body = body.map(|line| line.strip_prefix(indent).unwrap_or(line));
            blocks.push_back(CodeBlock {
                section: section.to_owned(),
                info: info.to_owned(),
                body: body.collect::<Vec<_>>().join("\n"),
            });
        }
    }
    blocks
}

/// Splits a script into commands, each with its expected `#>` output lines.
fn read_commands(script: &str) -> Vec<(String, Vec<&str>)> {
    let mut commands = Vec::new();
    let mut lines = script.lines().peekable();
    while let Some(line) = lines.next() {
        let mut command = line.trim().to_owned();
        while command.ends_with(['\\', '&', '|'])
            || (command.contains("<<'END'") && !command.ends_with("\nEND"))
        {
            command = format!("{command}\n{}", lines.next().expect("the command has an end"));
        }
        let mut samples = Vec::new();
        while let Some(sample) = lines.next_if(|line| line.starts_with("#>")) {
            samples.push(&sample["#>".len()..]);
        }
        commands.push((command, samples));
    }
    commands
}

fn matches_sample(mut line: &str, sample: &str) -> bool {
    let is_free = |c: char| c.is_ascii_digit() || c.is_whitespace() || c == ',';
    let mut pieces = sample.split("..").flat_map(|piece| piece.split(is_free));
    pieces.all(|piece| line.split_once(piece).map(|(_, rest)| line = rest).is_some())
}
