//! Tests of shared connections over loopback sockets, against a mock relay.

use futures_util::{SinkExt, StreamExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::{WebSocketStream, accept_async};
use tokio_util::task::AbortOnDropHandle;
use zeolite_proto::FromRelay;
use zeolite_testkit::PATIENCE;

use super::*;
use crate::RelayAddress;
use crate::connector::DialFailure;
use crate::incoming::Incoming;

const RECONNECT_DELAY: Duration = Duration::from_millis(1);

type Socket = WebSocketStream<TcpStream>;

struct MockRelay {
    address: RelayAddress,
    sockets: mpsc::UnboundedReceiver<Socket>,
    shared: SharedConnections,
    _task: AbortOnDropHandle<()>,
}

impl MockRelay {
    async fn start() -> Self {
        Self::start_upgrading(true).await
    }

    /// If `upgrades` is false, the relay drops every connection before the handshake.
    async fn start_upgrading(upgrades: bool) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("ws://{}", listener.local_addr().unwrap());
        let (accepted, sockets) = mpsc::unbounded_channel();
        let task = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                // NIP-11 requests fail the WebSocket handshake and are dropped.
                if upgrades && let Ok(socket) = accept_async(stream).await {
                    accepted.send(socket).unwrap();
                }
            }
        });
        Self {
            address: RelayAddress::parse(&url).unwrap(),
            sockets,
            shared: SharedConnections::default(),
            _task: AbortOnDropHandle::new(task),
        }
    }

    fn join(&self, login: &str) -> Connection {
        let connector = Connector::new(self.address.clone(), None, PATIENCE).unwrap();
        let mut channel = self.shared.join(connector, login);
        channel.reconnect(Duration::ZERO);
        channel
    }

    async fn connected(&self, login: &str) -> Connection {
        let mut channel = self.join(login);
        expect_connected(&mut channel).await;
        channel
    }

    async fn socket(&mut self) -> Socket {
        timeout(PATIENCE, self.sockets.recv()).await.unwrap().unwrap()
    }

    fn socket_count(&self) -> usize {
        self.shared.table.sockets.lock().values().map(Vec::len).sum()
    }
}

async fn next(channel: &mut Connection) -> Vec<Incoming> {
    timeout(PATIENCE, channel.next(true)).await.unwrap()
}

async fn expect_connected(channel: &mut Connection) {
    assert!(matches!(next(channel).await[..], [Incoming::Connected { .. }]));
}

async fn expect_disconnected(channel: &mut Connection) {
    assert!(matches!(next(channel).await[..], [.., Incoming::Disconnected { .. }]));
}

/// Asserts that a `REQ` and its `EOSE` travel over `socket`.
async fn assert_round_trip(channel: &mut Connection, socket: &mut Socket) {
    channel.send(r#"["REQ","f1",{}]"#.to_owned());
    let sub = loop {
        let message = timeout(PATIENCE, socket.next()).await.unwrap().unwrap().unwrap();
        let message: serde_json::Value = serde_json::from_str(message.to_text().unwrap()).unwrap();
        if message[0] == "REQ" {
            break message[1].clone();
        }
    };
    socket.send(Message::text(format!(r#"["EOSE",{sub}]"#))).await.unwrap();
    let inputs = next(channel).await;
    assert!(
        matches!(&inputs[..], [Incoming::Received(FromRelay::Eose { sub, .. })] if &**sub == "f1")
    );
}

#[tokio::test]
async fn shared_socket_closes_when_last_channel_leaves() {
    let mut relay = MockRelay::start().await;
    let mut first = relay.connected("").await;
    let mut second = relay.connected("").await;
    let mut socket = relay.socket().await;
    assert_round_trip(&mut first, &mut socket).await;
    first.close().await;
    assert_round_trip(&mut second, &mut socket).await;
    second.close().await;
    assert!(socket.next().await.unwrap().unwrap().is_close());
    assert!(relay.sockets.is_empty());
    assert!(relay.shared.table.sockets.lock().is_empty());
}

#[tokio::test]
async fn channels_with_different_auth_keys_use_separate_sockets() {
    let relay = MockRelay::start().await;
    let _channels = [relay.connected("").await, relay.connected("ab").await];
    assert_eq!(relay.socket_count(), 2);
}

#[tokio::test]
async fn channels_over_subscription_limit_open_another_socket() {
    let relay = MockRelay::start().await;
    let mut channels: Vec<_> = (0..18).map(|_| relay.join("")).collect();
    futures_util::future::join_all(channels.iter_mut().map(expect_connected)).await;
    assert_eq!(relay.socket_count(), 2);
}

#[tokio::test]
async fn after_socket_loss_each_channel_reconnects_with_its_own_delay() {
    let mut relay = MockRelay::start().await;
    let mut first = relay.connected("").await;
    let mut second = relay.connected("").await;
    drop(relay.socket().await);
    expect_disconnected(&mut first).await;
    expect_disconnected(&mut second).await;
    first.reconnect(RECONNECT_DELAY);
    second.reconnect(10 * PATIENCE);
    expect_connected(&mut first).await;
    assert!(timeout(50 * RECONNECT_DELAY, second.next(true)).await.is_err());
}

#[tokio::test]
async fn repeatedly_failing_channel_disconnects_others_only_once() {
    let mut relay = MockRelay::start().await;
    let mut healthy = relay.connected("").await;
    let mut failing = relay.connected("").await;
    let mut socket = relay.socket().await;

    failing.reconnect(RECONNECT_DELAY);
    expect_connected(&mut failing).await;
    assert_round_trip(&mut failing, &mut socket).await;

    failing.reconnect(RECONNECT_DELAY);
    expect_disconnected(&mut healthy).await;
    healthy.reconnect(RECONNECT_DELAY);
    expect_connected(&mut healthy).await;
    expect_connected(&mut failing).await;
    let mut socket = relay.socket().await;

    for _ in 0..3 {
        failing.reconnect(RECONNECT_DELAY);
        expect_connected(&mut failing).await;
        assert_round_trip(&mut failing, &mut relay.socket().await).await;
        assert_round_trip(&mut healthy, &mut socket).await;
    }
}

#[tokio::test]
async fn unresponsive_socket_is_replaced_on_first_reconnect() {
    let relay = MockRelay::start().await;
    let mut idle = relay.connected("").await;
    let mut asking = relay.connected("").await;
    asking.send(r#"["REQ","f1",{}]"#.to_owned());
    asking.reconnect(RECONNECT_DELAY);
    expect_disconnected(&mut idle).await;
}

#[tokio::test]
async fn dial_failure_is_reported_to_every_waiting_channel() {
    let relay = MockRelay::start_upgrading(false).await;
    let mut first = relay.join("");
    let mut second = relay.join("");
    tokio::join!(expect_disconnected(&mut first), expect_disconnected(&mut second));
    let failure: Option<DialFailure> = first.connector.last_failure();
    assert!(failure.is_some());
    assert_eq!(second.connector.last_failure(), failure);
}

#[tokio::test]
async fn stalled_channel_has_bounded_queue_and_does_not_block_others() {
    let mut relay = MockRelay::start().await;
    let mut asleep = relay.connected("").await;
    let mut awake = relay.connected("").await;
    let mut socket = relay.socket().await;
    let flood = async {
        let text = format!(r#"["NEG-MSG","n1","{}"]"#, "a".repeat(10_000));
        for _ in 0..100 {
            socket.send(Message::text(&text)).await.unwrap();
        }
        socket.send(Message::text(r#"["EOSE","1:f1"]"#)).await.unwrap();
    };
    let ((), inputs) = tokio::join!(flood, next(&mut awake));
    assert!(matches!(inputs[..], [Incoming::Received(FromRelay::Eose { .. })]));
    let kept = next(&mut asleep).await;
    assert!(matches!(kept[..], [.., Incoming::Disconnected { .. }]));
    assert!(kept.len() <= 12, "{} messages", kept.len());
}
