//! An upstream behind TLS, on loopback, with its own certificate: what is trusted, and how failures are
//! explained.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use zeolite_client::{Connection, Connector, RelayAddress};
use zeolite_testkit::{CommandOutput, PATIENCE, skips_without};

use crate::running_relay::Site;
use crate::support::{BASE, Mirror, Relay, notes, publish};
use crate::tcp_server::{block_on, connect, connect_error};

/// Starts a TLS proxy for a relay, writes its certificate to `ca`, and returns its URL.
async fn start_tls_proxy(relay: &str, ca: &Path) -> String {
    let names = vec!["localhost".to_owned()];
    let made = rcgen::generate_simple_self_signed(names).expect("a certificate can be made");
    std::fs::write(ca, made.cert.pem()).expect("a file can be written");
    let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(made.signing_key.serialize_der()));
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("ring has them")
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], key)
        .expect("the key fits");
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let port = listener.local_addr().expect("it is bound").port();
    let target = relay.trim_start_matches("ws://").to_owned();
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let (acceptor, target) = (acceptor.clone(), target.clone());
            tokio::spawn(async move {
                // A client that does not trust the certificate disconnects here.
                let Ok(mut client) = acceptor.accept(socket).await else { return };
                let mut relay = TcpStream::connect(target).await.expect("the relay listens");
                _ = tokio::io::copy_bidirectional(&mut client, &mut relay).await;
            });
        }
    });
    format!("wss://localhost:{port}")
}

#[test]
fn an_upstream_behind_tls_is_mirrored_if_it_is_trusted() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let relay = Relay::start("");
    publish(&relay.url, &notes(41, BASE, 600));
    let mirror = Mirror::new();
    let ca = mirror.0.path("ca.pem");
    let url = runtime.block_on(start_tls_proxy(&relay.url, &ca));
    let summary = mirror.ok(&url, "--once --ca ca.pem");
    assert_eq!(summary["stored"], 600, "{summary}");
    let doubting = Mirror::new();
    let ran = doubting.run(&url, "--once");
    assert_eq!(ran.code, 1, "{ran:?}");
    let missing = doubting.run(&url, "--once --ca missing.pem");
    assert_ne!(missing.code, 0, "{missing:?}");
    assert!(missing.stderr.contains("missing.pem"), "{missing:?}");
}

#[test]
fn running_relay_trusts_the_certificates_of_the_command() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let relay = Relay::start("");
    let site = Site::running("");
    let url = runtime.block_on(start_tls_proxy(&relay.url, &site.caller.path("ca.pem")));
    site.summary(&url, "--ca ca.pem");
    let ran = CommandOutput::of(site.command(&url, "--once").env("SSL_CERT_FILE", "ca.pem"));
    assert_eq!(ran.code, 0, "{ran:?}");
    assert_eq!(site.sync(&url, "--once").code, 1);
}

/// A relay that serves TLS with `cert.pem` and `key.pem` from the mirror's directory.
fn relay_with_certificate(mirror: &Mirror) -> Relay {
    let certificate = mirror.0.path("cert.pem");
    let key = mirror.0.path("key.pem");
    Relay::start(&format!("[tls]\ncertificate_file = {certificate:?}\nkey_file = {key:?}\n"))
}

/// Why a connection that trusts the file `ca` fails.
#[track_caller]
fn failure_with(url: &str, ca: &Path) -> String {
    let address = RelayAddress::parse(url).expect("a URL");
    let connector = Connector::new(address, Some(ca), PATIENCE).expect("certificates");
    block_on(connect(&mut Connection::new(connector, false))).expect_err("it is not trusted")
}

/// Writes a self-signed `localhost` certificate with the CA flag set, and its key.
fn write_ca_certificate(mirror: &Mirror, from_year: i32, until_year: i32) {
    let mut params = rcgen::CertificateParams::new(["localhost".to_owned()]).expect("a name");
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.not_before = rcgen::date_time_ymd(from_year, 1, 1);
    params.not_after = rcgen::date_time_ymd(until_year, 1, 1);
    let key = rcgen::KeyPair::generate().expect("a key");
    mirror.0.write("cert.pem", params.self_signed(&key).expect("a certificate").pem());
    mirror.0.write("key.pem", key.serialize_pem());
}

#[test]
fn certificate_of_the_documented_command_is_trusted_with_ca() {
    if skips_without("openssl") {
        return;
    }
    let mut lines = include_str!("../../../../docs/tls.md").lines().map(str::trim);
    let arguments = lines.find_map(|line| line.strip_prefix("openssl ")).expect("the command");
    let mirror = Mirror::new();
    let mut openssl = Command::new("openssl");
    openssl.args(arguments.split(' ')).current_dir(mirror.0.path(""));
    let made = CommandOutput::of(&mut openssl);
    assert_eq!(made.code, 0, "{made:?}");
    let relay = relay_with_certificate(&mirror);
    mirror.ok(&format!("wss://localhost:{}", relay.addr.port()), "--once --ca cert.pem");
}

#[test]
fn certificate_given_as_ca_is_still_checked_for_host_and_validity() {
    for (host, from_year, until_year, expected) in [
        ("127.0.0.1", 2000, 2999, "is for another name"),
        ("localhost", 2000, 2001, "has expired"),
        ("localhost", 2998, 2999, "is not valid yet"),
    ] {
        let mirror = Mirror::new();
        write_ca_certificate(&mirror, from_year, until_year);
        let relay = relay_with_certificate(&mirror);
        let url = format!("wss://{host}:{}", relay.addr.port());
        let reason = failure_with(&url, &mirror.0.path("cert.pem"));
        assert!(reason.contains(expected), "{reason}");
    }
}

#[test]
fn other_certificate_of_the_same_name_is_not_trusted() {
    let served = Mirror::new();
    let named = Mirror::new();
    write_ca_certificate(&served, 2000, 2999);
    write_ca_certificate(&named, 2000, 2999);
    let relay = relay_with_certificate(&served);
    let url = format!("wss://localhost:{}", relay.addr.port());
    let reason = failure_with(&url, &named.0.path("cert.pem"));
    assert!(reason.contains("unknown authority") && reason.contains("--ca"), "{reason}");
}

#[test]
fn wrong_scheme_error_suggests_the_right_one() {
    let mirror = Mirror::new();
    write_ca_certificate(&mirror, 2000, 2999);
    let secure = relay_with_certificate(&mirror);
    let reason = connect_error(&format!("ws://{}", secure.addr));
    assert!(reason.contains("try wss://"), "{reason}");
    let plain = Relay::start("");
    let reason = failure_with(&format!("wss://{}", plain.addr), &mirror.0.path("cert.pem"));
    assert!(reason.contains("try ws://"), "{reason}");
}
