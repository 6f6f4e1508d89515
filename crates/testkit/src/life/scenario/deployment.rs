//! A scenario's relay deployment: its configuration, process, commands and client connections.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;

use rustix::process::Signal;
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::{self, Message};

use super::{Plan, Scenario};
use crate::life::events::EventIndex;
use crate::life::machine::{Binaries, Machine, send_signal};
use crate::life::setup::Purpose;
use crate::{CommandOutput, RelayEndpoint, RelayProcess, WsClient, free_port};

/// Roughly the smallest disk that fits a size limit of half its size, the store's reserve and a search index.
const DISK_BYTES: u64 = 16 << 20;

pub(super) const CONFIG: &str = "relay.toml";
pub(super) const STORE: &str = "disk/store";

/// How many events a client sends before reading their `OK`s.
pub(super) const EVENTS_IN_FLIGHT: usize = 50;

/// The type of proxy in front of the relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Frontend {
    Proxy,
    /// A reverse proxy that sets no `X-Forwarded-For`.
    ProxyWithoutIp,
    Tor,
}

impl Frontend {
    fn public_url(self) -> &'static str {
        if self == Self::Tor { "ws://relay.onion" } else { "wss://relay.example" }
    }
}

pub(super) struct Deployment {
    pub(super) process: Option<RelayProcess>,
    pub(super) upstream: Option<RelayProcess>,
    pub(super) machine: Machine,
    pub(super) endpoint: RelayEndpoint,
    /// The size limit in force.
    pub(super) bytes_max: u64,
    plan: Plan,
    environment: BTreeMap<&'static str, String>,
    /// How many client IP addresses have been allocated.
    ips: u32,
}

impl Deployment {
    pub(super) fn new(binaries: &Binaries, plan: Plan) -> Self {
        let environment = [
            ("ZEOLITE_LOG", "info,zeolite_relay::conn::log=warn"),
            // These two timeouts run in real time, so they must not affect any result.
            ("ZEOLITE_AUTH_HOLD_MS_MAX", "0"),
            ("ZEOLITE_SEARCH_TIME_MS_MAX", "600000"),
        ];
        let mut site = Self {
            process: None,
            upstream: None,
            machine: Machine::new(binaries),
            endpoint: free_endpoint(),
            bytes_max: 0,
            plan,
            environment: environment.map(|(name, value)| (name, value.to_owned())).into(),
            ips: 0,
        };
        site.machine.create_disk(DISK_BYTES);
        if plan.has_upstream {
            site.start_upstream();
        }
        site
    }

    /// Starts the upstream relay and returns its URL.
    pub(super) fn start_upstream(&mut self) -> String {
        let line = "serve --db upstream --listen 127.0.0.1:0 --set search.enabled=false";
        self.machine.dir.write("upstream.toml", "auth.private_kinds = []");
        let mut command = self.machine.command(&format!("{line} --config upstream.toml"));
        self.upstream.insert(RelayProcess::start(&mut command)).url.clone()
    }

    /// Runs `init`. Only ports and the size limit are overridden, and only through the environment.
    pub(super) fn init(&mut self, owner: &str) {
        let Plan { purpose, front, .. } = self.plan;
        let name = format!("{purpose:?}").to_lowercase();
        let mut line = format!(
            "init {name} --domain {} --owner {owner} --db {STORE} --set listen={}",
            front.public_url(),
            self.endpoint.addr
        );
        let upstream_url = self.upstream.as_ref().map(|upstream| upstream.url.clone());
        if let Some(url) = upstream_url.as_ref().filter(|_| purpose == Purpose::Personal) {
            line += &format!(" --from {url}");
        }
        // `init` leaves space for backups, which the simulation doesn't make. A larger disk gives the
        // larger limit that the manual allows without them, which is the tighter case.
        self.machine.resize_disk(13 * DISK_BYTES / 2);
        self.run_ok(&line);
        self.machine.resize_disk(DISK_BYTES);

        let mut config = self.read_config();
        if purpose == Purpose::Personal {
            self.environment.insert("ZEOLITE_MIRROR_0_ALLOW_PRIVATE", "true".to_owned());
        } else if let Some(url) = upstream_url {
            // Environment variables can't add a `[[mirror]]` table, so edit the file.
            config["mirror"] = json!([{"url": url}]);
            self.write_config(&config);
        }
        match self.plan.bytes_max {
            Some(bytes) => self.set_limit(bytes),
            None => {
                let limit = config["store"]["events_bytes_max"].as_str().and_then(read_mib);
                self.bytes_max = limit.expect("init public sets a size limit");
            }
        }
    }

    /// Sets the store's size limit, effective from the next start.
    pub(super) fn set_limit(&mut self, bytes: u64) {
        self.bytes_max = bytes;
        self.environment.insert("ZEOLITE_STORE_EVENTS_BYTES_MAX", bytes.to_string());
    }

    pub(super) fn read_config(&self) -> Value {
        let text = fs::read_to_string(self.machine.dir.path(CONFIG)).expect("init wrote it");
        toml::from_str(&text).expect("the configuration is TOML")
    }

    pub(super) fn write_config(&self, config: &Value) {
        let text = toml::to_string(config).expect("the configuration has no null");
        self.machine.dir.write(CONFIG, text);
    }

    /// A command that works on the small disk, without a configuration file.
    pub(super) fn bare_command(&self, line: &str) -> Command {
        let mut command = self.machine.command(line);
        command.envs(&self.environment).env("LIFE_SMALL_DISK", "1");
        command
    }

    pub(super) fn command(&self, line: &str) -> Command {
        self.bare_command(&format!("--config {CONFIG} {line}"))
    }

    pub(super) fn run(&self, line: &str) -> CommandOutput {
        CommandOutput::of(&mut self.command(line))
    }

    #[track_caller]
    pub(super) fn run_ok(&self, line: &str) -> CommandOutput {
        let output = self.run(line);
        assert_eq!(output.code, 0, "{line}: {}{:.2000}", output.stderr, output.stdout);
        output
    }

    /// Restarts the relay. If it fails to start, returns its log as the error.
    pub(super) fn try_restart(&mut self) -> Result<(), String> {
        self.stop();
        self.process = Some(RelayProcess::try_start(&mut self.command("serve"))?);
        Ok(())
    }

    #[track_caller]
    pub(super) fn restart(&mut self) {
        assert_eq!(self.try_restart(), Ok(()), "the relay does not start");
    }

    pub(super) fn stop(&mut self) {
        let Some(mut process) = self.process.take() else { return };
        send_signal(process.pid(), Signal::TERM);
        let status = process.wait();
        let log = process.log();
        assert!(status.success() && !log.contains("panicked"), "it stops with {status}: {log}");
    }

    pub(super) fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            send_signal(process.pid(), Signal::KILL);
            process.wait();
        }
    }

    /// Allocates an unused client IP address, which only ever appears in `X-Forwarded-For`.
    pub(super) fn new_ip(&mut self) -> Ipv4Addr {
        self.ips += 1;
        Ipv4Addr::from_bits(Ipv4Addr::new(198, 18, 0, 0).to_bits() + self.ips)
    }

    /// The IP address that the relay sees of a client at `ip`.
    pub(super) fn visible_ip(&self, ip: Ipv4Addr) -> Ipv4Addr {
        if self.plan.front == Frontend::Proxy { ip } else { Ipv4Addr::LOCALHOST }
    }

    pub(super) fn try_connect(&self, ip: Ipv4Addr) -> tungstenite::Result<WsClient> {
        let mut request = self.endpoint.url.as_str().into_client_request()?;
        if self.plan.front == Frontend::Proxy {
            request.headers_mut().insert("x-forwarded-for", ip.to_string().parse().expect("text"));
        }
        WsClient::upgrade(request, self.endpoint.raw())
    }
}

/// An event that the relay has rejected, with its reason.
pub(super) type Rejection = (EventIndex, String);

impl Scenario {
    pub(super) fn connect(&mut self, ip: Ipv4Addr, login: Option<usize>) -> WsClient {
        let mut client = self.site.try_connect(ip).expect("the relay serves");
        let Some(key) = login else { return client };
        // Requesting direct messages triggers the `AUTH` challenge.
        client.send(&json!(["REQ", "login", {"kinds": [4], "ids": []}]));
        let challenge = await_message(&mut client, "AUTH");
        let draft = self.people.factory.draft(key).kind(22_242).at(self.site.machine.now());
        let draft = draft.tag(&["relay", self.plan.front.public_url()]);
        let login = draft.tag(&["challenge", challenge[1].as_str().expect("a string")]).build();
        client.send_all(&[json!(["CLOSE", "login"]), json!(["AUTH", login])]);
        let answer = await_message(&mut client, "OK");
        assert_eq!(answer[2], true, "a login gets {answer}");
        client
    }

    pub(super) fn send(&self, client: &mut WsClient, numbers: &[EventIndex]) -> Vec<Rejection> {
        let events = &self.people.events;
        let mut rejections = Vec::new();
        for part in numbers.chunks(EVENTS_IN_FLIGHT) {
            for &number in part {
                let message = format!("[\"EVENT\",{}]", events[number].text);
                client.socket.write(Message::text(message)).expect("the relay reads");
            }
            client.socket.flush().expect("the relay reads");
            for _ in part {
                let answer = await_message(client, "OK");
                let number = answer[1].as_str().and_then(|id| events.find(id));
                if answer[2] != true {
                    rejections.push((number.expect("it was sent"), answer[3].to_string()));
                }
            }
        }
        rejections
    }

    /// Sends events, spread over enough IP addresses that each looks like one ordinary user.
    pub(super) fn send_from_many_ips(
        &mut self,
        mut numbers: &[EventIndex],
        login: Option<usize>,
    ) -> Vec<Rejection> {
        let has_many = self.plan.front == Frontend::Proxy && self.plan.purpose == Purpose::Public;
        let bytes_max = if has_many { self.site.bytes_max / 110 } else { u64::MAX };
        let mut rejections = Vec::new();
        while !numbers.is_empty() {
            let mut bytes = 0;
            let fitting = numbers.iter().take(EVENTS_IN_FLIGHT).take_while(|&&number| {
                bytes += self.people.events[number].bytes;
                bytes <= bytes_max
            });
            let (part, rest) = numbers.split_at(fitting.count().max(1));
            numbers = rest;
            let ip = self.site.new_ip();
            let mut client = self.connect(ip, login);
            rejections.extend(self.send(&mut client, part));
        }
        rejections
    }

    /// Publishes events at the upstream, and waits until the relay serves the last one or `waits_s` is over.
    pub(super) fn send_through_upstream(&mut self, numbers: &[EventIndex], waits_s: &[u64]) {
        let mut client = self.site.upstream.as_ref().expect("the plan has one").client();
        assert_eq!(self.send(&mut client, numbers), [], "the upstream takes everything");
        let Some(&last) = numbers.last() else { return };
        let filter = json!({"ids": [self.people.events[last].id]});
        for &wait_s in waits_s {
            self.skip(wait_s);
            if self.query(None, &filter).is_ok_and(|found| !found.is_empty()) {
                return;
            }
        }
    }

    /// Runs a `REQ` on a new connection. Returns the stored events, or the rejection reason.
    pub(super) fn query(
        &mut self,
        login: Option<usize>,
        filter: &Value,
    ) -> Result<Vec<Value>, String> {
        let ip = self.site.new_ip();
        let mut client = self.connect(ip, login);
        client.send(&json!(["REQ", "query", filter]));
        let mut found = Vec::new();
        loop {
            let mut message = client.answer();
            match message[0].as_str().filter(|_| message[1] == "query") {
                Some("EVENT") => found.push(message[2].take()),
                Some("EOSE") => return Ok(found),
                Some(_) => return Err(message[2].to_string()),
                None => {}
            }
        }
    }

    /// The stored events, without those that the relay has signed.
    pub(super) fn stored(&self) -> BTreeSet<EventIndex> {
        let lines = self.site.run_ok("export").stdout;
        let ids = lines.lines().filter_map(|line| line.split_once("\"id\":\"")?.1.get(..64));
        ids.filter_map(|id| self.people.events.find(id)).collect()
    }
}

fn await_message(client: &mut WsClient, verb: &str) -> Value {
    loop {
        let message = client.recv();
        if message[0] == verb {
            return message;
        }
    }
}

pub(super) fn free_endpoint() -> RelayEndpoint {
    RelayEndpoint::new(SocketAddr::from((Ipv4Addr::LOCALHOST, free_port())))
}

/// Parses a leading size such as `8 MiB` into bytes.
pub(super) fn read_mib(text: &str) -> Option<u64> {
    text.split_once(" MiB")?.0.parse::<u64>().ok().map(|mib| mib << 20)
}
