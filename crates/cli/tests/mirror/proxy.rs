//! SOCKS5 and HTTP proxies, set by flag, setting or environment. The host names are fictitious: the
//! test proxies forward every connection to one relay on loopback.

use std::net::Ipv4Addr;

use tokio::io::{self, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use zeolite_client::{Connection, Proxy};
use zeolite_testkit::{CommandOutput, TestDir, eventually};

use crate::running_relay::Site;
use crate::support::{BASE, Mirror, Relay, ids_at, mirror_between, notes, publish};
use crate::tcp_server::{RequestHead, TcpServer, block_on, connect, connector, forward, respond};

const EVENT_COUNT: usize = 20;

/// `me:p@ss` as it is written in a URL, and in HTTP's Basic scheme.
const CREDENTIALS: &str = "me:p%40ss";
const BASIC_AUTH_HEADER: &str = "Basic bWU6cEBzcw==";

fn filled_relay() -> Relay {
    let relay = Relay::start("");
    publish(&relay.url, &notes(93, BASE, EVENT_COUNT as u64));
    relay
}

/// Reads a length, and that many bytes.
async fn read_field(client: &mut TcpStream) -> io::Result<String> {
    let mut field = vec![0; client.read_u8().await?.into()];
    client.read_exact(&mut field).await?;
    Ok(String::from_utf8_lossy(&field).into_owned())
}

/// A SOCKS5 proxy that logs each target. Credentials are optional, but checked if offered.
fn socks_proxy(relay: &Relay) -> TcpServer {
    let relay = relay.addr;
    TcpServer::start(move |mut client, log| async move {
        assert_eq!(client.read_u8().await?, 5);
        if read_field(&mut client).await?.contains('\x02') {
            client.write_all(&[5, 2]).await?;
            client.read_u8().await?;
            let login = [read_field(&mut client).await?, read_field(&mut client).await?];
            if login != ["me", "p@ss"] {
                return client.write_all(&[1, 1]).await;
            }
            client.write_all(&[1, 0]).await?;
        } else {
            client.write_all(&[5, 0]).await?;
        }
        let host = match client.read_u32().await?.to_be_bytes() {
            [5, 1, 0, 1] => Ipv4Addr::from(client.read_u32().await?).to_string(),
            [5, 1, 0, 3] => read_field(&mut client).await?,
            other => panic!("{other:?}"),
        };
        log.record(format!("{host}:{}", client.read_u16().await?));
        let status = if host.starts_with("down.") { 4 } else { 0 };
        client.write_all(&[5, status, 0, 1, 0, 0, 0, 0, 0, 0]).await?;
        forward(client, relay, "").await
    })
}

/// An HTTP `CONNECT` proxy that logs each target and requires credentials.
fn http_proxy(relay: &Relay) -> TcpServer {
    let relay = relay.addr;
    TcpServer::start(move |mut client, log| async move {
        let head = RequestHead::read(&mut client).await?;
        if head.header("proxy-authorization") != Some(BASIC_AUTH_HEADER) {
            return respond(&mut client, "407 X", "").await;
        }
        let line = head.0.strip_prefix("CONNECT ").expect("a tunnel");
        let target = line.split(' ').next().expect("a target");
        log.record(target);
        if target.starts_with("down.") {
            return respond(&mut client, "502 X", "").await;
        }
        client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
        forward(client, relay, "").await
    })
}

/// Runs a program with one of the proxy variables, and none of the others.
fn run_with_variable(dir: &TestDir, line: &str, name: &str, value: &str) -> CommandOutput {
    let mut command = dir.command(line);
    for name in ["ALL_PROXY", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY"] {
        command.env_remove(name).env_remove(name.to_lowercase());
    }
    CommandOutput::of(command.env(name, value))
}

#[track_caller]
fn assert_only_target(proxy: &TcpServer, target: &str) {
    let log = proxy.log();
    assert!(!log.is_empty() && log.iter().all(|entry| entry == target), "{log:?}");
}

#[test]
fn proxy_flag_routes_connections_and_dns_through_the_proxy() {
    let relay = filled_relay();
    for (proxy, scheme) in [
        (socks_proxy(&relay), "socks5://".to_owned()),
        (socks_proxy(&relay), format!("socks5h://{CREDENTIALS}@")),
        (http_proxy(&relay), format!("http://{CREDENTIALS}@")),
    ] {
        let flags = format!("--once --proxy {scheme}{}", proxy.addr);
        assert_eq!(Mirror::new().ok("ws://hidden.onion", &flags)["stored"], EVENT_COUNT);
        assert_only_target(&proxy, "hidden.onion:80");
    }
}

#[test]
fn tls_runs_inside_the_tunnel() {
    let mirror = Mirror::new();
    let made = rcgen::generate_simple_self_signed(["hidden.onion".to_owned()]).expect("it is made");
    mirror.0.write("cert.pem", made.cert.pem());
    mirror.0.write("key.pem", made.signing_key.serialize_pem());
    let certificate = mirror.0.path("cert.pem");
    let key = mirror.0.path("key.pem");
    let relay =
        Relay::start(&format!("[tls]\ncertificate_file = {certificate:?}\nkey_file = {key:?}\n"));
    let proxy = http_proxy(&relay);
    let line = "--from wss://hidden.onion --db db --once --ca cert.pem";
    let ran =
        run_with_variable(&mirror.0, line, "https_proxy", &format!("{CREDENTIALS}@{}", proxy.addr));
    assert_eq!(ran.code, 0, "{ran:?}");
    assert_only_target(&proxy, "hidden.onion:443");
}

#[test]
fn proxy_setting_is_used_and_its_password_is_never_shown() {
    let upstream = filled_relay();
    let proxy = socks_proxy(&upstream);
    let table = |name: &str, login: &str| {
        let url = format!("socks5://{login}@{}", proxy.addr);
        format!("[[mirror]]\nurl = \"ws://{name}.onion\"\nproxy = \"{url}\"\n")
    };
    let relay = Relay::start(&(table("a", CREDENTIALS) + &table("b", "me:SECRET")));
    eventually("the events arrive", || ids_at(&relay.url).len() == EVENT_COUNT);
    eventually("the refusal is logged", || relay.log().contains("refuses the login"));
    for shown in [relay.log(), relay.get("/", ""), relay.metrics()] {
        assert!(!shown.contains("SECRET") && !shown.contains("p%40ss"), "{shown}");
    }
}

#[test]
fn into_bypasses_the_proxy_if_only_the_destination_is_loopback() {
    let source = filled_relay();
    let sink = Relay::start("");
    let proxy = socks_proxy(&source);
    let flags = format!("--once --proxy socks5://{}", proxy.addr);
    let ran = mirror_between("ws://hidden.onion", &sink.url, &flags);
    assert_eq!((ran.code, ids_at(&sink.url).len()), (0, EVENT_COUNT), "{ran:?}");
    assert_only_target(&proxy, "hidden.onion:80");
    let ran = mirror_between("ws://hidden.onion", "ws://other.onion", &flags);
    assert!(proxy.log().contains(&"other.onion:80".to_owned()), "{ran:?}");
}

#[test]
fn running_relay_uses_the_proxy_variables_of_the_command() {
    let upstream = filled_relay();
    let proxy = socks_proxy(&upstream);
    let site = Site::running("log = 'trace'");
    let mut command = site.command("ws://hidden.onion", "--once --json");
    command.env_clear().env("ALL_PROXY", format!("socks5://{CREDENTIALS}@{}", proxy.addr));
    let ran = CommandOutput::of(&mut command);
    assert!(ran.code == 0 && ran.json()["stored"] == EVENT_COUNT, "{ran:?}");
    assert_only_target(&proxy, "hidden.onion:80");
    let log = site.relay().log();
    assert!(!log.contains("p%40ss") && !log.contains("p@ss"), "{log}");
}

#[test]
fn import_uses_the_proxy_from_the_environment() {
    let relay = Relay::start("");
    let proxy = socks_proxy(&relay);
    let dir = TestDir::new(env!("CARGO_BIN_EXE_zeolite-relay"));
    dir.write_lines("events.ndjson", &notes(94, BASE, EVENT_COUNT as u64));
    let line = "import events.ndjson --to ws://hidden.onion";
    let ran = run_with_variable(&dir, line, "ALL_PROXY", &format!("socks5://{}", proxy.addr));
    assert_eq!((ran.code, ids_at(&relay.url).len()), (0, EVENT_COUNT), "{ran:?}");
}

/// A `.onion` name cannot be reached directly, so it arrives only if the proxy is used.
#[test]
fn proxy_variable_of_the_other_scheme_is_used_rather_than_none() {
    let relay = filled_relay();
    let proxy = socks_proxy(&relay);
    let (line, value) =
        ("--from ws://hidden.onion --db db --once", format!("socks5://{}", proxy.addr));
    let ran = run_with_variable(&Mirror::new().0, line, "HTTPS_PROXY", &value);
    assert_eq!(ran.code, 0, "{ran:?}");
    assert_only_target(&proxy, "hidden.onion:80");
}

#[test]
fn environment_does_not_apply_to_loopback() {
    let relay = filled_relay();
    let proxy = socks_proxy(&relay);
    let line = format!("--from {} --db db --once", relay.url);
    let value = format!("socks5://{}", proxy.addr);
    let ran = run_with_variable(&Mirror::new().0, &line, "ALL_PROXY", &value);
    assert_eq!((ran.code, proxy.log().len()), (0, 0), "{ran:?}");
}

#[test]
fn failures_name_their_cause_and_no_password() {
    let relay = Relay::start("");
    let socks = socks_proxy(&relay);
    let http = http_proxy(&relay);
    let gone = socks_proxy(&relay).addr;
    for (host, proxy, expected) in [
        ("a.onion", "none".to_owned(), "needs Tor; set proxy (--proxy) or ALL_PROXY"),
        ("a.onion", format!("socks5://me:SECRET@{gone}"), "cannot connect to the SOCKS5 proxy"),
        ("a.onion", format!("socks5://me:SECRET@{}", socks.addr), "refuses the login"),
        ("a.onion", format!("http://me:SECRET@{}", http.addr), "refuses the login"),
        ("down.onion", format!("socks5://{}", socks.addr), "cannot reach the relay"),
        ("down.onion", format!("http://{CREDENTIALS}@{}", http.addr), "refuses the tunnel"),
        ("a.onion", format!("socks5://{}", relay.addr), "not understood"),
    ] {
        let proxy = Proxy::parse(&proxy).expect("a proxy");
        let connector = connector(&format!("ws://{host}")).with_proxy(proxy);
        let reason =
            block_on(connect(&mut Connection::new(connector, true))).expect_err("it fails");
        assert!(reason.contains(expected) && !reason.contains("SECRET"), "{reason}");
    }
}

#[test]
fn invalid_proxy_url_is_rejected_without_leaking_its_password() {
    let ran = Mirror::new().run("ws://a.onion", "--once --proxy socks4://me:SECRET@127.0.0.1");
    assert_eq!(ran.code, 2, "{ran:?}");
    assert!(ran.stderr.contains("socks5://") && !ran.stderr.contains("SECRET"), "{ran:?}");
}
