//! Metrics are served on a port of their own, and never on the clients' port.

use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use zeolite_testkit::{RelayProcess, TestDir, free_port};

use crate::support::test_dir;

fn reported_url(dir: &TestDir) -> String {
    let status = dir.ok("status --db db --json").json();
    status["relay"]["metrics_url"].as_str().expect("status names the metrics URL").to_owned()
}

#[track_caller]
fn assert_served_apart(dir: &TestDir, relay: &RelayProcess) -> String {
    let url = reported_url(dir);
    assert!(url.starts_with("http://127.0.0.1:") && !url.contains(&relay.addr.to_string()));
    for headers in ["", "X-Forwarded-For: 203.0.113.7\r\n"] {
        let response = relay.get("/metrics", headers);
        assert!(response.starts_with("HTTP/1.1 404") && response.contains(&url), "{response}");
    }
    assert_eq!(relay.metric("zeolite_healthy"), 1);
    url
}

#[test]
fn default_port_is_announced_and_survives_reload_and_upgrade() {
    let dir = test_dir();
    let relay = dir.serve("db");
    assert!(relay.get("/metrics", "").starts_with("HTTP/1.1 404"));
    let url = assert_served_apart(&dir, &relay);
    assert!(relay.log().contains(&format!("metrics on {url}")));
    assert!(dir.ok("status --db db").stdout.contains(&format!("metrics  {url}")));
    for command in ["reload", "upgrade", "reload"] {
        dir.ok(&format!("{command} --db db"));
        assert_eq!(assert_served_apart(&dir, &relay), url, "after {command}");
    }
}

#[test]
fn port_accepts_connections_throughout_a_reload() {
    let dir = test_dir();
    let relay = dir.serve("db");
    let addr = relay.monitor().addr;
    thread::scope(|scope| {
        let reloads = scope.spawn(|| (0..10).for_each(|_| drop(dir.ok("reload --db db"))));
        while !reloads.is_finished() {
            TcpStream::connect(addr).expect("the port is open");
            thread::sleep(Duration::from_millis(2));
        }
    });
}

#[test]
fn reload_can_pin_the_default_port_and_move_away_from_it() {
    let dir = test_dir();
    dir.write("a.toml", "");
    let relay = dir.serve("db --config a.toml");
    let default = relay.monitor().addr.to_string();
    for addr in [default, format!("127.0.0.1:{}", free_port())] {
        dir.write("a.toml", format!("metrics.listen = '{addr}'"));
        dir.ok("reload --config a.toml --db db");
        assert_eq!(assert_served_apart(&dir, &relay), format!("http://{addr}/metrics"));
    }
}

/// The relay's previous metrics port stands in for 7448, which a test cannot own.
#[cfg(target_os = "linux")]
#[test]
fn taken_default_port_does_not_stop_the_relay() {
    let dir = test_dir();
    let other_program = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = other_program.local_addr().unwrap();
    dir.write("a.toml", format!("metrics.listen = '127.0.0.2:{}'", taken.port()));
    let relay = dir.serve("db --config a.toml");
    dir.write("a.toml", "");
    dir.ok("reload --config a.toml --db db");
    assert!(!assert_served_apart(&dir, &relay).contains(&taken.to_string()));
}

#[test]
fn clients_are_not_told_a_metrics_address_beyond_loopback() {
    let (dir, port) = (test_dir(), free_port());
    let relay = dir.serve(&format!("db --set metrics.listen=0.0.0.0:{port}"));
    let response = relay.get("/metrics", "");
    assert!(response.starts_with("HTTP/1.1 404") && response.contains("metrics.listen"));
    assert!(!response.contains(&port.to_string()), "{response}");
}
