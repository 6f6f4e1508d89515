//! Starts and stops the simulated relays, connects to them, and runs commands on them.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;

use rustix::process::Signal;
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::client::IntoClientRequest;

use super::Simulation;
use super::events::EventIndex;
use super::machine::send_signal;
use super::model::Model;
use super::setup::PUBLIC_URL;
use crate::{CommandOutput, RelayEndpoint, RelayProcess, WsClient, free_port};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// The relay that the operator works on, and whose disk fills.
    Main,
    /// The second node in the main relay's cluster.
    Second,
    /// The remote relay for mirrors and collectors. It has no size or retention limits.
    Upstream,
    /// A fresh store with the main relay's events, as the baseline for query cost.
    Fresh,
}

impl Role {
    /// The name of the relay's store, and of its configuration file.
    pub(super) fn name(self) -> &'static str {
        ["main", "second", "upstream", "fresh"][self as usize]
    }
}

pub(super) struct Relay {
    pub(super) endpoint: RelayEndpoint,
    pub(super) process: Option<RelayProcess>,
    /// The id of the serving process. After an upgrade, that is a descendant of `process`.
    pub(super) pid: u32,
    pub(super) model: Model,
}

impl Relay {
    pub(super) fn new() -> Self {
        let endpoint = RelayEndpoint::new(SocketAddr::from((Ipv4Addr::LOCALHOST, free_port())));
        Self { endpoint, process: None, pid: 0, model: Model::default() }
    }

    pub(super) fn is_healthy(&self) -> bool {
        self.endpoint.get("/health", "").starts_with("HTTP/1.1 200")
    }
}

impl Simulation {
    pub(super) fn relay(&self, role: Role) -> &Relay {
        &self.relays[role as usize]
    }

    pub(super) fn model(&mut self, role: Role) -> &mut Model {
        &mut self.relays[role as usize].model
    }

    pub(super) fn is_running(&self, role: Role) -> bool {
        self.relay(role).process.is_some()
    }

    pub(super) fn command(&self, role: Role, line: &str) -> Command {
        let mut command = self.machine.command(&format!("--config {}.toml {line}", role.name()));
        if role == Role::Main {
            command.env("LIFE_SMALL_DISK", "1");
        }
        command
    }

    pub(super) fn run(&self, role: Role, line: &str) -> CommandOutput {
        CommandOutput::of(&mut self.command(role, line))
    }

    /// Runs a command that must succeed. If it fails during an injected fault, clears the fault and
    /// retries once.
    #[track_caller]
    pub(super) fn run_ok(&mut self, role: Role, line: &str) -> CommandOutput {
        // An import exits with 3 if retention won't keep everything, which the model allows for.
        let is_ok = |code| code == 0 || (code == 3 && line.starts_with("import "));
        let mut output = self.run(role, line);
        if !is_ok(output.code) && self.has_fault {
            self.log_step(format_args!("  `{line:.40}` fails: {:.300}", output.stderr.trim()));
            self.end_faults();
            output = self.run(role, line);
        }
        assert!(is_ok(output.code), "{role:?}: {line}: {}{:.2000}", output.stderr, output.stdout);
        output
    }

    pub(super) fn start(&mut self, role: Role) {
        let process =
            RelayProcess::try_start(&mut self.command(role, "serve")).unwrap_or_else(|log| {
                assert!(self.has_fault && log.contains("space"), "{role:?} does not start: {log}");
                self.log_step(format_args!("  the start fails: {log}"));
                self.machine.limit_free_blocks(None);
                RelayProcess::start(&mut self.command(role, "serve"))
            });
        let relay = &mut self.relays[role as usize];
        relay.pid = process.pid();
        relay.process = Some(process);
    }

    pub(super) fn stop(&mut self, role: Role, signal: Signal) {
        let relay = &mut self.relays[role as usize];
        let Some(mut process) = relay.process.take() else { return };
        send_signal(relay.pid, signal);
        let status = process.wait();
        let log = process.log();
        assert!(!log.contains("panicked"), "{role:?}: {log}");
        let may_fail = signal == Signal::KILL || self.has_fault;
        assert!(status.success() || may_fail, "{role:?} stops with {status}: {log}");
    }

    /// Allocates an unused client IP address, which only ever appears in `X-Forwarded-For`.
    pub(super) fn new_address(&mut self) -> Ipv4Addr {
        self.addresses += 1;
        Ipv4Addr::from_bits(Ipv4Addr::new(198, 18, 0, 0).to_bits() + self.addresses)
    }

    pub(super) fn connect(&mut self, role: Role, login: Option<usize>) -> WsClient {
        let address = self.new_address();
        self.connect_from(address, role, login)
    }

    pub(super) fn connect_from(
        &mut self,
        address: Ipv4Addr,
        role: Role,
        login: Option<usize>,
    ) -> WsClient {
        let endpoint = &self.relay(role).endpoint;
        let mut request = endpoint.url.as_str().into_client_request().expect("a URL");
        request.headers_mut().insert("x-forwarded-for", address.to_string().parse().expect("text"));
        let mut client = WsClient::upgrade(request, endpoint.raw()).expect("the relay serves");
        let challenge = client.recv();
        let challenge = challenge[1].as_str().expect("the relay asks for a login");
        if let Some(key) = login {
            let draft = self.authors.factory.draft(key).kind(22_242).at(self.machine.now());
            let login = draft.tag(&["relay", PUBLIC_URL]).tag(&["challenge", challenge]).build();
            client.send(&json!(["AUTH", login]));
            client.expect(json!(["OK", login["id"], true, ""]));
        }
        client
    }

    /// The events that `export` prints with these flags, in their order.
    pub(super) fn export(&mut self, role: Role, flags: &str) -> Vec<EventIndex> {
        self.export_from(role.name(), flags)
    }

    pub(super) fn export_from(&mut self, db: &str, flags: &str) -> Vec<EventIndex> {
        let line = format!("export --db {db} {flags}");
        let output = CommandOutput::of(&mut self.machine.command(&line));
        assert_eq!(output.code, 0, "{line}: {}", output.stderr);
        output.stdout.lines().map(|line| self.identify_event(line)).collect()
    }

    pub(super) fn identify_event(&mut self, line: &str) -> EventIndex {
        let (_, rest) = line.split_once("\"id\":\"").expect("an event has an id");
        self.authors.events.find(&rest[..64]).unwrap_or_else(|| {
            let event: Value = serde_json::from_str(line).expect("an event is JSON");
            let is_about_members = matches!(event["kind"].as_u64(), Some(8000 | 8001 | 13_534));
            let is_relays_profile = event["kind"] == 0 && event["tags"][1][1] == "zeolite";
            assert!(is_about_members || is_relays_profile, "nobody wrote {event}");
            self.authors.events.add(None, event)
        })
    }
}
