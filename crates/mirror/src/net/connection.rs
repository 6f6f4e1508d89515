//! Adapts a `zeolite_client` connection to produce state machine [`Input`]s.

use std::time::Duration;

use zeolite_client::{Connector, Incoming, IncomingBatch};

use crate::machine::Input;

/// A reconnectable WebSocket connection to one relay.
pub struct Connection(zeolite_client::Connection);

impl Connection {
    /// Creates an idle connection. `asks_limits` adds the relay's limits to [`Input::Connected`].
    pub fn new(connector: Connector, asks_limits: bool) -> Self {
        Self(zeolite_client::Connection::new(connector, asks_limits))
    }

    pub(super) fn from_client(connection: zeolite_client::Connection) -> Self {
        Self(connection)
    }

    pub(super) fn connector(&self) -> &Connector {
        self.0.connector()
    }

    /// Disconnects, then reconnects after the longer of `after` and the relay's `Retry-After`.
    pub fn reconnect(&mut self, after: Duration) {
        self.0.reconnect(after);
    }

    /// Waits for the next inputs. Stays pending while connected if `wants_messages` is false.
    pub async fn next(&mut self, wants_messages: bool) -> Vec<Input> {
        self.0.next(wants_messages).await.into_iter().map(input).collect()
    }

    pub(super) async fn next_batch(&mut self, wants_messages: bool) -> IncomingBatch {
        self.0.next_batch(wants_messages).await
    }

    /// Queues a text message for the relay.
    pub fn send(&self, text: String) {
        self.0.send(text);
    }

    /// Closes the connection gracefully, with a timeout.
    pub async fn close(&mut self) {
        self.0.close().await;
    }
}

pub(super) fn input(incoming: Incoming) -> Input {
    match incoming {
        Incoming::Connected { wall, limits } => Input::Connected { wall, limits },
        Incoming::Disconnected { reason } => Input::Disconnected { reason },
        Incoming::Received(message) => Input::Received(message),
        Incoming::Unreadable(why) => Input::Unreadable(why),
    }
}
