//! Embedding the relay as a library, in applications with and without a tokio runtime.

use std::cell::Cell;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, mpsc};

use rustix::process::{Signal, getpid, kill_process};
use serde_json::{Value, json};
use tokio::runtime::{Builder, Runtime};
use tokio::task::{LocalSet, spawn_blocking, yield_now};
use zeolite_proto::{EventParser, Outcome};
use zeolite_relay::cli::control::RunningRelay;
use zeolite_relay::config::{self, Config};
use zeolite_relay::server::{Core, Role};
use zeolite_relay::{Monitor, service, start, start_async};
use zeolite_testkit::{Factory, PATIENCE, RelayEndpoint, WsClient, eventually, temp_dir};

use crate::support::TIME;

fn config_in(dir: &Path) -> Config {
    let mut config = Config { db: dir.into(), ..Config::default() };
    config.listen.set_port(0);
    config.store.map_bytes = 1 << 30;
    config
}

fn client(addr: SocketAddr) -> WsClient {
    RelayEndpoint::new(addr).client()
}

fn publish(addr: SocketAddr, content: &str) -> Value {
    let note = Factory::new(1).note(0, TIME, content);
    client(addr).publish(&note);
    note
}

fn stored(addr: SocketAddr) -> Vec<Value> {
    client(addr).query("all", &json!({}))
}

fn current_thread() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

fn multi_thread() -> Runtime {
    Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
}

/// Runs `test` without a runtime, and then in each kind of tokio context.
fn in_every_runtime_context(test: fn()) {
    test();
    current_thread().block_on(async { test() });
    let runtime = multi_thread();
    runtime.block_on(async { test() });
    runtime.block_on(runtime.spawn(async move { test() })).unwrap();
    runtime.block_on(runtime.spawn_blocking(test)).unwrap();
    LocalSet::new().block_on(&runtime, async { test() });
}

#[test]
fn relay_starts_serves_and_stops_in_every_runtime_context() {
    in_every_runtime_context(|| {
        let dir = temp_dir();
        let (addr, mut relay) = start(config_in(dir.path())).unwrap();
        let note = publish(addr, "kept");
        assert_eq!(relay.store().last_seq().0, 1);
        let (ran, has_run) = mpsc::channel();
        relay.spawn(async move { ran.send(()).unwrap() });
        has_run.recv_timeout(PATIENCE).unwrap();
        relay.stop();
        relay.stop();
        relay.spawn(async { unreachable!("the relay has stopped") });

        let (addr, relay) = start(config_in(dir.path())).unwrap();
        assert_eq!(stored(addr), [note]);
        drop(relay);
        drop(Core::start(&config_in(dir.path()), Role::Mirror).unwrap());
    });
}

#[test]
fn publish_applies_the_rules_and_delivers_the_event() {
    let dir = temp_dir();
    let mut config = config_in(dir.path());
    config.policy.kinds_denied.insert(zeolite_proto::Kind(7));
    let plugin = r#"while read -r line; do
        case $line in *spam*) action=reject ;; *) action=accept ;; esac
        id=${line#*'"id":"'}; printf '{"id":"%.64s","action":"%s"}\n' "$id" $action
    done"#;
    config.policy.plugin = Some(plugin.to_owned());
    let (addr, mut relay) = start(config.clone()).unwrap();
    let mut subscriber = client(addr);
    assert!(subscriber.query("all", &json!({"kinds": [1, 7, 20_000]})).is_empty());
    let publish = |relay: &Core, event: &Value| {
        let event = EventParser::new().parse(&event.to_string()).unwrap();
        // This runtime has neither timers nor IO, like an executor other than tokio.
        Builder::new_current_thread().build().unwrap().block_on(relay.publish(event))
    };

    let mut factory = Factory::new(1);
    let note = factory.note(0, TIME, "hello");
    let mut forged = factory.note(0, TIME, "forged");
    forged["sig"] = note["sig"].clone();
    assert_eq!(publish(&relay, &forged), Outcome::BAD_SIGNATURE);
    for rejected in [
        factory.draft(0).kind(7).build(),
        factory.draft(0).tag(&["-"]).build(),
        factory.note(0, TIME, "spam"),
    ] {
        assert!(matches!(publish(&relay, &rejected), Outcome::Blocked(_)), "{rejected}");
    }
    let ephemeral = factory.draft(0).kind(20_000).at(zeolite_testkit::now()).build();
    assert_eq!(publish(&relay, &ephemeral), Outcome::Ephemeral);
    subscriber.expect(json!(["EVENT", "all", ephemeral]));
    assert_eq!(publish(&relay, &note), Outcome::Stored);
    assert_eq!(relay.store().snapshot().unwrap().committed_seq().unwrap().0, 1);
    subscriber.expect(json!(["EVENT", "all", note]));
    assert_eq!(publish(&relay, &note), Outcome::Duplicate);

    drop(subscriber);
    relay.stop();
    assert_eq!(publish(&relay, &factory.note(0, TIME, "late")), Outcome::Failed);
    let (addr, _relay) = start(config).unwrap();
    assert_eq!(stored(addr), [note]);
}

#[test]
fn failed_start_releases_the_store_in_every_runtime_context() {
    in_every_runtime_context(|| {
        let dir = temp_dir();
        let fails = |config: Config, cause: &str| {
            let error = format!("{:#}", start(config).err().expect(cause));
            assert!(error.contains(cause), "{error}");
        };
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let taken = taken.local_addr().unwrap();
        fails(Config { listen: taken, ..config_in(dir.path()) }, "listen on");

        // This failure occurs after all threads have started.
        let mut config = config_in(dir.path());
        config.metrics.listen = Some(taken);
        fails(config, "metrics.listen");

        // This failure occurs after the runtime has started, but before the other threads.
        let moderation = dir.path().join("moderation.json");
        std::fs::write(&moderation, "no JSON").unwrap();
        fails(config_in(dir.path()), "moderation.json");
        assert!(Core::start(&config_in(dir.path()), Role::Mirror).is_err());
        std::fs::remove_file(moderation).unwrap();

        let (addr, _relay) = start(config_in(dir.path())).unwrap();
        fails(config_in(dir.path()), "in use");
        publish(addr, "the first relay is unharmed");
    });
}

#[test]
fn embedded_relay_serves_no_metrics_unless_asked() {
    let dir = temp_dir();
    let (addr, _relay) = start(config_in(dir.path())).unwrap();
    let response = RelayEndpoint::new(addr).get("/metrics", "");
    assert!(response.starts_with("HTTP/1.1 404"), "{response}");
    assert!(response.contains("only if metrics.listen is set"), "{response}");
}

#[tokio::test]
async fn relays_of_one_process_are_independent() {
    let dirs = [temp_dir(), temp_dir()];
    let [(first, first_relay), (second, _second_relay)] = dirs.each_ref().map(|dir| {
        let mut config = config_in(dir.path());
        config.metrics.listen = Some(config.listen);
        start(config).unwrap()
    });
    publish(first, "first");
    assert_eq!(RelayEndpoint::new(first).metric("zeolite_events_received_total"), 1);
    assert_eq!(RelayEndpoint::new(second).metric("zeolite_events_received_total"), 0);
    drop(first_relay);
    let note = publish(second, "second");
    assert_eq!(stored(second), [note]);
}

/// Awaits `call`, and asserts that it yielded to another task. The runtime's only blocking thread
/// is occupied until that task runs, so even a fast call cannot finish first.
async fn assert_yields<T>(call: impl Future<Output = T>) -> T {
    let (release, released) = mpsc::channel();
    spawn_blocking(move || released.recv());
    let other = tokio::spawn(async move { release.send(()) });
    let result = call.await;
    assert!(other.is_finished(), "the call has blocked the runtime");
    result
}

#[test]
fn async_start_and_stop_let_other_tasks_run() {
    let runtime = Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
    runtime.block_on(async {
        let dir = temp_dir();
        let (addr, relay) = assert_yields(start_async(config_in(dir.path()))).await.unwrap();
        assert!(start_async(config_in(dir.path())).await.is_err(), "the store is in use");

        let mut client = client(addr);
        assert!(client.query("open", &json!({})).is_empty());
        let closed = std::thread::spawn(move || client.close_code());
        assert_yields(relay.stop_async()).await;
        assert_eq!(closed.join().unwrap(), 1001);
        start_async(config_in(dir.path())).await.expect("the store is free");
    });
}

#[test]
fn relay_owned_by_a_task_stops_when_the_runtime_is_dropped() {
    for runtime in [current_thread(), multi_thread()] {
        let dir = temp_dir();
        let (_, relay) = start(config_in(dir.path())).unwrap();
        runtime.spawn(async move {
            relay.failed.cancelled().await;
            drop(relay)
        });
        runtime.block_on(yield_now());
        drop(runtime);
        start(config_in(dir.path())).expect("the store is free");
    }
}

#[tokio::test]
async fn monitor_on_the_callers_runtime_does_not_block_shutdown() {
    let dir = temp_dir();
    let (_, relay) = start(config_in(dir.path())).unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = RelayEndpoint::new(listener.local_addr().unwrap());
    let monitor = Monitor::new(&relay.app().metrics, Some(&relay), None);
    let state = Arc::downgrade(relay.app());
    let monitor = tokio::spawn(monitor.serve(listener));
    let writable = spawn_blocking(move || endpoint.metric("zeolite_store_writable"));
    assert_eq!(writable.await.unwrap(), 1);

    drop(relay);
    monitor.abort();
    while state.strong_count() > 0 {
        yield_now().await;
    }
    start(config_in(dir.path())).expect("the store is free");
}

/// Reruns `test` alone in a child process and asserts that it passes. True only in the child.
fn isolate_in_child_process(test: &str) -> bool {
    const VARIABLE: &str = "EMBEDDING_TEST_IS_ALONE";
    if std::env::var_os(VARIABLE).is_some() {
        return true;
    }
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", &format!("embedding::{test}")]).env(VARIABLE, "1");
    let output = command.output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
    false
}

#[cfg(target_os = "linux")]
#[test]
fn start_leaves_signals_and_the_logger_to_the_host() {
    if !isolate_in_child_process("start_leaves_signals_and_the_logger_to_the_host") {
        return;
    }
    // Ignore signals from 32 up, because libc uses some internally for threads.
    let caught_signals = || {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let mask = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap();
        u64::from_str_radix(mask.trim(), 16).unwrap() & ((1 << 31) - 1)
    };
    let before = caught_signals();
    let dir = temp_dir();
    let (addr, _relay) = start(config_in(dir.path())).unwrap();
    publish(addr, "quiet");
    assert_eq!(caught_signals(), before);
    assert!(!tracing::dispatcher::has_been_set());
}

#[tokio::test]
async fn service_reloads_and_stops_inside_tokio() {
    if !isolate_in_child_process("service_reloads_and_stops_inside_tokio") {
        return;
    }
    let dir = temp_dir();
    let db = format!("db={}", dir.path().display());
    let settings = [&db, "listen=127.0.0.1:0", "store.map_bytes=1GiB"].map(str::to_owned);
    let loads = Cell::new(0);
    let load = || {
        loads.set(loads.get() + 1);
        config::load(None, &settings, &[])
    };
    let store = dir.path().to_owned();
    let operator = std::thread::spawn(move || {
        eventually("the relay runs", || RunningRelay::find(&store).unwrap().is_some());
        let report = RunningRelay::find(&store).unwrap().unwrap().reload();
        kill_process(getpid(), Signal::TERM).unwrap();
        report
    });
    service::serve(load().unwrap(), &load).unwrap();
    assert!(operator.join().unwrap().unwrap().contains("reloaded"));
    assert_eq!(loads.get(), 2);
}
