//! HTTP errors during the WebSocket handshake: error messages, `Retry-After` and connection limits.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::io::{self, AsyncReadExt, AsyncWriteExt};
use zeolite_client::{Connection, Incoming};

use crate::support::{BASE, Mirror, Relay, notes, publish};
use crate::tcp_server::{
    RequestHead, TcpServer, block_on, connect, connect_error, connector, forward, respond,
};

const NIP11_DOCUMENT: &str = r#"{"limitation":{"max_limit":77}}"#;

/// Starts a server that responds to every request with `status`.
fn server_with_status(status: &'static str) -> TcpServer {
    TcpServer::start(move |mut client, _| async move {
        RequestHead::read(&mut client).await?;
        respond(&mut client, status, "<html>").await
    })
}

#[test]
fn each_status_is_explained_with_a_next_step() {
    for (status, expected) in [
        ("200 OK", "passes the Upgrade header on"),
        ("301 X\r\nLocation: https://new.example", "moved to wss://new.example; redirects are not"),
        ("302 X\r\nLocation: http://new.example:81/in", "moved to ws://new.example:81/in;"),
        ("307 X", "an unusable URL"),
        ("308 X\r\nLocation: https://new.example/SECRET", "wss://new.example with the same path"),
        ("400 X", "try wss://"),
        ("401 X", "ask its operator"),
        ("403 X", "does not let this client in"),
        ("404 X", "check the URL"),
        ("429 X", "limits connections from this address; waiting 1 s"),
        ("429 X\r\nRetry-After: 999999", "waiting 3600 s"),
        ("502 X", "down or restarting"),
        ("503 X\r\nRetry-After: 120", "down or restarting; try again later; waiting 120 s"),
        ("504 X", "down or restarting"),
    ] {
        let server = server_with_status(status);
        let reason = connect_error(&format!("{}/SECRET", server.url()));
        assert!(reason.contains(expected), "{reason}");
        assert!(reason.contains(&format!("answers {}", &status[..3])), "{reason}");
        assert!(!reason.contains("SECRET"), "{reason}");
    }
}

#[test]
fn invalid_upgrade_response_is_rejected() {
    for (right, wrong, expected) in [
        ("Accept: ", "Accept: x", "wrong Sec-WebSocket-Accept"),
        ("Upgrade: websocket", "Upgrade: h2c", "invalid headers"),
        ("Connection: Upgrade", "Connection: keep-alive, upgraded", "invalid headers"),
        ("\r\n\r\n", "\r\nSec-WebSocket-Extensions: other\r\n\r\n", "invalid terms"),
        ("HTTP/1.1", "SSH-2.0", "does not speak HTTP"),
    ] {
        let server = TcpServer::start(move |mut client, _| async move {
            let head = RequestHead::read(&mut client).await?;
            client.write_all(head.upgrade_response("").replace(right, wrong).as_bytes()).await
        });
        let mut connection = Connection::new(connector(&server.url()), false);
        let reason = block_on(connect(&mut connection)).expect_err("it is invalid");
        assert!(reason.contains(expected), "{reason}");
    }
}

#[test]
fn connection_header_may_be_a_list() {
    for header in ["Connection: keep-alive, Upgrade", "connection:UPGRADE,Keep-Alive"] {
        for piece_bytes in [1, 4096] {
            let server = TcpServer::start(move |mut client, _| async move {
                let usual = RequestHead::read(&mut client).await?.upgrade_response("");
                assert!(usual.contains("Connection: Upgrade"));
                for piece in
                    usual.replace("Connection: Upgrade", header).as_bytes().chunks(piece_bytes)
                {
                    client.write_all(piece).await?;
                    tokio::task::yield_now().await;
                }
                Ok(())
            });
            let mut connection = Connection::new(connector(&server.url()), false);
            block_on(connect(&mut connection)).expect("it is valid");
        }
    }
}

/// The timing assertion is a lower bound, so CPU load cannot make it fail.
#[test]
fn retry_after_delays_the_next_attempt() {
    for status in [
        "429 X\r\nRetry-After: 2",
        "503 X\r\nDate: Sun, 06 Nov 1994 08:00:00 GMT\r\nRetry-After: Sun, 06 Nov 1994 08:00:02 GMT",
    ] {
        let server = server_with_status(status);
        let mut connection = Connection::new(connector(&server.url()), true);
        let start = Instant::now();
        block_on(async {
            for _ in 0..2 {
                let reason = connect(&mut connection).await.expect_err("it refuses");
                assert!(reason.contains("waiting 2 s"), "{reason}");
            }
        });
        assert!(start.elapsed() >= Duration::from_secs(2), "{status}");
    }
}

#[test]
fn nip11_document_is_fetched_only_once() {
    let server = TcpServer::start(|mut client, log| async move {
        let head = RequestHead::read(&mut client).await?;
        if head.is_upgrade() {
            log.record("upgrade");
            client.write_all(head.upgrade_response("").as_bytes()).await
        } else {
            log.record("information");
            respond(&mut client, "200 OK", NIP11_DOCUMENT).await
        }
    });
    let connector = connector(&server.url());
    for _ in 0..2 {
        let limits = block_on(connect(&mut Connection::new(connector.clone(), true)));
        assert_eq!(limits.expect("it accepts").results_max, Some(77));
    }
    assert_eq!(server.log(), ["information", "upgrade", "upgrade"]);
}

#[test]
fn nip11_request_and_websocket_do_not_overlap() {
    let is_busy = Arc::new(AtomicBool::new(false));
    let server = TcpServer::start(move |mut client, _| {
        let is_busy = Arc::clone(&is_busy);
        async move {
            let head = RequestHead::read(&mut client).await?;
            if is_busy.swap(true, Ordering::SeqCst) {
                return respond(&mut client, "429 X", "").await;
            }
            if head.is_upgrade() {
                client.write_all(head.upgrade_response("").as_bytes()).await?;
            } else {
                respond(&mut client, "200 OK", NIP11_DOCUMENT).await?;
            }
            _ = io::copy(&mut client, &mut io::sink()).await;
            is_busy.store(false, Ordering::SeqCst);
            Ok(())
        }
    });
    let limits = block_on(connect(&mut Connection::new(connector(&server.url()), true)));
    assert_eq!(limits.expect("it accepts").results_max, Some(77));
}

#[test]
fn relay_with_one_connection_a_second_is_mirrored() {
    let relay = Relay::start("");
    publish(&relay.url, &notes(91, BASE, 50));
    let addr = relay.addr;
    let last_admitted = Mutex::new(None::<Instant>);
    let server = TcpServer::start(move |mut client, log| {
        let mut last = last_admitted.lock().expect("no thread failed");
        let is_admitted = last.is_none_or(|last| last.elapsed() >= Duration::from_secs(1));
        if is_admitted {
            *last = Some(Instant::now());
        }
        async move {
            let head = RequestHead::read(&mut client).await?;
            if is_admitted {
                return forward(client, addr, &head.0).await;
            }
            log.record("refused");
            respond(&mut client, "429 X", "").await
        }
    });
    assert_eq!(Mirror::new().ok(&server.url(), "--once")["stored"], 50);
    assert!(server.log().len() <= 1, "{:?}", server.log());
}

#[test]
fn connection_succeeds_if_only_the_nip11_request_is_rejected() {
    let server = TcpServer::start(|mut client, _| async move {
        let head = RequestHead::read(&mut client).await?;
        if head.is_upgrade() {
            return client.write_all(head.upgrade_response("").as_bytes()).await;
        }
        respond(&mut client, "429 X\r\nRetry-After: 1", "").await
    });
    let mut connection = Connection::new(connector(&server.url()), true);
    block_on(async { while connect(&mut connection).await.is_err() {} });
}

#[test]
fn close_code_is_reported_although_writing_fails() {
    let server = TcpServer::start(|mut client, _| async move {
        let head = RequestHead::read(&mut client).await?;
        client.write_all(head.upgrade_response("").as_bytes()).await?;
        client.read_u8().await?;
        client.write_all(b"\x88\x05\x03\xf1big").await
    });
    let mut connection = Connection::new(connector(&server.url()), false);
    let inputs = block_on(async {
        connect(&mut connection).await.expect("it accepts");
        connection.send("x".repeat(8 << 20));
        connection.next(true).await
    });
    let [Incoming::Disconnected { reason }] = &inputs[..] else { panic!("{inputs:?}") };
    assert!(reason.contains("1009 big"), "{reason}");
}
