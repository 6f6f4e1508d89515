//! Records the routes, metrics, NIP-11 fields, NIP-86 methods and reports of running processes.

use serde_json::Value;
use zeolite_testkit::{
    CommandOutput, Factory, RelayEndpoint, RelayProcess, TestDir, eventually, exchange, id_of,
};

use super::commands::add_output;
use super::settings::{SAMPLES, supported_subset, with_address};
use super::{Binaries, Interface, SECRET};

/// Requests to probe with, as (request line, headers), because a server can't list its routes.
const REQUESTS: &[(&str, &str)] = &[
    ("GET /", "Accept: text/html"),
    ("HEAD /", "Accept: text/html"),
    ("GET /", "Accept: application/nostr+json"),
    ("HEAD /", "Accept: application/nostr+json"),
    ("OPTIONS /", "Accept: */*"),
    ("POST /", "Content-Type: application/nostr+json+rpc"),
    ("GET /health", "Accept: */*"),
    ("HEAD /health", "Accept: */*"),
    ("GET /metrics", "Accept: */*"),
    ("HEAD /metrics", "Accept: */*"),
];

/// Metric labels whose values vary, and so aren't part of the interface.
const VARIABLE_LABELS: [&str; 4] = ["le", "quantile", "version", "mirror"];

pub(super) fn observe(binaries: Binaries, interface: &mut Interface) {
    let dir = binaries.dir();
    let upstream = dir.serve("upstream");
    dir.write("relay.toml", with_address(&supported_subset(&dir, SAMPLES), upstream.addr));
    let mut relay = dir.serve("db --config relay.toml");

    // Populate the admin lists and histograms. Keep the client connected, so that it's listed too.
    let mut factory = Factory::new(1);
    let note = factory.draft(0).with_id_prefix("0");
    let report = factory.draft(1).kind(1984).tag(&["e", &id_of(&note), "spam"]);
    let report = report.tag(&["p", note["pubkey"].as_str().expect("a key")]).with_id_prefix("0");
    let mut client = relay.client();
    client.publish_all(&[note, report]);

    observe_mirror(binaries, &dir, &relay, interface);
    observe_methods(&dir, &relay, &mut factory, interface);
    add_routes("zeolite-relay", &relay, interface);
    add_routes("zeolite-relay", &relay.monitor(), interface);
    interface.add_json_fields("NIP-11", "", &relay.document());
    let health = body(&relay.get("/health", "")).trim().to_owned();
    interface.add(format!("text zeolite-relay /health: {health}"));
    eventually("the series of retention exist", || {
        relay.find_metric("zeolite_retention_removed_total{rule=\"archive\"}").is_some()
    });
    eventually("a collector that judges its people has reported its findings", || {
        let metrics = relay.metrics();
        let has_finding = |cause| metrics.contains(&format!("cause=\"{cause}\""));
        !metrics.contains("\nzeolite_mirror_people_unread{")
            || ["person_unread", "private_kinds"].into_iter().all(has_finding)
    });
    add_metrics("zeolite-relay", &relay, interface);
    drop(client);
    add_signal_exit("TERM", "zeolite-relay", &mut relay, interface);
}

fn observe_mirror(
    binaries: Binaries,
    dir: &TestDir,
    relay: &RelayEndpoint,
    interface: &mut Interface,
) {
    for flags in [
        "--once",
        "--dry-run --dir both",
        "--once --dir up --mode negentropy",
        "--once --dir down --mode req --since 1000 --until 1d",
        "--once --mode auto --filter {\"kinds\":[1]}",
        "--once --filter {\"kind\":1}",
    ] {
        let line = format!("--from {} --db copy --json {flags}", relay.url);
        let output = CommandOutput::of(&mut dir.command_of(binaries.mirror, &line));
        // Record only the exit code: whether a short run prints progress JSON depends on timing.
        interface.add(format!("exit zeolite-mirror {flags}: {}", output.code));
    }

    let _sink = dir.serve("running");
    let line = format!("--from {} --db running --once", relay.url);
    let output = CommandOutput::of(&mut dir.command_of(binaries.mirror, &line));
    interface.add(format!("exit zeolite-mirror into a running relay: {}", output.code));

    let mut command = dir.command_of("sh", "-c");
    command.args(["exec \"$0\" \"$@\" > reports.ndjson", binaries.mirror, "--from", &relay.url]);
    command.args("--db live --json --listen 127.0.0.1:0 --set log=debug".split(' '));
    let mut mirror = RelayProcess::start(&mut command);
    let reports = || std::fs::read_to_string(dir.path("reports.ndjson")).expect("it is written");
    eventually("the mirror is live", || reports().contains("\"phase\":\"live\""));
    add_routes("zeolite-mirror", &mirror, interface);
    add_metrics("zeolite-mirror", &mirror, interface);
    add_signal_exit("INT", "zeolite-mirror", &mut mirror, interface);
    for line in reports().lines() {
        let report: Value = serde_json::from_str(line).expect("a report is JSON");
        let kind = report["type"].as_str().expect("a report has a type");
        interface.add_json_fields(&format!("zeolite-mirror --json {kind}"), "", &report);
    }
}

/// Calls every supported NIP-86 method. The `list*` methods run last, so that they return data.
fn observe_methods(
    dir: &TestDir,
    relay: &RelayEndpoint,
    factory: &mut Factory,
    interface: &mut Interface,
) {
    let call = |words: &str| {
        let mut command = dir.command(&format!("admin --url {} {words}", relay.url));
        CommandOutput::of(command.env("ZEOLITE_ADMIN_KEY", SECRET))
    };
    let supported = call("supportedmethods").json_lines();
    let mut methods: Vec<_> = supported.iter().filter_map(Value::as_str).collect();
    methods.sort_by_key(|method| method.starts_with("list"));
    for (number, method) in methods.into_iter().enumerate() {
        interface.add(format!("method {method}"));
        // Give each method a different target, so that none undoes another.
        let hex = factory.pubkey(2 + number);
        let params = match method {
            _ if method.starts_with("list") => String::new(),
            _ if method.ends_with("pubkey") || method.ends_with("event") => format!("{hex} why"),
            _ if method.ends_with("kind") => format!("{}", 100 + number),
            _ if method.ends_with("ip") => format!("192.0.2.{number} why"),
            "deleteeventsfrom" => "203.0.113.7".to_owned(),
            "deleterole" => "id".to_owned(),
            _ if method.ends_with("role") => "id label description 1 1".to_owned(),
            _ => "https://relay.example/text".to_owned(),
        };
        let output = call(&format!("{method} {params}"));
        if output.code == 0 {
            add_output(&format!("zeolite-relay admin {method}"), &output, interface);
        }
    }
}

fn add_routes(program: &str, server: &RelayEndpoint, interface: &mut Interface) {
    let upgrade = "Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n\
                   Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==";
    for (request, headers) in REQUESTS.iter().chain(&[("GET /", upgrade)]) {
        let text = format!("{request} HTTP/1.1\r\nHost: x\r\n{headers}\r\n\r\n");
        let head = exchange(&mut server.raw(), text);
        let status = head.split(' ').nth(1).expect("a status");
        let media_type = head.lines().find_map(|line| line.strip_prefix("content-type: "));
        let media_type = media_type.and_then(|it| it.split(';').next()).unwrap_or("no body");
        let header = headers.lines().next().unwrap_or_default();
        if !matches!(status, "404" | "405") {
            interface.add(format!("route {program} {request} ({header}): {status} {media_type}"));
        }
    }
    if let Ok(health) = serde_json::from_str(body(&server.get("/health", ""))) {
        interface.add_json_fields(&format!("{program} /health"), "", &health);
    }
}

fn add_metrics(program: &str, server: &RelayEndpoint, interface: &mut Interface) {
    eventually("the series of mirrors exist", || {
        server.metrics().contains("\nzeolite_mirror_events_total{")
    });
    for line in body(&server.metrics()).lines() {
        if let Some(name_and_type) = line.strip_prefix("# TYPE ") {
            interface.add(format!("metric-type {program} {name_and_type}"));
        } else if let Some((series, _)) = line.rsplit_once(' ').filter(|_| !line.starts_with('#')) {
            interface.add(format!("metric {program} {}", without_variable_values(series)));
        }
    }
}

/// `name{a="x",le="1"}` becomes `name a="x" le`.
fn without_variable_values(series: &str) -> String {
    let parts = series.trim_end_matches('}').split(['{', ',']);
    let parts = parts.map(|part| match part.split_once('=') {
        Some((label, _)) if VARIABLE_LABELS.contains(&label) => label,
        _ => part,
    });
    parts.collect::<Vec<_>>().join(" ")
}

fn add_signal_exit(
    signal: &str,
    program: &str,
    process: &mut RelayProcess,
    interface: &mut Interface,
) {
    process.signal(signal);
    let code = process.wait().code().expect("the program handles the signal");
    interface.add(format!("exit {program} at SIG{signal}: {code}"));
}

fn body(response: &str) -> &str {
    response.split_once("\r\n\r\n").expect("an answer of HTTP").1
}
