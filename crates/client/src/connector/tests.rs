//! Connector tests. A mock resolver maps host names to the test's own loopback listener.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket};
use tokio_util::task::AbortOnDropHandle;
use zeolite_testkit::{PATIENCE, temp_dir};

use super::*;

const PUBLIC_ONLY: Reach = Reach::Listed { allows_private: false };
const ALLOW_PRIVATE: Reach = Reach::Listed { allows_private: true };

struct Fixture {
    template: Connector,
    lookups: Arc<AtomicUsize>,
}

impl Fixture {
    fn new(proxy: &str) -> Self {
        let lookups = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&lookups);
        let hosts = Hosts::with_resolver(Arc::new(move |name| {
            counter.fetch_add(1, Ordering::Relaxed);
            match name {
                "unknown.example" => Err(io::Error::other("unknown")),
                "glibc.example" => Err(io::Error::other("Temporary failure in name resolution")),
                "musl.example" => Err(io::Error::other("Try again")),
                "no-files.example" => Err(rustix::io::Errno::MFILE.into()),
                _ => Ok(vec![IpAddr::from(Ipv4Addr::LOCALHOST)]),
            }
        }));
        let template = Connector::new(address("ws://template.example"), None, PATIENCE).unwrap();
        let template = template.with_proxy(Proxy::parse(proxy).unwrap());
        Self { template: template.with_hosts(&Arc::new(hosts)), lookups }
    }

    fn sibling(&self, url: &str, reach: Reach) -> Connector {
        self.template.sibling(address(url), reach)
    }

    fn lookups(&self) -> usize {
        self.lookups.load(Ordering::Relaxed)
    }
}

fn address(url: &str) -> RelayAddress {
    RelayAddress::parse(url).unwrap()
}

async fn expect_dial_failure(connector: &Connector) -> (DialFailure, String) {
    let error = connector.clone().open(true).await.err().expect("no connection");
    (connector.last_failure().unwrap(), error.to_string())
}

/// A mock server that sends a fixed response on every connection.
struct MockServer {
    port: u16,
    /// The length of each request.
    requests: Arc<Mutex<Vec<usize>>>,
    _task: AbortOnDropHandle<()>,
}

async fn serve(answer: &str) -> MockServer {
    let answer = answer.to_owned();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let requests = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&requests);
    let task = tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let length = stream.read(&mut [0; 4096]).await.unwrap_or_default();
            seen.lock().push(length);
            _ = stream.write_all(answer.as_bytes()).await;
        }
    });
    MockServer { port, requests, _task: AbortOnDropHandle::new(task) }
}

fn http(status_and_headers: &str) -> String {
    format!("HTTP/1.1 {status_and_headers}\r\nConnection: close\r\nContent-Length: 0\r\n\r\n")
}

#[tokio::test]
async fn hints_replace_the_information_request_once_and_omit_the_size_limit() {
    let document = r#"{"limitation":{"max_limit":500,"max_message_length":131072}}"#;
    let length = document.len();
    let server =
        serve(&format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n\r\n{document}")).await;
    let url = format!("ws://127.0.0.1:{}", server.port);
    let [earlier, later] = [(); 2].map(|()| Fixture::new("none").sibling(&url, Reach::Named));
    assert!(earlier.limits().await.is_ok());
    later.use_hints(earlier.hints().unwrap());
    for (requests, message_bytes_max) in [(1, None), (2, Some(131_072))] {
        let Ok((limits, _)) = later.limits().await else { panic!("no limits") };
        assert_eq!((limits.results_max, limits.message_bytes_max), (Some(500), message_bytes_max));
        assert_eq!(server.requests.lock().len(), requests);
    }
}

#[tokio::test]
async fn private_address_from_relay_list_is_never_dialled() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let port = listener.local_addr().unwrap().port();
    for proxy in ["none", &format!("http://127.0.0.1:{port}")] {
        let fixture = Fixture::new(proxy);
        for host in ["127.0.0.1", "127.1", "localhost", "rebound.example"] {
            let (kind, text) =
                expect_dial_failure(&fixture.sibling(&format!("ws://{host}:{port}"), PUBLIC_ONLY))
                    .await;
            assert_eq!(kind, DialFailure::Forbidden, "{text}");
            assert!(text.contains("--allow-private"), "{text}");
        }
        assert_eq!(fixture.lookups(), 1);
    }
    assert_eq!(listener.accept().unwrap_err().kind(), io::ErrorKind::WouldBlock);
}

#[tokio::test]
async fn each_dial_does_exactly_one_dns_lookup() {
    let server = serve(&http("404 No")).await;
    let fixture = Fixture::new("none");
    expect_dial_failure(
        &fixture.sibling(&format!("ws://a.example:{}", server.port), ALLOW_PRIVATE),
    )
    .await;
    assert_eq!(server.requests.lock().len(), 2);
    assert_eq!(fixture.lookups(), 2);
}

#[tokio::test]
async fn network_is_classified_by_peer_ip_not_host_name() {
    let server = serve(&http("404 No")).await;
    let url = format!("ws://home.example:{}", server.port);
    let connector = Fixture::new("none").sibling(&url, ALLOW_PRIVATE);
    expect_dial_failure(&connector).await;
    assert_eq!(connector.network(), Network::Loopback);
    for (ip, expected) in [("100.64.0.1", Network::Private), ("1.2.3.4", Network::Public)] {
        assert_eq!(Network::of(&connector.address, ip.parse().ok()), expected);
    }
}

#[tokio::test]
async fn onion_names_and_names_for_socks_are_never_looked_up() {
    let proxy = serve(&http("502 No")).await;
    for (proxy, url, expected) in [
        ("none".to_owned(), "ws://a.onion", DialFailure::Forbidden),
        (format!("http://127.0.0.1:{}", proxy.port), "ws://a.onion", DialFailure::Unreachable),
        (format!("socks5://127.0.0.1:{}", proxy.port), "ws://a.example", DialFailure::Local),
        (format!("socks5://127.0.0.1:{}", proxy.port), "ws://a.local", DialFailure::Forbidden),
    ] {
        let fixture = Fixture::new(&proxy);
        let (kind, text) = expect_dial_failure(&fixture.sibling(url, PUBLIC_ONLY)).await;
        assert_eq!(kind, expected, "{text}");
        assert_eq!(fixture.lookups(), 0);
    }
}

#[tokio::test]
async fn timeouts_rate_limits_and_server_errors_are_transient() {
    for (status, is_transient) in [(404, false), (408, true), (429, true), (502, true)] {
        let server = serve(&http(&format!("{status} No"))).await;
        let url = format!("ws://127.0.0.1:{}", server.port);
        let connector = Fixture::new("none").sibling(&url, ALLOW_PRIVATE);
        expect_dial_failure(&connector).await;
        assert_eq!(connector.is_failure_transient(), is_transient, "{status}");
    }
}

#[tokio::test]
async fn unknown_host_is_cached_but_transient_dns_failure_is_not() {
    for (host, expected, lookups) in [
        ("unknown.example", DialFailure::Unreachable, 1),
        ("glibc.example", DialFailure::Unreachable, 2),
        ("musl.example", DialFailure::Unreachable, 2),
        ("no-files.example", DialFailure::Local, 2),
    ] {
        let fixture = Fixture::new("none");
        for path in ["a", "b"] {
            let connector = fixture.sibling(&format!("ws://{host}/{path}"), PUBLIC_ONLY);
            assert_eq!(expect_dial_failure(&connector).await.0, expected);
            assert_eq!(connector.is_failure_transient(), host != "unknown.example");
        }
        assert_eq!(fixture.lookups(), lookups);
    }
}

#[tokio::test]
async fn dns_timeout_is_retried_only_with_the_full_timeout() {
    let (release, released) = std::sync::mpsc::channel::<()>();
    let released = Mutex::new(released);
    let hosts = Arc::new(Hosts::with_resolver(Arc::new(move |_| {
        _ = released.lock().recv();
        Ok(vec![IpAddr::from(Ipv4Addr::LOCALHOST)])
    })));
    let server = serve("").await;
    let url = format!("ws://slow.example:{}", server.port);
    let crawled = Fixture::new("none").sibling(&url, ALLOW_PRIVATE).with_hosts(&hosts);
    let essential = crawled.clone().with_full_timeout();
    for (connector, is_transient) in [(&crawled, false), (&essential, true)] {
        let connector = Connector { connect_max: Duration::ZERO, ..connector.clone() };
        let (_, text) = expect_dial_failure(&connector).await;
        assert_eq!(connector.is_failure_transient(), is_transient, "{text}");
    }
    drop(release);
    let (_, text) = expect_dial_failure(&crawled).await;
    assert!(text.contains("the DNS lookup failed temporarily"), "{text}");
    assert!(essential.dial(PATIENCE).await.is_ok());
}

#[tokio::test]
async fn closed_relay_port_is_unreachable_and_closed_proxy_port_is_local_failure() {
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let closed = closed.local_addr().unwrap();
    for (proxy, expected) in
        [("none", DialFailure::Unreachable), (&format!("socks5://{closed}"), DialFailure::Local)]
    {
        let connector = Fixture::new(proxy).sibling(&format!("ws://{closed}"), Reach::Named);
        assert_eq!(connector.last_failure(), None);
        assert_eq!(expect_dial_failure(&connector).await.0, expected);
    }
}

#[tokio::test]
async fn redirect_is_reported_and_not_followed() {
    let server = serve(&http("308 Moved\r\nLocation: new")).await;
    let origin = format!("ws://127.0.0.1:{}", server.port);
    let connector = Fixture::new("none").sibling(&format!("{origin}/a/old"), ALLOW_PRIVATE);
    let target = address(&format!("{origin}/a/new"));
    assert_eq!(expect_dial_failure(&connector).await.0, DialFailure::Moved(target.into()));
    assert_eq!(server.requests.lock().len(), 2);
}

#[tokio::test]
async fn retry_after_applies_to_all_urls_on_the_host() {
    let server = serve(&http("503 Busy\r\nRetry-After: 3000")).await;
    let fixture = Fixture::new("none");
    for path in ["a", "b"] {
        let connector =
            fixture.sibling(&format!("ws://a.example:{}/{path}", server.port), ALLOW_PRIVATE);
        let (kind, text) = expect_dial_failure(&connector).await;
        assert!(matches!(kind, DialFailure::Busy(left) if left.as_secs() > 2000), "{text}");
    }
    assert_eq!(server.requests.lock().len(), 1);
    let other = fixture.sibling(&format!("ws://b.example:{}", server.port), ALLOW_PRIVATE);
    expect_dial_failure(&other).await;
    assert_eq!(server.requests.lock().len(), 2);
}

#[tokio::test]
async fn connect_timeout_excludes_host_backoff() {
    let server = serve("").await;
    let connector =
        Fixture::new("none").sibling(&format!("ws://127.0.0.1:{}", server.port), ALLOW_PRIVATE);
    let pause = Duration::from_millis(100);
    let before = Instant::now();
    connector.hosts.as_ref().unwrap().back_off(&connector.address, pause);
    assert!(connector.dial(PATIENCE).await.unwrap().deadline >= before + pause + PATIENCE);
}

#[tokio::test]
async fn nip11_wait_counts_toward_listed_relay_connect_timeout() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("ws://{}", silent.local_addr().unwrap());
    let mut connector = Fixture::new("none").sibling(&url, ALLOW_PRIVATE);
    connector.connect_max = Duration::MAX;
    assert_eq!(connector.connect_timeout(), LISTED_CONNECT_TIMEOUT);
    assert!(connector.clone().with_full_timeout().connect_timeout() > LISTED_CONNECT_TIMEOUT);
    connector.connect_max = Duration::from_secs(3);
    let (_, time_left) = connector.limits().await.unwrap();
    assert_eq!(time_left, Duration::from_secs(2));
}

#[tokio::test]
async fn successful_connection_clears_last_failure() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("ws://{}", listener.local_addr().unwrap());
    let connector = Fixture::new("none").sibling(&url, ALLOW_PRIVATE);
    let server = async {
        drop(listener.accept().await.unwrap());
        let (stream, _) = listener.accept().await.unwrap();
        let service = hyper::service::service_fn(|mut request| async move {
            fastwebsockets::upgrade::upgrade(&mut request).map(|(response, _)| response)
        });
        let stream = hyper_util::rt::TokioIo::new(stream);
        let http = hyper::server::conn::http1::Builder::new();
        _ = http.serve_connection(stream, service).with_upgrades().await;
    };
    let client = async {
        assert!(connector.open(false).await.is_err());
        assert_eq!(connector.last_failure(), Some(DialFailure::NoRelay));
        assert!(connector.open(false).await.is_ok());
        assert_eq!(connector.last_failure(), None);
    };
    tokio::join!(server, client);
}

#[tokio::test]
async fn traffic_of_siblings_is_summed() {
    let answer = http("404 No");
    let server = serve(&answer).await;
    let fixture = Fixture::new("none");
    for host in ["a.example", "b.example"] {
        expect_dial_failure(
            &fixture.sibling(&format!("ws://{host}:{}", server.port), ALLOW_PRIVATE),
        )
        .await;
    }
    let sent = server.requests.lock().iter().sum::<usize>() as u64;
    assert_eq!(fixture.template.traffic(), Traffic { received: 4 * answer.len() as u64, sent });
}

#[tokio::test]
async fn tls_sibling_inherits_ca_file_from_plaintext_connector() {
    let server = serve("").await;
    let dir = temp_dir();
    let ca = dir.path().join("missing.pem");
    let template = Connector::new(address("ws://a.example"), Some(&ca), PATIENCE).unwrap();
    let url = address(&format!("wss://127.0.0.1:{}", server.port));
    let (kind, text) =
        expect_dial_failure(&template.with_proxy(Proxy::NONE).sibling(url, Reach::Named)).await;
    assert_eq!(kind, DialFailure::Local);
    assert!(text.contains("missing.pem"), "{text}");
}

#[test]
fn sharing_key_depends_on_url_proxy_and_proxy_credentials() {
    let key = |proxy, url| Fixture::new(proxy).sibling(url, Reach::Named).sharing_key();
    let keys = [
        key("none", "ws://a.example"),
        key("none", "ws://a.example/path"),
        key("socks5://p", "ws://a.example"),
        key("socks5://me:1@p", "ws://a.example"),
        key("http://me:1@p:1080", "ws://a.example"),
        key("http://me:2@p:1080", "ws://a.example"),
    ];
    assert_eq!(keys.iter().collect::<std::collections::HashSet<_>>().len(), keys.len());
    assert_eq!(key("none", "ws://127.0.0.1"), key("environment", "ws://127.0.0.1/"));
}
