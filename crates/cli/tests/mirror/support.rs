//! Helpers that run relay and mirror processes and inspect their events.

use std::ops::Deref;

use serde_json::{Value, json};
pub(crate) use zeolite_testkit::{BASE, Ids, notes};
use zeolite_testkit::{CommandOutput, RelayProcess, TestDir, WsClient, ids_of};

const RELAY: &str = env!("CARGO_BIN_EXE_zeolite-relay");
const MIRROR: &str = env!("CARGO_BIN_EXE_zeolite-mirror");
const UNLIMITED: &str = "[query]\ndefault_limit = \"unlimited\"\nmax_limit = \"unlimited\"\n";

/// A relay with its own store.
pub(crate) struct Relay {
    process: RelayProcess,
    dir: TestDir,
}

impl Relay {
    /// Starts a relay with unlimited query results, and `config` appended to its configuration.
    pub(crate) fn start(config: &str) -> Self {
        let dir = TestDir::new(RELAY);
        dir.write("zeolite.toml", format!("{UNLIMITED}{config}"));
        Self { process: dir.serve("db --config zeolite.toml"), dir }
    }

    /// Runs a command on its store, which must succeed.
    #[track_caller]
    pub(crate) fn command(&self, line: &str) {
        self.dir.ok(&format!("{line} --db db --config zeolite.toml"));
    }

    /// Replaces the `config` that it was started with.
    pub(crate) fn reload_with(&self, config: &str) {
        self.dir.write("zeolite.toml", format!("{UNLIMITED}{config}"));
        self.command("reload");
    }

    /// Kills it and starts it again on the same store, at another address.
    pub(crate) fn crash(&mut self) {
        self.process.signal("KILL");
        self.process.wait();
        self.process = self.dir.serve("db --config zeolite.toml");
    }
}

impl Deref for Relay {
    type Target = RelayProcess;

    fn deref(&self) -> &RelayProcess {
        &self.process
    }
}

/// Runs `zeolite-mirror --from FROM --into INTO` until it exits.
pub(crate) fn mirror_between(from: &str, into: &str, flags: &str) -> CommandOutput {
    TestDir::new(MIRROR).run(&format!("--json --from {from} --into {into} {flags}"))
}

/// A temporary directory in which to run `zeolite-mirror`.
pub(crate) struct Mirror(pub(crate) TestDir);

impl Mirror {
    pub(crate) fn new() -> Self {
        Self(TestDir::new(MIRROR))
    }

    /// Mirrors `url` into the store `db`, and waits for the process to exit.
    pub(crate) fn run(&self, url: &str, flags: &str) -> CommandOutput {
        self.0.run(&format!("--json --db db --from {url} {flags}"))
    }

    /// Like `run`, but asserts success and returns the JSON summary.
    #[track_caller]
    pub(crate) fn ok(&self, url: &str, flags: &str) -> Value {
        self.0.ok(&format!("--json --db db --from {url} {flags}")).json()
    }

    /// Runs a command of `zeolite-relay` in the directory, which must succeed.
    #[track_caller]
    pub(crate) fn relay(&self, line: &str) -> CommandOutput {
        let ran = self.try_relay(line);
        assert_eq!(ran.code, 0, "{line}: {ran:?}");
        ran
    }

    /// Like `relay`, for a command that may fail.
    pub(crate) fn try_relay(&self, line: &str) -> CommandOutput {
        CommandOutput::of(&mut self.0.command_of(RELAY, line))
    }

    /// The ids of all events in the mirror's store.
    pub(crate) fn ids(&self) -> Ids {
        ids_of(&self.relay("export --db db").json_lines())
    }
}

/// The finding with this cause in a report.
pub(crate) fn finding<'r>(report: &'r Value, cause: &str) -> Option<&'r Value> {
    let findings = report["findings"].as_array().expect("a report has findings");
    findings.iter().find(|finding| finding["cause"] == cause)
}

/// Publishes events, all of which must be accepted.
#[track_caller]
pub(crate) fn publish(url: &str, events: &[Value]) {
    WsClient::connect(url).publish_all(events);
}

/// The ids of all events that the relay at `url` serves.
pub(crate) fn ids_at(url: &str) -> Ids {
    ids_of(&WsClient::connect(url).query("all", &json!({})))
}
