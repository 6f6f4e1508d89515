//! The `init` command, and tilde expansion in paths.

use std::fs;
use std::io::Write;

use zeolite_testkit::{CommandOutput, RelayProcess, TestDir, free_port};

use crate::support::{PUBKEY, SECRET, test_dir};
use crate::terminal::open_terminal;

/// The example keys from NIP-19.
const NPUB: &str = "npub10elfcs4fr0l0r8af98jlmgdh9c8tcxjvz9qkw038js35mp4dma8qzvjptg";
const NSEC: &str = "nsec1vl029mgpspedva04g90vltkh6fvh240zqtv9k0t9af8935ke9laqsnlfe5";

fn settings(dir: &TestDir, file: &str) -> toml::Table {
    let printed = dir.ok(&format!("config --config {file}"));
    assert_eq!(printed.stderr, "", "it has no warning");
    printed.stdout.parse().expect("TOML")
}

/// Runs a command on a pseudoterminal, with `typed` as the user's input.
fn run_on_terminal(dir: &TestDir, line: &str, typed: &str) -> CommandOutput {
    let (mut terminal, input) = open_terminal();
    terminal.write_all(typed.as_bytes()).expect("it takes input");
    CommandOutput::of(dir.command(line).stdin(input))
}

#[test]
fn each_relay_type_gets_a_complete_config_and_next_steps() {
    for (purpose, members_write, members_read, last_step) in [
        ("public", false, false, "status"),
        ("private", true, true, "invite"),
        ("personal --from indexer.example", true, false, "status"),
    ] {
        let dir = test_dir();
        let steps =
            dir.ok(&format!("init {purpose} --domain https://Club.example/ --owner {NPUB}")).stdout;
        assert!(
            steps.contains("club.example {\n         reverse_proxy 127.0.0.1:7447\n"),
            "{steps}"
        );
        assert!(
            steps.ends_with(&format!("relay.toml {last_step}\n"))
                || steps.contains("installed service"),
            "{steps}"
        );
        let settings = settings(&dir, "relay.toml");
        assert!(settings["db"].as_str().is_some_and(|db| db.starts_with('/')));
        assert_eq!(settings["relay"]["urls"][0].as_str(), Some("wss://club.example"));
        assert_eq!(settings["relay"]["name"].as_str(), Some("club.example"));
        assert_eq!(settings["admin"]["pubkeys"][0].as_str(), Some(NPUB));
        assert_eq!(settings["clients"]["trusted_proxies"][0].as_str(), Some("127.0.0.1"));
        assert_eq!(settings["clients"]["events_per_s"].as_integer(), Some(20));
        assert_eq!(settings["clients"]["sent_bytes_per_s"].as_str(), Some("5 MB"));
        assert_eq!(settings["retention"][0]["authors"][0].as_str(), Some(NPUB));
        let has_size = settings["store"]["events_bytes_max"].as_str() != Some("any");
        assert!(has_size || members_write, "strangers could fill the disk");
        assert_eq!(settings["policy"]["authors_only"].as_bool(), Some(members_write));
        assert_eq!(settings["auth"]["members_only"].as_bool(), Some(members_read));
    }
}

#[test]
fn domain_determines_url_and_listen_address() {
    for (domain, url, listen, step) in [
        ("192.168.1.20", "ws://192.168.1.20:7447", "0.0.0.0:7447", "port 7447"),
        ("192.168.1.20:80", "ws://192.168.1.20", "0.0.0.0:80", "port 80"),
        ("umbrel.local:4848", "ws://umbrel.local:4848", "0.0.0.0:4848", "port 4848"),
        ("ws://[fd00::80]/nostr", "ws://[fd00::80]:7447/nostr", "[::]:7447", "port 7447"),
        ("localhost:4848", "ws://localhost:4848", "127.0.0.1:4848", "2. Add"),
        ("a.lan:81 --set listen=82", "ws://a.lan:81", "127.0.0.1:82", "to ws://127.0.0.1:82"),
        ("A.ONION", "ws://a.onion", "127.0.0.1:7447", "HiddenServicePort 80 127.0.0.1:7447"),
        ("a.i2p", "ws://a.i2p", "127.0.0.1:7447", "to ws://127.0.0.1:7447"),
        ("wss://a.example:7447", "wss://a.example:7447", "127.0.0.1:7446", "proxy 127.0.0.1:7446"),
    ] {
        let dir = test_dir();
        let steps = dir.ok(&format!("init public --owner {NPUB} --domain {domain}")).stdout;
        assert!(steps.contains(&format!("Add {url} ")) && steps.contains(step), "{steps}");
        let settings = settings(&dir, "relay.toml");
        assert_eq!(settings["relay"]["urls"][0].as_str(), Some(url));
        assert_eq!(settings["listen"].as_str(), Some(listen), "{domain}");
    }
}

#[test]
fn relay_without_a_proxy_never_trusts_tor() {
    for (domain, listen) in [("a.onion", "127.0.0.1:7447"), ("a.local", "0.0.0.0:7447")] {
        let dir = test_dir();
        dir.write("relay.toml", "listen = '0.0.0.0:7447'\nclients.trusted_proxies = ['127.0.0.1']");
        dir.ok(&format!("init private --owner {NPUB} --domain {domain} --force"));
        let settings = settings(&dir, "relay.toml");
        assert_eq!(settings["listen"].as_str(), Some(listen));
        assert_eq!(settings["clients"].get("trusted_proxies").is_none(), domain == "a.onion");
    }
}

/// Requests without `X-Forwarded-For` simulate a proxy that doesn't forward client IPs.
#[test]
fn all_relay_types_can_share_a_host_and_hide_metrics_from_proxies() {
    let dirs = ["public", "private", "personal --from ws://127.0.0.1:1"].map(|purpose| {
        let (dir, listen) = (test_dir(), format!("--set listen=127.0.0.1:{}", free_port()));
        dir.ok(&format!("init {purpose} --domain club.example --owner {NPUB} {listen}"));
        dir
    });
    let relays =
        dirs.each_ref().map(|dir| RelayProcess::start(&mut dir.command("--config relay.toml")));
    for relay in &relays {
        assert!(relay.get("/metrics", "").starts_with("HTTP/1.1 404"));
        assert_eq!(relay.metric("zeolite_healthy"), 1);
    }
}

#[test]
fn onion_relay_gets_per_connection_limits_instead_of_per_ip() {
    let dir = test_dir();
    dir.ok(&format!("init public --owner {NPUB} --domain a.onion"));
    let clients = &settings(&dir, "relay.toml")["clients"];
    for limit in
        ["connections_max", "events_per_s", "queries_per_s", "bytes_per_s", "sent_bytes_per_s"]
    {
        assert_eq!(clients[limit].as_str(), Some("any"), "{limit}");
    }
    assert_eq!(clients["connection_events_per_s"].as_integer(), Some(20));
}

#[test]
fn owner_in_hex_needs_a_confirmation_or_gets_a_warning() {
    let dir = test_dir();
    let line = "init public --domain club.example --force";
    let refused =
        run_on_terminal(&dir, &format!("{line} --owner 0x{}", SECRET.to_uppercase()), "\n");
    assert!(refused.code == 2 && !dir.path("relay.toml").exists(), "{refused:?}");

    let asked = run_on_terminal(&dir, line, &format!("{SECRET}\nn\n{PUBKEY}\ny\n"));
    assert!(asked.stderr.contains(&NPUB[..12]) && !asked.stderr.contains(&NPUB[..13]), "{asked:?}");
    assert_eq!(settings(&dir, "relay.toml")["admin"]["pubkeys"][0].as_str(), Some(NPUB));

    for (owner, is_warned) in [(SECRET, true), (NPUB, false)] {
        let ran = dir.ok(&format!("{line} --owner {owner}"));
        assert_eq!(ran.stderr.contains("may be your secret key"), is_warned, "{ran:?}");
    }
}

#[test]
fn startup_warns_only_if_size_limit_exceeds_disk_space() {
    let dir = test_dir();
    dir.ok(&format!("init public --domain club.example --owner {NPUB} --set listen=127.0.0.1:0"));
    let too_large = "--set store.map_bytes=32TiB --set store.events_bytes_max=32TiB";
    for (flags, is_warned) in [("", false), (too_large, true)] {
        let relay = dir.serve(&format!("store --config relay.toml {flags}"));
        for said in [relay.log(), dir.ok("status --db store").stdout] {
            assert_eq!(said.contains("has room for a store of"), is_warned, "{said}");
        }
    }
}

#[test]
fn overwriting_config_needs_confirmation_and_keeps_db_path_and_backup() {
    let dir = test_dir();
    let old = "db = '/srv/events'\nlisten = '127.0.0.1:8000'\n";
    dir.write("relay.toml", old);
    let line = format!("init private --domain club.example --owner {NPUB}");
    let refused = dir.run(&line);
    assert!(refused.code == 2 && refused.stderr.contains("--force"), "{refused:?}");
    assert_eq!(run_on_terminal(&dir, &line, "\n").code, 2);
    assert_eq!(fs::read_to_string(dir.path("relay.toml")).unwrap(), old);

    assert_eq!(run_on_terminal(&dir, &line, "y\n").code, 0);
    assert!(dir.ok(&format!("{line} --force")).stdout.contains("reverse_proxy 127.0.0.1:8000"));
    assert_eq!(settings(&dir, "relay.toml")["db"].as_str(), Some("/srv/events"));
    assert_eq!(fs::read_to_string(dir.path("relay.toml.old1")).unwrap(), old);
    assert!(dir.path("relay.toml.old2").exists());
}

#[test]
fn prompt_repeats_after_invalid_answer() {
    let dir = test_dir();
    let ran = run_on_terminal(
        &dir,
        "init",
        &format!("secret\nPrivate\nclub.example\n{NSEC}\n{NPUB}\nThe \"Plot\"\n"),
    );
    assert_eq!((ran.code, ran.stderr.matches("Invalid answer").count()), (0, 2), "{ran:?}");
    assert!(ran.stderr.starts_with("  public "), "the choices are not aligned: {ran:?}");
    assert!(!ran.stderr.contains(&NSEC[5..20]), "{ran:?}");
    assert_eq!(settings(&dir, "relay.toml")["relay"]["name"].as_str(), Some("The \"Plot\""));
}

#[test]
fn wrong_or_missing_flag_is_named_and_nothing_is_written() {
    let dir = test_dir();
    for (flags, advice) in [
        (String::new(), "public, private or personal is missing"),
        (format!("private --owner {NPUB}"), "--domain is missing"),
        (format!("private --domain me@club.example --owner {NPUB}"), "--domain: "),
        (format!("private --domain 0.0.0.0:7447 --owner {NPUB}"), "no app can connect"),
        (format!("private --domain club.example --owner {NSEC}"), "secret key"),
        (format!("personal --domain club.example --owner {NPUB}"), "--from is missing"),
        (format!("public --domain club.example --owner {NPUB} --set log=warn"), "in the file"),
    ] {
        let ran = dir.run(&format!("init {flags}"));
        assert!(ran.code == 2 && ran.stderr.contains(advice), "{flags}: {ran:?}");
        assert!(!ran.stderr.contains(&NSEC[5..20]) && !dir.path("relay.toml").exists());
    }
}

#[test]
fn init_in_container_keeps_db_path_and_trusts_docker_gateway() {
    let image = include_str!("../../../../scripts/deploy/Containerfile");
    let variables = image
        .lines()
        .find_map(|line| line.strip_prefix("ENV PATH=/bin "))
        .expect("it sets variables");
    let dir = test_dir();
    let mut command = dir.command(&format!("init private --domain club.example --owner {NPUB}"));
    let ran = CommandOutput::of(
        command.envs(variables.split(' ').filter_map(|pair| pair.split_once('='))),
    );
    assert!(ran.stdout.contains("-e ZEOLITE_CONFIG="), "{ran:?}");
    let settings = settings(&dir, "relay.toml");
    assert_eq!(settings["db"].as_str(), Some("/data/relay"));
    assert_eq!(settings["clients"]["trusted_proxies"][0].as_str(), Some("172.17.0.1"));
}

#[test]
fn tilde_expands_to_home_unless_store_exists_at_literal_path() {
    let dir = test_dir();
    let at_home = |line: &str| CommandOutput::of(dir.command(line).env("HOME", dir.path("home")));
    dir.write("empty.ndjson", "");
    dir.write("a.toml", "db = '~/relay'");
    assert_eq!(at_home("import --config a.toml empty.ndjson").code, 0);
    assert!(dir.path("home/relay/data.mdb").exists() && !dir.path("~").exists());
    dir.write("broken.toml", "db = '~/relay'\nlisen = 1");
    assert_eq!(at_home("stats --config broken.toml").code, 0);
    let ran = at_home("config --set log_file=~ada/relay.log");
    assert!(ran.code == 2 && ran.stderr.contains("write the whole path"), "{ran:?}");

    dir.ok("import --db ./~/old empty.ndjson");
    let ran = at_home("stats --set db=~/old");
    assert!(ran.code == 0 && ran.stderr.contains("a directory that is named ~"), "{ran:?}");
}
